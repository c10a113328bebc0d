//! Reloads tables while replication of the others continues. A **reload** is a separate CDC job
//! with its own position, fence and ledger, which copies into staging tables. When it has almost
//! caught up, the parent job's `join` task swaps them with the old tables.
//!
//! A job runs one reload at a time; further requests wait. A failed reload removes everything that
//! it created and does not stop the parent job.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::state::table::state::TableEvent;
use crate::state::{
    Applied, EventKind, Intent, Job, Phase, Rejected, Stage, State, TablePhase, Task, TaskStage,
};
use common::base::error_code::{Code, Failure};
use common::base::id::{JobId, Millis};
use common::base::limits::{RELOAD_CAUGHT_UP_MS, RELOAD_ROUNDS_MAX, RELOADS_IN_A_ROW_MAX};
use common::cdc::refresh_planned_objects;
use common::plan::Plan;
use common::plan::child_job_names::{child_job_uid, staging_prefix};
use common::protocol::lease::{Lease, WorkUnit};
use common::protocol::task::{CdcStopPoint, TableSwapTask, TaskKind};
use common::schema::{SchemaObject, table_hierarchy};
use common::spec::job::{
    DriftMode, FollowMode, JobPurpose, JobSpec, ReloadSpec, TargetMode, exact_pattern,
};

impl State {
    /// Handles a user's request to reload tables. A failed job resumes with its other tables
    /// meanwhile.
    pub(crate) fn request_reload(
        &mut self,
        id: JobId,
        tables: Vec<String>,
    ) -> Result<Applied, Rejected> {
        if self.reload_in_place(id, &tables) {
            return Ok(Applied::Done);
        }
        // After a cutover, tables are reloaded from the active side.
        let stream = self.stream_of(id);
        let has_fixed_tables = stream.is_some_and(|(_, job)| job.spec.has_fixed_tables());
        let mirror = stream.filter(|(_, job)| job.spec.reverses_ddl());
        let id = mirror.map_or(id, |(stream, _)| stream);
        let is_cutting_over = self.cutover_owner(id).is_some();
        let job = self.job_mut(id)?;
        job.check_reconciled()?;
        let refused = |what: String| Err(Rejected::WrongState(what));
        if job.plan.is_none() {
            return refused(format!(
                "the job is {} and has copied no table",
                job.phase()
            ));
        }
        if !job.is_followed() || job.spec.is_reload() || has_fixed_tables {
            let what = "tables can be reloaded only in a CDC job, and after a cutover only if \
                 reverse replication applies schema changes";
            return refused(what.to_owned());
        }
        if job.spec.target.is_archive() {
            let what = "tables of a backup cannot be reloaded; create a new backup instead";
            return refused(what.to_owned());
        }
        if job.spec.shares_tables() && !job.split_added(&tables).1.is_empty() {
            return Err(Rejected::Refused(Job::shared_table_failure()));
        }
        refuse_exempt_tables(job, &tables)?;
        if job.intent == Intent::Cancel || job.ending().is_some() {
            return refused("the job is ending".to_owned());
        }
        let is_copied = job.units.committed() as usize == job.units.partitions().len();
        // The uncopied partitions of these tables are then skipped.
        let can_resume = is_copied || job.stage == Stage::Copying;
        if is_cutting_over {
            return refused("a cutover of the job is in progress".to_owned());
        }
        match job.phase() {
            Phase::Following => job.cdc.reloads.queue(tables),
            Phase::Failed if can_resume => {
                job.queue_reload(tables, "a reload was requested");
                // Any verification done so far must be repeated.
                job.stage = job.stage.min(Stage::Following);
                job.intent = Intent::Run;
                self.resume(id);
            }
            phase => {
                return refused(format!(
                    "the job is {phase}; tables can be reloaded only while it is Following"
                ));
            }
        }
        self.begin_reload(id);
        Ok(Applied::Done)
    }

    /// Returns the job's running reload, if any.
    pub fn reload_of(&self, id: JobId) -> Option<(JobId, &Job)> {
        let parent_of = |job: &Job| job.spec.reloaded_job();
        self.active_jobs()
            .find(|(_, job)| parent_of(job) == Some(id))
    }

    /// Returns the job's running reload if it serves the latest request for all of the `patterns`.
    pub fn reload_of_patterns(&self, id: JobId, patterns: &[String]) -> Option<JobId> {
        let (stream, job) = self.stream_of(id)?;
        let (reload_id, reload) = self.reload_of(stream)?;
        let is_served = |pattern| {
            reload.spec.include.contains(pattern) && !job.cdc.reloads.queued.contains(pattern)
        };
        patterns.iter().all(is_served).then_some(reload_id)
    }

