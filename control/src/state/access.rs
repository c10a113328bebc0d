//! The tokens, revoked certificates and audit log in the replicated state.

use super::{Rejected, State};
use common::access::{AuditRecord, AuditedCall, Credentials, Token};
use common::base::error_code::{Code, Failure};
use common::base::id::Millis;
use common::base::limits::AUDIT_RECORDS_MAX;

impl State {
    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    pub(super) fn revoke_user(&mut self, name: String) {
        self.credentials.tokens.remove(&name);
        self.credentials.revoked_users.insert(name);
    }

    pub(super) fn create_token(&mut self, name: String, token: Token) -> Result<(), Rejected> {
        if self.credentials.revoked_users.contains(&name) {
            let failure = Failure::new(Code::Usage, format!("the user {name:?} has been revoked"));
            return Err(Rejected::Refused(failure.fix("choose another name")));
        }
        let (now, tokens) = (self.now, &mut self.credentials.tokens);
        // An equal hash means that the request is a retry.
        let is_other = |known: &Token| known.hash != token.hash && now < known.expires_at;
        if tokens.get(&name).is_some_and(is_other) {
            let failure = Failure::new(
                Code::Usage,
                format!("a token named {name:?} already exists"),
            );
            return Err(Rejected::Refused(
                failure.fix("choose another name, or revoke that token first"),
            ));
        }
        tokens.retain(|_, known| now < known.expires_at);
        tokens.insert(name, token);
        Ok(())
    }

    pub(super) fn revoke_token(&mut self, name: &str) -> Result<(), Rejected> {
        self.credentials
            .tokens
            .remove(name)
            .map(drop)
            .ok_or_else(|| {
                let failure =
                    Failure::new(Code::Usage, format!("there is no token named {name:?}"));
                Rejected::Refused(failure.fix("sterna token list"))
            })
    }

    /// Appends a call to the audit log.
    pub fn record_call(&mut self, at: Millis, call: AuditedCall) {
        let seq = self.audit_log.last().map_or(1, |last| last.seq + 1);
        self.audit_log.push(AuditRecord { seq, at, call });
        if self.audit_log.len() > AUDIT_RECORDS_MAX {
            self.audit_log.drop_front(1);
        }
    }

    /// Returns the audit records after `seq`, oldest first.
    pub fn audit_records_after(&self, seq: u64) -> impl Iterator<Item = &AuditRecord> {
        self.audit_log.after(move |record| record.seq <= seq)
    }
}
