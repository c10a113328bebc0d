//! The schema history: the identities of source tables, and the layouts that their rows have at
//! each position of the change log.
//!
//! A table's plan may be ahead of the position that a reader has reached. A change stream then
//! projects the rows of earlier layouts onto the plan, so that its consumer sees one layout.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::difference::{Backfill, ChangeAction, ColumnOrigins, TableChange};
use super::{Column, SchemaObject, TableRef, TableSchema};
use crate::base::id::{Millis, TableNo};
use crate::base::log_position::LogOrder;

/// Identifies a column within its table, across renames. It is never reused.
pub type ColumnId = u32;

/// The history of each table that has been traced since it was copied.
pub type SchemaHistory = BTreeMap<TableNo, TableHistory>;

/// The history of one table up to its planned definition. Only the source's connector writes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TableHistory {
    /// The planned definition includes every schema change up to this position.
    pub traced_to: LogOrder,
    /// The server's identifier of the table, if it has one that survives a rename.
    pub table_id: Option<u64>,
    /// The identifier of each column of the planned definition, by name.
    pub column_ids: BTreeMap<String, ColumnId>,
    /// The known earlier layouts that a reader may still meet, oldest first.
    pub layouts: Vec<Layout>,
    /// The values of the columns that an earlier layout lacks.
    pub backfills: BTreeMap<ColumnId, Backfill>,
    /// Further evidence, in the connector's own format.
    pub native: String,
}

/// The name and the columns that a table had in a part of the change log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// No row after this position has the layout.
    pub until: LogOrder,
    pub name: TableRef,
    pub columns: Vec<(ColumnId, Column)>,
}

impl Layout {
    pub fn new(until: LogOrder, name: TableRef, columns: Vec<(ColumnId, Column)>) -> Layout {
        Layout {
            until,
            name,
            columns,
        }
    }
}

/// A renamed value of a column's enum type, or of the element type of its arrays.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenamedLabel {
    /// The column's name in the older definition.
    pub column: String,
    pub from: String,
    pub to: String,
}

impl RenamedLabel {
    pub fn new(column: &str, from: &str, to: &str) -> RenamedLabel {
        let [column, from, to] = [column, from, to].map(str::to_owned);
        RenamedLabel { column, from, to }
    }
}

/// What happened to one table between its planned and its current definition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TableTrace {
    /// The current definition as inspected, under its current name; `None` if the table was dropped.
    pub definition: Option<TableSchema>,
    pub origins: ColumnOrigins,
    /// Why the change log, the origins and the fields below may not explain the current rows.
    pub unlogged_rows: Option<String>,
    /// The table partitions whose rows were dropped with them, where partitions are not tables.
    pub dropped_partitions: Vec<String>,
    /// The enum values to rename, which changes the existing rows as on the source.
    pub renamed_labels: Vec<RenamedLabel>,
    /// The columns, by current name, whose type is the same one with another name or other labels.
    pub renamed_types: Vec<String>,
    /// The history to store if the definition is adopted.
    pub history: TableHistory,
    /// The position and commit time of each change, if the change log shows them all.
    pub changed_at: Vec<(LogOrder, Millis)>,
    /// The statements, or a description of the changes, for messages.
    pub statement: String,
}

impl TableTrace {
    /// Returns whether logged statements explain the definition and the rows.
    pub fn is_proven(&self) -> bool {
        self.unlogged_rows.is_none() && !self.changed_at.is_empty()
    }

    /// Returns what a change needs in a copy with the source's types. The definitions alone do not
    /// tell a renamed type from another one, nor whether a conversion has kept every value.
    pub fn action_for(&self, change: &TableChange) -> ChangeAction {
        let keeps_values = |name: &String| {
            let key = self.definition.as_ref().map(TableSchema::change_key);
            self.is_proven() && key.is_some_and(|key| !key.is_empty() && !key.contains(name))
        };
        match change {
            TableChange::ChangeType(name)
                if self.renamed_types.contains(name) || keeps_values(name) =>
            {
                ChangeAction::Alter
            }
            other => other.action(),
        }
    }
}

/// The schema changes up to the end of the change log. It needs no further access to the source, so
/// it can be stored and applied later.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SchemaTrace {
    /// The tables that may differ from their plans, or whose rows changed without being logged.
    pub changed: BTreeMap<TableNo, TableTrace>,
    /// The first or updated histories of other tables.
    pub unchanged: SchemaHistory,
    /// The source's types, sequences and other objects, as inspected with the definitions.
    pub objects: Vec<SchemaObject>,
}
