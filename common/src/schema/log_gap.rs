//! The reasons why a source's change log cannot replicate a table.

use serde::{Deserialize, Serialize};

/// The `native_options` of a partitioned table that has an unlogged table partition.
pub const UNLOGGED_PARTITIONS: &str = "UNLOGGED PARTITIONS";
/// The `native_options` of a table with [`LogGap::NoReplicaIdentity`], and of its partitioned tables.
pub const NO_REPLICA_IDENTITY: &str = "NO REPLICA IDENTITY";
/// The start of the `native_options` of a hypertable. The calls that define its dimensions follow.
pub const HYPERTABLE: &str = "HYPERTABLE ";

/// Why the change log does not cover a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogGap {
    /// The table, or one of the table partitions that are read through it, writes no WAL.
    Unlogged,
    /// The table has or needs REPLICA IDENTITY FULL, which cannot cover its virtual generated column.
    /// Publishing it would make the server reject updates.
    NoReplicaIdentity,
    /// The log omits foreign key cascades to the table, and the job cannot reproduce them.
    Cascades,
    /// The storage engine keeps the changes of failed statements, or loses rows in a restart.
    NonTransactional,
    /// The log mixes history rows with current ones, or has only the table's statements.
    SystemVersioned,
    /// The table cannot have the triggers that capture changes.
    Virtual,
    /// Unique values move between rows so often that no replay after a sync has succeeded.
    MovingUniqueValues,
    /// The rows are in chunks that an extension creates, compresses and drops without logging rows.
    Hypertable,
}

impl LogGap {
    /// Returns the adjective that describes such a table.
    pub fn label(self) -> &'static str {
        match self {
            LogGap::Unlogged => "unlogged",
            LogGap::NoReplicaIdentity => "unpublishable",
            LogGap::Cascades => "unlogged cascades",
            LogGap::NonTransactional => "non-transactional",
            LogGap::SystemVersioned => "system-versioned",
            LogGap::Virtual => "virtual",
            LogGap::MovingUniqueValues => "moving unique values",
            LogGap::Hypertable => "hypertable",
        }
    }
}
