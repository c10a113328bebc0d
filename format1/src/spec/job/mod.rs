//! The job specification: the source, target and options that the user submits, and their
//! validation.

pub mod backup_options;
mod cast_settings;
mod extension;
mod failure_remedies;
mod notifications;
mod option_diff;
mod table_selection;
mod validation;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::backup_options::BackupChainRole;
pub use self::extension::{JobSpecExtension, RewriteOverrides, RewritePreview};
pub use self::notifications::{NotifyEvent, NotifyOptions};
pub use self::option_diff::{OptionChange, THROTTLE_KEY, diff_specs};
pub use super::endpoint::Endpoint;
use super::transform_rules::{TableRule, TypeCast};
use crate::base::id::{JobId, JobUid};
use crate::base::{glob_pattern, limits};
use crate::cutover::{CutoverOptions, ReverseReplication};
use crate::plan::data_loss::LossAcceptance;
use crate::schema::TableSchema;
use crate::throttle::ThrottleSettings;
use crate::verify::{RepairOptions, VerifyOptions};

/// The `[snapshot]` section of a job file.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotOptions {
    /// Read a snapshot even if CDC is available.
    pub always: bool,
    /// Writes may be blocked briefly so that several sessions start at the same point.
    pub lock: bool,
}

impl SnapshotOptions {
    pub fn is_default(&self) -> bool {
        *self == SnapshotOptions::default()
    }
}

/// The handling of tables that already exist on the target.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TargetMode {
    /// Reject the job if any of its tables already exists on the target.
    #[default]
    RequireEmpty,
    /// Add rows to the existing tables. A duplicate key is an error.
    Append,
    /// Truncate the existing tables before copying.
    Truncate,
    /// Drop and recreate the existing tables.
    Recreate,
}

/// The handling of writes to the source while the job runs.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FollowMode {
    /// The default: [`FollowMode::PointInTime`] if the change log is usable, otherwise snapshot
    /// mode.
    #[default]
    Auto,
    /// Copy only. The job fails if the source is written to during the copy.
    Off,
    /// Copy, replay the changes made during the copy, and then stop.
    PointInTime,
    /// Copy, then replicate continuously until the user completes or cancels the job.
    Live,
}

/// The handling of schema changes on the source during CDC.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DriftMode {
    /// Stop with an error that names the table, and keep the replication position.
    #[default]
    Stop,
    /// Continue automatically, by applying the schema change or reloading the altered table.
    Apply,
}

/// The handling of a target table whose source table is dropped during CDC.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DroppedTablePolicy {
    /// Keep the target table unchanged and list it in the report.
    #[default]
    Keep,
    /// Drop the target table when the job completes, after all other tables are verified.
    Drop,
}

impl DroppedTablePolicy {
    fn is_keep(&self) -> bool {
        *self == DroppedTablePolicy::Keep
    }
}

/// The verification performed at the end of a job.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VerifyMode {
    /// Read every row of the target back and compare its digest with what was read on the source.
    #[default]
    Full,
    /// Skip verification. The report states that it was skipped.
    None,
}

/// Limits on a job's concurrent connections. With `None`, only the available worker slots limit
/// them.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionLimits {
    /// Maximum number of concurrent work units that use the source. Each holds one connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_source_connections: Option<u32>,
    /// Maximum number of concurrent work units that use the target. Each holds one connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_target_connections: Option<u32>,
}

impl ConnectionLimits {
    fn is_default(&self) -> bool {
        *self == ConnectionLimits::default()
    }
}

/// The kind of a job: migration, verification, repair or assessment.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobPurpose {
    /// Copy the data, and replicate changes if requested.
    #[default]
    Migrate,
    /// Compare source and target row by row, without changing either.
    Verify(VerifyOptions),
    /// Make the target's rows in selected key ranges equal to the source's. Only the target is
    /// changed.
    Repair(RepairOptions),
    /// Find the source values that a migration could not store, without changing either database.
    Assess,
}

impl JobPurpose {
    pub fn is_migration(&self) -> bool {
        *self == JobPurpose::Migrate
    }
}

/// The settings of a reload job, which copies some tables of a running CDC job again.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReloadSpec {
    pub of: JobId,
    /// The UID of the parent CDC job.
    pub uid: JobUid,
    /// The name prefix of the staging schemas (in SQLite, staging tables) that hold the new copies
    /// until the table swap.
    pub place: String,
    /// The [`JobSpec::include`] patterns of the parent job.
    #[serde(default)]
    pub within: Vec<String>,
    /// Tables of the parent job that had been dropped on the source when the reload started.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub gone: BTreeSet<String>,
    /// Maps each table partition of the parent job to its partitioned table on the target.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub wholes: BTreeMap<String, String>,
}

