//! Tracks the copies of dropped tables that the new side of a switch has retained.
//!
//! Reverse replication excludes such a table only while it is unchanged, so that it is not created again
//! on the other side. Once applications write to it or replace it, it is replicated as a new table.

use serde::{Deserialize, Serialize};

use crate::row::digest::Digest;
use crate::schema::TableSchema;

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
            columns: Vec::from_iter(table.columns.iter().map(|column| column.name.clone())),
            rows,
        }
    }
}
