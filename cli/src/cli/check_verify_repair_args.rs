//! Command-line options of `sterna check`, `sterna verify` and `sterna repair`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::clone_follow_plan_args::{JobArgs, ProgressMode};
use super::help_text::heading;
use super::parse_duration;
use super::rewrite_args::RewriteArgs;

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Changes nothing on the source or target. Exits with status 0 if no check
failed, and with 8 otherwise.

Examples:
  sterna check mysql://me@db1/shop postgres://me@db2/shop
  sterna check mysql://me@db1/shop postgres://me@db2/shop --data --write-job shop.toml
  sterna check -f job.toml --exclude-check 'clock*' --html check.html
  sterna check mysql://me@db1/shop postgres://me@db2/shop -o json | jq '.checks[] | .fixes[]'"
)]
pub struct CheckArgs {
    #[command(flatten)]
    pub job: JobArgs,
    /// Include only checks whose name matches this pattern (may be repeated)
    #[arg(long = "include-check", alias = "include", value_name = "GLOB")]
    pub include: Vec<String>,
    /// Exclude checks whose name matches this pattern (may be repeated)
    #[arg(long = "exclude-check", value_name = "GLOB")]
    pub skip: Vec<String>,
    /// Check a job that adopts the existing target tables
    #[arg(long, conflicts_with = "data")]
    pub resync: bool,
    /// Also scan all source rows, and list every value that the target cannot store and every
    /// difference to existing target tables
    #[arg(long)]
    pub data: bool,
    /// Write a commented job file that resolves the findings of --data
    #[arg(long, value_name = "FILE", requires = "data")]
    pub write_job: Option<PathBuf>,
    /// Choose how the progress of --data is shown
    #[arg(long, value_enum, default_value = "auto")]
    pub progress: ProgressMode,
    /// Write a self-contained HTML report to this file
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
}

#[derive(Clone, Debug, Args)]
#[command(mut_arg("source", |arg| arg.required_unless_present("of")))]
#[command(mut_arg("target", |arg| arg.required_unless_present("of")))]
// Hide the copy options, which `sterna verify` rejects.
#[command(mut_args(|arg| match arg.get_id().as_str() {
    "snapshot" | "snapshot_lock" | "auto_resync" => arg.hide(true),
    "follow" | "no_replay" | "drift" | "dropped" | "verify" | "allow_changing_source" => arg.hide(true),
    "target_mode" => arg.help("Name the target mode of the copy; truncate and append imply --rows-only"),
    _ => arg,
}))]
#[command(
    after_help = "Changes nothing on the source or target. Exits with status 0 if all rows and
the schema match, 10 if there are differences, and 11 if rows kept changing
during the comparison.

Examples:
  sterna verify mysql://me@db1/shop postgres://me@db2/shop
  sterna verify mysql://me@db1/shop postgres://me@db2/shop -t 'order*' --plan repair.json
  sterna verify -j shop   # verify a cluster job, even while CDC is running"
)]
pub struct VerifyArgs {
    #[command(flatten)]
    pub job: JobArgs,
    /// Verify the tables of this cluster job, using the cluster's workers
    #[arg(short = 'j', long = "job", value_name = "JOB", conflicts_with_all = ["source", "target", "file"])]
    #[arg(conflicts_with_all = ["all_databases", "databases", "exclude_databases"])]
    pub of: Option<String>,
    /// Compare only these columns and the key columns (may be repeated)
    #[arg(long = "columns", value_name = "TABLE.COLUMN", value_parser = parse_column)]
    #[arg(help_heading = heading::SELECTION)]
    pub columns: Vec<String>,
    /// Compare only the rows, as the column types of the existing target tables store them
    #[arg(long, help_heading = heading::SELECTION)]
    pub rows_only: bool,
    /// Compare only this percentage of each table's key ranges, such as 5%
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent)]
    #[arg(help_heading = heading::SELECTION)]
    pub sample: Option<u32>,
    /// Compute checksums on the servers and transfer rows only where they differ (same engine only)
    #[arg(long, help_heading = heading::PERFORMANCE)]
    pub fast: bool,
    /// Limit the rows read per second from source and target combined, such as 200k
    #[arg(long, value_name = "ROWS", value_parser = parse_rate)]
    #[arg(help_heading = heading::PERFORMANCE)]
    pub rate: Option<u64>,
    /// Write a repair plan for `sterna repair` to this file
    #[arg(long, value_name = "FILE")]
    pub plan: Option<PathBuf>,
    /// Write a self-contained HTML report to this file
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Store progress in this directory, from which the same command resumes
    #[arg(long, value_name = "DIR", env = "STERNA_STATE_DIR")]
    #[arg(help_heading = heading::CONTROL)]
    pub state_dir: Option<PathBuf>,
    /// Choose how progress is shown on stderr
    #[arg(long, value_enum, default_value_t = ProgressMode::Auto)]
    #[arg(help_heading = heading::CONTROL)]
    pub progress: ProgressMode,
    /// Stop waiting for the cluster after this long (with -j)
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_duration)]
    #[arg(help_heading = heading::CONTROL)]
    pub timeout: Duration,
}

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Inserts, updates and deletes target rows in the plan's key ranges until they
match the source, then compares those ranges again. The source is only read.

