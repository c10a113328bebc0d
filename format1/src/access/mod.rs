//! Access control for a cluster: roles, callers, tokens, revoked certificates and audit records.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::base::id::Millis;

/// The role that a certificate or token grants.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    Coordinator,
    Worker,
    Read,
    Operate,
    Admin,
}

/// The origin of a request.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// The common name of a certificate, the name of a token, or `anonymous`.
    pub name: String,
    /// `None` for a connection without TLS.
    pub role: Option<Role>,
    /// `certificate:SERIAL`, `token` or `none`.
    pub credential: String,
    pub address: String,
}

/// An access token, without its secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// See [`hash_token`].
    pub hash: String,
    pub role: Role,
    pub expires_at: Millis,
}

/// The tokens and revoked certificates of a cluster.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials {
    /// The tokens by name.
    pub tokens: BTreeMap<String, Token>,
    /// See [`canonical_serial`].
    pub revoked_serials: BTreeSet<String>,
}

impl Credentials {
    pub fn is_empty(&self) -> bool {
        self.tokens.is_empty() && self.revoked_serials.is_empty()
    }
}

/// Additions to [`Credentials`].
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CredentialsExtension {
    /// The names whose certificates are rejected, whenever they were issued.
    pub revoked_users: BTreeSet<String>,
}

impl CredentialsExtension {
    pub fn is_empty(&self) -> bool {
        self.revoked_users.is_empty()
    }
}

/// A call that changes the cluster or exports its state.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditedCall {
    pub caller: Caller,
    /// The name of the gRPC method, in snake case.
    pub method: String,
    pub job: Option<String>,
    /// The other arguments, for people to read.
    pub arguments: String,
}

/// An entry of the audit log. It is recorded before the call runs, so the call may have failed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    pub seq: u64,
    pub at: Millis,
    pub call: AuditedCall,
}
