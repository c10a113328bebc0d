//! What the user asks for: one migration.

mod advice;
pub mod archive;
mod bounds;
mod changes;
mod choice;
mod contradictions;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::archive::{Chain, Since};
pub use self::changes::{Change, THROTTLE, changes, is_one_migration};
use crate::cutover::{CutoverOptions, Reverse};
pub use crate::endpoint::Endpoint;
use crate::fidelity::{Acceptance, Loss};
use crate::id::{JobId, JobUid};
use crate::limits;
use crate::pattern::{self, Pattern};
pub use crate::rules::SecretRef;
use crate::rules::{TableRule, TypeCast};
use crate::schema::TableSchema;
use crate::throttle::Throttle;
use crate::verify::{RepairOptions, VerifyOptions};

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

/// What to do with tables that are already at the target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TargetMode {
    /// Refuse if any of the job's tables is there.
    #[default]
    RequireEmpty,
    /// Add the rows to what is there; a key that exists already is an error.
    Append,
    /// Empty the tables that are there.
    Truncate,
    /// Drop and create the tables that are there.
    Recreate,
}

/// How a job deals with changes made while it runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FollowMode {
    /// As the user left it: [`FollowMode::PointInTime`] where the log is usable, else
    /// snapshot mode.
    #[default]
    Auto,
    /// Copy only; the source must stand still, or the job fails.
    Off,
    /// Copy, replay what changed meanwhile up to the position at the end of copying, stop there.
    PointInTime,
    /// Go on until the user completes or cancels the job.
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

/// What to do with DDL seen in the source's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DriftMode {
    /// Stop by name, position kept.
    #[default]
    Stop,
    /// Go on by itself: a table that isn't as it was is copied again, alone.
    Apply,
}

impl DriftMode {
    pub const ALL: [(&'static str, DriftMode); 2] =
        [("stop", DriftMode::Stop), ("apply", DriftMode::Apply)];
}

/// What becomes of a table of the target that the source has dropped while it was followed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Dropped {
    /// It stays as it was, and the report names it.
    #[default]
    Keep,
    /// It goes when the job is completed, after every other table is proven.
    Drop,
}

impl Dropped {
    pub const ALL: [(&'static str, Dropped); 2] =
        [("keep", Dropped::Keep), ("drop", Dropped::Drop)];

    fn is_keep(&self) -> bool {
        *self == Dropped::Keep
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

/// How the result is proven.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VerifyMode {
    /// Read every row of the target back and compare its digest with what was read at the source.
    #[default]
    Full,
    /// Don't; the report says so.
    None,
}

/// How much of a job is worked on at once; None = as much as there are slots for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parallel {
    /// Partitions and tasks at the source, which hold a connection each.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_source_connections: Option<u32>,
    /// Partitions and tasks at the target, which hold a connection each.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_target_connections: Option<u32>,
}

impl Parallel {
    fn is_default(&self) -> bool {
        *self == Parallel::default()
    }

    /// How many partitions may be in flight, which need a connection at either end.
    pub fn partitions_max(&self) -> Option<u32> {
        let both = [self.max_source_connections, self.max_target_connections];
        both.into_iter().flatten().min()
    }

    /// What is bounded so that a job that follows couldn't do anything besides.
    fn too_few(&self) -> impl Iterator<Item = &'static str> + use<> {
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
            .filter(|(_, most)| most.is_some_and(|most| most < 2));
        few.map(|(path, _)| path)
    }
}

/// What a job is there for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    /// Copy, and follow where that is asked for.
    #[default]
    Migrate,
    /// Compare the two ends row by row; changes nothing anywhere.
    Verify(VerifyOptions),
    /// Make the target's rows in some ranges equal to the source's; changes the target alone.
    Repair(RepairOptions),
}

impl Purpose {
    pub fn is_migration(&self) -> bool {
        *self == Purpose::Migrate
    }
}

/// What makes a job the new copy of some tables of another one that follows them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reload {
    pub of: JobId,
    /// The same job's name at the source and the target.
    pub uid: JobUid,
    /// Until they are whole, its tables are at the target in schemas (SQLite: under names) that begin
    /// with this.
    pub place: String,
    /// The other job's own choice of tables, as [`JobSpec::include`].
    #[serde(default)]
    pub within: Vec<String>,
    /// Tables of the other job that the source had no more when this one began.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub gone: BTreeSet<String>,
    /// The other job's partitions, each with the table that it is a part of at the target.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub wholes: BTreeMap<String, String>,
}

impl Reload {
    /// Where a table of `schema` lies until it is whole; None = the default one.
    pub fn schema(&self, schema: Option<&str>) -> String {
        match schema {
            None => self.place.clone(),
            Some(schema) => {
                let hash = xxhash_rust::xxh3::xxh3_64(schema.as_bytes());
                format!("{}_{:08x}", self.place, hash as u32)
            }
        }
    }
}

