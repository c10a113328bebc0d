//! The order of the cutover steps and the tasks that each step starts.

use crate::check::{Check, Grade};
use crate::code::{Code, Failure};
use crate::cutover::{Act, HookKind, Move, Proven, Side};
use crate::id::{JobId, Millis};
use crate::state::cutover::{refusal, wrong};
use crate::state::{Cutover, EventKind, Job, Phase, Rejected, State, Step, TaskStage};
use crate::task::{Drain, FollowTo, TaskKind, TaskResult};

/// The goal of a drain task.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DrainTo {
    /// Wait until all changes in the old side's log are applied.
    End,
    /// Wait until all changes are applied, then fence off further replication.
    Seal,
    /// Apply nothing, and check that no write has reached the old side since.
    Look,
}

impl State {
    /// Advances the cutover past every step that is done or has nothing to do. `id` may be any job
    /// that takes part in it.
    pub(in crate::state) fn step_cutover(&mut self, id: JobId) {
        let Some(id) = self.cutover_with(id) else {
            return;
        };
        let in_vain = self.stands_in_vain(id);
        if let Some(failure) = in_vain.or_else(|| self.lacks_way_back(id)) {
            return self.undo_cutover(id, failure);
        }
        while let Some(next) = self.next_step(id) {
            let job = self.jobs.get_mut(&id).expect("the job of a cutover exists");
            if job.add_rest_of_step(self.now) {
                return;
            }
            self.begin_step(id, next);
        }
    }

    /// Returns a failure if a schema change has stopped replication during the cutover. The new
    /// side can then never catch up, so writes are unblocked without waiting for the timeout.
    fn stands_in_vain(&self, id: JobId) -> Option<Failure> {
        let cutover = self.jobs.get(&id)?.cutover.as_deref()?;
        if cutover.step.stops_writes() || cutover.step == Step::Defining {
            self.left_out(id)
        } else {
            None
        }
    }

    /// Returns a failure if `reverse = true` was set during the attempt, and either came too late
    /// or conflicts with the job's rules.
    fn lacks_way_back(&self, id: JobId) -> Option<Failure> {
        let job = self.jobs.get(&id)?;
        let cutover = job.cutover.as_deref()?;
        let is_asked = job.spec.cutover.reverse && !cutover.dry_run;
        if !is_asked || cutover.reverse.is_some() || !cutover.step.is_before_commit() {
            return None;
        }
        if cutover.step < Step::Arming {
            // The Arming step can still create the reverse job, if the mapping is invertible.
            let closed = job.one_way(cutover.to)?;
            return Some(refusal(&[closed]));
        }
        let what = "`reverse = true` was set after the cutover had started without reverse \
             replication; start the cutover again";
        Some(Failure::new(Code::CutoverAborted, what))
    }

    /// Returns whether the job's replication is on hold for a cutover, and if so advances that
    /// cutover.
    pub(in crate::state) fn waits_for_round(&mut self, id: JobId) -> bool {
        let waits = self.jobs[&id].waits;
        if waits {
            self.step_cutover(id);
        }
        waits
    }

    /// Returns the job whose running cutover involves job `id`.
    pub(in crate::state) fn cutover_with(&self, id: JobId) -> Option<JobId> {
        let job = self.jobs.get(&id)?;
        let main = job.spec.reverse.as_ref().map_or(id, |reverse| reverse.of);
        let cutover = self.jobs.get(&main)?.cutover.as_deref()?;
        let concerned = [Some(main), Some(cutover.stream), cutover.reverse];
        (!cutover.step.is_over() && concerned.contains(&Some(id))).then_some(main)
    }

    /// Returns whether writes are blocked, or about to be, for a cutover that involves this job.
    /// Such a job must not be delayed.
    pub fn is_waited_for(&self, id: JobId) -> bool {
        let main = self.cutover_with(id).and_then(|id| self.jobs.get(&id));
        let round = main.and_then(|main| main.cutover.as_deref());
        round.is_some_and(|round| round.step != Step::Checking)
    }

    fn next_step(&self, id: JobId) -> Option<Step> {
        let job = self.jobs.get(&id)?;
        let cutover = job.cutover.as_deref()?;
        // After the commit point, the cutover does not wait for the old replication job to end.
        let before = cutover.step.is_before_commit();
        let stream = self.jobs.get(&cutover.stream).filter(|_| before);
        if job.has_open_step() || stream.is_some_and(Job::has_open_step) {
            return None;
        }
        match cutover.step {
            Step::Checking if cutover.dry_run => Some(Step::Done),
            Step::Checking => Some(Step::Defining),
            Step::Defining => Some(Step::Arming),
            Step::Arming => self.is_reverse_ready(id).then_some(Step::Nearing),
            Step::Holding => Some(Step::Closing),
            Step::Closing => Some(Step::Draining),
            Step::Draining => Some(Step::Proving),
            Step::Proving => Some(Step::Sealing),
            Step::Sealing => Some(Step::Settling),
            Step::Settling if job.has_gaps() => Some(Step::Looking),
            Step::Settling | Step::Looking => Some(Step::Ready),
            Step::Opening => Some(Step::Switching),
            Step::Switching => Some(Step::Releasing),
            Step::Releasing => Some(Step::Done),
            Step::Undoing => Some(Step::Resuming),
            Step::Resuming => Some(Step::Disarming),
            Step::Disarming => Some(Step::Undone),
            // These steps end only by a command from the leader.
            Step::Nearing | Step::Ready => None,
            Step::Done | Step::Undone => None,
        }
    }

