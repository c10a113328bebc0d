//! The job specification: the source, target and options that the user submits, and their
//! validation.

pub(crate) mod backup_options;
pub(crate) mod cast_settings;
mod failure_remedies;
mod notifications;
mod option_diff;
mod purpose;
mod run_inputs;
mod table_selection;
mod validation;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::backup_options::{BackupChainRole, IncrementalBase};
pub use self::notifications::{NotifyEvent, NotifyOptions, WebhookUrl};
pub use self::option_diff::{OptionChange, THROTTLE_KEY, diff_specs, is_same_migration};
pub use self::purpose::{JobPurpose, ReloadSpec};
pub use self::run_inputs::RewriteOverrides;
pub use super::endpoint::Endpoint;
use super::group::GroupMember;
use super::name_rule::NameRule;
pub use super::transform_rules::SecretRef;
use super::transform_rules::{TableRule, TypeCast};
use crate::base::glob_pattern;
use crate::base::id::JobUid;
use crate::base::limits;
use crate::cutover::CutoverOptions;
use crate::plan::data_loss::Loss;
use crate::plan::loss_acceptance::LossAcceptance;
use crate::schema::TableSchema;
use crate::spec::sequence_tie::SequenceTie;
use crate::throttle::ThrottleSettings;

const URL_FORMS: &str = "is not a supported URL: use sqlite:PATH, mysql://USER@HOST:PORT/DB, mariadb://… or \
     postgres://…, or file:///PATH or s3://BUCKET/PATH for an archive";

/// The `[snapshot]` section of a job file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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

impl FollowMode {
    pub const ALL: [(&'static str, FollowMode); 4] = [
        ("auto", FollowMode::Auto),
        ("off", FollowMode::Off),
        ("point-in-time", FollowMode::PointInTime),
        ("live", FollowMode::Live),
    ];
}

/// The handling of schema changes on the source during CDC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DriftMode {
    /// Stop with an error that names the table, and keep the replication position.
    #[default]
    Stop,
    /// Continue automatically, by applying the schema change or reloading the altered table.
    Apply,
}

impl DriftMode {
    pub const ALL: [(&'static str, DriftMode); 2] =
        [("stop", DriftMode::Stop), ("apply", DriftMode::Apply)];
}

/// The handling of a target table whose source table is dropped during CDC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DroppedTablePolicy {
    /// Keep the target table unchanged and list it in the report.
    #[default]
    Keep,
    /// Drop the target table when the job completes, after all other tables are verified.
    Drop,
}

impl DroppedTablePolicy {
    pub const ALL: [(&'static str, DroppedTablePolicy); 2] = [
        ("keep", DroppedTablePolicy::Keep),
        ("drop", DroppedTablePolicy::Drop),
    ];

    fn is_keep(&self) -> bool {
        *self == DroppedTablePolicy::Keep
    }
}

impl TargetMode {
    pub const ALL: [(&'static str, TargetMode); 4] = [
        ("require-empty", TargetMode::RequireEmpty),
        ("append", TargetMode::Append),
        ("truncate", TargetMode::Truncate),
        ("recreate", TargetMode::Recreate),
    ];
}

/// The verification performed at the end of a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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

