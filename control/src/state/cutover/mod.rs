//! The cutover and failback state machine. An attempt moves the active side from one database to
//! the other, in steps that are each logged before they run.
//!
//! - Before the commit point (`Command::SwitchAuthority`), any failure, abort request or timeout
//!   leads to [`CutoverStep::Undoing`]: the old side accepts writes again and paused clients
//!   resume. Rollback tasks are retried until they succeed.
//! - After the commit point, the attempt only moves forward, and every task is retried until it
//!   succeeds.
//! - Exactly one job replicates to the inactive side: first the original job, then a separate job
//!   per attempt. Each starts at a position read while both sides were blocked, so it never replays
//!   another job's writes.

pub(super) mod attempt;
mod emergency_failback;
mod lockstep;
mod manual_write_block;
mod reverse_replication;
mod rollback_and_cleanup;
pub(super) mod state;
mod step_transitions;
mod sync_schema;
mod verification;
mod worker_affinity;

use self::attempt::SwitchProgress;
use super::{
    Applied, Cutover, CutoverAttempt, CutoverStep, EventKind, Intent, Job, Kind, Phase, Rejected,
    State, SwitchRequest,
};
use crate::state::Stage;
use common::base::error_code::{Code, Failure};
use common::base::id::JobId;
use common::base::limits::{LATE_WRITE_CHECK_VALID_MS, SWITCHING_MEMBERS_MIN};
use common::cutover::refusal::cutover_refusal;
use common::cutover::{Side, reverse_replication_plan};
use common::plan::preflight_result::{Check, CheckOutcome};
use common::spec::job::FollowMode;

const UNREPLICATED_TABLES: &str =
    "some tables are not being replicated; `sterna status` lists them";

impl State {
    pub(super) fn start_switch(&mut self, request: SwitchRequest) -> Result<Applied, Rejected> {
        let progress = SwitchProgress {
            without_reverse: request.without_reverse,
            ..SwitchProgress::default()
        };
        self.start_cutover(request.job, request.to, request.dry_run, progress)
    }

    /// Starts the attempt of one job. It replaces an attempt that is still in progress.
    fn start_attempt(
        &mut self,
        id: JobId,
        round: u32,
        to: Side,
        dry_run: bool,
        switch: SwitchProgress,
    ) -> Result<Applied, Rejected> {
        let job = self.job_mut(id)?;
        let before = job.attempt();
        let replaces_attempt = job.is_cutting_over();
        // During a dry run, the last real attempt stays visible in the status.
        let last = match before {
            Some(before) if before.dry_run => before.last.clone(),
            before => before.map(|before| Box::new(before.clone())),
        };
        job.check_cutover_allowed(to)?;
        let stream = self.replication_job_for_cutover(id)?;
        self.share_verified_tables(id, stream);
        let mut attempt = CutoverAttempt {
            dry_run,
            last: last.filter(|_| dry_run),
            switch: SwitchProgress {
                mirrored: self.jobs[&stream].spec.reverses_ddl(),
                ..switch
            },
            ..CutoverAttempt::new(round, to, stream, self.now)
        };
        let irreversible = self.jobs[&id].irreversibility_check(&attempt);
        attempt.found = [self.proof(id)].into_iter().chain(irreversible).collect();
        if let Some(plan) = &self.jobs[&stream].plan {
            let tables = self.jobs[&stream].final_sync_tables();
            let check = plan.check_final_sync(&self.jobs[&id].spec, &tables);
            attempt.found.extend(check);
        }
        let is_failed = |check: &Check| check.grade == CheckOutcome::Failed;
        if !dry_run && attempt.found.iter().any(is_failed) {
            let refusal = with_failback_remedy(cutover_refusal(&attempt.found), to);
            return Err(Rejected::Refused(refusal));
        }
        self.adopt_mirrored_tables(id);
        self.existing_job(stream).cdc.alterations.is_late = false;
        let job = self.job_mut(id)?;
        if replaces_attempt {
            job.hand_over_attempt(&mut attempt);
        }
        if !dry_run {
            job.drop_waiting_trigger_removal();
        }
        attempt.dropped = job.tables.skipped().collect();
        job.expire_server_pins();
        if let Some(cutover) = job.kind.cutover_mut() {
            cutover.attempt = Some(attempt);
        }
        self.log(Some(id), EventKind::CutoverAsked { round, to, dry_run });
        self.begin_step(id, CutoverStep::Checking);
        Ok(Applied::Done)
    }

