//! The command line: names, defaults and help texts. What a command does is in `commands/`.

mod backup;
mod cutover;
mod job;
mod limits;
mod prove;
mod texts;

use std::path::PathBuf;
use std::time::Duration;

pub use self::backup::{
    ArchiveArgs, BackupArgs, BackupCheckArgs, BackupCommand, BackupCreateArgs, PruneArgs,
    RestoreArgs,
};
pub use self::cutover::{CompleteArgs, CutoverAction, CutoverArgs, How, ReloadArgs, ReverseArgs};
pub use self::job::{
    CloneArgs, Drift, Dropped, FollowArgs, JobArgs, Mode, PlanArgs, ProgressMode, Verify,
};
pub use self::limits::{AsksArgs, SetArgs};
pub use self::prove::{CheckArgs, RepairArgs, VerifyArgs};
use self::texts::EXAMPLES;
pub use self::texts::EXIT_CODES;
use clap::{ArgAction, Args, Parser, Subcommand, ValueEnum};
use common::state::Phase;

/// Moves whole databases on a cluster that may lose any machine at any moment, and proves that
/// every row is there exactly once.
#[derive(Debug, Parser)]
#[command(name = "sterna", version, after_help = EXAMPLES, propagate_version = true)]
#[command(arg_required_else_help = true, subcommand_required = true)]
pub struct Cli {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub command: Command,
}

/// What help calls those of [`Global`], apart from the command's own.
const EVERYWHERE: &str = "Global options";

/// Options of every command.
#[derive(Clone, Debug, Args)]
pub struct Global {
    /// How answers are printed on stdout; json stays stable within one api_version
    #[arg(short, long, global = true, value_enum, default_value_t = Output::Table)]
    #[arg(help_heading = EVERYWHERE)]
    pub output: Output,
    /// Addresses of coordinators, any will do
    #[arg(
        short = 'C',
        long,
        global = true,
        env = "STERNA_ADDR",
        value_delimiter = ','
    )]
    #[arg(
        value_name = "HOST:PORT,..",
        default_value = CLUSTER,
        hide_env_values = true,
        help_heading = EVERYWHERE
    )]
    pub cluster: Vec<String>,
    /// Print no progress and no hints, only errors
    #[arg(short, long, global = true, help_heading = EVERYWHERE)]
    pub quiet: bool,
    /// Log more to stderr (-v, -vv)
    #[arg(short, long, global = true, action = ArgAction::Count)]
    #[arg(help_heading = EVERYWHERE)]
    pub verbose: u8,
    /// No colours (also: the environment variable NO_COLOR)
    #[arg(long, global = true, help_heading = EVERYWHERE)]
    pub no_color: bool,
}

/// The coordinator that is asked where none is named.
pub const CLUSTER: &str = "127.0.0.1:7400";

