//! Entry point of the `sterna` binary: parses the command line, sets up logging, runs one command
//! and exits with its status.

mod allocator;
mod cli;
mod client;
mod commands;
mod embedded;
mod endpoint;
mod error;
mod files;
mod following;
mod hint;
mod html;
mod job;
mod notes;
mod output;
mod progress;
mod prove;
mod repair_plan;
mod report;
mod run;
mod settings;
mod signals;
mod state_dir;
mod surroundings;
mod telemetry;

use std::process::ExitCode;
use std::time::Duration;

use common::code::{Code, Failure};

fn main() -> ExitCode {
    allocator::settle();
    let cli = match endpoint::parse_args() {
        Ok(cli) => cli,
        Err(status) => return ExitCode::from(status),
    };
    telemetry::start(&cli.global, &cli.command);
    hint::reach(hint::named(&cli.global));
    let (output, color) = (cli.global.output, telemetry::color(&cli.global));
    let status = match run(cli) {
        Ok(status) => status,
        Err(failure) => {
            let status = failure.code.exit();
            error::report(&failure, status, output, color);
            status
        }
    };
    ExitCode::from(status)
}

fn run(cli: cli::Cli) -> error::Result<u8> {
    let failed = |error: std::io::Error| Failure::new(Code::Internal, error.to_string());
    let runtime = tokio::runtime::Runtime::new().map_err(failed)?;
    let result = runtime.block_on(async {
        let (listener, signals) = signals::listen().map_err(failed)?;
        tokio::select! {
            result = Box::pin(commands::run(cli, signals)) => result,
            stop = listener.second() => Ok(stop.exit()),
        }
    });
    // Threads blocked in a system call must not keep the process alive.
    runtime.shutdown_timeout(Duration::from_secs(1));
    result
}
