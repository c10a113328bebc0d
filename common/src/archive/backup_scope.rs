//! The scope of a backup: its source database and table selection. Backups with equal scopes form a
//! series.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The source and table selection of a backup.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BackupScope {
    /// Host, port and database, or a file's path. Holds no credentials.
    pub location: String,
    pub selection: BackupSelection,
}

/// The options that make a backup differ from its source. The default selects everything.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupSelection {
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub include: BTreeSet<String>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub exclude: BTreeSet<String>,
    /// SHA-256 of the job's table rules, which may filter rows or mask columns.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rules: Option<String>,
}

impl BackupSelection {
    pub fn is_partial(&self) -> bool {
        *self != BackupSelection::default()
    }
}
