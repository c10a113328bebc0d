//! The `[notify]` section of a job: a webhook and the events for which the leader calls it.
//!
//! A webhook's path and query often contain a token. Only [`WebhookUrl::expose`] and serialization
//! reveal them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The start of the path of a redacted URL. A digest of the complete URL follows.
const REDACTED_PATH: &str = "/[redacted]/";

/// A condition of a job that a webhook can report.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NotifyEvent {
    Failed,
    Stalled,
    CaughtUp,
    LowHeadroom,
    Differences,
}

/// A job's webhook and the events that it receives.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotifyOptions {
    pub url: WebhookUrl,
    pub events: BTreeSet<NotifyEvent>,
}

/// The URL of a webhook. A URL equals its redacted form, so that a client can compare a job file
/// with a running job without reading the job's URL.
#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub struct WebhookUrl(String);

impl WebhookUrl {
    /// Splits the URL into its scheme, its authority and the remainder.
    fn parts(&self) -> (&str, &str, &str) {
        let (scheme, rest) = self.0.split_once("://").unwrap_or_default();
        let end = rest.find(['/', '\\', '?', '#']).unwrap_or(rest.len());
        (scheme, &rest[..end], &rest[end..])
    }

    /// Returns the scheme, host and port.
    pub fn origin(&self) -> String {
        let (scheme, authority, _) = self.parts();
        let host = authority.rsplit('@').next().unwrap_or_default();
        format!("{scheme}://{host}")
    }

    pub fn is_redacted(&self) -> bool {
        self.parts().2.starts_with(REDACTED_PATH)
    }

    /// Returns the URL with a digest in place of everything after the origin.
    pub fn redacted(&self) -> WebhookUrl {
        if self.is_redacted() {
            return self.clone();
        }
        let digest = Sha256::digest(self.0.as_bytes());
        let prefix = { digest.iter().take(16) }.fold(0, |sum, byte| (sum << 8) | u128::from(*byte));
        WebhookUrl(format!("{}{REDACTED_PATH}{prefix:032x}", self.origin()))
    }
}

impl PartialEq for WebhookUrl {
    fn eq(&self, other: &WebhookUrl) -> bool {
        self.redacted().0 == other.redacted().0
    }
}

impl Eq for WebhookUrl {}
