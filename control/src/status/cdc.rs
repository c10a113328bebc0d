//! CDC status of a job: stage, position, lag, throughput, and notes about tables that are not being
//! replicated.

use serde::{Deserialize, Serialize};

use super::ResyncProgress;
use crate::scheduling::cluster_observations::{CdcProgressHistory, ChangeRates, ClusterView};
use crate::scheduling::failure_detector::WorkerHealth;
use crate::state::{Intent, Job, Phase, State, TablePhase, Task, TaskStage};
use common::base::error_code::{Code, Failure};
use common::base::id::{JobId, Millis, TableNo};
use common::base::remedy::RunMode;
use common::cdc::{ChangeCounts, DriftMode, FollowProgress, LogState, detach_dropped_partitions};
use common::cutover::schema_changes::unlinks_dropped_table;
use common::plan::{Plan, TablePlan};
use common::protocol::lease::Lease;
use common::protocol::messages::UnitProgress;
use common::protocol::task::{CdcStopPoint, TaskKind};
use common::schema::{ForeignKey, TableSchema};
use common::spec::job::FollowMode;

/// The stage that a job's CDC has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FollowStage {
    /// The start position in the source's change log has not been established yet.
    Securing,
    /// The source retains its change log from the start position while the initial copy runs.
    Secured,
    /// Changes made during the initial copy are being replayed.
    Replaying,
    /// Changes are applied continuously.
    Following,
    /// Changes logged before `sterna complete` was run are being applied.
    Finishing,
    /// No changes are being applied; the target stays at its last position.
    Standing,
}

/// The CDC section of a `JobStatus`. Live measurements are `None` while no CDC task is running.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FollowStatus {
    pub mode: FollowMode,
    pub stage: FollowStage,
    /// The CDC start position, established before the initial copy.
    pub secured_position: Option<String>,
    /// The last reported source position (LSN, GTID) up to which changes are applied.
    pub position: Option<String>,
    /// Replication lag: the age of the oldest unapplied change.
    pub lag_ms: Option<u64>,
    /// Bytes of the source's change log that remain to be processed.
    pub lag_bytes: Option<u64>,
    /// Bytes of change log that the source can still write before it purges entries that the job
    /// needs. `None` if unlimited or unknown.
    pub headroom_bytes: Option<u64>,
    pub headroom_ms: Option<u64>,
    /// Changes read since the running CDC task started.
    pub read: ChangeCounts,
    pub applied: ChangeCounts,
    pub read_per_second: ChangeRates,
    pub applied_per_second: ChangeRates,
    /// True if the target is transactionally consistent: it reflects only whole source
    /// transactions.
    pub caught_up: bool,
    /// Time since which the target has been both consistent and in sync.
    pub caught_up_since_ms: Option<Millis>,
    /// True if the target is at most moments behind the source.
    #[serde(default)]
    pub in_sync: bool,
    /// True once `sterna complete` has been requested.
    pub completing: bool,
    pub warning: Option<String>,
    /// The running or the most recent resync.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resync: Option<ResyncProgress>,
    /// The number of times that the job has changed to another source server.
    #[serde(default)]
    pub source_failovers: u32,
}

impl FollowStatus {
    /// Returns the resync that has not finished, if any.
    pub fn running_resync(&self) -> Option<&ResyncProgress> {
        self.resync.as_ref().filter(|resync| !resync.finished)
    }

    /// Returns whether the source is about to purge log data that the job needs. False while no task
    /// measures the headroom.
    pub fn is_headroom_low(&self) -> bool {
        let log = LogState {
            behind_bytes: self.lag_bytes.unwrap_or(0),
            headroom_bytes: self.headroom_bytes,
            headroom_ms: self.headroom_ms,
            ..LogState::default()
        };
        log.is_headroom_low()
    }
}

/// Estimates the lag of a job in the phase Following that reports none, as the time since its target
/// was last known to be current. A leader that never saw a report counts from when CDC stopped.
pub fn estimated_lag_ms(id: JobId, job: &Job, view: &ClusterView) -> Option<u64> {
    if job.phase() != Phase::Following || job.syncs.is_running() {
        return None;
    }
    let stopped_at = match unfinished_cdc_task(job).map(|(_, task)| &task.stage) {
        Some(TaskStage::Waiting { not_before }) => *not_before,
        _ => { view.progress.get(&id) }.map_or(view.now, |progress| progress.watched_since),
    };
    let since_stop = view.now.since(stopped_at.max(job.phase_since));
    Some(view.lag_since(id).unwrap_or(since_stop))
}

