//! Command-line options that define a migration job, and the arguments of `sterna clone`, `follow`
//! and `plan`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use common::plan::loss_acceptance::LossAcceptance;
use common::row::conversion::Zone;
use common::spec::name_rule::NameRule;
use common::spec::transform_rules::TypeCast;

use super::help_text::heading;
use super::rewrite_args::RewriteArgs;

/// Options that define a migration, given with two URLs or with a job file.
#[derive(Clone, Debug, Args)]
pub struct JobArgs {
    /// URL of the source database
    #[arg(required_unless_present = "file", conflicts_with = "file")]
    pub source: Option<String>,
    /// URL of the target database
    #[arg(required_unless_present = "file", conflicts_with = "file")]
    pub target: Option<String>,
    /// Read the job from a job file, as `sterna apply` does; command-line options extend or
    /// override the file
    #[arg(short, long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Migrate all databases of the source server as one job group; the URLs need no database name
    #[arg(long, help_heading = heading::SELECTION)]
    pub all_databases: bool,
    /// Include only databases that match this pattern; implies --all-databases (may be repeated)
    #[arg(long = "database", value_name = "GLOB")]
    #[arg(help_heading = heading::SELECTION)]
    pub databases: Vec<String>,
    /// Exclude databases that match this pattern; implies --all-databases (may be repeated)
    #[arg(long = "exclude-database", value_name = "GLOB")]
    #[arg(help_heading = heading::SELECTION)]
    pub exclude_databases: Vec<String>,
    /// Include only tables that match this pattern (may be repeated)
    #[arg(short = 't', long = "table", value_name = "GLOB")]
    #[arg(help_heading = heading::SELECTION)]
    pub tables: Vec<String>,
    /// Exclude tables that match this pattern, or other objects by kind and name, such as 'view
    /// old_*' (may be repeated)
    #[arg(short = 'x', long = "exclude", value_name = "GLOB")]
    #[arg(help_heading = heading::SELECTION)]
    pub exclude: Vec<String>,
    /// Accept a lossy conversion for matching columns, such as zero-date:orders.placed or
    /// 'nul-in-text:*' (may be repeated); `sterna explain` lists the codes;
    /// a refusal prints the flag for each omission, such as omitted-rows:NAME
    #[arg(long, value_name = "CODE:TABLE.COLUMN")]
    #[arg(help_heading = heading::MAPPING)]
    pub accept: Vec<LossAcceptance>,
    /// Map a source column type to a target type, such as 'tinyint(1)=boolean' (may be repeated)
    #[arg(long = "cast", value_name = "FROM=TO")]
    #[arg(help_heading = heading::MAPPING)]
    pub casts: Vec<TypeCast>,
    /// Time zone of values that have none, such as Asia/Tokyo or +09:00; UTC if not set
    #[arg(long, value_name = "ZONE", value_parser = Zone::parse, allow_hyphen_values = true)]
    #[arg(help_heading = heading::MAPPING)]
    pub time_zone: Option<Zone>,
    /// Between engines, `off` makes the text columns that ignore letter case case-sensitive; `citext`
    /// also converts the SQLite columns of which only a unique key ignores case
    #[arg(long, value_name = "TYPE", help_heading = heading::MAPPING)]
    pub case_insensitive: Option<String>,
    /// Decode the text of a SQL_ASCII database, or of latin1 columns, from this encoding; with a
    /// list such as utf-8,windows-1252, from the first that fits
    #[arg(long, value_name = "NAME", help_heading = heading::MAPPING)]
    pub source_encoding: Option<String>,
    /// Rename a source schema (in MySQL, a database) on the target (may be repeated)
    #[arg(long = "map-schema", value_name = "FROM=TO", value_parser = parse_schema_mapping)]
    #[arg(help_heading = heading::MAPPING)]
    pub schemas: Vec<(String, String)>,
    /// Convert the names of tables, views and columns to `lower` or `snake_case` (between engines
    /// only)
    #[arg(long, value_name = "RULE", value_parser = NameRule::parse)]
    #[arg(help_heading = heading::MAPPING)]
    pub name_rule: Option<NameRule>,
    /// Copy PostgreSQL large objects even with table patterns or rules
    #[arg(long, help_heading = heading::SELECTION)]
    pub large_objects: bool,
    /// Also copy the accounts that have privileges on the source database, with their passwords and
    /// privileges (same engine only)
    #[arg(long, help_heading = heading::SELECTION)]
    pub grants: bool,
    /// Choose how to handle tables that already exist on the target [default: require-empty]
    #[arg(long, value_enum, help_heading = heading::TARGET)]
    pub target_mode: Option<TargetModeArg>,
    /// Allow recreate, truncate, --from and --resync on a target that appears to be the active side;
    /// rows that only the target has are lost
    #[arg(long, help_heading = heading::TARGET)]
    pub overwrite_active_target: bool,
    /// Start the copied events and pg_cron jobs at the end; otherwise only a cutover or `sterna
    /// complete` starts them
    #[arg(long, help_heading = heading::TARGET)]
    pub start_scheduled_jobs: bool,
    /// Choose how the copy is verified [default: full]
    #[arg(long, value_enum, help_heading = heading::CONSISTENCY)]
    pub verify: Option<VerifyModeArg>,
    /// Allow writes to the source during the copy, even though the copy may then be inconsistent
    #[arg(long, help_heading = heading::CONSISTENCY)]
    pub allow_changing_source: bool,
    /// After the initial copy, replicate changes continuously (CDC) until the job is completed
    #[arg(long, help_heading = heading::CDC)]
    pub follow: bool,
    /// Do not replay changes made during the copy, even if the binlog or WAL is available; the
    /// source must not be written to
    #[arg(long, conflicts_with = "follow")]
    #[arg(help_heading = heading::CONSISTENCY)]
    pub no_replay: bool,
    /// Read one consistent snapshot even if the binlog or WAL could be replayed
    #[arg(long, conflicts_with_all = ["follow", "no_replay"])]
    #[arg(help_heading = heading::CONSISTENCY)]
    pub snapshot: bool,
    /// Allow blocking writes on a MySQL or MariaDB source for up to two seconds, so that several
    /// sessions can read its snapshot
    #[arg(long, help_heading = heading::CONSISTENCY)]
    pub snapshot_lock: bool,
    /// Choose how to handle schema changes on the source during CDC [default: stop]
    #[arg(long, value_enum, help_heading = heading::CDC)]
    pub drift: Option<DriftArg>,
    /// Choose what happens to a target table when its source table is dropped during CDC [default:
    /// keep]
    #[arg(long, value_enum, help_heading = heading::CDC)]
    pub dropped: Option<DroppedArg>,
    /// Start a resync instead of failing when the change log is lost, or when a new source server
    /// does not continue it
    #[arg(long, help_heading = heading::CDC)]
    pub auto_resync: bool,
    /// Set REPLICA IDENTITY FULL on PostgreSQL tables without a primary key while the job needs
    /// their changes, and restore the previous setting afterwards
    #[arg(long, help_heading = heading::CDC)]
    pub set_replica_identity: bool,
    /// Read this existing PostgreSQL publication instead of creating one, so that the account need
    /// not own the tables; required for CDC from a standby
    #[arg(long, value_name = "NAME", help_heading = heading::CDC)]
    pub publication: Option<String>,
    /// Set the size of a partition, the unit in which rows are committed and retried [default:
    /// 64MiB]
    #[arg(long, value_name = "SIZE")]
    #[arg(value_parser = common::base::byte_size::parse_bytes)]
    #[arg(help_heading = heading::PERFORMANCE)]
    pub partition_size: Option<u64>,
    /// Limit concurrent work on the source to N connections [default: the number of worker slots]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(2..))]
    #[arg(help_heading = heading::PERFORMANCE)]
    pub max_source_connections: Option<u32>,
    /// Limit concurrent work on the target to N connections [default: the number of worker slots]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(2..))]
    #[arg(help_heading = heading::PERFORMANCE)]
    pub max_target_connections: Option<u32>,
    /// Set a job-file key, such as throttle.max_rate.rows=50k/s (may be repeated)
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    /// Disable automatic throttling, even if the job slows other queries on the source
    #[arg(long, help_heading = heading::PERFORMANCE)]
    pub no_governor: bool,
    /// Run this many workers in this process
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    #[arg(help_heading = heading::PERFORMANCE)]
    pub workers: u32,
    /// Process up to this many partitions or key ranges concurrently in each worker
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=256))]
    #[arg(help_heading = heading::PERFORMANCE)]
    pub slots: u32,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "URLs:
  sqlite:PATH
  mysql://USER:PASSWORD@HOST:PORT/DATABASE                        (or mariadb://)
  postgres://USER:PASSWORD@HOST:PORT/DATABASE?schema=S&sslmode=M  (or postgresql://)

