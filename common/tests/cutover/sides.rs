//! Models of the source and target databases (write blocks, change logs and fences) and the effects
//! of CDC and cutover tasks on them.

use std::collections::{BTreeMap, BTreeSet};

use common::change::{Mark, Secured};
use common::code::{Code, ErrorClass, Failure};
use common::cutover::{Act, HookKind, Side, Stop};
use common::id::JobUid;
use common::state::Command;
use common::task::{Drain, TaskResult};

use crate::model::{JOB, position};
use crate::world::{Bug, Said, World};

#[derive(Clone, Copy, Debug)]
pub struct Gate {
    pub closed: bool,
    pub turn: u64,
}

#[derive(Debug, Default)]
pub struct Database {
    pub gate: Option<Gate>,
    pub rows: BTreeSet<u64>,
    /// Row ids in commit order, whether written by applications or by replication. 0 is an entry
    /// that is not a row change.
    pub log: Vec<u64>,
    /// Highest fencing token of each replication stream, keyed by the stream's job.
    pub fences: BTreeMap<JobUid, u64>,
    pub marks: BTreeMap<JobUid, u64>,
    pub away: bool,
}

impl Database {
    pub fn takes_writes(&self) -> bool {
        !self.away && !self.gate.is_some_and(|gate| gate.closed)
    }
}

impl World {
    pub fn follow(
        &mut self,
        uid: &JobUid,
        (from, to): (Side, Side),
        turn: u64,
        p0: &Secured,
    ) -> Result<Mark, (ErrorClass, Failure)> {
        let bug = self.bug;
        let source = self.at(from).log.clone();
        let target = self.at(to);
        let fence = target.fences.entry(uid.clone()).or_default();
        if *fence > turn && bug != Bug::NoSeal {
            let failure = Failure::new(Code::Internal, "fenced");
            return Err((ErrorClass::Fenced, failure));
        }
        *fence = turn.max(*fence);
        let mark = target
            .marks
            .entry(uid.clone())
            .or_insert(p0.position.order.1);
        let mut twice = None;
        for row in source.iter().skip(*mark as usize).filter(|row| **row > 0) {
            twice = twice.or((!target.rows.insert(*row)).then_some(*row));
            target.log.push(*row);
        }
        *mark = source.len() as u64;
        let mark = Mark {
            position: position(*mark),
            ..Mark::default()
        };
        if let Some(row) = twice {
            self.wrong
                .push(format!("exactly_once: row {row} was applied to the {to} twice"));
        }
        Ok(mark)
    }

    pub fn drain(
        &mut self,
        uid: &JobUid,
        (from, to): (Side, Side),
        turn: u64,
        drain: &Drain,
    ) -> Option<Said> {
        let end = self.at(from).log.len() as u64;
        let target = self.at(to);
        let mark = *target
            .marks
            .get(uid)
            .unwrap_or(&drain.from.position.order.1);
        if drain.look {
            return Some(self.look_for_late(from, mark));
        }
        if mark < end {
            return None;
        }
        if drain.seal {
            let fence = target.fences.entry(uid.clone()).or_default();
            *fence = turn.max(*fence);
        }
        Some(Ok(TaskResult::Followed(Box::new(Mark {
            position: position(mark),
            ..Mark::default()
        }))))
    }

    pub fn step(&mut self, new: Side, act: &Act, turn: u64, asleep: bool) -> Said {
        match act {
            Act::Look => return Ok(TaskResult::Checked(Vec::new())),
            Act::Hook { .. } | Act::TakeBack => {}
            Act::Arm => {
                self.arm(new, turn, true, asleep)?;
                self.arm(new.other(), turn, false, asleep)?;
            }
            Act::Close => self.close(new.other(), turn, asleep)?,
            Act::Open { side } => {
                self.gate(*side, turn, Some(false), true)?;
                self.let_go(*side, asleep)?;
            }
            Act::Disarm { side } => self.gate(*side, turn, None, true)?,
            Act::Lift { side } => {
                self.gate(*side, turn, None, true)?;
                self.let_go(*side, asleep)?;
            }
            Act::Settle => {
                let log = self.at(new).log.len() as u64;
                let place = match self.bug {
                    Bug::OldPlace => log / 2,
                    _ => log,
                };
                return Ok(TaskResult::Placed(position(place)));
            }
        }
        Ok(TaskResult::Done)
    }

    /// Fails if rows were written to a write-blocked side after its change log was drained.
    fn look_for_late(&mut self, from: Side, mark: u64) -> Said {
        let bug = self.bug;
        let mut late = self.at(from).log.iter().skip(mark as usize);
        if bug != Bug::NoLook && late.any(|row| *row > 0) {
            let failure = Failure::new(Code::CutoverAborted, "somebody got past");
            return Err((ErrorClass::Permanent, failure));
        }
        Ok(TaskResult::Followed(Box::new(Mark {
            position: position(mark),
            ..Mark::default()
        })))
    }