    /// With `--drift apply`, reloads the tables that a failed reload has left without replication. New
    /// options, such as a rule or an acceptance, may have removed the cause.
    pub(crate) fn retry_failed_reloads(&mut self, id: JobId) {
        let id = self.stream_of(id).map_or(id, |(stream, _)| stream);
        let (tables, job) = (self.table_states(id), self.existing_job(id));
        let failed = tables.iter().filter(|table| {
            matches!(table.state, TablePhase::Suspended | TablePhase::New)
                && job.cdc.reloads.failed.contains_key(&table.name)
        });
        let patterns = Vec::from_iter(failed.map(|table| exact_pattern(&table.name)));
        if job.spec.drift == DriftMode::Apply && !patterns.is_empty() {
            job.cdc.reloads.queue(patterns);
            self.begin_reload(id);
        }
    }

    /// Starts a reload of the queued tables, unless one is already running.
    pub(crate) fn begin_reload(&mut self, id: JobId) {
        let busy = self.reload_of(id).is_some() || self.cutover_owner(id).is_some();
        let number = self.next_job + 1;
        let (uid, now) = (child_job_uid(&self.jobs[&id].uid, number), self.now);
        let job = self.existing_job(id);
        if busy
            || job.spec.has_fixed_tables()
            || job.phase() != Phase::Following
            || job.intent == Intent::Cancel
            || job.awaits_source()
            || job.syncs.is_running()
        {
            return;
        }
        job.queue_automatic_reloads();
        job.refuse_shared_reloads();
        if job.cdc.reloads.queued.is_empty() {
            return;
        }
        let mut include = job.interrupted_appends();
        let adopts = !include.is_empty();
        if !adopts {
            include.extend(job.cdc.reloads.queued.iter().cloned());
        }
        let mut spec = JobSpec {
            include,
            // An append never swaps tables.
            target_mode: match job.spec.shares_tables() {
                true => TargetMode::Append,
                false => TargetMode::RequireEmpty,
            },
            follow: FollowMode::Live,
            drift: DriftMode::Stop,
            from: None,
            adopt: adopts,
            ..job.spec.inherited()
        };
        spec.overrides.allow_mass_delete = adopts && job.spec.overrides.allow_mass_delete;
        job.cdc.reloads.start(&spec);
        spec.name = format!("{}/{}", job.spec.name, reload_label(&spec.include));
        spec.purpose = JobPurpose::Reload(ReloadSpec {
            of: id,
            uid: job.uid.clone(),
            place: staging_prefix(&uid),
            within: job.spec.include.clone(),
            gone: job.tables_dropped_on_source(),
            wholes: job.plan.as_ref().map_or_else(BTreeMap::new, |plan| {
                let tables = plan.tables.iter().map(|table| &table.source);
                table_hierarchy::partition_parent_names(plan.source.engine, tables)
            }),
        });
        let kind = EventKind::Reloading {
            by: spec.name.clone(),
            tables: spec.include.clone(),
        };
        let mut reload = Job::new(uid, spec, now);
        reload.begin_stage();
        self.next_job = number;
        self.jobs.insert(JobId(number), reload);
        self.log(Some(id), kind);
    }

    /// Starts the next table swap, sync or reload in the Following phase. Returns false if there
    /// is none.
    pub(crate) fn advance_reloads(&mut self, id: JobId) -> bool {
        if self.jobs[&id].spec.is_reload() {
            if !self.begin_due_sync(id) {
                self.catch_up_reload(id);
            }
            return true;
        }
        if self.add_table_swap(id) || self.begin_due_sync(id) {
            return true;
        }
        self.begin_reload(id);
        let busy = self.reload_of(id).is_some();
        let job = self.existing_job(id);
        if busy {
            return job.add_follow(CdcStopPoint::Open);
        }
        match job
            .unreplicated_tables_failure()
            .filter(|_| job.should_finish())
        {
            Some(failure) => {
                self.fail(id, failure);
                true
            }
            None => false,
        }
    }

