//! `sterna coordinator`: runs one coordinator until it receives a signal or its storage fails.

use std::path::Path;

use common::access::Role;
use common::base::error_code::{Code, Failure};
use common::base::limits::Limits;
use coordinator::{AccessConfig, CoordinatorConfig};
use proto::tls::authority::new_token_secret;

use crate::cli::{CoordinatorArgs, GlobalArgs};
use crate::config::cluster_security;
use crate::embedded::cluster;
use crate::output::error::Result;
use crate::signals::Signals;
use crate::{output, private_files};

/// The file in the data directory that holds the dashboard's token, without TLS.
const TOKEN_FILE: &str = "dashboard-token";
const TOKEN_VARIABLE: &str = "STERNA_DASHBOARD_TOKEN";
const TOKEN_LENGTH_MIN: usize = 16;

pub async fn run(args: CoordinatorArgs, global: &GlobalArgs, mut signals: Signals) -> Result<u8> {
    let exit_with_stdin = args.exit_with_stdin;
    let tls = cluster_security::load_tls(global, &[Role::Coordinator])?;
    let restricts_webhooks = tls.is_some() || !args.allow_webhook.is_empty();
    let token_file = args.data_dir.join(TOKEN_FILE);
    let needs_token = tls.is_none() && args.http.is_some();
    let token = needs_token
        .then(|| dashboard_token(&token_file))
        .transpose()?;
    let access = AccessConfig {
        tls,
        allows_plaintext: global.allow_plaintext,
        dashboard_token: token.clone(),
        http_hosts: args.http_host.clone(),
        allowed_webhooks: restricts_webhooks.then(|| args.allow_webhook.clone()),
    };
    let coordinator =
        { coordinator::start(config(args)?, access).await }.map_err(|e| e.failure())?;
    // A full disk must not prevent the start, because the coordinator reports that itself.
    match token.map(|token| private_files::write(&token_file, format!("{token}\n").as_bytes())) {
        Some(Ok(())) => {
            tracing::info!(file = %token_file.display(), "stored the dashboard's token")
        }
        Some(Err(error)) => tracing::warn!(%error, "could not store the dashboard's token"),
        None => {}
    }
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

/// Returns the token from the environment, else the stored one, else a new one.
fn dashboard_token(file: &Path) -> Result<String> {
    let is_valid = |token: &String| {
        token.len() >= TOKEN_LENGTH_MIN && token.bytes().all(|byte| byte.is_ascii_graphic())
    };
    if let Ok(token) = std::env::var(TOKEN_VARIABLE) {
        let what = format!(
            "{TOKEN_VARIABLE} must have at least {TOKEN_LENGTH_MIN} ASCII characters and no spaces"
        );
        return Some(token)
            .filter(is_valid)
            .ok_or(Failure::new(Code::Usage, what));
    }
    let stored = std::fs::read_to_string(file).ok();
    let stored = stored.map(|text| text.trim().to_owned()).filter(is_valid);
    Ok(stored.unwrap_or_else(new_token_secret))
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
        owner_only: args.owner_only,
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
