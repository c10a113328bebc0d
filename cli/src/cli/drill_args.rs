//! Command-line options of `sterna demo` and `sterna drill`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use common::plan::loss_acceptance::LossAcceptance;
use common::spec::transform_rules::TypeCast;

use super::help_text::heading;

#[derive(Clone, Debug, Args)]
pub struct DemoArgs {
    /// Set the number of rows in the sample database
    #[arg(long, default_value_t = 300_000)]
    pub rows: u32,
    /// Keep the databases and logs of the demo
    #[arg(long)]
    pub keep: bool,
    /// Keep the cluster and its dashboard running after the copy, until Ctrl-C
    #[arg(long)]
    pub keep_running: bool,
}

#[derive(Debug, Subcommand)]
pub enum DrillCommand {
    /// List the scenarios
    List,
    /// Run scenarios on a local cluster, with sample data or a staging source and target
    Run(Box<DrillRunArgs>),
    /// Drop the scratch databases and replication slots of live drills that were killed
    Clean {
        /// URL of any database on the source server
        source: String,
        /// URL of any database on the target server
        target: String,
    },
}

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Each standard scenario copies the source once. The source is only read, and must not
be written to meanwhile. The target must be empty; the drill drops its copy again.
Each live scenario creates a scratch database on both servers, and cuts it over and
back under its own write load. It uses the URLs' databases only to log in.
Exits with status 0 if every scenario passes, and with 22 if one fails.

Examples:
  sterna drill run standard --seed 42 --html drill.html
  sterna drill run live mysql://me@db1/shop postgres://me@db2/shop
  sterna drill run freeze-worker mysql://me@db1/shop postgres://me@db2/drill"
)]
pub struct DrillRunArgs {
    /// Name of a scenario from `sterna drill list`, or of a suite: `standard` or `live`
    pub scenario: String,
    /// URL of the source database [default: sample data]
    #[arg(requires = "target")]
    pub source: Option<String>,
    /// URL of the target database
    pub target: Option<String>,
    /// Choose the sample data and the moments of the faults [default: a random seed]
    #[arg(long, value_name = "N")]
    pub seed: Option<u32>,
    /// Set the number of sample rows for standard scenarios
    #[arg(long, default_value_t = 100_000, conflicts_with = "source")]
    #[arg(value_parser = clap::value_parser!(u32).range(1_000..=50_000_000))]
    pub rows: u32,
    /// Move this many scratch databases as one group in each live scenario
    #[arg(long, value_name = "N", requires = "source", conflicts_with = "shards")]
    #[arg(value_parser = clap::value_parser!(u8).range(2..=DrillRunArgs::MEMBERS_MAX))]
    pub databases: Option<u8>,
    /// Split the scratch database into this many shards in each live scenario
    #[arg(long, value_name = "N", requires = "source")]
    #[arg(value_parser = clap::value_parser!(u8).range(2..=DrillRunArgs::MEMBERS_MAX))]
    pub shards: Option<u8>,
    /// Write a self-contained HTML report to this file
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Keep the logs, and the last standard scenario's copy on the target
    #[arg(long)]
    pub keep: bool,
    /// Include only tables that match this pattern (may be repeated)
    #[arg(short = 't', long = "table", value_name = "GLOB", requires = "source")]
    #[arg(help_heading = heading::SELECTION)]
    pub tables: Vec<String>,
    /// Exclude tables or other objects that match this pattern (may be repeated)
    #[arg(short = 'x', long, value_name = "GLOB", requires = "source")]
    #[arg(help_heading = heading::SELECTION)]
    pub exclude: Vec<String>,
    /// Accept a lossy conversion, as with `sterna clone` (may be repeated)
    #[arg(long, value_name = "CODE:TABLE.COLUMN", requires = "source")]
    #[arg(help_heading = heading::MAPPING)]
    pub accept: Vec<LossAcceptance>,
    /// Map a source column type to a target type, as with `sterna clone` (may be repeated)
    #[arg(long = "cast", value_name = "FROM=TO", requires = "source")]
    #[arg(help_heading = heading::MAPPING)]
    pub casts: Vec<TypeCast>,
}

impl DrillRunArgs {
    /// The largest number of databases or shards.
    pub const MEMBERS_MAX: i64 = 64;
}
