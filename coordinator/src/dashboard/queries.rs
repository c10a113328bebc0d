//! The dashboard's queries, which the leader answers from its state and its view of the workers.
//!
//! The size of an answer does not grow with the number of tables, partitions or events.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use common::base::id::{JobId, Millis};
use common::plan::preflight_result::Check;
use common::protocol::lease::WorkUnit;
use common::protocol::table_sync::SyncOutcome;
use common::spec::job::JobPurpose;
use common::verify::TableVerdict;
use control::scheduling::cluster_observations::ClusterView;
use control::scheduling::cutover_decisions::check_lag;
use control::state::{Event, EventKind, Intent, Job, Phase, State};
use control::status::completion::{describe_cleanup, describe_dropped_tables};
use control::status::progress::{mean_row_bytes, total_progress};
use control::status::{self, FollowStatus, JobStatus, StepKind, StepProgress};
use control::status::{OvercommitStatus, QueueStatus};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tonic::Status;

use super::paging::{PageFilter, page_rows};
use super::partition_map::{PartitionMap, partition_map};
use super::plan::{column_page, inventory_page};
use super::table_list::{comparisons, is_replicating, known_differences, table_page};
use crate::api::job_lookup::{jobs_named, owning_group};
use crate::shared_context::{CoordinatorContext, no_such_job};

/// The job list has every active or failed job and this many of the newest ended ones.
const ENDED_JOBS_MAX: usize = 20;
const NOTES_MAX: usize = 20;

/// A request for the leader's data.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    Samples,
    PolicyErrors,
    Jobs,
    Job(String),
    Tables(String, PageFilter),
    Columns(String, PageFilter),
    Inventory(String, PageFilter),
    Partitions(String),
    Events(EventFilter),
}

/// Answers a query as JSON. Only the leader's answer is current.
pub(crate) fn answer(shared: &CoordinatorContext, query: &Query) -> Result<Vec<u8>, Status> {
    shared.consensus.with_state(|state| {
        shared.with_view(|view| {
            let find = |name: &str| state.job_named(name).ok_or_else(|| no_such_job(name));
            let group = |name: &str| status::group_status(state, name, view);
            let has_no_plan = |name: &str| {
                state.retired_job(name).is_some()
                    || !state.group_members(name).is_empty()
                    || !state.retired_members(name).is_empty()
            };
            let status = |name: &str| match state.retired_job(name) {
                Some(retired) => Ok(status::retired_job_status(state, retired)),
                None => find(name).map(|(id, job)| status::job_status(state, id, job, Some(view))),
            };
            let retained = |name: &str| match has_no_plan(name) {
                true => Ok(None),
                false => find(name).map(|(_, job)| Some(job)),
            };
            Ok(match query {
                Query::Samples => proto::to_json(&samples(state, view)),
                Query::PolicyErrors => proto::to_json(&policy_errors(state, view)),
                Query::Jobs => proto::to_json(&job_list(state, view)),
                Query::Job(name) => match summarize_group(state, view, name) {
                    Some(summary) => proto::to_json(&summary),
                    None => proto::to_json(&summarize(state, view, status(name)?)),
                },
                Query::Tables(name, filter) => {
                    let status = group(name).map_or_else(|| status(name), Ok)?;
                    let status = status.with_details(state, view);
                    let mut page = table_page(state, &status, filter);
                    page.context.is_unreported = replication(state, view, status.id)
                        .is_some_and(|stream| stream.lag_bytes.is_none());
                    proto::to_json(&page)
                }
                Query::Columns(name, filter) => {
                    proto::to_json(&column_page(retained(name)?, filter))
                }
                Query::Inventory(name, filter) => {
                    proto::to_json(&inventory_page(retained(name)?, filter))
                }
                Query::Partitions(name) if has_no_plan(name) => {
                    proto::to_json(&PartitionMap::default())
                }
                Query::Partitions(name) => proto::to_json(&partition_map(state, find(name)?.1)),
                Query::Events(filter) => proto::to_json(&event_page(state, filter)?),
            })
        })
    })
}

/// Why workers cannot load their policy, by worker name.
pub(crate) type PolicyErrors = BTreeMap<String, String>;

fn policy_errors(state: &State, view: &ClusterView) -> PolicyErrors {
    let errors = view.observations().iter().filter_map(|(id, report)| {
        Some((
            state.worker(*id)?.hello.name.clone(),
            report.policy_error.clone()?,
        ))
    });
    errors.collect()
}

/// The measurements of all active jobs at one moment.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Samples {
    pub at: Millis,
    pub jobs: Vec<Sample>,
}

/// The measurements of one job, which are cheap enough to take continuously.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Sample {
    pub id: JobId,
    pub phase: Phase,
    pub intent: Intent,
    /// Rows copied or compared so far, including uncommitted ones, in a phase that counts them.
    pub rows: Option<u64>,
    pub changes_per_second: Option<f64>,
    pub lag_ms: Option<u64>,
}

