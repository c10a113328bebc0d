//! The cutover page: the active side, the checklist and the steps of the latest attempt.

use common::base::count_formatting::{format_seconds, plural};
use common::cutover::Side;
use common::plan::preflight_result::{Check, CheckOutcome, CheckScope};
use control::state::{CutoverStep, Phase};
use control::status::{CutoverStatus, JobStatus};
use maud::{Markup, html};

use super::job::{
    assessment_card, complete_button, group_link, lag_tile, member_list, verification_tile,
    verify_button,
};
use super::widgets::{
    ActionButton, Tone, Viewer, badge, button_row, failure_card, table, tile, time,
};
use crate::dashboard::actions::JobAction;
use crate::dashboard::assessment::{Commands, Health};
use crate::dashboard::resources::{CutoverResource, JobResource};

pub(crate) fn render(page: &CutoverResource, viewer: Viewer) -> Markup {
    let status = &page.job.summary.status;
    let Some(active) = status
        .authority
        .filter(|_| page.job.summary.parent.is_none())
    else {
        return html! { p.card {
            @if let Some(side) = status.describe_active_side().filter(|_| status.authority.is_none()) {
                "The active side is " (side) "."
            } @else {
                "A cutover needs a planned job that replicates changes (" code { "--follow" } ")."
            }
        } };
    };
    let commands = Commands {
        address: viewer.address,
        job: &status.job,
    };
    let latest = status.cutover.as_deref();
    let attempt = latest.and_then(|cutover| {
        if cutover.dry_run {
            cutover.last.as_deref()
        } else {
            Some(cutover)
        }
    });
    let reverse_failure = latest.and_then(|cutover| cutover.reverse.as_ref()?.failure.as_ref());
    html! {
        (group_link(&page.job.summary))
        (assessment_card(&page.job, button_row(&buttons(&page.job, active, commands), viewer)))
        @if let Some(attempt) = attempt.filter(|attempt| !attempt.step.is_over()) { (steps(status, attempt)) }
        .sides {
            (side_card(Side::Source, &status.source, status))
            (side_card(Side::Target, &status.target, status))
        }
        @if let Some(failure) = latest.and_then(|cutover| cutover.failure.as_ref().or(cutover.tried_again.as_ref())) {
            (failure_card("Cutover error", failure))
        }
        @if let Some(failure) = reverse_failure { (failure_card("Reverse replication error", failure)) }
        dl.tiles {
            (lag_tile(&page.job))
            (downtime_tiles(status, attempt))
            (verification_tile(&page.job.summary))
        }
        @if !page.checklist.is_empty() { (checklist(page, latest.filter(|cutover| cutover.to != active))) }
        @if let Some(attempt) = attempt.filter(|attempt| attempt.step.is_over()) { (steps(status, attempt)) }
        (member_list(&page.job))
    }
}

fn buttons(job: &JobResource, active: Side, commands: Commands) -> Vec<ActionButton> {
    let status = &job.summary.status;
    let button =
        |action, label: &str, effect: &str| ActionButton::for_job(&action, label, effect, commands);
    let running = status
        .cutover
        .as_ref()
        .filter(|cutover| !cutover.step.is_over());
    let mut buttons = Vec::new();
    if let Some(cutover) = running.filter(|cutover| !cutover.dry_run) {
        if cutover.by_hand.is_some() && cutover.step.is_before_commit() {
            let effect = "You confirm that no application writes to the active side any more.";
            buttons.push(button(JobAction::Stopped {}, "Writers are stopped", effect).primary());
        }
        if cutover.step.is_before_commit() {
            let effect = format!("The {active} remains the active side and accepts writes.");
            buttons.push(button(JobAction::Abort {}, "Abort", &effect));
            return buttons;
        }
    }
    if matches!(status.phase, Phase::Following | Phase::CutOver) && job.summary.group().is_none() {
        let (to, confirm) = (active.other(), String::new());
        buttons.extend(verify_button(&job.summary, commands));
        let effect = "The checks run on both databases. Applications are not affected.";
        buttons.push(button(JobAction::Check { to }, "Run checks", effect));
        let (action, label) = match to {
            Side::Target => (JobAction::Cutover { confirm }, "Cut over"),
            Side::Source => (JobAction::Reverse { confirm }, "Reverse"),
        };
        let switch = button(action, label, &to.switch_warning());
        buttons.push(
            if to == Side::Target && job.assessment.health == Health::Healthy {
                switch.primary()
            } else {
                switch
            },
        );
    }
    if status.phase == Phase::CutOver {
        buttons.extend(complete_button(&job.summary, commands));
    }
    buttons
}

fn side_card(side: Side, url: &str, status: &JobStatus) -> Markup {
    let is_active = status.authority == Some(side);
    let observed = match is_active {
        true => status
            .describe_active_side()
            .map(|side| format!("The active side is the {side}.")),
        false => status
            .describe_failback()
            .map(|state| format!("Failback {state}.")),
    };
    html! {
        section.card.busy[is_active] {
            h2 {
                @match side { Side::Source => "Source ", Side::Target => "Target ", }
                @if is_active { (badge(Tone::Busy, "active side")) }
            }
            p.route.muted { bdi { (url) } }
            p {
                @if !is_active { "Applications must not write here. " }
                @if let Some(text) = observed { (text) } @else if is_active { "Applications write here." }
            }
        }
    }
}

