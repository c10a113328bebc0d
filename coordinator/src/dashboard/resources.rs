//! The resources of the HTTP API that combine the leader's answers with this coordinator's history.

use common::cutover::Side;
use common::plan::preflight_result::{Check, CheckOutcome, CheckScope};
use common::state::{Intent, Phase};
use common::status::{PeerListEntry, TransactionListEntry, WorkerStatus};
use serde::Serialize;

use super::assessment::Assessment;
use super::history::Forecast;
use super::queries::JobSummary;

#[derive(Serialize)]
pub struct JobsResource {
    pub jobs: Vec<JobResource>,
}

#[derive(Serialize)]
pub struct JobResource {
    #[serde(flatten)]
    pub assessment: Assessment,
    #[serde(flatten)]
    pub forecast: Forecast,
    #[serde(flatten)]
    pub summary: JobSummary,
}

/// `None` means unknown, because there is no leader.
#[derive(Serialize)]
pub struct ClusterResource {
    pub peers: Vec<PeerListEntry>,
    pub workers: Option<Vec<WorkerStatus>>,
    pub transactions: Option<Vec<TransactionListEntry>>,
}

#[derive(Serialize)]
pub struct CutoverResource {
    #[serde(flatten)]
    pub job: JobResource,
    /// The conditions that are known without querying the databases. Empty without CDC.
    pub checklist: Vec<Check>,
}

impl CutoverResource {
    pub fn new(job: JobResource) -> CutoverResource {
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
