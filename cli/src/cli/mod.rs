//! Command-line definitions: commands, options, defaults and help text. The doc comments on clap
//! types are the `--help` output.

mod backup_and_restore_args;
mod check_verify_repair_args;
mod clone_follow_plan_args;
mod cutover_complete_reload_args;
mod drill_args;
mod help_text;
mod rewrite_args;
mod security_args;
mod throttle_args;

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::BoolishValueParser;
use clap::{ArgAction, Args, Parser, Subcommand, ValueEnum};
use common::base::duration::parse_duration;
use control::state::Phase;

pub use self::backup_and_restore_args::{
    ArchiveArgs, BackupCheckArgs, BackupCommand, BackupCreateArgs, BackupLogArgs, BackupShowArgs,
    PruneArgs, RestoreArgs,
};
pub use self::check_verify_repair_args::{CheckArgs, RepairArgs, VerifyArgs};
pub use self::clone_follow_plan_args::{
    CloneArgs, DriftArg, DroppedArg, FollowArgs, JobArgs, PlanArgs, ProgressMode, TargetModeArg,
    VerifyModeArg,
};
pub use self::cutover_complete_reload_args::{
    CompleteArgs, CutoverAction, CutoverArgs, ReloadArgs, ResyncArgs, ReverseArgs, SwitchArgs,
    UnblockArgs,
};
pub use self::drill_args::{DemoArgs, DrillCommand, DrillRunArgs};
use self::help_text::EXAMPLES;
pub use self::help_text::EXIT_CODES;
pub use self::security_args::{
    CertificateArgs, DeleteArgs, SnapshotCommand, TlsCommand, TokenCommand,
};
pub use self::throttle_args::{SetArgs, WorkerPolicyArgs};

/// Migrate live MySQL, MariaDB, PostgreSQL and SQLite databases with fault-tolerant parallel copy,
/// change data capture (CDC), row-level verification and cutover.
#[derive(Debug, Parser)]
#[command(name = "sterna", version, after_help = EXAMPLES, propagate_version = true)]
#[command(arg_required_else_help = true, subcommand_required = true)]
#[command(help_template = help_text::root_template())]
pub struct Cli {
    #[command(flatten)]
    pub global: GlobalArgs,
    #[command(subcommand)]
    pub command: Command,
}

/// Help heading for the options that all commands accept.
const GLOBAL_HEADING: &str = "Global options";

/// Options that all commands accept.
#[derive(Clone, Debug, Args)]
pub struct GlobalArgs {
    /// Set the format of stdout; json is stable within one api_version
    #[arg(short, long, global = true, value_enum, default_value_t = OutputFormat::Table)]
    #[arg(help_heading = GLOBAL_HEADING)]
    pub output: OutputFormat,
    /// Connect to the cluster through any of these coordinator addresses [default: 127.0.0.1:7400]
    #[arg(
        short = 'C',
        long,
        global = true,
        env = "STERNA_ADDR",
        value_delimiter = ','
    )]
    #[arg(
        value_name = "HOST:PORT,..",
        hide_env_values = true,
        help_heading = GLOBAL_HEADING
    )]
    cluster: Vec<String>,
    /// Use mutual TLS with the certificates in this directory; STERNA_TOKEN replaces a client's
    /// certificate
    #[arg(long, global = true, value_name = "DIR", env = "STERNA_TLS_DIR")]
    #[arg(hide_env_values = true, help_heading = GLOBAL_HEADING)]
    pub tls_dir: Option<PathBuf>,
    /// Let a coordinator without TLS serve other users and hosts; with --tls-dir, also connect to
    /// and admit peers without TLS
    #[arg(long, global = true, env = "STERNA_ALLOW_PLAINTEXT", value_parser = BoolishValueParser::new())]
    #[arg(hide_env_values = true, hide_short_help = true, help_heading = GLOBAL_HEADING)]
    pub allow_plaintext: bool,
    /// Suppress progress and hints; errors are still printed
    #[arg(short, long, global = true, help_heading = GLOBAL_HEADING)]
    pub quiet: bool,
    /// Log more to stderr (-v, -vv)
    #[arg(short, long, global = true, action = ArgAction::Count)]
    #[arg(help_heading = GLOBAL_HEADING)]
    pub verbose: u8,
    /// Disable colored output (or set the environment variable NO_COLOR)
    #[arg(long, global = true, help_heading = GLOBAL_HEADING)]
    pub no_color: bool,
}

