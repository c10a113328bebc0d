//! HTTP endpoints for monitoring: metrics, liveness and readiness. Responses never contain secrets.

use std::sync::Arc;

use axum::Router;
use axum::extract::State as Extract;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use crate::metrics::CoordinatorMetrics;
use crate::shared_context::CoordinatorContext;

#[derive(Clone)]
struct HttpState {
    shared: CoordinatorContext,
    metrics: Arc<CoordinatorMetrics>,
}

/// Builds the router for all HTTP endpoints.
pub(crate) fn router(shared: CoordinatorContext) -> Router {
    let metrics = Arc::new(CoordinatorMetrics::new(shared.clone()));
    Router::new()
        .route("/", get(root))
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics_text))
        .with_state(HttpState { shared, metrics })
}

async fn root() -> &'static str {
    "sterna coordinator\n/metrics  /healthz  /readyz\ncommands: sterna jobs, sterna status -j NAME\n"
}

async fn healthz() -> &'static str {
    "ok\n"
}

/// Reports ready if a leader is known, the state directory is not full, and this coordinator is not
/// stopping.
async fn readyz(Extract(door): Extract<HttpState>) -> Response {
    let role = door.shared.role();
    let trouble = if door.shared.stop.is_cancelled() {
        Some("stopping")
    } else if !role.leading && role.leader.is_none() {
        Some("no leader is known")
    } else if door.shared.counters.is_storage_full() {
        Some("the state directory is full")
    } else {
        None
    };
    match trouble {
        None => "ready\n".into_response(),
        Some(what) => (StatusCode::SERVICE_UNAVAILABLE, format!("{what}\n")).into_response(),
    }
}

async fn metrics_text(Extract(door): Extract<HttpState>) -> Response {
    const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    match door.metrics.render() {
        Ok(text) => ([(header::CONTENT_TYPE, OPEN_METRICS)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}
