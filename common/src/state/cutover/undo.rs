//! The way out of a round before its commit point, and what a job that was cut over leaves.

use crate::code::{Code, Failure};
use crate::cutover::{Act, HookKind, Side, definitions};
use crate::epoch::Epoch;
use crate::id::{JobId, Millis, TaskNo};
use crate::limits::FOLLOW_ATTEMPTS_MAX;
use crate::plan::Plan;
use crate::state::cutover::by_hand::LET_GO_ON;
use crate::state::cutover::wrong;
use crate::state::{
    Applied, Ending, EventKind, Job, Phase, Rejected, State, Step, Task, TaskStage,
};
use crate::task::{FollowTo, TaskKind};

impl State {
    /// The user's word, or the leader's: the time is over.
    pub(in crate::state) fn abort_cutover(
        &mut self,
        id: JobId,
        round: Option<u32>,
        failure: Failure,
    ) -> Result<Applied, Rejected> {
        let job = self.job_mut(id)?;
        let active = { job.cutover.as_deref() }.filter(|cutover| !cutover.step.is_over());
        let Some(cutover) = active else {
            return Err(wrong("no cutover of the job is in progress"));
        };
        if round.is_some_and(|round| round != cutover.round) {
            return Err(wrong("that cutover attempt has already ended"));
        }
        match cutover.step {
            step if step.is_before_commit() => self.undo_cutover(id, failure),
            Step::Undoing | Step::Resuming | Step::Disarming if round.is_none() => {
                self.leave_behind(id);
            }
            Step::Undoing | Step::Resuming | Step::Disarming => {}
            _ => {
                let what = format!(
                    "the cutover is past its commit point and the {} is the active side; use \
                     `sterna reverse` to fail back",
                    job.authority
                );
                return Err(wrong(what));
            }
        }
        Ok(Applied::Done)
    }

    /// The user's word once more: an end that hasn't answered for minutes may be gone for good, and its job
    /// goes on without it. What may be left there is said.
    fn leave_behind(&mut self, id: JobId) {
        let job = self.jobs.get_mut(&id).expect("the caller checked that the job exists");
        let mut left = Vec::new();
        for no in job.index.tasks.iter().collect::<Vec<_>>() {
            let task = &job.tasks[no.0 as usize];
            let (TaskKind::Cutover(step), Some(why)) = (&task.kind, &task.last_failure) else {
                continue;
            };
            if task.attempts < FOLLOW_ATTEMPTS_MAX {
                // It may work yet.
                continue;
            }
            left.push(match &step.act {
                Act::Open { side } | Act::Disarm { side } => left_there(*side, &why.what),
                Act::TakeBack => format!(
                    "triggers and events copied from the source may still exist on the target \
                     and would act on replicated changes; drop them manually ({})",
                    why.what
                ),
                act => format!("the cutover action {} was abandoned ({})", act.name(), why.what),
            });
            job.restage_task(no, TaskStage::Dropped);
        }
        if left.is_empty() {
            return;
        }
        if let Some(cutover) = job.cutover.as_deref_mut()
            && let Some(failure) = &mut cutover.failure
        {
            failure.what = format!("{}; {}", failure.what, left.join("; "));
        }
        self.step_cutover(id);
    }

