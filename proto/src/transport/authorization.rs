//! Identifies the caller of every gRPC and HTTP request, and applies the permission table before a handler runs.

use axum::Router;
use axum::extract::{ConnectInfo, MatchedPath, Request, State};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use common::access::permissions::required_role;
use common::access::{Caller, Role, hash_token};
use common::base::error_code::{Code, Failure};
use common::base::failure_json::failure_to_json;
use tonic::metadata::MetadataMap;

use super::listener::Peer;
use super::version;
use crate::tls::ClusterTls;

/// gRPC metadata key in which a coordinator passes the [`Caller`] of a request that it forwards, as JSON.
pub const CALLER_KEY: &str = "sterna-caller-bin";

/// Guards all `routes`. Handlers find the [`Caller`] in the request's extensions.
pub fn authorized(routes: Router, tls: Option<ClusterTls>) -> Router {
    routes.layer(from_fn_with_state(tls, check_request))
}

async fn check_request(
    State(tls): State<Option<ClusterTls>>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    mut request: Request,
    next: Next,
) -> Response {
    let (path, headers) = (request.uri().path(), request.headers());
    let route = request.extensions().get::<MatchedPath>();
    let required = match required_role(path).or_else(|| required_role(route?.as_str())) {
        Some(None) => return next.run(request).await,
        None if !is_grpc(headers) => return StatusCode::NOT_FOUND.into_response(),
        listed => listed.flatten(),
    };
    let caller = match identify(tls.as_ref(), &peer, headers) {
        Ok(caller) => caller,
        Err(why) => return refusal(&Failure::new(Code::NotAuthenticated, why), headers),
    };
    // Another version may call methods that this one does not list.
    if (is_grpc(headers) || crate::METHOD_PATHS.contains(&path))
        && let Some(status) = version::refusal(&caller.address, headers)
    {
        return status.into_http();
    }
    let Some(required) = required else {
        return tonic::Status::unimplemented("unknown method").into_http();
    };
    if let Some(role) = caller.role.filter(|role| !role.includes(required)) {
        tracing::warn!(
            user = caller.name,
            from = caller.address,
            path,
            "denied a request"
        );
        let method = path
            .rsplit_once('/')
            .filter(|_| is_grpc(headers))
            .map_or(path, |(_, method)| method);
        let what = format!(
            "{method} requires the role {required}, but {} has the role {role}",
            caller.name
        );
        return refusal(&Failure::new(Code::NotAuthorized, what), headers);
    }
    request.extensions_mut().insert(caller);
    next.run(request).await
}

/// Returns the caller on whose behalf a request is made. Only a process that allows plaintext has callers without a
/// role.
fn identify(tls: Option<&ClusterTls>, peer: &Peer, headers: &HeaderMap) -> Result<Caller, String> {
    let sender = identify_sender(tls, peer, headers)?;
    let caller = match (sender.role, forwarded_caller(headers)) {
        (Some(Role::Coordinator), Some(caller)) => caller,
        (None, Some(caller)) => Caller::anonymous(caller.address),
        _ => sender,
    };
    if caller.role.is_none() && tls.is_some_and(|tls| !tls.allows_plaintext()) {
        return Err("this cluster requires TLS, but the connection is not encrypted".to_owned());
    }
    Ok(caller)
}

fn identify_sender(
    tls: Option<&ClusterTls>,
    peer: &Peer,
    headers: &HeaderMap,
) -> Result<Caller, String> {
    let address = peer.address().to_string();
    let (Some(tls), Some(certificate)) = (tls, peer.certificate()) else {
        return Ok(Caller::anonymous(address));
    };
    if let Some(secret) = bearer_token(headers) {
        let hash = hash_token(secret);
        let (name, role) = tls
            .find_token(&hash)
            .ok_or("the token is unknown, expired or revoked")?;
        peer.accept_token(hash);
        return Ok(Caller {
            name,
            role: Some(role),
            credential: "token".to_owned(),
            address,
        });
    }
    let certificate = certificate
        .as_ref()
        .map_err(|why| format!("the client certificate {why}"))?;
    Ok(Caller {
        name: certificate.name.clone(),
        role: certificate.role,
        credential: format!("certificate:{}", certificate.serial),
        address,
    })
}

/// Returns the secret of an `Authorization: Bearer` header.
pub fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, secret) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| secret.trim())
}

fn forwarded_caller(headers: &HeaderMap) -> Option<Caller> {
    headers.get(CALLER_KEY)?;
    let json = MetadataMap::from_headers(headers.clone())
        .get_bin(CALLER_KEY)?
        .to_bytes()
        .ok()?;
    serde_json::from_slice(&json).ok()
}

fn is_grpc(headers: &HeaderMap) -> bool {
    headers
        .get(CONTENT_TYPE)
        .is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

fn refusal(failure: &Failure, headers: &HeaderMap) -> Response {
    let (grpc, http) = match failure.code {
        Code::NotAuthenticated => (tonic::Code::Unauthenticated, StatusCode::UNAUTHORIZED),
        _ => (tonic::Code::PermissionDenied, StatusCode::FORBIDDEN),
    };
    if is_grpc(headers) {
        return crate::failure_to_status(grpc, failure).into_http();
    }
    let body = axum::Json(failure_to_json(failure, failure.code.exit()));
    (http, [(WWW_AUTHENTICATE, "Bearer")], body).into_response()
}
