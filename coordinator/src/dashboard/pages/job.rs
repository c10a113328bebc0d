//! The overview of one job: its health, its end, what limits it, and what to do next.

use common::base::count_formatting::{
    format_bytes, format_compact, format_count, format_seconds, plural,
};
use common::cdc::FollowMode;
use common::cutover::Side;
use control::state::{Intent, Phase};
use control::status::{JobStatus, StepProgress};
use maud::{Markup, html};

use super::widgets::{
    ActionButton, Tone, Viewer, button_row, duration_or_unknown, failure_card, health_badge,
    job_path, progress_bar, table, tile, time, time_left,
};
use crate::dashboard::actions::JobAction;
use crate::dashboard::assessment::{Commands, can_resume};
use crate::dashboard::queries::JobSummary;
use crate::dashboard::resources::JobResource;
use crate::dashboard::table_list::is_switching;

pub(crate) fn render(job: &JobResource, viewer: Viewer) -> Markup {
    let status = &job.summary.status;
    let commands = Commands {
        address: viewer.address,
        job: &status.job,
    };
    let mut buttons = Vec::new();
    if job.summary.parent.is_none() && can_resume(status) {
        buttons = run_buttons(status, commands);
        buttons.extend(verify_button(&job.summary, commands));
        buttons.extend(resync_button(&job.summary, commands));
        buttons.extend(complete_button(&job.summary, commands));
    }
    let sync = job
        .summary
        .sync
        .as_ref()
        .filter(|sync| sync.is_finished && !status.phase.is_ended());
    html! {
        (route(status))
        @if let Some(parent) = &job.summary.parent {
            p { "The job " a href=(job_path(parent)) { (parent) } " started and controls this job." }
        }
        (group_link(&job.summary))
        (assessment_card(job, button_row(&buttons, viewer)))
        @if let Some(failure) = &status.failure { (failure_card("Error", failure)) }
        @if let Some(failure) = sync.and_then(|sync| sync.failure.as_ref()) {
            (failure_card("The last sync was given up with", failure))
        }
        @if let Some(log) = status.retained_log(job.summary.details.retained_log_bytes) {
            p.card.warn { strong { "Retained change log: " } (log) "." }
        }
        (phases(job))
        dl.tiles {
            (progress_tile(job))
            (eta_tile(job))
            (bottleneck_tile(status))
            (lag_tile(job))
            (headroom_tile(job))
            (verification_tile(&job.summary))
            (recovery_tiles(status))
        }
        (member_list(job))
        @for step in &job.summary.details.steps { (step_card(step)) }
        @if !job.summary.omissions.is_empty() {
            details.card open {
                summary { "Omitted items" }
                ul { @for group in &job.summary.omissions { li { (group) } } }
                a.single href={ (job_path(&status.job)) "/plan" } { "All omissions and their reasons" }
            }
        }
        @if !status.notes.is_empty() {
            details.card {
                summary { (plural(status.notes.len() as u64, "note")) }
                ul { @for note in &status.notes { li { (note) } } }
            }
        }
    }
}

pub(crate) fn group_link(job: &JobSummary) -> Markup {
    html! {
        @if let Some(group) = job.group() {
            p { "This job belongs to the group " a href=(job_path(group)) { (group) } ", which is switched and completed as a whole." }
        }
    }
}

pub(crate) fn member_list(job: &JobResource) -> Markup {
    let headers = [
        "Job",
        "Health",
        "Phase",
        "Progress",
        "#Time left",
        "#Lag",
        "Situation",
    ];
    let rows = html! { @for member in &job.members { (super::jobs::row(member)) } };
    html! {
        @if !job.members.is_empty() {
            section.card.members { h2 { "Members" } (table("Member list", &headers, rows)) }
        }
    }
}

fn route(status: &JobStatus) -> Markup {
    html! { p.route.muted { bdi { (status.source) } " → " bdi { (status.target) } } }
}