/// The specification of a job, as submitted by the user.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSpec {
    /// The job name: up to 64 letters, digits, `-`, `_` and `.`.
    pub name: String,
    #[serde(default, skip_serializing_if = "JobPurpose::is_migration")]
    pub purpose: JobPurpose,
    pub source: Endpoint,
    pub target: Endpoint,
    /// Glob patterns for the tables to include. An empty list includes all tables.
    #[serde(default)]
    pub include: Vec<String>,
    #[serde(default)]
    pub exclude: Vec<String>,
    #[serde(default)]
    pub target_mode: TargetMode,
    /// Allows `recreate` and `truncate` on a target that a cutover made the active side.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub overwrite_active_target: bool,
    #[serde(default)]
    pub verify: VerifyMode,
    #[serde(default)]
    pub allow_changing_source: bool,
    #[serde(default, skip_serializing_if = "SnapshotOptions::is_default")]
    pub snapshot: SnapshotOptions,
    /// The desired size of a partition, based on the source's size estimates. The next field sets
    /// the bucket size.
    #[serde(default = "partition_bytes")]
    pub partition_bytes: u64,
    #[serde(default = "bucket_bytes")]
    pub bucket_bytes: u64,
    /// Tables no larger than this are one partition.
    #[serde(default = "split_bytes_min")]
    pub split_bytes_min: u64,
    #[serde(default, skip_serializing_if = "ConnectionLimits::is_default")]
    pub parallel: ConnectionLimits,
    /// Throttling settings, which limit the load on source and target.
    #[serde(default, skip_serializing_if = "is_default")]
    pub throttle: Box<ThrottleSettings>,
    /// The data losses that the user accepts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accept: Vec<LossAcceptance>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub casts: Vec<TypeCast>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<TableRule>,
    /// The real encoding of text in a `SQL_ASCII` database or in `latin1` columns, as
    /// comma-separated names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_encoding: Option<String>,
    /// Whether the date `0000-00-00` on one side is `-infinity` on the other.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub infinite_zero_dates: bool,
    /// Pairs of source and target schema names (in MySQL, database names).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schema_map: Vec<(String, String)>,
    /// Copy PostgreSQL's large objects too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub large_objects: bool,
    /// Also migrate the accounts that have privileges on the source database.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub grants: bool,
    /// The handling of writes to the source while the job runs.
    #[serde(default)]
    pub follow: FollowMode,
    #[serde(default)]
    pub drift: DriftMode,
    #[serde(default, skip_serializing_if = "DroppedTablePolicy::is_keep")]
    pub dropped: DroppedTablePolicy,
    /// Set REPLICA IDENTITY FULL, while the job needs it, on PostgreSQL tables that have no usable
    /// replica identity.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub set_replica_identity: bool,
    /// An existing PostgreSQL publication that the job reads instead of creating its own. The job
    /// never alters or drops it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publication: Option<String>,
    /// Skip the copy and start CDC at this position, as of which the target must already hold the
    /// source's rows. The format is that of `Position::text`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// Skip the copy, because the target already holds approximately the source's rows, and start
    /// with a resync.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub adopt: bool,
    /// Start a resync instead of failing when CDC cannot continue from its position.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub auto_resync: bool,
    /// The number of times that CDC has continued on another source server. The coordinator sets
    /// it, and connectors use it to keep log positions rising across servers.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub source_failovers: u32,
    /// The job's role in a chain of incremental backups, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chain: Option<BackupChainRole>,
    /// Cutover and failback settings.
    #[serde(default, skip_serializing_if = "CutoverOptions::is_default")]
    pub cutover: CutoverOptions,
    /// Time without progress after which the job is reported as stalled.
    #[serde(
        default = "stall_after_ms",
        skip_serializing_if = "is_default_stall_after"
    )]
    pub stall_after_ms: u64,
    /// Time for which an unreachable database is waited for. With 0, work units are retried a few times.
    #[serde(
        default = "max_outage_ms",
        skip_serializing_if = "is_default_max_outage"
    )]
    pub max_outage_ms: u64,
    /// Whether changes may be stored on the target until the copy or the index builds have ended.
    #[serde(default = "spools", skip_serializing_if = "Clone::clone")]
    pub spool: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notify: Option<Box<NotifyOptions>>,
    /// Whether the include patterns changed after planning. The coordinator sets it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_added_tables: bool,
    /// Set on the internal jobs that reload tables. Users cannot submit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reload: Option<ReloadSpec>,
    /// Set on the internal jobs that replicate from the active side after a cutover. Users cannot
    /// submit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reverse: Option<ReverseReplication>,
}

