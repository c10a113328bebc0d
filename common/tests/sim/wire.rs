//! The unreliable connection between a worker and the target: lost statements, lost responses,
//! half-open connections and failing statements.

use crate::plant::Bug;
use crate::rng::Rng;
use crate::target::{Answer, Mishap, Refusal, SessionId, Target, Txn};

/// Fault settings of one worker's connections to the target. Rates are per thousand statements.
#[derive(Clone, Copy, Debug, Default)]
pub struct Weather {
    pub cut: bool,
    pub lost_before: u64,
    pub lost_after: u64,
    /// Time that the server takes to detect a lost connection.
    pub half_open_ms: u64,
    pub statement_fails: u64,
    pub statement_warns: u64,
}

pub struct Wire<'a> {
    pub target: &'a mut Target,
    pub rng: &'a mut Rng,
    pub weather: Weather,
    pub now: u64,
}

impl Wire<'_> {
    pub fn connect(&mut self) -> Answer<SessionId> {
        if self.weather.cut || self.rng.chance(self.weather.lost_before) {
            return Err(Refusal::Connection);
        }
        self.target.connect()
    }

    /// Executes one statement on `session`. The request or the response may be lost.
    pub fn ask<T>(
        &mut self,
        session: SessionId,
        statement: impl FnOnce(&mut Target) -> Answer<T>,
    ) -> Answer<T> {
        if self.weather.cut || self.rng.chance(self.weather.lost_before) {
            self.hang_up(session);
            return Err(Refusal::Connection);
        }
        let answer = statement(self.target);
        if self.rng.chance(self.weather.lost_after) {
            self.hang_up(session);
            return Err(Refusal::Connection);
        }
        answer
    }

    /// Loads one batch, which may randomly fail or raise a warning.
    pub fn load(&mut self, session: SessionId, txn: Txn) -> Answer<u32> {
        let mishap = match (self.weather.statement_fails, self.weather.statement_warns) {
            (fails, _) if self.rng.chance(fails) => Mishap::Fails,
            (_, warns) if self.rng.chance(warns) => Mishap::Warns,
            _ => Mishap::None,
        };
        self.ask(session, |target| target.load(session, txn, mishap))
    }

    /// Disconnects the client. The server may detect this with a delay.
    pub fn hang_up(&mut self, session: SessionId) {
        if self.target.bugs.has(Bug::KeepsSessions) {
            return;
        }
        match self.weather.half_open_ms {
            0 => self.target.end_session(session),
            late => self.target.doomed.push((self.now + late, session)),
        }
    }
}
