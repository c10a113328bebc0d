//! What people and scripts see of a job whose source keeps living.

use serde::{Deserialize, Serialize};

use crate::change::{ChangeCounts, FollowProgress};
use crate::detached;
use crate::directive::Progress;
use crate::epoch::Lease;
use crate::id::{JobId, Millis, TableNo};
use crate::job::FollowMode;
use crate::plan::Plan;
use crate::remedy::RunMode;
use crate::schema::{ForeignKey, TableSchema};
use crate::state::{Intent, Job, Phase, Task, TaskStage};
use crate::task::{FollowTo, TaskKind};
use crate::view::{ChangeRates, ClusterView, FollowSeen};

/// Where following stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FollowStage {
    /// The source isn't asked to keep its log yet, or is being asked.
    Securing,
    /// It keeps its log; rows are copied.
    Secured,
    /// What was written while copying is being replayed.
    Replaying,
    /// Changes are applied as they come.
    Following,
    /// What the log held when the job was completed is being applied.
    Finishing,
    /// The target stands for a position and is not moved any more, or not now.
    Standing,
}

/// Part of a [`crate::status::JobStatus`]. Figures of a running task are of this moment and None
/// where no task runs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FollowStatus {
    pub mode: FollowMode,
    pub stage: FollowStage,
    /// P0.
    pub secured_position: Option<String>,
    /// What the target stands for, as last heard.
    pub position: Option<String>,
    /// Age of the oldest change that isn't applied.
    pub lag_ms: Option<u64>,
    /// Of the source's log, before us.
    pub lag_bytes: Option<u64>,
    /// What the source may still write before it removes what is needed; None = no bound, or not
    /// known.
    pub headroom_bytes: Option<u64>,
    pub headroom_ms: Option<u64>,
    /// Since the running task began.
    pub read: ChangeCounts,
    pub applied: ChangeCounts,
    pub read_per_second: ChangeRates,
    pub applied_per_second: ChangeRates,
    /// The target shows whole source transactions.
    pub caught_up: bool,
    /// Since when it is in sync as well.
    pub caught_up_since_ms: Option<Millis>,
    /// It is where the source is, but for moments.
    #[serde(default)]
    pub in_sync: bool,
    /// `sterna complete` was asked for.
    pub completing: bool,
    pub warning: Option<String>,
}

/// None for a job that doesn't follow.
pub fn follow_status(id: JobId, job: &Job, view: Option<&ClusterView>) -> Option<FollowStatus> {
    let mode = job.plan.as_ref()?.follow;
    if mode == FollowMode::Off {
        return None;
    }
    let running = running(id, job);
    let (progress, seen) = match (running, view) {
        (Some(lease), Some(view)) => (progress_of(view, lease), view.following.get(&lease)),
        _ => (None, None),
    };
    let (read_per_second, applied_per_second) = seen.map(FollowSeen::rates).unwrap_or_default();
    let recorded = job.followed.as_ref().map(|mark| mark.position.to_string());
    let said = progress.map(|p| p.position.clone());
    // A task that fails and is given out again has no word for a while; time goes on.
    let waits = job.intent == Intent::Run && open_task(job).is_some();
    let unsaid = || view.filter(|_| waits)?.lag_since(id);
    let stage = stage(job);
    // A replay over the copy may have nothing left to read, and the target still lacks its keys.
    let in_sync =
        stage != FollowStage::Replaying && progress.is_some_and(FollowProgress::is_in_sync);
    Some(FollowStatus {
        mode,
        stage,
        secured_position: job.secured.as_ref().map(|p0| p0.position.to_string()),
        position: said.filter(|said| !said.is_empty()).or(recorded),
        lag_ms: progress.and_then(FollowProgress::lag).or_else(unsaid),
        lag_bytes: progress.map(|p| p.log.behind_bytes),
        headroom_bytes: progress.and_then(|p| p.log.headroom_bytes),
        headroom_ms: progress.and_then(|p| p.log.headroom_ms),
        read: progress.map(|p| p.read).unwrap_or_default(),
        applied: progress.map(|p| p.applied).unwrap_or_default(),
        read_per_second,
        applied_per_second,
        caught_up: progress.is_some_and(|p| p.caught_up),
        in_sync,
        caught_up_since_ms: seen.and_then(|seen| seen.caught_up_since),
        completing: job.complete,
        warning: progress.and_then(|p| p.warning.clone()),
    })
}

/// The follow task of a job that isn't done.
fn open_task(job: &Job) -> Option<(crate::id::TaskNo, &Task)> {
    job.tasks().find(|(_, task)| {
        let open = !matches!(task.stage, TaskStage::Done | TaskStage::Dropped);
        open && matches!(task.kind, TaskKind::Follow { .. })
    })
}

fn running(id: JobId, job: &Job) -> Option<Lease> {
    let (no, task) = open_task(job)?;
    let held = matches!(task.stage, TaskStage::Leased { .. });
    held.then_some(Lease {
        job: id,
        unit: crate::epoch::Unit::Task(no),
        epoch: task.epoch,
    })
}