    /// Everything becomes as it was: the old side takes writes, and is followed.
    pub(super) fn undo_cutover(&mut self, id: JobId, mut failure: Failure) {
        let job = self.jobs.get_mut(&id).expect("the caller checked that the job exists");
        let mut once_more = job.left_at_work();
        // Nobody follows until that is gone.
        let acts_at_target = job.has_made_what_acts();
        once_more.extend(acts_at_target.then_some((Act::TakeBack, Millis(0))));
        job.drop_steps();
        // What was made for a round that didn't come about is made, and refreshed, again.
        if job.phase == Phase::Following {
            job.drop_objects();
        }
        let Some(cutover) = job.cutover.as_deref_mut() else {
            return;
        };
        let (round, stream, reverse) = (cutover.round, cutover.stream, cutover.reverse.take());
        let next = match (cutover.step, cutover.stopped_at) {
            (Step::Checking | Step::Defining, _) => Step::Undone,
            (_, Some(_)) => Step::Undoing,
            _ => Step::Disarming,
        };
        if failure.code.exit() != Code::CutoverAborted.exit() {
            failure.what = format!("{}: {}", failure.code.title(), failure.what);
            failure.code = Code::CutoverAborted;
        }
        if cutover.stopped_by_hand {
            failure = failure.fix(LET_GO_ON);
        }
        cutover.failure = Some(failure.clone());
        cutover.once_more = once_more;
        self.log(Some(id), EventKind::CutoverUndone { round, failure });
        self.begin_step(id, next);
        if let Some(reverse) = reverse {
            self.end(reverse, Ending::Cancelled);
        }
        // Whoever sealed the new side has the fence of following, and perhaps nobody knows of it: only a new
        // task can follow there.
        if next == Step::Undoing || acts_at_target {
            self.end_following(stream);
        }
        let fed = self.jobs.get_mut(&stream).expect("a cutover has a replication job");
        if stream != id {
            fed.drop_steps();
        }
        if acts_at_target {
            fed.waits = true;
        } else {
            self.follow_on(stream);
        }
        self.step_cutover(id);
    }

    /// The stream of a round that is given up goes on as before it.
    pub(super) fn follow_on(&mut self, stream: JobId) {
        let Some(stream) = self.jobs.get_mut(&stream) else {
            return;
        };
        (stream.waits, stream.closely) = (false, false);
        let follows = stream.phase == Phase::Following && stream.ending.is_none();
        if follows && !stream.has_open_follow() {
            stream.add_follow(FollowTo::Open);
        }
    }

    /// Whether a failure that would stop a job is the business of its round: before the commit point the
    /// round is undone, after it everything is tried again.
    pub(in crate::state) fn takes_failure(&mut self, id: JobId, failure: &Failure) -> bool {
        let Some(main) = self.cutover_with(id) else {
            return self.jobs.get(&id).is_some_and(Job::only_goes_on);
        };
        let cutover = self.jobs[&main].cutover.as_deref();
        let Some(step) = cutover.map(|cutover| cutover.step) else {
            return false;
        };
        if step.is_before_commit() {
            self.undo_cutover(main, failure.clone());
            return true;
        }
        // A reverse stream that fails closes the way back, and nothing else.
        id == main
    }
}

/// Of a server that may be gone: only its administrator can do something about its gate.
fn left_there(side: Side, why: &str) -> String {
    format!(
        "the write block on the {side} could not be changed and may or may not be active; \
         docs/guides/cutover-failback.md explains how to remove it manually ({why})"
    )
}

impl Job {
    /// Applications write at its target, or did: it is ended by its user alone.
    fn only_goes_on(&self) -> bool {
        self.phase == Phase::CutOver && self.ending.is_none()
    }

    fn has_open_follow(&self) -> bool {
        let mut open = self.index.tasks.iter();
        open.any(|no| matches!(self.tasks[no.0 as usize].kind, TaskKind::Follow { .. }))
    }

    /// Triggers or events of the source may be at the target, by this round.
    fn has_made_what_acts(&self) -> bool {
        let is_begun = |task: &Task| task.kind == TaskKind::Objects && task.epoch > Epoch(0);
        let acts = |plan: &Plan| definitions::acting(plan).next().is_some();
        self.phase == Phase::Following
            && self.plan.as_deref().is_some_and(acts)
            && self.live_tasks().any(is_begun)
    }

    fn drop_objects(&mut self) {
        for task in &mut self.tasks {
            if task.kind.makes_objects() && task.stage == TaskStage::Done {
                task.stage = TaskStage::Dropped;
            }
        }
    }

    pub(super) fn add_undoing(&mut self) {
        let side = self.authority;
        self.add_move(Act::Open { side });
    }

    pub(super) fn add_resuming(&mut self) {
        if self.has_held() {
            self.add_hook(HookKind::Release, self.authority);
        }
    }

    pub(super) fn add_releasing(&mut self) {
        self.add_hook(HookKind::Release, self.authority);
        let mut once_more = self.left_at_work();
        // Whoever stops writers at the old side late does no harm.
        once_more.retain(|(act, _)| matches!(act, Act::Hook { .. }));
        if let Some(cutover) = self.cutover.as_deref_mut() {
            cutover.once_more = once_more;
        }
    }

