//! Measures the progress of index builds and verification, weighting each task by its rows.
//!
//! The ETA extrapolates the progress that this leader has observed since the step started or was
//! resumed. Without such progress, it is unknown.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::cluster_observations::{ClusterView, StepBaseline};
use crate::state::{Intent, Job, Phase, Stage, Task, TaskStage};
use common::base::id::{JobId, TableNo, TaskNo};
use common::plan::TablePlan;
use common::protocol::lease::{Lease, WorkUnit};
use common::protocol::task::TaskKind;

/// Time for which a step must have been observed before it has an ETA.
const ETA_WARMUP_MS: u64 = 2_000;

/// A kind of work that follows the copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepKind {
    Indexes,
    ForeignKeys,
    Verification,
}

impl StepKind {
    pub fn label(self) -> &'static str {
        match self {
            StepKind::Indexes => "building indexes",
            StepKind::ForeignKeys => "adding foreign keys",
            StepKind::Verification => "verifying",
        }
    }

    fn from_task(task: &Task) -> Option<StepKind> {
        match task.kind.first_member() {
            TaskKind::Key { .. } | TaskKind::Index { .. } | TaskKind::EarlyIndexes { .. } => {
                Some(StepKind::Indexes)
            }
            TaskKind::ForeignKeys { .. } => Some(StepKind::ForeignKeys),
            TaskKind::Verify { .. } | TaskKind::Compare { .. } | TaskKind::Examine { .. } => {
                Some(StepKind::Verification)
            }
            _ => None,
        }
    }
}

/// The progress of a running step. `None` means unknown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepProgress {
    pub kind: StepKind,
    pub tasks_done: u32,
    pub tasks_total: u32,
    /// The finished work, in thousandths.
    pub permille: Option<u32>,
    pub eta_ms: Option<u64>,
    pub running: Vec<RunningStep>,
}

/// A running task of a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningStep {
    /// The table, or the first table of a batch, with the indexes if the task builds only some.
    pub name: String,
    /// What the server says that it is doing.
    pub stage: Option<String>,
    pub permille: Option<u32>,
}

/// Returns the progress of each step of which the job is running a task.
pub fn step_progress(id: JobId, job: &Job, view: Option<&ClusterView>) -> Vec<StepProgress> {
    let kinds = BTreeSet::from_iter(
        job.units
            .leased_tasks()
            .filter_map(|(_, task)| StepKind::from_task(task)),
    );
    // The copy of each further table adds tasks.
    let is_total_known = job.units.in_flight() == 0 && !job.has_waiting_partitions();
    let describe = |kind: StepKind| {
        let (mut step, done, total) = measure(id, job, view, kind);
        step.permille = step.permille.filter(|_| is_total_known);
        step.eta_ms = view.filter(|_| is_total_known).and_then(|view| {
            let baseline = view.progress.get(&id)?.steps.get(kind.label())?;
            let (elapsed_ms, gained) = (view.now.since(baseline.at), done - baseline.done);
            // A few small tables say nothing about a large one.
            (elapsed_ms >= ETA_WARMUP_MS && gained * 200.0 > total - done)
                .then(|| ((total - done) / gained * elapsed_ms as f64) as u64)
        });
        step
    };
    kinds.into_iter().map(describe).collect()
}

/// Returns the progress of each step of which a member of a group is running a task. Members count by
/// their rows. There is no ETA while a member waits for the step.
pub(crate) fn group_step_progress(
    members: &[(JobId, &Job)],
    view: &ClusterView,
) -> Vec<StepProgress> {
    let running = Vec::from_iter(
        members
            .iter()
            .map(|(id, job)| step_progress(*id, job, Some(view))),
    );
    let combine = |kind: StepKind| {
        let (mut group, mut done, mut total) = (finished_step(kind, 0), 0.0, 0.0);
        for ((id, job), steps) in members.iter().zip(&running) {
            let step = steps.iter().find(|step| step.kind == kind).cloned();
            let step = step.unwrap_or_else(|| idle_step(*id, job, kind));
            let rows = expected_rows(job).max(1) as f64;
            total += rows;
            done += rows * f64::from(step.permille.unwrap_or(0)) / 1_000.0;
            group.tasks_done += step.tasks_done;
            group.tasks_total += step.tasks_total;
            group.eta_ms = group.eta_ms.zip(step.eta_ms).map(|(a, b)| a.max(b));
            for mut task in step.running {
                task.name = format!("[{}] {}", job.spec.name, task.name);
                group.running.push(task);
            }
        }
        group.permille = (done > 0.0).then(|| to_permille(done, total));
        group
    };
    let kinds = BTreeSet::from_iter(running.iter().flatten().map(|step| step.kind));
    kinds.into_iter().map(combine).collect()
}

