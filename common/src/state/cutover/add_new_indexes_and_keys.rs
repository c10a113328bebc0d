//! The step of a first cutover that creates the indexes and foreign keys added on the source since
//! planning. A CDC job normally creates them on completion, but after a cutover applications need
//! them immediately.

use crate::base::id::{JobId, TableNo};
use crate::cdc::refresh_planned_objects;
use crate::cutover::schema_changes;
use crate::protocol::task::{CdcStopPoint, TaskKind};
use crate::state::{Job, Phase, State};

impl State {
    /// Lets the target catch up and then pauses replication, since applying changes would block on
    /// the index builds.
    pub(super) fn begin_schema_sync(&mut self, id: JobId) {
        let job = &self.jobs[&id];
        if job.phase != Phase::Following || job.has_legacy_plan() {
            return;
        }
        self.stop_continuous_cdc(id);
        let job = self
            .jobs
            .get_mut(&id)
            .expect("the caller checked that the job exists");
        job.add_follow(CdcStopPoint::BeforeCutover);
    }
}

impl Job {
    /// Adds the step's next tasks: indexes, then foreign keys, then a schema comparison. Returns
    /// false when all are done.
    pub(super) fn add_schema_sync_tasks(&mut self) -> bool {
        let has_more = match self.tasks.last().map(|task| task.kind.first_member()) {
            Some(TaskKind::Follow { .. }) => {
                self.batched(|job| job.add_late_indexes() || job.add_final_foreign_keys())
            }
            Some(TaskKind::Index { .. }) => self.batched(Job::add_final_foreign_keys),
            Some(TaskKind::ForeignKeys { .. }) => false,
            Some(TaskKind::Catalogue { .. }) => {
                self.update_definitions_check();
                return false;
            }
            _ => return false,
        };
        if !has_more {
            self.add_task(TaskKind::Catalogue { mark: None });
        }
        true
    }

    /// Adds an index task for each altered table. Returns false if there is none.
    fn add_late_indexes(&mut self) -> bool {
        let altered = self
            .followed
            .iter()
            .flat_map(|checkpoint| checkpoint.altered.keys());
        let altered = altered.filter(|table| !self.apart.aside.contains_key(table));
        let tables: Vec<TableNo> = altered.copied().collect();
        for table in &tables {
            self.add_task(TaskKind::Index { table: *table });
        }
        !tables.is_empty()
    }

    /// Replaces the predicted `definitions` check with the schema differences that actually remain.
    fn update_definitions_check(&mut self) {
        let (Some(plan), Some(attempt)) = (&self.plan, &mut self.cutover) else {
            return;
        };
        let mut changed =
            schema_changes::adjust_for_dropped_tables(self.changed.clone(), plan, &attempt.dropped);
        changed.retain(|change| {
            !refresh_planned_objects::is_fixed_by_revision(change, plan, &self.spec)
        });
        let left = schema_changes::check_unapplied_changes(&changed);
        for check in attempt
            .found
            .iter_mut()
            .filter(|check| check.name == left.name)
        {
            check.clone_from(&left);
        }
    }
}