/// Like [`follow_status`], which describes only the change stream, but the job is in sync only if
/// every table is.
pub fn replication_status(
    state: &State,
    id: JobId,
    view: Option<&ClusterView>,
) -> Option<FollowStatus> {
    let mut follow = follow_status(id, state.job(id)?, view)?;
    follow.in_sync = follow.in_sync && state.unsynced_tables(id).is_empty();
    Some(follow)
}

/// Returns the job's CDC status, or `None` if the job does not use CDC.
pub fn follow_status(id: JobId, job: &Job, view: Option<&ClusterView>) -> Option<FollowStatus> {
    let mode = job.plan.as_ref()?.follow;
    if mode == FollowMode::Off {
        return None;
    }
    let running = running_lease(id, job);
    let (progress, seen) = match (running, view) {
        (Some(lease), Some(view)) => (
            reported_cdc_progress(view, lease),
            view.following.get(&lease),
        ),
        _ => (None, None),
    };
    let seen = seen.filter(|_| progress.is_some());
    let (read_per_second, applied_per_second) =
        seen.map(CdcProgressHistory::rates).unwrap_or_default();
    let recorded = job
        .cdc
        .checkpoint
        .as_ref()
        .map(|checkpoint| checkpoint.position.to_string());
    let reported = progress.map(|p| p.position.clone());
    // A task that failed and is being reassigned reports nothing for a while, but the lag keeps
    // growing.
    let waits = job.intent == Intent::Run && unfinished_cdc_task(job).is_some();
    let estimated_lag = || view.filter(|_| waits)?.lag_since(id);
    let stage = cdc_stage(job);
    // During a resync the target is not behind the source by some time, but differs from it.
    let is_comparable = !job.syncs.is_running();
    // The replay after the initial copy may have no changes left to read while the target still
    // lacks its keys.
    let in_sync =
        stage != FollowStage::Replaying && progress.is_some_and(FollowProgress::is_in_sync);
    Some(FollowStatus {
        mode,
        stage,
        secured_position: job
            .cdc
            .start
            .as_ref()
            .map(|start| start.position.to_string()),
        position: reported
            .filter(|reported| !reported.is_empty())
            .or(recorded),
        lag_ms: progress
            .and_then(FollowProgress::lag)
            .or_else(estimated_lag)
            .filter(|_| is_comparable),
        lag_bytes: progress.map(|p| p.log.behind_bytes),
        headroom_bytes: progress.and_then(|p| p.log.headroom_bytes),
        headroom_ms: progress.and_then(|p| p.log.headroom_ms),
        read: progress.map(|p| p.read).unwrap_or_default(),
        applied: progress.map(|p| p.applied).unwrap_or_default(),
        read_per_second,
        applied_per_second,
        caught_up: is_comparable && progress.is_some_and(|p| p.caught_up),
        in_sync: is_comparable && in_sync,
        caught_up_since_ms: seen
            .and_then(|seen| seen.caught_up_since)
            .filter(|_| is_comparable),
        completing: job.cdc.is_completing,
        warning: progress.and_then(|p| Some(p.warning.as_ref()?.to_string())),
        resync: job.resync_status().map(ResyncProgress::from),
        source_failovers: job.spec.source_failovers,
    })
}

/// Returns the DDL that the job's running CDC task waits for.
pub(super) fn awaited_ddl(id: JobId, job: &Job, view: &ClusterView) -> Option<String> {
    let progress = reported_cdc_progress(view, running_lease(id, job)?)?;
    progress.awaited_ddl().map(str::to_owned)
}

/// Returns the job's unfinished CDC task.
pub(super) fn unfinished_cdc_task(job: &Job) -> Option<(common::base::id::TaskNo, &Task)> {
    job.units.tasks().find(|(_, task)| {
        let open = !matches!(task.stage, TaskStage::Done | TaskStage::Dropped);
        open && matches!(task.kind, TaskKind::Follow { .. })
    })
}

/// Returns the lease of the task that reads or watches the change log.
fn running_lease(id: JobId, job: &Job) -> Option<Lease> {
    let no = { unfinished_cdc_task(job).map(|(no, _)| no) }.or_else(|| job.log_retention_task())?;
    let task = job.units.task(no)?;
    let held = matches!(task.stage, TaskStage::Leased { .. });
    held.then_some(Lease {
        job: id,
        unit: common::protocol::lease::WorkUnit::Task(no),
        epoch: task.epoch,
    })
}

