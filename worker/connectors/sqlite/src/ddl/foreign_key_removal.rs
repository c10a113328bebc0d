//! Removes foreign keys from a table's stored definition. SQLite has no statement for this, but
//! supports such an edit, because foreign keys do not affect how rows are stored.

use std::ops::Range;

use common::schema::Engine;
use common::sql::lexer::TokenKind;

use crate::connection::session::literal;

/// The clauses that can follow a parent table's name, longest first. `*` is any token.
const KEY_OPTIONS: [&[&str]; 8] = [
    &["ON", "*", "SET", "*"],
    &["ON", "*", "NO", "ACTION"],
    &["ON", "*", "*"],
    &["(", ")"],
    &["MATCH", "*"],
    &["INITIALLY", "*"],
    &["NOT", "DEFERRABLE"],
    &["DEFERRABLE"],
];

/// Returns the transaction that removes the keys to the parents that `is_selected` accepts from the
/// table with the definition `create`. It is empty if there is no such key.
pub(super) fn removal_statements(create: &str, is_selected: impl Fn(&str) -> bool) -> Vec<String> {
    let mut edited = create.to_owned();
    while let Some(clause) = find_key(&edited, &is_selected) {
        edited.replace_range(clause, "");
    }
    if edited == create {
        return Vec::new();
    }
    vec![
        "PRAGMA writable_schema = ON".to_owned(),
        format!(
            "UPDATE sqlite_master SET sql = {} WHERE sql = {}",
            literal(&edited),
            literal(create)
        ),
        "PRAGMA writable_schema = RESET".to_owned(),
        // DDL fails if the edited definition is invalid, and makes other connections read it.
        "CREATE VIEW sterna_schema_edit AS SELECT 1".to_owned(),
        "DROP VIEW sterna_schema_edit".to_owned(),
    ]
}

/// Returns the bytes of the first column or table constraint that references a selected parent.
fn find_key(create: &str, is_selected: &impl Fn(&str) -> bool) -> Option<Range<usize>> {
    let tokens = Vec::from_iter(Engine::Sqlite.syntax().tokens(create).filter(|token| {
        token.depth == 1 && !matches!(token.kind, TokenKind::Whitespace | TokenKind::Comment)
    }));
    let is_at = |at: usize, words: &[&str]| {
        tokens.get(at..at + words.len()).is_some_and(|found| {
            let mut pairs = found.iter().zip(words);
            pairs.all(|(token, word)| *word == "*" || token.text.eq_ignore_ascii_case(word))
        })
    };
    let mut start = tokens
        .windows(2)
        .position(|pair| pair[0].is_keyword("REFERENCES") && is_selected(&pair[1].value()))?;
    let mut end = start + 2;
    while let Some(option) = KEY_OPTIONS.into_iter().find(|option| is_at(end, option)) {
        end += option.len();
    }
    for prefix in [&["FOREIGN", "KEY", "(", ")"][..], &["CONSTRAINT", "*"]] {
        if start >= prefix.len() && is_at(start - prefix.len(), prefix) {
            start -= prefix.len();
        }
    }
    // The comma between two table constraints is optional.
    if is_at(start.checked_sub(1)?, &[","]) && (end == tokens.len() || is_at(end, &[","])) {
        start -= 1;
    }
    Some(tokens[start].start..tokens[end - 1].end())
}

#[cfg(test)]
mod tests {
    use super::find_key;

    #[test]
    fn finds_exactly_the_clause_of_a_key() {
        for (before, key, after) in [
            (
                "a REFERENCES q, b ",
                "REFERENCES [p] ON DELETE SET NULL",
                " NOT NULL",
            ),
            (
                "a CHECK (a) ",
                "CONSTRAINT k REFERENCES p (id) NOT DEFERRABLE",
                ", b",
            ),
            (
                "a, b",
                ", -- key\n FOREIGN KEY (a, b) REFERENCES p ON UPDATE CASCADE",
                "",
            ),
            (
                "a, ",
                "foreign key (a) references p deferrable initially deferred",
                " UNIQUE (a)",
            ),
        ] {
            let create = format!("CREATE TABLE t ({before}{key}{after})");
            let found = find_key(&create, &|parent: &str| parent == "p");
            assert_eq!(found.map(|range| &create[range]), Some(key));
        }
    }
}
