//! HTTP endpoints for monitoring: metrics, liveness and readiness. Responses never contain secrets.

use std::sync::Arc;

use axum::Router;
use axum::extract::State as Extract;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use crate::metrics::CoordinatorMetrics;
use crate::shared_context::CoordinatorContext;

/// Returns the routes of the liveness and readiness probes.
pub(crate) fn probes(shared: CoordinatorContext) -> Router {
    Router::new()
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .with_state(shared)
}

pub(crate) fn metrics(shared: CoordinatorContext) -> Router {
    let metrics = Arc::new(CoordinatorMetrics::new(shared));
    { Router::new().route("/metrics", get(metrics_text)) }.with_state(metrics)
}

async fn healthz() -> &'static str {
    "ok\n"
}

/// Reports ready if a leader is known, the state directory is not full, and this coordinator has
/// caught up after joining and is not stopping.
async fn readyz(Extract(shared): Extract<CoordinatorContext>) -> Response {
    let role = shared.role();
    let trouble = if shared.stop.is_cancelled() {
        Some("stopping")
    } else if !role.leading && role.leader.is_none() {
        Some("no leader is known")
    } else if !shared.consensus.is_caught_up() {
        Some("catching up with the leader")
    } else if shared.counters.is_storage_full() {
        Some("the state directory is full")
    } else {
        None
    };
    match trouble {
        None => "ready\n".into_response(),
        Some(what) => (StatusCode::SERVICE_UNAVAILABLE, format!("{what}\n")).into_response(),
    }
}

async fn metrics_text(Extract(metrics): Extract<Arc<CoordinatorMetrics>>) -> Response {
    const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    match metrics.render() {
        Ok(text) => ([(header::CONTENT_TYPE, OPEN_METRICS)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}
