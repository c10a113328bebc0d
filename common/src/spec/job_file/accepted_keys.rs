//! The sections and keys of a job file. The parser accepts only the keys listed here, and
//! docs/reference/job-file.md and the JSON Schema are generated from the same table.

use crate::schema::StoredForm;
use crate::spec::group::ShardMethod;
use crate::spec::job::{DriftMode, DroppedTablePolicy, FollowMode, TargetMode, VerifyMode};
use crate::spec::name_rule::NameRule;
use crate::spec::transform_rules::Trim;

pub(super) const VERIFY_MODES: [(&str, VerifyMode); 2] =
    [("full", VerifyMode::Full), ("none", VerifyMode::None)];
pub(super) const ZERO_DATES: [(&str, bool); 2] = [("stop", false), ("-infinity", true)];
pub(super) const SHARD_METHODS: [(&str, ShardMethod); 4] = [
    ("hash", ShardMethod::Hash),
    ("modulo", ShardMethod::Modulo),
    ("range", ShardMethod::Range),
    ("list", ShardMethod::List),
];
pub(super) const TRIMS: [(&str, Trim); 3] = [
    ("both", Trim::Both),
    ("left", Trim::Left),
    ("right", Trim::Right),
];

/// A group of keys that appear together.
pub(super) struct Section {
    /// The heading in the manual.
    pub title: &'static str,
    pub introduction: &'static str,
    pub keys: &'static [Key],
}

pub(super) struct Key {
    pub name: &'static str,
    pub value_type: ValueType,
    pub when_absent: WhenAbsent,
    /// The equivalent command-line options.
    pub flags: &'static [&'static str],
    pub meaning: &'static str,
}