    /// Returns the method that blocks writes on `side`.
    pub fn stop(&self, side: Side) -> Stop {
        match (side, self.model.state.job(JOB)) {
            (Side::Source, Some(job)) => job.spec.cutover.stop.clone(),
            _ => Stop::Triggers,
        }
    }

    fn arm(
        &mut self,
        side: Side,
        turn: u64,
        closed: bool,
        asleep: bool,
    ) -> Result<(), (ErrorClass, Failure)> {
        match (self.stop(side), closed) {
            (Stop::Triggers, _) => self.gate(side, turn, Some(closed), asleep),
            (_, true) => self.close(side, turn, asleep),
            (_, false) => Ok(()),
        }
    }

    fn close(&mut self, side: Side, turn: u64, asleep: bool) -> Result<(), (ErrorClass, Failure)> {
        match self.stop(side) {
            Stop::Triggers => self.gate(side, turn, Some(true), true),
            Stop::ReadOnly => self.gate(side, turn, Some(true), asleep),
            Stop::ByHand => Ok(()),
            Stop::Hook(_) => self.by_others(side, true, asleep),
        }
    }

    /// Unblocks writes through the user's hook, if a hook is the write block method.
    fn let_go(&mut self, side: Side, asleep: bool) -> Result<(), (ErrorClass, Failure)> {
        match self.stop(side) {
            Stop::Hook(_) => self.by_others(side, false, asleep),
            _ => Ok(()),
        }
    }

    /// Blocks or unblocks writes through the user's hook. Hooks have no fencing token, so the
    /// worker first checks that its lease is still valid.
    fn by_others(
        &mut self,
        side: Side,
        closed: bool,
        asleep: bool,
    ) -> Result<(), (ErrorClass, Failure)> {
        if asleep {
            return Err((ErrorClass::Fenced, Failure::new(Code::Internal, "fenced")));
        }
        self.at(side).gate = Some(Gate { closed, turn: 0 });
        Ok(())
    }

    /// Simulates a user who blocks writes manually when the cutover asks for it, and unblocks them
    /// when the source is the active side again.
    pub fn hands(&mut self) {
        let Some(job) = self.model.state.job(JOB) else {
            return;
        };
        if job.spec.cutover.stop != Stop::ByHand {
            return;
        }
        let round = job.cutover.as_deref();
        let stopped = round.is_some_and(|round| {
            round.stopped_by_hand && !round.dry_run && round.step.is_before_commit()
        });
        let (waits, leads) = (job.waits_for_hand(), job.authority == Side::Source);
        if waits && self.chance(200) {
            self.source.gate = Some(Gate {
                closed: true,
                turn: 0,
            });
            let said = self.model.apply(Command::StoppedByHand { job: JOB });
            said.expect("the cutover is waiting for a manual write block");
        } else if leads && !waits && !stopped {
            self.source.gate = None;
        }
    }

    /// Simulates a user's hook, which may hang (`None`) or fail after doing part of its work.
    pub fn hook(&mut self, hook: HookKind, asleep: bool) -> Option<Said> {
        if asleep {
            // The worker checks its lease before running a hook.
            let failure = Failure::new(Code::Internal, "fenced");
            return Some(Err((ErrorClass::Fenced, failure)));
        }
        if !self.calm && self.chance(300) {
            return None;
        }
        let refuses = !self.calm && self.chance(100);
        match hook {
            HookKind::Hold => self.held = true,
            HookKind::Release if !refuses => self.held = false,
            HookKind::Release | HookKind::Switch => {}
            // These hooks run as part of the Close and Open steps.
            HookKind::Close | HookKind::Open => {}
        }
        let failure = Failure::new(Code::HookFailed, "not like this");
        Some(if refuses {
            Err((ErrorClass::Permanent, failure))
        } else {
            Ok(TaskResult::Done)
        })
    }

    /// Sets the write block, or removes it if `closed` is `None`. With `moves`, only an existing
    /// write block is changed.
    fn gate(
        &mut self,
        side: Side,
        turn: u64,
        closed: Option<bool>,
        moves: bool,
    ) -> Result<(), (ErrorClass, Failure)> {
        if matches!(self.stop(side), Stop::ByHand | Stop::Hook(_)) {
            return Ok(());
        }
        let bug = self.bug;
        let gate = &mut self.at(side).gate;
        let failed = |class, what: &str| Err((class, Failure::new(Code::Internal, what)));
        match (gate.as_ref(), closed) {
            (Some(there), _) if there.turn > turn && bug != Bug::NoTurn => {
                return failed(ErrorClass::Fenced, "a later turn moved it");
            }
            (None, Some(true)) if moves => return failed(ErrorClass::Permanent, "no gate"),
            (None, _) if moves => return Ok(()),
            _ => {}
        }
        *gate = closed.map(|closed| Gate { closed, turn });
        Ok(())
    }
}