impl GlobalArgs {
    /// Returns the addresses from `-C` or `STERNA_ADDR`, or `None` if neither is set.
    pub fn specified_cluster(&self) -> Option<&[String]> {
        (!self.cluster.is_empty()).then_some(self.cluster.as_slice())
    }

    /// Returns these options with `addresses`, unless they specify a cluster.
    #[must_use]
    pub(crate) fn or_cluster(&self, addresses: &[String]) -> GlobalArgs {
        GlobalArgs {
            cluster: self.specified_cluster().unwrap_or(addresses).to_vec(),
            ..self.clone()
        }
    }

    /// Returns the specified coordinator addresses, or else the default address.
    pub fn cluster(&self) -> Vec<String> {
        self.specified_cluster()
            .map_or_else(|| vec![DEFAULT_CLUSTER.to_owned()], <[String]>::to_vec)
    }
}

/// The coordinator address used when neither `-C` nor `STERNA_ADDR` is set.
pub const DEFAULT_CLUSTER: &str = "127.0.0.1:7400";

/// The format in which results are printed on stdout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    Table,
    Json,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Copy a database and verify the copy, without a cluster
    Clone(CloneArgs),
    /// Replicate changes (CDC) to a target that already has the data, without a cluster
    Follow(FollowArgs),
    /// Preview a migration's tables, type mappings and DDL without changing anything
    Plan(PlanArgs),
    /// Check the source and target for problems before a migration, and show how to fix them
    #[command(alias = "assess")]
    Check(CheckArgs),
    /// Compare two databases row by row, on the same or different engines
    Verify(VerifyArgs),
    /// Fix the target rows in which `sterna verify` found differences
    Repair(RepairArgs),
    /// Create and manage Parquet backups in a directory or an object storage bucket
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Restore a backup into a database of the same or a different engine
    Restore(Box<RestoreArgs>),
    /// Copy sample data on a local cluster, kill two of its processes, and verify the result
    Demo(DemoArgs),
    /// Inject faults into copies, CDC and cutovers, and count lost and duplicated writes
    #[command(subcommand)]
    Drill(DrillCommand),
    /// Run a coordinator, which stores the cluster state and assigns work
    Coordinator(CoordinatorArgs),
    /// Run a worker, which connects to the databases and moves the data
    Worker(WorkerArgs),
    /// Submit a job file to the cluster, or update the job from a changed file
    Apply(ApplyArgs),
    /// List the cluster's jobs
    Jobs,
    /// Show the status and progress of a job
    Status(StatusArgs),
    /// Wait until a job reaches a phase
    Wait(WaitArgs),
    /// Show the event history, including each partition's two-phase commit steps
    Events(EventsArgs),
    /// Pause a job: let running work finish and start no new work
    Pause(JobArg),
    /// Resume a paused or failed job
    Resume(JobArg),
    /// Show or change the throttling settings of a running job
    Set(SetArgs),
    /// Copy selected tables of a CDC job again while the other tables keep replicating
    Reload(ReloadArgs),
    /// Recover a CDC job that lost its position: compare all tables, rewrite the rows that differ,
    /// and continue
    Resync(ResyncArgs),
    /// Switch applications to the target with seconds of write downtime, keeping failback possible
    Cutover(CutoverArgs),
    /// Fail back to the source after a cutover, keeping all rows written on either side
    Reverse(ReverseArgs),
    /// Finish a CDC job: apply remaining changes, verify the target, and remove replication slots
    /// and triggers
    Complete(CompleteArgs),
    /// Cancel a job: roll back undecided transactions and keep committed rows
    Cancel(JobArg),
    /// Delete a finished job from the cluster, without changing any database
    Delete(DeleteArgs),
    /// Create, issue and revoke the certificates of a cluster
    #[command(subcommand)]
    Tls(TlsCommand),
    /// Manage the access tokens of a cluster
    #[command(subcommand)]
    Token(TokenCommand),
    /// Manage Raft members, snapshots, prepared transactions and replication slots
    #[command(subcommand)]
    Operator(OperatorCommand),
    /// List and drain the cluster's workers
    #[command(subcommand)]
    Node(NodeCommand),
    /// Explain an error code or a data loss code, and how to resolve it
    Explain(ExplainArgs),
    /// Print a shell completion script
    Completions {
        /// Shell to generate the script for
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Print the man page, or write the man pages of all commands to a directory
    Man {
        /// Directory for the man pages [default: print the main page on stdout]
        #[arg(value_name = "DIR")]
        dir: Option<PathBuf>,
    },
    /// Print the version
    Version,
    /// Print the table of exit codes
    #[command(name = "exit-codes", hide = true, after_help = EXIT_CODES)]
    #[command(help_template = "{after-help}")]
    ExitCodes,
    /// Generate the reference pages of the manual
    #[command(hide = true)]
    Docs(DocsArgs),
}

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Example (run on each of three machines, with that machine's name and addresses):
  sterna coordinator --name c1 --data-dir /var/lib/sterna --listen 10.0.0.11:7400 \\
      --http 10.0.0.11:7461 --bootstrap-expect 3 \\
      --join 10.0.0.11:7400,10.0.0.12:7400,10.0.0.13:7400

At startup, the coordinator prints one line on stdout:
  listening grpc=HOST:PORT http=HOST:PORT"
)]
pub struct CoordinatorArgs {
    /// Set the name of this coordinator, which must be unique in the cluster
    #[arg(long, env = "STERNA_NAME")]
    pub name: String,
    /// Store the Raft log and the cluster state in this directory
    #[arg(long, value_name = "DIR", env = "STERNA_DATA_DIR")]
    pub data_dir: PathBuf,
    /// Listen on this address for coordinators, workers and clients; port 0 selects a free port
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7400")]
    #[arg(env = "STERNA_LISTEN")]
    pub listen: String,
    /// Advertise this address to other nodes [default: the listen address]
    #[arg(long, value_name = "HOST:PORT", env = "STERNA_ADVERTISE")]
    pub advertise: Option<String>,
    /// Serve the dashboard, /metrics, /healthz and /readyz on this address [default: disabled]
    #[arg(long, value_name = "HOST:PORT", env = "STERNA_HTTP")]
    pub http: Option<String>,
    /// Without TLS, also serve the dashboard under this host name (may be repeated)
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    #[arg(env = "STERNA_HTTP_HOST")]
    pub http_host: Vec<String>,
    /// Let jobs notify webhooks whose URL starts with this prefix (may be repeated) [default: none
    /// with TLS, otherwise all]
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    #[arg(env = "STERNA_ALLOW_WEBHOOK")]
    pub allow_webhook: Vec<String>,
    /// Join the coordinators at these addresses; the list may include this coordinator
    #[arg(
        long,
        value_name = "HOST:PORT,..",
        value_delimiter = ',',
        env = "STERNA_JOIN"
    )]
    pub join: Vec<String>,
    /// Form a new cluster once N coordinators can reach each other; with 0, wait to be added by
    /// `operator raft add-peer`
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1,
        env = "STERNA_BOOTSTRAP_EXPECT"
    )]
    pub bootstrap_expect: usize,
    /// Take a Raft snapshot after every N log entries
    #[arg(
        long,
        value_name = "N",
        default_value_t = 5_000,
        hide_short_help = true
    )]
    pub snapshot_every: u64,
    /// Revoke the leases of a worker that has not reported for this many milliseconds
    #[arg(long, value_name = "MS", hide = true)]
    pub lease_ms: Option<u64>,
    /// Allow a disconnected worker this many milliseconds to reconnect
    #[arg(long, value_name = "MS", hide = true)]
    pub reconnect_ms: Option<u64>,
    /// Fail a job after N consecutive failed attempts of one work unit
    #[arg(long, value_name = "N", hide = true)]
    pub attempts_max: Option<u16>,
    /// Accept only loopback connections of the same operating system user
    #[arg(long, hide = true)]
    pub owner_only: bool,
    /// Exit when stdin is closed
    #[arg(long, hide = true)]
    pub exit_with_stdin: bool,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "Example:
  sterna worker --join 10.0.0.11:7400,10.0.0.12:7400,10.0.0.13:7400 --slots 8

