//! A job whose source keeps living: P0 is secured beside the creation of the tables, what was
//! written meanwhile is replayed after copying, and a job that stays goes on until it is completed.
//! Where the target is stands in the target; the state only shows it.

use std::sync::Arc;

use crate::change::{Mark, Secured};
use crate::code::{Code, Failure};
use crate::cutover::definitions;
use crate::epoch::{Epoch, Lease, Unit};
use crate::id::{JobId, Millis, TableNo, WorkerId};
use crate::job::{DriftMode, FollowMode};
use crate::limits::{FOLLOW_STEADY_MS, LAST_LOOKS_MAX};
use crate::plan::Plan;
use crate::schema::SourceMark;
use crate::state::{Applied, EventKind, Intent, Job, Phase, Rejected, State, Task, TaskStage};
use crate::task::{FollowTo, TaskKind};

impl State {
    /// Ends the following of a job; remembered where it isn't there yet.
    pub(super) fn complete(&mut self, id: JobId, lift: bool) -> Result<Applied, Rejected> {
        if self.job_mut(id)?.phase == Phase::CutOver {
            return self.complete_cut_over(id, lift);
        }
        let job = self.job_mut(id)?;
        let refused = |what: String| Err(Rejected::WrongState(what));
        if job.phase.is_ended() {
            return refused(format!("the job is {}", job.phase));
        }
        if job.intent == Intent::Cancel || job.ending.is_some() {
            return refused("the job is ending".to_owned());
        }
        let follow = job
            .plan
            .as_ref()
            .map_or(job.spec.follow, |plan| plan.follow);
        if job.spec.reload.is_some() {
            return refused("a reload job completes automatically once its tables are swapped in".to_owned());
        }
        if job.is_cutting_over() || job.spec.reverse.is_some() {
            return refused("the job is part of a cutover or performs reverse replication".to_owned());
        }
        if follow != FollowMode::Live {
            return refused("the job does not replicate continuously and completes automatically".to_owned());
        }
        if job.complete {
            return Ok(Applied::Done);
        }
        job.complete = true;
        // While tables are copied again the others are followed as before.
        if self.reload_of(id).is_none() {
            self.end_following(id);
        }
        self.log(Some(id), EventKind::CompletionAsked);
        if self.jobs[&id].phase == Phase::Following {
            self.advance(id);
        }
        Ok(Applied::Done)
    }

    /// A paused job follows no more: its task waits, its position is in the target.
    /// With `of`, only from that worker: it would never be done with one that has no end.
    pub(super) fn take_back_follow(&mut self, id: JobId, of: Option<WorkerId>) {
        let now = self.now;
        let job = self.jobs.get_mut(&id).expect("the caller checked that the job exists");
        let mut released = Vec::new();
        for no in job.index.tasks.iter().collect::<Vec<_>>() {
            let task = &job.tasks[no.0 as usize];
            let held = match task.stage {
                TaskStage::Leased { worker } => of.is_none_or(|of| of == worker),
                _ => false,
            };
            if held && matches!(task.kind, TaskKind::Follow { .. }) {
                released.push((no.to_string(), task.epoch));
                job.restage_task(no, TaskStage::Waiting { not_before: now });
            }
        }
        for (unit, epoch) in released {
            self.log(Some(id), EventKind::Released { unit, epoch });
        }
    }

    /// Tells people where a task of following got to.
    pub(super) fn log_position(&mut self, id: JobId, kind: &TaskKind) {
        let job = &self.jobs[&id];
        let event = match (kind, &job.secured, &job.followed) {
            (TaskKind::Secure, Some(secured), _) => EventKind::Secured {
                position: secured.position.to_string(),
            },
            (TaskKind::Follow { .. } | TaskKind::Join(_), _, Some(mark)) => EventKind::Followed {
                position: mark.position.to_string(),
                transactions: mark.counts.transactions,
                rows: mark.counts.rows(),
            },
            _ => return,
        };
        self.log(Some(id), event);
    }

    /// What a job is stopped by: of work on one table it says what leads on, of a release what stays behind.
    pub(super) fn named(&self, lease: Lease, mut failure: Failure) -> Failure {
        let Some(job) = self.jobs.get(&lease.job) else {
            return failure;
        };
        let (kind, table) = match lease.unit {
            Unit::Partition(no) => (None, job.table_of(no)),
            Unit::Task(no) => {
                let kind = job.task(no).map(|task| &task.kind);
                (kind, kind.and_then(TaskKind::table))
            }
        };
        if let Some(table) = table.filter(|table| !job.apart.aside.contains_key(table)) {
            return job.with_reload(table, failure);
        }
        if kind == Some(&TaskKind::Release) {
            failure.what = format!(
                "the replication slot or triggers of job {} (uid {}) could not be removed \
                 from the source: {}",
                job.spec.name, job.uid, failure.what
            );
            failure = failure.fix(format!(
                "sterna cancel -j {}: retries the cleanup once the source is reachable",
                job.spec.name
            ));
        }
        failure
    }
}

