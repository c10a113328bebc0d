//! Reads and writes the user's rows in tables and sequences that belong to an extension.
//!
//! The extension creates these tables, and the target may have rows of its own in them. They are
//! therefore merged instead of copied like the job's tables.

use std::collections::BTreeSet;

use async_trait::async_trait;
use common::schema::SchemaObject;
use serde::{Deserialize, Serialize};

use super::endpoint_role_and_diagnostics::Role;
use super::error::Result;

/// The kind of the objects that stand for extension tables in a plan.
pub const OBJECT_KIND: &str = "value of extension data";
/// The owner tag that matches every row.
pub const ALL_ROWS: &str = "*";

/// Consecutive rows of one table, as text.
pub type RowPage = Vec<Vec<Option<String>>>;
/// Short values that identify the rows which a job has written.
pub type OwnerTags = BTreeSet<String>;

/// A table or sequence of an extension.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExtensionTable {
    /// A name that does not depend on the extension's schema, such as `job of pg_cron`.
    pub name: String,
    pub extension: String,
    pub columns: Vec<String>,
    pub contents: Contents,
    /// Whether the rows concern the whole database instead of certain tables or values.
    pub is_database_wide: bool,
    /// Whether a job is switched on that works on another database. Sterna does not start it.
    pub has_foreign_jobs: bool,
    /// Whether the rows differ between the backups before and after a recovery point.
    #[serde(skip)]
    pub is_undated: bool,
    /// `None` if the account cannot read all rows.
    pub has_rows: Option<bool>,
}

/// What the rows of an extension table are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Contents {
    #[default]
    Settings,
    /// Scheduled jobs. They are written paused, and read as if Sterna had not paused them.
    Jobs,
    /// A history that grows by itself and may be large.
    Log,
    Sequence,
}

/// How the staged rows change a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MergeMode {
    /// Insert, update and delete. Fails if a row that the job does not own has a staged key.
    #[default]
    Mirror,
    /// Like `Mirror`, but delete nothing.
    Upsert,
    /// Only insert rows whose keys are free.
    InsertMissing,
}

/// The merge of one table.
#[derive(Clone, Debug, Default)]
pub struct TableMerge {
    pub table: ExtensionTable,
    pub mode: MergeMode,
    pub owned: OwnerTags,
    /// Whether the job also owns the existing rows that have the tag of a staged row.
    pub overwrites: bool,
}

/// Access to the extension tables of a database or backup.
#[async_trait]
pub trait ExtensionData: Send + Sync {
    async fn reader(&self, role: Role) -> Result<Box<dyn ExtensionReader>>;

    /// Starts a transaction. With `trial`, it first creates the extensions among those objects, sets
    /// no sequence, and must not be committed.
    async fn writer(&self, trial: Option<&[SchemaObject]>) -> Result<Box<dyn ExtensionWriter>>;

    /// Pauses the scheduled jobs in the named tables. Opening the write block resumes them.
    async fn pause_jobs(&self, _tables: &[String], _is_trial: bool) -> Result<()> {
        Ok(())
    }
}

/// Reads all extension tables as of one moment.
#[async_trait]
pub trait ExtensionReader: Send {
    /// Returns the tables, each after those that it references.
    fn tables(&self) -> Vec<ExtensionTable>;

    /// Starts to read the given columns of a table. `newest` allows omitting all but that many rows.
    async fn open(&mut self, table: &ExtensionTable, newest: Option<u32>) -> Result<()>;

    /// Returns the next rows, or none at the end of the table.
    async fn next_page(&mut self) -> Result<RowPage>;
}

/// Writes extension tables in one transaction.
#[async_trait]
pub trait ExtensionWriter: Send {
    /// Stages the remaining rows of `reader`, and returns their tags.
    async fn stage(
        &mut self,
        merge: &TableMerge,
        reader: &mut dyn ExtensionReader,
    ) -> Result<OwnerTags>;

    /// Merges the staged rows, and verifies them by reading them back. Returns whether a row changed.
    /// After an error here or in `stage`, the transaction continues as of the last merge.
    async fn merge(&mut self) -> Result<bool>;

    async fn commit(&mut self) -> Result<()>;
}