    /// Returns the job that replicates to the inactive side, or rejects the cutover if that job does
    /// not replicate every table.
    fn replication_job_for_cutover(&self, id: JobId) -> Result<JobId, Rejected> {
        let stream = self.stream_of(id).map_or(id, |(stream, _)| stream);
        if self.reload_of(stream).is_some() {
            return Err(wrong_state(
                "tables of the job are being reloaded; wait for the reload to finish",
            ));
        }
        let job = &self.jobs[&self.running_replication_job(id)?];
        if let Some(unfit) = job.describe_unfit_tables().next() {
            return Err(wrong_state(unfit));
        }
        if job.syncs.is_running() {
            let tables = self
                .describe_unsynced_tables(stream)
                .map_or(String::new(), |tables| format!("; {tables}"));
            return Err(wrong_state(format!(
                "a table sync or resync is in progress; wait for it to finish{tables}"
            )));
        }
        if job.awaits_source() {
            return Err(wrong_state(
                "a source failover is in progress; wait for it to finish",
            ));
        }
        // Reverse replication with fixed tables reports the others in `tables-left-behind`.
        let must_be_in_sync = stream == id
            || job.spec.reverses_ddl()
            || job.needs_sync()
            || job.tables.unverified().next().is_some();
        if must_be_in_sync && let Some(tables) = self.describe_unsynced_tables(stream) {
            let what = format!("{UNREPLICATED_TABLES}; {tables}");
            let mut failure = Failure::new(Code::WrongState, what);
            failure.add_remedies(job.unsynced_table_remedies(&self.unsynced_tables(stream)));
            return Err(Rejected::Refused(failure));
        }
        Ok(stream)
    }

    /// Starts the write downtime by pausing clients and blocking writes, once the new side has
    /// caught up.
    pub(super) fn stop_writes(&mut self, id: JobId, round: u32) -> Result<Applied, Rejected> {
        let now = self.now;
        let members = self.members_at(id, round, CutoverStep::Nearing)?;
        if self.roll_back_if_changed(&members) {
            return Ok(Applied::Done);
        }
        for member in members {
            self.cutover_at(member, round, CutoverStep::Nearing)?
                .stopped_at = Some(now);
            self.begin_step(member, CutoverStep::Holding);
        }
        self.advance_cutover(id);
        Ok(Applied::Done)
    }

    /// Makes the new side the active side of the job and of all other members of its group. This is
    /// **the commit point** of a cutover attempt.
    pub(super) fn switch_active_side(
        &mut self,
        id: JobId,
        round: u32,
    ) -> Result<Applied, Rejected> {
        let now = self.now;
        let members = self.members_at(id, round, CutoverStep::Ready)?;
        let stopped_at = self.cutover_at(id, round, CutoverStep::Ready)?.stopped_at;
        let downtime_ms = stopped_at.map_or(0, |at| now.since(at));
        if self.roll_back_if_changed(&members) {
            return Ok(Applied::Done);
        }
        if downtime_ms > self.jobs[&id].spec.cutover.max_write_stop_ms {
            self.roll_back_members(id, &downtime_exceeded(downtime_ms));
            return Ok(Applied::Done);
        }
        // The members of a group may have to take turns in scanning their logs.
        let valid_ms =
            LATE_WRITE_CHECK_VALID_MS * members.len().div_ceil(SWITCHING_MEMBERS_MIN) as u64;
        let outdated = Vec::from_iter(members.iter().copied().filter(|member| {
            let job = &self.jobs[member];
            job.needs_late_write_check()
                && job
                    .attempt()
                    .is_some_and(|attempt| now.since(attempt.step_since) > valid_ms)
        }));
        if outdated.is_empty() {
            for member in members {
                self.commit_attempt(member);
            }
        }
        for member in outdated {
            self.begin_step(member, CutoverStep::Looking);
        }
        Ok(Applied::Done)
    }

    /// Returns the jobs that switch together, or rejects the command unless all are at this step.
    fn members_at(
        &mut self,
        id: JobId,
        round: u32,
        step: CutoverStep,
    ) -> Result<Vec<JobId>, Rejected> {
        let members = self.members_with(id);
        for member in &members {
            self.cutover_at(*member, round, step)?;
        }
        Ok(members)
    }

    /// Rolls the cutover back, and returns true, if the tables of any member have changed.
    fn roll_back_if_changed(&mut self, members: &[JobId]) -> bool {
        for id in members {
            if let Some(failure) = self.schema_change_during_cutover(*id) {
                self.roll_back_cutover(*id, failure);
                return true;
            }
        }
        false
    }

