//! Model of the work unit that copies a partition. Each step of the worker's copy task and of the
//! connector's writer is one statement, so that a fault can occur between any two.

use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::PartitionNo;
use common::base::limits;
use common::protocol::lease::{Epoch, WorkUnit as UnitId};
use common::protocol::messages::WorkUnitOutcome;

use super::task_unit::SourceContext;
use crate::databases::faulty_connection::TargetConnection;
use crate::databases::source_rows::partition_of;
use crate::databases::target_model::{SessionId, TargetError, TargetResult, Txn};
use crate::injected_bugs::Bug;

/// The final state of a work unit.
#[derive(Clone, Debug)]
pub enum UnitEnd {
    Said(WorkUnitOutcome),
    /// The work unit left its transaction prepared.
    Left,
}

/// The result of a step, which determines when the work unit runs next.
#[derive(Debug)]
pub enum StepResult {
    In(u64),
    /// The work unit sends `PrepareAck` and waits for a signal.
    Prepared,
    Waits,
    Ended(UnitEnd),
}

/// The signals that the runner has sent to a work unit.
#[derive(Clone, Copy, Debug, Default)]
pub struct UnitSignal {
    pub commit: bool,
    pub stop: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProgramCounter {
    Connect,
    Look,
    EndOlder,
    Raise,
    Reread,
    Start,
    Load,
    Seal,
    Prepare,
    Await,
    Commit,
    Finish,
    UndoHere,
    UndoOutside,
}

#[derive(Clone, Debug)]
pub struct CopyUnit {
    pub txn: Txn,
    decided: Option<Epoch>,
    pub batches: u32,
    batches_sent: u32,
    pc: ProgramCounter,
    session: Option<SessionId>,
    fence_session: Option<(SessionId, u64)>,
    deadline: u64,
    not_found_count: u32,
    /// The end of the change log after the rows were read, in runs with source incidents.
    pub read_until: Option<u64>,
    /// The outcome to report once the transaction is rolled back.
    outcome_after_rollback: Option<WorkUnitOutcome>,
}

const RETRY_MS: u64 = 100;

impl CopyUnit {
    pub fn new(
        no: PartitionNo,
        epoch: Epoch,
        decided: Option<Epoch>,
        batches: u32,
        now: u64,
    ) -> CopyUnit {
        CopyUnit {
            txn: (no, epoch),
            decided,
            batches,
            batches_sent: 0,
            pc: ProgramCounter::Connect,
            session: None,
            fence_session: None,
            deadline: now + limits::BEGIN_DEADLINE_MS,
            not_found_count: 0,
            read_until: None,
            outcome_after_rollback: None,
        }
    }

    /// Creates a work unit that commits the transaction prepared by an earlier run of the same
    /// lease.
    pub fn finishing(no: PartitionNo, epoch: Epoch, now: u64) -> CopyUnit {
        let mut copy = CopyUnit::new(no, epoch, None, 0, now);
        copy.finish_from(now);
        copy
    }

    pub fn session(&self) -> Option<SessionId> {
        self.session
    }

    fn finish_from(&mut self, now: u64) {
        self.pc = ProgramCounter::Finish;
        self.deadline = now + limits::COMMIT_DEADLINE_MS;
        self.not_found_count = 0;
    }

    fn unit(&self) -> UnitId {
        UnitId::Partition(self.txn.0)
    }

    /// Executes one statement or checks the runner's signal.
    pub fn step(
        &mut self,
        wire: &mut TargetConnection,
        word: UnitSignal,
        source: &SourceContext,
    ) -> StepResult {
        let answer = match self.pc {
            ProgramCounter::Await => return self.await_decision(wire, word),
            ProgramCounter::Commit | ProgramCounter::Finish => return self.commit_step(wire, word),
            ProgramCounter::UndoHere | ProgramCounter::UndoOutside => {
                return self.rollback_step(wire);
            }
            ProgramCounter::Load if word.stop => return self.begin_rollback(released()),
            ProgramCounter::Connect
            | ProgramCounter::Look
            | ProgramCounter::EndOlder
            | ProgramCounter::Raise
            | ProgramCounter::Reread => self.begin_step(wire),
            ProgramCounter::Load => self
                .read_source(wire, source)
                .and_then(|()| self.load_step(wire)),
            ProgramCounter::Start | ProgramCounter::Seal | ProgramCounter::Prepare => {
                self.load_step(wire)
            }
        };
        match answer {
            Ok(step) => step,
            Err(TargetError::Fenced(_)) => self.begin_rollback(failed(ErrorClass::Fenced)),
            Err(TargetError::Source(code)) => self.begin_rollback(source_failed(code)),
            Err(_) => self.begin_rollback(failed(ErrorClass::Transient)),
        }
    }

