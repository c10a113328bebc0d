//! Runs the task that watches and spools the source's change log while no CDC task reads it: during
//! the copy, the index builds and the repairs of a resync. It runs beside the work of a phase, and
//! never delays the next one.

use crate::state::{Job, Phase, ResyncStep, TaskStage};
use common::base::id::TaskNo;
use common::cdc::{FollowMode, StartPosition};
use common::protocol::task::{RetainLogTask, TaskKind};
use common::spec::job::VerifyMode;

/// The lowest configured connection limit that leaves room for the task.
const CONNECTIONS_MIN: u32 = 4;

impl Job {
    /// Adds the task if the job's new phase needs it.
    pub(crate) fn start_log_retention(&mut self) {
        let (Some(plan), Some(start)) = (&self.plan, &self.cdc.start) else {
            return;
        };
        // After the replay, a job that ends by itself needs the log only to explain mismatches.
        let is_required = self.phase() == Phase::Copying
            || plan.follow == FollowMode::Live
            || self.syncs.is_running();
        let has_bulk_work = match self.phase() {
            Phase::Copying | Phase::Indexing => !self.spec.has_rows() || self.syncs.is_running(),
            Phase::Following => self
                .resync_status()
                .is_some_and(|resync| !resync.is_finished && resync.step != ResyncStep::Starting),
            _ => false,
        };
        let is_used = is_required || self.spec.verify == VerifyMode::Full;
        let parallel = self.spec.parallel;
        let limits = [
            parallel.max_source_connections,
            parallel.max_target_connections,
        ];
        let applies = plan.strategy.retains_log
            && has_bulk_work
            && !self.awaits_source()
            && self.spec.since().is_none()
            && limits
                .into_iter()
                .flatten()
                .all(|limit| limit >= CONNECTIONS_MIN);
        if !applies || !is_used {
            return;
        }
        let applied = self
            .cdc
            .checkpoint
            .as_ref()
            .map(|checkpoint| &checkpoint.position);
        let task = RetainLogTask {
            from: StartPosition {
                position: applied.unwrap_or(&start.position).clone(),
                identity: start.identity.clone(),
            },
            apart: self.tables.unreplicated(),
            is_required,
            runs_bypass: plan.supports_bypass(&self.spec)
                && self
                    .sync_context()
                    .is_some_and(|sync| sync.spares_tables(plan)),
        };
        self.units.add_task(TaskKind::RetainLog(Box::new(task)));
    }

    pub(crate) fn stop_log_retention(&mut self) {
        if let Some(no) = self.log_retention_task() {
            self.units.set_task_stage(no, TaskStage::Dropped);
        }
    }

    pub(crate) fn log_retention_task(&self) -> Option<TaskNo> {
        let mut open = self.units.leased_tasks().chain(self.units.waiting_tasks());
        open.find_map(|(no, task)| task.kind.is_background().then_some(no))
    }
}
