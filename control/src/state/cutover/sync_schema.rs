//! Keeps the schema of the new side equal to that of the old side. All of it runs on the job that
//! replicates to the new side, so every attempt and direction takes the same path.
//!
//! A CDC job normally creates new indexes, foreign keys and other objects on completion, but after a
//! cutover applications need them immediately.

use std::collections::{BTreeMap, BTreeSet};

use crate::state::table::state::TableEvent;
use crate::state::{Job, Phase, State};
use common::base::id::{JobId, TableNo};
use common::cdc::refresh_planned_objects;
use common::cutover::block_scope::table_on_side;
use common::cutover::{CutoverOperation, Side, schema_changes, translated_schema};
use common::plan::TablePlan;
use common::plan::partitioner::TableSplit;
use common::protocol::task::{CdcStopPoint, TaskKind};
use common::schema::TableSchema;
use common::verify::missing_key_constraints::BEFORE_CUTOVER;

impl State {
    /// Returns the job that creates indexes and objects on the new side in the current attempt of
    /// job `id`, if its replication job does that.
    pub(super) fn schema_job(&self, id: JobId) -> Option<JobId> {
        let cutover = self.jobs[&id].attempt()?;
        let stream = self.jobs.get(&cutover.stream)?;
        let migrates_schema = cutover.stream == id || stream.spec.reverses_ddl();
        (migrates_schema && stream.phase() == Phase::Following).then_some(cutover.stream)
    }

    /// Adds a cutover task to the attempt's replication job, whose source is the old side.
    pub(super) fn add_stream_task(&mut self, id: JobId, act: CutoverOperation) {
        let job = &self.jobs[&id];
        let Some(cutover) = job.attempt() else {
            return;
        };
        let (stream, mut task) = (cutover.stream, job.cutover_task(cutover, act));
        let stream = self.existing_job(stream);
        task.dropped = stream.tables.skipped().collect();
        stream.units.add_task(TaskKind::Cutover(Box::new(task)));
    }

    /// Lets the new side catch up and then pauses replication, since applying changes would block on
    /// the index builds.
    pub(super) fn begin_schema_sync(&mut self, id: JobId) {
        let stream = self.schema_job(id);
        if let Some(stream) = stream.filter(|stream| !self.jobs[stream].has_legacy_plan()) {
            self.stop_continuous_cdc(stream);
            self.existing_job(stream)
                .add_follow(CdcStopPoint::BeforeCutover);
        }
    }

    /// Adds the step's next tasks: indexes, then foreign keys, then a schema comparison. Returns
    /// false when all are done.
    pub(super) fn add_schema_sync_tasks(&mut self, id: JobId) -> bool {
        let Some(stream) = self.schema_job(id) else {
            return false;
        };
        let job = self.existing_job(stream);
        let has_more = match job
            .units
            .task_list()
            .last()
            .map(|task| task.kind.first_member())
        {
            Some(TaskKind::Follow { .. }) => {
                job.batched(|job| job.add_late_indexes() || job.add_final_foreign_keys())
            }
            Some(TaskKind::Index { .. }) => job.batched(Job::add_final_foreign_keys),
            Some(TaskKind::ForeignKeys { .. }) => false,
            Some(TaskKind::Catalogue { .. }) => {
                self.update_definitions_check(id, true);
                self.adopt_mirrored_tables(id);
                return false;
            }
            _ => return false,
        };
        if !has_more {
            job.units.add_task(TaskKind::Catalogue {
                mark: Some(BEFORE_CUTOVER),
            });
        }
        true
    }

    /// Adds the task that creates views, triggers and other objects on the new side. Triggers that
    /// would fire on replicated changes wait until writes are blocked (`is_blocked`), as do
    /// materialized views of deferred tables.
    pub(super) fn add_object_sync(&mut self, id: JobId, is_blocked: bool) {
        let job = self.schema_job(id).map(|stream| self.existing_job(stream));
        let waits = |job: &Job| {
            job.has_firing_triggers()
                || job
                    .plan
                    .iter()
                    .any(|plan| plan.materializes_deferred_rows())
        };
        if let Some(job) =
            job.filter(|job| waits(job) == is_blocked && !job.spec.translates_schema())
        {
            job.add_final_objects();
        }
    }

    /// Reports the revised objects that the new side has rejected, if job `stream` created them for
    /// a cutover.
    pub(crate) fn on_objects_created(&mut self, stream: JobId) {
        let is_revised = { self.jobs[&stream].plan.iter() }.any(|plan| plan.former.is_some());
        if let Some(id) = self.cutover_owner(stream).filter(|_| is_revised) {
            self.update_definitions_check(id, false);
        }
    }

    /// Replaces the predicted `definitions` check with the schema differences that actually remain.
    /// With `objects_follow`, it omits those that the objects task will still remove.
    fn update_definitions_check(&mut self, id: JobId, objects_follow: bool) {
        let Some(stream) = self.schema_job(id).map(|stream| &self.jobs[&stream]) else {
            return;
        };
        let Some(plan) = &stream.plan else { return };
        let dropped = stream.tables.skipped().collect();
        let mut changed = schema_changes::without_dropped_tables(
            stream.verification.schema_changes.clone(),
            plan,
            &stream.spec,
            &dropped,
        );
        changed.retain(|change| {
            !objects_follow
                || !refresh_planned_objects::is_fixed_by_revision(change, plan, &stream.spec)
        });
        let left = schema_changes::check_unapplied_changes(&changed);
        let left = schema_changes::with_side_names(left, &stream.spec);
        let attempt = self.existing_job(id).kind.attempt_mut().into_iter();
        for check in attempt.flat_map(|attempt| &mut attempt.found) {
            if check.name == left.name {
                check.clone_from(&left);
            }
        }
    }

