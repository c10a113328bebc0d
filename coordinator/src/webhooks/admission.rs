//! Decides which webhooks a job may use. Errors name only a webhook's origin.

use common::base::error_code::{Code, Failure};
use common::spec::job::{JobSpec, WebhookUrl};
use control::state::State;
use reqwest::Url;

/// Checks the webhook of a job that is submitted or amended. A client that builds the job from
/// another one sends the redacted URL, which is replaced with the URL that was admitted earlier.
pub(crate) fn admit(
    spec: &mut JobSpec,
    state: &State,
    allowed: Option<&[String]>,
) -> Result<(), Failure> {
    let Some(notify) = &mut spec.notify else {
        return Ok(());
    };
    if !notify.url.is_redacted() {
        return check_url(&notify.url, allowed).map(drop);
    }
    let mut known = state.jobs().filter_map(|(_, job)| job.spec.notify.as_ref());
    let Some(known) = known.find(|known| known.url == notify.url) else {
        let what = "notify.url is redacted, and no job in this cluster has the complete URL";
        return Err(Failure::new(Code::JobFile, what).fix("set notify.url to the complete URL"));
    };
    notify.url = known.url.clone();
    Ok(())
}

/// Parses `url`, and checks that one of the prefixes in `allowed` includes it.
pub(super) fn check_url(url: &WebhookUrl, allowed: Option<&[String]>) -> Result<Url, Failure> {
    let parsed = Url::parse(url.expose())
        .map_err(|error| Failure::new(Code::JobFile, format!("notify.url is invalid: {error}")))?;
    let is_match =
        |prefix: &String| Url::parse(prefix).is_ok_and(|prefix| includes(&prefix, &parsed));
    if allowed.is_none_or(|allowed| allowed.iter().any(is_match)) {
        return Ok(parsed);
    }
    let origin = parsed.origin().ascii_serialization();
    let what = format!("notify.url: the coordinator does not allow this webhook at {origin}");
    let fix = format!("restart every coordinator with `--allow-webhook {origin}`");
    Err(Failure::new(Code::JobFile, what).fix(fix))
}

/// Compares whole path segments. The parser has already resolved `..` and default ports.
fn includes(prefix: &Url, url: &Url) -> bool {
    let base = prefix.path().trim_end_matches('/');
    // A server that decodes these separators could resolve `..%2F` to a path outside the prefix.
    let is_ambiguous = |rest: &str| {
        ["%2f", "%5c"]
            .iter()
            .any(|code| rest.to_lowercase().contains(code))
    };
    let is_below = |rest: &str| rest.is_empty() || (rest.starts_with('/') && !is_ambiguous(rest));
    prefix.origin() == url.origin()
        && (base.is_empty() || url.path().strip_prefix(base).is_some_and(is_below))
        && prefix
            .query()
            .is_none_or(|query| url.query() == Some(query))
}

/// Logs each prefix that cannot match any webhook, by its position because it may be a secret.
pub(super) fn log_invalid_prefixes(allowed: Option<&[String]>) {
    for (position, prefix) in (1..).zip(allowed.unwrap_or_default()) {
        if !Url::parse(prefix).is_ok_and(|url| matches!(url.scheme(), "http" | "https")) {
            tracing::warn!("--allow-webhook value {position} is not an http:// or https:// URL");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_covers_one_origin_and_whole_path_segments() {
        let allowed = ["https://chat.example/team/".to_owned()];
        for (url, expected) in [
            ("https://chat.example/team", true),
            ("https://CHAT.example:443/team/token?wait=1", true),
            ("http://chat.example/team/token", false),
            ("https://chat.example:8443/team/token", false),
            ("https://chat.example.other.example/team/token", false),
            ("https://other.example\\@chat.example/team/token", false),
            ("https://chat.example/team2/token", false),
            ("https://chat.example/team/../token", false),
            ("https://chat.example/team/%2e%2e/token", false),
            ("https://chat.example/team/..%2Ftoken", false),
        ] {
            let checked = check_url(&WebhookUrl::new(url), Some(&allowed));
            assert_eq!(checked.is_ok(), expected, "{url}");
            assert!(!format!("{:?}", checked.err()).contains("token"));
        }
    }
}
