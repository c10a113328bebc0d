//! The typed difference between two definitions of one table.

mod comparison;
mod effects;
mod objects;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::comparison::{origins_by_name, widens, with_renamed_references};
pub use self::objects::{are_same_objects, is_same_object};

/// The value that an added column has in the rows that existed before it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Backfill {
    Null,
    /// One cell, in the form in which the table's change stream delivers it.
    Value(Vec<u8>),
    /// The rows have different values, or the source has not kept the value.
    Unknown,
}

/// Where a column of the newer definition comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ColumnOrigin {
    /// The column of the older definition with this name.
    Kept(String),
    Added(Backfill),
}

/// The origin of every column of the newer definition, by its name there.
pub type ColumnOrigins = BTreeMap<String, ColumnOrigin>;

/// One change of a table. Dropped items have their old names, and all others their new names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TableChange {
    /// The table has another name or schema.
    RenameTable,
    AddColumn {
        name: String,
        backfill: Backfill,
    },
    DropColumn(String),
    RenameColumn {
        from: String,
        to: String,
    },
    /// The column's new type holds every old value unchanged, as an enum with more values does.
    WidenType(String),
    /// Any other change of a column's type, character set or collation.
    ChangeType(String),
    SetNotNull(String),
    DropNotNull(String),
    /// A column's default or `ON UPDATE` clause.
    Default(String),
    /// A column's auto-increment or identity attribute.
    AutoIncrement(String),
    /// A column's generation expression.
    Generation(String),
    /// Any other attribute of a column, such as its storage, compression or visibility.
    ColumnOptions(String),
    /// The comment of a column, or of the table.
    Comment(Option<String>),
    /// The relative order of the kept columns.
    ColumnOrder,
    PrimaryKey,
    AddCheck(super::CheckConstraint),
    DropCheck(super::CheckConstraint),
    AddIndex(String),
    DropIndex(String),
    /// A secondary index or the index of the primary key.
    RenameIndex {
        from: String,
        to: String,
    },
    AddForeignKey(super::ForeignKey),
    DropForeignKey(super::ForeignKey),
    /// The table's list of partitions, its partition bounds or its parent tables.
    Partitioning,
    /// The storage engine, persistence or another table option.
    Options,
    /// A property that the engine cannot alter, such as PostgreSQL's partition key, or one that decides
    /// whether the change log covers the table.
    Structure,
}

impl TableChange {
    /// Returns what the change needs by itself. Rows that changed without being logged also need a sync.
    pub fn action(&self) -> ChangeAction {
        match self {
            Self::PrimaryKey | Self::Structure => ChangeAction::Rebuild,
            Self::AddColumn {
                backfill: Backfill::Unknown,
                ..
            }
            | Self::ChangeType(_)
            | Self::Generation(_) => ChangeAction::AlterAndSync,
            Self::RenameTable
            | Self::AddColumn { .. }
            | Self::DropColumn(_)
            | Self::RenameColumn { .. }
            | Self::WidenType(_)
            | Self::SetNotNull(_)
            | Self::DropNotNull(_)
            | Self::Default(_)
            | Self::AutoIncrement(_)
            | Self::ColumnOptions(_)
            | Self::Comment(_)
            | Self::ColumnOrder
            | Self::AddCheck(_)
            | Self::DropCheck(_)
            | Self::DropIndex(_)
            | Self::RenameIndex { .. }
            | Self::DropForeignKey(_)
            | Self::Partitioning
            | Self::Options => ChangeAction::Alter,
            Self::AddIndex(_) | Self::AddForeignKey(_) => ChangeAction::Ignore,
        }
    }

    /// Returns whether the change adds a condition on each row, which earlier rows may violate.
    pub fn may_reject_rows(&self) -> bool {
        matches!(self, Self::SetNotNull(_) | Self::AddCheck(_))
    }

    /// Returns whether the change renames the table, or changes the layout of existing columns.
    pub fn redefines_existing(&self) -> bool {
        *self == Self::RenameTable
            || (self.changes_layout() && !matches!(self, Self::AddColumn { .. }))
    }

    /// Returns whether the change affects the names, order or types of a row's cells, or its key.
    pub fn changes_layout(&self) -> bool {
        matches!(
            self,
            Self::AddColumn { .. }
                | Self::DropColumn(_)
                | Self::RenameColumn { .. }
                | Self::WidenType(_)
                | Self::ChangeType(_)
                | Self::Generation(_)
                | Self::ColumnOrder
                | Self::PrimaryKey
        )
    }
}

/// What a copy of the table needs after a change, in ascending order of cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChangeAction {
    /// Replication needs no statement. New indexes and foreign keys wait for the end of the job.
    Ignore,
    Alter,
    AlterAndSync,
    Rebuild,
}

/// All changes between two definitions. An index or constraint that only follows a renamed column
/// is unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableDifference {
    pub changes: Vec<TableChange>,
}

impl TableDifference {
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    pub fn has(&self, test: impl Fn(&TableChange) -> bool) -> bool {
        self.changes.iter().any(test)
    }

    /// Returns the most expensive action that a change needs.
    pub fn action(&self) -> ChangeAction {
        let actions = self.changes.iter().map(TableChange::action);
        actions.max().unwrap_or(ChangeAction::Ignore)
    }

    /// See [`TableChange::changes_layout`].
    pub fn changes_layout(&self) -> bool {
        self.has(TableChange::changes_layout)
    }
}

impl FromIterator<TableChange> for TableDifference {
    fn from_iter<I: IntoIterator<Item = TableChange>>(changes: I) -> Self {
        Self {
            changes: Vec::from_iter(changes),
        }
    }
}
