//! A job's table list and its map of partitions.

use common::base::count_formatting::{format_bytes, format_count, plural};
use control::status::TableStateStatus;
use maud::{Markup, html};

use super::widgets::{ActionButton, Tone, Viewer, badge, pager, progress_bar, table, word};
use crate::dashboard::actions::JobAction;
use crate::dashboard::assessment::Commands;
use crate::dashboard::partition_map::{Cell, PartitionMap};
use crate::dashboard::table_list::{CopyProgress, TableContext, TablePage, TableRow};

pub(crate) fn render_tables(page: &TablePage, viewer: Viewer) -> Markup {
    let context = &page.context;
    let mut headers = vec!["Table", "State"];
    headers.extend(match context.has_changes {
        true => ["#Inserts", "#Updates", "#Deletes"],
        false => ["Progress", "#Partitions", "#Estimated rows"],
    });
    headers.extend(["#Rows copied", "#Size"]);
    headers.extend(context.can_rewrite.then_some("#Actions"));
    let rows = html! {
        @for (name, state) in &context.new_tables {
            tr {
                th.name scope="row" { bdi { (name) } }
                td.state { (replication_state(state, context)) }
                @if context.has_changes { (change_cells(Some(state))) } @else { td colspan="3" {} }
                td.number.muted colspan="2" { "created after planning" }
                @if context.can_rewrite { td.actions { (table_buttons(name, context, viewer)) } }
            }
        }
        @for row in &page.tables { (table_row(row, context, viewer)) }
    };
    html! {
        @if page.paging.matching + context.new_tables.len() > 0 {
            (table("Table list", &headers, rows))
        } @else if page.paging.total == 0 {
            p.muted { "No tables are known." }
        }
        @if context.new_tables.len() == page.paging.limit { p.muted { "Search to find further new tables." } }
        (pager(page.paging, "table"))
        @if context.has_changes {
            p.muted.small {
                "Changes are counted since replication started in its current direction."
                @if let Some(rows) = context.unattributed_changes {
                    " The counts omit " (plural(rows, "earlier change")) "."
                }
            }
        }
    }
}

fn replication_state(table: &TableStateStatus, context: &TableContext) -> Markup {
    let (tone, label) = match table.label() {
        label if table.has_failed => (Tone::Bad, label),
        label @ ("stale" | "suspended" | "new" | "unverified") => (Tone::Warn, label),
        label @ ("dropped" | "excluded" | "deferred") => (Tone::Idle, label),
        _ if context.is_stopped => (Tone::Idle, "stopped"),
        "streaming" if context.is_unreported => (Tone::Idle, "unknown"),
        label if table.in_sync => (Tone::Good, label),
        label => (Tone::Busy, label),
    };
    html! {
        (badge(tone, &label.replace('_', " ")))
        @if let Some(reason) = &table.reason { .muted.small { (reason) } }
    }
}

fn change_cells(table: Option<&TableStateStatus>) -> Markup {
    html! {
        @if let Some(counts) = table.and_then(TableStateStatus::format_changes) {
            @for count in &counts { td.number { (count) } }
        } @else {
            @for _ in 0..3 { td.number.muted { "unknown" } }
        }
    }
}

fn table_buttons(name: &str, context: &TableContext, viewer: Viewer) -> Markup {
    let commands = Commands {
        address: viewer.address,
        job: &context.job,
    };
    let sync = ActionButton::for_job(
        &JobAction::Sync {
            table: name.to_owned(),
            confirm: String::new(),
        },
        "Sync",
        &format!(
            "The rows of {name} that differ are rewritten on the inactive side, and rows that the \
             active side lacks are deleted. Its changes wait meanwhile."
        ),
        commands,
    );
    let reload = ActionButton::for_job(
        &JobAction::Reload {
            table: name.to_owned(),
            confirm: String::new(),
        },
        "Reload",
        &format!("A new copy of {name} replaces its rows on the inactive side."),
        commands,
    );
    html! { (sync.render(viewer)) " " (reload.render(viewer)) }
}

fn table_row(row: &TableRow, context: &TableContext, viewer: Viewer) -> Markup {
    let tone = match row.state {
        CopyProgress::Differs => Tone::Bad,
        CopyProgress::Verified => Tone::Good,
        _ if context.is_stopped => Tone::Idle,
        CopyProgress::Copying | CopyProgress::Comparing => Tone::Busy,
        CopyProgress::Waiting | CopyProgress::Dropped => Tone::Idle,
        CopyProgress::Copied | CopyProgress::Indexed => Tone::Good,
    };
    let differing = row.rows_differing.unwrap_or(0);
    let state = match &row.replication {
        Some(state) if !state.in_sync => replication_state(state, context),
        _ if differing > 0 => html! {
            (badge(Tone::Bad, "differs")) " "
            span.muted.small { (plural(differing, "row")) " when last verified" }
        },
        Some(state) if context.is_live => replication_state(state, context),
        _ => badge(tone, &word(row.state)),
    };
    let table = &row.table;
    html! {
        tr {
            th.name scope="row" { bdi { (table.name) } }
            td.state { (state) }
            @if context.has_changes {
                (change_cells(row.replication.as_ref()))
            } @else {
                td.bar { (progress_bar(&table.name, row.percent)) " " (row.percent) " %" }
                td.number { (table.partitions_committed) " of " (table.partitions) }
                td.number { (format_count(table.rows_estimated)) }
            }
            td.number { (format_count(table.rows_copied + table.rows_in_flight)) }
            td.number { (format_bytes(table.bytes_estimated.max(table.bytes_copied))) }
            @if context.can_rewrite {
                td.actions { @if !table.gone { (table_buttons(&row.active_name, context, viewer)) } }
            }
        }
    }
}

pub(crate) fn render_partitions(map: &PartitionMap, _: Viewer) -> Markup {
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