    /// Reads the partition's rows. The read before the last batch is the one that is committed.
    fn read_source(
        &mut self,
        wire: &mut TargetConnection,
        source: &SourceContext,
    ) -> TargetResult<()> {
        if source.log.has_incidents {
            let (servers, no) = (&source.log.servers, self.txn.0.0 as usize);
            servers.confirm(source.pin.server)?;
            let rows = servers.read(wire.now, |key| partition_of(key, source.tables.len()) == no);
            wire.target.loaded_rows.insert(self.txn, rows);
            wire.target
                .loaded_at
                .insert(self.txn, servers.end(wire.now));
            self.read_until = Some(servers.end(wire.now));
        }
        Ok(())
    }

    fn begin_step(&mut self, wire: &mut TargetConnection) -> TargetResult<StepResult> {
        let (txn, unit) = (self.txn, self.unit());
        if self.pc == ProgramCounter::Connect {
            self.session = Some(wire.connect()?);
            self.pc = ProgramCounter::Look;
            return Ok(StepResult::In(1));
        }
        let session = self.session.ok_or(TargetError::Connection)?;
        match self.pc {
            ProgramCounter::Look => {
                if let Some(holder) = wire.execute(session, |t| t.fence_holder(session, unit))? {
                    if holder.epoch > txn.1 {
                        return Err(TargetError::Fenced(holder.epoch));
                    }
                    if holder.server_start == wire.target.server_start && holder.session != session
                    {
                        wire.execute(session, |t| t.kill(holder.session))?;
                    }
                }
                self.pc = if wire.target.bugs.has(Bug::OlderLeft) {
                    ProgramCounter::Raise
                } else {
                    ProgramCounter::EndOlder
                };
            }
            ProgramCounter::EndOlder => {
                self.resolve_older_transactions(wire, session)?;
                if !wire
                    .execute(session, |t| t.list_prepared(session, txn.0))?
                    .is_empty()
                {
                    return self.retry_begin(wire);
                }
                self.pc = ProgramCounter::Raise;
            }
            ProgramCounter::Raise => {
                match wire.execute(session, |t| t.raise_fence(session, unit, txn.1, session)) {
                    Ok(()) => {
                        self.fence_session = Some((session, wire.target.server_start));
                        self.pc = ProgramCounter::Reread;
                    }
                    Err(TargetError::LockTimeout) => return self.retry_begin(wire),
                    Err(other) => return Err(other),
                }
            }
            _ => {
                let blind = wire.target.bugs.has(Bug::LedgerNotReread);
                match wire.execute(session, |t| t.committed_epoch(session, txn.0))? {
                    Some(epoch) if !blind => {
                        wire.disconnect(session);
                        return Ok(StepResult::Ended(UnitEnd::Said(
                            WorkUnitOutcome::Committed(epoch),
                        )));
                    }
                    _ => self.pc = ProgramCounter::Start,
                }
            }
        }
        Ok(StepResult::In(1))
    }

    /// Commits the prepared transaction that has a commit decision and rolls back the others.
    fn resolve_older_transactions(
        &self,
        wire: &mut TargetConnection,
        session: SessionId,
    ) -> TargetResult<()> {
        let txn = self.txn;
        for older in wire.execute(session, |t| t.list_prepared(session, txn.0))? {
            if older.1 > txn.1 {
                return Err(TargetError::Fenced(older.1));
            }
            let commit = self.decided == Some(older.1);
            let ended = wire.execute(session, |t| {
                if commit {
                    t.commit(session, older)
                } else {
                    t.rollback(session, older)
                }
            });
            if ended == Err(TargetError::Connection) {
                return Err(TargetError::Connection);
            }
        }
        Ok(())
    }