    /// Repeats a reload's catch-up pass until few changes remain, and then has the parent job swap
    /// the tables.
    fn catch_up_reload(&mut self, id: JobId) {
        let now = self.now;
        let job = self.existing_job(id);
        let first = job.tables.skipped().next();
        if let Some(why) = first.and_then(|no| job.tables.state(no).why()) {
            // A sync has found the table altered, so its copy must not be swapped in.
            let failure = Failure::new(Code::SchemaDrift, why.to_owned());
            return self.fail(id, failure);
        }
        let is_replay = |task: &&Task| task.kind.is_follow(CdcStopPoint::Now);
        let starts: Vec<Millis> = { job.units.live_tasks().filter(is_replay) }
            .map(|task| task.assigned_at)
            .collect();
        let rounds = starts.len();
        let caught_up = match starts.as_slice() {
            [] => false,
            [.., before, last] => {
                let (took, took_before) = (now.since(*last), last.since(*before));
                // If passes stop getting faster, their time is overhead rather than backlog.
                took <= RELOAD_CAUGHT_UP_MS || took * 4 > took_before * 3
            }
            [last] => now.since(*last) <= RELOAD_CAUGHT_UP_MS,
        };
        if !caught_up && rounds < RELOAD_ROUNDS_MAX {
            job.add_follow(CdcStopPoint::Now);
            return;
        }
        let Some(parent) = job.spec.reloaded_job() else {
            return;
        };
        let waits = |job: &Job| job.phase() == Phase::Following && job.ending().is_none();
        if self.jobs.get(&parent).is_some_and(waits) {
            self.stop_continuous_cdc(parent);
            self.advance(parent);
        }
    }

    /// Drops the job's continuous CDC task.
    pub(crate) fn stop_continuous_cdc(&mut self, id: JobId) {
        let units = &mut self.existing_job(id).units;
        units.drop_matching_tasks(|task| task.kind.is_endless());
    }

    /// Adds the table swap task if the job's reload is ready for it.
    fn add_table_swap(&mut self, id: JobId) -> bool {
        let Some((reload_id, reload)) = self.reload_of(id) else {
            return false;
        };
        let waits = reload.phase() == Phase::Following && reload.step_is_done();
        let (Some(start), true) = (reload.cdc.start.clone(), waits && reload.ending().is_none())
        else {
            return false;
        };
        let (uid, tasks) = (reload.uid.clone(), reload.units.task_list().len() as u32);
        let patterns = reload.spec.include.clone();
        let tables = reload.plan.iter().flat_map(|plan| &plan.tables);
        let found: Vec<String> = tables.map(|table| table.source.full_name()).collect();
        let job = self.existing_job(id);
        // Do this before the swap, because a reloaded table may need the name of a dropped one.
        job.mark_dropped_on_source(&patterns, &found);
        let from = job
            .cdc
            .start
            .clone()
            .expect("the CDC start position is established before the copy");
        job.units.add_task(TaskKind::Join(Box::new(TableSwapTask {
            job: reload_id,
            uid,
            secured: start,
            tasks,
            from,
            apart: job.tables.unreplicated(),
        })));
        true
    }

    /// Completes a reload job after its tables have been swapped in.
    pub(crate) fn on_tables_swapped(&mut self, id: JobId, join: &TableSwapTask) {
        let Some(reload) = self.jobs.get(&join.job) else {
            return;
        };
        let by = reload.spec.name.clone();
        let unmatched = reload.unplanned_patterns(&reload.spec.include);
        let children = reload
            .plan
            .as_ref()
            .and_then(|plan| plan.strategy.untraced_children.clone());
        let job = self.existing_job(id);
        job.add_untraced_children(children);
        job.retry_unfit_tables();
        for table in Vec::from_iter(job.tables.unrepaired()) {
            if !job.tables.is_skipped(table) {
                job.tables.record(table, TableEvent::Reloaded);
            }
        }
        self.record_reloaded_tables(id, join.job);
        self.inherit_from_reload(id, join.job);
        self.record_unmatched_patterns(id, &by, &unmatched);
        self.log(Some(id), EventKind::Reloaded { by });
        self.complete_job(join.job);
    }

    /// Reports the `patterns` for which the reload `by` has found no table, although it found others.
    /// A request that waited for its turn has returned before the inspection.
    fn record_unmatched_patterns(&mut self, id: JobId, by: &str, patterns: &[String]) {
        let job = self.existing_job(id);
        let patterns = job.unknown_patterns(patterns);
        if patterns.is_empty() || job.cdc.reloads.has_vanished_table {
            return;
        }
        let failure = Job::unmatched_patterns_failure(&patterns);
        // The members of a group look for a new table that only some of them may have.
        if job.group().is_none() {
            let names = patterns
                .iter()
                .map(|pattern| unescape_pattern(pattern))
                .collect();
            job.cdc.reloads.give_up(names, &failure);
        }
        let by = by.to_owned();
        self.log(Some(id), EventKind::NotReloaded { by, failure });
    }

