//! The typed difference between two definitions of one table.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The value that an added column has in the rows that existed before it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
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
#[non_exhaustive]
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
#[non_exhaustive]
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
    /// The comment of a column, or of the table.
    Comment(Option<String>),
    /// The relative order of the kept columns.
    ColumnOrder,
    PrimaryKey,
    AddCheck(super::CheckConstraint),
    DropCheck(super::CheckConstraint),
    AddIndex(String),
    DropIndex(String),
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
}

/// What a copy of the table needs after a change, in ascending order of cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ChangeAction {
    Ignore,
    Alter,
    AlterAndSync,
    Rebuild,
}

/// All changes between two definitions. An index or constraint that only follows a renamed column
/// is unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TableDifference {
    pub changes: Vec<TableChange>,
}
