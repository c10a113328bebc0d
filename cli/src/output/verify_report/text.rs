//! Text report of `sterna verify`, and the verification section of `sterna status`.

use common::verify::{DifferenceKind, RowDifference};
use control::status::{JobStatus, VerifyStatus};

use super::{VerifyReport, total_counts};
use crate::output::html::is_invisible;
use crate::output::{self, note_merging, plural};

/// Maximum number of differing rows in the text report. The JSON and HTML reports show all listed
/// rows.
const LISTED_MAX: usize = 40;
/// Maximum number of characters shown for one value.
const VALUE_CHARS_MAX: usize = 40;

/// Renders the report as text: tables, schema differences, row differences and the outcome.
pub fn render_text(report: &VerifyReport<'_>) -> String {
    let mut lines = vec![render_tables(report.status, report.verify)];
    if !report.verify.schema.is_empty() {
        lines.push(String::new());
        lines.push(render_schema_differences(report.verify));
    }
    if report.differences().next().is_some() {
        lines.push(String::new());
        lines.extend(render_row_differences(report));
    }
    lines.push(String::new());
    lines.push(render_outcome(report));
    lines.join("\n")
}

/// Renders the totals, the notes and the outcome.
pub fn render_outcome(report: &VerifyReport<'_>) -> String {
    let (at_source, at_target) = report.row_counts();
    let time = report.elapsed();
    let mut sum = format!(
        "{}, {} and {} compared in {}",
        plural(report.verify.tables.len() as u64, "table"),
        plural(at_source, "source row"),
        plural(at_target, "target row"),
        output::format_duration(time),
    );
    if time.as_secs_f64() > 0.5 {
        let rate = at_source.max(at_target) as f64 / time.as_secs_f64();
        sum.push_str(&format!(" ({} rows/s)", output::format_compact(rate)));
    }
    let mut lines = vec![sum];
    if report.verify.sampled {
        lines.push("sampled   some key ranges were not compared and may differ".to_owned());
    }
    let counts = report.counts();
    if counts.representation > 0 {
        lines.push(format!(
            "format    {} stored in a different representation on the target: equal in value, \
             not counted as different",
            plural(counts.representation, "row")
        ));
    }
    let views = crate::output::migration_report::objects_summary(report.status);
    lines.extend(views.map(|summary| format!("views     {summary}")));
    for group in report.inventory.describe_omissions() {
        lines.push(format!("skipped   {group}"));
    }
    for note in note_merging::merge_similar(report.status.notes.iter().map(String::as_str)) {
        lines.push(format!("note      {note}"));
    }
    if let Some(plan) = report.plan {
        lines.push(format!("plan      {}", plan.display()));
    }
    lines.push(report.summary());
    // The next steps are part of the error on stderr.
    lines.join("\n")
}

/// Renders the row counts and difference counts, with one line per table.
pub fn render_tables(status: &JobStatus, verify: &VerifyStatus) -> String {
    let headers = [
        "TABLE",
        "#ROWS SOURCE",
        "#ROWS TARGET",
        "#RANGES",
        "#MISSING",
        "#EXTRA",
        "#DIFFERENT",
        "#REPRESENTATION",
        "#IN FLIGHT",
    ];
    let pairs = status.tables.iter().zip(&verify.tables);
    let rows = pairs.map(|(table, verdict)| {
        let counts = &verdict.counts;
        vec![
            truncate_printable(&table.name, usize::MAX),
            output::format_count(verdict.at_source.rows),
            output::format_count(verdict.at_target.rows),
            format!("{}/{}", verdict.ranges_done, verdict.ranges),
            output::format_count(counts.missing),
            output::format_count(counts.extra),
            output::format_count(counts.different),
            output::format_count(counts.representation),
            output::format_count(counts.in_flight),
        ]
    });
    output::render_table(&headers, rows.collect())
}

fn render_schema_differences(verify: &VerifyStatus) -> String {
    let rows = verify.schema.iter().map(|diff| {
        let side = |value: &Option<String>| match value {
            Some(text) => truncate_printable(&text.replace('\n', " … "), VALUE_CHARS_MAX * 2),
            None => "-".to_owned(),
        };
        vec![
            truncate_printable(&diff.object, usize::MAX),
            diff.kind.clone(),
            truncate_printable(&diff.name, usize::MAX),
            side(&diff.expected),
            side(&diff.found),
        ]
    });
    let headers = ["OBJECT", "KIND", "NAME", "EXPECTED", "FOUND"];
    output::render_table(&headers, rows.collect())
}

