//! Terminal output: prints text, tables and JSON, and formats numbers, sizes and durations. The
//! submodules render errors, progress and reports.

pub(crate) mod cdc_status;
pub(crate) mod cluster_address_in_hints;
pub(crate) mod confirmation;
pub(crate) mod error;
pub(crate) mod group;
pub mod html;
pub(crate) mod migration_report;
pub(crate) mod note_merging;
pub(crate) mod omission_file;
pub(crate) mod progress;
pub(crate) mod stall;
pub(crate) mod verify_report;

use std::cell::RefCell;
use std::io::{IsTerminal, Write as _};
use std::time::Duration;

use comfy_table::{CellAlignment, ContentArrangement, Table, presets};
pub use common::base::count_formatting::{
    format_bytes, format_compact, format_count, format_duration, plural,
};
use common::base::error_code::{Code, Failure};
use common::base::shell_quoting::is_terminal_control;
use serde::Serialize;
use serde_json::Value;

use self::error::Result;
use crate::cli::{GlobalArgs, OutputFormat};

/// Prints human-readable text on stdout, escaping control characters and adding the cluster address
/// to suggested commands.
pub fn print_line(text: &str) -> Result<()> {
    print_raw(&printable(&cluster_address_in_hints::add_cluster_option(
        text,
    )))
}

/// Prints SQL on stdout: unchanged into a file or a pipe, with control characters escaped on a terminal.
pub fn print_sql(text: &str) -> Result<()> {
    if std::io::stdout().is_terminal() {
        print_raw(&printable(text))
    } else {
        print_raw(text)
    }
}

/// Returns `text` with terminal control characters written as `\u{…}`. Object names and server
/// messages can contain any character.
pub fn printable(text: &str) -> String {
    let mut clean = String::with_capacity(text.len());
    for character in text.chars() {
        if is_terminal_control(character) && !matches!(character, '\n' | '\t') {
            clean.extend(character.escape_unicode());
        } else {
            clean.push(character);
        }
    }
    clean
}

/// Prints machine-readable text on stdout unchanged. A closed pipe, as with `| head`, is not an
/// error.
pub fn print_raw(text: &str) -> Result<()> {
    let mut stdout = std::io::stdout().lock();
    match writeln!(stdout, "{}", text.trim_end_matches('\n')) {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
        written => written.map_err(stdout_failure),
    }
}

fn stdout_failure(error: std::io::Error) -> Failure {
    Failure::new(Code::Internal, format!("cannot write to stdout: {error}"))
}

/// Prints a hint or status message on stderr, unless `quiet` is set.
pub fn print_note(quiet: bool, text: &str) {
    if !quiet {
        // A failure to write to stderr cannot be reported anywhere.
        let _ = writeln!(
            std::io::stderr(),
            "{}",
            printable(&cluster_address_in_hints::add_cluster_option(text))
        );
    }
}

tokio::task_local! {
    static CAPTURED_JSON: RefCell<Value>;
}

/// Runs `command`, and returns the JSON document that it would have printed, or null.
pub async fn capture_json<T>(command: impl Future<Output = T>) -> (T, Value) {
    let capturing = async { (command.await, CAPTURED_JSON.with(|json| json.take())) };
    CAPTURED_JSON.scope(RefCell::default(), capturing).await
}

/// Passes `value` to [`capture_json`]. Returns false outside that function.
fn try_capture(value: &impl Serialize) -> bool {
    CAPTURED_JSON
        .try_with(|json| json.replace(serde_json::json!(value)))
        .is_ok()
}

/// Prints `value` as indented JSON.
pub fn print_json(value: &impl Serialize) -> Result<()> {
    if try_capture(value) {
        return Ok(());
    }
    let text = serde_json::to_string_pretty(value)
        .map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
    print_raw(&text)
}

/// Prints a command's result: `json` or `text`, according to the output format.
pub fn print_result(global: &GlobalArgs, json: &impl Serialize, text: &str) -> Result<()> {
    match global.output {
        OutputFormat::Json => print_json(json),
        OutputFormat::Table => print_line(text),
    }
}

/// Renders a table without borders. A header that starts with `#` marks a right-aligned numeric
/// column.
pub fn render_table(headers: &[&str], rows: Vec<Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING);
    table.set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(headers.iter().map(|h| h.trim_start_matches('#')));
    for row in rows {
        table.add_row(row.iter().map(|cell| printable(cell)));
    }
    for (at, header) in headers.iter().enumerate() {
        if let Some(column) = table.column_mut(at) {
            column.set_padding((0, 2));
            if header.starts_with('#') {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
    }
    let text = table.to_string();
    let lines = text.lines().map(str::trim_end);
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns the output width: the value of `COLUMNS`, else the terminal's width, else 100.
pub fn terminal_width() -> usize {
    let configured = std::env::var("COLUMNS").ok();
    let configured = configured.and_then(|columns| columns.parse::<usize>().ok());
    let found = configured.or_else(|| Table::new().width().map(usize::from));
    found.filter(|columns| *columns > 0).unwrap_or(100)
}

/// Formats a field of a JSON object for a table. A missing or empty field becomes `-`.
pub fn json_cell(row: &Value, key: &str) -> String {
    match &row[key] {
        Value::Null => "-".to_owned(),
        Value::String(text) if text.is_empty() => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::Number(number) => match number.as_u64() {
            Some(number) => format_count(number),
            None => number.to_string(),
        },
        other => other.to_string(),
    }
}

/// Formats Unix milliseconds as a UTC timestamp, such as `2026-12-01T12:01:02.345Z`.
pub fn format_timestamp(ms: u64) -> String {
    let at = std::time::UNIX_EPOCH.checked_add(Duration::from_millis(ms));
    let at = at.unwrap_or(std::time::UNIX_EPOCH);
    humantime::format_rfc3339_millis(at).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_readable() {
        assert_eq!(format_count(1_234_567), "1 234 567");
        assert_eq!(format_count(999), "999");
        assert_eq!(format_compact(318_400.0), "318 k");
        assert_eq!(format_compact(999_600.0), "1.0 M");
        assert_eq!(format_bytes(12_340_000), "12.3 MB");
        assert_eq!(format_duration(Duration::from_secs(252)), "4m12s");
        assert_eq!(format_timestamp(3_661_007), "1970-01-01T01:01:01.007Z");
    }
}
