//! Model of a work unit: the steps of the worker's copy and resolve tasks and of a connector's
//! writer, one modifying statement per step. Preceding reads belong to the same step if no
//! interleaving could change the result.

use crate::injected_bugs::InjectedBug;
use crate::target_model::{
    Delivery, ModelTarget, PARTITIONS, ServerConfig, SessionId, Stmt, TargetDialect, TargetError,
    TargetResult,
};

/// The outcome that a work unit last reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum UnitOutcome {
    Nothing,
    Prepared,
    Committed(u8),
    Resolved,
    Released,
    Transient,
    Permanent,
    Fenced,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ProgramCounter {
    /// Reads the fence holder and kills its session.
    Begin,
    /// Commits or rolls back older prepared transactions according to the recorded decision.
    End,
    Raise,
    Reread,
    Load,
    Seal,
    Prepare,
    Check,
    Await,
    Finish,
    Undo,
    UndoOutside,
    /// A resolve task is processing the given partition.
    Settle(u8),
    Sweep,
    DropBooks,
}

/// The input of a resolve task for one partition. A fence of 0 means that there is nothing to
/// resolve.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PartitionResolution {
    pub fence: u8,
    pub decided: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct WorkUnit {
    pub is_task: bool,
    pub no: u8,
    pub epoch: u8,
    /// The older epoch for which Commit was decided, or 0 if there is none.
    decided: u8,
    pub pc: ProgramCounter,
    pub session: SessionId,
    pub fence_session: SessionId,
    pub resolve: [PartitionResolution; PARTITIONS],
    pub drop_metadata: bool,
    /// Whether the runner has signaled the work unit to commit.
    pub commit: bool,
    pub stop_requested: bool,
    /// Whether the runner considers the work unit to be running.
    pub running: bool,
    pub wanted: bool,
    pub outcome: UnitOutcome,
    /// The outcome to report once the transaction is rolled back.
    outcome_after_rollback: UnitOutcome,
}

/// The result of one step of a work unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepResult {
    Goes,
    Ended(UnitOutcome),
    /// The work unit ended and left its transaction prepared.
    Left,
}

/// The environment in which a work unit executes one step.
pub struct StepContext<'a> {
    pub target: &'a mut ModelTarget,
    pub server: ServerConfig,
    pub delivery: Delivery,
    /// An unused id for a new session.
    pub free_session: SessionId,
}

impl StepContext<'_> {
    pub fn send(&mut self, session: SessionId, stmt: Stmt) -> TargetResult {
        self.target.send(self.server, session, stmt, self.delivery)
    }

    /// Models a read that precedes a statement in the same step. Any network fault applies to the
    /// statement instead of the read.
    pub fn check_session(&mut self, session: SessionId) -> TargetResult {
        if self.target.is_open(session) {
            Ok(())
        } else {
            Err(TargetError::Connection)
        }
    }

    /// Models a read, which fails only if the connection is lost.
    pub fn read(&mut self, session: SessionId) -> TargetResult {
        if self.delivery != Delivery::Fair {
            self.target.disconnect(session);
        }
        if self.target.is_open(session) {
            Ok(())
        } else {
            Err(TargetError::Connection)
        }
    }
}

impl WorkUnit {
    pub fn copying(no: u8, epoch: u8, decided: u8) -> WorkUnit {
        WorkUnit {
            is_task: false,
            no,
            epoch,
            decided,
            pc: ProgramCounter::Begin,
            session: 0,
            fence_session: 0,
            resolve: [PartitionResolution::default(); PARTITIONS],
            drop_metadata: false,
            commit: false,
            stop_requested: false,
            running: true,
            wanted: true,
            outcome: UnitOutcome::Nothing,
            outcome_after_rollback: UnitOutcome::Nothing,
        }
    }

    /// Creates a work unit that commits the transaction prepared by an earlier run of the same
    /// lease.
    pub fn finishing(no: u8, epoch: u8) -> WorkUnit {
        let mut unit = WorkUnit::copying(no, epoch, 0);
        unit.pc = ProgramCounter::Finish;
        unit
    }

