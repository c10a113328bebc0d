//! Schema changes within a chain of incremental backups.
//!
//! If a table's stored rows do not determine its rows after DDL, its changes end there. The table is
//! then *outdated* until a later incremental backup continues it from a [`TableCopy`].

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::ArchiveTimestamp;
use crate::base::log_position::Position;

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
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableCopy {
    pub backup: String,
    /// The source name of each table, by its name in the backup.
    pub tables: BTreeMap<String, String>,
    /// The position at which the copy is consistent. Earlier changes of its tables are not stored.
    pub to: Position,
    pub until: ArchiveTimestamp,
}
