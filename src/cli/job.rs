//! Options that describe one migration, of `clone` and `plan` alike. What they make of a job is in
//! `crate::job`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use common::fidelity::Acceptance;
use common::rules::TypeCast;

/// A migration: two URLs and options, or a job file and what to add to it.
#[derive(Clone, Debug, Args)]
pub struct JobArgs {
    /// URL of the source database, which is only read
    #[arg(required_unless_present = "file", conflicts_with = "file")]
    pub source: Option<String>,
    /// URL of the target database
    #[arg(required_unless_present = "file", conflicts_with = "file")]
    pub target: Option<String>,
    /// Read URLs, rules and all else from a job file, as `sterna apply` does; options given beside
    /// it add to what it says, or stand in for it
    #[arg(short, long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Only tables that match (may be repeated)
    #[arg(short = 't', long = "table", value_name = "GLOB")]
    pub tables: Vec<String>,
    /// No tables that match, or objects by kind and name: 'view old_*' (may be repeated)
    #[arg(short = 'x', long = "exclude", value_name = "GLOB")]
    pub exclude: Vec<String>,
    /// Accept a loss for the columns that match, as in zero-date:orders.placed or 'nul-in-text:*'
    /// (may be repeated); `sterna explain` lists the codes
    #[arg(long, value_name = "CODE:TABLE.COLUMN")]
    pub accept: Vec<Acceptance>,
    /// Make columns of a source's type another type of the target, as in 'tinyint(1)=boolean'
    /// (may be repeated)
    #[arg(long = "cast", value_name = "FROM=TO")]
    pub casts: Vec<TypeCast>,
    /// What a schema (MySQL: a database) of the source is called in the target (may be repeated)
    #[arg(long = "map-schema", value_name = "FROM=TO", value_parser = parse_schema)]
    pub schemas: Vec<(String, String)>,
    /// Copy PostgreSQL's large objects too
    #[arg(long)]
    pub large_objects: bool,
    /// Make the accounts that have rights in the source's database at the target too, with their
    /// passwords and rights (between servers of one engine)
    #[arg(long)]
    pub grants: bool,
    /// What to do with tables that are at the target already [default: require-empty]
    #[arg(long, value_enum)]
    pub target_mode: Option<Mode>,
    /// Allow recreate and truncate on a target that a cutover made the active side; rows written there
    /// since the cutover are lost
    #[arg(long)]
    pub overwrite_active_target: bool,
    /// How the result is proven [default: full]
    #[arg(long, value_enum)]
    pub verify: Option<Verify>,
    /// Accept that the source is written to meanwhile: the copy then shows no single moment
    #[arg(long)]
    pub allow_changing_source: bool,
    /// Go on when all is copied: apply the source's changes as they happen, until the job is
    /// completed
    #[arg(long)]
    pub follow: bool,
    /// Copy only, though the source's log could be replayed: the source must stand still then
    #[arg(long, conflicts_with = "follow")]
    pub no_replay: bool,
    /// Read one consistent snapshot even if the binlog or WAL could be replayed
    #[arg(long, conflicts_with_all = ["follow", "no_replay", "allow_changing_source"])]
    pub snapshot: bool,
    /// Allow blocking writes on a MySQL or MariaDB source for up to two seconds, so that several sessions can read
    /// its snapshot
    #[arg(long)]
    pub snapshot_lock: bool,
    /// What to do when a table of the source is altered while it is followed [default: stop]
    #[arg(long, value_enum)]
    pub drift: Option<Drift>,
    /// What becomes of a table of the target that the source drops while it is followed [default: keep]
    #[arg(long, value_enum)]
    pub dropped: Option<Dropped>,
    /// Have tables of PostgreSQL without a primary key log whole rows (REPLICA IDENTITY FULL) while the job
    /// needs their changes, and put back what they logged before
    #[arg(long)]
    pub set_replica_identity: bool,
    /// Size of a partition, the unit of commit and of retry [default: 64MiB]
    #[arg(long, value_name = "SIZE")]
    #[arg(value_parser = common::size::parse_bytes)]
    pub partition_size: Option<u64>,
    /// Most work at the source at once, a connection each [default: as many as there are slots]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(2..))]
    pub max_source_connections: Option<u32>,
    /// Most work at the target at once, a connection each [default: as many as there are slots]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(2..))]
    pub max_target_connections: Option<u32>,
    /// Set any key of a job file, as in throttle.max_rate.rows=50k/s (may be repeated)
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    /// Full speed, also where others work at the source and feel it
    #[arg(long)]
    pub no_governor: bool,
    /// Workers in this process
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub workers: u32,
    /// Partitions (or ranges) one worker works on at a time
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=256))]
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
  sterna clone -f job.toml")]
