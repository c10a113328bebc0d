//! Renders a [`Failure`] for the terminal, as JSON and as a manual page. Titles, effects and
//! default remedies come from the error code.

use std::fmt::Write as _;
use std::io::Write as _;

use common::base::error_code::{Code, Failure};
use common::base::failure_json::failure_to_json;

use super::cluster_address_in_hints;
use crate::cli::OutputFormat;

/// The result of a command. The error's code determines the exit status.
pub type Result<T> = std::result::Result<T, Failure>;

/// Converts an I/O error on a user-specified file or the state directory to a failure. A full disk
/// overrides `code`.
pub fn io_failure(code: Code, what: impl std::fmt::Display, error: &std::io::Error) -> Failure {
    let code = match error.kind() {
        std::io::ErrorKind::StorageFull => Code::StateDirFull,
        _ => code,
    };
    Failure::new(code, format!("{what}: {error}"))
}

/// Prints `failure` on stderr and, with `-o json`, also as JSON on stdout.
pub fn report_failure(failure: &Failure, exit: u8, output: OutputFormat, color: bool) {
    print_to_stderr(failure, color);
    let json = failure_to_json(failure, exit);
    if output == OutputFormat::Json && !super::try_capture(&json) {
        let mut stdout = std::io::stdout().lock();
        let _ = writeln!(stdout, "{json}");
    }
}

/// Prints `failure` on stderr only.
pub fn print_to_stderr(failure: &Failure, color: bool) {
    let mut stderr = std::io::stderr().lock();
    // A failure to write to stderr cannot be reported anywhere.
    let text = render_text(failure, color);
    let _ = stderr.write_all(cluster_address_in_hints::add_cluster_option(&text).as_bytes());
}

/// Renders a failure as text: code and title, details, effect on the data, and remedies.
pub fn render_text(failure: &Failure, color: bool) -> String {
    let code = failure.code;
    let (red, bold, off) = if color {
        ("\x1b[31;1m", "\x1b[1m", "\x1b[0m")
    } else {
        ("", "", "")
    };
    let mut text = format!("{red}error[{code}]{off}{bold}: {}{off}\n", code.title());
    append_section(&mut text, "what", failure.what.lines());
    append_section(&mut text, "effect", code.effect().lines());
    if failure.fixes.is_empty() {
        append_section(&mut text, "do", code.fix().lines())
    } else {
        append_section(
            &mut text,
            "do",
            failure.fixes.iter().flat_map(|f| f.lines()),
        )
    }
    append_section(
        &mut text,
        "more",
        [format!("sterna explain {code}").as_str()].into_iter(),
    );
    text
}

fn append_section<'a>(text: &mut String, label: &str, lines: impl Iterator<Item = &'a str>) {
    for (at, line) in lines.enumerate() {
        let label = if at == 0 { label } else { "" };
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "  {label:<7} {}", super::printable(line));
    }
}

/// Renders the Markdown page of an error code, for `sterna explain` and the manual.
pub fn render_code_page(code: Code) -> String {
    format!(
        "# {code}: {title}\n\n\
         | | |\n\
         |---|---|\n\
         | name | `{code:?}` |\n\
         | exit status | {exit} |\n\
         | effect on the data | {effect} |\n\
         | what to do | {fix} |\n",
        title = code.title(),
        exit = code.exit(),
        effect = code.effect(),
        fix = code.fix(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_shows_details_effect_and_remedy() {
        let failure =
            Failure::new(Code::TargetNotEmpty, "table orders").fix("use another database");
        let text = render_text(&failure, false);
        assert_eq!(
            text,
            "error[ST3001]: the target already contains tables with the same names\n\
             \x20 what    table orders\n\
             \x20 effect  nothing was changed\n\
             \x20 do      use another database\n\
             \x20 more    sterna explain ST3001\n"
        );
        let json = failure_to_json(&failure, 8);
        assert_eq!(json["error"]["code"], "ST3001");
        assert_eq!(json["exit_code"], 8);
    }
}
