//! Verification and repair: the options and results of jobs that compare source and target row by
//! row and fix the differences. Submodules compute checksums, pair differing rows and compare
//! schemas.
//!
//! Only the normalization of values is shared with the copy path, so that one bug cannot both
//! corrupt a row and hide it.

pub mod changed_rows;
pub mod checksum;
pub mod column_checks;
mod compared_columns;
pub mod deletion_limit;
pub mod missing_key_constraints;
pub mod planner;
mod rewrite_preview;
pub mod row_diff;
pub mod schema_diff;
pub mod schema_drift_and_failures;
pub mod split;
pub mod view_digest;

use serde::{Deserialize, Serialize};

pub use self::rewrite_preview::RewritePreview;
use crate::assessment::scan_result::ColumnProblems;
use crate::assessment::scan_result::ViolatingRows;
use crate::base::id::{JobUid, TableNo};

use crate::row::digest::Digest;
use crate::schema::KeyRange;
use crate::schema::RangeKey;

/// The options of a verification job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifyOptions {
    /// Globs over `table.column` that select the columns to compare in addition to the key. An
    /// empty list selects all.
    #[serde(default)]
    pub columns: Vec<String>,
    /// The number of ranges per thousand to compare, chosen by a hash of the job's UID; `None` for
    /// all.
    #[serde(default)]
    pub sample_permille: Option<u32>,
    /// Whether to compute checksums on the servers, where both support equally strong ones, and
    /// read only the rows that differ.
    #[serde(default)]
    pub fast: bool,
    /// The limit in rows per second across all workers and both databases; `None` for no limit.
    #[serde(default)]
    pub rows_per_second: Option<u64>,
    /// A CDC job between the same source and target. A mismatch is rechecked after that job has
    /// caught up, before it is reported.
    #[serde(default)]
    pub following: Option<JobUid>,
    /// Whether to ignore schema differences because Sterna did not create the target's schema, as
    /// in reverse replication.
    #[serde(
        rename = "rows_alone",
        default,
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub ignores_schema: bool,
    /// Whether to adopt the target's definitions, as a copy into existing tables does, and to report
    /// only those schema differences that leave values uncompared.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rows_only: bool,
    /// Makes the verification the dry run of a resync or adoption.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preview: Option<RewritePreview>,
}

/// The options of a repair job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairOptions {
    /// Whether to only report the changes instead of making them.
    pub dry_run: bool,
    /// The kinds of differences to repair. An empty list means all except `representation`.
    #[serde(default)]
    pub only: Vec<DifferenceKind>,
    /// The key ranges in which verification found differences.
    pub ranges: Vec<TableRange>,
    /// Whether that verification used [`VerifyOptions::rows_only`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rows_only: bool,
    /// Whether the repair also creates the keys and indexes that the target lacks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repairs_schema: bool,
    /// The source names of the tables whose target rows are of unknown ownership.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared_tables: Vec<String>,
    /// Whether the client has found the CDC job of these databases.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub knows_cdc_job: bool,
    /// That job, if it is applying changes. Only a difference that remains after the job has caught
    /// up counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub streaming_job: Option<JobUid>,
}

/// Key ranges of one table that select the same rows on source and target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableRange {
    /// The full name of the source table. A name is used so that repair plans are human-readable.
    pub table: String,
    /// The source key columns of the ranges; empty for the whole table.
    #[serde(default, rename = "columns")]
    pub key: RangeKey,
    #[serde(default)]
    pub ranges: Vec<KeyRange>,
    /// The [`RowDifference::key_hash`] of each row to repair; empty for all differing rows in the
    /// ranges.
    #[serde(default)]
    pub keys: Vec<String>,
    /// For a snapshot rewrite, the columns by which the ranges select the target's rows; empty if it
    /// concerns all of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub target_key: Vec<String>,
}

/// The kind of difference between a source row and a target row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DifferenceKind {
    /// The row exists only on the source.
    Missing,
    /// The row exists only on the target.
    Extra,
    /// Both sides have a row with this key, but its values differ.
    Different,
    /// The values are equal but stored differently, such as JSON with reordered keys. This is
    /// reported but does not count as a difference.
    Representation,
    /// The row kept changing during verification, so the result is inconclusive.
    InFlight,
}

impl DifferenceKind {
    pub const ALL: [DifferenceKind; 5] = [
        DifferenceKind::Missing,
        DifferenceKind::Extra,
        DifferenceKind::Different,
        DifferenceKind::Representation,
        DifferenceKind::InFlight,
    ];

    /// Returns the name used in reports and JSON output.
    pub fn name(self) -> &'static str {
        match self {
            DifferenceKind::Missing => "missing",
            DifferenceKind::Extra => "extra",
            DifferenceKind::Different => "different",
            DifferenceKind::Representation => "representation",
            DifferenceKind::InFlight => "in_flight",
        }
    }
}