/// Renders the differing rows, with one line per column that shows the source and target values
/// side by side.
fn render_row_differences(report: &VerifyReport<'_>) -> Vec<String> {
    let headers = ["TABLE", "KEY", "CLASS", "COLUMN", "SOURCE", "TARGET"];
    let listed = report.differences().take(LISTED_MAX);
    let rows = listed.flat_map(|(table, diff)| difference_rows(table, diff));
    let mut lines = vec![output::render_table(&headers, rows.collect())];
    let all = report.differences().count();
    let left = all.saturating_sub(LISTED_MAX) as u64;
    if left > 0 {
        lines.push(format!(
            "{}; use -o json or --html FILE to list them",
            plural(left, "more difference")
        ));
    }
    if report.verify.untold > 0 {
        lines.push(format!(
            "{} counted but not listed",
            plural(report.verify.untold, "more difference")
        ));
    }
    lines
}

fn difference_rows(table: &str, diff: &RowDifference) -> Vec<Vec<String>> {
    let class = match diff.copies {
        0 | 1 => diff.class.name().to_owned(),
        copies => format!("{} ×{copies}", diff.class.name()),
    };
    let head = vec![
        truncate_printable(table, usize::MAX),
        format_key(diff, VALUE_CHARS_MAX),
        class,
    ];
    let row = |column: &str, source: String, target: String| {
        let mut row = head.clone();
        row.extend([truncate_printable(column, usize::MAX), source, target]);
        row
    };
    if diff.columns.is_empty() {
        let (source, target) = match diff.class {
            DifferenceKind::Missing => ("present", "absent"),
            DifferenceKind::Extra => ("absent", "present"),
            _ => ("", ""),
        };
        return vec![row("-", source.to_owned(), target.to_owned())];
    }
    let columns = { diff.columns.iter() }.map(|column| {
        let side = |text: &Option<String>| format_value(text.as_deref(), VALUE_CHARS_MAX);
        row(&column.column, side(&column.source), side(&column.target))
    });
    columns.collect()
}

/// Formats a row's key as in `id=7, part=x`, truncating each value to `chars` characters.
pub fn format_key(one: &RowDifference, chars: usize) -> String {
    let parts = { one.key.iter() }.map(|(column, text)| {
        let value = format_value(text.as_deref(), chars);
        format!("{}={value}", truncate_printable(column, usize::MAX))
    });
    parts.collect::<Vec<_>>().join(", ")
}

/// Formats a column value unambiguously. Quotes text that is empty, reads `NULL` or has surrounding
/// whitespace, and shows unprintable text in hexadecimal.
fn format_value(text: Option<&str>, chars: usize) -> String {
    let Some(text) = text else {
        return "NULL".to_owned();
    };
    let unclear = text.is_empty() || text == "NULL" || text.trim() != text;
    if unclear && !text.chars().any(is_invisible) {
        format!("'{}'", truncate_printable(text, chars))
    } else {
        truncate_printable(text, chars)
    }
}

/// Truncates `text` to `chars` characters. Text that contains control characters is shown in
/// hexadecimal.
fn truncate_printable(text: &str, chars: usize) -> String {
    let printable = if text.chars().any(is_invisible) {
        format!("0x{}", hex::encode(text))
    } else {
        text.to_owned()
    };
    if printable.chars().nth(chars).is_none() {
        return printable;
    }
    let prefix: String = printable.chars().take(chars.saturating_sub(1)).collect();
    format!("{prefix}…")
}

/// Returns the verification summary lines of `sterna status`.
pub fn status_lines(verify: &VerifyStatus) -> Vec<String> {
    let counts = total_counts(verify);
    let done = |table: &&common::verify::TableVerdict| table.ranges_done >= table.ranges;
    let finished = verify.tables.iter().filter(done).count();
    let mut lines = vec![format!(
        "compared    {finished} of {}",
        plural(verify.tables.len() as u64, "table"),
    )];
    let found = DifferenceKind::ALL.map(|class| {
        let number = match class {
            DifferenceKind::Missing => counts.missing,
            DifferenceKind::Extra => counts.extra,
            DifferenceKind::Different => counts.different,
            DifferenceKind::Representation => counts.representation,
            DifferenceKind::InFlight => counts.in_flight,
        };
        format!(
            "{} {}",
            output::format_count(number),
            class.name().replace('_', " ")
        )
    });
    lines.push(format!("rows        {}", found.join(", ")));
    if !verify.schema.is_empty() {
        let number = plural(verify.schema.len() as u64, "difference");
        lines.push(format!("schema      {number}"));
    }
    let repaired = |t: &common::verify::TableVerdict| (t.inserted, t.updated, t.deleted);
    let sum = verify.tables.iter().map(repaired);
    let (i, u, d) = sum.fold((0, 0, 0), |s, t| (s.0 + t.0, s.1 + t.1, s.2 + t.2));
    if i + u + d > 0 {
        let [i, u, d] = [i, u, d].map(output::format_count);
        lines.push(format!(
            "repaired    {i} inserted, {u} updated, {d} deleted"
        ));
    }
    lines
}
