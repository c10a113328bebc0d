//! Keeps processes of different versions apart. Their messages may differ in any way.
//!
//! Every channel names its version in the `user-agent` header, and a coordinator refuses any other
//! version before a handler runs. Versions up to 0.2.0 neither send nor check one. They do not serve
//! the protobuf package `sterna.cluster.v1`, so they answer every request with UNIMPLEMENTED.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use axum::http::HeaderMap;
use axum::http::header::USER_AGENT;
use common::base::error_code::{Code, Failure};
use tonic::Status;
use tonic::transport::Endpoint;

use crate::tls::lock;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const PRODUCT: &str = "sterna/";
/// Describes the version of a process that names none.
const UNNAMED_VERSION: &str = "0.2.0 or older";
const VERSION_CHARS_MAX: usize = 64;
/// Minimum time between two log messages, because a refused process retries several times a second.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

pub(super) fn with_version(endpoint: &Endpoint) -> Endpoint {
    let named = endpoint.clone().user_agent(format!("{PRODUCT}{VERSION}"));
    named.expect("a package version is a valid header value")
}

/// Returns the response to a gRPC request from `client`, unless that process has this version.
pub(super) fn refusal(client: &str, headers: &HeaderMap) -> Option<Status> {
    let agent = headers
        .get(USER_AGENT)
        .and_then(|agent| agent.to_str().ok());
    let version = agent.and_then(|agent| agent.strip_prefix(PRODUCT)?.split(' ').next());
    if version == Some(VERSION) {
        return None;
    }
    let version = format!("{:.VERSION_CHARS_MAX$}", version.unwrap_or(UNNAMED_VERSION));
    let failure = mismatch(VERSION, &version);
    log_failure(client, &failure);
    Some(crate::failure_to_status(
        tonic::Code::Unimplemented,
        &failure,
    ))
}

/// Returns the failure for a coordinator's response if it means that the versions differ.
pub fn version_mismatch(status: &Status) -> Option<Failure> {
    (status.code() == tonic::Code::Unimplemented).then(|| {
        crate::failure_from_status(status).unwrap_or_else(|| mismatch(UNNAMED_VERSION, VERSION))
    })
}

/// Logs a [`version_mismatch`] with the coordinator at `address`. A worker or coordinator keeps
/// retrying, because the other process may be about to be upgraded.
pub fn log_version_mismatch(address: &str, status: &Status) {
    if let Some(failure) = version_mismatch(status) {
        log_failure(address, &failure);
    }
}

/// The text includes the effect and the remedy, because other versions may not know the code.
fn mismatch(coordinator: &str, client: &str) -> Failure {
    let what = format!(
        "a coordinator of version {coordinator} refused a process of version {client}; stop all \
         coordinators and workers, install one version on them and on clients, and start them again"
    );
    Failure::new(Code::VersionMismatch, what)
}

fn log_failure(peer: &str, failure: &Failure) {
    static LOGGED_AT: Mutex<Option<Instant>> = Mutex::new(None);
    let mut logged_at = lock(&LOGGED_AT);
    if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
        *logged_at = Some(Instant::now());
        tracing::error!(peer, "{failure}");
    }
}