/// Returns the progress of a step that the job has passed, or for which it waits.
fn idle_step(id: JobId, job: &Job, kind: StepKind) -> StepProgress {
    let is_past = match kind {
        StepKind::Verification => job.is_finished(),
        _ => job.has_passed(Stage::Indexing),
    };
    if !is_past {
        return measure(id, job, None, kind).0;
    }
    let tasks = job.units.tasks().filter(|(_, task)| {
        task.stage == TaskStage::Done && StepKind::from_task(task) == Some(kind)
    });
    finished_step(kind, tasks.count() as u32)
}

fn finished_step(kind: StepKind, tasks: u32) -> StepProgress {
    StepProgress {
        kind,
        tasks_done: tasks,
        tasks_total: tasks,
        permille: Some(1_000),
        eta_ms: Some(0),
        running: Vec::new(),
    }
}

/// Returns the rows that the job has copied or, until its copy ends, their estimate.
fn expected_rows(job: &Job) -> u64 {
    if job.has_passed(Stage::Copying) {
        return job.totals.iter().map(|totals| totals.digest.rows).sum();
    }
    let tables = job.plan.iter().flat_map(|plan| plan.tables.iter());
    tables.map(|table| table.source.rows_estimate).sum()
}

/// Returns the first observation of each step that has been running without interruption.
pub(super) fn observe_steps(
    id: JobId,
    job: &Job,
    view: &ClusterView,
) -> BTreeMap<&'static str, StepBaseline> {
    let before = view
        .progress
        .get(&id)
        .filter(|before| before.finished.0 == job.phase());
    let Some(before) = before.filter(|_| job.intent == Intent::Run) else {
        return BTreeMap::new();
    };
    let mut steps = BTreeMap::new();
    for kind in job
        .units
        .leased_tasks()
        .filter_map(|(_, task)| StepKind::from_task(task))
    {
        // A new leader needs the workers' reports to know what was done before its term.
        let is_reported = || {
            job.units.index().tasks.by_worker.keys().all(|worker| {
                view.observations().contains_key(worker)
                    || job.units.tasks_of_worker(*worker).next().is_none()
            })
        };
        if let Some(known) = before.steps.get(kind.label()) {
            steps.insert(kind.label(), *known);
        } else if is_reported() {
            steps.entry(kind.label()).or_insert_with(|| StepBaseline {
                at: view.now,
                done: measure(id, job, Some(view), kind).1,
            });
        }
    }
    steps
}

/// Returns the tasks of the step, without those of earlier phases, syncs and cutovers.
fn current_tasks(job: &Job, kind: StepKind) -> Vec<(TaskNo, &Task)> {
    let (mut tasks, mut has_open) = (Vec::new(), false);
    // The first index builds start during the copy and continue after the replay.
    let spans_phases = kind == StepKind::Indexes && job.phase() <= Phase::Indexing;
    for (no, task) in job.units.tasks() {
        if StepKind::from_task(task) == Some(kind) {
            let is_open = matches!(
                task.stage,
                TaskStage::Waiting { .. } | TaskStage::Leased { .. }
            );
            has_open |= is_open;
            if is_open
                || (task.stage == TaskStage::Done
                    && (spans_phases || task.assigned_at >= job.phase_since))
            {
                tasks.push((no, task));
            }
        } else if !has_open
            && !spans_phases
            && (task.kind.moves_target() || matches!(task.kind, TaskKind::Cutover(_)))
        {
            tasks.clear();
        }
    }
    tasks
}