    /// Handles a failed table swap by failing the reload rather than its parent job.
    pub(crate) fn abort_table_swap(&mut self, id: JobId, reload: JobId, failure: Failure) {
        let units = &mut self.existing_job(id).units;
        units.drop_matching_tasks(|task| matches!(task.kind, TaskKind::Join(_)));
        self.fail(reload, failure);
        self.advance(id);
    }

    /// Records a failed reload in its parent job. With `--drift apply`, tables that were altered
    /// again during the reload are queued once more.
    pub(crate) fn record_failed_reload(&mut self, id: JobId, failure: &Failure) {
        let reload = &self.jobs[&id];
        let Some(of) = reload.spec.reloaded_job() else {
            return;
        };
        let (by, patterns) = (reload.spec.name.clone(), reload.spec.include.clone());
        let tables: Vec<String> = match &reload.plan {
            Some(plan) => { plan.tables.iter() }
                .map(|table| table.source.full_name())
                .collect(),
            None => patterns
                .iter()
                .map(|pattern| unescape_pattern(pattern))
                .collect(),
        };
        let planned = reload.plan.as_deref().map(hash_definitions);
        let Some(job) = self.jobs.get_mut(&of) else {
            return;
        };
        if failure.code == Code::NoTableMatches {
            job.mark_dropped_on_source(&patterns, &[]);
        }
        // In a live job, the limit applies to one definition, so that it outlasts any deployment.
        let definitions = planned.filter(|_| !job.should_finish());
        job.cdc.reloads.count_failure(definitions);
        let altered = failure.code == Code::SchemaDrift && job.spec.drift == DriftMode::Apply;
        // The members of a group look for a new table that only some of them may have.
        let is_absent = failure.code == Code::NoTableMatches
            && job.group().is_some()
            && !patterns.iter().any(|pattern| job.knows_table(pattern));
        if job.cdc.reloads.has_vanished_table {
            // The remaining new tables are queued automatically.
            let (_, planned) = job.split_added(&patterns);
            job.cdc.reloads.queue(planned);
        } else if altered && job.cdc.reloads.failures_in_a_row < RELOADS_IN_A_ROW_MAX {
            job.cdc.reloads.queue(patterns);
        } else if !is_absent {
            job.cdc.reloads.give_up(tables, failure);
        }
        let failure = failure.clone();
        self.log(Some(of), EventKind::NotReloaded { by, failure });
    }

    /// Suspends a table whose copy failed and queues its reload, so that the other tables continue.
    /// This applies to an altered table with `--drift apply`, and to a table that must be recreated
    /// for a newly accepted loss. Returns whether the failure was handled.
    pub(crate) fn suspend_failed_table(&mut self, lease: Lease, failure: &Failure) -> bool {
        let now = self.now;
        let Some(job) = self.jobs.get_mut(&lease.job) else {
            return false;
        };
        let table = match lease.unit {
            WorkUnit::Partition(no) => job.failed_table(no, failure),
            WorkUnit::Task(no) => match job.units[no].kind {
                _ if failure.code != Code::SchemaDrift => None,
                TaskKind::Key { table } => Some(table),
                ref kind => kind
                    .resync_part()
                    .map(|part| part.table)
                    .or_else(|| job.rechecked_table(kind)),
            },
        };
        let Some(table) = table else {
            return false;
        };
        let can_continue = match failure.code {
            Code::SchemaDrift => job.spec.drift == DriftMode::Apply,
            Code::NotRepresentable => failure.table.is_some(),
            _ => false,
        };
        if !can_continue || job.spec.is_reload() || !job.is_followed() {
            return false;
        }
        if failure.code != Code::SchemaDrift || !job.alter_before_sync(table, &failure.what) {
            let patterns = Vec::from_iter(failure.table.as_deref().map(exact_pattern));
            job.cdc.reloads.queue(patterns);
            job.tables.record(table, TableEvent::Failed(&failure.what));
        }
        match lease.unit {
            WorkUnit::Partition(no) => {
                job.units.forget_failures(no);
                job.units.unassign_partition(no, now);
            }
            WorkUnit::Task(no) => {
                job.units.set_task_stage(no, TaskStage::Dropped);
                self.advance(lease.job);
            }
        }
        true
    }

