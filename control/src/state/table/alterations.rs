//! What a job stores about the schema changes that it has applied.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use common::base::id::TableNo;
use common::cutover::retained_tables::RetainedTable;

/// How often a job has brought one of its tables up to date in each way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TableChangeCounts {
    pub altered: u64,
    /// Omits resyncs, requested repairs and the syncs of a write stop.
    pub synced: u64,
    pub reloaded: u64,
    /// Tables that were new to the job.
    pub added: u64,
}

impl TableChangeCounts {
    pub fn is_zero(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.altered += other.altered;
        self.synced += other.synced;
        self.reloaded += other.reloaded;
        self.added += other.added;
    }
}

/// What a job remembers about the schema changes that it has applied.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Alterations {
    pub counts: TableChangeCounts,
    /// The number of new tables in the plan whose reload has not been counted yet.
    pub joining: u64,
    /// In reverse replication, the names that renamed tables have in the original job's plan.
    pub former_names: BTreeMap<TableNo, String>,
    /// Whether a table was altered since the running cutover began to install its write blocks.
    pub is_late: bool,
    /// The dropped tables whose copies reverse replication excludes until they change.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub retained_tables: Vec<RetainedTable>,
}

impl Alterations {
    pub(crate) fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}
