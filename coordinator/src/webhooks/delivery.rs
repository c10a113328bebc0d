//! Sends one notification, with bounded retries. Log messages name only the webhook's origin, and
//! responses are never read, so that a job cannot use the coordinator to read internal services.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use common::base::id::JobId;
use control::state::State;
use reqwest::StatusCode;
use tokio::time::timeout;

use super::admission;
use super::conditions::Notification;
use crate::shared_context::CoordinatorContext;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Seconds to wait after each failed attempt, about five minutes in total.
const RETRY_DELAYS_S: [u64; 9] = [1, 2, 4, 8, 15, 30, 60, 90, 90];

/// Number of notifications that this process has delivered.
pub(crate) static DELIVERED: AtomicU64 = AtomicU64::new(0);
/// Number of notifications that this process has abandoned.
pub(crate) static ABANDONED: AtomicU64 = AtomicU64::new(0);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Delivered,
    Abandoned,
    /// The coordinator is stopping, or the job's webhook has changed. The notification remains due.
    Interrupted,
}

struct AttemptError {
    is_transient: bool,
    what: String,
}

pub(super) async fn deliver(
    shared: &CoordinatorContext,
    id: JobId,
    notification: &Notification,
) -> Outcome {
    let Notification { url, body } = notification;
    let (job, event, webhook) = (&body.job, body.event, url.origin());
    let is_configured = |state: &State| {
        let notify = state.job(id).and_then(|job| job.spec.notify.as_ref());
        notify.is_some_and(|notify| notify.url == *url)
    };
    let mut delays = RETRY_DELAYS_S.into_iter().map(Duration::from_secs);
    while shared.consensus.with_state(is_configured) {
        let Err(AttemptError { is_transient, what }) = post(shared, notification).await else {
            tracing::info!(job, ?event, webhook, "notification delivered");
            DELIVERED.fetch_add(1, Ordering::Relaxed);
            return Outcome::Delivered;
        };
        let Some(delay) = delays.next().filter(|_| is_transient) else {
            tracing::error!(job, ?event, webhook, "notification abandoned: {what}");
            ABANDONED.fetch_add(1, Ordering::Relaxed);
            return Outcome::Abandoned;
        };
        tracing::warn!(job, ?event, webhook, "notification not delivered: {what}");
        if timeout(delay, shared.stop.cancelled()).await.is_ok() {
            // `sterna clone` shows only errors by default.
            tracing::error!(job, ?event, webhook, "stopping before a retry: {what}");
            break;
        }
    }
    Outcome::Interrupted
}

async fn post(
    shared: &CoordinatorContext,
    notification: &Notification,
) -> Result<(), AttemptError> {
    let permanent = |what: String| AttemptError {
        is_transient: false,
        what,
    };
    // This coordinator may allow fewer webhooks than the one that admitted the job.
    let url = admission::check_url(&notification.url, shared.allowed_webhooks.as_deref())
        .map_err(|failure| permanent(failure.what))?;
    // Other code in this process may have installed the same provider already.
    let _ = tokio_rustls::rustls::crypto::ring::default_provider().install_default();
    let builder = || {
        reqwest::Client::builder()
            .redirect(reqwest::redirect::Policy::none())
            .timeout(REQUEST_TIMEOUT)
    };
    let client = match builder().build() {
        // A machine without CA certificates can still use plain HTTP.
        Err(_) if url.scheme() == "http" => builder().tls_certs_only([]).build()?,
        built => built?,
    };
    let request = client.post(url).header("content-type", "application/json");
    let response = request.body(proto::to_json(&notification.body)).send();
    let status = response.await?.status();
    if status.is_success() {
        return Ok(());
    }
    let asks_for_retry = [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS];
    Err(AttemptError {
        is_transient: status.is_server_error() || asks_for_retry.contains(&status),
        what: format!("the webhook returned HTTP status {status}"),
    })
}

impl From<reqwest::Error> for AttemptError {
    fn from(error: reqwest::Error) -> AttemptError {
        let error = error.without_url();
        let first: &dyn std::error::Error = &error;
        let causes = std::iter::successors(Some(first), |cause| cause.source());
        AttemptError {
            is_transient: !error.is_builder(),
            what: Vec::from_iter(causes.map(ToString::to_string)).join(": "),
        }
    }
}
