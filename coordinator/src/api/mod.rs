//! The coordinator's network services: the admin and worker gRPC APIs, request validation and
//! forwarding, and the HTTP monitoring endpoints.

pub(crate) mod admin_service;
mod audited_requests;
mod event_stream;
pub(crate) mod http_monitoring;
pub(crate) mod job_lookup;
mod leader_forwarding;
pub(crate) mod local_user_auth;
pub(crate) mod member_discovery;
pub(crate) mod request_validation;
mod socket_owner;
pub(crate) mod worker_service;