    pub fn resolving(
        no: u8,
        epoch: u8,
        resolve: [PartitionResolution; PARTITIONS],
        drop_metadata: bool,
    ) -> WorkUnit {
        let mut unit = WorkUnit::copying(no, epoch, 0);
        unit.is_task = true;
        unit.pc = ProgramCounter::Settle(0);
        unit.resolve = resolve;
        unit.drop_metadata = drop_metadata;
        unit
    }

    pub fn step(&mut self, context: &mut StepContext<'_>) -> StepResult {
        let result = match self.pc {
            ProgramCounter::Await => return self.await_decision(context),
            ProgramCounter::Finish => return self.finish(context),
            ProgramCounter::Undo | ProgramCounter::UndoOutside => {
                return self.rollback_step(context);
            }
            ProgramCounter::Settle(_) | ProgramCounter::Sweep | ProgramCounter::DropBooks => {
                return self.resolve_step(context);
            }
            ProgramCounter::Load if self.stop_requested => {
                return self.begin_rollback(UnitOutcome::Released);
            }
            ProgramCounter::Begin
            | ProgramCounter::End
            | ProgramCounter::Raise
            | ProgramCounter::Reread => self.begin(context),
            ProgramCounter::Load => self.load(context, true),
            ProgramCounter::Seal | ProgramCounter::Prepare | ProgramCounter::Check => {
                self.prepare(context)
            }
        };
        match result {
            Ok(step) => step,
            Err(TargetError::Fenced) => self.begin_rollback(UnitOutcome::Fenced),
            Err(_) => self.begin_rollback(UnitOutcome::Transient),
        }
    }

    fn begin(&mut self, context: &mut StepContext<'_>) -> Result<StepResult, TargetError> {
        let (no, epoch) = (self.no, self.epoch);
        match self.pc {
            ProgramCounter::Begin => {
                self.session = context.target.connect(context.free_session);
                context.read(self.session)?;
                if !context.target.has_metadata {
                    return Err(TargetError::Fenced);
                }
                self.kill_holder(context)?;
                self.pc = ProgramCounter::End;
            }
            ProgramCounter::End => match context.target.oldest_prepared(no) {
                Some(older) if !context.server.has_bug(InjectedBug::NoRecovery) => {
                    context.check_session(self.session)?;
                    if older > epoch {
                        return Err(TargetError::Fenced);
                    }
                    let commit = older == self.decided
                        && !context.server.has_bug(InjectedBug::DecisionIgnored);
                    match context.send(self.session, end_statement(no, older, commit)) {
                        Err(TargetError::Connection) => return Err(TargetError::Connection),
                        // The transaction's owner is still connected. Retry.
                        Err(_) => self.kill_holder(context)?,
                        Ok(()) => {}
                    }
                }
                _ => {
                    context.read(self.session)?;
                    self.pc = ProgramCounter::Raise;
                }
            },
            ProgramCounter::Raise => {
                let owner = self.session;
                match context.send(owner, Stmt::Raise { no, epoch, owner }) {
                    Ok(()) => {
                        self.fence_session = owner;
                        self.pc = ProgramCounter::Reread;
                    }
                    // A transaction of an older epoch is about to prepare. Retry.
                    Err(TargetError::LockTimeout) => {
                        self.kill_holder(context)?;
                        self.pc = ProgramCounter::End;
                    }
                    Err(other) => return Err(other),
                }
            }
            _ => {
                context.read(self.session)?;
                let found = context.target.ledger[no as usize];
                if found != 0 && !context.server.has_bug(InjectedBug::LedgerNotReread) {
                    context.target.disconnect(self.session);
                    return Ok(StepResult::Ended(UnitOutcome::Committed(found)));
                }
                self.pc = ProgramCounter::Load;
            }
        }
        Ok(StepResult::Goes)
    }

    fn kill_holder(&mut self, context: &mut StepContext<'_>) -> TargetResult {
        let holder = context.target.fence[self.no as usize];
        if holder.epoch > self.epoch {
            return Err(TargetError::Fenced);
        }
        context
            .target
            .kill(context.server, self.session, holder.session);
        Ok(())
    }

