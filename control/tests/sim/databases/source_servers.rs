//! Model of the servers that answer at the source's address, one after another, and of the rows
//! that their transactions write.
//!
//! A failover may lose the latest transactions. The new server then uses their positions for other
//! transactions, so a position alone does not identify a history.

use std::collections::BTreeMap;

use common::base::error_code::Code;
use common::schema::server_identity::ServerInstance;

use super::source_change_log::SourceLog;
use super::target_model::{TargetError, TargetResult};

/// A server's number. Each failover increments it.
pub type ServerNo = usize;
/// The position of a transaction and the server on which it committed.
pub type SourceTxn = (u64, ServerNo);
/// The last transaction that wrote each key.
pub type Rows = BTreeMap<u64, SourceTxn>;

/// Returns the key that the transaction at `position` writes. Each key is inserted and then updated
/// once, so that later writes do not hide an error.
pub fn key_of(position: u64) -> u64 {
    position / 2
}

#[derive(Clone, Copy, Debug, Default)]
struct Server {
    /// The last position that this server shares with its predecessor.
    fork: u64,
    /// The number of transactions that all failovers up to this server have lost.
    lost: u64,
}

#[derive(Clone, Debug, Default)]
pub struct SourceServers {
    /// The servers after the first one.
    promoted: Vec<Server>,
    /// The change log is available after this position. `u64::MAX` stands for a dropped slot.
    pub retained_after: u64,
}

impl SourceServers {
    pub fn current(&self) -> ServerNo {
        self.promoted.len()
    }

    /// Returns the end of the current server's log.
    pub fn end(&self, now: u64) -> u64 {
        SourceLog::end_position(now) - self.promoted.last().map_or(0, |server| server.lost)
    }

    /// Promotes a replica that lacks up to `lost` of the latest transactions.
    pub fn fail_over(&mut self, now: u64, lost: u64) {
        let fork = self.end(now).saturating_sub(lost);
        let lost = SourceLog::end_position(now) - fork;
        self.promoted.push(Server { fork, lost });
    }

    /// Fails unless `pin` is the server that answers. Without a pin, any server is accepted.
    pub fn confirm(&self, pin: Option<ServerNo>) -> TargetResult<()> {
        match pin {
            Some(pin) if pin != self.current() => Err(TargetError::Source(Code::SourceOther)),
            _ => Ok(()),
        }
    }

    /// Fails unless the log has every change after `position`.
    pub fn check_retained(&self, position: u64) -> TargetResult<()> {
        if position < self.retained_after {
            return Err(TargetError::Source(Code::LogLost));
        }
        Ok(())
    }

    /// Returns whether the current server has the history of `earlier` up to `position`.
    pub fn continues(&self, earlier: ServerNo, position: u64) -> bool {
        let mut later = self.promoted[earlier..].iter();
        later.all(|server| position <= server.fork)
    }

    /// Returns the transaction at `position` in the history of `server`.
    pub fn transaction(&self, server: ServerNo, position: u64) -> SourceTxn {
        let mut ancestors = self.promoted[..server].iter();
        let writer = ancestors.rposition(|server| server.fork < position);
        (position, writer.map_or(0, |at| at + 1))
    }

    /// Returns the rows that the transactions of `server` after `from` and up to `until` write.
    pub fn rows(&self, server: ServerNo, from: u64, until: u64) -> Rows {
        let write = |position| (key_of(position), self.transaction(server, position));
        (from + 1..=until).map(write).collect()
    }

    /// Returns the rows of the current server whose keys `is_selected` accepts.
    pub fn read(&self, now: u64, is_selected: impl Fn(u64) -> bool) -> Rows {
        let mut rows = self.rows(self.current(), 0, self.end(now));
        rows.retain(|key, _| is_selected(*key));
        rows
    }

    pub fn identity(&self) -> String {
        self.current().to_string()
    }

    pub fn instance(&self) -> ServerInstance {
        ServerInstance {
            persistent_id: "sim".to_owned(),
            runtime_id: self.identity(),
            started_at_ms: 0,
            seen_at_ms: 1,
        }
    }
}

/// The inverse of [`SourceServers::identity`].
pub fn server_of(identity: &str) -> ServerNo {
    identity.parse().expect("an identity is a server number")
}