pub(crate) fn assessment_card(job: &JobResource, buttons: Markup) -> Markup {
    let assessment = &job.assessment;
    html! {
        section class={ "card verdict " (Tone::of_health(assessment.health).class()) } {
            div {
                h2 { (health_badge(assessment.health)) " " (assessment.summary) }
                p { strong { "Next: " } (assessment.next_step) }
                @if let Some(command) = &assessment.next_command { code.command { (command) } }
            }
            (buttons)
        }
    }
}

fn run_buttons(status: &JobStatus, commands: Commands) -> Vec<ActionButton> {
    let button = |action, label, effect| ActionButton::for_job(&action, label, effect, commands);
    let mut buttons = Vec::new();
    if status.intent == Intent::Cancel || matches!(status.phase, Phase::Completed) {
        return buttons;
    }
    if status.phase == Phase::Failed || status.intent == Intent::Pause {
        let effect = "The job continues where it stopped.";
        buttons.push(button(JobAction::Resume {}, "Resume", effect).primary());
    } else {
        let effect = "Running work finishes, and no new work starts. Nothing is lost.";
        buttons.push(button(JobAction::Pause {}, "Pause", effect));
    }
    if !status.phase.is_ended() {
        let limit = |unit: &str| {
            let settings = status.throttle.as_ref().map(|throttle| &throttle.settings);
            let value = settings.and_then(|all| all.get(&format!("throttle.max_rate.{unit}")));
            Some(value.cloned().unwrap_or_default())
        };
        let (rows, bytes) = (limit("rows"), limit("bytes"));
        let effect = "The limits apply to the whole job at once. An empty field means no limit.";
        buttons.push(button(
            JobAction::Throttle { rows, bytes },
            "Throttle",
            effect,
        ));
    }
    buttons
}

pub(crate) fn verify_button(job: &JobSummary, commands: Commands) -> Option<ActionButton> {
    let status = &job.status;
    let is_ready = match status.phase {
        Phase::Completed => job.rows_differing.is_none() && status.authority != Some(Side::Target),
        _ => job.is_replicating && status.intent == Intent::Run && !is_switching(&job.status),
    };
    let effect = "A new job reads and compares all rows of both sides. It changes nothing.";
    is_ready.then(|| ActionButton::for_job(&JobAction::Verify {}, "Verify", effect, commands))
}

fn resync_button(job: &JobSummary, commands: Commands) -> Option<ActionButton> {
    let action = JobAction::Resync {
        confirm: String::new(),
    };
    let effect = "Replication restarts from a new position. In every table, the rows that differ \
        are rewritten on the inactive side, and rows that the active side lacks are deleted.";
    (job.is_replicating && !is_switching(&job.status))
        .then(|| ActionButton::for_job(&action, "Sync all tables", effect, commands))
}

pub(crate) fn complete_button(job: &JobSummary, commands: Commands) -> Option<ActionButton> {
    let status = &job.status;
    if status.follow.as_ref()?.completing || is_switching(&job.status) || job.group().is_some() {
        return None;
    }
    let removed = job.completion_effect.as_deref().unwrap_or_default();
    let effect = match status.phase {
        Phase::Following => format!(
            "The job applies the changes logged so far and ends without a cutover. Later writes \
             to the source are not replicated.\n{removed}"
        ),
        Phase::CutOver => format!("The job ends:\n{removed}").replace('\n', "\n• "),
        _ => return None,
    };
    let action = JobAction::Complete {
        active: status.authority,
        confirm: String::new(),
    };
    Some(ActionButton::for_job(
        &action,
        "Complete",
        effect.trim_end(),
        commands,
    ))
}

pub(crate) fn verification_tile(job: &JobSummary) -> Markup {
    let Some(verification) = &job.verification else {
        return html! {};
    };
    let result = match verification.phase {
        Phase::Completed if verification.has_differences => "differences",
        Phase::Completed if verification.is_partial => "partial",
        Phase::Completed if verification.exit_code == Some(0) => "equal",
        Phase::Completed => "inconclusive",
        Phase::Failed => "failed",
        Phase::Cancelled => "cancelled",
        _ => "running",
    };
    let detail = html! {
        a href=(job_path(&verification.job)) { (verification.job) }
        @if let Some(ended) = verification.ended_at_ms { " ended at " (time(ended)) }
    };
    tile("Last verification", result, detail)
}

