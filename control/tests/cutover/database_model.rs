//! Models of the source and target databases (write blocks, change logs and fences) and the effects
//! of CDC and cutover tasks on them.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::JobUid;
use common::cdc::{Checkpoint, StartPosition};
use common::cutover::{CutoverOperation, HookKind, Side, WriteBlockMethod};
use common::protocol::task::{DrainTask, TaskResult};
use control::state::Command;

use crate::simulation::{CutoverWorld, InjectedBug, TaskOutcome};
use crate::support::cluster_model::{JOB, position};

#[derive(Clone, Copy, Debug)]
pub struct ModelWriteBlock {
    pub closed: bool,
    pub fencing_token: u64,
}

#[derive(Debug, Default)]
pub struct ModelDatabase {
    pub write_block: Option<ModelWriteBlock>,
    pub rows: BTreeSet<u64>,
    /// Row ids in commit order, whether written by applications or by replication. 0 is an entry
    /// that is not a row change.
    pub log: Vec<u64>,
    /// Highest fencing token of each replication stream, keyed by the stream's job.
    pub fences: BTreeMap<JobUid, u64>,
    pub checkpoints: BTreeMap<JobUid, u64>,
    pub unreachable: bool,
}

impl ModelDatabase {
    pub fn accepts_writes(&self) -> bool {
        !self.unreachable && !self.write_block.is_some_and(|block| block.closed)
    }
}

impl CutoverWorld {
    pub fn replicate(
        &mut self,
        uid: &JobUid,
        (from, to): (Side, Side),
        token: u64,
        start: &StartPosition,
    ) -> Result<Checkpoint, (ErrorClass, Failure)> {
        let bug = self.bug;
        let source = self.database(from).log.clone();
        let target = self.database(to);
        let fence = target.fences.entry(uid.clone()).or_default();
        if *fence > token && bug != InjectedBug::NoSeal {
            let failure = Failure::new(Code::Internal, "fenced");
            return Err((ErrorClass::Fenced, failure));
        }
        *fence = token.max(*fence);
        let checkpoint = target
            .checkpoints
            .entry(uid.clone())
            .or_insert(start.position.order.1);
        let mut twice = None;
        for row in source
            .iter()
            .skip(*checkpoint as usize)
            .filter(|row| **row > 0)
        {
            twice = twice.or((!target.rows.insert(*row)).then_some(*row));
            target.log.push(*row);
        }
        *checkpoint = source.len() as u64;
        let checkpoint = Checkpoint {
            position: position(*checkpoint),
            ..Checkpoint::default()
        };
        if let Some(row) = twice {
            self.violations.push(format!(
                "exactly_once: row {row} was applied to the {to} twice"
            ));
        }
        Ok(checkpoint)
    }

    pub fn drain(
        &mut self,
        uid: &JobUid,
        (from, to): (Side, Side),
        token: u64,
        drain: &DrainTask,
    ) -> Option<TaskOutcome> {
        let end = self.database(from).log.len() as u64;
        let target = self.database(to);
        let checkpoint = *target
            .checkpoints
            .get(uid)
            .unwrap_or(&drain.from.position.order.1);
        if drain.look {
            return Some(self.check_late_writes(from, checkpoint));
        }
        if checkpoint < end {
            return None;
        }
        if drain.seal {
            let fence = target.fences.entry(uid.clone()).or_default();
            *fence = token.max(*fence);
        }
        Some(Ok(TaskResult::Followed(Box::new(Checkpoint {
            position: position(checkpoint),
            ..Checkpoint::default()
        }))))
    }

    pub fn run_cutover_step(
        &mut self,
        new: Side,
        act: &CutoverOperation,
        token: u64,
        stale: bool,
    ) -> TaskOutcome {
        match act {
            CutoverOperation::Look
            | CutoverOperation::CheckDefinitions
            | CutoverOperation::Probe => {
                return Ok(TaskResult::Checked(Vec::new()));
            }
            CutoverOperation::Hook { .. }
            | CutoverOperation::TakeBack
            | CutoverOperation::RejectLateDdl => {}
            CutoverOperation::Arm => {
                self.install_write_block(new, token, true, stale)?;
                self.install_write_block(new.other(), token, false, stale)?;
            }
            CutoverOperation::Close => self.block_writes(new.other(), token, stale)?,
            CutoverOperation::Open { side } => {
                self.set_write_block(*side, token, Some(false), true)?;
                self.unblock_by_hook(*side, stale)?;
            }
            CutoverOperation::Disarm { side } => self.set_write_block(*side, token, None, true)?,
            CutoverOperation::Lift { side } => {
                self.set_write_block(*side, token, None, true)?;
                self.unblock_by_hook(*side, stale)?;
            }
            CutoverOperation::Settle => {
                let log = self.database(new).log.len() as u64;
                let offset = match self.bug {
                    InjectedBug::OldPlace => log / 2,
                    _ => log,
                };
                return Ok(TaskResult::Placed(position(offset)));
            }
        }
        Ok(TaskResult::Done)
    }

    /// Fails if rows were written to a write-blocked side after its change log was drained.
    fn check_late_writes(&mut self, from: Side, checkpoint: u64) -> TaskOutcome {
        let bug = self.bug;
        let mut late = self.database(from).log.iter().skip(checkpoint as usize);
        if bug != InjectedBug::NoLook && late.any(|row| *row > 0) {
            let failure = Failure::new(Code::CutoverAborted, "a write bypassed the write block");
            return Err((ErrorClass::Permanent, failure));
        }
        Ok(TaskResult::Followed(Box::new(Checkpoint {
            position: position(checkpoint),
            ..Checkpoint::default()
        })))
    }