impl Task {
    /// A task that goes on for days may fail now and then; it isn't failing for that.
    pub(super) fn has_run_steadily(&self, now: Millis) -> bool {
        let ran_ms = now.since(self.assigned_at);
        matches!(self.kind, TaskKind::Follow { .. }) && ran_ms >= FOLLOW_STEADY_MS
    }
}

impl Job {
    /// Changes made at the source while the job runs are applied at the target.
    pub fn is_followed(&self) -> bool {
        let off = FollowMode::Off;
        self.plan.as_ref().is_some_and(|plan| plan.follow != off)
    }

    /// It goes on following when all is copied, until it is completed. With nothing to copy it does
    /// so in any case: there is no other replay.
    pub(super) fn is_to_stay(&self) -> bool {
        let live = FollowMode::Live;
        let live = self.plan.as_ref().is_some_and(|plan| plan.follow == live);
        let more = !self.complete || self.spec.has_rows();
        // What was set aside is copied again first.
        live && more || !self.apart.aside.is_empty()
    }

    /// It follows no longer than it has to.
    pub(super) fn is_to_end(&self) -> bool {
        let live = FollowMode::Live;
        self.complete || self.plan.as_ref().is_some_and(|plan| plan.follow != live)
    }

    /// The source was asked to keep something for us, whatever came of it.
    pub(super) fn has_secured(&self) -> bool {
        self.tasks.iter().any(|task| task.kind == TaskKind::Secure)
    }

    /// Before a job follows again that was near its end, where it may have made triggers and events.
    pub(super) fn add_take_back(&mut self) {
        let is_begun = |task: &Task| task.kind == TaskKind::Objects && task.epoch > Epoch(0);
        let acts = |plan: &Plan| definitions::acting(plan).next().is_some();
        let is_ours = self.authority.is_source() && !self.is_cutting_over() && !self.is_older();
        if is_ours && self.plan.as_deref().is_some_and(acts) && self.tasks.iter().any(is_begun) {
            self.add_task(TaskKind::TakeBack);
        }
    }

    /// Changes can be applied after the job's objects were made too: an older one doesn't take back its triggers.
    pub(super) fn can_follow_on(&self) -> bool {
        let is_live = |plan: &&Arc<Plan>| plan.follow == FollowMode::Live;
        let plan = self.plan.as_ref().filter(is_live);
        plan.is_some_and(|plan| plan.surveyed || !self.has_firing_triggers())
    }

    /// Whether it goes on by itself: its proof has met tables that came, went or were altered since it followed last.
    /// What couldn't be copied again is no better the next time.
    pub(super) fn follows_again(&self, failure: &Failure) -> bool {
        let is_look = |task: &&Task| matches!(task.kind, TaskKind::Catalogue { .. });
        let looks = self.tasks.iter().filter(is_look).count();
        failure.code == Code::SchemaDrift
            && self.phase == Phase::Verifying
            && self.spec.drift == DriftMode::Apply
            && self.not_reloaded.is_empty()
            && self.can_follow_on()
            && (1..LAST_LOOKS_MAX).contains(&looks)
    }

    /// Among its objects are triggers that would fire on the changes that are applied.
    pub(super) fn has_firing_triggers(&self) -> bool {
        let fires = |plan: &Plan| definitions::acting(plan).any(|one| one.kind == "trigger");
        self.plan.as_deref().is_some_and(fires)
    }

    /// A source that keeps its log for us already isn't asked again.
    pub(super) fn add_secure(&mut self) {
        if self.is_followed() && self.secured.is_none() {
            self.add_task(TaskKind::Secure);
        }
    }

    /// Rows that were brought by others have their keys.
    pub(super) fn add_indexes(&mut self) {
        if self.spec.has_rows() {
            return;
        }
        for table in (0..self.totals.len() as u32).map(TableNo) {
            if self.is_archived_whole(table) {
                self.totals[table.0 as usize].indexed = true;
            } else if !self.apart.aside.contains_key(&table) {
                self.add_task(TaskKind::Index { table });
            }
        }
    }

