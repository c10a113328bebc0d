//! Manages reverse replication jobs. Each cutover attempt creates one in advance, from the new side
//! to the old side. It copies nothing, and waits in the Following phase until the commit point
//! gives it a start position.

use std::collections::BTreeSet;

use super::wrong_state;
use crate::state::table::resync::is_lost_position;
use crate::state::{Job, Phase, Rejected, State};
use common::base::error_code::Failure;
use common::base::id::{JobId, TableNo};
use common::cdc::Position;
use common::cutover::translated_schema::can_translate_schema;
use common::cutover::{ReverseReplication, reverse_replication_plan, target_only_columns};
use common::plan::child_job_names::child_job_uid;
use common::protocol::task::TaskKind;
use common::spec::group::database_schemas;
use common::spec::job::{JobSpec, exact_pattern};

impl State {
    /// Returns the job that replicates to the inactive side. Before the first commit point, that is
    /// the job itself.
    pub fn stream_of(&self, id: JobId) -> Option<(JobId, &Job)> {
        let job = self.jobs.get(&id)?;
        let stream = match job.phase() {
            Phase::CutOver | Phase::Completed => job.reverse_job()?,
            _ => id,
        };
        Some((stream, self.jobs.get(&stream)?))
    }

    /// Returns the job that replicates to the inactive side, or rejects the cutover if that job is
    /// not running.
    pub(super) fn running_replication_job(&self, id: JobId) -> Result<JobId, Rejected> {
        let name = &self.jobs[&id].spec.name;
        match self.stream_of(id) {
            // A failing job keeps its phase until its cleanup has finished.
            Some((stream, job))
                if stream == id || (job.phase() == Phase::Following && job.ending().is_none()) =>
            {
                Ok(stream)
            }
            Some((_, job)) => {
                let failure = job.failure();
                let why = failure.map_or(String::new(), |why| format!(" ({why})"));
                let next = if !job.failed_on_value() && !failure.is_some_and(is_lost_position) {
                    format!("run `sterna resume -j {name}`")
                } else if job.can_resync() {
                    format!("correct the cause and run `sterna resync -j {name}`")
                } else {
                    "copy the data again with a new job".to_owned()
                };
                let what = format!(
                    "replication to the inactive side has stopped, because job {} is {}{why}: \
                     {next}",
                    job.spec.name,
                    job.phase()
                );
                Err(wrong_state(what))
            }
            None => Err(wrong_state(
                "the inactive side has received no changes since the last cutover: copy the \
                 data again with a new job",
            )),
        }
    }

    /// Returns the job's reverse replication jobs that are neither completed nor cancelled.
    pub(crate) fn reverse_jobs(&self, id: JobId) -> Vec<JobId> {
        let parent_of = |job: &Job| job.spec.reversed_job();
        let left = |job: &Job| !job.is_finished();
        let all = self.jobs.iter();
        all.filter(|(_, job)| parent_of(job) == Some(id) && left(job))
            .map(|(id, _)| *id)
            .collect()
    }

    /// Returns whether any reverse replication job of this job has not ended yet.
    pub(crate) fn has_active_reverse_job(&self, id: JobId) -> bool {
        let mut left = self.reverse_jobs(id).into_iter();
        left.any(|id| !self.jobs[&id].phase().is_ended())
    }

    pub(crate) fn cancel_reverse_jobs(&mut self, id: JobId) {
        for stream in self.reverse_jobs(id) {
            self.cancel_job(stream);
        }
    }

    /// Creates the job that will replicate to the old side.
    pub(super) fn create_reverse_job(&mut self, id: JobId) {
        let number = self.next_job + 1;
        let now = self.now;
        let job = self
            .jobs
            .get_mut(&id)
            .expect("the caller checked that the job exists");
        let Some(cutover) = job.kind.attempt_mut() else {
            return;
        };
        cutover.reverse = Some(JobId(number));
        let mut reverse = ReverseReplication::new(id, cutover.round, cutover.to.other());
        let unrelated = std::mem::take(&mut cutover.switch.unrelated);
        let mut translates = false;
        if let Some(plan) = &job.plan {
            reverse.owner = Some(job.uid.clone());
            // After a direction that did not mirror the schema, the two schemas may differ.
            let may_differ = cutover.stream != id && !cutover.switch.mirrored;
            if unrelated.columns.is_empty() && !may_differ {
                reverse.mirrors_schema =
                    reverse_replication_plan::can_mirror_schema(&job.spec, plan);
                translates = can_translate_schema(&job.spec, plan);
            }
        }
        let mut spec = job.reverse_spec(reverse, translates);
        target_only_columns::omit(&mut spec, &unrelated.columns);
        spec.exclude.extend(
            unrelated
                .databases
                .iter()
                .map(|name| database_schemas::contents_pattern(name)),
        );
        spec.exclude
            .extend(unrelated.tables.iter().map(|name| exact_pattern(name)));
        let mut stream = Job::new(child_job_uid(&job.uid, number), spec, now);
        stream.cdc.alterations.retained_tables = unrelated.retained_tables;
        stream.cdc.is_on_hold = true;
        stream.begin_stage();
        self.next_job = number;
        self.jobs.insert(JobId(number), stream);
    }

