//! Basic types that describe an endpoint: its role in a job, its host, the waits that it can
//! explain, and its CDC resources.

use common::base::id::JobUid;

/// Whether an endpoint is used as a source or as a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Source,
    Target,
}

/// The clock and data directory of a database server. See `Monitor::host_info`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostInfo {
    /// The server's clock in microseconds of Unix time, or `None` if the database runs inside this
    /// process.
    pub clock_us: Option<i64>,
    /// The data directory, or `None` if the server does not reveal it to this account.
    pub directory: Option<String>,
}

/// The condition for which a Sterna session is waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitCondition {
    /// The end of all open write transactions, as required before CDC starts.
    Open,
    /// A lock held by another session.
    Lock,
}

/// A resource, such as a replication slot, that retains changes on a source for a job. See
/// `Publications::list_slots`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CdcResource {
    /// The resource's name on the server.
    pub name: String,
    pub job: JobUid,
    /// Whether the owning job is currently running.
    pub in_use: bool,
    /// Bytes of change log that the resource retains.
    pub bytes: u64,
}