    /// Returns the method that blocks writes on `side`.
    pub fn write_block_method(&self, side: Side) -> WriteBlockMethod {
        match (side, self.model.state.job(JOB)) {
            (Side::Source, Some(job)) => job.spec.cutover.stop.clone(),
            _ => WriteBlockMethod::Triggers,
        }
    }

    fn install_write_block(
        &mut self,
        side: Side,
        token: u64,
        closed: bool,
        stale: bool,
    ) -> Result<(), (ErrorClass, Failure)> {
        match (self.write_block_method(side), closed) {
            (WriteBlockMethod::Triggers, _) => {
                self.set_write_block(side, token, Some(closed), stale)
            }
            (_, true) => self.block_writes(side, token, stale),
            (_, false) => Ok(()),
        }
    }

    fn block_writes(
        &mut self,
        side: Side,
        token: u64,
        stale: bool,
    ) -> Result<(), (ErrorClass, Failure)> {
        match self.write_block_method(side) {
            WriteBlockMethod::Triggers => self.set_write_block(side, token, Some(true), true),
            WriteBlockMethod::ReadOnly => self.set_write_block(side, token, Some(true), stale),
            WriteBlockMethod::ByHand => Ok(()),
            WriteBlockMethod::Hook(_) => self.run_write_block_hook(side, true, stale),
        }
    }

    /// Unblocks writes through the user's hook, if a hook is the write block method.
    fn unblock_by_hook(&mut self, side: Side, asleep: bool) -> Result<(), (ErrorClass, Failure)> {
        match self.write_block_method(side) {
            WriteBlockMethod::Hook(_) => self.run_write_block_hook(side, false, asleep),
            _ => Ok(()),
        }
    }

    /// Blocks or unblocks writes through the user's hook. Hooks have no fencing token, so the
    /// worker first checks that its lease is still valid.
    fn run_write_block_hook(
        &mut self,
        side: Side,
        closed: bool,
        asleep: bool,
    ) -> Result<(), (ErrorClass, Failure)> {
        if asleep {
            return Err((ErrorClass::Fenced, Failure::new(Code::Internal, "fenced")));
        }
        self.database(side).write_block = Some(ModelWriteBlock {
            closed,
            fencing_token: 0,
        });
        Ok(())
    }

    /// Simulates a user who blocks writes manually when the cutover asks for it, and unblocks them
    /// when the source is the active side again.
    pub fn simulate_manual_block(&mut self) {
        let Some(job) = self.model.state.job(JOB) else {
            return;
        };
        if job.spec.cutover.stop != WriteBlockMethod::ByHand {
            return;
        }
        let round = job.attempt();
        let stopped = round.is_some_and(|round| {
            round.stopped_by_hand && !round.dry_run && round.step.is_before_commit()
        });
        let (waits, leads) = (job.waits_for_hand(), job.active_side() == Side::Source);
        if waits && self.chance(200) {
            self.source.write_block = Some(ModelWriteBlock {
                closed: true,
                fencing_token: 0,
            });
            let result = self.model.apply(Command::StoppedByHand { job: JOB });
            result.expect("the cutover is waiting for a manual write block");
        } else if leads && !waits && !stopped {
            self.source.write_block = None;
        }
    }

    /// Simulates a user's hook, which may hang (`None`) or fail after doing part of its work.
    pub fn run_hook(&mut self, hook: HookKind, asleep: bool) -> Option<TaskOutcome> {
        if asleep {
            // The worker checks its lease before running a hook.
            let failure = Failure::new(Code::Internal, "fenced");
            return Some(Err((ErrorClass::Fenced, failure)));
        }
        if !self.faults_disabled && self.chance(300) {
            return None;
        }
        let refuses = !self.faults_disabled && self.chance(100);
        match hook {
            HookKind::Hold => self.clients_held = true,
            HookKind::Release if !refuses => self.clients_held = false,
            HookKind::Release | HookKind::Switch => {}
            // These hooks run as part of the Close and Open steps.
            HookKind::Close | HookKind::Open => {}
        }
        let failure = Failure::new(Code::HookFailed, "injected hook failure");
        Some(if refuses {
            Err((ErrorClass::Permanent, failure))
        } else {
            Ok(TaskResult::Done)
        })
    }

    /// Sets the write block, or removes it if `closed` is `None`. With `moves`, only an existing
    /// write block is changed.
    fn set_write_block(
        &mut self,
        side: Side,
        token: u64,
        closed: Option<bool>,
        moves: bool,
    ) -> Result<(), (ErrorClass, Failure)> {
        if matches!(
            self.write_block_method(side),
            WriteBlockMethod::ByHand | WriteBlockMethod::Hook(_)
        ) {
            return Ok(());
        }
        let bug = self.bug;
        let block = &mut self.database(side).write_block;
        let failed = |class, what: &str| Err((class, Failure::new(Code::Internal, what)));
        match (block.as_ref(), closed) {
            (Some(existing), _) if existing.fencing_token > token && bug != InjectedBug::NoTurn => {
                return failed(ErrorClass::Fenced, "the fencing token is stale");
            }
            (None, Some(true)) if moves => return failed(ErrorClass::Permanent, "no write block"),
            (None, _) if moves => return Ok(()),
            _ => {}
        }
        *block = closed.map(|closed| ModelWriteBlock {
            closed,
            fencing_token: token,
        });
        Ok(())
    }
}