/// How an answer is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Output {
    Table,
    Json,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Copy a database and prove the copy, without a cluster
    Clone(CloneArgs),
    /// Apply a source's changes to a target that holds its rows already, without a cluster
    Follow(FollowArgs),
    /// Show what a migration would do, value by value: nothing is changed
    Plan(PlanArgs),
    /// Look for what would stop or spoil a migration, with the statements that mend it
    #[command(alias = "assess")]
    Check(CheckArgs),
    /// Compare two databases row by row, between any two engines
    Verify(VerifyArgs),
    /// Make the rows equal that `sterna verify` found to differ
    Repair(RepairArgs),
    /// Archives in a folder or a bucket: a database's rows as Parquet, and all to make it again
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Copy a backup back into a database, of its own engine or another
    Restore(Box<RestoreArgs>),
    /// Show it on sample data: a cluster on this machine, two kills, a proof
    Demo(DemoArgs),
    /// Run a coordinator
    Coordinator(CoordinatorArgs),
    /// Run a worker
    Worker(WorkerArgs),
    /// Submit a job file to the cluster, or give its job what has changed in it
    Apply(ApplyArgs),
    /// List the jobs
    Jobs,
    /// Show one job
    Status(StatusArgs),
    /// Wait until a job is in a phase
    Wait(WaitArgs),
    /// What happened, one line an event: a partition's two-phase commit can be read here
    Events(EventsArgs),
    /// Hand out no new work of a job; what is in flight ends
    Pause(JobArg),
    /// Go on with a paused or failed job
    Resume(JobArg),
    /// Show and change how a job spares its databases, while it runs
    Set(SetArgs),
    /// Copy tables of a job that follows again, alone, while the others go on being followed
    Reload(ReloadArgs),
    /// Lead the applications to the target: with seconds of write stop, and a way back
    Cutover(CutoverArgs),
    /// Lead them back to the source, with every row that was written at either side
    Reverse(ReverseArgs),
    /// End a job that follows its source: apply what the log holds, prove the result, let go
    Complete(CompleteArgs),
    /// End a job: roll back what is undecided, keep what is committed
    Cancel(JobArg),
    /// For those who run the cluster
    #[command(subcommand)]
    Operator(OperatorCommand),
    /// Workers of the cluster
    #[command(subcommand)]
    Node(NodeCommand),
    /// What an error code or a loss code means and what to do
    Explain(ExplainArgs),
    /// Print a completion script for a shell
    Completions {
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Print the manual page, or write all of them into a directory
    Man {
        #[arg(value_name = "DIR")]
        dir: Option<PathBuf>,
    },
    /// Print the version
    Version,
    /// Print the table of exit codes
    #[command(name = "exit-codes", hide = true, after_help = EXIT_CODES)]
    #[command(help_template = "{after-help}")]
    ExitCodes,
    /// Write generated pages
    #[command(hide = true)]
    Docs(DocsArgs),
}

#[derive(Clone, Debug, Args)]
pub struct DemoArgs {
    /// Rows of the sample database
    #[arg(long, default_value_t = 300_000)]
    pub rows: u32,
    /// Keep the databases and logs of the demo
    #[arg(long)]
    pub keep: bool,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "Example (run on each of three machines, with that machine's name and addresses):
  sterna coordinator --name c1 --data-dir /var/lib/sterna --listen 10.0.0.11:7400 \\
      --http 10.0.0.11:7461 --bootstrap-expect 3 \\
      --join 10.0.0.11:7400,10.0.0.12:7400,10.0.0.13:7400

At startup, the coordinator prints one line on stdout:
  listening grpc=HOST:PORT http=HOST:PORT")]
pub struct CoordinatorArgs {
    /// Name of this member, different on each
    #[arg(long, env = "STERNA_NAME")]
    pub name: String,
    /// Where log and state are kept
    #[arg(long, value_name = "DIR", env = "STERNA_DATA_DIR")]
    pub data_dir: PathBuf,
    /// Address for coordinators, workers and clients; port 0 picks a free one
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7400")]
    #[arg(env = "STERNA_LISTEN")]
    pub listen: String,
    /// Address under which others reach this one [default: the one it listens on]
    #[arg(long, value_name = "HOST:PORT", env = "STERNA_ADVERTISE")]
    pub advertise: Option<String>,
    /// Address of /metrics, /healthz and /readyz [default: none]
    #[arg(long, value_name = "HOST:PORT", env = "STERNA_HTTP")]
    pub http: Option<String>,
    /// Addresses of the coordinators, itself among them or not
    #[arg(
        long,
        value_name = "HOST:PORT,..",
        value_delimiter = ',',
        env = "STERNA_JOIN"
    )]
    pub join: Vec<String>,
    /// Form a cluster once so many coordinators see each other; 0 = wait to be added by
    /// `operator raft add-peer`
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1,
        env = "STERNA_BOOTSTRAP_EXPECT"
    )]
    pub bootstrap_expect: usize,
    /// Log entries between snapshots
    #[arg(
        long,
        value_name = "N",
        default_value_t = 5_000,
        hide_short_help = true
    )]
    pub snapshot_every: u64,
    /// A worker not heard for so long loses its leases
    #[arg(long, value_name = "MS", hide = true)]
    pub lease_ms: Option<u64>,
    /// A worker whose connection broke has so long to come back
    #[arg(long, value_name = "MS", hide = true)]
    pub reconnect_ms: Option<u64>,
    /// Attempts of one unit that fail in a row before the job stops
    #[arg(long, value_name = "N", hide = true)]
    pub attempts_max: Option<u16>,
    /// End when stdin ends
    #[arg(long, hide = true)]
    pub exit_with_stdin: bool,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "Example:
  sterna worker --join 10.0.0.11:7400,10.0.0.12:7400,10.0.0.13:7400 --slots 8