On SIGTERM, the worker accepts no new work and waits up to --drain-timeout
for running work to finish.

The worker saves the rows that a resync deletes or overwrites in
STERNA_SAVED_ROWS_DIR (default: $XDG_STATE_HOME/sterna/saved-rows), up to
STERNA_SAVED_ROWS_MIB (default: 1024).")]
pub struct WorkerArgs {
    /// Set the name of this worker, which must be unique in the cluster [default: host name and
    /// process ID]
    #[arg(long, env = "STERNA_NAME")]
    pub name: Option<String>,
    /// Connect to the coordinators at these addresses [default: the value of --cluster]
    #[arg(
        long,
        value_name = "HOST:PORT,..",
        value_delimiter = ',',
        env = "STERNA_JOIN"
    )]
    pub join: Vec<String>,
    /// Copy up to this many partitions concurrently
    #[arg(long, default_value_t = 4, env = "STERNA_SLOTS")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=256))]
    pub slots: u32,
    /// Serve /metrics, /healthz and /readyz on this address [default: disabled]
    #[arg(long, value_name = "HOST:PORT", env = "STERNA_HTTP")]
    pub http: Option<String>,
    /// Wait this long for running work after SIGTERM; unfinished partitions are safely copied again
    #[arg(long, value_name = "DURATION", default_value = "60s")]
    #[arg(value_parser = parse_duration)]
    pub drain_timeout: Duration,
    /// Allow jobs only the secrets, databases, files and programs that this file lists [default with
    /// TLS: worker.policy inside --tls-dir]
    #[arg(long, value_name = "FILE", env = "STERNA_POLICY")]
    pub policy: Option<PathBuf>,
    #[command(flatten)]
    pub asks: WorkerPolicyArgs,
    /// Exit when stdin is closed
    #[arg(long, hide = true)]
    pub exit_with_stdin: bool,
}