/// Shows the progress of the index builds or the verification, and of their running tasks.
fn step_card(step: &StepProgress) -> Markup {
    let bar = |label: &str, permille: Option<u32>| match permille
        .map(|permille| u64::from(permille / 10))
    {
        Some(percent) => html! { (progress_bar(label, percent)) " " (percent) " %" },
        None => html! { span.muted { "progress unknown" } },
    };
    let rows = html! {
        @for task in &step.running {
            tr {
                th.name.wide scope="row" { bdi { (task.name) } }
                td.bar { (bar(&task.name, task.permille)) }
                td.details { (task.stage.as_deref().unwrap_or_default()) }
            }
        }
    };
    html! {
        section.card.step {
            .heading {
                h2 { (step.kind.label()) }
                span.bar {
                    (bar(step.kind.label(), step.permille))
                    " · " (step.tasks_done) " of " (plural(step.tasks_total.into(), "task")) " done"
                    " · time left: " (duration_or_unknown(step.eta_ms))
                }
            }
            @if !step.running.is_empty() { (table(step.kind.label(), &["Running", "Progress", "Stage"], rows)) }
        }
    }
}

/// Shows the phases that a job of this kind passes through.
fn phases(job: &JobResource) -> Markup {
    let status = &job.summary.status;
    let mut phases = vec![
        Phase::Checking,
        Phase::Planning,
        status.phase,
        Phase::Completed,
    ];
    if job.summary.rows_differing.is_none() {
        phases.extend([Phase::Creating, Phase::Copying, Phase::Indexing]);
    }
    let live = { status.follow.as_ref() }.filter(|follow| follow.mode == FollowMode::Live);
    phases.extend(live.map(|_| Phase::Following));
    phases.push(match live {
        Some(follow) if !follow.completing || status.phase == Phase::CutOver => Phase::CutOver,
        _ => Phase::Verifying,
    });
    phases.sort();
    phases.dedup();
    html! {
        @if !status.phase.is_ended() {
            ol.phases aria-label="Phases" {
                @for phase in phases {
                    li.done[phase < status.phase] aria-current=[(phase == status.phase).then_some("step")] {
                        (phase)
                    }
                }
            }
        }
    }
}

fn progress_tile(job: &JobResource) -> Markup {
    let (status, progress) = (&job.summary.status, &job.summary.progress);
    let name = match job.summary.rows_differing {
        Some(_) => "Compared",
        None => "Copied",
    };
    if progress.tables == 0 && status.phase != Phase::Completed {
        return tile(name, "unknown", html! { "The job has no plan yet." });
    }
    let detail = html! {
        (progress_bar(name, progress.percent))
        @if progress.percent < 100 {
            span.whole { (format_count(progress.rows)) } " of about "
            span.whole { (plural(progress.rows_estimated, "row")) }
        } @else {
            (plural(progress.rows, "row"))
        }
        @if progress.tables > 0 { " in " span.whole { (plural(progress.tables as u64, "table")) } }
        @if let Some(rate) = job.forecast.rows_per_second { ", " span.whole { (format_compact(rate)) " rows/s" } }
    };
    tile(name, &format!("{} %", progress.percent), detail)
}