On SIGTERM, the worker accepts no new work and waits up to --drain-timeout
for running work to finish.")]
pub struct WorkerArgs {
    /// Name of this worker, different on each [default: host name and process id]
    #[arg(long, env = "STERNA_NAME")]
    pub name: Option<String>,
    /// Addresses of coordinators
    #[arg(
        long,
        value_name = "HOST:PORT,..",
        value_delimiter = ',',
        env = "STERNA_JOIN"
    )]
    #[arg(default_value = "127.0.0.1:7400")]
    pub join: Vec<String>,
    /// Partitions copied at a time
    #[arg(long, default_value_t = 4, env = "STERNA_SLOTS")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=256))]
    pub slots: u32,
    /// Address of /metrics, /healthz and /readyz [default: none]
    #[arg(long, value_name = "HOST:PORT", env = "STERNA_HTTP")]
    pub http: Option<String>,
    /// How long SIGTERM waits for what is in flight; leaving it is safe, it is copied again
    #[arg(long, value_name = "DURATION", default_value = "60s")]
    #[arg(value_parser = parse_duration)]
    pub drain_timeout: Duration,
    #[command(flatten)]
    pub asks: AsksArgs,
    /// End when stdin ends
    #[arg(long, hide = true)]
    pub exit_with_stdin: bool,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "Example job file in TOML (YAML and JSON are also supported):
  version = 1
  name = \"shop\"
  [source]
  url = \"mysql://db1/shop\"
  user = \"sterna\"
  password = { file = \"/run/secrets/shop\" }   # or { env = \"NAME\" }; read by the workers
  [target]
  url = \"sqlite:/srv/shop.db\"
  mode = \"require-empty\"                      # append, truncate, recreate
  [tables]
  include = [\"*\"]
  exclude = [\"*_tmp\"]
  [follow]
  mode = \"live\"                               # auto, off, point-in-time
  drift = \"stop\"                              # apply
  dropped = \"keep\"                            # drop
  [throttle]                                  # see `sterna set --help` for all keys
  max_rate = { rows = \"50k/s\" }")]
pub struct ApplyArgs {
    /// The job file: .toml, .yaml, .yml or .json
    #[arg(short, long, value_name = "FILE")]
    pub file: PathBuf,
    /// Run a job that has completed once more, though nothing in the file has changed
    #[arg(long)]
    pub again: bool,
    /// Then wait for a phase, as `sterna wait` does
    #[arg(long, value_name = "PHASE", value_parser = parse_phase)]
    pub wait_for: Option<Phase>,
    /// At most so long
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_duration)]
    pub timeout: Duration,
}

#[derive(Clone, Debug, Args)]
pub struct JobArg {
    /// Name of the job
    #[arg(short, long, env = "STERNA_JOB")]
    pub job: String,
}