Examples:
  sterna verify mysql://me@db1/shop postgres://me@db2/shop --plan repair.json
  sterna repair --plan repair.json --dry-run
  sterna repair --plan repair.json --only missing"
)]
pub struct RepairArgs {
    /// Read the repair plan that `sterna verify --plan` wrote
    #[arg(long, value_name = "FILE")]
    pub plan: PathBuf,
    #[command(flatten)]
    pub rewrite: RewriteArgs,
    /// Repair a target that appears to be the active side
    #[arg(long)]
    pub overwrite_active_target: bool,
    /// Repair only this class of differences (may be repeated)
    #[arg(long, value_name = "CLASS", value_parser = ["missing", "extra", "different"])]
    pub only: Vec<String>,
    /// Also create the primary keys, indexes and foreign keys that the target lacks
    #[arg(long, conflicts_with = "only")]
    pub schema: bool,
    /// Run this many workers in this process
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    #[arg(help_heading = heading::PERFORMANCE)]
    pub workers: u32,
    /// Repair up to this many key ranges concurrently in each worker
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..))]
    #[arg(help_heading = heading::PERFORMANCE)]
    pub slots: u32,
    /// Store progress in this directory, from which the same command resumes
    #[arg(long, value_name = "DIR", env = "STERNA_STATE_DIR")]
    #[arg(help_heading = heading::CONTROL)]
    pub state_dir: Option<PathBuf>,
    /// Choose how progress is shown on stderr
    #[arg(long, value_enum, default_value_t = ProgressMode::Auto)]
    #[arg(help_heading = heading::CONTROL)]
    pub progress: ProgressMode,
}

/// Parses a `TABLE.COLUMN` pattern.
fn parse_column(text: &str) -> Result<String, String> {
    if text.contains('.') {
        Ok(text.to_owned())
    } else {
        Err("expected TABLE.COLUMN, such as orders.placed or '*.price'".to_owned())
    }
}

/// Parses a percentage such as `5%`, `0.5%` or `5` into thousandths.
pub fn parse_percent(text: &str) -> Result<u32, String> {
    let number = text.strip_suffix('%').unwrap_or(text);
    match number.parse::<f64>() {
        Ok(percent) if percent > 0.0 && percent <= 100.0 => {
            Ok(((percent * 10.0).round() as u32).max(1))
        }
        _ => Err("expected a percentage between 0.1% and 100%".to_owned()),
    }
}

/// Parses a number of rows per second, such as `500`, `200k` or `1.5M`.
fn parse_rate(text: &str) -> Result<u64, String> {
    let (number, unit) = match text.as_bytes().last() {
        Some(b'k' | b'K') => (&text[..text.len() - 1], 1e3),
        Some(b'm' | b'M') => (&text[..text.len() - 1], 1e6),
        _ => (text, 1.0),
    };
    match number.parse::<f64>() {
        Ok(rate) if rate.is_finite() && rate * unit >= 1.0 => Ok((rate * unit) as u64),
        _ => Err("expected a number of rows per second, such as 500, 200k or 1.5M".to_owned()),
    }
}
