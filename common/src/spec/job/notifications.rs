//! The `[notify]` section of a job: a webhook and the events for which the leader calls it.
//!
//! A webhook's path and query often contain a token. Only [`WebhookUrl::expose`] and serialization
//! reveal them.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::JobSpec;

const URL_BYTES_MAX: usize = 2_048;
/// The start of the path of a redacted URL. A digest of the complete URL follows.
const REDACTED_PATH: &str = "/[redacted]/";

/// A condition of a job that a webhook can report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NotifyEvent {
    Failed,
    Stalled,
    CaughtUp,
    LowHeadroom,
    Differences,
}

impl NotifyEvent {
    pub const ALL: [(&'static str, NotifyEvent); 5] = [
        ("failed", NotifyEvent::Failed),
        ("stalled", NotifyEvent::Stalled),
        ("caught-up", NotifyEvent::CaughtUp),
        ("low-headroom", NotifyEvent::LowHeadroom),
        ("differences", NotifyEvent::Differences),
    ];
}

/// A job's webhook and the events that it receives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    pub fn new(url: impl Into<String>) -> WebhookUrl {
        WebhookUrl(url.into())
    }

    /// Returns the complete URL, which must not be logged or shown.
    pub fn expose(&self) -> &str {
        &self.0
    }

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

    /// Returns why the URL is invalid, without quoting the URL.
    fn problem(&self) -> Option<String> {
        let (scheme, authority, _) = self.parts();
        let is_blank = |c: char| c.is_whitespace() || c.is_control();
        if !matches!(scheme, "http" | "https") || authority.is_empty() || self.0.contains(is_blank)
        {
            Some("must be an http:// or https:// URL without white space".to_owned())
        } else if authority.contains('@') {
            Some("cannot contain a user name or password".to_owned())
        } else if self.0.len() > URL_BYTES_MAX {
            Some(format!("is longer than {URL_BYTES_MAX} bytes"))
        } else {
            None
        }
    }
}

impl PartialEq for WebhookUrl {
    fn eq(&self, other: &WebhookUrl) -> bool {
        self.redacted().0 == other.redacted().0
    }
}

impl Eq for WebhookUrl {}

impl fmt::Debug for WebhookUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.redacted().0)
    }
}

impl JobSpec {
    /// Returns a copy that may leave the coordinators, because its webhook URL is redacted.
    pub fn redacted(&self) -> JobSpec {
        let mut spec = self.clone();
        if let Some(notify) = &mut spec.notify {
            notify.url = notify.url.redacted();
        }
        spec
    }

    /// Returns the job file key and error message of each invalid monitoring option.
    pub(super) fn monitoring_problems(&self) -> Vec<(&'static str, String)> {
        let mut problems = Vec::new();
        if self.stall_after_ms < 1_000 {
            problems.push(("stall_after", "must be at least 1s".to_owned()));
        }
        if let Some(notify) = &self.notify {
            problems.extend(notify.url.problem().map(|problem| ("notify.url", problem)));
            if notify.events.is_empty() {
                problems.push(("notify.events", "must list at least one event".to_owned()));
            }
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redacted_url_hides_its_token_and_equals_only_the_original() {
        let other = WebhookUrl::new("https://chat.example:8443/other");
        for tail in ["/a/token", "?key=token", "#token", "\\token"] {
            let url = WebhookUrl::new(format!("https://chat.example:8443{tail}"));
            let redacted = url.redacted();
            assert!(!format!("{url:?} {}", redacted.expose()).contains("token"));
            assert_eq!(redacted.origin(), "https://chat.example:8443");
            assert!(redacted.is_redacted() && !url.is_redacted());
            assert_eq!(redacted, url);
            assert_ne!(redacted, other);
        }
    }

    #[test]
    fn invalid_urls_are_not_quoted() {
        for url in [
            "token",
            "ftp://h/token",
            "http:///token",
            "http://u:token@h/",
            "http://h/ token",
        ] {
            let problem = WebhookUrl::new(url).problem().expect(url);
            assert!(!problem.contains("token"), "{problem}");
        }
    }
}