    fn retry_begin(&mut self, wire: &TargetConnection) -> TargetResult<StepResult> {
        self.pc = ProgramCounter::Look;
        if wire.now < self.deadline {
            Ok(StepResult::In(RETRY_MS))
        } else {
            Err(TargetError::LockTimeout)
        }
    }

    fn load_step(&mut self, wire: &mut TargetConnection) -> TargetResult<StepResult> {
        let txn = self.txn;
        let session = self.session.ok_or(TargetError::Connection)?;
        match self.pc {
            ProgramCounter::Start => match wire.execute(session, |t| t.start(session, txn)) {
                Ok(()) => self.pc = ProgramCounter::Load,
                Err(TargetError::LockTimeout) => return self.retry_begin(wire),
                Err(other) => return Err(other),
            },
            ProgramCounter::Load => {
                let poisons = !wire.target.bugs.has(Bug::NoPoison);
                match wire.load(session, txn) {
                    Ok(warnings) if warnings > 0 && !wire.target.bugs.has(Bug::NoWarnings) => {
                        return Err(TargetError::Statement);
                    }
                    Ok(_) => {}
                    Err(TargetError::Statement) if !poisons => {}
                    Err(other) => return Err(other),
                }
                self.batches_sent += 1;
                if self.batches_sent == self.batches {
                    self.pc = ProgramCounter::Seal;
                }
                return Ok(StepResult::In(wire.rng.between(20, 400)));
            }
            ProgramCounter::Seal => {
                let poisons = !wire.target.bugs.has(Bug::NoPoison);
                match wire.execute(session, |t| t.seal(session, txn)) {
                    Ok(()) => {}
                    Err(TargetError::Statement) if !poisons => {}
                    Err(other) => return Err(other),
                }
                self.pc = ProgramCounter::Prepare;
            }
            _ => {
                wire.execute(session, |t| t.prepare(session, txn))?;
                self.pc = if wire.target.bugs.has(Bug::CommitUndecided) {
                    ProgramCounter::Commit
                } else {
                    ProgramCounter::Await
                };
                return Ok(StepResult::Prepared);
            }
        }
        Ok(StepResult::In(2))
    }

    fn await_decision(&mut self, wire: &mut TargetConnection, word: UnitSignal) -> StepResult {
        if word.commit {
            self.pc = ProgramCounter::Commit;
            self.deadline = wire.now + limits::COMMIT_DEADLINE_MS;
            return StepResult::In(1);
        }
        if !word.stop {
            return StepResult::Waits;
        }
        let durable = wire.target.dialect.is_durable();
        if durable && !wire.target.bugs.has(Bug::RollBackDecided) {
            if let Some(session) = self.session.take() {
                wire.disconnect(session);
            }
            return StepResult::Ended(UnitEnd::Left);
        }
        self.begin_rollback(released())
    }

    fn commit_step(&mut self, wire: &mut TargetConnection, signal: UnitSignal) -> StepResult {
        let result = match self.pc {
            ProgramCounter::Commit => self.commit_on_own_session(wire),
            _ => self.finish(wire),
        };
        match result {
            Ok(true) => {
                if let Some(session) = self.session.take() {
                    wire.disconnect(session);
                }
                StepResult::Ended(UnitEnd::Said(WorkUnitOutcome::Committed(self.txn.1)))
            }
            Ok(false) => StepResult::In(RETRY_MS),
            Err(TargetError::Fenced(_)) => {
                StepResult::Ended(UnitEnd::Said(failed(ErrorClass::Fenced)))
            }
            Err(_) if wire.now > self.deadline || signal.stop => {
                StepResult::Ended(UnitEnd::Said(failed(ErrorClass::Transient)))
            }
            Err(_) => {
                if let Some(session) = self.session.take() {
                    wire.disconnect(session);
                }
                self.pc = ProgramCounter::Finish;
                self.not_found_count = 0;
                StepResult::In(400)
            }
        }
    }

