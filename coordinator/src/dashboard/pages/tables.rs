//! A job's table list and its map of partitions.

use common::base::count_formatting::{format_bytes, format_count, plural};
use maud::{Markup, html};

use super::widgets::{Tone, Viewer, badge, page_button, progress_bar, table, word};
use crate::dashboard::partition_map::{Cell, PartitionMap};
use crate::dashboard::queries::{CopyProgress, TablePage, TableRow};

pub fn render_tables(page: &TablePage, _: Viewer) -> Markup {
    let headers = [
        "Table",
        "State",
        "Progress",
        "#Rows copied",
        "#Estimated",
        "#Size",
        "#Partitions",
    ];
    let end = page.offset.saturating_add(page.tables.len());
    let previous = (page.offset > 0).then(|| page.offset.saturating_sub(page.limit) as u64);
    let next = (end < page.matching).then_some(end as u64);
    let rows = html! { @for row in &page.tables { (table_row(row)) } };
    html! {
        @if page.total == 0 {
            p.muted { "No tables are known." }
        } @else if page.matching == 0 {
            p.muted { "None of the " (plural(page.total as u64, "table")) " matches." }
        } @else {
            (table("Table list", &headers, rows))
        }
        @if previous.or(next).is_some() {
            .buttons {
                (page_button("Previous", "offset", previous))
                (page_button("Next", "offset", next))
                span.muted {
                    (format_count(page.offset.saturating_add(1) as u64)) " to " (format_count(end as u64))
                    " of " (format_count(page.matching as u64))
                }
            }
        }
    }
}

fn table_row(row: &TableRow) -> Markup {
    let tone = match row.state {
        CopyProgress::Differs => Tone::Bad,
        CopyProgress::Copying | CopyProgress::Comparing => Tone::Busy,
        CopyProgress::Waiting | CopyProgress::Dropped => Tone::Idle,
        CopyProgress::Copied | CopyProgress::Indexed | CopyProgress::Verified => Tone::Good,
    };
    let state = match &row.replication {
        Some(it) if it.in_sync => badge(tone, &it.state),
        Some(it) => badge(Tone::Busy, &it.state),
        None => badge(tone, &word(row.state)),
    };
    let table = &row.table;
    html! {
        tr {
            th.name scope="row" { bdi { (table.name) } }
            td { (state) }
            td.bar { (progress_bar(&table.name, row.percent)) " " (row.percent) " %" }
            td.number { (format_count(table.rows_copied + table.rows_in_flight)) }
            td.number { (format_count(table.rows_estimated)) }
            td.number { (format_bytes(table.bytes_estimated.max(table.bytes_copied))) }
            td.number { (table.partitions_committed) " of " (table.partitions) }
        }
    }
}

pub fn render_partitions(map: &PartitionMap, _: Viewer) -> Markup {
    let number = |worker: &String| map.workers.keys().position(|name| name == worker);
    html! {
        @if map.cells.is_empty() {
            p.muted { "The job has no partitions." }
        } @else {
            .map role="img" aria-label="Partitions by state and worker, as counted below" {
                @for cell in &map.cells {
                    span class={ "cell " (word(cell.state)) } title=(describe_cell(cell)) {
                        @if let Some(at) = cell.worker.as_ref().and_then(number) { (letter(at)) }
                    }
                }
            }
            ul.legend {
                @for (state, count) in map.states.iter().rev() {
                    li { span class={ "cell " (word(state)) } {} (format_count(*count as u64)) " " (word(state)) }
                }
                @if map.partitions_per_cell > 1 {
                    li.muted { (plural(map.partitions_per_cell as u64, "partition")) " per square" }
                }
            }
            ul.legend {
                @for (at, (worker, count)) in map.workers.iter().enumerate() {
                    li { span.cell { (letter(at)) } span { bdi { (worker) } " holds " (count) } }
                }
            }
        }
    }
}

/// Returns the mark of the worker at this position: a letter, or a number after the 26th.
fn letter(at: usize) -> String {
    { ('A'..='Z').nth(at) }.map_or_else(|| (at + 1).to_string(), String::from)
}

fn describe_cell(cell: &Cell) -> String {
    let table = cell.table.as_deref().unwrap_or("an unknown table");
    let worker = { cell.worker.as_ref() }.map_or(String::new(), |name| format!(" on {name}"));
    format!(
        "{} of {table}: {}{worker}",
        cell.partition,
        word(cell.state)
    )
}
