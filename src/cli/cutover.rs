//! Options of the commands for a job that follows its source: `reload`, `cutover`, `reverse`, `complete`.

use clap::{Args, ValueEnum};

use super::JobArg;

#[derive(Clone, Debug, Args)]
#[command(after_help = "Applies to a CDC job on a cluster or in a running `sterna clone --follow`
(pass the address that it prints to -C). The cutover blocks writes on the
source, applies and verifies the last changes, and then enables writes on
the target. Reverse replication then keeps the source up to date, so that
`sterna reverse` can fail back.

Before the commit point, a failure, an abort or exceeding max_write_stop
rolls the cutover back: writes resume on the source and the exit status is
13. After the commit point, the cutover continues automatically even if
processes crash.

Examples:
  sterna cutover -j shop --dry-run      # list blockers and estimate the write downtime
  sterna cutover -j shop --yes --wait
  sterna cutover status -j shop         # show the active side
  sterna cutover abort -j shop
  sterna complete -j shop               # end reverse replication and clean up both sides")]
pub struct CutoverArgs {
    #[command(flatten)]
    pub job: JobArg,
    /// What to do instead of beginning one
    #[arg(value_enum, conflicts_with_all = ["dry_run", "yes", "wait"])]
    pub action: Option<CutoverAction>,
    #[command(flatten)]
    pub how: How,
}

/// See [`CutoverArgs::action`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum CutoverAction {
    /// Say where applications write, and where the last cutover stands
    Status,
    /// Give up the one that is under way, if it isn't past its commit point
    Abort,
    /// All who write at the source have been stopped by hand: go on
    Stopped,
}

#[derive(Clone, Debug, Args)]
pub struct ReverseArgs {
    #[command(flatten)]
    pub job: JobArg,
    #[command(flatten)]
    pub how: How,
}

/// How the authority is moved.
#[derive(Clone, Debug, Args)]
pub struct How {
    /// Change nothing: say what is in the way, and how long writes would stand still
    #[arg(long)]
    pub dry_run: bool,
    /// Don't ask; without a terminal nobody is asked
    #[arg(short, long)]
    pub yes: bool,
    /// Wait until it is over
    #[arg(long)]
    pub wait: bool,
}

#[derive(Clone, Debug, Args)]
pub struct CompleteArgs {
    #[command(flatten)]
    pub job: JobArg,
    /// Of a job that was cut over: let applications write at the other side too, whose data stands still
    /// from then on
    #[arg(long)]
    pub lift: bool,
    /// Don't ask; without a terminal nobody is asked
    #[arg(short, long)]
    pub yes: bool,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "Copies the tables, with their current source definitions, into staging
tables and then swaps them in. The old tables stay readable until the swap.
A job that failed because of these tables is resumed. For a running
`sterna clone --follow`, pass the address that it prints to -C.

Examples:
  sterna reload -j shop -t orders
  sterna -C 127.0.0.1:7400 reload -j shop -t 'order*'")]
pub struct ReloadArgs {
    #[command(flatten)]
    pub job: JobArg,
    /// Tables to copy again, by name or pattern; more than once, or with commas
    #[arg(
        short,
        long = "table",
        value_name = "GLOB",
        value_delimiter = ',',
        required = true
    )]
    pub tables: Vec<String>,
}