/// One migration, as submitted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSpec {
    /// Letters, digits, `-`, `_` and `.`, at most 64.
    pub name: String,
    #[serde(default, skip_serializing_if = "Purpose::is_migration")]
    pub purpose: Purpose,
    pub source: Endpoint,
    pub target: Endpoint,
    /// Globs over table names; empty = all.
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
    /// Size of a partition and of a bucket, in bytes of the source's estimate.
    #[serde(default = "partition_bytes")]
    pub partition_bytes: u64,
    #[serde(default = "bucket_bytes")]
    pub bucket_bytes: u64,
    /// Tables no larger than this are one partition.
    #[serde(default = "split_bytes_min")]
    pub split_bytes_min: u64,
    #[serde(default, skip_serializing_if = "Parallel::is_default")]
    pub parallel: Parallel,
    /// How its databases are spared.
    #[serde(default, skip_serializing_if = "is_default")]
    pub throttle: Box<Throttle>,
    /// Losses the user accepts, by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accept: Vec<Acceptance>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub casts: Vec<TypeCast>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<TableRule>,
    /// Schemas (MySQL: databases) of the source and what they are called in the target.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schema_map: Vec<(String, String)>,
    /// Copy PostgreSQL's large objects too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub large_objects: bool,
    /// Make the accounts that have rights in the source's database at the target too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub grants: bool,
    /// What is done about changes made while the job runs.
    #[serde(default)]
    pub follow: FollowMode,
    #[serde(default)]
    pub drift: DriftMode,
    #[serde(default, skip_serializing_if = "Dropped::is_keep")]
    pub dropped: Dropped,
    /// Tables of PostgreSQL whose old rows the log doesn't tell apart log whole ones while the job needs it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub set_replica_identity: bool,
    /// The target holds the source's rows as of this position: nothing is copied, changes are
    /// followed from there. The connector's own text, see [`crate::change::Position`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// Of a backup that others go on from, or that goes on from another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chain: Option<Chain>,
    /// How the authority moves to the target, and back.
    #[serde(default, skip_serializing_if = "CutoverOptions::is_default")]
    pub cutover: CutoverOptions,
    /// Never submitted: see [`crate::state`]'s reloads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reload: Option<Reload>,
    /// Never submitted: what follows the side that a job was cut over to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reverse: Option<Reverse>,
}

fn is_default(throttle: &Throttle) -> bool {
    throttle.is_default()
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
    /// A job with every default.
    pub fn new(name: impl Into<String>, source: Endpoint, target: Endpoint) -> JobSpec {
        JobSpec {
            name: name.into(),
            purpose: Purpose::Migrate,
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
            parallel: Parallel::default(),
            throttle: Box::default(),
            accept: Vec::new(),
            casts: Vec::new(),
            rules: Vec::new(),
            schema_map: Vec::new(),
            large_objects: false,
            grants: false,
            follow: FollowMode::default(),
            drift: DriftMode::default(),
            dropped: Dropped::default(),
            set_replica_identity: false,
            from: None,
            chain: None,
            cutover: CutoverOptions::default(),
            reload: None,
            reverse: None,
        }
    }

    /// The target holds the rows already: nothing is copied or made.
    pub fn has_rows(&self) -> bool {
        self.from.is_some() || self.reverse.is_some()
    }

    /// Whether the target's tables are of the job's own making.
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

    /// Whether the target's tables may hold rows of others beside the job's.
    pub fn shares_tables(&self) -> bool {
        self.target_mode == TargetMode::Append && !self.has_rows()
    }

    /// The rule for a table of the source.
    pub fn rule_of(&self, source: &TableSchema) -> Option<&TableRule> {
        let name = source.full_name();
        self.rules.iter().find(|rule| rule.table == name)
    }

    /// The same for whoever asks for many tables.
    pub fn rules_by_table(&self) -> BTreeMap<&str, &TableRule> {
        // The first that is for a table counts.
        let rules = self.rules.iter().rev();
        rules.map(|rule| (rule.table.as_str(), rule)).collect()
    }

    /// Everything that is wrong with it, all at once; empty = valid.
    pub fn problems(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut add = |path: &str, message: String| {
            problems.push(Problem {
                path: path.to_owned(),
                message,
            });
        };
        if !is_name(&self.name) {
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
        for (path, why) in archive::problems(self) {
            add(path, why.to_owned());
        }
        for path in self.parallel.too_few() {
            add(path, "must be at least 2, because CDC may use one connection".to_owned());
        }
        if self.source.url == self.target.url {
            add("target.url", "must differ from the source URL".to_owned());
        }
        for problem in self.bound_problems() {
            add(&problem.path, problem.message);
        }
        for (path, message) in self.contradictions() {
            add(path, message.to_owned());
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

    /// The same job if every loss were accepted: what else is in its way shows then.
    pub fn accepting_all(&self) -> JobSpec {
        let everywhere = |loss: &Loss| Acceptance {
            loss: *loss,
            column: "*".to_owned(),
        };
        JobSpec {
            accept: Loss::ALL.iter().map(everywhere).collect(),
            ..self.clone()
        }
    }

    /// The patterns that leave nothing out: with a slip in one, what was to stay behind is copied.
    pub fn idle_excludes(&self, names: &[&str]) -> Vec<String> {
        let idle = |glob: &&String| {
            let pattern = Pattern::stored(glob);
            !names.iter().any(|name| pattern.is_match(name))
        };
        self.exclude.iter().filter(idle).cloned().collect()
    }
}

/// The pattern that a table's name alone matches.
pub fn only(name: &str) -> String {
    pattern::escape(name)
}

fn is_name(name: &str) -> bool {
    (1..=64).contains(&name.len())
        && name
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
}

/// One thing wrong with a job, by the path of its key in the job file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    pub path: String,
    pub message: String,
}

#[cfg(test)]
mod tests;