fn samples(state: &State, view: &ClusterView) -> Samples {
    let sample = |(id, job): (JobId, &Job)| {
        let reports = view.workers.values().flat_map(|worker| &worker.progress);
        let in_flight = reports.filter(|(lease, _)| {
            let WorkUnit::Partition(no) = lease.unit else {
                return false;
            };
            let partition = job.units.partition(no).filter(|_| lease.job == id);
            partition.is_some_and(|partition| {
                partition.epoch == lease.epoch && partition.stage.worker().is_some()
            })
        });
        let rows = in_flight.map(|(_, progress)| progress.rows);
        let rows = rows.chain(job.totals.iter().map(|totals| totals.digest.rows));
        let replication = replication(state, view, id).filter(|stream| stream.lag_ms.is_some());
        Sample {
            id,
            phase: job.phase(),
            intent: job.intent,
            rows: (job.phase() == Phase::Copying || job.verdicts().next().is_some())
                .then(|| rows.chain(job.verdicts().map(rows_compared)).sum()),
            changes_per_second: replication
                .as_ref()
                .map(|stream| stream.applied_per_second.rows()),
            lag_ms: replication.and_then(|stream| stream.lag_ms),
        }
    };
    Samples {
        at: view.now.max(state.now()),
        jobs: state.active_jobs().map(sample).collect(),
    }
}

fn rows_compared(verdict: &TableVerdict) -> u64 {
    verdict.at_source.rows.max(verdict.at_target.rows)
}

/// Returns the status of the job's replication or, after a cutover, of its reverse replication.
fn replication(state: &State, view: &ClusterView, id: JobId) -> Option<FollowStatus> {
    let (id, _) = state
        .stream_of(id)
        .filter(|(_, job)| !job.phase().is_ended())?;
    status::replication_status(state, id, Some(view))
}

/// A job's status without the parts that grow with the number of tables.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct JobSummary {
    /// Has no tables, no comparison results and a limited number of notes.
    pub status: JobStatus,
    pub progress: Progress,
    /// Replication to the inactive side, in either direction.
    pub replication: Option<FollowStatus>,
    /// The current result of the cutover's lag check, if the job can be cut over in its phase.
    pub lag_check: Option<Check>,
    /// Set for `verify` and `repair` jobs.
    pub rows_differing: Option<u64>,
    /// The newest completed `verify` or `repair` whose differences no later one has ruled out.
    pub differences_found_by: Option<String>,
    /// For reverse replication and table reloads, the name of the job that started this one.
    pub parent: Option<String>,
    /// The omitted items, in one line for each consequence.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub omissions: Vec<String>,
    /// Whether the job replicates to a database, or has failed while doing so.
    #[serde(default)]
    pub is_replicating: bool,
    /// The newest verification in the direction in which the job replicates.
    pub verification: Option<Verification>,
    /// The most recent request to sync tables, without its rows by table.
    pub sync: Option<SyncOutcome>,
    /// What completing the job would remove.
    pub completion_effect: Option<String>,
    pub details: Box<JobActivity>,
    /// For a group, its members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<JobSummary>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cancelled_member: Option<String>,
}

/// The fields of a detailed [`JobStatus`] that are cheap enough to compute for every listed job.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct JobActivity {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queued: Option<QueueStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overcommitted: Option<OvercommitStatus>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<StepProgress>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retained_log_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
}