/// What its worker says of a follow task.
pub fn progress_of(view: &ClusterView, lease: Lease) -> Option<&FollowProgress> {
    let of_workers = view.workers.values().flat_map(|worker| &worker.progress);
    let said: Option<&Progress> = of_workers
        .filter(|(said, _)| **said == lease)
        .map(|(_, progress)| progress)
        .find(|progress| progress.follow.is_some());
    said?.follow.as_deref()
}

fn stage(job: &Job) -> FollowStage {
    let to = open_task(job).map(|(_, task)| match &task.kind {
        TaskKind::Follow { to, .. } => *to,
        _ => FollowTo::Open,
    });
    match (to, &job.secured) {
        (Some(FollowTo::EndOfCopy), _) => FollowStage::Replaying,
        (Some(FollowTo::Open | FollowTo::BeforeCutover), _) => FollowStage::Following,
        (Some(FollowTo::Now), _) => FollowStage::Finishing,
        (None, None) => FollowStage::Securing,
        (None, Some(_)) if job.phase <= Phase::Copying => FollowStage::Secured,
        (None, Some(_)) => FollowStage::Standing,
    }
}

/// Tables that aren't followed as the others are, and why.
pub(super) fn apart(job: &Job) -> Vec<String> {
    let Some(plan) = &job.plan else {
        return Vec::new();
    };
    let failed = |table: &str| job.not_reloaded.get(table);
    let mut notes = Vec::new();
    let mut tasks = job.tasks().map(|(_, task)| &task.kind);
    if !job.spec.makes_tables() && tasks.any(|kind| matches!(kind, TaskKind::Join(_))) {
        notes.push("reloaded tables were recreated by the job: columns and indexes that existed only \
             on the target were dropped".to_owned());
    }
    let (goes, excluded) = (job.to_drop(), job.excluded());
    let detached = detached::partitions(&job.spec, plan.target.engine, &plan.tables, &job.apart);
    for (no, aside) in &job.apart.aside {
        let Some(table) = plan.tables.get(no.0 as usize) else {
            continue;
        };
        if aside.gone && job.is_replaced(*no) {
            continue;
        }
        let table = table.source.full_name();
        let state = match (aside.gone, failed(&table)) {
            (true, _) if excluded.contains_key(no) => {
                let keys = referring(plan, &plan.table(*no).target);
                format!("is no longer replicated: the target table is left unchanged and is not \
                     verified{keys}")
            }
            (true, _) if job.dropped.contains(no) => {
                "no longer exists on the source and was dropped on the target".to_owned()
            }
            (true, _) if goes.contains(no) => {
                "no longer exists on the source and will be dropped on the target when the \
                 job completes"
                    .to_owned()
            }
            (true, _) if detached.contains(no) => {
                "no longer exists on the source; on the target, the table partition is \
                 detached and kept as a standalone table"
                    .to_owned()
            }
            (true, _) => "no longer exists on the source; the target table is left unchanged".to_owned(),
            (false, Some(failure)) => format!(
                "could not be reloaded: {}; fix the cause, then run: {}",
                failure.what,
                job.spec.reload_command(&table)
            ),
            (false, None) => "is being reloaded; its replication resumes afterwards".to_owned(),
        };
        notes.push(format!("{table} {state} ({})", aside.why));
    }
    let numbered = (0u32..).map(TableNo).zip(&plan.tables);
    let aside = numbered.filter(|(no, _)| job.apart.aside.contains_key(no));
    let aside: Vec<String> = aside.map(|(_, table)| table.source.full_name()).collect();
    let told = |table: &String| aside.contains(table) || job.apart.newcomers.contains(table);
    for (table, failure) in { job.not_reloaded.iter() }.filter(|(table, _)| !told(table)) {
        let why = &failure.what;
        notes.push(format!(
            "{table} could not be reloaded and is unchanged on the target: {why}"
        ));
    }
    notes.extend(job.apart.newcomers.iter().map(|table| newcomer(job, table)));
    notes
}

/// Of a table that came to the source.
fn newcomer(job: &Job, table: &str) -> String {
    let state = match job.not_reloaded.get(table) {
        Some(failure) => format!("could not be copied: {}", failure.what),
        None => "is not copied".to_owned(),
    };
    let way = if job.spec.shares_tables() {
        "copy it with a separate job".to_owned()
    } else {
        let command = job.retry_reload_action(table).render(RunMode::Cluster);
        format!("to copy it, use `--drift apply`, or run `{command}` while CDC is running")
    };
    format!("{table} was created on the source after the job was planned and {state}; {way}")
}

/// Foreign keys to a table that stands still at the target: newer rows may break them.
fn referring(plan: &Plan, parent: &TableSchema) -> String {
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

/// What holds following up, if anything is known.
pub(super) fn limited_by(job: &Job, follow: Option<&FollowStatus>) -> Option<String> {
    let follow = follow.filter(|_| !job.phase.is_ended())?;
    if let Some((_, task)) = open_task(job)
        && let (TaskStage::Waiting { .. }, Some(failure)) = (&task.stage, &task.last_failure)
    {
        return Some(format!("replication failed and will be retried: {failure}"));
    }
    follow.warning.clone()
}