    fn commit_on_own_session(&mut self, wire: &mut TargetConnection) -> TargetResult<bool> {
        let txn = self.txn;
        let Some(session) = self.session else {
            return Err(TargetError::Connection);
        };
        match wire.execute(session, |t| t.commit(session, txn)) {
            Ok(()) => Ok(true),
            Err(TargetError::Nota) if wire.target.bugs.has(Bug::NotaIsDone) => Ok(true),
            Err(_) => {
                wire.disconnect(session);
                self.session = None;
                self.pc = ProgramCounter::Finish;
                self.not_found_count = 0;
                Ok(false)
            }
        }
    }

    /// Resolves an uncertain commit by reading the ledger and then the list of prepared
    /// transactions. Called repeatedly until the outcome is stable.
    fn finish(&mut self, wire: &mut TargetConnection) -> TargetResult<bool> {
        let (txn, unit) = (self.txn, self.unit());
        let session = match self.session {
            Some(session) => session,
            None => wire.connect()?,
        };
        self.session = Some(session);
        match wire.execute(session, |t| t.committed_epoch(session, txn.0))? {
            Some(epoch) if epoch == txn.1 => return Ok(true),
            Some(epoch) => return Err(TargetError::Fenced(epoch)),
            None => {}
        }
        if let Some(holder) = wire.execute(session, |t| t.fence_holder(session, unit))?
            && holder.epoch == txn.1
            && holder.server_start == wire.target.server_start
            && holder.session != session
        {
            wire.execute(session, |t| t.kill(holder.session))?;
        }
        if wire
            .execute(session, |t| t.list_prepared(session, txn.0))?
            .contains(&txn)
        {
            let done = wire.execute(session, |t| t.commit(session, txn));
            if done == Err(TargetError::Nota) && wire.target.bugs.has(Bug::NotaIsDone) {
                return Ok(true);
            }
        } else {
            self.not_found_count += 1;
        }
        if self.not_found_count >= 4 || wire.now > self.deadline {
            Err(TargetError::LockTimeout)
        } else {
            Ok(false)
        }
    }

    fn begin_rollback(&mut self, after: WorkUnitOutcome) -> StepResult {
        self.outcome_after_rollback = Some(after);
        self.pc = ProgramCounter::UndoHere;
        StepResult::In(1)
    }

    /// Rolls back on the work unit's own session, or else from a new session. This is best effort,
    /// since the next owner resolves any leftovers.
    fn rollback_step(&mut self, wire: &mut TargetConnection) -> StepResult {
        let txn = self.txn;
        let rolled_back = match (self.pc, self.session) {
            (ProgramCounter::UndoHere, Some(session)) => {
                let ended = wire.execute(session, |t| t.rollback(session, txn));
                wire.disconnect(session);
                ended.is_ok()
            }
            _ => false,
        };
        if !rolled_back && self.pc == ProgramCounter::UndoHere {
            self.session = None;
            self.pc = ProgramCounter::UndoOutside;
            return StepResult::In(5);
        }
        if !rolled_back {
            // If this fails, the next owner rolls back the transaction.
            let _ = self.rollback_on_new_session(wire);
        }
        let after = self.outcome_after_rollback.take().unwrap_or_else(released);
        StepResult::Ended(UnitEnd::Said(after))
    }

    fn rollback_on_new_session(&mut self, wire: &mut TargetConnection) -> TargetResult<()> {
        let txn = self.txn;
        let session = wire.connect()?;
        if let Some((holder, server_start)) = self.fence_session
            && server_start == wire.target.server_start
        {
            wire.execute(session, |t| t.kill(holder))?;
        }
        let listed = wire.execute(session, |t| t.list_prepared(session, txn.0))?;
        if listed.contains(&txn) {
            wire.execute(session, |t| t.rollback(session, txn))?;
        }
        wire.disconnect(session);
        Ok(())
    }
}

fn released() -> WorkUnitOutcome {
    WorkUnitOutcome::Released
}

pub fn source_failed(code: Code) -> WorkUnitOutcome {
    let (class, failure) = (
        ErrorClass::Permanent,
        Failure::new(code, "a source incident"),
    );
    WorkUnitOutcome::Failed { class, failure }
}

pub fn failed(class: ErrorClass) -> WorkUnitOutcome {
    let failure = Failure::new(Code::Internal, "a fault of the simulation");
    WorkUnitOutcome::Failed { class, failure }
}