#[derive(Clone, Debug, Args)]
pub struct StatusArgs {
    #[command(flatten)]
    pub job: JobArg,
    /// Print it again every two seconds until the job has ended
    #[arg(short, long)]
    pub watch: bool,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "Exits with status 0 when the job reaches or passes the phase, and with 124
on timeout. If the job can no longer reach the phase, exits immediately with
the job's exit status.

Example:
  sterna wait -j shop --for Completed --timeout 2h")]
pub struct WaitArgs {
    #[command(flatten)]
    pub job: JobArg,
    #[arg(long = "for", value_name = "PHASE", default_value = "Completed", help = phases())]
    #[arg(value_parser = parse_phase)]
    pub phase: Phase,
    /// At most so long, as in 90s, 10m, 2h
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_duration)]
    pub timeout: Duration,
}

#[derive(Clone, Debug, Args)]
pub struct EventsArgs {
    /// Only of this job
    #[arg(short, long)]
    pub job: Option<String>,
    /// Go on printing new ones
    #[arg(short, long)]
    pub follow: bool,
    /// Only after this sequence number
    #[arg(long, value_name = "SEQ", default_value_t = 0)]
    pub after: u64,
}

#[derive(Debug, Subcommand)]
pub enum OperatorCommand {
    /// Members of the coordinator cluster
    #[command(subcommand)]
    Raft(RaftCommand),
    /// Transactions that are prepared and not ended
    #[command(subcommand)]
    Txn(TxnCommand),
    /// What jobs that follow keep at a PostgreSQL source: replication slots and their log
    #[command(subcommand)]
    Slot(SlotCommand),
}

#[derive(Debug, Subcommand)]
pub enum SlotCommand {
    /// List them
    List {
        /// URL of the source
        source: String,
    },
    /// Remove one whose job is gone; a job that is to go on needs its own
    Drop {
        /// URL of the source
        source: String,
        /// As `list` shows it
        name: String,
    },
}

#[derive(Debug, Subcommand)]
pub enum RaftCommand {
    /// List the members and who leads
    ListPeers,
    /// Add a running coordinator to the cluster
    AddPeer {
        /// Its --name
        name: String,
        /// Its address, HOST:PORT
        address: String,
        /// Don't let it vote
        #[arg(long)]
        learner: bool,
    },
    /// Take a member out of the cluster
    RemovePeer { name: String },
    /// Hand leadership over
    TransferLeader {
        /// To this member [default: whichever follows best]
        #[arg(long, value_name = "NAME")]
        to: Option<String>,
    },
}

#[derive(Debug, Subcommand)]
pub enum TxnCommand {
    /// List them
    List,
}

#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List the workers
    List,
    /// Give a worker no new work
    Drain { worker: String },
    /// Give it work again
    Undrain { worker: String },
}

#[derive(Clone, Debug, Args)]
pub struct ExplainArgs {
    /// As printed in the error or by `sterna plan`: ST3001, zero-date [default: list all]
    pub code: Option<String>,
}

#[derive(Clone, Debug, Args)]
pub struct DocsArgs {
    /// `errors`, `cli` or `types`
    pub kind: String,
    pub dir: PathBuf,
}

fn parse_duration(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text)
        .map_err(|error| format!("{error}; specify a number and a unit, such as 90s or 10m"))
}

fn phases() -> String {
    Phase::ALL.map(|phase| phase.to_string()).join(", ")
}

fn parse_phase(text: &str) -> Result<Phase, String> {
    let named = text.parse::<Phase>();
    named.map_err(|()| format!("unknown phase; expected one of: {}", phases()))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn phases_are_known_by_their_names() {
        let completed = Phase::Completed;
        assert_eq!(parse_phase("completed"), Ok(completed));
        assert!(parse_phase("cut").is_err_and(|error| error.contains("CutOver")));
    }

    #[test]
    fn every_code_s_exit_status_is_in_the_table() {
        let listed: Vec<u8> = EXIT_CODES
            .lines()
            .filter_map(|line| line.split_whitespace().next()?.parse().ok())
            .collect();
        for code in common::code::Code::ALL {
            assert!(listed.contains(&code.exit()), "{code} {}", code.exit());
        }
    }
}