The default PostgreSQL schema is public. To keep passwords out of the
process list, set STERNA_SOURCE_PASSWORD and STERNA_TARGET_PASSWORD instead.

If the source's change log (binlog, WAL) is available, changes made during
the copy are replayed at the end, so the copy is consistent as of the
reported position. With --follow, replication (CDC) continues from that
position. To finish such a job, run the same command with --complete, which
applies the remaining changes and verifies the target.

Ctrl-C stops the job cleanly; a second Ctrl-C exits immediately and loses no
data. Run the same command again to resume. To preview the migration, run
`sterna plan` with the same arguments.

Examples:
  sterna clone sqlite:app.db sqlite:copy.db
  sterna clone mysql://me@db1/shop postgres://me@db2/shop --accept zero-date:orders.placed
  sterna clone postgres://me@db1/shop postgres://me@db2/shop -x '*_tmp' --target-mode recreate
  sterna clone mariadb://me@db1/shop sqlite:shop.db -t orders -t 'customer*' -o json
  sterna clone mysql://me@db1/shop postgres://me@db2/shop --follow
  sterna clone postgres://me@db1 postgres://me@db2 --all-databases --grants --follow
  sterna clone -f job.toml")]
#[command(mut_args(require_resync))]
pub struct CloneArgs {
    #[command(flatten)]
    pub job: JobArgs,
    /// Store the job's progress in this directory [default: one directory per source and target
    /// under $XDG_STATE_HOME/sterna]
    #[arg(long, value_name = "DIR")]
    #[arg(help_heading = heading::CONTROL)]
    pub state_dir: Option<PathBuf>,
    /// Write the definitions that are not migrated, each with the reason, to this SQL file [default:
    /// not-migrated.sql in the state directory]
    #[arg(long, value_name = "FILE", help_heading = heading::TARGET)]
    pub not_migrated: Option<PathBuf>,
    /// Finish a --follow job: apply the changes logged so far and verify the target
    #[arg(long, help_heading = heading::CDC)]
    pub complete: bool,
    /// Copy the matching tables again when resuming a CDC job; this also resumes a job that failed
    /// because of them
    #[arg(
        long,
        value_name = "GLOB",
        value_delimiter = ',',
        conflicts_with = "cancel"
    )]
    #[arg(help_heading = heading::CDC)]
    pub reload: Vec<String>,
    /// Compare all tables, rewrite or delete the target rows that differ, and continue CDC from a
    /// new position; without an earlier job, adopt a target that was loaded from a dump
    #[arg(long, conflicts_with_all = ["cancel", "reload", "no_replay", "snapshot"])]
    #[arg(help_heading = heading::CDC)]
    pub resync: bool,
    #[command(flatten)]
    pub rewrite: RewriteArgs,
    /// Resync from a server that does not descend from the one that the job has replicated
    #[arg(long)]
    pub trust_source: bool,
    /// Cancel the stopped or failed job for this source and target: resolve its open transactions
    /// and remove its replication slot or triggers, keeping committed rows
    #[arg(long, conflicts_with = "complete")]
    #[arg(help_heading = heading::CONTROL)]
    pub cancel: bool,
    /// Skip the confirmation prompt before target tables are dropped or truncated, which is shown
    /// only on a terminal
    #[arg(short, long)]
    #[arg(help_heading = heading::TARGET)]
    pub yes: bool,
    /// Choose how progress is shown on stderr
    #[arg(long, value_enum, default_value_t = ProgressMode::Auto)]
    #[arg(help_heading = heading::CONTROL)]
    pub progress: ProgressMode,
    /// Serve the dashboard on this port of 127.0.0.1; 0 selects a free port
    #[arg(long, value_name = "PORT", default_value_t = 0)]
    #[arg(help_heading = heading::CONTROL)]
    pub dashboard_port: u16,
    /// Do not serve the dashboard
    #[arg(long, conflicts_with = "dashboard_port")]
    #[arg(help_heading = heading::CONTROL)]
    pub no_dashboard: bool,
}

