//! Decides whether two connections reached the same database server.
//!
//! A replica can equal its primary in every stored identifier, and a restart changes every volatile one. Time tells
//! the two cases apart: a restarted server started after the job last saw it, while a replica was already running.

use serde::{Deserialize, Serialize};

/// A running server, as an account without privileges sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerInstance {
    /// Survives a restart. Replicas may share it.
    pub persistent_id: String,
    /// Differs between servers that run at the same time. A restart may change it.
    pub runtime_id: String,
    /// Unix time on the server's clock.
    pub started_at_ms: u64,
    /// When the server answered, on the same clock.
    pub seen_at_ms: u64,
}

impl ServerInstance {
    /// Whether `other` is this server, possibly before or after a restart.
    pub fn is_same_server(&self, other: &ServerInstance) -> bool {
        let overlapped =
            other.started_at_ms < self.seen_at_ms && self.started_at_ms < other.seen_at_ms;
        self.runtime_id == other.runtime_id
            || (self.persistent_id == other.persistent_id && !overlapped)
    }
}

/// The servers that a job inspected. None for a file or an archive, and where the job accepts a new server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Servers {
    pub source: Option<ServerInstance>,
    pub target: Option<ServerInstance>,
}