    fn commit_attempt(&mut self, id: JobId) {
        let job = self.existing_job(id);
        let Some(attempt) = job.kind.cutover_mut().and_then(Cutover::commit) else {
            return;
        };
        let (round, to, settled) = (attempt.round, attempt.to, attempt.settled.clone());
        let (stream, reverse) = (attempt.stream, attempt.reverse);
        self.log(
            Some(id),
            EventKind::AuthorityChanged {
                round,
                authority: to,
            },
        );
        if self.jobs[&id].phase() != Phase::CutOver {
            self.enter_stage(id, Stage::CutOver);
        }
        self.begin_step(id, CutoverStep::Opening);
        self.switch_replication_direction(id, stream, reverse, settled);
    }

    /// Returns a failure if tables were created, dropped or altered since the attempt began,
    /// because neither the new side nor reverse replication covers them.
    fn schema_change_during_cutover(&self, id: JobId) -> Option<Failure> {
        let is_same = self.has_same_tables(id)?;
        let what = "tables were created, dropped, altered or found stale since the cutover began; \
             `sterna status` lists those that the job has not yet synced or reloaded";
        (!is_same).then(|| Failure::new(Code::CutoverAborted, what))
    }

    /// Returns the job's cutover if it is at this attempt and step, and otherwise rejects the
    /// command.
    fn cutover_at(
        &mut self,
        id: JobId,
        round: u32,
        step: CutoverStep,
    ) -> Result<&mut CutoverAttempt, Rejected> {
        let cutover = self.job_mut(id)?.kind.attempt_mut();
        cutover
            .filter(|cutover| cutover.round == round && cutover.step == step)
            .ok_or_else(|| wrong_state("the cutover is no longer at that step"))
    }

    /// Completes a job after a cutover and removes its objects from both sides. The inactive side
    /// stays write-blocked unless `lift` is set.
    pub(super) fn complete_after_cutover(
        &mut self,
        id: JobId,
        lift: bool,
    ) -> Result<Applied, Rejected> {
        let has_stopped = self
            .stream_of(id)
            .is_some_and(|(_, stream)| stream.failure().is_some());
        let has_altered = self.stream_of(id).is_some_and(|(_, stream)| {
            let counts = &stream.cdc.alterations.counts;
            counts.altered + counts.added > 0
        });
        let job = self.job_mut(id)?;
        if job.is_cutting_over() {
            return Err(wrong_state("a cutover of the job is in progress"));
        }
        if job.cdc.is_completing {
            job.abandon_write_blocks();
            self.advance(id);
            return Ok(Applied::Done);
        }
        job.cdc.is_completing = true;
        // The target lacks the source's later writes, whatever the last switch has verified.
        if has_stopped && job.active_side().is_source() {
            for totals in job.totals.iter_mut() {
                totals.verified = false;
            }
        }
        // After a failback, no write stop follows in which these tables could be synced.
        if job.active_side().is_source() {
            for table in job.final_sync_tables() {
                job.totals[table.0 as usize].verified = false;
            }
        }
        if lift && has_altered {
            // Lifting the write block advances the counters, whose tables may be new or renamed.
            self.adopt_mirrored_tables(id);
        }
        self.existing_job(id).add_cutover_cleanup(lift);
        self.log(Some(id), EventKind::CompletionAsked);
        Ok(Applied::Done)
    }

    /// Rejects pause, resume and cancel requests that conflict with a cutover or target a reverse
    /// replication job.
    pub(super) fn check_intent_allowed(&self, id: JobId, intent: Intent) -> Result<(), Rejected> {
        let Some(job) = self.jobs.get(&id) else {
            return Ok(());
        };
        let name = job.command_name();
        if let Some(reverse) = job.spec.reverse() {
            let over = |main: &Job| main.is_finished();
            if intent == Intent::Cancel && self.jobs.get(&reverse.of).is_none_or(over) {
                // Allow a retry of the cleanup, since a leftover replication slot retains WAL.
                return Ok(());
            }
            return Err(wrong_state(
                "this job performs reverse replication for another job and ends with that job",
            ));
        }
        if job.is_cutting_over() && intent != Intent::Run {
            let what = format!(
                "a cutover is in progress; to abort it, run `sterna cutover abort -j {name}`"
            );
            return Err(wrong_state(what));
        }
        if job.phase() == Phase::CutOver && intent == Intent::Cancel {
            let what = format!(
                "the job was cut over and applications write to the {}; to end it, run \
                 `sterna complete -j {name}`",
                job.active_side()
            );
            return Err(wrong_state(what));
        }
        Ok(())
    }
}

