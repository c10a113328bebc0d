//! Command-line options for throttling: the arguments of `sterna set` and the related worker
//! options.

use clap::Args;
use clap::builder::BoolishValueParser;

use super::JobArg;

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Without arguments, shows all current settings. Job files and
`sterna clone --set` use the same keys:
  throttle.max_rate.rows=50k/s                        maximum rows per second for the job
  throttle.max_rate.bytes=200MB/s                     maximum bytes per second on each side
  throttle.max_load.source.Threads_running=60         slow down above this load
  throttle.critical_load.source.Threads_running=200   pause at this load
  throttle.max_replica_lag=5s                         slow down if one of these replicas lags:
  throttle.replicas='[\"mysql://me@replica1/shop\", \"target:standby1\"]'
  throttle.http=http://oncall.internal/ok-to-copy     pause unless the URL returns 2xx
  throttle.command='test ! -e /run/no-copy'           pause unless the command exits with 0
  throttle.min_speed=25%                              limit automatic throttling
  throttle.governor=false                             disable automatic throttling
  windows='[{ days = \"mon-fri\", from = \"08:00\", to = \"19:00\", tz = \"UTC\", pause = true }]'

A load metric is any MySQL or MariaDB status variable, active_sessions on
PostgreSQL, or a quoted query that returns a number.

Examples:
  sterna set -j shop throttle.max_rate.rows=50k/s
  sterna set -j shop throttle.max_rate=?
  sterna set -j shop --unset throttle.max_rate
  sterna -C 127.0.0.1:7400 set -j shop …   # use the address that `sterna clone` prints"
)]
pub struct SetArgs {
    #[command(flatten)]
    pub job: JobArg,
    /// Change a setting with KEY=VALUE, or show it with KEY=?
    #[arg(value_name = "KEY=VALUE")]
    pub settings: Vec<String>,
    /// Remove a setting and all keys under it (may be repeated)
    #[arg(long, value_name = "KEY")]
    pub unset: Vec<String>,
}

/// Options that control which commands and load probes a worker runs for jobs.
#[derive(Clone, Copy, Debug, Args)]
pub struct WorkerPolicyArgs {
    /// Without a policy, run any hook, throttle or password command that jobs specify; anyone who
    /// can submit a job can then run commands on this worker
    #[arg(long, env = "STERNA_ALLOW_COMMANDS", value_parser = BoolishValueParser::new())]
    pub allow_commands: bool,
    /// Disable automatic throttling for all jobs, even if they slow other queries on their sources
    #[arg(long, env = "STERNA_NO_GOVERNOR", value_parser = BoolishValueParser::new())]
    pub no_governor: bool,
}
