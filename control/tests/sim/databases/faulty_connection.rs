//! The unreliable connection between a worker and the target: lost statements, lost responses,
//! half-open connections and failing statements.

use super::target_model::{ModelTarget, SessionId, StatementFault, TargetError, TargetResult, Txn};
use crate::injected_bugs::Bug;
use crate::rng::Rng;

/// Fault settings of one worker's connections to the target. Rates are per thousand statements.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConnectionFaults {
    pub unreachable: bool,
    pub lost_before: u64,
    pub lost_after: u64,
    /// Time that the server takes to detect a lost connection.
    pub half_open_ms: u64,
    pub statement_fails: u64,
    pub statement_warns: u64,
}

pub struct TargetConnection<'a> {
    pub target: &'a mut ModelTarget,
    pub rng: &'a mut Rng,
    pub faults: ConnectionFaults,
    pub now: u64,
}

impl TargetConnection<'_> {
    pub fn connect(&mut self) -> TargetResult<SessionId> {
        if self.faults.unreachable || self.rng.chance(self.faults.lost_before) {
            return Err(TargetError::Connection);
        }
        self.target.connect()
    }

    /// Executes one statement on `session`. The request or the response may be lost.
    pub fn execute<T>(
        &mut self,
        session: SessionId,
        statement: impl FnOnce(&mut ModelTarget) -> TargetResult<T>,
    ) -> TargetResult<T> {
        if self.faults.unreachable || self.rng.chance(self.faults.lost_before) {
            self.disconnect(session);
            return Err(TargetError::Connection);
        }
        let answer = statement(self.target);
        if self.rng.chance(self.faults.lost_after) {
            self.disconnect(session);
            return Err(TargetError::Connection);
        }
        answer
    }

    /// Loads one batch, which may randomly fail or raise a warning.
    pub fn load(&mut self, session: SessionId, txn: Txn) -> TargetResult<u32> {
        let mishap = match (self.faults.statement_fails, self.faults.statement_warns) {
            (fails, _) if self.rng.chance(fails) => StatementFault::Fails,
            (_, warns) if self.rng.chance(warns) => StatementFault::Warns,
            _ => StatementFault::None,
        };
        self.execute(session, |target| target.load(session, txn, mishap))
    }

    /// Disconnects the client. The server may detect this with a delay.
    pub fn disconnect(&mut self, session: SessionId) {
        if self.target.bugs.has(Bug::KeepsSessions) {
            return;
        }
        match self.faults.half_open_ms {
            0 => self.target.end_session(session),
            late => self.target.half_open.push((self.now + late, session)),
        }
    }
}