impl WorkerArgs {
    /// Returns the addresses from `--join`, or else those that other commands connect to.
    pub fn coordinators(&self, global: &GlobalArgs) -> Vec<String> {
        if self.join.is_empty() {
            global.cluster()
        } else {
            self.join.clone()
        }
    }
}

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Example job file in TOML (YAML and JSON are also supported):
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
  max_rate = { rows = \"50k/s\" }"
)]
pub struct ApplyArgs {
    /// Read the job from this .toml, .yaml, .yml or .json file
    #[arg(short, long, value_name = "FILE")]
    pub file: PathBuf,
    /// Run a completed job again even if the file has not changed
    #[arg(long)]
    pub again: bool,
    /// Wait until the job reaches this phase, as `sterna wait` does
    #[arg(long, value_name = "PHASE", value_parser = parse_phase)]
    pub wait_for: Option<Phase>,
    /// Stop waiting after this long (with --wait-for)
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_duration)]
    pub timeout: Duration,
}

#[derive(Clone, Debug, Args)]
pub struct JobArg {
    /// Name of the job or group
    #[arg(short, long, env = "STERNA_JOB")]
    pub job: String,
}

#[derive(Clone, Debug, Args)]
pub struct StatusArgs {
    #[command(flatten)]
    pub job: JobArg,
    /// Print the status every two seconds until the job ends
    #[arg(short, long)]
    pub watch: bool,
    /// Write the definitions that are not migrated, each with the reason, to this SQL file
    #[arg(long, value_name = "FILE", conflicts_with = "watch")]
    pub not_migrated: Option<PathBuf>,
}

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Exits with status 0 when the job reaches or passes the phase, and with 124
on timeout. If the job can no longer reach the phase, exits immediately with
the job's exit status.

Example:
  sterna wait -j shop --for Completed --timeout 2h"
)]
pub struct WaitArgs {
    #[command(flatten)]
    pub job: JobArg,
    #[arg(long = "for", value_name = "PHASE", default_value = "Completed")]
    #[arg(help = format!("Wait for this phase: {}", phase_names()))]
    #[arg(value_parser = parse_phase)]
    pub phase: Phase,
    /// Stop waiting after this long, such as 90s, 10m or 2h
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_duration)]
    pub timeout: Duration,
}

#[derive(Clone, Debug, Args)]
pub struct EventsArgs {
    /// Show only the events of this job
    #[arg(short, long)]
    pub job: Option<String>,
    /// Keep printing new events as they occur
    #[arg(short, long)]
    pub follow: bool,
    /// Show only events after this sequence number
    #[arg(long, value_name = "SEQ", default_value_t = 0)]
    pub after: u64,
    /// Show the audit log instead: who changed what, from where and when
    #[arg(long)]
    pub audit: bool,
}

#[derive(Debug, Subcommand)]
pub enum OperatorCommand {
    /// Manage the coordinators in the Raft cluster
    #[command(subcommand)]
    Raft(RaftCommand),
    /// Save and restore the state of the cluster
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Inspect unfinished prepared transactions on targets
    #[command(subcommand)]
    Txn(TxnCommand),
    /// Manage the replication slots that CDC jobs hold on a PostgreSQL source
    #[command(subcommand)]
    Slot(SlotCommand),
    /// Reopen the correct database after all Sterna processes were lost during a cutover
    Unblock(Box<UnblockArgs>),
}

#[derive(Debug, Subcommand)]
pub enum SlotCommand {
    /// List Sterna's replication slots and the WAL that each retains
    List {
        /// URL of the source database
        source: String,
    },
    /// Drop an orphaned replication slot; a job cannot resume without its slot
    Drop {
        /// URL of the source database
        source: String,
        /// Name of the replication slot, as shown by `sterna operator slot list`
        name: String,
    },
}

