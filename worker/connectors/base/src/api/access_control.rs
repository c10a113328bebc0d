//! The request and result of giving a target the accounts, owners and privileges of its source.

use common::schema::SchemaObject;
use common::schema::access_control::{AccessKind, AccessRule};

use super::error::Error;
use crate::shared::lease_validity::LeaseCheck;

/// Parameters of `TargetDdl::sync_access`.
#[derive(Clone, Debug)]
pub struct AccessRequest {
    /// The source's rules, with the target's names.
    pub rules: Vec<AccessRule>,
    pub mode: AccessMode,
    /// Lease check to run before every statement.
    pub current: LeaseCheck,
}

/// The way in which a target handles the rules that it lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessMode {
    /// Report them.
    Compare,
    /// Report those that could not be applied, and leave no trace. An engine with transactional DDL
    /// also tries to create these objects, which may need the new accounts.
    Rehearse(Vec<SchemaObject>),
    Apply,
}

/// A rule or object that the target does not have or cannot get.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessGap {
    pub what: String,
    /// A statement with which an administrator can close the gap.
    pub fix: Option<String>,
    /// Whether the gap stops the job, instead of causing a warning.
    pub is_fatal: bool,
}

impl AccessGap {
    /// Returns the warning for a rule that is not applied.
    pub fn missing(rule: &AccessRule) -> AccessGap {
        // The statement that creates an account may contain a password hash.
        let has_fix = rule.kind != AccessKind::Account && !rule.grant.is_empty();
        AccessGap {
            what: rule.describe(),
            fix: has_fix.then(|| rule.grant.clone()),
            is_fatal: false,
        }
    }

    /// Returns the gap for a rule that the server rejected.
    pub fn rejected(rule: &AccessRule, error: &Error) -> AccessGap {
        AccessGap {
            what: format!("{}: {}", rule.describe(), error.server_message()),
            is_fatal: !rule.optional,
            ..AccessGap::missing(rule)
        }
    }
}