    /// Starts the transaction and loads the whole partition. `succeeds` is false if a statement fails.
    pub fn load(
        &mut self,
        context: &mut StepContext<'_>,
        succeeds: bool,
    ) -> Result<StepResult, TargetError> {
        let (no, epoch) = (self.no, self.epoch);
        let complete = succeeds;
        context.send(
            self.session,
            Stmt::Start {
                no,
                epoch,
                complete,
            },
        )?;
        self.pc = ProgramCounter::Seal;
        Ok(StepResult::Goes)
    }

    /// Simulates a load in which a statement fails.
    pub fn fail_to_load(
        &mut self,
        context: &mut StepContext<'_>,
        outcome: UnitOutcome,
    ) -> StepResult {
        match self.load(context, false) {
            Ok(_) if context.server.has_bug(InjectedBug::NoPoison) => StepResult::Goes,
            _ => self.begin_rollback(outcome),
        }
    }

    fn prepare(&mut self, context: &mut StepContext<'_>) -> Result<StepResult, TargetError> {
        let (no, epoch, session) = (self.no, self.epoch, self.session);
        match self.pc {
            ProgramCounter::Seal => {
                context.check_session(session)?;
                let complete = context.target.is_fully_loaded(no, epoch);
                if !complete && !context.server.has_bug(InjectedBug::NoRowCheck) {
                    return Err(TargetError::Statement);
                }
                context.send(session, Stmt::Seal { no, epoch })?;
                if context.server.is_durable() {
                    self.pc = ProgramCounter::Prepare;
                } else {
                    self.report_prepared();
                }
            }
            ProgramCounter::Prepare => {
                context.send(session, Stmt::Prepare { no, epoch })?;
                if context.server.dialect == TargetDialect::Postgres {
                    self.pc = ProgramCounter::Check
                } else {
                    self.report_prepared()
                }
            }
            _ => {
                context.read(session)?;
                if !context.target.is_prepared(no, epoch)
                    && !context.server.has_bug(InjectedBug::NoTagCheck)
                {
                    return Err(TargetError::Statement);
                }
                self.report_prepared();
            }
        }
        if self.outcome == UnitOutcome::Prepared
            && context.server.has_bug(InjectedBug::CommitUndecided)
        {
            self.commit = true;
        }
        Ok(StepResult::Goes)
    }

    fn report_prepared(&mut self) {
        self.outcome = UnitOutcome::Prepared;
        self.pc = ProgramCounter::Await;
    }

    fn await_decision(&mut self, context: &mut StepContext<'_>) -> StepResult {
        let (no, epoch) = (self.no, self.epoch);
        if self.commit {
            return match context.send(self.session, end_statement(no, epoch, true)) {
                Ok(()) => self.report_committed(context),
                Err(TargetError::Nota) if context.server.has_bug(InjectedBug::NotaIsDone) => {
                    self.report_committed(context)
                }
                Err(_) => {
                    self.close_session(context);
                    self.pc = ProgramCounter::Finish;
                    StepResult::Goes
                }
            };
        }
        if !self.stop_requested {
            return StepResult::Goes;
        }
        if context.server.is_durable() && !context.server.has_bug(InjectedBug::RollBackDecided) {
            self.close_session(context);
            return StepResult::Left;
        }
        self.begin_rollback(UnitOutcome::Released)
    }

    fn report_committed(&mut self, context: &mut StepContext<'_>) -> StepResult {
        self.close_session(context);
        StepResult::Ended(UnitOutcome::Committed(self.epoch))
    }

    pub fn close_session(&mut self, context: &mut StepContext<'_>) {
        context.target.disconnect(self.session);
        self.session = 0;
    }

    /// Completes a commit whose outcome is unknown. Relies on the ledger and then on the list of
    /// prepared transactions, never on the error code.
    fn finish(&mut self, context: &mut StepContext<'_>) -> StepResult {
        match self.finish_once(context) {
            Ok(StepResult::Goes) => StepResult::Goes,
            Ok(step) => {
                self.close_session(context);
                step
            }
            Err(refusal) => {
                self.close_session(context);
                match refusal {
                    TargetError::Fenced => StepResult::Ended(UnitOutcome::Fenced),
                    TargetError::Connection if !self.stop_requested => StepResult::Goes,
                    _ => StepResult::Ended(UnitOutcome::Transient),
                }
            }
        }
    }