    /// What was written while copying, or since the backup that this one goes on from. False if it was
    /// replayed, or nothing was copied.
    pub(super) fn add_replay(&mut self) -> bool {
        let to = match self.spec.since() {
            Some(_) => FollowTo::Now,
            None => FollowTo::EndOfCopy,
        };
        if self.spec.has_rows() || self.has_follow(to) {
            return false;
        }
        self.add_follow(to)
    }

    /// The next task of a job that follows: on and on, then up to now, then what had to wait for
    /// that. False if all of it is done.
    pub(super) fn add_following(&mut self) -> bool {
        if !self.is_to_end() {
            return self.add_follow(FollowTo::Open);
        }
        // With a new copy of a table comes what was written since.
        let last = self
            .live_tasks()
            .filter(|task| task.kind.moves_target())
            .last();
        if !last.is_some_and(|task| task.kind.is_follow(FollowTo::Now)) {
            return self.add_follow(FollowTo::Now);
        }
        if self.spec.has_rows() && self.is_older() {
            return false;
        }
        let last = self.live_tasks().last();
        match last.map(|task| &task.kind) {
            // The next numbers of keys that are counted up have moved since they were first set.
            Some(TaskKind::Follow { .. }) => {
                let before = self.tasks.len();
                self.add_for_tables(|table| TaskKind::Index { table });
                // The source may have dropped every table.
                self.tasks.len() > before || self.add_last_objects()
            }
            // What they refer to may have got its unique index just now.
            Some(TaskKind::Index { .. }) => self.add_last_keys() || self.add_last_objects(),
            _ => self.add_last_objects(),
        }
    }

    /// Foreign keys that came while the source was followed, and those that waited or couldn't be checked while a
    /// table was set aside. False if there are none.
    pub(super) fn add_last_keys(&mut self) -> bool {
        let joined = { self.live_tasks() }.any(|task| matches!(task.kind, TaskKind::Join(_)));
        let altered = { self.followed.as_ref() }.is_some_and(|mark| !mark.altered.is_empty());
        let came = altered && !self.is_older() && !self.spec.has_rows();
        // They waited for a table that never joined: it is gone, or was excluded.
        let waited =
            !self.apart.aside.is_empty() && !self.spec.has_rows() && !self.spec.target.is_archive();
        let Some(plan) = self.plan.clone().filter(|_| joined || came || waited) else {
            return false;
        };
        let before = self.tasks.len();
        for (table, planned) in (0u32..).map(TableNo).zip(&plan.tables) {
            let has_keys = !planned.target.foreign_keys.is_empty();
            // What the source has dropped or renamed gets none: another table may have their names.
            if has_keys && !self.apart.aside.contains_key(&table) {
                self.add_task(TaskKind::ForeignKeys { table });
            }
        }
        self.tasks.len() > before
    }

    /// Whoever brought the rows has made the objects too.
    pub(super) fn add_last_objects(&mut self) -> bool {
        !self.spec.has_rows() && self.add_objects()
    }

    fn has_follow(&self, to: FollowTo) -> bool {
        self.live_tasks().any(|task| task.kind.is_follow(to))
    }

    pub(super) fn add_follow(&mut self, to: FollowTo) -> bool {
        let from = self.secured.clone().expect("the CDC start position is established before the copy");
        let apart = self.apart.clone();
        let closely = self.closely;
        self.add_task(TaskKind::Follow {
            from,
            to,
            apart,
            closely,
        });
        true
    }

    /// Applications write at both ends' data after it was cut over: what was proven then isn't any more.
    pub(super) fn note_written_since(&mut self) {
        for totals in &mut self.totals {
            totals.written_since |= !totals.verified;
        }
    }

    /// See [`Plan::surveyed`].
    pub(super) fn is_older(&self) -> bool {
        self.plan.as_ref().is_some_and(|plan| !plan.surveyed)
    }

    /// P0. What was made at the source to follow it moved the mark from before.
    pub(super) fn take_secured(&mut self, secured: Secured, mark: Option<SourceMark>) {
        (self.secured, self.mark) = (Some(secured), mark);
    }

    /// position_monotonic: a target that says it is behind where it was has lost something.
    pub(super) fn take_mark(&mut self, mark: Mark) -> Result<(), Failure> {
        if let Some(before) = &self.followed
            && mark.position.order < before.position.order
        {
            let what = format!(
                "the target's checkpoint moved backward from {} to {}",
                before.position, mark.position
            );
            return Err(Failure::new(Code::Internal, what));
        }
        let known = std::mem::replace(&mut self.apart, mark.apart.clone());
        self.apart.recall_gone(&known);
        self.followed = Some(mark);
        self.take_altered();
        // The task may have begun before they were.
        self.leave_excluded();
        Ok(())
    }
}
