//! HTML report of `sterna verify`: summary counts, results per table, and the listed schema and row
//! differences.

use common::verify::{DifferenceKind, RowDifference};
use maud::{Markup, html};

use super::text::format_key;
use super::{VerifyOutcome, VerifyReport};
use crate::output::html::{HtmlCell, render_counts, render_page, render_table};
use crate::output::{self, note_merging, plural};

/// Legend of the classes of difference, for readers who did not run the verification themselves.
const LEGEND: [(&str, &str); 5] = [
    ("missing", "the row exists only on the source"),
    ("extra", "the row exists only on the target"),
    (
        "different",
        "the key exists on both sides, but column values differ",
    ),
    (
        "representation",
        "the values are equal but stored in different formats, such as JSON with a different key \
         order; not counted as different",
    ),
    (
        "in flight",
        "the row kept changing during the comparison, so the result is inconclusive",
    ),
];

/// Renders the verification report as a complete HTML document.
pub fn render_html(report: &VerifyReport<'_>) -> String {
    let class = match report.outcome() {
        VerifyOutcome::Equal => "good",
        VerifyOutcome::RowsDiffer | VerifyOutcome::SchemaDiffers => "bad",
        VerifyOutcome::Inconclusive => "warn",
    };
    let (status, next_steps) = (report.status, report.next_steps());
    let body = html! {
        p class=(class) { (report.summary()) }
        p.soft { (status.target) " compared with " (status.source) }
        (counts_section(report))
        p.soft {
            (plural(report.verify.tables.len() as u64, "table"))
            " in " (output::format_duration(report.elapsed()))
            "; finished at " (format_utc(status.ended_at_ms.unwrap_or(status.now_ms).0))
        }
        @if report.verify.sampled {
            p.warn { "Only a sample of the key ranges was compared; the other ranges may differ." }
        }
        @for group in report.inventory.describe_omissions() { p.warn { "Not compared:  " (group) } }
        @if !next_steps.is_empty() {
            h2 { "What to do next" }
            pre { (next_steps.join("\n")) }
        }
        (tables_section(report))
        (schema_section(report))
        (differences_section(report))
        @for note in note_merging::merge_similar(status.notes.iter().map(String::as_str)) {
            p { "Note: " (note) }
        }
        h2 { "Legend" }
        dl { @for (class, meaning) in LEGEND { dt { (class) } dd { (meaning) } } }
    };
    render_page(&format!("Verification of {}", status.job), &body)
}

fn counts_section(report: &VerifyReport<'_>) -> Markup {
    let counts = report.counts();
    let (at_source, at_target) = report.row_counts();
    let class = |number: u64, class: &'static str| if number > 0 { class } else { "" };
    let schema = report.verify.schema.len() as u64;
    let entry =
        |label, number: u64, color| (label, output::format_count(number), class(number, color));
    render_counts(&[
        entry("source rows", at_source, ""),
        entry("target rows", at_target, ""),
        entry("missing", counts.missing, "bad"),
        entry("extra", counts.extra, "bad"),
        entry("different", counts.different, "bad"),
        entry("representation", counts.representation, ""),
        entry("in flight", counts.in_flight, "warn"),
        entry("schema differences", schema, "bad"),
    ])
}

fn tables_section(report: &VerifyReport<'_>) -> Markup {
    let headers = [
        "Table",
        "Target table",
        "#Source rows",
        "#Target rows",
        "#Ranges",
        "#Missing",
        "#Extra",
        "#Different",
        "#Representation",
        "#In flight",
    ];
    let pairs = report.status.tables.iter().zip(&report.verify.tables);
    let rows = pairs.map(|(table, verdict)| {
        let counts = &verdict.counts;
        let number = |number: u64| HtmlCell::Number(output::format_count(number));
        vec![
            HtmlCell::Text(table.name.clone()),
            HtmlCell::Text(table.target.clone()),
            number(verdict.at_source.rows),
            number(verdict.at_target.rows),
            HtmlCell::Number(format!("{}/{}", verdict.ranges_done, verdict.ranges)),
            number(counts.missing),
            number(counts.extra),
            number(counts.different),
            number(counts.representation),
            number(counts.in_flight),
        ]
    });
    let rows: Vec<_> = rows.collect();
    let caption = "Rows compared and differences found, by table";
    html! { h2 { "Tables" } (render_table(caption, &headers, &rows)) }
}

fn schema_section(report: &VerifyReport<'_>) -> Markup {
    if report.verify.schema.is_empty() {
        return Markup::default();
    }
    let rows = report.verify.schema.iter().map(|diff| {
        let side = |value: &Option<String>| match value {
            Some(text) => HtmlCell::Value(Some(text.clone())),
            None => HtmlCell::Text("absent".to_owned()),
        };
        vec![
            HtmlCell::Text(diff.object.clone()),
            HtmlCell::Text(diff.kind.clone()),
            HtmlCell::Text(diff.name.clone()),
            side(&diff.expected),
            side(&diff.found),
        ]
    });
    let headers = ["Object", "Kind", "Name", "Expected", "Found"];
    let rows: Vec<_> = rows.collect();
    let caption = "Definitions expected from the source schema and found on the target";
    html! { h2 { "Schema" } (render_table(caption, &headers, &rows)) }
}

fn differences_section(report: &VerifyReport<'_>) -> Markup {
    let rows: Vec<_> = { report.differences() }
        .flat_map(|(table, diff)| difference_rows(table, diff))
        .collect();
    if rows.is_empty() {
        return Markup::default();
    }
    let headers = ["Table", "Key", "Class", "Column", "Source", "Target"];
    let caption = "Rows that differ, column by column";
    html! {
        h2 { "Differences" }
        (render_table(caption, &headers, &rows))
        @if report.verify.untold > 0 {
            p.soft { (plural(report.verify.untold, "more difference")) " counted but not listed." }
        }
    }
}

fn difference_rows(table: &str, diff: &RowDifference) -> Vec<Vec<HtmlCell>> {
    let class = match diff.copies {
        0 | 1 => diff.class.name().replace('_', " "),
        copies => format!("{} ×{copies}", diff.class.name().replace('_', " ")),
    };
    let row = |column: &str, source: HtmlCell, target: HtmlCell| {
        vec![
            HtmlCell::Text(table.to_owned()),
            HtmlCell::Value(Some(format_key(diff, usize::MAX))),
            HtmlCell::Text(class.clone()),
            HtmlCell::Text(column.to_owned()),
            source,
            target,
        ]
    };
    if diff.columns.is_empty() {
        let (source, target) = match diff.class {
            DifferenceKind::Missing => ("present", "absent"),
            DifferenceKind::Extra => ("absent", "present"),
            _ => ("", ""),
        };
        let text = |words: &str| HtmlCell::Text(words.to_owned());
        return vec![row("", text(source), text(target))];
    }
    let columns = { diff.columns.iter() }.map(|column| {
        let side = |text: &Option<String>| HtmlCell::Value(text.clone());
        row(&column.column, side(&column.source), side(&column.target))
    });
    columns.collect()
}

/// Formats Unix milliseconds as in `2026-11-23 04:09:05 UTC`.
fn format_utc(ms: u64) -> String {
    let time = std::time::UNIX_EPOCH + std::time::Duration::from_millis(ms);
    let text = humantime::format_rfc3339_seconds(time).to_string();
    text.replace('T', " ").replace('Z', " UTC")
}