fn activity(state: &State, view: &ClusterView, id: JobId) -> JobActivity {
    let job = state.job(id);
    JobActivity {
        queued: status::queue_status(state, id, view),
        overcommitted: status::overcommit_status(state, id),
        steps: job.map_or_else(Vec::new, |job| status::step_progress(id, job, Some(view))),
        retained_log_bytes: status::retained_log_bytes(state, view, id),
        group: job.and_then(Job::group).map(|group| group.name.clone()),
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Verification {
    pub job: String,
    pub phase: Phase,
    pub ended_at_ms: Option<Millis>,
    pub exit_code: Option<u8>,
    pub has_differences: bool,
    /// Whether it selects only some tables, columns or ranges.
    pub is_partial: bool,
}

fn last_verification(state: &State, parent: &JobStatus) -> Option<Verification> {
    let (_, stream) = state
        .stream_of(parent.id)
        .or(state.job_named(&parent.job))?;
    let is_verification = |job: &&Job| matches!(job.spec.purpose, JobPurpose::Verify(_));
    let job = comparisons(state, stream).filter(is_verification).last()?;
    let is_sampled = matches!(&job.spec.purpose, JobPurpose::Verify(options) if options.sample_permille.is_some() || !options.columns.is_empty());
    let tables = |job: &Job| {
        job.totals
            .len()
            .saturating_sub(job.tables.skipped().count())
    };
    Some(Verification {
        is_partial: is_sampled || job.verdicts().count() < tables(stream),
        job: job.spec.name.clone(),
        phase: job.phase(),
        ended_at_ms: job.ended_at(),
        exit_code: job.phase().is_ended().then(|| status::exit_code(job)),
        has_differences: status::has_differences(job),
    })
}

impl JobSummary {
    /// Returns the group that this job belongs to, which alone can be switched and completed.
    pub(crate) fn group(&self) -> Option<&str> {
        self.details
            .group
            .as_deref()
            .filter(|group| *group != self.status.job)
    }

    /// Returns the index builds or the verification on which the job's phase waits.
    pub(crate) fn current_step(&self) -> Option<&StepProgress> {
        let kind = match self.status.phase {
            Phase::Copying if self.progress.percent == 100 => return self.details.steps.first(),
            Phase::Indexing => StepKind::Indexes,
            Phase::Verifying if self.rows_differing.is_none() => StepKind::Verification,
            _ => return None,
        };
        self.details.steps.iter().find(|step| step.kind == kind)
    }

    /// Returns the progress of the current step, or else of the copy, if it is known.
    pub(crate) fn percent(&self) -> Option<u64> {
        match self.current_step() {
            Some(step) => step.permille.map(|permille| u64::from(permille / 10)),
            None => (self.progress.tables > 0).then_some(self.progress.percent),
        }
    }
}

/// The progress of a copy or comparison.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub rows: u64,
    pub rows_estimated: u64,
    /// Reaches 100 only when all rows are done.
    pub percent: u64,
    /// Mean size of the remaining rows.
    pub row_bytes: f64,
    pub tables: usize,
    pub tables_verified: usize,
}

fn summarize(state: &State, view: &ClusterView, mut status: JobStatus) -> JobSummary {
    let copy = total_progress(&status);
    let mut progress = Progress {
        rows: copy.done.max(status.rows_copied),
        rows_estimated: copy.total.max(status.rows_copied),
        percent: copy.percent(),
        row_bytes: mean_row_bytes(&status.tables),
        tables: status.tables.len(),
        tables_verified: status.tables.iter().filter(|table| table.verified).count(),
    };
    let rows_differing = status.verify.take().map(|verify| {
        let sum = |field: fn(&TableVerdict) -> u64| verify.tables.iter().map(field).sum::<u64>();
        progress.rows = sum(rows_compared);
        progress.rows_estimated = status.rows_estimated.max(progress.rows);
        progress.percent = sum(|verdict| verdict.ranges_done.into()) * 100
            / sum(|verdict| verdict.ranges.into()).max(1);
        sum(|verdict| verdict.counts.differing())
    });
    let completion_effect = match status.phase {
        Phase::CutOver => Some(describe_cleanup(&status, false)),
        _ => describe_dropped_tables(&status),
    };
    let details = Box::new(activity(state, view, status.id));
    let omissions = state
        .job(status.id)
        .map_or_else(Vec::new, |job| job.inventory().describe_omissions());
    status.tables = Vec::new();
    if status.notes.len() > NOTES_MAX {
        let omitted = status.notes.split_off(NOTES_MAX).len();
        let note = format!("{omitted} more notes are shown by `sterna status`");
        status.notes.push(note);
    }
    let can_switch = |job: &&Job| matches!(job.phase(), Phase::Following | Phase::CutOver);
    let switchable = state.job(status.id).filter(can_switch);
    let parent = state
        .job(status.id)
        .and_then(|job| state.job(job.spec.parent()?));
    JobSummary {
        omissions,
        members: Vec::new(),
        cancelled_member: None,
        differences_found_by: known_differences(state, &status).map(|(job, _)| job),
        is_replicating: is_replicating(state, &status),
        completion_effect,
        verification: last_verification(state, &status),
        sync: state.sync_outcome(status.id).map(|mut outcome| {
            outcome.rows.clear();
            outcome
        }),
        details,
        parent: parent.map(|job| job.spec.name.clone()),
        progress,
        replication: replication(state, view, status.id),
        lag_check: switchable
            .filter(|_| parent.is_none())
            .map(|job| check_lag(state, view, (status.id, job))),
        rows_differing,
        status,
    }
}

fn summarize_group(state: &State, view: &ClusterView, name: &str) -> Option<JobSummary> {
    let detailed = status::group_status(state, name, view)?;
    let members = status::member_statuses(state, name, view);
    let merged = status::merge_statuses(name, &members);
    let members = Vec::from_iter(
        members
            .into_iter()
            .map(|member| summarize(state, view, member)),
    );
    let progress = || members.iter().map(|member| member.progress);
    let mut group = summarize(state, view, merged);
    let total = &mut group.progress;
    total.rows = progress().map(|progress| progress.rows).sum();
    total.rows_estimated = progress().map(|progress| progress.rows_estimated).sum();
    total.tables = progress().map(|progress| progress.tables).sum();
    total.tables_verified = progress().map(|progress| progress.tables_verified).sum();
    let is_copied = |member: &JobSummary| {
        member.progress.percent == 100
            || (Phase::Indexing..=Phase::Completed).contains(&member.status.phase)
    };
    total.percent = match members.iter().all(is_copied) {
        true => 100,
        false => (total.rows * 100 / total.rows_estimated.max(1)).min(99),
    };
    let streams = members
        .iter()
        .filter_map(|member| Some((member.status.job.as_str(), member.replication.as_ref()?)));
    group.replication = status::merge_replication(&Vec::from_iter(streams), members.len());
    group.lag_check = members
        .iter()
        .filter_map(|member| member.lag_check.clone())
        .max_by_key(|check| check.grade);
    group.differences_found_by = members
        .iter()
        .find_map(|member| member.differences_found_by.clone());
    group.omissions = detailed.inventory.describe_omissions();
    group.is_replicating = members.iter().all(|member| member.is_replicating);
    let verifications: Option<Vec<Verification>> = members
        .iter()
        .map(|member| member.verification.clone())
        .collect();
    group.verification = verifications
        .into_iter()
        .flatten()
        .max_by_key(|verification| {
            (
                verification.has_differences,
                verification.exit_code != Some(0),
                verification.is_partial,
            )
        });
    group.sync = None;
    group.details.steps = detailed.steps;
    let cancelled = members
        .iter()
        .find(|member| member.status.phase == Phase::Cancelled);
    group.cancelled_member = cancelled.map(|member| member.status.job.clone());
    group.members = members;
    Some(group)
}

/// Returns the newest job of each name: the active and failed jobs, then the others, newest first.
/// A group replaces its jobs.
fn job_list(state: &State, view: &ClusterView) -> Vec<JobSummary> {
    let is_newest = |(id, job): &(JobId, &Job)| {
        { state.job_named(&job.spec.name) }.is_some_and(|(newest, _)| newest == *id)
    };
    let mut jobs: Vec<_> = state.jobs().filter(is_newest).collect();
    let is_over = |job: &Job| matches!(job.phase(), Phase::Completed | Phase::Cancelled);
    jobs.sort_by_key(|(id, job)| (is_over(job), Reverse(*id)));
    let mut groups = BTreeSet::new();
    jobs.retain(|&(_, job)| owning_group(job).is_none_or(|name| groups.insert(name)));
    let active = jobs.partition_point(|(_, job)| !is_over(job));
    let shown = jobs.into_iter().take(active + ENDED_JOBS_MAX);
    let summaries = shown.map(|(id, job)| {
        let group = owning_group(job).and_then(|name| summarize_group(state, view, name));
        group.unwrap_or_else(|| {
            summarize(state, view, status::job_status(state, id, job, Some(view)))
        })
    });
    summaries.collect()
}

/// Selects a page of events.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct EventFilter {
    /// The name of a job, or empty for all events.
    pub job: String,
    /// Also list the routine steps of partitions, tasks and cutovers.
    pub all: bool,
    /// List only events with a lower sequence number. 0 starts with the newest.
    pub before: u64,
    pub limit: Option<usize>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct EventPage {
    /// The newest event first.
    pub events: Vec<Value>,
    /// The `before` of the next page, if there are older events.
    pub older: Option<u64>,
}

fn is_routine(event: &Event) -> bool {
    matches!(
        event.kind,
        EventKind::TaskAssigned { .. }
            | EventKind::TaskDone { .. }
            | EventKind::Assigned { .. }
            | EventKind::Prepared { .. }
            | EventKind::Decided { .. }
            | EventKind::Committed { .. }
            | EventKind::Cut { .. }
            | EventKind::Released { .. }
            | EventKind::CutoverStep { .. }
    )
}

fn event_page(state: &State, filter: &EventFilter) -> Result<EventPage, Status> {
    let jobs = jobs_named(state, &filter.job);
    if jobs.is_empty() && !filter.job.is_empty() {
        return Err(no_such_job(&filter.job));
    }
    let found: Vec<&Event> = { state.events_after(0) }
        .take_while(|event| filter.before == 0 || event.seq < filter.before)
        .filter(|event| jobs.is_empty() || event.job.is_some_and(|job| jobs.contains(&job)))
        .filter(|event| filter.all || !is_routine(event))
        .collect();
    let (older, page) = found.split_at(found.len().saturating_sub(page_rows(filter.limit)));
    let events = page.iter().rev();
    Ok(EventPage {
        events: events
            .map(|event| status::event_to_json(state, event))
            .collect(),
        older: page
            .first()
            .filter(|_| !older.is_empty())
            .map(|event| event.seq),
    })
}
