//! `sterna docs` (hidden): writes the generated pages of the manual.

use std::path::Path;

use common::base::error_code::{Code, Failure};
use common::plan::mapping::types_doc_page::render_types_page;
use common::spec::job_file::{render_job_file_page, render_json_schema};

use super::command_pages::{render_command_pages, render_single_page};
use super::error_pages::{render_error_index, render_error_page};
use crate::cli::DocsArgs;
use crate::output::error::{Result, io_failure};

pub fn run(args: &DocsArgs) -> Result<u8> {
    for (name, text) in render_pages(&args.kind)? {
        write_page(&args.dir.join(name), &text)?;
    }
    Ok(0)
}

/// Returns the relative path and the text of each page of a kind.
fn render_pages(kind: &str) -> Result<Vec<(String, String)>> {
    Ok(match kind {
        "reference" => render_command_pages()
            .into_iter()
            .map(|(name, text)| (format!("cli/{name}"), text))
            .chain([
                ("job-file.md".to_owned(), render_job_file_page()),
                ("job-file.schema.json".to_owned(), render_json_schema()),
                ("types.md".to_owned(), render_types_page()),
            ])
            .collect(),
        "errors" => Code::ALL
            .iter()
            .map(|code| (format!("{code}.md"), render_error_page(*code)))
            .chain([("README.md".to_owned(), render_error_index())])
            .collect(),
        "cli" => vec![("cli.md".to_owned(), render_single_page())],
        "types" => vec![("types.md".to_owned(), render_types_page())],
        other => {
            let what =
                format!("unknown kind of page {other:?}; expected reference, errors, cli or types");
            return Err(Failure::new(Code::Usage, what));
        }
    })
}

fn write_page(path: &Path, text: &str) -> Result<()> {
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir)
            .map_err(|error| io_failure(Code::Usage, dir.display(), &error))?;
    }
    std::fs::write(path, text).map_err(|error| io_failure(Code::Usage, path.display(), &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs");

    fn assert_up_to_date(kind: &str, dir: &str) {
        for (name, expected) in render_pages(kind).expect("the kind is known") {
            let found = std::fs::read_to_string(format!("{DOCS}/{dir}/{name}")).unwrap_or_default();
            assert_eq!(
                found, expected,
                "{name}: run `sterna docs {kind} docs/{dir}`"
            );
        }
    }

    fn count_files(dir: &str) -> usize {
        let entries = std::fs::read_dir(format!("{DOCS}/{dir}"));
        entries.expect("the directory exists").count()
    }

    #[test]
    fn the_reference_pages_are_up_to_date() {
        assert_up_to_date("reference", "reference");
        assert_eq!(
            count_files("reference/cli"),
            render_command_pages().len(),
            "docs/reference/cli must contain one page per command and an index"
        );
    }

    #[test]
    fn the_type_reference_is_up_to_date() {
        assert_up_to_date("types", "reference");
    }

    #[test]
    fn the_error_pages_are_up_to_date() {
        assert_up_to_date("errors", "errors");
        assert_eq!(
            count_files("errors"),
            Code::ALL.len() + 1,
            "docs/errors must contain one page per code and an index"
        );
    }

    #[test]
    fn the_command_pages_describe_every_option_and_a_shared_one_once() {
        let pages: String = render_command_pages()
            .into_iter()
            .map(|(_, page)| page)
            .collect();
        let single = render_single_page();
        // clap indents the description of an option by ten spaces.
        let descriptions = single.lines().filter(|line| line.starts_with("          "));
        for line in descriptions.filter(|line| !line.starts_with("           ")) {
            assert!(
                pages.contains(line) || line.contains("Print help"),
                "{line}"
            );
        }
        for option in ["--tls-dir <DIR>\n", "--map-schema <FROM=TO>\n"] {
            assert_eq!(pages.matches(option).count(), 1, "{option}");
        }
    }

    #[test]
    fn flags_in_the_job_file_reference_exist() {
        let (help, page) = (render_single_page(), render_job_file_page());
        let words: Vec<&str> = help.split_whitespace().collect();
        for flag in page.split(['`', ' ']).filter(|word| word.starts_with("--")) {
            assert!(flag.starts_with("-->") || words.contains(&flag), "{flag}");
        }
    }
}