    /// After a reload has ended with any outcome, starts the parent job's next reload or lets it
    /// finish.
    pub(crate) fn after_reload(&mut self, parent: JobId) {
        let Some(job) = self.jobs.get(&parent) else {
            return;
        };
        if job.ending().is_some() {
            // The parent job was waiting for the reload to end.
            return self.advance(parent);
        }
        if job.phase() != Phase::Following || job.intent == Intent::Cancel {
            return;
        }
        self.begin_reload(parent);
        if self.jobs[&parent].should_finish() && self.reload_of(parent).is_none() {
            self.stop_continuous_cdc(parent);
        }
        self.advance(parent);
    }
}

/// Refuses a reload whose swap would fail, and so leave its tables suspended.
fn refuse_exempt_tables(job: &Job, patterns: &[String]) -> Result<(), Rejected> {
    let Some(plan) = &job.plan else {
        return Ok(());
    };
    let names = job.planned_tables_matching(patterns);
    let mut exempt = plan
        .tables
        .iter()
        .filter(|table| table.is_exempt_from_mirroring(&job.spec));
    let Some(table) = exempt.find(|table| names.contains(&table.source.full_name())) else {
        return Ok(());
    };
    let what = format!(
        "table {} has a rule or a history, so it cannot be reloaded after a cutover",
        table.source.full_name()
    );
    let fix = "make the same change on the inactive side, and resume the job";
    Err(Rejected::Refused(
        Failure::new(Code::WrongState, what).fix(fix),
    ))
}

impl Job {
    /// Returns the `patterns` that match no table that the job has planned or has seen created.
    pub fn unknown_patterns(&self, patterns: &[String]) -> Vec<String> {
        let mut unknown = self.unplanned_patterns(patterns);
        unknown.retain(|pattern| !self.knows_table(pattern));
        unknown
    }

    /// Returns the failure for the `patterns` of a reload that match none of the job's source tables.
    pub fn unmatched_patterns_failure(patterns: &[String]) -> Failure {
        let patterns = patterns.join(", ");
        let what = format!("no source table that the job selects matches {patterns}");
        Failure::new(Code::NoTableMatches, what)
    }

    /// Fails the queued reloads of tables to which the job has appended.
    fn refuse_shared_reloads(&mut self) {
        if !self.spec.shares_tables() || self.cdc.reloads.queued.is_empty() {
            return;
        }
        let (_, refused) =
            self.split_added(&Vec::from_iter(self.cdc.reloads.queued.iter().cloned()));
        for pattern in refused {
            self.cdc.reloads.withdraw(&pattern);
            let name = unescape_pattern(&pattern);
            self.cdc
                .reloads
                .give_up(vec![name], &Job::shared_table_failure());
        }
    }

    /// Updates the plan with the source's current objects and invalidates the workers' cached
    /// copies.
    pub(crate) fn revise_plan_objects(&mut self, objects: Vec<SchemaObject>) {
        if let Some(plan) = &mut self.plan {
            refresh_planned_objects::apply_revision(Arc::make_mut(plan), objects);
            self.revision += 1;
        }
    }
}

/// Returns a hash of the source definitions in a plan.
fn hash_definitions(plan: &Plan) -> u64 {
    let definitions = plan.tables.iter().map(|table| &table.source).map(|table| {
        (
            &table.name,
            &table.columns,
            &table.indexes,
            &table.foreign_keys,
            &table.checks,
        )
    });
    let bytes = serde_json::to_vec(&Vec::from_iter(definitions)).unwrap_or_default();
    xxhash_rust::xxh3::xxh3_64(&bytes)
}

/// Removes the escaping brackets from a pattern, for display.
fn unescape_pattern(pattern: &str) -> String {
    let mut name = String::new();
    let mut rest = pattern;
    while let Some((before, after)) = rest.split_once('[') {
        name.push_str(before);
        let mut chars = after.chars();
        if let (Some(escaped), Some(']')) = (chars.next(), chars.next()) {
            name.push(escaped);
            rest = chars.as_str();
        } else {
            name.push('[');
            rest = after;
        }
    }
    name + rest
}

/// Returns the suffix of a reload job's name, such as `orders`, or `orders+2` for three patterns.
fn reload_label(patterns: &[String]) -> String {
    let first = patterns
        .first()
        .map_or(String::new(), |first| unescape_pattern(first));
    match patterns.len() {
        0 | 1 => first,
        more => format!("{first}+{}", more - 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unescaping_restores_the_table_name() {
        for name in ["orders", "a[1]", "[]", "é*?", r"a\b"] {
            assert_eq!(
                unescape_pattern(&common::base::glob_pattern::escape(name)),
                name
            );
        }
    }
}
