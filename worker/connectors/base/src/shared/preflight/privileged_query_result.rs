//! The result of a catalog or status query that a server may deny, or filter by privilege.
//!
//! Invariant: an answer that may be incomplete is never used as an empty one. [`Probed`] therefore
//! has no default and no accessor that discards the unknown case.

use common::base::error_code::Code;
use common::plan::preflight_result::{Check, CheckOutcome, CheckScope};

use crate::api::error::Error;

/// A complete query result, or a description of what the account cannot see.
#[must_use]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Probed<T> {
    Known(T),
    Unknown(NotVisible),
}

/// Information that the server hides from this account, with the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotVisible {
    /// Description of the hidden information, as it follows "cannot see" in messages.
    pub subject: String,
    /// The statement that makes the information visible, usually a `GRANT`. Other advice is written
    /// as an SQL comment.
    pub fix: String,
    /// Whether the inventory of a migration has an item for each hidden thing.
    pub is_itemized: bool,
}

impl NotVisible {
    pub fn new(subject: impl Into<String>, fix: impl Into<String>) -> NotVisible {
        NotVisible {
            subject: subject.into(),
            fix: fix.into(),
            is_itemized: false,
        }
    }

    /// Returns a warning, which lets the job run. The job's report repeats the warning and its
    /// remedy.
    pub fn warning(self, name: &str, end: CheckScope, impact: &str) -> Check {
        let found = format!("cannot see {}", self.subject);
        Check::warning(name, end, Code::NotVisible, found)
            .means(impact)
            .fix(self.fix)
    }

    /// Returns a failed check, for a step that is unsafe without the hidden information.
    pub fn failed(self, name: &str, end: CheckScope, impact: &str) -> Check {
        Check {
            grade: CheckOutcome::Failed,
            ..self.warning(name, end, impact)
        }
    }
}

impl From<NotVisible> for Error {
    /// The message includes the fix, because status lines show only the message.
    fn from(NotVisible { subject, fix, .. }: NotVisible) -> Error {
        Error::permanent(Code::NotVisible, format!("cannot see {subject}: {fix}"))
    }
}