/// Ties the options that `sterna clone` shares with `sterna resync` to `--resync`.
fn require_resync(arg: clap::Arg) -> clap::Arg {
    match arg.get_id().as_str() {
        "dry_run" | "allow_mass_delete" | "no_save_rows" | "trust_source" => arg
            .requires("resync")
            .conflicts_with_all(["cancel", "reload", "no_replay", "snapshot"])
            .help_heading(heading::CDC),
        _ => arg,
    }
}

/// Arguments of `sterna follow`, which replicates changes without an initial copy.
#[derive(Clone, Debug, Args)]
#[command(
    after_help = "The target must already contain the tables and rows that the source had at
the given position. They can be copied with another tool or with
`sterna clone`, which prints the position when it finishes. This command
creates no tables and copies no existing rows. The source must have retained
its change log since that position; on PostgreSQL, this requires a
replication slot. If the position is unknown or no longer retained, use
--resync instead of --from.

Positions:
  MySQL, MariaDB   FILE:OFFSET, such as bin.000003:4711
  MySQL            a GTID set, such as 3e11fa47-71ca-11e1-9e33-c80aa9429562:1-42
  MariaDB          a GTID position, such as 0-1-42
  PostgreSQL       SLOT@LSN, such as orders@0/16B3748
  SQLite           the sequence number of a change