    /// Records the start of a cutover step and adds its tasks.
    pub(super) fn begin_step(&mut self, id: JobId, step: Step) {
        let now = self.now;
        let job = self.jobs.get_mut(&id).expect("the caller checked that the job exists");
        let Some(cutover) = job.cutover.as_deref_mut() else {
            return;
        };
        if cutover.step != step {
            let ms = now.since(cutover.step_since);
            cutover.took.push((cutover.step, ms));
            (cutover.step, cutover.step_since) = (step, now);
        }
        let (round, to, stream) = (cutover.round, cutover.to, cutover.stream);
        if matches!(step, Step::Done | Step::Resuming) {
            cutover.note_stood(now);
        }
        match step {
            Step::Checking => job.add_move(Act::Look),
            Step::Defining => self.begin_defining(id),
            Step::Arming => self.arm(id, stream),
            Step::Holding => job.add_hook(HookKind::Hold, to.other()),
            Step::Closing => job.add_move(Act::Close),
            Step::Draining => self.drain(stream, DrainTo::End),
            Step::Proving => self.prove(id, stream),
            Step::Sealing => self.drain(stream, DrainTo::Seal),
            Step::Settling => job.add_move(Act::Settle),
            Step::Looking => self.drain(stream, DrainTo::Look),
            Step::Opening => job.add_move(Act::Open { side: to }),
            Step::Switching => job.add_hook(HookKind::Switch, to),
            Step::Releasing => job.add_releasing(),
            Step::Undoing => job.add_undoing(),
            Step::Resuming => job.add_resuming(),
            Step::Disarming => job.add_disarming(),
            Step::Undone => self.follow_on(stream),
            Step::Nearing | Step::Ready | Step::Done => {}
        }
        self.log(Some(id), EventKind::CutoverStep { round, step });
        if step.is_over() {
            // Start any reload that was waiting for the cutover to end.
            self.begin_reload(id);
        }
    }

    /// Prepares the cutover while applications still write: installs the write blocks, creates
    /// remaining objects and sets up reverse replication.
    fn arm(&mut self, id: JobId, stream: JobId) {
        let job = self.jobs.get_mut(&id).expect("the caller checked that the job exists");
        job.add_move(Act::Arm);
        if job.phase == Phase::Following && !job.has_firing_triggers() {
            job.add_last_objects();
        }
        let reverse = job.spec.cutover.reverse;
        // Restart CDC in the mode that writes a checkpoint as soon as it is idle.
        self.end_following(stream);
        let stream = self.jobs.get_mut(&stream).expect("a cutover has a replication job");
        stream.closely = true;
        stream.add_follow(FollowTo::Open);
        if reverse {
            self.begin_reverse(id);
        }
    }

    fn drain(&mut self, stream: JobId, to: DrainTo) {
        let stream = self.jobs.get_mut(&stream).expect("a cutover has a replication job");
        let from = stream.secured.clone().expect("a replicating job has a start position");
        stream.add_task(TaskKind::Drain(Box::new(Drain {
            from,
            seal: to == DrainTo::Seal,
            look: to == DrainTo::Look,
        })));
    }

    /// Stops replication once the new side has all changes and is fenced against further ones.
    pub(in crate::state) fn sealed(&mut self, stream: JobId) {
        self.end_following(stream);
        let job = self.jobs.get_mut(&stream).expect("the caller checked that the job exists");
        (job.waits, job.closely) = (true, false);
    }

    /// Restarts replication and returns to the Draining step after the fencing task's worker was
    /// lost. It may already have fenced the CDC task, which could then never reach the log's
    /// current end.
    pub(in crate::state) fn drain_anew(&mut self, stream: JobId) -> bool {
        let Some(id) = self.cutover_with(stream) else {
            return false;
        };
        self.end_following(stream);
        let job = self.jobs.get_mut(&stream).expect("the caller checked that the job exists");
        job.drop_steps();
        job.add_follow(FollowTo::Open);
        self.begin_step(id, Step::Draining);
        true
    }

