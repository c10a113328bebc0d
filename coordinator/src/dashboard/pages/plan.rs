//! The plan page: what a job omits, and how it maps the type of each column.

use common::base::count_formatting::format_count;
use common::plan::data_loss::Fidelity;
use common::schema::inventory::{Consequence, Disposition, Item};
use maud::{Markup, html};

use super::widgets::{Tone, Viewer, badge, pager, table, word};
use crate::dashboard::plan::{ColumnMapping, ColumnPage, InventoryPage};

pub(crate) fn render_inventory(page: &InventoryPage, _: Viewer) -> Markup {
    let rows = html! { @for item in &page.items { (item_row(item)) } };
    html! {
        @if !page.is_planned {
            p.muted { "Unknown, because the job has no plan." }
        } @else if page.paging.total == 0 {
            p { (badge(Tone::Good, "none")) " The plan lists nothing as omitted or excluded." }
        } @else if page.paging.matching > 0 {
            (table("Omission list", &["Item", "Kind", "Effect", "Reason"], rows))
        }
        (pager(page.paging, "item"))
        @if !page.migrated.is_empty() {
            h3 { "Migrated" }
            ul.legend {
                @for (kind, count) in &page.migrated { li { (kind) " " strong { (format_count(*count)) } } }
            }
        }
    }
}

fn item_row(item: &Item) -> Markup {
    let tone = match item.consequence() {
        Some(Consequence::Rows | Consequence::Protection) => Tone::Bad,
        None | Some(Consequence::Metadata) => Tone::Idle,
        Some(_) => Tone::Warn,
    };
    let reason = match item.disposition {
        _ if !item.note.is_empty() => item.note.as_str(),
        Disposition::Omitted { reason, .. } => reason.describe(),
        _ => "the job's options leave it out",
    };
    html! {
        tr {
            th.name.wide scope="row" { bdi { @if item.name.is_empty() { (item.kind) } @else { (item.name) } } }
            td { (item.kind) }
            td { (badge(tone, item.consequence().map_or("excluded", Consequence::describe))) }
            td.details { (reason) }
        }
    }
}

fn describe_verdict(verdict: Fidelity) -> (Tone, &'static str) {
    match verdict {
        Fidelity::Exact => (Tone::Good, "equivalent types"),
        Fidelity::Widened => (Tone::Busy, "every value fits"),
        Fidelity::Guarded => (Tone::Warn, "each value is checked"),
        Fidelity::Lossy => (Tone::Bad, "values change"),
    }
}

pub(crate) fn render_columns(page: &ColumnPage, _: Viewer) -> Markup {
    let headers = ["Column", "Source type", "Target type", "Mapping", "Details"];
    let rows = html! { @for column in &page.columns { (column_row(column)) } };
    html! {
        ul.legend.summary {
            @for (verdict, count) in page.verdicts.iter().rev() {
                @let (tone, meaning) = describe_verdict(*verdict);
                li { (badge(tone, &format!("{} {}", format_count(*count), word(verdict)))) (meaning) }
            }
        }
        @if page.paging.total == 0 {
            p.muted { "No columns are known." }
        } @else if page.paging.matching > 0 {
            (table("Column list", &headers, rows))
        }
        (pager(page.paging, "column"))
    }
}

fn column_row(column: &ColumnMapping) -> Markup {
    html! {
        tr {
            th.name.wide scope="row" {
                bdi { (column.source) }
                @if column.target != column.source { .muted.small { "→ " bdi { (column.target) } } }
            }
            td.wide { code { (column.from) } }
            td.wide { code { (column.to) } }
            td { (badge(describe_verdict(column.verdict).0, &word(column.verdict))) }
            td.details {
                (column.why)
                @for risk in &column.losses {
                    .muted.small {
                        code { (risk.loss.code()) } ": " (risk.loss.title()) ". "
                        @if risk.accepted {
                            "Accepted: such a value " (risk.loss.accepted()) "."
                        } @else {
                            "Such a value stops the job."
                        }
                    }
                }
            }
        }
    }
}
