//! Command-line options of `sterna cutover`, `reverse`, `complete`, `reload`, `resync` and
//! `operator unblock`, which act on a CDC job.

use clap::{Args, ValueEnum};

use super::rewrite_args::RewriteArgs;
use super::{JobArg, JobArgs};

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Applies to a CDC job on a cluster or in a running `sterna clone --follow`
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
  sterna complete -j shop               # end reverse replication and clean up both sides"
)]
pub struct CutoverArgs {
    #[command(flatten)]
    pub job: JobArg,
    /// Inspect or control a cutover instead of starting one
    #[arg(value_enum, conflicts_with_all = ["dry_run", "yes", "wait", "no_reverse"])]
    pub action: Option<CutoverAction>,
    #[command(flatten)]
    pub how: SwitchArgs,
}

/// An operation on an existing cutover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum CutoverAction {
    /// Show the active side and the state of the latest cutover
    Status,
    /// Abort the running cutover, unless it has passed its commit point
    Abort,
    /// Confirm that all writers on the source were stopped manually, and continue the cutover
    Stopped,
}

#[derive(Clone, Debug, Args)]
pub struct ReverseArgs {
    #[command(flatten)]
    pub job: JobArg,
    #[command(flatten)]
    pub how: SwitchArgs,
}

/// Options shared by `sterna cutover` and `sterna reverse`.
#[derive(Clone, Debug, Args)]
pub struct SwitchArgs {
    /// List blocking problems and estimate the write downtime without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Skip the confirmation prompt, which is shown only on a terminal
    #[arg(short, long)]
    pub yes: bool,
    /// Wait until the cutover has finished or has been rolled back
    #[arg(long)]
    pub wait: bool,
    /// Do not replicate back to the old side, which gives up failback
    #[arg(long)]
    pub no_reverse: bool,
}

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Use this only if no Sterna process is running the job and the job cannot be
restarted at once. If both databases are blocked, the command reopens the
one that has every write, and keeps the other one blocked.

Examples:
  sterna operator unblock postgres://me@db1/shop postgres://me@db2/shop --dry-run
  sterna operator unblock -f shop.toml --yes"
)]
#[command(mut_args(hide_copy_options))]
pub struct UnblockArgs {
    #[command(flatten)]
    pub job: JobArgs,
    /// Show the active side without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Skip the confirmation prompt, which is shown only on a terminal
    #[arg(short, long)]
    pub yes: bool,
}

/// Hides the options of a job that do not select its databases.
fn hide_copy_options(arg: clap::Arg) -> clap::Arg {
    let is_shown = ["source", "target", "file", "dry_run", "yes"].contains(&arg.get_id().as_str());
    arg.hide(!is_shown)
}

#[derive(Clone, Debug, Args)]
pub struct CompleteArgs {
    #[command(flatten)]
    pub job: JobArg,
    /// After a cutover, also remove the write block from the inactive side, which no longer
    /// receives changes
    #[arg(long)]
    pub lift: bool,
    /// Skip the confirmation prompt, which is shown only on a terminal
    #[arg(short, long)]
    pub yes: bool,
}

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Copies the tables, with their current source definitions, into staging
tables and then swaps them in. The old tables stay readable until the swap.
A job that failed because of these tables is resumed. For a running
`sterna clone --follow`, pass the address that it prints to -C.

Examples:
  sterna reload -j shop -t orders
  sterna -C 127.0.0.1:7400 reload -j shop -t 'order*'"
)]
pub struct ReloadArgs {
    #[command(flatten)]
    pub job: JobArg,
    /// Reload the tables that match this name or pattern (may be repeated or comma-separated)
    #[arg(
        short,
        long = "table",
        value_name = "GLOB",
        value_delimiter = ',',
        required = true
    )]
    pub tables: Vec<String>,
}

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Establishes a new position in the source's change log, compares every table
while the source stays writable, rewrites the target rows that differ, and
continues CDC. Target rows that the source lacks are deleted. A failed job is
resumed. Cutover is refused until the resync has finished. For a stopped
`sterna clone`, run the same command with --resync instead.

Examples:
  sterna resync -j shop --dry-run
  sterna resync -j shop
  sterna -C 127.0.0.1:7400 resync -j shop"
)]
pub struct ResyncArgs {
    #[command(flatten)]
    pub job: JobArg,
    #[command(flatten)]
    pub rewrite: RewriteArgs,
    /// Resync from a server that does not descend from the one that the job has replicated
    #[arg(long)]
    pub trust_source: bool,
}
