//! Checks the text of the manual, messages and comments: standard terminology and valid links.

use std::path::Path;

use crate::{assert_no_findings, contains_word, read, root, text_files};

/// Nonstandard phrases, each with the term to use instead.
const NONSTANDARD_TERMS: &[(&str, &str)] = &[
    ("way back", "failback or reverse replication"),
    ("a way on", "remedy"),
    ("stand still", "are blocked"),
    ("lead over", "switch traffic"),
    ("source's log", "binlog, WAL or change log"),
    ("last proof", "final verification"),
    ("own words", "error message or native DDL"),
    ("heir", "child table"),
    ("heirs", "child tables"),
    ("begin anew", "restart"),
    ("mend", "fix or repair"),
    ("mended", "fixed or repaired"),
    ("goes on", "continues"),
    ("go on", "continue or resume"),
    ("let go", "release"),
    ("sign in", "authenticate"),
    ("in the way", "blocking"),
    ("whoever", "the name of the actor"),
    ("somebody", "the name of the actor"),
];

/// Files that quote text stored by released versions.
const LEGACY_TEXT: [&str; 3] = [
    "common/src/base/legacy_messages.rs",
    "common/tests/model/remedies.rs",
    "tests/compat/golden/",
];

#[test]
fn text_uses_standard_terms() {
    let mut found = Vec::new();
    for (path, text) in text_files() {
        if path == "tests/tidy/prose.rs" || LEGACY_TEXT.iter().any(|old| path.starts_with(old)) {
            continue;
        }
        let text = text.to_ascii_lowercase();
        let candidates = NONSTANDARD_TERMS
            .iter()
            .filter(|(term, _)| text.contains(term));
        for (term, standard) in candidates {
            for (number, line) in (1..).zip(text.lines()) {
                if contains_word(line, term) {
                    found.push(format!("{path}:{number}: `{term}`: write {standard}"));
                }
            }
        }
    }
    assert_no_findings(&found);
}

#[test]
fn markdown_links_lead_to_existing_headings() {
    let mut found = Vec::new();
    for (path, text) in text_files()
        .iter()
        .filter(|(path, _)| path.ends_with(".md"))
    {
        let links = text
            .split("](")
            .skip(1)
            .filter_map(|rest| rest.split_once(')'));
        for (link, _) in links.filter(|(link, _)| !link.contains("://")) {
            if !link_exists(&root().join(path), link) {
                found.push(format!("{path}: {link}"));
            }
        }
    }
    assert_no_findings(&found);
}

#[test]
fn pages_named_in_messages_and_comments_exist() {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"/.-_#".contains(c);
    let mut found = Vec::new();
    for (path, text) in text_files() {
        for (start, _) in text.match_indices("docs/") {
            let page = text[start..].split(is_separator).next().unwrap_or_default();
            let page = page.trim_end_matches('.');
            if page.contains(".md") && !link_exists(&root().join("README.md"), page) {
                found.push(format!("{path}: {page}"));
            }
        }
    }
    assert_no_findings(&found);
}

/// Returns true if the relative `link` on `page` names an existing file and, if given, heading.
fn link_exists(page: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = match file {
        "" => page.to_owned(),
        _ => page.with_file_name(file),
    };
    if anchor.is_empty() {
        return target.exists();
    }
    let text = read(&target);
    let mut headings = text.lines().filter(|line| line.starts_with('#'));
    headings.any(|heading| heading_anchor(heading) == anchor)
}

/// Returns the anchor that GitHub generates for a heading line.
fn heading_anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim();
    let mut anchor = title.to_lowercase().replace(' ', "-");
    anchor.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
    anchor
}