    /// Returns the job file keys of the limits below 2, which would leave no connection besides the
    /// one for CDC.
    fn keys_below_minimum(&self) -> impl Iterator<Item = &'static str> + use<> {
        let both = [
            (
                "parallel.max_source_connections",
                self.max_source_connections,
            ),
            (
                "parallel.max_target_connections",
                self.max_target_connections,
            ),
        ];
        let few = both
            .into_iter()
            .filter(|(_, max)| max.is_some_and(|max| max < 2));
        few.map(|(path, _)| path)
    }
}

/// The specification of a job, as submitted by the user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSpec {
    /// The job name: up to 64 letters, digits, `-`, `_` and `.`.
    pub name: String,
    #[serde(default, skip_serializing_if = "JobPurpose::is_default")]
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
    /// Converts the names that `rules` do not rename. Planning derives renames from it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name_rule: Option<NameRule>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sequences: Vec<SequenceTie>,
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
    /// Start the copied events and pg_cron jobs on completion, even if the source stays in use.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub start_scheduled_jobs: bool,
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
    /// Whether Sterna 0.2 planned the job. Its rules and exclusions then reach only the tables that they
    /// name, and its columns keep the types and constraints of that release when they are mapped again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_earlier_defaults: bool,
    // The remaining fields are the inputs of one run. List a new one in `JobSpec::with_inputs_of`.
    #[serde(default, skip_serializing_if = "RewriteOverrides::is_default")]
    pub overrides: RewriteOverrides,
    /// An unfinished job of another cluster that has this job's source and target swapped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub opposite_job: Option<JobUid>,
    /// The group of this job, or of the job that it serves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupMember>,
    /// The sources of all members of a merge. An assessment states them; the coordinator gives a
    /// member their current addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub merged_sources: Vec<Endpoint>,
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
    /// Creates a specification with default options.
    pub fn new(name: impl Into<String>, source: Endpoint, target: Endpoint) -> JobSpec {
        JobSpec {
            name: name.into(),
            purpose: JobPurpose::Migrate,
            source,
            target,
            include: Vec::new(),
            exclude: Vec::new(),
            target_mode: TargetMode::default(),
            overwrite_active_target: false,
            verify: VerifyMode::default(),
            allow_changing_source: false,
            snapshot: SnapshotOptions::default(),
            partition_bytes: partition_bytes(),
            bucket_bytes: bucket_bytes(),
            split_bytes_min: split_bytes_min(),
            parallel: ConnectionLimits::default(),
            throttle: Box::default(),
            accept: Vec::new(),
            casts: Vec::new(),
            rules: Vec::new(),
            name_rule: None,
            sequences: Vec::new(),
            source_encoding: None,
            infinite_zero_dates: false,
            schema_map: Vec::new(),
            large_objects: false,
            start_scheduled_jobs: false,
            grants: false,
            follow: FollowMode::default(),
            drift: DriftMode::default(),
            dropped: DroppedTablePolicy::default(),
            set_replica_identity: false,
            publication: None,
            from: None,
            adopt: false,
            auto_resync: false,
            source_failovers: 0,
            chain: None,
            cutover: CutoverOptions::default(),
            stall_after_ms: stall_after_ms(),
            max_outage_ms: max_outage_ms(),
            spool: spools(),
            notify: None,
            has_added_tables: false,
            has_earlier_defaults: false,
            overrides: RewriteOverrides::default(),
            opposite_job: None,
            group: None,
            merged_sources: Vec::new(),
        }
    }

    /// Returns whether the target already holds the rows, so that the job creates and copies no
    /// tables.
    pub fn has_rows(&self) -> bool {
        self.from.is_some() || self.adopt || self.is_reverse()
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
        self.reload()
            .filter(|_| self.target_mode != TargetMode::Append)
    }

    /// Returns whether the job creates the target tables itself.
    pub fn makes_tables(&self) -> bool {
        [TargetMode::RequireEmpty, TargetMode::Recreate].contains(&self.target_mode)
            && !self.has_rows()
    }

    /// Whether the job drops or truncates existing target tables.
    pub fn is_destructive(&self) -> bool {
        self.moves_rows()
            && matches!(
                self.target_mode,
                TargetMode::Recreate | TargetMode::Truncate
            )
    }

    /// Returns whether the target runs the scheduled jobs once the job has completed without a cutover.
    /// Only a live job for all of the data hands the source's role to the target; any other copy exists
    /// beside its source.
    pub fn starts_scheduled_jobs(&self, has_excluded_tables: bool) -> bool {
        // The shards of a split have all rows together.
        let hides_data = |rule: &TableRule| {
            rule.filter.is_some() || rule.columns.iter().any(|column| column.hides_values())
        };
        // Without patterns, only internal tables are excluded.
        let omits_tables =
            has_excluded_tables && !(self.include.is_empty() && self.exclude.is_empty());
        let is_whole = !omits_tables && !self.rules.iter().any(hides_data);
        self.start_scheduled_jobs || (self.follow == FollowMode::Live && is_whole)
    }

