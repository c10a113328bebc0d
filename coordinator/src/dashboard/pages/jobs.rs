//! The sortable table of jobs.

use std::collections::BTreeMap;

use control::state::Phase;
use maud::{Markup, html};

use super::cluster::policy_alerts;
use super::widgets::{
    Tone, Viewer, badge, duration_or_unknown, health_badge, job_path, progress_bar, time_left, word,
};
use crate::dashboard::assessment::Health;
use crate::dashboard::resources::{JobFilter, JobOrder, JobResource, JobsResource};

const COLUMNS: [(&str, JobOrder); 6] = [
    ("Job", JobOrder::Name),
    ("Health", JobOrder::Health),
    ("Phase", JobOrder::Phase),
    ("Progress", JobOrder::Progress),
    ("Time left", JobOrder::Eta),
    ("Lag", JobOrder::Lag),
];

pub(crate) fn render(list: &JobsResource, viewer: Viewer) -> Markup {
    let mut counts = BTreeMap::<Health, usize>::new();
    for job in &list.jobs {
        *counts.entry(job.assessment.health).or_default() += 1;
    }
    html! {
        (policy_alerts(list.policy_errors.as_ref()))
        @if !list.jobs.is_empty() {
            ul.legend.summary {
                @for (health, count) in counts {
                    li { (badge(Tone::of_health(health), &format!("{count} {}", word(health)))) }
                }
            }
            .scroll.jobs tabindex="0" role="group" aria-label="Job list" {
                table {
                    thead { tr {
                        @for (label, order) in COLUMNS { (header(label, order, &list.filter)) }
                        th scope="col" { "Situation" }
                    } }
                    tbody { @for job in &list.jobs { (row(job)) } }
                }
            }
        } @else if list.filter.search.trim().is_empty() {
            p { "This cluster has no jobs. To start one:" }
            code.command { "sterna -C " (viewer.address) " apply -f job.toml" }
        } @else {
            p.muted { "No job matches." }
        }
    }
}

fn header(label: &str, order: JobOrder, filter: &JobFilter) -> Markup {
    let (is_current, is_time) = (
        filter.sort == order,
        matches!(order, JobOrder::Eta | JobOrder::Lag),
    );
    let direction = if is_time == filter.reverse {
        "ascending"
    } else {
        "descending"
    };
    let next = format!(
        "sort={}&reverse={}",
        word(order),
        is_current && !filter.reverse
    );
    html! {
        th.number[is_time] scope="col" aria-sort=[is_current.then_some(direction)] {
            button type="button" data-set=(next) { (label) }
        }
    }
}

pub(crate) fn row(job: &JobResource) -> Markup {
    let (status, assessment) = (&job.summary.status, &job.assessment);
    let has_end =
        !status.phase.is_ended() && !matches!(status.phase, Phase::Following | Phase::CutOver);
    let no_eta = if has_end { "unknown" } else { "–" };
    let replication = job
        .summary
        .replication
        .as_ref()
        .filter(|stream| stream.lag_ms.is_some() || !has_end);
    let limit = status
        .limited_by
        .as_ref()
        .filter(|_| assessment.health == Health::Healthy);
    html! {
        tr {
            th.name scope="row" {
                a href=(job_path(&status.job)) title={ (status.source) " → " (status.target) } { (status.job) }
                @if !job.members.is_empty() { .muted.small { "group of " (job.members.len()) } }
            }
            td { (health_badge(assessment.health)) }
            td { (status.phase) }
            td.bar {
                @if let Some(percent) = job.summary.percent() {
                    (progress_bar(&status.job, percent)) " " (percent) " %"
                } @else { span.muted { (no_eta) } }
            }
            td.number { @if let Some(eta) = time_left(job) { (eta) } @else { span.muted { (no_eta) } } }
            td.number {
                @if let Some(stream) = replication { (duration_or_unknown(stream.lag_ms)) } @else { span.muted { "–" } }
            }
            td.details {
                (assessment.summary)
                @if let Some(limit) = limit { .muted.small { (limit) } }
            }
        }
    }
}