/// Returns the step without an ETA, and its finished and total work in rows.
fn measure(
    id: JobId,
    job: &Job,
    view: Option<&ClusterView>,
    kind: StepKind,
) -> (StepProgress, f64, f64) {
    let tasks = current_tasks(job, kind);
    let weights = TaskWeights::new(job, &tasks);
    let (mut done, mut total, mut tasks_done, mut running) = (0.0, 0.0, 0, Vec::new());
    for (no, task) in &tasks {
        let rows = task
            .kind
            .members()
            .iter()
            .filter_map(|member| weights.rows(member));
        let rows = rows.sum::<f64>().max(1.0);
        total += rows;
        if task.stage == TaskStage::Done {
            tasks_done += 1;
            done += rows;
        } else if let TaskStage::Leased { worker } = task.stage {
            let lease = Lease {
                job: id,
                unit: WorkUnit::Task(*no),
                epoch: task.epoch,
            };
            let build = view.and_then(|view| {
                let builds = &view.observations().get(&worker)?.index_builds;
                builds
                    .iter()
                    .find(|(of, _)| *of == lease)
                    .map(|(_, build)| build)
            });
            let permille = match kind {
                StepKind::Verification => view
                    .and_then(|view| view.workers.get(&worker)?.progress.get(&lease))
                    .filter(|report| report.rows > 0)
                    .map(|report| to_permille(report.rows as f64, rows)),
                _ => build.and_then(|build| build.permille),
            };
            done += rows * f64::from(permille.unwrap_or(0)) / 1_000.0;
            running.push(RunningStep {
                name: task_name(job, task.kind.first_member()).unwrap_or_default(),
                stage: build.map(|build| build.stage.clone()),
                permille,
            });
        }
    }
    if kind == StepKind::Indexes && job.phase() == Phase::Copying {
        // The tasks for the remaining indexes do not exist yet.
        let later = (0..job.totals.len() as u32).map(|no| TaskKind::Index { table: TableNo(no) });
        total += later.filter_map(|task| weights.rows(&task)).sum::<f64>();
    }
    let is_measured = running.iter().any(|task| task.permille.is_some());
    let step = StepProgress {
        kind,
        tasks_done,
        tasks_total: tasks.len() as u32,
        permille: Some(to_permille(done, total)).filter(|permille| *permille > 0 || is_measured),
        eta_ms: None,
        running,
    };
    (step, done, total)
}

/// Stays below 1,000, because the total is an estimate and the work is unfinished.
fn to_permille(done: f64, total: f64) -> u32 {
    ((done * 1_000.0 / total) as u32).min(999)
}

fn task_name(job: &Job, task: &TaskKind) -> Option<String> {
    let table = task_table(job, task)?.1.source.full_name();
    Some(match task {
        TaskKind::EarlyIndexes { indexes, .. } => format!("{table} ({})", indexes.join(", ")),
        _ => table,
    })
}

fn task_table<'a>(job: &'a Job, task: &TaskKind) -> Option<(TableNo, &'a TablePlan)> {
    let no = task.table().or_else(|| job.table_of_range(task.range()?))?;
    Some((no, job.plan.as_ref()?.tables.get(no.0 as usize)?))
}

/// Estimates the number of rows that each task of a step processes.
struct TaskWeights<'a> {
    job: &'a Job,
    /// The number of tasks that share each table, by the tasks' name.
    parts: BTreeMap<(TableNo, &'static str), u32>,
    /// The number of each table's indexes that are built during the copy.
    early_indexes: BTreeMap<TableNo, usize>,
}

impl<'a> TaskWeights<'a> {
    fn new(job: &'a Job, tasks: &[(TaskNo, &Task)]) -> TaskWeights<'a> {
        let (mut parts, mut early_indexes) = (BTreeMap::new(), BTreeMap::new());
        for member in tasks.iter().flat_map(|(_, task)| task.kind.members()) {
            if let Some((no, _)) = task_table(job, member) {
                *parts.entry((no, member.name())).or_insert(0) += 1;
            }
        }
        let early = job
            .units
            .tasks()
            .filter(|(_, task)| task.stage != TaskStage::Dropped);
        for member in early.flat_map(|(_, task)| task.kind.members()) {
            if let TaskKind::EarlyIndexes { table, indexes } = member {
                *early_indexes.entry(*table).or_insert(0) += indexes.len();
            }
        }
        TaskWeights {
            job,
            parts,
            early_indexes,
        }
    }

    fn rows(&self, task: &TaskKind) -> Option<f64> {
        let (no, table) = task_table(self.job, task)?;
        let copied = self
            .job
            .totals
            .get(no.0 as usize)
            .map(|totals| totals.digest.rows);
        let rows = copied
            .filter(|rows| *rows > 0)
            .unwrap_or(table.source.rows_estimate) as f64;
        Some(match task {
            TaskKind::EarlyIndexes { indexes, .. } => rows * indexes.len() as f64,
            TaskKind::Index { .. } => {
                let early = self.early_indexes.get(&no).copied().unwrap_or(0);
                rows * table.target.indexes.len().saturating_sub(early) as f64
            }
            TaskKind::ForeignKeys { .. } => rows * table.target.foreign_keys.len() as f64,
            TaskKind::Verify {
                expected,
                cut: None,
                ..
            } => expected.rows as f64,
            _ => rows / f64::from(*self.parts.get(&(no, task.name()))?),
        })
    }
}