impl Job {
    /// Returns whether a cutover attempt is in progress.
    pub fn is_cutting_over(&self) -> bool {
        let cutover = self.attempt();
        cutover.is_some_and(|cutover| !cutover.step.is_over())
    }

    /// Returns whether this attempt's write block can be bypassed, so that the change log must be
    /// checked for late writes.
    fn needs_late_write_check(&self) -> bool {
        let cutover = self.attempt();
        let to_target = cutover.is_some_and(|cutover| cutover.to == Side::Target);
        to_target && !self.spec.cutover.stop.is_triggers()
    }

    /// Returns whether the attempt must set up reverse replication.
    fn needs_reverse(&self, attempt: &CutoverAttempt) -> bool {
        self.spec.cutover.reverse && !attempt.switch.without_reverse
    }

    fn check_cutover_allowed(&self, to: Side) -> Result<(), Rejected> {
        let Some(plan) = &self.plan else {
            return Err(wrong_state(format!("the job is {}", self.phase())));
        };
        if matches!(self.kind, Kind::Reload | Kind::Reverse) {
            return Err(wrong_state(
                "this is an internal reload or reverse replication job; cut over its parent \
                 job instead",
            ));
        }
        if self.kind.cutover().is_none() {
            return Err(wrong_state(
                "only a migration into a database can be cut over",
            ));
        }
        if plan.follow != FollowMode::Live {
            return Err(wrong_state(
                "a cutover requires a job that replicates continuously (--follow)",
            ));
        }
        if !matches!(self.phase(), Phase::Following | Phase::CutOver)
            || self.ending().is_some()
            || self.cdc.is_completing
        {
            let what = format!(
                "a cutover requires running replication, but the job is not replicating or is \
                 ending (phase: {})",
                self.phase()
            );
            return Err(wrong_state(what));
        }
        if self.intent != Intent::Run {
            return Err(wrong_state("the job is paused"));
        }
        if self.active_side() == to {
            return Err(wrong_state(format!("the {to} is already the active side")));
        }
        if self.phase() == Phase::CutOver && !self.tables.are_all_replicated() {
            return Err(wrong_state(UNREPLICATED_TABLES));
        }
        Ok(())
    }

    /// Returns a failed check if reverse replication is requested but the job's rules or casts
    /// cannot be inverted.
    pub(super) fn irreversibility_check(&self, attempt: &CutoverAttempt) -> Option<Check> {
        let requested = self.needs_reverse(attempt) && attempt.to == Side::Target;
        { self.plan.as_deref() }
            .filter(|_| requested)
            .and_then(|plan| reverse_replication_plan::check_reversibility(&self.spec, plan))
    }
}

/// Gives a failed switch to the source its own remedy, because that of its code names `cutover`.
pub fn with_failback_remedy(failure: Failure, to: Side) -> Failure {
    match failure.code {
        _ if to == Side::Target || !failure.fixes.is_empty() => failure,
        Code::CutoverRefused => failure
            .fix("fix the reported problems, then check again with `sterna reverse --dry-run`"),
        Code::CutoverAborted => {
            failure.fix("fix the reported cause, then run `sterna reverse` again")
        }
        _ => failure,
    }
}

/// Builds the failure for a cutover that exceeded its write downtime limit.
pub fn downtime_exceeded(downtime_ms: u64) -> Failure {
    let what = format!(
        "writes were blocked for {}.{} s, which exceeds max_write_stop",
        downtime_ms / 1_000,
        downtime_ms % 1_000 / 100
    );
    Failure::new(Code::CutoverAborted, what)
}

fn already_in_progress(active: &CutoverAttempt, dry_run: bool) -> Rejected {
    if dry_run || active.step != CutoverStep::Opening {
        return wrong_state("another cutover of the job is in progress");
    }
    let to = active.to;
    wrong_state(format!(
        "a cutover is past its commit point and is enabling writes on the {to}; if that has \
         not succeeded in 30 seconds, run the same command again to continue without the {to}"
    ))
}

fn wrong_state(what: impl Into<String>) -> Rejected {
    Rejected::WrongState(what.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_failback_advises_reverse() {
        for failure in [downtime_exceeded(1), cutover_refusal(&[])] {
            assert_eq!(with_failback_remedy(failure.clone(), Side::Target), failure);
            assert!(
                with_failback_remedy(failure, Side::Source).fixes[0].contains("sterna reverse")
            );
        }
    }
}
