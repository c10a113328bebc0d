//! The source's evidence of when each definition changed during an incremental backup.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::base::id::Millis;
use crate::base::log_position::Position;

/// The [`DdlSubject::Kind`] of a comment, which may belong to a table or a column.
pub const COMMENT_KIND: &str = "comment";

/// The committed DDL in a range of the change log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DdlLog {
    /// In log order.
    pub commits: Vec<DdlCommit>,
    /// Why `commits` lacks drops and overwritten changes. Each listed subject still has the commits
    /// that wrote its current catalog entries.
    pub incomplete: Option<String>,
}

/// What one transaction changed in one definition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DdlCommit {
    /// The position after the transaction.
    pub position: Position,
    pub at: Millis,
    pub subject: DdlSubject,
    pub parts: BTreeSet<DefinitionPart>,
}

impl DdlCommit {
    pub fn new(
        position: Position,
        at: Millis,
        subject: DdlSubject,
        parts: impl IntoIterator<Item = DefinitionPart>,
    ) -> Self {
        Self {
            position,
            at,
            subject,
            parts: BTreeSet::from_iter(parts),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DdlSubject {
    /// A table, by its full name at the time. A rename drops one name and creates another.
    Table(String),
    /// Another object, by its title.
    Object(String),
    /// An unidentified object of this kind.
    Kind(String),
}

impl DdlSubject {
    pub fn name(&self) -> &str {
        let (Self::Table(name) | Self::Object(name) | Self::Kind(name)) = self;
        name
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DefinitionPart {
    /// The name exists after the transaction. With `Dropped`, the subject was replaced.
    Created,
    Dropped,
    /// A column's existence, name, type, default or comment. A rename lists both names, if known.
    Column(String),
    /// A column was added at a stated position.
    ColumnPosition,
    /// An index or a constraint. A rename lists both names, if known.
    Key(String),
    /// An index or a constraint of unknown name.
    AddedKey,
    DroppedKey,
    /// A column of an added key, on a server that alters the key when that column is dropped.
    KeyColumn(String),
    /// The rows were rewritten, or changed without being logged.
    Rows,
    /// The definition is unknown between the two commits that have this number.
    Overwritten(u64),
    /// The options, comment or partitions of a table, or any change of another object.
    Other,
    /// The catalog entry with the table's options was written, as `TRUNCATE` and most DDL do.
    Incidental,
    /// Any part may have changed.
    Unknown,
}
