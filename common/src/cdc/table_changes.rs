//! The net changes of one table with its updates kept apart from deletes and inserts, so that a
//! database target can update rows in place.

use super::net_changes::NetChanges;
use crate::base::id::TableNo;
use crate::row::batch::RowBatch;

/// [`NetChanges`] and the updates of whole rows, which follow its deletes and precede its inserts.
/// The updates take effect together, so rows may exchange keys and unique values. In non-strict
/// mode, an update of a missing row inserts it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TableChanges {
    pub net: NetChanges,
    /// The target row of each update, in the form of [`NetChanges::deletes`].
    pub updated_keys: RowBatch,
    /// The new values of each update, in the form of [`NetChanges::inserts`].
    pub updates: RowBatch,
    /// Whether later changes of the target transaction may free unique values that these rows need.
    /// The caller must not change these rows again before it commits.
    pub is_partial: bool,
    /// Whether the table's secondary indexes may not have been built yet.
    pub lacks_indexes: bool,
}

impl From<NetChanges> for TableChanges {
    fn from(net: NetChanges) -> TableChanges {
        TableChanges {
            updated_keys: RowBatch::new(net.deletes.columns()),
            updates: RowBatch::new(net.inserts.columns()),
            net,
            is_partial: false,
            lacks_indexes: false,
        }
    }
}

impl TableChanges {
    /// Returns no changes, for keys of `key_columns` cells and rows of `columns` cells.
    pub fn new(table: TableNo, key_columns: usize, columns: usize, strict: bool) -> TableChanges {
        TableChanges::from(NetChanges {
            table,
            truncate: false,
            deletes: RowBatch::new(key_columns),
            inserts: RowBatch::new(columns),
            patches: Vec::new(),
            strict,
        })
    }

    /// Returns no changes for the same table and mode.
    pub fn empty_like(&self) -> TableChanges {
        let (key_columns, columns) = (self.updated_keys.columns(), self.updates.columns());
        TableChanges::new(self.net.table, key_columns, columns, self.net.strict)
    }

    /// Removes and returns the changes that follow the updates: inserts and patches.
    pub fn split_off_inserts(&mut self) -> TableChanges {
        let mut later = self.empty_like();
        std::mem::swap(&mut later.net.inserts, &mut self.net.inserts);
        later.net.patches = std::mem::take(&mut self.net.patches);
        later
    }

    /// Expresses each update as a delete and an insert.
    pub fn into_net(mut self) -> NetChanges {
        if !self.updates.is_empty() {
            self.net.deletes.append(&self.updated_keys);
            self.updates.append(&self.net.inserts);
            self.net.inserts = self.updates;
        }
        self.net
    }
}
