//! The dashboard's queries, which the leader answers from its state and its view of the workers.
//!
//! The size of an answer does not grow with the number of tables, partitions or events.

use std::cmp::Reverse;

use common::base::id::{JobId, Millis};
use common::control::cluster_observations::ClusterView;
use common::cutover::check_lag;
use common::plan::preflight_result::Check;
use common::protocol::lease::WorkUnit;
use common::state::{Event, EventKind, Intent, Job, Phase, State};
use common::status::progress::{is_copied, mean_row_bytes, table_progress, total_progress};
use common::status::{
    self, FollowStatus, JobStatus, JobStatusExtension, TableStateStatus, TableStatus,
};
use common::verify::TableVerdict;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tonic::Status;

use super::partition_map::{PartitionMap, partition_map};
use crate::shared_context::{CoordinatorContext, no_such_job};

/// Number of tables or events per page, unless the request asks for another.
const PAGE_ROWS: usize = 50;
const PAGE_ROWS_MAX: usize = 1_000;
/// The job list has every active or failed job and this many of the newest ended ones.
const ENDED_JOBS_MAX: usize = 20;
const NOTES_MAX: usize = 20;

/// A request for the leader's data.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Query {
    Samples,
    Jobs,
    Job(String),
    Tables(String, TableFilter),
    Partitions(String),
    Events(EventFilter),
}

/// Answers a query as JSON. Only the leader's answer is current.
pub fn answer(shared: &CoordinatorContext, query: &Query) -> Result<Vec<u8>, Status> {
    shared.consensus.with_state(|state| {
        shared.with_view(|view| {
            let find = |name: &str| state.job_named(name).ok_or_else(|| no_such_job(name));
            let status = |name: &str| match state.retired_job(name) {
                Some(retired) => Ok(status::retired_job_status(state, retired)),
                None => find(name).map(|(id, job)| status::job_status(state, id, job, Some(view))),
            };
            Ok(match query {
                Query::Samples => proto::to_json(&samples(state, view)),
                Query::Jobs => proto::to_json(&job_list(state, view)),
                Query::Job(name) => proto::to_json(&summarize(state, view, status(name)?)),
                Query::Tables(name, filter) => {
                    proto::to_json(&table_page(state, &status(name)?, filter))
                }
                Query::Partitions(name) if state.retired_job(name).is_some() => {
                    proto::to_json(&PartitionMap::default())
                }
                Query::Partitions(name) => proto::to_json(&partition_map(state, find(name)?.1)),
                Query::Events(filter) => proto::to_json(&event_page(state, filter)?),
            })
        })
    })
}

/// The measurements of all active jobs at one moment.
#[derive(Debug, Serialize, Deserialize)]
pub struct Samples {
    pub at: Millis,
    pub jobs: Vec<Sample>,
}

/// The measurements of one job, which are cheap enough to take continuously.
#[derive(Debug, Serialize, Deserialize)]
pub struct Sample {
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
            let partition = job.partition(no).filter(|_| lease.job == id);
            partition.is_some_and(|it| it.epoch == lease.epoch && it.stage.worker().is_some())
        });
        let rows = in_flight.map(|(_, progress)| progress.rows);
        let rows = rows.chain(job.totals.iter().map(|totals| totals.digest.rows));
        let replication = replication(state, view, id).filter(|it| it.lag_ms.is_some());
        Sample {
            id,
            phase: job.phase,
            intent: job.intent,
            rows: (job.phase == Phase::Copying || !job.verdicts.is_empty())
                .then(|| rows.chain(job.verdicts.iter().map(rows_compared)).sum()),
            changes_per_second: replication.as_ref().map(|it| it.applied_per_second.rows()),
            lag_ms: replication.and_then(|it| it.lag_ms),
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
    let (id, _) = state.stream_of(id).filter(|(_, it)| !it.phase.is_ended())?;
    status::replication_status(state, id, Some(view))
}

