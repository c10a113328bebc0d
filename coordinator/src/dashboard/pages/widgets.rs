//! The parts that several pages share. Every state has a word and a symbol besides its color.

use std::fmt::Debug;
use std::time::Duration;

use common::base::count_formatting::{format_count, format_seconds, plural};
use common::base::error_code::Failure;
use common::base::id::Millis;
use control::status::progress::format_eta;
use maud::{Markup, html};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::dashboard::actions::JobAction;
use crate::dashboard::assessment::{Commands, Health};
use crate::dashboard::paging::Paging;
use crate::dashboard::resources::JobResource;

/// The user for whom a page is rendered.
#[derive(Clone, Copy)]
pub(crate) struct Viewer<'a> {
    pub can_operate: bool,
    /// The gRPC address for the commands that a page shows.
    pub address: &'a str,
}

/// The class that gives a badge or card its color and symbol.
#[derive(Clone, Copy, Debug)]
pub(super) enum Tone {
    Good,
    Busy,
    Warn,
    Bad,
    Idle,
}

impl Tone {
    pub(super) fn class(self) -> String {
        word(self)
    }

    pub(crate) fn of_health(health: Health) -> Tone {
        match health {
            Health::Healthy | Health::Completed => Tone::Good,
            Health::Warning | Health::Paused => Tone::Warn,
            Health::Stalled | Health::Failed => Tone::Bad,
            Health::Queued | Health::Cancelled => Tone::Idle,
        }
    }
}

/// Returns the name of an enum variant in lower case.
pub(super) fn word(variant: impl Debug) -> String {
    format!("{variant:?}").to_lowercase()
}

pub(crate) fn path_segment(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
    utf8_percent_encode(text, RESERVED).to_string()
}

pub(crate) fn job_path(job: &str) -> String {
    format!("/jobs/{}", path_segment(job))
}

pub(crate) fn badge(tone: Tone, text: &str) -> Markup {
    html! { span class={ "badge " (tone.class()) } { (text) } }
}

pub(crate) fn health_badge(health: Health) -> Markup {
    badge(Tone::of_health(health), &word(health))
}

/// A time, which the script writes in the browser's time zone.
pub(super) fn time(at: Millis) -> Markup {
    html! { time data-ms=(at.0) {} }
}

pub(crate) fn duration_or_unknown(ms: Option<u64>) -> String {
    ms.map_or_else(|| "unknown".to_owned(), format_seconds)
}

pub(crate) fn progress_bar(label: &str, percent: u64) -> Markup {
    html! { progress max="100" value=(percent) aria-label=(label) {} }
}

/// One figure with its name and an explanation.
pub(crate) fn tile(name: &str, value: &str, detail: Markup) -> Markup {
    html! {
        .tile {
            dt { (name) }
            dd.value { (value) }
            dd.muted { (detail) }
        }
    }
}

/// A table that scrolls sideways on a narrow screen. A header that starts with `#` is numeric.
pub(super) fn table(label: &str, headers: &[&str], rows: Markup) -> Markup {
    html! {
        .scroll tabindex="0" role="group" aria-label=(label) {
            table {
                thead { tr {
                    @for header in headers {
                        th.number[header.starts_with('#')] scope="col" { (header.trim_start_matches('#')) }
                    }
                } }
                tbody { (rows) }
            }
        }
    }
}

/// A button that shows another page of a list by setting a field of its filter.
pub(crate) fn page_button(label: &str, field: &str, value: Option<u64>) -> Markup {
    html! {
        button type="button" data-set=[value.map(|value| format!("{field}={value}"))]
            aria-disabled=[value.is_none().then_some("true")] { (label) }
    }
}

/// The buttons below one page of a list, or the message that no `noun` matches the search.
pub(crate) fn pager(paging: Paging, noun: &str) -> Markup {
    let end = paging
        .offset
        .saturating_add(paging.limit)
        .min(paging.matching);
    let previous = (paging.offset > 0).then(|| paging.offset.saturating_sub(paging.limit) as u64);
    let next = (end < paging.matching).then_some(end as u64);
    html! {
        @if paging.matching == 0 && paging.total > 0 {
            p.muted { "No match among " (plural(paging.total as u64, noun)) "." }
        }
        @if previous.or(next).is_some() {
            .buttons {
                (page_button("Previous", "offset", previous))
                (page_button("Next", "offset", next))
                span.muted {
                    (format_count(paging.offset.saturating_add(1) as u64)) " to " (format_count(end as u64))
                    " of " (format_count(paging.matching as u64))
                }
            }
        }
    }
}

/// An error with its effect on the data and its remedies.
pub(crate) fn failure_card(heading: &str, failure: &Failure) -> Markup {
    let code = failure.code;
    html! {
        section.card.bad {
            h2 { (heading) " " (code.as_str()) ": " (code.title()) }
            dl.facts {
                dt { "What happened" } dd.lines { (failure.what) }
                dt { "Effect on data" } dd { (code.effect()) }
                dt { "What to do" }
                @if failure.fixes.is_empty() { dd { (code.fix()) } }
                @for fix in &failure.fixes { dd.lines { (fix) } }
                dt { "More" } dd { code { "sterna explain " (code.as_str()) } }
            }
        }
    }
}

/// A button that opens the confirmation dialog of a change.
pub(crate) struct ActionButton {
    pub label: String,
    pub effect: String,
    pub url: String,
    /// The request as JSON. The dialog has an input for each of `rows`, `bytes` and `confirm` in it.
    pub body: String,
    pub command: String,
    pub is_primary: bool,
}

impl ActionButton {
    pub(crate) fn for_job(
        action: &JobAction,
        label: &str,
        effect: &str,
        commands: Commands,
    ) -> Self {
        // The dialog appends the limits as the user types them.
        let command = match action {
            JobAction::Throttle { .. } => commands.of("set"),
            action => action.command(commands),
        };
        ActionButton {
            label: label.to_owned(),
            effect: effect.to_owned(),
            url: format!("/api/v1{}/actions", job_path(commands.job)),
            body: serde_json::to_string(action).unwrap_or_default(),
            command,
            is_primary: false,
        }
    }

    pub(crate) fn primary(self) -> Self {
        ActionButton {
            is_primary: true,
            ..self
        }
    }

    pub(crate) fn render(&self, viewer: Viewer) -> Markup {
        html! {
            button.primary[self.is_primary] type="button" disabled[!viewer.can_operate]
                data-url=(self.url) data-body=(self.body) data-effect=(self.effect)
                data-command=(self.command) { (self.label) }
        }
    }
}

pub(crate) fn button_row(buttons: &[ActionButton], viewer: Viewer) -> Markup {
    html! {
        @if !buttons.is_empty() {
            .buttons {
                @for button in buttons { (button.render(viewer)) }
                @if !viewer.can_operate { span.muted { "Changes need the role operate." } }
            }
        }
    }
}

pub(super) fn time_left(job: &JobResource) -> Option<String> {
    let (low, high) = job.forecast.eta_ms?;
    Some(format_eta((
        Duration::from_millis(low),
        Duration::from_millis(high),
    )))
}