    /// Returns whether the job discards rows that the target had before it started.
    pub fn overwrites_target(&self) -> bool {
        self.is_destructive() || self.adopt
    }

    /// Returns whether the target tables may also contain rows that this job did not write.
    pub fn shares_tables(&self) -> bool {
        self.target_mode == TargetMode::Append && !self.has_rows()
    }

    /// Returns whether any table has a row filter.
    pub fn has_filters(&self) -> bool {
        self.rules
            .iter()
            .any(|rule| rule.filter.is_some() || rule.is_shard_rule())
    }

    /// Returns whether the job is reverse replication that also replicates schema changes.
    pub fn mirrors_schema(&self) -> bool {
        self.reverse().is_some_and(|reverse| reverse.mirrors_schema)
    }

    /// Returns whether the job is reverse replication that applies the changes of tables in another
    /// dialect. Unlike mirroring, it leaves views, routines and privileges alone.
    pub fn translates_schema(&self) -> bool {
        self.is_reverse() && !self.mirrors_schema() && self.drift == DriftMode::Apply
    }

    /// Returns whether the job is reverse replication that creates and alters tables.
    pub fn reverses_ddl(&self) -> bool {
        self.mirrors_schema() || self.translates_schema()
    }

    /// Returns whether the job is reverse replication of a fixed list of tables, which it never
    /// alters or reloads.
    pub fn has_fixed_tables(&self) -> bool {
        self.is_reverse() && !self.reverses_ddl()
    }

    /// Returns whether the job disables row-level security on its target when the source does.
    pub fn lifts_row_security(&self) -> bool {
        self.makes_tables() || self.mirrors_schema()
    }

    /// Returns whether the job creates indexes, keys and other objects on its target.
    pub fn migrates_objects(&self) -> bool {
        !self.has_rows() || self.reverses_ddl()
    }

    /// Returns whether the job creates the views, triggers and other objects that its target lacks.
    pub fn creates_objects(&self) -> bool {
        self.migrates_objects() || self.adopt
    }

    /// Returns the rule for a source table, if any.
    pub fn rule_of(&self, source: &TableSchema) -> Option<&TableRule> {
        let name = source.full_name();
        self.rules.iter().find(|rule| rule.table == name)
    }

    /// Returns the rule for the table with this full name, after adding an empty one if there is none.
    pub(crate) fn rule_mut(&mut self, table: &str) -> &mut TableRule {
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

    /// Returns the rules indexed by source table name, for repeated lookups.
    pub fn rules_by_table(&self) -> BTreeMap<&str, &TableRule> {
        // Iterate in reverse, so that the first rule for a table wins.
        let rules = self.rules.iter().rev();
        rules.map(|rule| (rule.table.as_str(), rule)).collect()
    }

    /// Returns all validation errors. An empty list means that the specification is valid.
    pub fn problems(&self) -> Vec<SpecProblem> {
        let mut problems = Vec::new();
        let mut add = |path: &str, message: String| {
            problems.push(SpecProblem {
                path: path.to_owned(),
                message,
            });
        };
        if !is_valid_job_name(&self.name) {
            add(
                "name",
                format!(
                    "{:?} is not a valid job name: use 1 to 64 characters from A-Z a-z 0-9 - \
                     _ .",
                    self.name
                ),
            );
        }
        for (path, endpoint) in [("source.url", &self.source), ("target.url", &self.target)] {
            if endpoint.engine().is_none() && !endpoint.is_archive() {
                add(path, URL_FORMS.to_owned());
            }
        }
        for (path, why) in backup_options::archive_problems(self) {
            add(path, why.to_owned());
        }
        for path in self.parallel.keys_below_minimum() {
            add(
                path,
                "must be at least 2, because CDC may use one connection".to_owned(),
            );
        }
        if self.source.url == self.target.url {
            add("target.url", "must differ from the source URL".to_owned());
        }
        for problem in self.bound_problems() {
            add(&problem.path, problem.message);
        }
        let conflicts = self.conflicting_options().chain(self.publication_problem());
        for (path, message) in conflicts.chain(self.resync_problems()) {
            add(path, message.to_owned());
        }
        for (path, message) in self
            .monitoring_problems()
            .into_iter()
            .chain(self.conversion_problems())
        {
            add(path, message);
        }
        if self.bucket_bytes == 0 || self.partition_bytes < self.bucket_bytes {
            add(
                "chunk.partition_bytes",
                "must be at least bucket_bytes, and both must be greater than 0".into(),
            );
        }
        problems.extend(self.throttle.problems(self));
        problems
    }

    /// Returns a copy that accepts every loss, so that planning reveals any other errors.
    pub fn accepting_all(&self) -> JobSpec {
        let implied = Loss::ALL.iter().copied().map(LossAcceptance::implied);
        // An accepted cast decides whether Sterna or the target converts a column.
        let casts = self
            .accept
            .iter()
            .filter(|acceptance| acceptance.loss == Loss::TypeCast);
        JobSpec {
            accept: implied.chain(casts.cloned()).collect(),
            ..self.clone()
        }
    }
}

/// Returns a pattern that matches only this table name.
pub fn exact_pattern(name: &str) -> String {
    glob_pattern::escape(name)
}

fn is_valid_job_name(name: &str) -> bool {
    (1..=64).contains(&name.len())
        && name
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
}

/// A validation error in a job specification, with the path of the job file key that caused it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpecProblem {
    pub path: String,
    pub message: String,
}

