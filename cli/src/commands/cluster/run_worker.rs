//! `sterna worker`: runs one worker, with its metrics and health endpoints, until a signal drains
//! it.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use common::base::error_code::{Code, Failure};
use proto::tls::ClusterTls;
use proto::transport::{self, Listener};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use worker::{WorkerConfig, WorkerHandle, WorkerPermissions};

use super::run_coordinator::listening_line;
use crate::cli::{GlobalArgs, WorkerArgs};
use crate::config::cluster_security;
use crate::embedded::state_dir;
use crate::output;
use crate::output::error::Result;
use crate::signals::Signals;

/// The HTTP content type of OpenMetrics text.
const METRICS_CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub async fn run(args: WorkerArgs, global: &GlobalArgs, mut signals: Signals) -> Result<u8> {
    let security = cluster_security::for_worker(&args, global)?;
    let tls = security.tls.clone();
    let listener = match &args.http {
        Some(address) => Some(listen(address, tls.clone()).await?),
        None => None,
    };
    let name = args.name.clone().unwrap_or_else(default_name);
    let drain_ms = u64::try_from(args.drain_timeout.as_millis()).unwrap_or(u64::MAX);
    let config = WorkerConfig {
        drain_ms,
        asks: WorkerPermissions {
            reads: !args.asks.no_governor,
            commands: args.asks.allow_commands,
        },
        ..WorkerConfig::new(name.as_str(), args.coordinators(global), args.slots)
    };
    let worker = { worker::start(config, security).await }
        .map_err(|error| Failure::new(Code::Usage, error.to_string()))?;
    worker.save_rows_in(state_dir::saved_rows_dir());
    let has_addresses = !args.join.is_empty() || global.specified_cluster().is_some();
    if has_addresses && let Some(dir) = state_dir::coordinators_dir() {
        worker.remember_coordinators_in(&dir);
    }
    let worker = Arc::new(worker);
    let address = listener.as_ref().map(Listener::address);
    let mut line = listening_line(None, address.map(|address| address.to_string()));
    line.push_str(&format!(" worker={name}"));
    output::print_line(&line)?;
    let mut servers = JoinSet::new();
    if let Some(listener) = listener {
        let router = transport::authorized(router(Arc::clone(&worker)), tls);
        servers.spawn(listener.serve_http(router, std::future::pending()));
    }
    let status = tokio::select! {
        status = signals.stop_or_stdin(args.exit_with_stdin) => status,
        () = worker.finished() => return Err(Failure::new(Code::Internal, "the worker stopped unexpectedly")),
    };
    worker.drain().await;
    servers.shutdown().await;
    Ok(status)
}

async fn listen(address: &str, tls: Option<ClusterTls>) -> Result<Listener> {
    let socket = TcpListener::bind(address).await;
    socket
        .and_then(|socket| Listener::for_http(socket, tls))
        .map_err(|error| {
            let what = format!("cannot listen on {address}: {error}");
            Failure::new(Code::Usage, what)
        })
}

/// Builds a worker name from the host name and process ID. A name that is stable across restarts
/// requires `--name`.
fn default_name() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let host = match host.trim() {
        "" => "worker",
        host => host,
    };
    format!("{host}-{}", std::process::id())
}

fn router(worker: Arc<WorkerHandle>) -> Router {
    Router::new()
        .route("/metrics", get(metrics))
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(ready))
        .with_state(worker)
}

async fn metrics(
    State(worker): State<Arc<WorkerHandle>>,
) -> ([(&'static str, &'static str); 1], String) {
    std::future::ready((
        [("content-type", METRICS_CONTENT_TYPE)],
        worker.metrics_text(),
    ))
    .await
}

/// Handles `/readyz`. The worker is ready once it is registered with a leader.
async fn ready(State(worker): State<Arc<WorkerHandle>>) -> (StatusCode, &'static str) {
    std::future::ready(match worker.id() {
        Some(_) => (StatusCode::OK, "ok\n"),
        None => (StatusCode::SERVICE_UNAVAILABLE, "no leader yet\n"),
    })
    .await
}
