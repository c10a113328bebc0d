//! Entry point of the `sterna` binary: parses the command line, sets up logging, runs one command
//! and exits with its status.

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

use self::config::endpoint_url;
use self::output::{cluster_address_in_hints, error};

fn main() -> ExitCode {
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
    let status = match run(cli) {
        Ok(status) => status,
        Err(failure) => {
            let status = failure.code.exit();
            error::report_failure(&failure, status, output, color);
            status
        }
    };
    ExitCode::from(status)
}

fn run(cli: cli::Cli) -> error::Result<u8> {
    let failed = |error: std::io::Error| Failure::new(Code::Internal, error.to_string());
    let runtime = tokio::runtime::Runtime::new().map_err(failed)?;
    let result = runtime.block_on(async {
        let (listener, signals) = signals::install_handlers().map_err(failed)?;
        tokio::select! {
            result = Box::pin(commands::run(cli, signals)) => result,
            stop = listener.wait_for_second() => Ok(stop.exit_code()),
        }
    });
    runtime.block_on(connector_base::shared::connection::pool::close_all());
    // Threads blocked in a system call must not keep the process alive.
    runtime.shutdown_timeout(Duration::from_secs(1));
    result
}