/// The values that a key accepts. A label names the type in the manual.
#[derive(Clone, Copy)]
pub(super) enum ValueType {
    Boolean,
    Integer,
    /// A string with this label.
    Text(&'static str),
    /// A list of strings with this label.
    Texts(&'static str),
    /// One of the strings that the function returns.
    Choice(fn() -> Vec<&'static str>),
    ShardValue,
    ShardValues,
    StringMap,
    Thresholds,
    /// A section with this label.
    Table(&'static str, &'static Section),
    Tables(&'static Section),
    TextOrTable(&'static str, &'static Section),
    TextsOrTables(&'static Section),
}

fn names<T>(choices: &[(&'static str, T)]) -> Vec<&'static str> {
    choices.iter().map(|(name, _)| *name).collect()
}

/// The effect of omitting a key.
#[derive(Clone, Copy)]
pub(super) enum WhenAbsent {
    Required,
    /// The setting is empty or disabled.
    Unset,
    Bool(bool),
    Int(i64),
    Text(&'static str),
}

impl Section {
    pub(super) fn key_names(&self) -> Vec<&'static str> {
        self.keys.iter().map(|key| key.name).collect()
    }
}

/// Each key is written as `NAME: TYPE = DEFAULT, [FLAGS], MEANING;`.
macro_rules! sections {
    ($( $section:ident = $title:literal, $introduction:literal {
        $( $name:literal: $value_type:ident $(($($detail:expr),*))? = $absent:ident $(($value:expr))?,
           [$($flag:literal),*], $meaning:literal; )*
    } )*) => {
        $( pub(super) const $section: Section = Section {
            title: $title,
            introduction: $introduction,
            keys: &[$( Key {
                name: $name,
                value_type: ValueType::$value_type $(($($detail),*))?,
                when_absent: WhenAbsent::$absent $(($value))?,
                flags: &[$($flag),*],
                meaning: $meaning,
            } ),*],
        }; )*

        /// All sections, in the order of the manual.
        pub(super) const SECTIONS: &[Section] = &[$($section),*];
    };
}

sections! {
    JOB = "Top-level keys", "In TOML, put plain keys before the first section header." {
        "version": Integer = Int(super::JOB_FILE_VERSION), [], "Version of the file format.";
        "name": Text("string") = Required, [], "Job name: 1 to 64 letters, digits, `-`, `_` or `.`.";
        "source": Table("section", &SOURCE) = Required, [],
            "The database or archive to read. With `sources`, it is optional and has no `url`.";
        "target": Table("section", &TARGET) = Required, [],
            "The database or archive to write. With `shards`, it is optional and has no `url`.";
        "databases": Table("section", &DATABASES) = Unset, ["--all-databases"], "Move a whole server.";
        "shards": Tables(&MEMBER) = Unset, [], "Split the source into these databases.";
        "sources": Tables(&MEMBER) = Unset, [], "Merge these databases into the target.";
        "sharding": Table("section", &SHARDING) = Unset, [], "The assignment of rows to shards.";
        "tables": Table("section", &TABLES) = Unset, [], "Table selection.";
        "verify": Choice(|| names(&VERIFY_MODES)) = Text("full"), ["--verify"],
            "`full` reads back and compares every target row; `none` skips verification.";
        "allow_changing_source": Boolean = Bool(false), ["--allow-changing-source"],
            "Allow writes to the source even if they make the copy inconsistent.";
        "snapshot": Table("section", &SNAPSHOT) = Unset, [], "Snapshot mode.";
        "follow": Table("section", &FOLLOW) = Unset, [], "Change data capture (CDC).";
        "cutover": Table("section", &CUTOVER) = Unset, [], "Cutover and failback.";
        "chunk": Table("section", &CHUNK) = Unset, [], "Partition sizes.";
        "parallel": Table("section", &PARALLEL) = Unset, [], "Connection limits.";
        "throttle": Table("section", &THROTTLE) = Unset, [], "Rate and load limits.";
        "windows": Tables(&WINDOW) = Unset, [], "Throttling by time of day.";
        "stall_after": Text("duration") = Text("2m"), [],
            "Time without progress after which the job is \
             [stalled](../operations/monitoring.md#stalled-jobs).";
        "max_outage": Text("duration") = Text("2h"), [],
            "Time for which the job [waits](../operations/troubleshooting.md#a-database-is-down) \
             for an unreachable database before it fails.";
        "notify": Table("section", &NOTIFY) = Unset, [], "Webhook notifications.";
        "accept": Texts("strings") = Unset, ["--accept"],
            "Accepted [data losses](types.md#loss-codes), each as `CODE:TABLE.COLUMN`, and omissions.";
        "casts": Tables(&CAST) = Unset, ["--cast"], "Type mapping overrides.";
        "time_zone": Text("string") = Unset, ["--time-zone"],
            "The [time zone](../guides/conversions.md#time-zones) of values that have none, such as \
             `Asia/Tokyo` or `+09:00`; UTC if not set.";
        "case_insensitive": Text("string") = Unset, ["--case-insensitive"],
            "`off`, or the type of [case-insensitive text](../guides/case-insensitive-text.md).";
        "source_encoding": Text("string") = Unset, ["--source-encoding"],
            "The [real encoding](../guides/conversions.md#source-encoding) of text in a \
             `SQL_ASCII` database or in `latin1` columns.";
        "zero_dates": Choice(|| names(&ZERO_DATES)) = Text("stop"), [],
            "`-infinity` stores [`0000-00-00`](../guides/conversions.md#zero-dates) as that value \
             in PostgreSQL; with `stop`, it is a `zero-date` loss.";
        "schema_map": StringMap = Unset, ["--map-schema"],
            "Target name of each source schema, such as `{ sales = \"shop\" }`.";
        "name_rule": Choice(|| names(&NameRule::ALL)) = Unset, ["--name-rule"],
            "Convert the [names](../guides/transform.md#convert-all-names) of tables, views and \
             columns to `lower` or `snake_case` (between engines only).";
        "large_objects": Boolean = Bool(false), ["--large-objects"],
            "Copy PostgreSQL large objects even with table patterns or rules.";
        "grants": Boolean = Bool(false), ["--grants"],
            "Also copy accounts and their privileges (same engine only).";
        "start_scheduled_jobs": Boolean = Bool(false), ["--start-scheduled-jobs"],
            "Start the copied events and pg_cron jobs after a one-time copy or a restore.";
        "sequences": Tables(&SEQUENCE) = Unset, [], "Sequences to advance past the values of columns.";
        "table": Tables(&TABLE) = Unset, [], "Transformation rules.";
    }
    SOURCE = "`[source]`", "See [connections](../setup/connections.md) for URLs and TLS options." {
        "url": Text("string") = Required, [], "URL of the database or archive, without a password.";
        "user": Text("string") = Unset, [], "User name, if the URL has none.";
        "password": Table("secret", &SECRET) = Unset, [], "Location of the password.";
    }
    TARGET = "`[target]`", "The target must differ from the source." {
        "url": Text("string") = Required, [], "URL of the database or archive, without a password.";
        "user": Text("string") = Unset, [], "User name, if the URL has none.";
        "password": Table("secret", &SECRET) = Unset, [], "Location of the password.";
        "mode": Choice(|| names(&TargetMode::ALL)) = Text("require-empty"), ["--target-mode"],
            "If a table exists: `require-empty` fails, `append` adds rows, `truncate` deletes its \
             rows first, and `recreate` drops it.";
        "overwrite_active": Boolean = Bool(false), ["--overwrite-active-target"],
            "Allow `truncate` and `recreate` to delete rows written after a cutover, or rows that a filter excludes.";
    }
    DATABASES = "`[databases]`",
        "See [moving a server](../guides/move-a-server.md). The URLs need no database name." {
        "include": Texts("patterns") = Unset, ["--database"], "Move only the matching databases.";
        "exclude": Texts("patterns") = Unset, ["--exclude-database"], "Skip the matching databases.";
    }
    MEMBER = "`[[shards]]` and `[[sources]]`",
        "See [shards](../guides/shards.md). `user` and `password` default to those of `[target]` for a\n\
         shard, and of `[source]` for a source." {
        "name": Text("string") = Unset, [], "The member's name; its position from 0 if not set.";
        "url": Text("string") = Required, [], "URL of the database, without a password.";
        "user": Text("string") = Unset, [], "User name, if the URL has none.";
        "password": Table("secret", &SECRET) = Unset, [], "Location of the password.";
        "from": ShardValue = Unset, [], "With `range`, the inclusive lower bound.";
        "to": ShardValue = Unset, [], "With `range`, the exclusive upper bound.";
        "values": ShardValues = Unset, [], "With `list`, the shard's key values.";
        "default": Boolean = Bool(false), [], "With `list`, the shard takes all unlisted values.";
        "nulls": Boolean = Bool(false), [], "The shard takes the rows whose key is NULL.";
    }
    SHARDING = "`[sharding]`",
        "`shards` require a `method`. `sources` have one only if they are shards." {
        "method": Choice(|| names(&SHARD_METHODS)) = Unset, [],
            "`hash` (PostgreSQL's partition hash), `modulo`, `range` or `list`.";
        "key": Text("string") = Unset, [],
            "Shard key of the tables that `keys` and `reference` do not match.";
        "keys": StringMap = Unset, [], "Shard key by table pattern, such as `{ tenants = \"id\" }`.";
        "reference": Texts("patterns") = Unset, [], "Tables that every member holds in full.";
        "ignore_auto_increment": Boolean = Bool(false), [],
            "Allow shards without distinct auto-increment offsets.";
    }
    TABLES = "`[tables]`", "By default, a job migrates all tables." {
        "include": Texts("patterns") = Unset, ["--table"], "Migrate only the matching tables.";
        "exclude": Texts("patterns") = Unset, ["--exclude"],
            "Skip the matching tables, or other objects by kind and name, such as `view old_*`.";
    }
    SNAPSHOT = "`[snapshot]`", "See [snapshot mode](../guides/copy.md#snapshot-mode)." {
        "always": Boolean = Bool(false), ["--snapshot"],
            "Read one consistent snapshot even if the binlog or WAL could be replayed.";
        "lock": Boolean = Bool(false), ["--snapshot-lock"],
            "Allow blocking writes on MySQL or MariaDB for up to two seconds, so that several \
             sessions can read the snapshot.";
    }
    FOLLOW = "`[follow]`",
        "See [CDC](../guides/cdc.md) and [schema changes](../guides/schema-changes.md). The modes \
         are:\n\n\
         - `live` (`--follow`): copy, then replicate until the job is completed or cancelled.\n\
         - `point-in-time`: copy, replay the changes made during the copy, and stop.\n\
         - `auto`: `point-in-time` if the binlog or WAL is usable, otherwise snapshot mode.\n\
         - `off` (`--no-replay`): copy only, and fail if the source is written to." {
        "mode": Choice(|| names(&FollowMode::ALL)) = Text("auto"), ["--follow", "--no-replay"],
            "Handling of writes to the source.";
        "drift": Choice(|| names(&DriftMode::ALL)) = Text("stop"), ["--drift"],
            "After a schema change, `stop` stops the job; `apply` alters or reloads the table.";
        "dropped": Choice(|| names(&DroppedTablePolicy::ALL)) = Text("keep"), ["--dropped"],
            "If a source table is dropped, `keep` the target table or `drop` it at completion.";
        "set_replica_identity": Boolean = Bool(false), ["--set-replica-identity"],
            "Temporarily make PostgreSQL log complete rows for tables without a primary key.";
        "publication": Text("string") = Unset, ["--publication"],
            "Read this [existing publication](../setup/postgresql.md#use-an-existing-publication) \
             of a PostgreSQL source instead of creating one.";
        "spool": Boolean = Bool(true), [],
            "[Store changes on the target](../guides/cdc.md#log-retention-during-the-copy) during \
             the copy, so that the source need not retain them, and while one table is altered or synced, \
             so that the others keep flowing.";
        "from": Text("string") = Unset, ["--from"],
            "Skip the copy and replicate from this [position](cli/follow.md). `target.mode` then \
             defaults to `append`.";
        "adopt": Boolean = Bool(false), ["--resync"],
            "Skip the copy and start with a [resync](../guides/cdc.md#resync) of a target that was \
             loaded from a dump. `target.mode` then defaults to `append`.";
        "auto_resync": Boolean = Bool(false), ["--auto-resync"],
            "Start a resync instead of failing when CDC cannot continue from its position.";
    }
    CUTOVER = "`[cutover]`", "See [cutover and failback](../guides/cutover-failback.md)." {
        "max_lag": Text("duration") = Text("2s"), [],
            "Maximum replication lag at which the cutover may block writes.";
        "max_write_stop": Text("duration") = Text("30s"), [],
            "Maximum write downtime before the commit point; a slower cutover is rolled back.";
        "max_proof_age": Text("duration") = Text("1d"), [],
            "Maximum age of the last verification; `none` requires no verification.";
        "reverse": Boolean = Bool(true), [], "Start reverse replication, which allows failback.";
        "stop": TextOrTable("hook", &HOOK) = Text("triggers"), [],
            "Method of blocking writes on the source: `triggers`, `read-only`, `by-hand` or a hook.";
        "hold": Table("hook", &HOOK) = Unset, [], "Pauses client traffic. Requires `release`.";
        "switch": Table("hook", &HOOK) = Unset, [], "Switches client traffic to the new active side.";
        "release": Table("hook", &HOOK) = Unset, [], "Resumes client traffic, also after a rollback.";
        "probe": Table("table", &PROBE) = Unset, [], "Logs in to the new side as the application.";
    }
    PROBE = "`[cutover.probe]`",
        "The dry run and the cutover log in with this account. A failure refuses the cutover before\n\
         writes are blocked." {
        "user": Text("string") = Required, [], "The application's account.";
        "password": Table("secret", &SECRET) = Unset, [], "Its password.";
    }
    CHUNK = "`[chunk]`",
        "Sizes are based on the source's estimates. The defaults of `bucket_bytes` and\n\
         `split_bytes_min` are capped at `partition_bytes`." {
        "partition_bytes": Text("size") = Text("64MiB"), ["--partition-size"],
            "Size of a partition, the unit in which rows are committed and retried.";
        "bucket_bytes": Text("size") = Text("16MiB"), [],
            "Size of the key ranges from which partitions are built; at most `partition_bytes`.";
        "split_bytes_min": Text("size") = Text("8MiB"), [], "Tables up to this size are one partition.";
    }
    PARALLEL = "`[parallel]`", "By default, only the number of worker slots limits concurrency." {
        "max_source_connections": Integer = Unset, ["--max-source-connections"],
            "Limit on concurrent work on the source; at least 2.";
        "max_target_connections": Integer = Unset, ["--max-target-connections"],
            "Limit on concurrent work on the target; at least 2.";
    }
    THROTTLE = "`[throttle]`",
        "See [throttling](../guides/throttling.md). `sterna set` changes these keys while a job \
         runs." {
        "max_rate": Table("rate limit", &RATE) = Unset, [], "Limit for all workers together.";
        "max_load": Table("section", &MAX_LOAD) = Unset, [], "Slow down above this load.";
        "critical_load": Table("section", &CRITICAL_LOAD) = Unset, [], "Pause at this load.";
        "max_replica_lag": Text("duration") = Unset, [], "Slow down if one of `replicas` lags more.";
        "replicas": TextsOrTables(&SOURCE) = Unset, [],
            "Each is a URL, a section like `[source]`, or on PostgreSQL `source:NAME` or \
             `target:NAME` with the name that its primary reports.";
        "http": Text("string") = Unset, [], "Pause unless this URL returns a 2xx status.";
        "command": Text("string") = Unset, [],
            "Pause unless this command exits with 0. Cluster workers need `--allow-commands`.";
        "governor": Boolean = Bool(true), ["--no-governor"],
            "Throttle automatically when the job slows other queries on the source.";
        "min_speed": Text("string") = Text("1%"), [],
            "Automatic throttling never slows the job below this share of its full speed.";
    }
    MAX_LOAD = "`[throttle.max_load]`", "The job slows down while a threshold is exceeded." {
        "source": Thresholds = Unset, [], "Thresholds for the source.";
        "target": Thresholds = Unset, [], "Thresholds for the target.";
    }
    CRITICAL_LOAD = "`[throttle.critical_load]`",
        "The job pauses if a threshold is reached and a second measurement confirms it." {
        "source": Thresholds = Unset, [], "Thresholds for the source.";
        "target": Thresholds = Unset, [], "Thresholds for the target.";
        "recheck": Text("duration") = Text("2.5s"), [], "Delay before the second measurement.";
    }
    WINDOW = "`[[windows]]`", "A weekly period. It needs `max_rate` or `pause = true`." {
        "days": Text("string") = Text("mon-sun"), [],
            "Days on which the window starts, such as `mon-fri` or `sat,sun`.";
        "from": Text("string") = Text("00:00"), [], "Start time.";
        "to": Text("string") = Text("24:00"), [], "End time; on the next day unless later than `from`.";
        "tz": Text("string") = Required, [], "IANA time zone, such as `Europe/Paris` or `UTC`.";
        "max_rate": Table("rate limit", &RATE) = Unset, [], "Limit during the window.";
        "pause": Boolean = Bool(false), [], "Pause the job during the window, including CDC.";
    }
    NOTIFY = "`[notify]`", "See [webhooks](../operations/monitoring.md#webhooks)." {
        "url": Text("string") = Required, [], "URL that receives a JSON POST request for each event.";
        "events": Texts("strings") = Unset, [],
            "Any of `failed`, `stalled`, `caught-up`, `low-headroom` and `differences`; all if not set.";
    }
    CAST = "`[[casts]]`", "Overrides the [default mapping](types.md) of a type in all tables." {
        "from": Text("pattern") = Required, [], "Source type, such as `tinyint(1)*`.";
        "to": Text("string") = Required, [], "Target type in the target's SQL dialect, a \
             [`using` clause](../guides/conversions.md#the-using-clause), or both.";
    }
    SEQUENCE = "`[[sequences]]`", "[Ties a sequence to columns](../guides/copy.md#tie-a-sequence-to-columns)." {
        "name": Text("string") = Required, [], "Name of the sequence, with its schema unless that is the default.";
        "columns": Texts("strings") = Required, [],
            "Source columns, each as `TABLE.COLUMN`, or `-TABLE.COLUMN` if it holds negated values.";
    }
    TABLE = "`[[table]]`", "Rules for one table. See [transformations](../guides/transform.md)." {
        "name": Text("string") = Required, [], "Name on the source, with its schema if it has one.";
        "rename": Text("string") = Unset, [], "Name on the target.";
        "filter": Text("expression") = Unset, [], "Migrate only the rows for which this is true.";
        "column": Tables(&COLUMN) = Unset, [], "Column rules.";
        "computed": Tables(&COMPUTED) = Unset, [], "Additional columns.";
    }
    COLUMN = "`[[table.column]]`", "`trim`, `null_if` and `mask` are applied in that order." {
        "name": Text("string") = Required, [], "Name on the source.";
        "rename": Text("string") = Unset, [], "Name on the target.";
        "drop": Boolean = Bool(false), [], "Omit the column. Excludes all other rules.";
        "trim": Choice(|| names(&TRIMS)) = Unset, [], "Remove white space from text: `both`, `left` or `right`.";
        "null_if": Texts("strings") = Unset, [], "Values that become NULL.";
        "mask": Table("mask", &MASK) = Unset, [], "Hash or redact the values.";
        "cast": Text("string") = Unset, [], "Like `to` in `[[casts]]`. Cannot be combined with `mask`.";
        "time_zone": Text("string") = Unset, [], "Like the job's `time_zone`, for this column.";
        "stored_as": Choice(|| names(&StoredForm::ALL)) = Unset, [],
            "The [form of the source values](../guides/conversions.md#stored-forms), such as \
             `milliseconds`.";
        "encoding": Text("string") = Unset, [], "Like `source_encoding`, for this column.";
    }
    COMPUTED = "`[[table.computed]]`", "Adds a nullable column to the target table." {
        "name": Text("string") = Required, [], "Name on the target.";
        "type": Text("string") = Required, [], "Target type.";
        "expression": Text("expression") = Required, [], "Value, computed from the original source row.";
    }
    MASK = "Masks", "Set exactly one key, as in `mask = { redact = \"hidden\" }`." {
        "hash": Table("section", &HASH_MASK) = Unset, [],
            "Replace each value with its HMAC-SHA-256, as 64 hexadecimal digits.";
        "redact": Text("string") = Unset, [], "Replace each value with this text.";
    }
    HASH_MASK = "Hash masks", "Example: `mask = { hash = { salt = { env = \"SALT\" } } }`." {
        "salt": Table("secret", &SECRET) = Required, [], "HMAC key; must be the same on all workers.";
    }
    RATE = "Rate limits", "Example: `max_rate = { rows = \"50k/s\" }`." {
        "rows": Text("string") = Unset, [], "Rows per second, such as `800/s`, `50k/s` or `1.5M/s`.";
        "bytes": Text("string") = Unset, [], "A size per second, such as `200MB/s`.";
    }
    HOOK = "Hooks",
        "Set either `exec` or `http`. See the [hook interface](../../deploy/switch/README.md)." {
        "exec": Texts("strings") = Unset, [],
            "Program and arguments, run without a shell. Cluster workers need `--allow-commands`.";
        "http": Text("string") = Unset, [], "URL that receives a POST request and must return 2xx.";
        "timeout": Text("duration") = Text("10s"), [], "Time limit for one call.";
    }
    SECRET = "Secrets",
        "Set one of `file`, `env` and `command`. The job stores only the reference, which each worker\n\
         resolves." {
        "file": Text("string") = Unset, [], "Path of a file that contains the secret.";
        "env": Text("string") = Unset, [], "Name of an environment variable that contains the secret.";
        "command": Texts("strings") = Unset, [], "A program that prints the secret, and its arguments.";
        "ttl": Text("duration") = Unset, [], "Time after which `command` runs again; 5 minutes if not set.";
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::job_file::{ConfigEntry, ConfigNode, ConfigValue, parse_job_file};

    fn text(text: &str) -> ConfigValue {
        ConfigValue::Text(text.to_owned())
    }

    fn node(value: ConfigValue) -> ConfigNode {
        ConfigNode { line: 1, value }
    }

    fn default_entry(key: &Key) -> Option<(&'static str, ConfigValue)> {
        let value = match key.when_absent {
            WhenAbsent::Required | WhenAbsent::Unset => return None,
            WhenAbsent::Bool(value) => ConfigValue::Bool(value),
            WhenAbsent::Int(value) => ConfigValue::Int(value),
            WhenAbsent::Text(value) => text(value),
        };
        Some((key.name, value))
    }

    /// Builds a job file with every section that has defaults.
    fn job_file(explicit_defaults: bool) -> ConfigNode {
        let map = |section: &Section, mut pairs: Vec<(&'static str, ConfigValue)>| {
            if explicit_defaults {
                pairs.extend(section.keys.iter().filter_map(default_entry));
            }
            let entries = pairs.into_iter().map(|(key, value)| ConfigEntry {
                key: key.to_owned(),
                line: 1,
                node: node(value),
            });
            ConfigValue::Map(entries.collect())
        };
        let list = |item| ConfigValue::List(vec![node(item)]);
        let hook = map(&HOOK, vec![("exec", list(text("true")))]);
        let rate = map(&RATE, vec![("rows", text("5k/s"))]);
        let window = map(&WINDOW, vec![("tz", text("UTC")), ("max_rate", rate)]);
        let column = map(&COLUMN, vec![("name", text("c")), ("rename", text("d"))]);
        let table = map(&TABLE, vec![("name", text("t")), ("column", list(column))]);
        let load = map(&CRITICAL_LOAD, vec![]);
        let pairs = vec![
            ("name", text("shop")),
            ("source", map(&SOURCE, vec![("url", text("sqlite:a"))])),
            ("target", map(&TARGET, vec![("url", text("sqlite:b"))])),
            ("snapshot", map(&SNAPSHOT, vec![])),
            ("follow", map(&FOLLOW, vec![])),
            ("cutover", map(&CUTOVER, vec![("switch", hook)])),
            ("chunk", map(&CHUNK, vec![])),
            ("throttle", map(&THROTTLE, vec![("critical_load", load)])),
            ("windows", list(window)),
            ("table", list(table)),
        ];
        node(map(&JOB, pairs))
    }

    #[test]
    fn documented_defaults_match_the_parser() {
        let implicit = parse_job_file(&job_file(false)).expect("the job file is valid");
        assert_eq!(parse_job_file(&job_file(true)), Ok(implicit));
    }
}
