//! The coordinator's network services: the admin and worker gRPC APIs, request validation and
//! forwarding, and the HTTP monitoring endpoints.

pub(crate) mod admin_service;
mod audited_requests;
mod event_stream;
pub(crate) mod group_requests;
pub(crate) mod http_monitoring;
mod leader_forwarding;
pub(crate) mod local_user_auth;
pub(crate) mod member_discovery;
mod operator_requests;
mod reload_requests;
pub(crate) mod request_validation;
mod rewrite_requests;
mod socket_owner;
pub(crate) mod worker_service;