fn eta_tile(job: &JobResource) -> Markup {
    const NAME: &str = "Time left";
    let (status, progress) = (&job.summary.status, &job.summary.progress);
    if let Some(ended) = status.ended_at_ms {
        let took = format_seconds(ended.since(status.submitted_at_ms));
        return tile("Ran for", &took, html! { "Ended at " (time(ended)) });
    }
    if let Some((eta, (_, high))) = time_left(job).zip(job.forecast.eta_ms) {
        let what = match job.summary.rows_differing {
            _ if job.summary.current_step().is_some() => "This phase ends",
            _ if progress.percent == 100 => "The target catches up",
            Some(_) => "The comparison ends",
            None => "The copy ends",
        };
        return tile(
            NAME,
            &eta,
            html! { (what) " by about " (time(status.now_ms.plus(high))) },
        );
    }
    let in_sync = job
        .summary
        .replication
        .as_ref()
        .is_some_and(|stream| stream.in_sync);
    let (tasks, is_stopped) = (
        status.tasks,
        status.stalled.is_some() || status.intent != Intent::Run,
    );
    let (value, detail) = match status.phase {
        _ if is_stopped => ("unknown", "The job is not progressing.".to_owned()),
        Phase::Following if in_sync => (
            "open-ended",
            "It runs until you cut over or complete it.".to_owned(),
        ),
        Phase::CutOver => ("open-ended", "It runs until you complete it.".to_owned()),
        Phase::Verifying if job.summary.rows_differing.is_none() => {
            let (done, all) = (progress.tables_verified as u64, progress.tables as u64);
            (
                "unknown",
                format!(
                    "{} of {} verified.",
                    format_count(done),
                    plural(all, "table")
                ),
            )
        }
        Phase::Indexing | Phase::Verifying | Phase::Creating | Phase::Repairing => {
            let steps = plural(tasks.total.into(), "step");
            (
                "unknown",
                format!("{} of {steps} done.", format_count(tasks.done.into())),
            )
        }
        _ => (
            "unknown",
            "There is no steady rate to estimate from yet.".to_owned(),
        ),
    };
    tile(NAME, value, html! { (detail) })
}

fn bottleneck_tile(status: &JobStatus) -> Markup {
    html! {
        @if !status.phase.is_ended() {
            .tile {
                dt { "Limited by" }
                @match status.waits_for.as_ref().or(status.limited_by.as_ref()) {
                    Some(limit) => { dd.sentence { (limit) } }
                    None => {
                        dd.value { "nothing" }
                        dd.muted { "Nothing slows the job at present." }
                    }
                }
            }
        }
    }
}

pub(crate) fn lag_tile(job: &JobResource) -> Markup {
    const NAME: &str = "Replication lag";
    let Some(replication) = &job.summary.replication else {
        return html! {};
    };
    if replication.running_resync().is_some() {
        return tile(
            NAME,
            "unknown",
            html! { "Lag is measured after the resync." },
        );
    }
    if replication.lag_ms.is_none() && job.summary.status.phase < Phase::Following {
        let detail = html! {
            "Changes are applied after the copy."
            @if let Some(bytes) = replication.lag_bytes { " The source retains " (format_bytes(bytes)) "." }
        };
        return tile(NAME, "not started", detail);
    }
    let detail = html! {
        @if let Some(bytes) = replication.lag_bytes {
            (format_compact(replication.applied_per_second.rows())) " changes/s, "
            (format_bytes(bytes)) " of log to apply"
        } @else {
            "No worker is applying changes."
        }
    };
    tile(NAME, &duration_or_unknown(replication.lag_ms), detail)
}

/// Shows the job's last resync and its source failovers, if it had any.
fn recovery_tiles(status: &JobStatus) -> Markup {
    let Some(follow) = &status.follow else {
        return html! {};
    };
    html! {
        @if let Some(resync) = &follow.resync {
            (tile("Resync", if resync.finished { "done" } else { "unfinished" }, html! { (resync.describe()) }))
        }
        @if follow.source_failovers > 0 {
            (tile("Source failovers", &follow.source_failovers.to_string(), html! { "The job changed to another server." }))
        }
    }
}

fn headroom_tile(job: &JobResource) -> Markup {
    const NAME: &str = "WAL or binlog headroom";
    let Some(replication) = &job.summary.replication else {
        return html! {};
    };
    let limits = [
        replication.headroom_ms.map(format_seconds),
        replication.headroom_bytes.map(format_bytes),
    ];
    let limits = Vec::from_iter(limits.into_iter().flatten());
    let (value, detail) = match (limits.is_empty(), replication.lag_bytes) {
        (false, _) => (limits.join(", "), "Until needed changes are discarded."),
        (true, Some(_)) => (
            "no known limit".to_owned(),
            "Watch the source's free disk space.",
        ),
        (true, None) => ("unknown".to_owned(), "No worker is measuring it."),
    };
    tile(NAME, &value, html! { (detail) })
}
