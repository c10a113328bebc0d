//! `sterna coordinator`: runs one coordinator until it receives a signal or its storage fails.

use common::access::Role;
use common::base::error_code::{Code, Failure};
use common::base::limits::Limits;
use coordinator::CoordinatorConfig;

use crate::cli::{CoordinatorArgs, GlobalArgs};
use crate::config::cluster_security;
use crate::embedded::cluster;
use crate::output;
use crate::output::error::Result;
use crate::signals::Signals;

pub async fn run(args: CoordinatorArgs, global: &GlobalArgs, mut signals: Signals) -> Result<u8> {
    let exit_with_stdin = args.exit_with_stdin;
    let tls = cluster_security::load_tls(global, &[Role::Coordinator])?;
    let coordinator =
        { coordinator::start_with_tls(config(args)?, tls).await }.map_err(|e| e.failure())?;
    let http = coordinator.http_address().map(|http| http.to_string());
    let grpc = coordinator.grpc_address().to_string();
    output::print_line(&listening_line(Some(grpc), http))?;
    let end = tokio::select! {
        status = signals.stop_or_stdin(exit_with_stdin) => Ok(status),
        // Exit so that the operator can free disk space and restart. The other coordinators
        // continue.
        failure = cluster::wait_for_storage_failure(&coordinator) => Err(failure),
    };
    // Shutdown transfers leadership first, which avoids waiting for an election timeout.
    coordinator.shutdown().await;
    end
}

fn config(args: CoordinatorArgs) -> Result<CoordinatorConfig> {
    if args.name.is_empty() || args.name.len() > 64 {
        let what = "--name must have 1 to 64 characters";
        return Err(Failure::new(Code::Usage, what));
    }
    let usual = Limits::default();
    Ok(CoordinatorConfig {
        name: args.name,
        data_dir: args.data_dir,
        listen: args.listen,
        advertise: args.advertise,
        http: args.http,
        join: args.join,
        bootstrap_expect: args.bootstrap_expect,
        limits: Limits {
            lease_ms: args.lease_ms.unwrap_or(usual.lease_ms),
            reconnect_ms: args.reconnect_ms.unwrap_or(usual.reconnect_ms),
            attempts_max: args.attempts_max.unwrap_or(usual.attempts_max),
            ..usual
        },
        owner_only: false,
        snapshot_every: args.snapshot_every,
    })
}

/// Formats the startup line that scripts parse: `listening grpc=HOST:PORT http=HOST:PORT`.
pub fn listening_line(grpc: Option<String>, http: Option<String>) -> String {
    let mut line = "listening".to_owned();
    for (name, address) in [("grpc", grpc), ("http", http)] {
        if let Some(address) = address {
            line.push_str(&format!(" {name}={address}"));
        }
    }
    line
}