fn downtime_tiles(status: &JobStatus, attempt: Option<&CutoverStatus>) -> Markup {
    const ESTIMATE: &str = "Estimated write downtime";
    let estimate = status
        .cutover
        .as_ref()
        .and_then(|cutover| cutover.estimated_stop_ms);
    html! {
        @match estimate {
            Some(ms) => { (tile(ESTIMATE, &format_seconds(ms), html! { "For the next switch." })) }
            None if status.phase.is_ended() => {}
            None => { (tile(ESTIMATE, "unknown", html! { "Run the checks to estimate it." })) }
        }
        @if let Some((round, ms)) = attempt.and_then(|attempt| Some((attempt.round, attempt.stopped_ms?))) {
            (tile("Measured write downtime", &format_seconds(ms), html! { "In attempt " (round) "." }))
        }
    }
}

/// `latest` is the last attempt or dry run, if it was towards the side that is still inactive.
fn checklist(page: &CutoverResource, latest: Option<&CutoverStatus>) -> Markup {
    let is_live = |check: &&Check| page.checklist.iter().any(|live| live.name == check.name);
    let checked = latest.into_iter().flat_map(|cutover| &cutover.checks);
    let mut checked = Vec::from_iter(checked.filter(|check| !is_live(check)));
    checked.sort_by_key(|check| std::cmp::Reverse(check.grade));
    let passed =
        checked.split_off(checked.partition_point(|check| check.grade != CheckOutcome::Passed));
    html! {
        section.card {
            h2 { "Checklist" }
            ul.checks { @for check in &page.checklist { (check_item(check)) } }
            h3 { "Checks on the databases" }
            p.muted {
                @match latest {
                    None => { "Not run yet for the next switch. They also run when it starts." }
                    Some(attempt) if attempt.step == CutoverStep::Checking => { "Running now." }
                    Some(attempt) => { "As of " (time(attempt.step_since_ms)) "." }
                }
            }
            ul.checks { @for check in checked { (check_item(check)) } }
            @if !passed.is_empty() {
                details {
                    summary { (plural(passed.len() as u64, "check")) " passed" }
                    ul.checks { @for check in passed { (check_item(check)) } }
                }
            }
        }
    }
}

fn check_item(check: &Check) -> Markup {
    let (tone, verdict) = match check.grade {
        CheckOutcome::Passed => (Tone::Good, "passed"),
        CheckOutcome::Warning => (Tone::Warn, "warning"),
        CheckOutcome::Failed => (Tone::Bad, "failed"),
    };
    html! {
        li {
            div { (badge(tone, verdict)) }
            div {
                strong { (check.name) }
                @if check.end != CheckScope::Both { span.muted { " on the " (check.end.word()) } }
                br;
                (check.found)
                @if !check.means.is_empty() { ": " (check.means) }
                @for fix in &check.fixes { code.command { (fix) } }
            }
        }
    }
}

fn steps(status: &JobStatus, attempt: &CutoverStatus) -> Markup {
    let wait = status.cutover_wait().filter(|_| !attempt.step.is_over());
    let running_ms = (!attempt.step.is_over()).then(|| status.now_ms.since(attempt.step_since_ms));
    let longest = attempt
        .took
        .iter()
        .map(|step| step.ms)
        .chain(running_ms)
        .max()
        .unwrap_or(0);
    let activity = match attempt.by_hand {
        Some(_) => "waiting for the manual step",
        None => attempt.step.activity(),
    };
    let row = |step: CutoverStep, label: &str, ms: u64, is_running: bool| {
        let blocks_writes = (CutoverStep::Holding..=CutoverStep::Releasing).contains(&step);
        html! {
            tr {
                th scope="row" { @if is_running { (badge(Tone::Busy, "running")) " " } (label) }
                td.number { @if ms < 10_000 { (ms) " ms" } @else { (format_seconds(ms)) } }
                td.bar { progress max=(longest + 1) value=(ms) aria-label="Relative time" {} }
                td { @if blocks_writes { (badge(Tone::Warn, "blocked")) } }
            }
        }
    };
    let rows = html! {
        @for (took, (label, ms)) in attempt.took.iter().zip(attempt.finished_steps()) { (row(took.step, &label, ms, false)) }
        @if let Some(ms) = running_ms { (row(attempt.step, activity, ms, true)) }
    };
    html! {
        section.card {
            h2 {
                "Attempt " (attempt.round) ", to the " (attempt.to)
                @if attempt.step.is_over() { ": " (attempt.step.title()) " at " (time(attempt.step_since_ms)) }
            }
            @if let Some(wait) = wait { p { strong { "Waiting for " } (wait) } }
            (table("Cutover steps", &["Step", "#Time", "Relative time", "Writes"], rows))
        }
    }
}
