//! The command line of Sterna. Besides [`main`], it exports only what the fault drills use.

mod cancellation;
mod cli;
mod cluster_client;
mod commands;
mod config;
mod embedded;
mod logging;
mod malloc_tuning;
mod output;
mod private_files;
mod signals;
mod submitted_group;

use std::process::ExitCode;
use std::time::Duration;

use common::base::error_code::{Code, Failure};

pub use self::cli::{DemoArgs, DrillCommand, DrillRunArgs, GlobalArgs};
pub use self::cluster_client::{
    AdminStub, ClusterClient, decode_reply, member_uid, new_uid, poll_interval,
};
pub use self::commands::DrillCommands;
use self::config::endpoint_url;
pub use self::config::endpoint_url::{parse_endpoint, password_variable, quote, redact};
pub use self::config::job_builder::validate_job;
pub use self::embedded::require_completed;
pub use self::logging::use_color;
pub use self::output::error::{Result, io_failure, print_to_stderr};
use self::output::{cluster_address_in_hints, error};
pub use self::output::{
    format_count, format_duration, html, plural, print_note, print_result, render_table,
};
pub use self::signals::{Signals, StopSignal};

/// Parses the command line, sets up logging, runs one command and returns its status.
pub fn main(drills: DrillCommands) -> ExitCode {
    malloc_tuning::reexec_with_malloc_settings();
    let cli = match endpoint_url::parse_args() {
        Ok(cli) => cli,
        Err(status) => return ExitCode::from(status),
    };
    logging::init(&cli.global, &cli.command);
    cluster_address_in_hints::set_cluster_address(
        cluster_address_in_hints::explicit_cluster_address(&cli.global),
    );
    let (output, color) = (cli.global.output, logging::use_color(&cli.global));
    let status = match run(cli, drills) {
        Ok(status) => status,
        Err(failure) => {
            let status = failure.code.exit();
            error::report_failure(&failure, status, output, color);
            status
        }
    };
    ExitCode::from(status)
}

fn run(cli: cli::Cli, drills: DrillCommands) -> Result<u8> {
    let failed = |error: std::io::Error| Failure::new(Code::Internal, error.to_string());
    let runtime = tokio::runtime::Runtime::new().map_err(failed)?;
    let result = runtime.block_on(async {
        let (listener, signals) = signals::install_handlers().map_err(failed)?;
        tokio::select! {
            result = Box::pin(commands::run(cli, drills, signals)) => result,
            stop = listener.wait_for_second() => Ok(stop.exit_code()),
        }
    });
    runtime.block_on(connector_base::shared::connection::pool::close_all());
    // Threads blocked in a system call must not keep the process alive.
    runtime.shutdown_timeout(Duration::from_secs(1));
    result
}