fn is_default(throttle: &ThrottleSettings) -> bool {
    throttle.is_default()
}
fn is_zero(count: &u32) -> bool {
    *count == 0
}
fn is_default_stall_after(ms: &u64) -> bool {
    *ms == stall_after_ms()
}
fn stall_after_ms() -> u64 {
    limits::STALL_AFTER_MS
}
fn is_default_max_outage(ms: &u64) -> bool {
    *ms == max_outage_ms()
}
fn max_outage_ms() -> u64 {
    limits::MAX_OUTAGE_MS
}
fn spools() -> bool {
    true
}
fn partition_bytes() -> u64 {
    limits::PARTITION_BYTES
}
fn bucket_bytes() -> u64 {
    limits::BUCKET_BYTES
}
fn split_bytes_min() -> u64 {
    limits::SPLIT_BYTES_MIN
}

impl JobSpec {
    /// Returns whether the target already holds the rows, so that the job creates and copies no
    /// tables.
    pub fn has_rows(&self) -> bool {
        self.from.is_some() || self.adopt || self.reverse.is_some()
    }

    /// Sets [`JobSpec::adopt`] and the options that it implies. An adopted target keeps its tables,
    /// and snapshot mode cannot replace CDC.
    pub fn adopt_target(&mut self) {
        self.adopt = true;
        self.target_mode = TargetMode::Append;
        if self.follow == FollowMode::Auto {
            self.follow = FollowMode::PointInTime;
        }
    }

    /// Returns the reload if the job loads staging tables. Added tables may be written in place instead.
    pub fn staging(&self) -> Option<&ReloadSpec> {
        self.reload
            .as_ref()
            .filter(|_| self.target_mode != TargetMode::Append)
    }

    /// Returns whether the job creates the target tables itself.
    pub fn makes_tables(&self) -> bool {
        [TargetMode::RequireEmpty, TargetMode::Recreate].contains(&self.target_mode)
            && !self.has_rows()
    }

    /// Whether the job drops or truncates existing target tables.
    pub fn is_destructive(&self) -> bool {
        self.purpose.is_migration()
            && matches!(
                self.target_mode,
                TargetMode::Recreate | TargetMode::Truncate
            )
    }

    /// Returns whether the target tables may also contain rows that this job did not write.
    pub fn shares_tables(&self) -> bool {
        self.target_mode == TargetMode::Append && !self.has_rows()
    }

    /// Returns whether any table has a row filter.
    pub fn has_filters(&self) -> bool {
        self.rules.iter().any(|rule| rule.filter.is_some())
    }

    /// Returns whether the job is reverse replication that also replicates schema changes.
    pub fn mirrors_schema(&self) -> bool {
        { self.reverse.as_ref() }.is_some_and(|reverse| reverse.mirrors_schema)
    }

    /// Returns whether the job is reverse replication that applies the changes of tables in another
    /// dialect. Unlike mirroring, it leaves views, routines and privileges alone.
    pub fn translates_schema(&self) -> bool {
        self.reverse.is_some() && !self.mirrors_schema() && self.drift == DriftMode::Apply
    }

    /// Returns whether the job is reverse replication that creates and alters tables.
    pub fn reverses_ddl(&self) -> bool {
        self.mirrors_schema() || self.translates_schema()
    }

    /// Returns whether the job is reverse replication of a fixed list of tables, which it never
    /// alters or reloads.
    pub fn has_fixed_tables(&self) -> bool {
        self.reverse.is_some() && !self.reverses_ddl()
    }

    /// Returns whether the job disables row-level security on its target when the source does.
    pub fn lifts_row_security(&self) -> bool {
        self.makes_tables() || self.mirrors_schema()
    }

    /// Returns whether the job creates indexes, keys and other objects on its target.
    pub fn migrates_objects(&self) -> bool {
        !self.has_rows() || self.reverses_ddl()
    }

    /// Returns the rule for a source table, if any.
    pub fn rule_of(&self, source: &TableSchema) -> Option<&TableRule> {
        let name = source.full_name();
        self.rules.iter().find(|rule| rule.table == name)
    }

    /// Returns the rule for the table with this full name, after adding an empty one if there is none.
    pub fn rule_mut(&mut self, table: &str) -> &mut TableRule {
        let known = self.rules.iter().position(|rule| rule.table == table);
        let index = known.unwrap_or_else(|| {
            self.rules.push(TableRule {
                table: table.to_owned(),
                ..TableRule::default()
            });
            self.rules.len() - 1
        });
        &mut self.rules[index]
    }
}

/// Returns a pattern that matches only this table name.
pub fn exact_pattern(name: &str) -> String {
    glob_pattern::escape(name)
}