impl JobSpec {
    /// Swaps source and target, together with their schema map, connection limits and throttling
    /// settings. The table selection is unchanged. The name rule has no inverse, and is removed.
    pub fn exchange_ends(&mut self) {
        std::mem::swap(&mut self.source, &mut self.target);
        self.name_rule = None;
        for (from, to) in &mut self.schema_map {
            std::mem::swap(from, to);
        }
        let limits = &mut self.parallel;
        std::mem::swap(
            &mut limits.max_source_connections,
            &mut limits.max_target_connections,
        );
        self.throttle.exchange();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_problem_is_reported_at_once() {
        let mut spec = JobSpec::new("a b", Endpoint::new("oracle:x"), Endpoint::new("sqlite:t"));
        spec.include = vec!["[".into()];
        spec.from = Some("bin.000001:4".into());
        spec.bucket_bytes = 0;
        let paths: Vec<_> = spec.problems().into_iter().map(|p| p.path).collect();
        assert_eq!(
            paths,
            [
                "name",
                "source.url",
                "tables.include",
                "follow.from",
                "target.mode",
                "chunk.partition_bytes"
            ]
        );
        let spec = JobSpec::new(
            "shop",
            Endpoint::new("sqlite:s"),
            Endpoint::new("mysql://u@h/t"),
        );
        assert_eq!(spec.problems(), []);
    }

    #[test]
    fn globs_select_tables_and_report_unmatched_patterns() {
        let mut spec = JobSpec::new("x", Endpoint::new("sqlite:s"), Endpoint::new("sqlite:t"));
        spec.include = vec!["ord*".into(), "nothing*".into()];
        spec.exclude = vec!["*_tmp".into()];
        let names = ["orders", "orders_tmp", "users"];
        assert_eq!(spec.idle_excludes(&names), [""; 0]);
        assert_eq!(spec.idle_excludes(&names[2..]), ["*_tmp"]);
        let (chosen, unmatched) = spec.select(&names);
        assert_eq!(
            (chosen, unmatched),
            (vec!["orders"], vec!["nothing*".to_owned()])
        );
    }

    #[test]
    fn exact_pattern_selects_only_that_table() {
        let mut spec = JobSpec::new("x", Endpoint::new("sqlite:s"), Endpoint::new("sqlite:t"));
        let names = ["orders", "orders2", "a[1]*", "a1b"];
        for name in names {
            spec.include = vec![exact_pattern(name)];
            assert_eq!(spec.select(&names), (vec![name], Vec::new()));
        }
    }
}