Examples:
  sterna follow mysql://me@db1/shop mysql://me@db2/shop --from bin.000003:4711
  sterna follow postgres://me@db1/shop postgres://me@db2/shop --resync"
)]
pub struct FollowArgs {
    #[command(flatten)]
    pub clone: CloneArgs,
    /// Start replicating from this position; the target must contain all changes up to it
    #[arg(long, value_name = "POSITION", required_unless_present = "resync")]
    pub from: Option<String>,
}

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Accepts the arguments of `sterna clone` or the job file of `sterna apply`.
Needs no cluster, stores no state and changes nothing. Exits with status 0
if the job can run as planned. If the job would be refused, lists all
blocking problems and exits with status 8.

Each column's type mapping is one of:
  exact    every value fits the target type
  widened  every value fits; the target type is wider or less specific
  guarded  values are checked before they are written; a value that does not fit stops
           the job unless its loss is accepted
  lossy    the cast changes values; the job is refused unless the loss is accepted

Examples:
  sterna plan mysql://me@db1/shop postgres://me@db2/shop
  sterna plan sqlite:app.db postgres://me@db1/app --ddl > app.sql
  sterna plan -f job.toml -o json"
)]
pub struct PlanArgs {
    #[command(flatten)]
    pub job: JobArgs,
    /// Print only the DDL statements that would run on the target
    #[arg(long)]
    pub ddl: bool,
    /// List all columns, including those with an exact type mapping
    #[arg(long)]
    pub all_columns: bool,
    /// Write the definitions that are not migrated, each with the reason, to this SQL file
    #[arg(long, value_name = "FILE")]
    pub not_migrated: Option<PathBuf>,
}

/// Values of `--target-mode`, which controls the handling of existing target tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TargetModeArg {
    /// Fail if any of the tables already exists on the target
    RequireEmpty,
    /// Add rows to the existing tables
    Append,
    /// Delete all rows from the existing tables before copying
    Truncate,
    /// Drop the existing tables and create them again
    Recreate,
}

/// Values of `--drift`, which controls the handling of schema changes during CDC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum DriftArg {
    /// Stop the job with an error that names the change, and keep the replication position
    Stop,
    /// Alter or reload the target table, and copy new tables, while the other tables keep
    /// replicating
    Apply,
}

/// Values of `--dropped`, which controls the handling of tables dropped on the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum DroppedArg {
    /// Leave the target table unchanged and list it in the report
    Keep,
    /// Drop the target table when the job completes, after all other tables are verified; asks for
    /// confirmation on a terminal
    Drop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum VerifyModeArg {
    /// Read back every target row and compare it
    Full,
    /// Skip verification and state that in the report
    None,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ProgressMode {
    /// Use bar on a terminal, and plain otherwise
    Auto,
    /// Show a progress bar for each table being copied
    Bar,
    /// Print a line every few seconds
    Plain,
    /// Print a JSON object every second
    Json,
    /// Show no progress
    None,
}

fn parse_schema_mapping(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((from, to)) if !from.is_empty() && !to.is_empty() => {
            Ok((from.to_owned(), to.to_owned()))
        }
        _ => Err("expected FROM=TO, such as sales=sales_copy".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schema_mapping_requires_both_names() {
        assert!(parse_schema_mapping("a=b").is_ok());
        for text in ["", "a", "a=", "=b"] {
            assert!(parse_schema_mapping(text).is_err(), "{text:?}");
        }
    }
}