    /// After a first cutover that came to nothing neither side is guarded; later both stay so.
    pub(super) fn add_disarming(&mut self) {
        if self.phase == Phase::Following {
            self.add_move(Act::Disarm { side: Side::Source });
            self.add_move(Act::Disarm { side: Side::Target });
        }
        self.add_once_more();
    }

    /// False if the round has left nothing for its end.
    pub(super) fn add_once_more(&mut self) -> bool {
        let round = self.cutover.as_deref_mut();
        let once_more = round.map(|cutover| std::mem::take(&mut cutover.once_more));
        let before = self.tasks.len();
        for (act, not_before) in once_more.unwrap_or_default() {
            let no = TaskNo(self.tasks.len() as u32);
            self.add_move(act);
            self.restage_task(no, TaskStage::Waiting { not_before });
        }
        self.tasks.len() > before
    }

    /// A worker that is lost leaves a program of the user's behind, which may stop writers, or hold clients, when
    /// they were let go on, or lead them over in the next round. When the program's time is over they are let go on once
    /// more, and no round begins before.
    fn left_at_work(&self) -> Vec<(Act, Millis)> {
        let (round, authority) = (self.cutover.as_deref(), self.authority);
        let mut once_more = Vec::new();
        for task in &self.tasks {
            let TaskKind::Cutover(step) = &task.kind else {
                continue;
            };
            // Whoever has it now hears of its end.
            let is_heard = matches!(task.stage, TaskStage::Leased { .. } | TaskStage::Done);
            let answers = u32::from(task.attempts) + u32::from(is_heard);
            if round.is_none_or(|round| round.round != step.round) || task.epoch.0 <= answers {
                continue;
            }
            let (hook, act) = match &step.act {
                Act::Close if step.to == Side::Target => {
                    (HookKind::Close, Act::Open { side: authority })
                }
                Act::Hook {
                    hook: lost @ (HookKind::Hold | HookKind::Switch),
                    ..
                } => {
                    let hook = HookKind::Release;
                    (*lost, Act::Hook { hook, authority })
                }
                _ => continue,
            };
            if let Some(hook) = self.spec.cutover.hook(hook) {
                once_more.push((act, task.assigned_at.plus(hook.timeout_ms)));
            }
        }
        once_more
    }

    /// The user's word to complete once more: a side that hasn't answered for minutes may be gone for good,
    /// and the job ends without it. What is left there is said.
    pub(super) fn leave_gates(&mut self) {
        for no in self.index.tasks.iter().collect::<Vec<_>>() {
            let task = &self.tasks[no.0 as usize];
            let TaskKind::Cutover(step) = &task.kind else {
                continue;
            };
            let (Act::Disarm { side } | Act::Lift { side }) = &step.act else {
                continue;
            };
            if task.attempts < FOLLOW_ATTEMPTS_MAX {
                // It may work yet.
                continue;
            }
            let why = task.last_failure.as_ref();
            let why = why.map_or("its worker was lost", |why| why.what.as_str());
            let left = left_there(*side, why);
            self.left.push(left);
            self.restage_task(no, TaskStage::Dropped);
        }
    }

    /// What a job that was cut over removes at its end.
    pub(super) fn let_go(&mut self, lift: bool) {
        // The end of the job lets go of the source once more, and fails by name if that is gone: here it would
        // be tried for ever.
        for no in self.index.tasks.iter().collect::<Vec<_>>() {
            let task = &self.tasks[no.0 as usize];
            if !self.is_beside(&task.kind) {
                continue;
            }
            if !lift && matches!(task.kind, TaskKind::Cutover(_)) {
                // Of a side that is gone: nobody closes it any more, should it come back.
                let why = task.last_failure.as_ref();
                let why = why.map_or("the server was unreachable", |why| why.what.as_str());
                let left = left_there(self.authority.other(), why);
                self.left.push(left);
            }
            self.restage_task(no, TaskStage::Dropped);
        }
        let side = self.authority;
        self.add_move(Act::Disarm { side });
        if lift {
            let side = side.other();
            self.add_move(Act::Lift { side });
        }
    }
}
