//! Protects the dashboard from other websites and from callers without credentials.
//!
//! The cluster's authorization runs first, but admits everyone on a port without TLS. There, the
//! dashboard's token is required, and the `Host` header must name this machine, which defeats DNS
//! rebinding. The token is never a cookie, so a browser does not send it by itself.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use common::access::{Caller, Role, hash_token};
use common::base::error_code::{Code, Failure};
use proto::transport::bearer_token;

use super::api::ApiError;

const RESPONSE_HEADERS: [(HeaderName, &str); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "same-origin"),
    (header::CACHE_CONTROL, "no-store"),
];

/// What a request without TLS must present.
pub(super) struct PlaintextAccess {
    pub token_hash: Option<String>,
    /// Accepted host names, besides `localhost` and IP addresses.
    pub hosts: Vec<String>,
}

pub(crate) async fn add_headers(mut response: Response) -> Response {
    let headers = RESPONSE_HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value)));
    response.headers_mut().extend(headers);
    response
}

/// Admits a request for data. Afterwards its [`Caller`] has a role.
pub(crate) async fn admit(
    State(access): State<Arc<PlaintextAccess>>,
    mut request: Request,
    next: Next,
) -> Response {
    let headers = request.headers().clone();
    let admitted = match request.extensions_mut().get_mut::<Caller>() {
        _ if is_cross_site(&headers) => Err(Failure::new(
            Code::NotAuthorized,
            "the request comes from another website",
        )
        .fix("open the dashboard at its own address")),
        Some(Caller { role: Some(_), .. }) => Ok(()),
        Some(caller) => access.authenticate(caller, &headers),
        None => Err(Failure::new(Code::Internal, "the caller is unidentified")),
    };
    match admitted {
        Ok(()) => next.run(request).await,
        Err(failure) => ApiError(failure).into_response(),
    }
}

impl PlaintextAccess {
    fn authenticate(&self, caller: &mut Caller, headers: &HeaderMap) -> Result<(), Failure> {
        let host = text(headers, header::HOST.as_str()).unwrap_or_default();
        if !self.serves(host) {
            let what = "the dashboard is not served under this host name";
            let fix = "use the IP address, or start the coordinator with --http-host NAME";
            return Err(Failure::new(Code::NotAuthorized, what).fix(fix));
        }
        let Some(expected) = &self.token_hash else {
            let what = "the dashboard of this coordinator requires HTTPS";
            return Err(Failure::new(Code::NotAuthenticated, what));
        };
        if bearer_token(headers).map(hash_token).as_ref() != Some(expected) {
            let what = "the dashboard's token is missing or wrong";
            let fix = "use the URL that `sterna clone` printed, or the file dashboard-token in \
                 the coordinator's data directory";
            return Err(Failure::new(Code::NotAuthenticated, what).fix(fix));
        }
        caller.name = "dashboard".to_owned();
        caller.role = Some(Role::Operate);
        caller.credential = "token".to_owned();
        Ok(())
    }

    fn serves(&self, host: &str) -> bool {
        let Ok(authority) = host.parse::<Authority>() else {
            return false;
        };
        let host = authority.host();
        let mut names = self.hosts.iter().map(String::as_str).chain(["localhost"]);
        host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || names.any(|name| name.eq_ignore_ascii_case(host))
    }
}

/// Returns whether a browser sent the request for another origin. It would add a client certificate
/// to such a request.
fn is_cross_site(headers: &HeaderMap) -> bool {
    // Browsers omit Sec-Fetch-Site for plain HTTP beyond loopback. Where present, it is also right
    // behind a proxy that rewrites Host.
    if let Some(site) = text(headers, "sec-fetch-site") {
        return !matches!(site, "same-origin" | "none");
    }
    text(headers, header::ORIGIN.as_str()).is_some_and(|origin| {
        origin.split_once("://").map(|(_, host)| host) != text(headers, header::HOST.as_str())
    })
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    Some(headers.get(name)?.to_str().unwrap_or_default())
}