/// Returns the progress that a live worker last reported for the CDC task with this lease.
fn reported_cdc_progress(view: &ClusterView, lease: Lease) -> Option<&FollowProgress> {
    let live = { view.workers.values() }.filter(|worker| worker.health == WorkerHealth::Live);
    let of_workers = live.flat_map(|worker| &worker.progress);
    let reported: Option<&UnitProgress> = of_workers
        .filter(|(reported, _)| **reported == lease)
        .map(|(_, progress)| progress)
        .find(|progress| progress.follow.is_some());
    reported?.follow.as_deref()
}

fn cdc_stage(job: &Job) -> FollowStage {
    let to = unfinished_cdc_task(job).map(|(_, task)| match &task.kind {
        TaskKind::Follow { to, .. } => *to,
        _ => CdcStopPoint::Open,
    });
    match (to, &job.cdc.start) {
        (Some(CdcStopPoint::EndOfCopy), _) => FollowStage::Replaying,
        (Some(CdcStopPoint::Open | CdcStopPoint::BeforeCutover), _) => FollowStage::Following,
        (Some(CdcStopPoint::Now), _) => FollowStage::Finishing,
        (None, None) => FollowStage::Securing,
        (None, Some(_)) if job.phase() <= Phase::Copying => FollowStage::Secured,
        (None, Some(_)) => FollowStage::Standing,
    }
}

/// Returns a note, with the reason, for each table that is not replicated normally: suspended,
/// dropped, new, or failed to reload.
pub(super) fn suspended_table_notes(job: &Job) -> Vec<String> {
    let Some(plan) = &job.plan else {
        return Vec::new();
    };
    let mut notes = Vec::new();
    let to_drop = job.to_drop();
    let (spec, engine) = (&job.spec, plan.target.engine);
    let unreplicated = job.tables.unreplicated();
    let detached =
        detach_dropped_partitions::partitions_to_detach(spec, engine, &plan.tables, &unreplicated);
    for (no, entry) in &unreplicated.aside {
        let Some(table) = plan.tables.get(no.0 as usize) else {
            continue;
        };
        if entry.is_gone() && job.is_replaced(*no) {
            continue;
        }
        let table = table.source.full_name();
        let state = match (job.table_phase(*no), job.cdc.reloads.failed.get(&table)) {
            (TablePhase::Stale(_), _) => "awaits a sync".to_owned(),
            (TablePhase::Excluded, _) => {
                let keys = foreign_key_advice(plan, &plan.table(*no).target);
                format!(
                    "is no longer replicated: the target table is left unchanged and is not \
                     verified{keys}"
                )
            }
            (TablePhase::Dropped, _) if job.tables.is_dropped_on_target(*no) => {
                "no longer exists on the source and was dropped on the target".to_owned()
            }
            (TablePhase::Dropped, _) if to_drop.contains(no) => {
                "no longer exists on the source and will be dropped on the target when the \
                 job completes"
                    .to_owned()
            }
            (TablePhase::Dropped, _) if detached.contains(no) => {
                "no longer exists on the source; on the target, the table partition is \
                 detached and kept as a standalone table"
                    .to_owned()
            }
            (TablePhase::Dropped, _) => kept_table_note(job, plan.table(*no)),
            (_, Some(failure)) if job.spec.shares_tables() => format!(
                "is no longer replicated: {}; exclude the table, or cancel the job, delete the rows \
                 that it added, alter the target and start again",
                failure.what
            ),
            (_, Some(failure)) => format!(
                "could not be reloaded: {}; {}, then run: {}",
                failure.what,
                reload_advice(&table, failure),
                job.spec.reload_command(&table)
            ),
            (_, None) => "is being reloaded; its replication resumes afterwards".to_owned(),
        };
        notes.push(format!("{table} {state} ({})", entry.why));
    }
    add_failed_reload_notes(job, plan, &mut notes);
    let new_tables = job.tables.new.iter();
    notes.extend(new_tables.map(|table| new_table_note(job, table)));
    notes
}