    /// Propagates changed options, such as passwords and limits, to the job's reverse replication
    /// jobs, which users cannot change directly.
    pub(crate) fn amend_reverse(&mut self, id: JobId) {
        for no in self.reverse_jobs(id) {
            let Some(reverse) = self.jobs[&no].spec.reverse().cloned() else {
                continue;
            };
            let translates = self.jobs[&no].spec.translates_schema();
            let spec = self.jobs[&id].reverse_spec(reverse, translates);
            let stream = self
                .jobs
                .get_mut(&no)
                .expect("the reverse job was just listed");
            let mut exclude = stream.spec.exclude.clone();
            let is_added =
                |pattern: &&String| translates && !stream.spec.exclude.contains(*pattern);
            exclude.extend(spec.exclude.iter().filter(is_added).cloned());
            let excludes_more = exclude != stream.spec.exclude;
            let spec = JobSpec {
                include: stream.spec.include.clone(),
                exclude,
                schema_map: stream.spec.schema_map.clone(),
                rules: stream.spec.rules.clone(),
                purpose: stream.spec.purpose.clone(),
                source_failovers: stream.spec.source_failovers,
                ..spec.with_inputs_of(&stream.spec)
            };
            // Only the leader uses these settings, so replication is not interrupted.
            stream.spec.throttle.clone_from(&spec.throttle);
            stream.spec.stall_after_ms = spec.stall_after_ms;
            stream.spec.max_outage_ms = spec.max_outage_ms;
            if stream.spec.notify != spec.notify {
                stream.spec.notify.clone_from(&spec.notify);
                stream.monitoring.notified.clear();
            }
            if stream.spec != spec {
                stream.apply_options(spec);
                if excludes_more {
                    stream.release_excluded_tables();
                    self.stop_continuous_cdc(no);
                    self.advance(no);
                }
                self.revoke_cdc_leases(no, None);
            }
        }
    }

    /// Returns whether the reverse replication job, if one is needed, is planned and has its start
    /// position, fence and checkpoint.
    pub(super) fn is_reverse_ready(&self, id: JobId) -> bool {
        let Some(cutover) = self.jobs[&id].attempt() else {
            return false;
        };
        let Some(stream) = cutover.reverse.and_then(|id| self.jobs.get(&id)) else {
            return !self.jobs[&id].needs_reverse(cutover);
        };
        stream.phase() == Phase::Following && stream.step_is_done()
    }

    /// After the commit point, ends the old replication job and starts the new one at the position
    /// read while both sides were blocked.
    pub(super) fn switch_replication_direction(
        &mut self,
        id: JobId,
        old: JobId,
        new: Option<JobId>,
        position: Option<Position>,
    ) {
        if old == id {
            // The original job remains, to track the active side, but its source no longer needs to
            // retain the change log.
            let job = self
                .jobs
                .get_mut(&id)
                .expect("the caller checked that the job exists");
            job.units.add_task(TaskKind::Release);
        } else {
            let counts = self.jobs[&old].cdc.alterations.counts;
            self.existing_job(id).cdc.alterations.counts.merge(counts);
            self.complete_job(old);
        }
        let Some(new) = new else { return };
        let stream = self
            .jobs
            .get_mut(&new)
            .expect("the reverse job was ready before the commit point");
        if let (Some(start), Some(position)) = (&mut stream.cdc.start, position) {
            start.position = position;
        }
        stream.cdc.is_on_hold = false;
        self.sync_rounded_tables(old, new);
        self.advance(new);
    }
}

impl Job {
    /// Stops excluding the retained tables that CDC reports as new, because they have changed.
    pub(crate) fn select_changed_retained_tables(&mut self, new_tables: &BTreeSet<String>) {
        let retained = &mut self.cdc.alterations.retained_tables;
        for table in retained.extract_if(.., |table| new_tables.contains(&table.name)) {
            let pattern = exact_pattern(&table.name);
            self.spec.exclude.retain(|other| *other != pattern);
            self.revision += 1;
        }
    }

    /// Returns whether the job failed on a value that its target cannot store.
    pub(crate) fn failed_on_value(&self) -> bool {
        self.failure().is_some_and(Failure::names_a_value)
    }

    /// Returns whether the job is reverse replication that can never resume, so that its change log
    /// must not fill the active side's disk.
    pub(crate) fn is_lost_reverse_replication(&self) -> bool {
        let reverse = self.spec.reverse();
        reverse.is_some_and(|reverse| reverse.owner.is_some()) && self.failed_on_value()
    }

    /// Builds the specification of a reverse replication job for the tables that are currently
    /// replicated.
    fn reverse_spec(&self, reverse: ReverseReplication, translates: bool) -> JobSpec {
        let plan = self.plan.as_deref().expect("a replicating job has a plan");
        let is_included = |no: TableNo| !self.tables.is_skipped(no);
        let mut spec = reverse_replication_plan::replication_job_spec(
            &self.spec.inherited(),
            plan,
            is_included,
            reverse,
        );
        if translates {
            reverse_replication_plan::replicate_ddl(&mut spec, &self.spec);
        }
        spec
    }
}