    /// Updates the plan of a job that was cut over with the tables that its replication job has since
    /// added, altered or seen dropped. Write blocks and the next replication job use that plan.
    pub(super) fn adopt_mirrored_tables(&mut self, id: JobId) {
        let Some((stream, mirror)) = self
            .stream_of(id)
            .filter(|(_, mirror)| mirror.spec.reverses_ddl())
        else {
            return;
        };
        let job = &self.jobs[&id];
        let (Some(mirrored), Some(plan)) = (&mirror.plan, &job.plan) else {
            return;
        };
        let numbered = (0u32..).map(TableNo).zip(&plan.tables);
        let mut numbers =
            BTreeMap::from_iter(numbered.map(|(no, table)| (mirror.name_of(table), no)));
        let (mut tables, mut suspensions, mut next) =
            (BTreeMap::new(), Vec::new(), plan.tables.len() as u32);
        for (mirrored_no, table) in (0u32..).map(TableNo).zip(&mirrored.tables) {
            let is_altered = mirror
                .cdc
                .checkpoint
                .iter()
                .any(|followed| followed.altered.contains_key(&mirrored_no));
            let is_mirrored = mirror.spec.mirrors_schema() && table.rule.is_none();
            // A new table that has taken a former name follows the renamed one.
            let former = mirror.cdc.alterations.former_names.get(&mirrored_no);
            let no = numbers.remove(former.unwrap_or(&table.source.full_name()));
            // Mirroring neither adds nor drops a table with a rule.
            if mirror.spec.mirrors_schema() && !is_mirrored && (no.is_none() || !is_altered) {
                continue;
            }
            let no = no.unwrap_or(TableNo(next));
            let known = plan.tables.get(no.0 as usize);
            next += u32::from(known.is_none());
            suspensions.push((no, mirror.tables.state(mirrored_no).suspension()));
            let mut table = if is_mirrored {
                as_planned_forward(table, job.active_side(), known)
            } else if is_altered || known.is_none() {
                translated_schema::as_planned_forward(table, job.active_side(), known)
            } else {
                continue;
            };
            table.split = known.map_or(TableSplit::Elsewhere, |known| known.split.clone());
            tables.insert(no, table);
        }
        self.existing_job(stream)
            .cdc
            .alterations
            .former_names
            .clear();
        let job = self.existing_job(id);
        job.replace_tables(tables);
        for (no, suspension) in suspensions {
            job.tables
                .record(no, TableEvent::Mirrored(suspension.as_ref()));
        }
        job.revision += 1;
        let dropped = job.tables.skipped().collect();
        if let Some(cutover) = job
            .kind
            .attempt_mut()
            .filter(|cutover| !cutover.step.is_over())
        {
            cutover.dropped = dropped;
        }
    }

    /// Returns whether the replication job of the current attempt has found no new, altered or
    /// dropped table since the attempt began.
    pub(super) fn has_same_tables(&self, id: JobId) -> Option<bool> {
        let job = self.jobs.get(&id)?;
        let cutover = job.attempt()?;
        let stream = self.jobs.get(&cutover.stream)?;
        let (plan, replicated) = (job.plan.as_ref()?, stream.plan.as_ref()?);
        let known = cutover
            .dropped
            .iter()
            .filter_map(|no| plan.tables.get(no.0 as usize));
        let known = BTreeSet::from_iter(known.map(|table| stream.name_of(table)));
        let mut dropped = stream
            .tables
            .skipped()
            .filter_map(|no| replicated.tables.get(no.0 as usize));
        Some(
            stream.tables.are_all_replicated()
                && !stream.cdc.alterations.is_late
                && dropped.all(|table| known.contains(&table.source.full_name())),
        )
    }
}

/// Returns a table of a replication job that reads from `active`, as the original job would plan it.
fn as_planned_forward(table: &TablePlan, active: Side, known: Option<&TablePlan>) -> TablePlan {
    let mut table = table.clone();
    if active == Side::Target {
        std::mem::swap(&mut table.source, &mut table.target);
        // The target's definition does not show the source's storage engine.
        table.source.non_transactional = known.is_some_and(|known| known.source.non_transactional);
        // Its foreign keys may reference renamed tables.
        if let Some(shaped) = &mut table.shaped {
            TableSchema::clone_from(shaped, &table.target);
        }
    }
    table
}

impl Job {
    /// Returns the source name that this replication job has for a table of the original job.
    fn name_of(&self, table: &TablePlan) -> String {
        let reverse = self.spec.reverse().filter(|_| {
            self.spec.translates_schema() || (self.spec.mirrors_schema() && table.rule.is_some())
        });
        table_on_side(
            table,
            reverse.map_or(Side::Source, |reverse| reverse.feeds.other()),
        )
        .full_name()
    }

    /// Adds an index task for each altered table. Returns false if there is none.
    fn add_late_indexes(&mut self) -> bool {
        let altered = self
            .cdc
            .checkpoint
            .iter()
            .flat_map(|checkpoint| checkpoint.altered.keys());
        let altered = altered.filter(|table| !self.tables.is_skipped(**table));
        let tables: Vec<TableNo> = altered.copied().collect();
        for table in &tables {
            self.units.add_task(TaskKind::Index { table: *table });
        }
        !tables.is_empty()
    }
}