    fn prove(&mut self, id: JobId, stream: JobId) {
        let job = self.jobs.get_mut(&id).expect("the caller checked that the job exists");
        if job.phase == Phase::Following && job.has_firing_triggers() {
            job.add_last_objects();
        }
        let were_compared = job.spec.cutover.max_proof_age_ms.is_some();
        let stream = self.jobs.get_mut(&stream).expect("a cutover has a replication job");
        if stream.spec.large_objects {
            stream.add_task(TaskKind::LargeObjects { last: true });
        }
        stream.add_last_proofs(were_compared);
    }
}

impl Cutover {
    /// Records the write downtime, when writers resume.
    fn note_stood(&mut self, now: Millis) {
        if let Some(stopped) = self.stopped_at {
            self.stood_ms.get_or_insert(now.since(stopped));
        }
    }
}

impl Job {
    /// Adds the current step's follow-up tasks after its earlier ones have finished. Returns false
    /// if there are none.
    fn add_rest_of_step(&mut self, now: Millis) -> bool {
        match self.cutover.as_deref_mut() {
            Some(cutover) if cutover.step == Step::Defining => self.add_definitions(),
            Some(cutover) if cutover.step == Step::Releasing => {
                cutover.note_stood(now);
                self.add_once_more()
            }
            _ => false,
        }
    }

    /// Applies the result of a cutover task. `Ok(Err(_))` means that the attempt must be aborted.
    pub(in crate::state) fn take_step(
        &mut self,
        step: &Move,
        result: TaskResult,
    ) -> Result<Result<(), Failure>, Rejected> {
        let round = self.cutover.as_deref_mut();
        let Some(cutover) = round.filter(|cutover| cutover.round == step.round) else {
            return Err(wrong("that cutover attempt has already ended"));
        };
        match (&step.act, result) {
            (Act::Look, TaskResult::Checked(found)) => {
                cutover.found.extend(found);
                let failed = |check: &Check| check.grade == Grade::Failed;
                if !cutover.dry_run && cutover.found.iter().any(failed) {
                    return Ok(Err(refusal(&cutover.found)));
                }
            }
            (Act::Settle, TaskResult::Placed(place)) => cutover.settled = Some(place),
            (
                Act::Arm
                | Act::Close
                | Act::Hook { .. }
                | Act::Open { .. }
                | Act::Disarm { .. }
                | Act::Lift { .. }
                | Act::TakeBack,
                TaskResult::Done,
            ) => {}
            (act, result) => {
                let what = format!("unexpected result {result:?} for cutover action {}", act.name());
                return Err(wrong(what));
            }
        }
        Ok(Ok(()))
    }

    pub(super) fn add_move(&mut self, act: Act) {
        let Some(cutover) = self.cutover.as_deref() else {
            return;
        };
        let (round, to, dry_run) = (cutover.round, cutover.to, cutover.dry_run);
        let dropped = cutover.dropped.clone();
        let held = act == Act::Close && self.has_held();
        self.add_task(TaskKind::Cutover(Box::new(Move {
            round,
            to,
            act,
            dry_run,
            held,
            proven: Proven::Never,
            is_first: self.phase == Phase::Following,
            dropped,
        })));
    }

    /// Returns whether clients may have been paused in this attempt. It checks the tasks, because
    /// the options may have changed since.
    pub(super) fn has_held(&self) -> bool {
        let round = self.cutover.as_deref().map(|cutover| cutover.round);
        self.tasks.iter().any(|task| match &task.kind {
            TaskKind::Cutover(step) => {
                let hook = matches!(
                    step.act,
                    Act::Hook {
                        hook: HookKind::Hold,
                        ..
                    }
                );
                hook && Some(step.round) == round
            }
            _ => false,
        })
    }

    /// Adds a task that calls the hook, if it is configured.
    pub(super) fn add_hook(&mut self, hook: HookKind, authority: Side) {
        if self.spec.cutover.hook(hook).is_some() {
            self.add_move(Act::Hook { hook, authority });
        }
    }

    /// Returns whether a task runs in the background, so that no cutover step waits for it.
    pub(super) fn is_beside(&self, kind: &TaskKind) -> bool {
        match kind {
            TaskKind::Follow { .. } => kind.is_endless(),
            TaskKind::Release => true,
            // Blocks writes on a side that was unreachable during an emergency failback.
            TaskKind::Cutover(step) => step.act == Act::Close && step.to == self.authority,
            _ => false,
        }
    }

    /// Returns whether any task that the current cutover step waits for is unfinished.
    fn has_open_step(&self) -> bool {
        let mut open = self.index.tasks.iter();
        open.any(|no| !self.is_beside(&self.tasks[no.0 as usize].kind))
    }

    /// Drops all unfinished tasks except background tasks.
    pub(super) fn drop_steps(&mut self) {
        for no in self.index.tasks.iter().collect::<Vec<_>>() {
            if !self.is_beside(&self.tasks[no.0 as usize].kind) {
                self.restage_task(no, TaskStage::Dropped);
            }
        }
    }
}
