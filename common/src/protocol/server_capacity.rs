//! The free connections and replication slots that a worker counts on a database server, and the
//! part of them that the leader has reserved.

use serde::{Deserialize, Serialize};

/// The sessions to which a limit of a server applies.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LimitScope {
    Server,
    Account(String),
    Database(String),
    ReplicationSlots,
    /// The processes that send the log of a replication slot. Those of Sterna count as spare, because
    /// the leader cannot tell whether a stream is connected.
    LogSenders,
}

impl LimitScope {
    /// Returns whether the limit counts change streams rather than connections.
    pub fn is_replication(&self) -> bool {
        matches!(self, LimitScope::ReplicationSlots | LimitScope::LogSenders)
    }
}

/// The limits that apply to one endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerCapacity {
    /// Identifies the running server under all its addresses, if the account may read that.
    pub server_id: Option<String>,
    /// The room under each limit, beyond the reserve for applications. Empty if it is unknown.
    pub spare: Vec<(LimitScope, i64)>,
    /// Whether the server was too full to accept the measuring connection.
    pub is_refused: bool,
    /// Whether the measurement failed for a reason that may pass, such as a restart.
    pub is_unreachable: bool,
}

impl ServerCapacity {
    /// Returns the spare connections under the tightest limit.
    pub fn spare_connections(&self) -> Option<i64> {
        let limits = self.spare.iter();
        let limits = limits.filter(|(scope, _)| !scope.is_replication());
        limits.map(|(_, spare)| *spare).min()
    }
}

/// The claims of other jobs on the server of an endpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerSharing {
    /// The connections that the server shows as free, but that are reserved.
    pub reserved: u32,
    /// Whether the server lacks room for the idle connections of all its jobs.
    pub is_crowded: bool,
    /// Whether a copy in automatic mode must leave the free replication slots to CDC jobs.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_replication_slot: bool,
}
