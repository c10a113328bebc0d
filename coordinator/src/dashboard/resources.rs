//! The resources of the HTTP API that combine the leader's answers with this coordinator's history.

use std::cmp::Reverse;

use common::cutover::Side;
use common::plan::preflight_result::{Check, CheckOutcome, CheckScope};
use control::state::{Intent, Phase};
use control::status::{PeerListEntry, TransactionListEntry, WorkerStatus};
use serde::{Deserialize, Serialize};

use super::assessment::{Assessment, Health};
use super::history::Forecast;
use super::paging::matches_search;
use super::queries::{JobSummary, PolicyErrors};
use super::table_list::is_switching;

#[derive(Serialize)]
pub(super) struct JobsResource {
    pub jobs: Vec<JobResource>,
    pub policy_errors: Option<PolicyErrors>,
    #[serde(skip)]
    pub filter: JobFilter,
}

/// Selects and orders the job list.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct JobFilter {
    /// Text that the name or an address of a job must contain.
    pub search: String,
    pub sort: JobOrder,
    pub reverse: bool,
}

/// The column by which jobs are sorted. Each starts with its worst value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum JobOrder {
    /// Active and failed jobs before the others.
    #[default]
    Newest,
    Health,
    Name,
    Phase,
    Progress,
    Eta,
    Lag,
}

impl JobsResource {
    pub(super) fn new(
        mut jobs: Vec<JobResource>,
        filter: JobFilter,
        policy_errors: Option<PolicyErrors>,
    ) -> JobsResource {
        jobs.retain(|job| {
            let status = &job.summary.status;
            matches_search(&filter.search, || {
                format!("{} {} {}", status.job, status.source, status.target)
            })
        });
        if filter.sort != JobOrder::Newest {
            jobs.sort_by_key(|job| {
                // Applications may be unable to write during a stalled cutover.
                let is_outage =
                    job.assessment.health == Health::Stalled && is_switching(&job.summary.status);
                let is_over = matches!(
                    job.summary.status.phase,
                    Phase::Completed | Phase::Cancelled
                );
                (!is_outage, is_over, job.assessment.health)
            });
        }
        match filter.sort {
            JobOrder::Newest | JobOrder::Health => {}
            JobOrder::Name => jobs.sort_by_cached_key(|job| job.summary.status.job.clone()),
            JobOrder::Phase => jobs.sort_by_key(|job| job.summary.status.phase),
            JobOrder::Progress => jobs.sort_by_key(|job| job.summary.percent()),
            JobOrder::Eta => jobs.sort_by_key(|job| Reverse(job.forecast.eta_ms)),
            JobOrder::Lag => jobs.sort_by_key(|job| {
                Reverse(
                    job.summary
                        .replication
                        .as_ref()
                        .map(|stream| (stream.lag_ms.is_none(), stream.lag_ms)),
                )
            }),
        }
        if filter.reverse {
            jobs.reverse();
        }
        JobsResource {
            jobs,
            policy_errors,
            filter,
        }
    }
}

#[derive(Serialize)]
pub(super) struct JobResource {
    #[serde(flatten)]
    pub assessment: Assessment,
    #[serde(flatten)]
    pub forecast: Forecast,
    #[serde(flatten)]
    pub summary: JobSummary,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<JobResource>,
}

/// `None` means unknown, because there is no leader.
#[derive(Serialize)]
pub(super) struct ClusterResource {
    pub peers: Vec<PeerListEntry>,
    pub workers: Option<Vec<WorkerStatus>>,
    pub policy_errors: Option<PolicyErrors>,
    pub transactions: Option<Vec<TransactionListEntry>>,
}

#[derive(Serialize)]
pub(super) struct CutoverResource {
    #[serde(flatten)]
    pub job: JobResource,
    /// The conditions that are known without querying the databases. Empty without CDC.
    pub checklist: Vec<Check>,
}

impl CutoverResource {
    pub(super) fn new(job: JobResource) -> CutoverResource {
        let status = &job.summary.status;
        let is_open = !matches!(status.phase, Phase::Completed | Phase::Cancelled);
        let applies = status.authority.is_some() && is_open;
        CutoverResource {
            checklist: if applies {
                checklist(&job.summary)
            } else {
                Vec::new()
            },
            job,
        }
    }
}

fn checklist(job: &JobSummary) -> Vec<Check> {
    let status = &job.status;
    let check = |name: &str, passed: &str, problem: Option<(CheckOutcome, String)>| {
        let (grade, found) = problem.unwrap_or((CheckOutcome::Passed, passed.to_owned()));
        Check {
            grade,
            ..Check::passed(name, CheckScope::Both, found)
        }
    };
    let failed = |found: String| (CheckOutcome::Failed, found);
    let is_copied = matches!(status.phase, Phase::Following | Phase::CutOver);
    let copy = (!is_copied).then(|| failed(format!("the job is in the phase {}", status.phase)));
    let mut checks = vec![check("initial-copy", "rows and indexes are copied", copy)];
    if !is_copied {
        return checks;
    }
    let stopped = match (&job.replication, &status.stalled) {
        (None, _) => Some(format!(
            "changes are not replicated to the {}",
            status.authority.unwrap_or(Side::Source).other()
        )),
        _ if status.intent == Intent::Pause => Some("the job is paused".to_owned()),
        (Some(log), None) if log.lag_bytes.is_none() => {
            Some("no worker has reported it".to_owned())
        }
        (_, stall) => stall.as_ref().map(|stall| stall.reason.clone()),
    };
    let stopped = stopped.map(failed);
    checks.push(check(
        "replication",
        "changes are being replicated",
        stopped,
    ));
    checks.extend(job.lag_check.clone());
    if let Some(comparison) = &job.differences_found_by {
        let found = format!("the job {comparison} found differences");
        checks.push(check(
            "verification",
            "",
            Some((CheckOutcome::Warning, found)),
        ));
    }
    if let Some(replication) = &job.replication {
        let low = "needed changes may soon be discarded".to_owned();
        let low = { replication.is_headroom_low() }.then_some((CheckOutcome::Warning, low));
        checks.push(check(
            "log-retention",
            "no needed change is about to be discarded",
            low,
        ));
    }
    checks
}