/// A job's status without the parts that grow with the number of tables.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JobSummary {
    /// Has no tables, no comparison results and a limited number of notes.
    pub status: JobStatus,
    pub progress: Progress,
    /// Replication to the inactive side, in either direction.
    pub replication: Option<FollowStatus>,
    /// The current result of the cutover's lag check, if the job can be cut over in its phase.
    pub lag_check: Option<Check>,
    /// Set for `verify` and `repair` jobs.
    pub rows_differing: Option<u64>,
    /// The newest completed `verify` or `repair` of the same databases, if it left differences.
    pub differences_found_by: Option<String>,
    /// For reverse replication and table reloads, the name of the job that started this one.
    pub parent: Option<String>,
    /// The omitted items, in one line for each consequence.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub omissions: Vec<String>,
}

/// The progress of a copy or comparison.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Progress {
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
        progress.percent =
            sum(|it| it.ranges_done.into()) * 100 / sum(|it| it.ranges.into()).max(1);
        sum(|it| it.counts.differing())
    });
    status.tables = Vec::new();
    if status.notes.len() > NOTES_MAX {
        let omitted = status.notes.split_off(NOTES_MAX).len();
        let note = format!("{omitted} more notes are shown by `sterna status`");
        status.notes.push(note);
    }
    let can_switch = |job: &&Job| matches!(job.phase, Phase::Following | Phase::CutOver);
    let switchable = state.job(status.id).filter(can_switch);
    let parent = state.job(status.id).and_then(|job| {
        let reloads = job.spec.reload.as_ref().map(|reload| reload.of);
        state.job(reloads.or(job.spec.reverse.as_ref().map(|reverse| reverse.of))?)
    });
    JobSummary {
        omissions: state
            .job(status.id)
            .map(|job| job.inventory().describe_omissions())
            .unwrap_or_default(),
        differences_found_by: switchable.and_then(|job| failed_comparison(state, job)),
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

fn failed_comparison(state: &State, job: &Job) -> Option<String> {
    let is_comparison = |other: &&Job| {
        !other.spec.purpose.is_migration()
            && other.phase == Phase::Completed
            && other.submitted_at >= job.submitted_at
            && other.spec.source.url == job.spec.source.url
            && other.spec.target.url == job.spec.target.url
    };
    let newest = { state.jobs().map(|(_, other)| other) }
        .filter(is_comparison)
        .last()?;
    status::has_differences(newest).then(|| newest.spec.name.clone())
}

/// Returns the newest job of each name: the active and failed jobs, then the others, newest first.
fn job_list(state: &State, view: &ClusterView) -> Vec<JobSummary> {
    let is_newest = |(id, job): &(JobId, &Job)| {
        { state.job_named(&job.spec.name) }.is_some_and(|(newest, _)| newest == *id)
    };
    let mut jobs: Vec<_> = state.jobs().filter(is_newest).collect();
    let is_over = |job: &Job| matches!(job.phase, Phase::Completed | Phase::Cancelled);
    jobs.sort_by_key(|(id, job)| (is_over(job), Reverse(*id)));
    let active = jobs.partition_point(|(_, job)| !is_over(job));
    let shown = jobs.into_iter().take(active + ENDED_JOBS_MAX);
    shown
        .map(|(id, job)| summarize(state, view, status::job_status(state, id, job, Some(view))))
        .collect()
}

/// Selects a page of a job's tables.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TableFilter {
    /// Text that the name must contain, in any case.
    pub search: String,
    pub offset: usize,
    pub limit: Option<usize>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct TablePage {
    pub total: usize,
    pub matching: usize,
    pub offset: usize,
    pub limit: usize,
    pub tables: Vec<TableRow>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct TableRow {
    pub state: CopyProgress,
    /// Set while the job replicates changes, or the table needs a sync or reload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<TableStateStatus>,
    pub percent: u64,
    #[serde(flatten)]
    pub table: TableStatus,
}

/// How far a table is copied and verified. Tables are listed in this order, and then by size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyProgress {
    Differs,
    Copying,
    Comparing,
    Waiting,
    Copied,
    Indexed,
    Verified,
    Dropped,
}

fn copy_progress(table: &TableStatus, verdict: Option<&TableVerdict>) -> (CopyProgress, u64) {
    let state = match verdict {
        _ if table.gone => CopyProgress::Dropped,
        Some(verdict) if verdict.counts.differing() > 0 => CopyProgress::Differs,
        Some(verdict) if verdict.ranges_done < verdict.ranges => CopyProgress::Comparing,
        Some(_) => CopyProgress::Verified,
        None if table.verified => CopyProgress::Verified,
        None if is_copied(table) && table.indexed => CopyProgress::Indexed,
        None if is_copied(table) => CopyProgress::Copied,
        None if table.rows_copied + table.rows_in_flight > 0 => CopyProgress::Copying,
        None => CopyProgress::Waiting,
    };
    let compared =
        |it: &TableVerdict| u64::from(it.ranges_done) * 100 / u64::from(it.ranges.max(1));
    let percent = verdict.map_or_else(|| table_progress(table).percent(), compared);
    (state, percent)
}

fn page_rows(limit: Option<usize>) -> usize {
    limit.unwrap_or(PAGE_ROWS).clamp(1, PAGE_ROWS_MAX)
}

fn table_page(state: &State, status: &JobStatus, filter: &TableFilter) -> TablePage {
    let states = JobStatusExtension::from_state(state, status.id);
    let is_replicating = matches!(status.phase, Phase::Following | Phase::CutOver);
    let replication = |table: &TableStatus| {
        states.state_of(status, table).filter(|it| {
            is_replicating
                || matches!(
                    it.state.as_str(),
                    "stale" | "syncing" | "suspended" | "reloading"
                )
        })
    };
    let search = filter.search.trim().to_lowercase();
    let verdict = |at: usize| status.verify.as_ref()?.tables.get(at);
    let mut found: Vec<_> = { status.tables.iter().enumerate() }
        .filter(|(_, table)| table.name.to_lowercase().contains(&search))
        .map(|(at, table)| (copy_progress(table, verdict(at)), table))
        .collect();
    found.sort_by_key(|((state, _), table)| (*state, Reverse(table.bytes_estimated), &table.name));
    found.sort_by_key(|(_, table)| replication(table).is_none_or(|it| it.in_sync));
    let limit = page_rows(filter.limit);
    let page = found.iter().skip(filter.offset).take(limit);
    let rows = page.map(|&((state, percent), table)| TableRow {
        state,
        percent,
        replication: replication(table).cloned(),
        table: table.clone(),
    });
    TablePage {
        total: status.tables.len(),
        matching: found.len(),
        offset: filter.offset,
        limit,
        tables: rows.collect(),
    }
}

/// Selects a page of events.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EventFilter {
    /// The name of a job, or empty for all events.
    pub job: String,
    /// Also list the routine steps of partitions, tasks and cutovers.
    pub all: bool,
    /// List only events with a lower sequence number. 0 starts with the newest.
    pub before: u64,
    pub limit: Option<usize>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct EventPage {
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
    let job = match filter.job.as_str() {
        "" => None,
        name => Some(state.job_named(name).ok_or_else(|| no_such_job(name))?.0),
    };
    let found: Vec<&Event> = { state.events_after(0) }
        .take_while(|event| filter.before == 0 || event.seq < filter.before)
        .filter(|event| (job.is_none() || event.job == job) && (filter.all || !is_routine(event)))
        .collect();
    let (older, page) = found.split_at(found.len().saturating_sub(page_rows(filter.limit)));
    let events = page.iter().rev();
    Ok(EventPage {
        events: events.map(|it| status::event_to_json(state, it)).collect(),
        older: page.first().filter(|_| !older.is_empty()).map(|it| it.seq),
    })
}
