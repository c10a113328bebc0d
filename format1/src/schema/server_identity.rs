//! Decides whether two connections reached the same database server.
//!
//! A replica can equal its primary in every stored identifier, and a restart changes every volatile one. Time tells
//! the two cases apart: a restarted server started after the job last saw it, while a replica was already running.

use serde::{Deserialize, Serialize};

/// The identity of a running server, as far as an unprivileged account can read it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerInstance {
    /// An identifier that survives a restart. Replicas may share it.
    pub persistent_id: String,
    /// An identifier that differs between concurrently running servers. A restart may change it.
    pub runtime_id: String,
    /// The server's start time, in Unix milliseconds on its own clock.
    pub started_at_ms: u64,
    /// The time at which the server was queried, in Unix milliseconds on its own clock.
    pub seen_at_ms: u64,
}

/// The source and target servers that a job inspected. An entry is `None` for a file or an archive,
/// or if the job accepts a new server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobServers {
    pub source: Option<ServerInstance>,
    pub target: Option<ServerInstance>,
}
