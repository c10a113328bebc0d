//! Tracks the copies of dropped tables that the new side of a switch has retained.
//!
//! Reverse replication excludes such a table only while it is unchanged, so that it is not created again
//! on the other side. Once applications write to it or replace it, it is replicated as a new table.
//!
//! A worker lists these tables among the `unrelated_tables` of [`super::InstalledBlocks`], which cannot
//! get another field.

use serde::{Deserialize, Serialize};

use crate::row::digest::Digest;
use crate::schema::TableSchema;

/// Marks such an entry. An older coordinator takes it for the name of a table that does not exist.
const ENTRY_PREFIX: &str = "\u{1}retained ";

/// The state of a retained table before its side became active.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetainedTable {
    /// The full name on that side.
    pub name: String,
    pub columns: Vec<String>,
    pub rows: Digest,
}

impl RetainedTable {
    pub fn new(table: &TableSchema, rows: Digest) -> RetainedTable {
        RetainedTable {
            name: table.full_name(),
            columns: Vec::from_iter(table.columns.iter().map(|it| it.name.clone())),
            rows,
        }
    }

    pub fn to_entry(&self) -> String {
        let json = serde_json::to_string(self).expect("names and numbers are valid JSON");
        format!("{ENTRY_PREFIX}{json}")
    }
}

/// Removes the results of [`RetainedTable::to_entry`] from a list of tables, and returns them.
pub fn take_entries(unrelated: &mut Vec<String>) -> Vec<RetainedTable> {
    let parse = |entry: &String| serde_json::from_str(entry.strip_prefix(ENTRY_PREFIX)?).ok();
    let tables = Vec::from_iter(unrelated.iter().filter_map(parse));
    unrelated.retain(|entry| !entry.starts_with(ENTRY_PREFIX));
    tables
}
