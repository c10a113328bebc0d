//! Model of the resolve task, which ends a job's transactions on the target. Sessions of older
//! resolve tasks are not killed, so any of them may continue as a zombie.

use crate::injected_bugs::InjectedBug;
use crate::target_model::{PARTITIONS, Stmt, TargetError};
use crate::work_unit::{
    ProgramCounter, StepContext, StepResult, UnitOutcome, WorkUnit, end_statement,
};

impl WorkUnit {
    pub fn resolve_step(&mut self, around: &mut StepContext<'_>) -> StepResult {
        if self.stop_requested {
            self.close_session(around);
            return StepResult::Ended(UnitOutcome::Released);
        }
        let ended = match self.resolve_once(around) {
            // Another session is still active. Retry.
            Ok(StepResult::Goes) | Err(TargetError::LockTimeout | TargetError::Nota) => {
                return StepResult::Goes;
            }
            Ok(step) => step,
            Err(TargetError::Fenced) => StepResult::Ended(UnitOutcome::Fenced),
            Err(_) => StepResult::Ended(UnitOutcome::Transient),
        };
        self.close_session(around);
        ended
    }

    fn resolve_once(&mut self, around: &mut StepContext<'_>) -> Result<StepResult, TargetError> {
        if self.session == 0 {
            self.session = around.target.connect(around.free_session);
        }
        around.check_session(self.session)?;
        match self.pc {
            ProgramCounter::Settle(no) if (no as usize) < PARTITIONS => {
                self.resolve_partition(around, no)?
            }
            ProgramCounter::Settle(_) => self.pc = ProgramCounter::Sweep,
            ProgramCounter::Sweep => self.resolve_remaining(around)?,
            _ => {
                if self.drop_metadata && around.target.has_metadata {
                    around.send(self.session, Stmt::DropBooks)?;
                }
                return Ok(StepResult::Ended(UnitOutcome::Resolved));
            }
        }
        Ok(StepResult::Goes)
    }

    fn resolve_partition(
        &mut self,
        around: &mut StepContext<'_>,
        no: u8,
    ) -> Result<(), TargetError> {
        let unit = self.resolve[no as usize];
        if unit.fence == 0 || !around.target.has_metadata {
            self.pc = ProgramCounter::Settle(no + 1);
            return Ok(());
        }
        let blind = around.server.has_bug(InjectedBug::ResolveNewer);
        let holder = around.target.fence[no as usize];
        if holder.epoch > unit.fence && !blind {
            return Err(TargetError::Fenced);
        }
        around
            .target
            .kill(around.server, self.session, holder.session);
        let listed = around.target.oldest_prepared(no);
        if let Some(txn) = listed.filter(|_| !around.server.has_bug(InjectedBug::NoResolve)) {
            if txn > unit.fence && !blind {
                return Err(TargetError::Fenced);
            }
            let commit = unit.decided == txn;
            return around.send(self.session, end_statement(no, txn, commit));
        }
        let (epoch, owner) = (unit.fence, 0);
        match around.send(self.session, Stmt::Raise { no, epoch, owner }) {
            Err(TargetError::Fenced) if blind => {}
            raised => raised?,
        }
        self.pc = ProgramCounter::Settle(no + 1);
        Ok(())
    }

    /// Ends the job's remaining prepared transactions, whose partitions were committed by another
    /// epoch.
    fn resolve_remaining(&mut self, around: &mut StepContext<'_>) -> Result<(), TargetError> {
        let ends = !around.server.has_bug(InjectedBug::NoResolve);
        let left = |no| around.target.oldest_prepared(no).map(|txn| (no, txn));
        let left = (0..PARTITIONS as u8).find_map(left).filter(|_| ends);
        let Some((no, txn)) = left else {
            around.read(self.session)?;
            self.pc = ProgramCounter::DropBooks;
            return Ok(());
        };
        let unit = self.resolve[no as usize];
        let known = match unit.fence {
            0 => !around.target.has_metadata || around.target.ledger[no as usize] != 0,
            fence => txn <= fence,
        };
        if !known && !around.server.has_bug(InjectedBug::ResolveNewer) {
            return Err(TargetError::Fenced);
        }
        around.send(self.session, end_statement(no, txn, unit.decided == txn))
    }
}
