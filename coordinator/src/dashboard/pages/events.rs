//! The list of events.

use common::base::id::Millis;
use control::status::{event_details, event_unit};
use maud::{Markup, html};
use serde_json::Value;

use super::widgets::{Tone, Viewer, badge, job_path, page_button, table, time};
use crate::dashboard::queries::EventPage;

pub(crate) fn render(page: &EventPage, _: Viewer) -> Markup {
    let rows = html! { @for event in &page.events { (event_row(event)) } };
    html! {
        @if page.events.is_empty() {
            p.muted { "No events match." }
        } @else {
            (table("Event list", &["Time", "Job", "Event"], rows))
        }
        .buttons {
            (page_button("Newest", "before", Some(0)))
            (page_button("Older", "before", page.older))
        }
    }
}

fn event_row(event: &Value) -> Markup {
    let name = event["event"].as_str().unwrap_or_default();
    let tone = match name {
        "job_failed" | "worker_lost" => Some(Tone::Bad),
        "throttled" => Some(Tone::Warn),
        _ => event.get("failure").map(|_| Tone::Warn),
    };
    let name = name.replace('_', " ");
    html! {
        tr {
            td { (time(Millis(event["at_ms"].as_u64().unwrap_or_default()))) }
            td { @if let Some(job) = event["job"].as_str() { a href=(job_path(job)) { (job) } } }
            td.details {
                @if let Some(tone) = tone { (badge(tone, &name)) } @else { strong { (name) } }
                " " (event_unit(event).unwrap_or_default())
                " " span.muted { (event_details(event)) }
            }
        }
    }
}