/// Adds a note for each failed reload of a table that is neither suspended nor new.
fn add_failed_reload_notes(job: &Job, plan: &Plan, notes: &mut Vec<String>) {
    let numbered = (0u32..).map(TableNo).zip(&plan.tables);
    let suspended = numbered.filter(|(no, _)| job.tables.is_skipped(*no));
    let suspended: Vec<String> = suspended
        .map(|(_, table)| table.source.full_name())
        .collect();
    let has_note = |table: &String| suspended.contains(table) || job.tables.new.contains(table);
    for (table, failure) in { job.cdc.reloads.failed.iter() }.filter(|(table, _)| !has_note(table))
    {
        let why = &failure.what;
        notes.push(format!(
            "{table} could not be reloaded and is unchanged on the target: {why}"
        ));
    }
}

/// Returns the step that must precede another reload. Tables that were reloaded together share one
/// failure, so a step that names `table` is preferred.
fn reload_advice(table: &str, failure: &Failure) -> String {
    if failure.code == Code::TargetActive {
        // A reload without the override would stop at the same safeguard.
        return format!("fix the cause ({})", failure.fixes.join("; "));
    }
    let remedies = failure.remedies().into_iter();
    let steps = remedies
        .filter(|remedy| remedy.action.is_none())
        .map(|remedy| remedy.step);
    match steps.min_by_key(|step| !step.contains(table)) {
        Some(step) => format!("fix the cause ({step})"),
        None => "fix the cause".to_owned(),
    }
}

fn kept_table_note(job: &Job, table: &TablePlan) -> String {
    let note = "no longer exists on the source; the target table keeps its rows";
    if unlinks_dropped_table(&job.spec, table) {
        format!("{note}, but loses the foreign keys from and to it at completion or cutover")
    } else {
        note.to_owned()
    }
}

/// Returns the note for a table that was created on the source after the job was planned.
fn new_table_note(job: &Job, table: &str) -> String {
    let is_added =
        job.spec.has_added_tables && job.spec.include.iter().any(|pattern| pattern == table);
    if is_added && !job.cdc.reloads.failed.contains_key(table) {
        return format!("{table} was added to the job and is not copied yet");
    }
    let state = match job.cdc.reloads.failed.get(table) {
        Some(failure) => format!("could not be copied: {}", failure.what),
        None => "is not copied".to_owned(),
    };
    let command = job.retry_reload_action(table).render(RunMode::Cluster);
    let remedy = if let Some(failure) = job.cdc.reloads.failed.get(table) {
        format!("{}, then run `{command}`", reload_advice(table, failure))
    } else if job.spec.drift == DriftMode::Apply {
        "the job will copy it automatically".to_owned()
    } else if job.spec.is_sharded() {
        format!(
            "to copy it, make sure that `sharding` gives it a key or lists it in `reference`, \
             and run `{command}` while CDC is running"
        )
    } else if job.spec.is_merged() {
        format!("to copy it, run `{command}` while CDC is running")
    } else {
        format!("to copy it, use `--drift apply`, or run `{command}` while CDC is running")
    };
    format!("{table} was created on the source after the job was planned and {state}; {remedy}")
}

/// Returns advice to drop the foreign keys that reference `parent`, a table that is no longer
/// replicated, because new child rows may violate them. Empty if there are none.
fn foreign_key_advice(plan: &Plan, parent: &TableSchema) -> String {
    let mut keys = Vec::new();
    for table in plan.tables.iter().map(|table| &table.target) {
        let refers =
            |key: &&ForeignKey| key.references_table == parent.name && table.name != parent.name;
        let found = table.foreign_keys.iter().filter(refers);
        keys.extend(found.map(|key| format!("{} on {}", key.name, table.full_name())));
    }
    if keys.is_empty() {
        return String::new();
    }
    format!(
        "; drop the target's foreign keys that reference this table, because new rows may \
         violate them: {}",
        keys.join(", ")
    )
}

/// Returns the error or warning that is delaying replication, if any.
pub(super) fn cdc_bottleneck(
    state: &State,
    (id, job): (JobId, &Job),
    follow: Option<&FollowStatus>,
) -> Option<String> {
    let follow = follow.filter(|_| !job.phase().is_ended())?;
    if let Some((_, task)) = unfinished_cdc_task(job)
        && let (TaskStage::Waiting { .. }, Some(failure)) = (&task.stage, &task.last_failure)
    {
        return Some(format!("replication failed and will be retried: {failure}"));
    }
    // Without a running task, the cause is elsewhere, such as a missing worker.
    let is_running = job.phase() == Phase::Following && follow.lag_bytes.is_some();
    if follow.warning.is_none() && is_running && !follow.in_sync {
        return state.describe_unsynced_tables(id);
    }
    follow.warning.clone()
}
