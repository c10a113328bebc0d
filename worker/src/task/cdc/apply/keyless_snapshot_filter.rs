//! Skips changes that the initial copy of a table without a key already contains.
//!
//! Changes to such a table are not idempotent, so the table is copied in one snapshot, and only
//! transactions that are not visible in that snapshot are applied.

use std::collections::{BTreeMap, BTreeSet};

use common::base::id::TableNo;
use connector_base::api::change_stream_and_applier::SourceTransaction;
use connector_base::{Connector, Result};

/// The snapshots in which the tables without a key were copied.
pub struct KeylessSnapshots {
    snapshots: BTreeMap<TableNo, String>,
    /// Tables whose copy already contains the current source transaction.
    skipped: BTreeSet<TableNo>,
}

impl KeylessSnapshots {
    pub fn new(snapshots: BTreeMap<TableNo, String>) -> Self {
        Self {
            snapshots,
            skipped: BTreeSet::new(),
        }
    }

    /// Determines the tables for which a source transaction is skipped.
    pub fn begin_transaction(
        &mut self,
        source: &dyn Connector,
        origin: &SourceTransaction,
    ) -> Result<()> {
        self.skipped.clear();
        for (table, snapshot) in &self.snapshots {
            if source.followable()?.is_in(origin, snapshot)? {
                self.skipped.insert(*table);
            }
        }
        Ok(())
    }

    pub fn contains(&self, no: TableNo) -> bool {
        self.snapshots.contains_key(&no)
    }

    /// Returns whether the table's copy already contains the current source transaction.
    pub fn skips(&self, no: TableNo) -> bool {
        self.skipped.contains(&no)
    }
}