    fn finish_once(&mut self, context: &mut StepContext<'_>) -> Result<StepResult, TargetError> {
        let (no, epoch) = (self.no, self.epoch);
        if self.session == 0 {
            self.session = context.target.connect(context.free_session);
        }
        context.check_session(self.session)?;
        if !context.target.has_metadata {
            return Err(TargetError::Fenced);
        }
        let found = context.target.ledger[no as usize];
        if found == epoch {
            return Ok(StepResult::Ended(UnitOutcome::Committed(epoch)));
        }
        if found != 0 {
            return Err(TargetError::Fenced);
        }
        let holder = context.target.fence[no as usize];
        if holder.epoch == epoch {
            context
                .target
                .kill(context.server, self.session, holder.session);
        }
        if !context.target.is_prepared(no, epoch) {
            context.read(self.session)?;
            return Ok(StepResult::Ended(UnitOutcome::Transient));
        }
        match context.send(self.session, end_statement(no, epoch, true)) {
            Err(TargetError::Nota) if context.server.has_bug(InjectedBug::NotaIsDone) => {
                Ok(StepResult::Ended(UnitOutcome::Committed(epoch)))
            }
            Err(TargetError::Connection) => Err(TargetError::Connection),
            _ => Ok(StepResult::Goes),
        }
    }

    pub fn begin_rollback(&mut self, after: UnitOutcome) -> StepResult {
        self.outcome = UnitOutcome::Nothing;
        self.outcome_after_rollback = after;
        self.pc = ProgramCounter::Undo;
        StepResult::Goes
    }

    /// Simulates a timeout. Returns `None` if the work unit is not in a step that waits.
    pub fn time_out(&mut self, context: &mut StepContext<'_>) -> Option<StepResult> {
        match self.pc {
            ProgramCounter::End | ProgramCounter::Raise => {
                Some(self.begin_rollback(UnitOutcome::Transient))
            }
            ProgramCounter::Finish
            | ProgramCounter::Settle(_)
            | ProgramCounter::Sweep
            | ProgramCounter::DropBooks => {
                self.close_session(context);
                Some(StepResult::Ended(UnitOutcome::Transient))
            }
            ProgramCounter::UndoOutside => {
                self.close_session(context);
                Some(StepResult::Ended(self.outcome_after_rollback))
            }
            _ => None,
        }
    }

    /// Rolls back on the work unit's own session, or else from a new session. This is best effort,
    /// since the next owner resolves any leftovers.
    fn rollback_step(&mut self, context: &mut StepContext<'_>) -> StepResult {
        let (no, epoch) = (self.no, self.epoch);
        if self.pc == ProgramCounter::Undo {
            let rolled_back = !context.target.has_branch(no, epoch)
                || context
                    .send(self.session, end_statement(no, epoch, false))
                    .is_ok();
            self.close_session(context);
            if rolled_back {
                return StepResult::Ended(self.outcome_after_rollback);
            }
            self.pc = ProgramCounter::UndoOutside;
            return StepResult::Goes;
        }
        if self.session == 0 {
            self.session = context.target.connect(context.free_session);
        }
        let holder = context.target.fence[no as usize];
        let owner = match self.fence_session {
            0 if holder.epoch == epoch => holder.session,
            claim => claim,
        };
        context.target.kill(context.server, self.session, owner);
        if context.target.is_prepared(no, epoch)
            && context.send(self.session, end_statement(no, epoch, false)) == Err(TargetError::Nota)
        {
            return StepResult::Goes;
        }
        self.close_session(context);
        StepResult::Ended(self.outcome_after_rollback)
    }
}

pub fn end_statement(no: u8, epoch: u8, commit: bool) -> Stmt {
    if commit {
        Stmt::Commit { no, epoch }
    } else {
        Stmt::Rollback { no, epoch }
    }
}
