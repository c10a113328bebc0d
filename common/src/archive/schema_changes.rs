//! Schema changes within a chain of incremental backups.
//!
//! If a table's stored rows do not determine its rows after DDL, its changes end there. The table is
//! then *outdated* until a later incremental backup continues it from a [`TableCopy`].

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::ArchiveTimestamp;
use crate::base::log_position::Position;

/// The folder within a backup that holds the copies of its outdated tables, as an archive of its own.
pub const COPIES_FOLDER: &str = "copies";

/// A schema change on the source that an incremental backup found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaChange {
    /// The source names of the affected tables, or the title of another object.
    pub tables: BTreeSet<String>,
    pub effect: SchemaChangeEffect,
    /// The start of the DDL statement, or a description if the change log contains no DDL.
    pub statement: String,
    pub position: Position,
    pub at: ArchiveTimestamp,
    /// If false, `position` and `at` only say when the change was noticed. It happened earlier, but
    /// after the parent backup.
    pub is_exact: bool,
}

/// The effect of a [`SchemaChange`] on the stored rows of its tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SchemaChangeEffect {
    /// The rows remain valid, as after `CREATE INDEX`.
    None,
    /// The tables were altered or created, and cannot be restored until they are copied.
    Outdated,
    Dropped,
    /// The tables can be restored again, from a new copy.
    Copied,
}

/// A full backup of some tables, in the [`COPIES_FOLDER`] of an incremental backup's parent. It
/// replaces the rows that the chain had for these tables.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableCopy {
    pub backup: String,
    /// The source name of each table, by its name in the backup.
    pub tables: BTreeMap<String, String>,
    /// The position at which the copy is consistent. Earlier changes of its tables are not stored.
    pub to: Position,
    pub until: ArchiveTimestamp,
}

impl TableCopy {
    /// Returns the entry for this copy in a backup's list of schema changes.
    pub fn to_schema_change(&self) -> SchemaChange {
        SchemaChange {
            tables: self.tables.values().cloned().collect(),
            effect: SchemaChangeEffect::Copied,
            statement: "copied again".to_owned(),
            position: self.to.clone(),
            at: self.until,
            is_exact: true,
        }
    }
}

/// The ways in which the tables at the end of an incremental backup differ from its parent's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TableChanges {
    /// The copy from which some tables continue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy: Option<TableCopy>,
    /// The source names of the tables that need a new copy.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub outdated: BTreeSet<String>,
    /// The source names of the tables that were dropped.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub dropped: BTreeSet<String>,
}

impl TableChanges {
    pub fn is_empty(&self) -> bool {
        *self == TableChanges::default()
    }

    /// Returns whether the next incremental backup can store further changes of this source table.
    pub fn continues(&self, table: &str) -> bool {
        !self.outdated.contains(table) && !self.dropped.contains(table)
    }
}
