//! Access control for a cluster: roles, callers, tokens, revoked certificates and audit records.

pub mod permissions;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::base::id::Millis;

/// The role that a certificate or token grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    Coordinator,
    Worker,
    Read,
    Operate,
    Admin,
}

impl Role {
    pub const ALL: [Role; 5] = [
        Role::Coordinator,
        Role::Worker,
        Role::Read,
        Role::Operate,
        Role::Admin,
    ];
    /// The roles of people and their scripts. Each includes those after it.
    pub const USERS: [Role; 3] = [Role::Admin, Role::Operate, Role::Read];

    pub fn name(self) -> &'static str {
        match self {
            Role::Coordinator => "coordinator",
            Role::Worker => "worker",
            Role::Read => "read",
            Role::Operate => "operate",
            Role::Admin => "admin",
        }
    }

    /// Returns whether this role may do everything that `other` may.
    pub fn includes(self, other: Role) -> bool {
        let mut included = Role::USERS.into_iter().skip_while(|role| *role != self);
        self == other || included.any(|role| role == other)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Role, String> {
        let found = Role::ALL.into_iter().find(|role| role.name() == text);
        found.ok_or_else(|| format!("expected one of: {}", Role::ALL.map(Role::name).join(", ")))
    }
}

/// Checks the name of a certificate or token, which appears in the audit log and may name a directory.
pub fn check_user_name(name: &str) -> Result<(), String> {
    /// The limit of a common name in X.509.
    const BYTES_MAX: usize = 64;
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.@".contains(c);
    if (1..=BYTES_MAX).contains(&name.len())
        && name.chars().all(is_allowed)
        && !name.starts_with('.')
    {
        return Ok(());
    }
    Err(format!(
        "the name must have 1 to {BYTES_MAX} letters, digits and - _ . @, and not start with a dot"
    ))
}

/// The origin of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// The common name of a certificate, the name of a token, or `anonymous`.
    pub name: String,
    /// `None` for a connection without TLS.
    pub role: Option<Role>,
    /// `certificate:SERIAL`, `token` or `none`.
    pub credential: String,
    pub address: String,
}

impl Caller {
    pub fn anonymous(address: String) -> Caller {
        Caller {
            name: "anonymous".to_owned(),
            role: None,
            credential: "none".to_owned(),
            address,
        }
    }
}

/// An access token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// See [`hash_token`].
    pub hash: String,
    pub role: Role,
    pub expires_at: Millis,
}

/// Returns the SHA-256 hash of a token's secret. The secret has 256 random bits, so it needs neither a salt nor a
/// slow hash.
pub fn hash_token(secret: &str) -> String {
    hex::encode(Sha256::digest(secret.as_bytes()))
}

/// Returns the canonical form of a certificate's serial number: lower-case hexadecimal without colons or leading
/// zeros. Returns `None` if `text` is not a serial number.
pub fn canonical_serial(text: &str) -> Option<String> {
    const DIGITS_MAX: usize = 64;
    let digits = text.replace(':', "").to_ascii_lowercase();
    let is_valid = (1..=DIGITS_MAX).contains(&digits.len())
        && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid.then(|| format!("{:0>1}", digits.trim_start_matches('0')))
}

/// The tokens and revoked certificates of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Credentials {
    /// The tokens by name.
    pub tokens: BTreeMap<String, Token>,
    /// See [`canonical_serial`].
    pub revoked_serials: BTreeSet<String>,
    /// The names whose certificates are rejected, whenever they were issued.
    pub revoked_users: BTreeSet<String>,
}

impl Credentials {
    pub fn is_empty(&self) -> bool {
        self.tokens.is_empty() && self.revoked_serials.is_empty() && self.revoked_users.is_empty()
    }

    /// Returns the name and role of the unexpired token with this hash.
    pub fn find_token(&self, hash: &str, now: Millis) -> Option<(&str, Role)> {
        let mut tokens = self.tokens.iter();
        let (name, token) =
            tokens.find(|(_, token)| token.hash == hash && now < token.expires_at)?;
        Some((name, token.role))
    }
}

/// A call that changes the cluster or exports its state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditedCall {
    pub caller: Caller,
    /// The name of the gRPC method, in snake case.
    pub method: String,
    pub job: Option<String>,
    /// The other arguments, for people to read.
    pub arguments: String,
}

/// An entry of the audit log. It is recorded before the call runs, so the call may have failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    pub seq: u64,
    pub at: Millis,
    pub call: AuditedCall,
}

impl AuditRecord {
    /// Returns the record in the flat form of `sterna events`.
    pub fn to_json(&self) -> serde_json::Value {
        let AuditedCall {
            caller,
            method,
            job,
            arguments,
        } = &self.call;
        serde_json::json!({
            "seq": self.seq, "at_ms": self.at, "job": job, "event": method, "arguments": arguments,
            "user": caller.name, "role": caller.role, "credential": caller.credential, "from": caller.address,
        })
    }
}