#[derive(Debug, Subcommand)]
pub enum RaftCommand {
    /// List the coordinators and show which one is the leader
    ListPeers,
    /// Add a running coordinator to the cluster
    AddPeer {
        /// Name of the coordinator, as given to its --name option
        name: String,
        /// Address of the coordinator, as HOST:PORT
        address: String,
        /// Add the coordinator as a non-voting member
        #[arg(long)]
        learner: bool,
    },
    /// Remove a coordinator from the cluster
    RemovePeer {
        /// Name of the coordinator, as shown by `sterna operator raft list-peers`
        name: String,
    },
    /// Transfer leadership to another coordinator
    TransferLeader {
        /// Make this coordinator the leader [default: the most up-to-date voter]
        #[arg(long, value_name = "NAME")]
        to: Option<String>,
    },
}

#[derive(Debug, Subcommand)]
pub enum TxnCommand {
    /// List prepared transactions that are not yet committed or rolled back
    List,
}

#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List the workers
    List,
    /// Stop assigning new work to a worker
    Drain {
        /// Name of the worker, as shown by `sterna node list`
        worker: String,
    },
    /// Resume assigning work to a drained worker
    Undrain {
        /// Name of the worker, as shown by `sterna node list`
        worker: String,
    },
}

#[derive(Clone, Debug, Args)]
pub struct ExplainArgs {
    /// Code from an error message or from `sterna plan`, such as ST3001 or zero-date [default: list
    /// all codes]
    pub code: Option<String>,
}

#[derive(Clone, Debug, Args)]
pub struct DocsArgs {
    /// Pages to generate: `reference`, `errors`, `cli` or `types`
    pub kind: String,
    pub dir: PathBuf,
}

fn phase_names() -> String {
    Phase::ALL.map(|phase| phase.to_string()).join(", ")
}

fn parse_phase(text: &str) -> Result<Phase, String> {
    let named = text.parse::<Phase>();
    named.map_err(|()| format!("unknown phase; expected one of: {}", phase_names()))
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
    fn phases_are_parsed_by_name() {
        let completed = Phase::Completed;
        assert_eq!(parse_phase("completed"), Ok(completed));
        assert!(parse_phase("cut").is_err_and(|error| error.contains("CutOver")));
    }

    #[test]
    fn exit_code_table_covers_all_error_codes() {
        let listed: Vec<u8> = EXIT_CODES
            .lines()
            .filter_map(|line| line.split_whitespace().next()?.parse().ok())
            .collect();
        for code in common::base::error_code::Code::ALL {
            assert!(listed.contains(&code.exit()), "{code} {}", code.exit());
        }
    }

    #[test]
    fn every_visible_argument_has_help() {
        let mut commands = vec![Cli::command()];
        while let Some(command) = commands.pop() {
            for arg in command.get_arguments() {
                assert!(arg.get_help().is_some(), "{command}: {}", arg.get_id());
            }
            commands.extend(
                command
                    .get_subcommands()
                    .filter(|inner| !inner.is_hide_set())
                    .cloned(),
            );
        }
    }

    #[test]
    fn repair_needs_at_least_one_worker_and_slot() {
        for option in ["--workers", "--slots"] {
            let parse =
                |count| Cli::try_parse_from(["sterna", "repair", "--plan=p", option, count]);
            assert!(parse("0").is_err() && parse("1").is_ok(), "{option}");
        }
    }

    #[test]
    fn worker_joins_the_cluster_address_unless_join_is_given() {
        let addresses = |args: &[&str]| {
            let cli = Cli::parse_from(args);
            let Command::Worker(worker) = cli.command else {
                panic!("expected the worker command");
            };
            worker.coordinators(&cli.global)
        };
        assert_eq!(addresses(&["sterna", "worker", "-C", "a:1"]), ["a:1"]);
        assert_eq!(
            addresses(&["sterna", "worker", "-C", "a:1", "--join", "b:2"]),
            ["b:2"]
        );
    }

    #[test]
    fn explicit_default_address_specifies_a_cluster() {
        let mut global = Cli::parse_from(["sterna", "jobs", "-C", DEFAULT_CLUSTER]).global;
        assert!(global.specified_cluster().is_some());
        global.cluster.clear();
        assert!(global.specified_cluster().is_none());
        assert_eq!(global.cluster(), [DEFAULT_CLUSTER]);
    }
}