/// A row that differs between source and target, identified by its key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowDifference {
    pub class: DifferenceKind,
    /// The 128-bit hash of the normalized key as 32 hex digits, or of the whole row if the table
    /// has no key.
    pub key_hash: String,
    /// The key columns and their values, or all columns if the table has no key.
    pub key: Vec<(String, Option<String>)>,
    /// The columns that differ; empty for missing and extra rows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub columns: Vec<ColumnDifference>,
    /// Number of missing or extra copies of the row. It exceeds 1 only in tables without a key.
    pub copies: u64,
}

/// The source and target values of one differing column. They are canonical text, or `0x…` for
/// bytes, truncated at `VALUE_SHOWN_BYTES`. `None` is NULL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnDifference {
    pub column: String,
    pub source: Option<String>,
    pub target: Option<String>,
}

/// The number of rows with each kind of difference.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DifferenceCounts {
    pub missing: u64,
    pub extra: u64,
    pub different: u64,
    pub representation: u64,
    pub in_flight: u64,
}

impl DifferenceCounts {
    pub fn add(&mut self, class: DifferenceKind, rows: u64) {
        let count = match class {
            DifferenceKind::Missing => &mut self.missing,
            DifferenceKind::Extra => &mut self.extra,
            DifferenceKind::Different => &mut self.different,
            DifferenceKind::Representation => &mut self.representation,
            DifferenceKind::InFlight => &mut self.in_flight,
        };
        *count += rows;
    }

    pub fn merge(&mut self, other: &DifferenceCounts) {
        self.missing += other.missing;
        self.extra += other.extra;
        self.different += other.different;
        self.representation += other.representation;
        self.in_flight += other.in_flight;
    }

    /// Returns the total of missing, extra and different rows.
    pub fn differing(&self) -> u64 {
        self.missing + self.extra + self.different
    }
}

/// The result of comparing one key range on source and target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeResult {
    pub at_source: Digest,
    pub at_target: Digest,
    pub counts: DifferenceCounts,
    /// Up to `DIFFERENCES_PER_RANGE` differing rows, ordered by key hash.
    #[serde(default)]
    pub listed: Vec<RowDifference>,
    /// In an assessment, the columns with values that do not fit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<ColumnProblems>,
}

/// The result of repairing one range.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairResult {
    pub inserted: u64,
    pub updated: u64,
    pub deleted: u64,
    /// The differences that remained when the range was read again, or for a dry run, all that were
    /// found.
    pub left: RangeResult,
}

/// The accumulated results of a verification or repair job for one table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableVerdict {
    pub ranges: u32,
    pub ranges_done: u32,
    pub at_source: Digest,
    pub at_target: Digest,
    pub counts: DifferenceCounts,
    pub inserted: u64,
    pub updated: u64,
    pub deleted: u64,
    /// In an assessment, the columns with values that do not fit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<ColumnProblems>,
    /// In an assessment, the rows that violate the target's constraints.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub violations: Vec<ViolatingRows>,
}

/// A key range with differences. A repair plan consists of these.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DifferingRange {
    pub table: TableNo,
    /// The range's number within the job, as in `TaskKind::Examine`.
    pub range: u32,
    pub counts: DifferenceCounts,
    /// The differing rows. The list is truncated once the job has stored `DIFFERENCES_PER_JOB` of
    /// them.
    pub listed: Vec<RowDifference>,
}

/// One difference between the expected and the actual target schema.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaDifference {
    /// The source name of the table or other object.
    pub object: String,
    /// The kind of item that differs, such as `table`, `partition`, `column`, `primary_key`,
    /// `index`, `foreign_key`, `check`, `default` or `sequence`.
    pub kind: String,
    /// The name of the column, index or constraint.
    pub name: String,
    /// The definition that the plan expects; `None` if the item should not exist.
    pub expected: Option<String>,
    /// The definition on the target; `None` if the item is missing.
    pub found: Option<String>,
    /// Whether the source never had the item, rather than dropped it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_target_only: bool,
}

impl SchemaDifference {
    /// Returns whether the target lacks a table or column.
    pub fn leaves_values_uncompared(&self) -> bool {
        self.found.is_none() && ["table", "column"].contains(&self.kind.as_str())
    }

    /// Returns a description if the target lacks a primary key, index or foreign key.
    pub fn describe_missing_key(&self) -> Option<String> {
        let is_key = ["primary_key", "index", "foreign_key"].contains(&self.kind.as_str());
        let item = format!("{} {}", self.kind.replace('_', " "), self.name);
        (is_key && self.found.is_none()).then(|| format!("{} of {}", item.trim_end(), self.object))
    }

    /// Returns whether both differences concern the same item.
    pub fn is_about(&self, other: &SchemaDifference) -> bool {
        (&self.object, &self.kind, &self.name) == (&other.object, &other.kind, &other.name)
    }
}