pub struct CloneArgs {
    #[command(flatten)]
    pub job: JobArgs,
    /// Where the progress is kept [default: a directory of its own for each source and target
    /// below $XDG_STATE_HOME/sterna]
    #[arg(long, value_name = "DIR")]
    pub state_dir: Option<PathBuf>,
    /// With --follow: end the job, once what the source's log holds now is applied and proven
    #[arg(long)]
    pub complete: bool,
    /// Going on with a job that follows, copy these tables again, alone, by name or pattern: what one of
    /// them has stopped goes on with that
    #[arg(
        long,
        value_name = "GLOB",
        value_delimiter = ',',
        conflicts_with = "cancel"
    )]
    pub reload: Vec<String>,
    /// Give up the job of these two databases that was stopped or has failed: its transactions are
    /// ended, and what the source keeps for it is released. Rows that were committed stay
    #[arg(long, conflicts_with = "complete")]
    pub cancel: bool,
    /// Don't ask before tables of the target are dropped or emptied; without a terminal nobody is asked
    #[arg(short, long)]
    pub yes: bool,
    /// How progress is shown on stderr
    #[arg(long, value_enum, default_value_t = ProgressMode::Auto)]
    pub progress: ProgressMode,
}

/// `sterna follow`: no copy, only changes.
#[derive(Clone, Debug, Args)]
#[command(after_help = "The target must already contain the tables and rows that the source had at
the given position. They can be copied with another tool or with
`sterna clone`, which prints the position when it finishes. This command
creates no tables and copies no existing rows. The source must have retained
its change log since that position; on PostgreSQL, this requires a
replication slot.

Positions:
  MySQL, MariaDB   FILE:OFFSET, such as bin.000003:4711
  PostgreSQL       SLOT@LSN, such as orders@0/16B3748
  SQLite           the sequence number of a change

Example:
  sterna follow mysql://me@db1/shop mysql://me@db2/shop --from bin.000003:4711")]
pub struct FollowArgs {
    #[command(flatten)]
    pub clone: CloneArgs,
    /// Where to begin: everything up to it is in the target
    #[arg(long, value_name = "POSITION")]
    pub from: String,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "Accepts the arguments of `sterna clone` or the job file of `sterna apply`.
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
  sterna plan -f job.toml -o json")]
pub struct PlanArgs {
    #[command(flatten)]
    pub job: JobArgs,
    /// Print nothing but the statements that would be run at the target
    #[arg(long)]
    pub ddl: bool,
    /// List every column, also those that are exact
    #[arg(long)]
    pub all_columns: bool,
}

/// [`common::job::TargetMode`] on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Mode {
    /// Refuse if one of them is there
    RequireEmpty,
    /// Add rows to them
    Append,
    /// Empty them first
    Truncate,
    /// Drop and create them
    Recreate,
}

/// [`common::change::DriftMode`] on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Drift {
    /// Stop the job, by name, and keep the position
    Stop,
    /// Alter the target's table, or copy it again as it is then, alone, and new tables too, while the others are followed
    Apply,
}

/// [`common::job::Dropped`] on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Dropped {
    /// It stays as it was, and the report names it
    Keep,
    /// It goes when the job is completed, once all others are proven; on a terminal that asks first
    Drop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Verify {
    /// Read every row of the target back and compare
    Full,
    /// Don't; the report says so
    None,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ProgressMode {
    /// bar in a terminal, else plain
    Auto,
    /// A bar for each running table
    Bar,
    /// A line every few seconds
    Plain,
    /// A JSON object every second
    Json,
    None,
}

fn parse_schema(text: &str) -> Result<(String, String), String> {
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
    fn pairs_need_both_sides() {
        assert!(parse_schema("a=b").is_ok());
        for text in ["", "a", "a=", "=b"] {
            assert!(parse_schema(text).is_err(), "{text:?}");
        }
    }
}
