//! Model of the resolve task, which ends a job's transactions on the target. Sessions of older
//! resolve tasks are not killed, so any of them may continue as a zombie.

use crate::injected_bugs::InjectedBug;
use crate::target_model::{PARTITIONS, Stmt, TargetError};
use crate::work_unit::{
    ProgramCounter, StepContext, StepResult, UnitOutcome, WorkUnit, end_statement,
};

impl WorkUnit {
    pub fn resolve_step(&mut self, context: &mut StepContext<'_>) -> StepResult {
        if self.stop_requested {
            self.close_session(context);
            return StepResult::Ended(UnitOutcome::Released);
        }
        let ended = match self.resolve_once(context) {
            // Another session is still active. Retry.
            Ok(StepResult::Goes) | Err(TargetError::LockTimeout | TargetError::Nota) => {
                return StepResult::Goes;
            }
            Ok(step) => step,
            Err(TargetError::Fenced) => StepResult::Ended(UnitOutcome::Fenced),
            Err(_) => StepResult::Ended(UnitOutcome::Transient),
        };
        self.close_session(context);
        ended
    }

    fn resolve_once(&mut self, context: &mut StepContext<'_>) -> Result<StepResult, TargetError> {
        if self.session == 0 {
            self.session = context.target.connect(context.free_session);
        }
        context.check_session(self.session)?;
        match self.pc {
            ProgramCounter::Settle(no) if (no as usize) < PARTITIONS => {
                self.resolve_partition(context, no)?
            }
            ProgramCounter::Settle(_) => self.pc = ProgramCounter::Sweep,
            ProgramCounter::Sweep => self.resolve_remaining(context)?,
            _ => {
                if self.drop_metadata && context.target.has_metadata {
                    context.send(self.session, Stmt::DropBooks)?;
                }
                return Ok(StepResult::Ended(UnitOutcome::Resolved));
            }
        }
        Ok(StepResult::Goes)
    }

    fn resolve_partition(
        &mut self,
        context: &mut StepContext<'_>,
        no: u8,
    ) -> Result<(), TargetError> {
        let unit = self.resolve[no as usize];
        if unit.fence == 0 || !context.target.has_metadata {
            self.pc = ProgramCounter::Settle(no + 1);
            return Ok(());
        }
        let blind = context.server.has_bug(InjectedBug::ResolveNewer);
        let holder = context.target.fence[no as usize];
        if holder.epoch > unit.fence && !blind {
            return Err(TargetError::Fenced);
        }
        context
            .target
            .kill(context.server, self.session, holder.session);
        let listed = context.target.oldest_prepared(no);
        if let Some(txn) = listed.filter(|_| !context.server.has_bug(InjectedBug::NoResolve)) {
            if txn > unit.fence && !blind {
                return Err(TargetError::Fenced);
            }
            let commit = unit.decided == txn;
            return context.send(self.session, end_statement(no, txn, commit));
        }
        let (epoch, owner) = (unit.fence, 0);
        match context.send(self.session, Stmt::Raise { no, epoch, owner }) {
            Err(TargetError::Fenced) if blind => {}
            raised => raised?,
        }
        self.pc = ProgramCounter::Settle(no + 1);
        Ok(())
    }

    /// Ends the job's remaining prepared transactions, whose partitions were committed by another
    /// epoch.
    fn resolve_remaining(&mut self, context: &mut StepContext<'_>) -> Result<(), TargetError> {
        let resolves = !context.server.has_bug(InjectedBug::NoResolve);
        let left = |no| context.target.oldest_prepared(no).map(|txn| (no, txn));
        let left = (0..PARTITIONS as u8).find_map(left).filter(|_| resolves);
        let Some((no, txn)) = left else {
            context.read(self.session)?;
            self.pc = ProgramCounter::DropBooks;
            return Ok(());
        };
        let unit = self.resolve[no as usize];
        let known = match unit.fence {
            0 => !context.target.has_metadata || context.target.ledger[no as usize] != 0,
            fence => txn <= fence,
        };
        if !known && !context.server.has_bug(InjectedBug::ResolveNewer) {
            return Err(TargetError::Fenced);
        }
        context.send(self.session, end_statement(no, txn, unit.decided == txn))
    }
}
