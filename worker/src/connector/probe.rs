//! The result of a catalog or status query that a server may deny, or filter by privilege.
//!
//! Invariant: an answer that may be incomplete is never used as an empty one. [`Probed`] therefore
//! has no default and no accessor that discards the unknown case.

use common::check::{Check, End, Grade};
use common::code::Code;

use super::error::Error;

/// A complete answer, or the reason why there is none.
#[must_use]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Probed<T> {
    Known(T),
    Unknown(Unknown),
}

/// Something that the server does not show to this account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unknown {
    /// Completes "cannot see …".
    pub subject: String,
    /// The statement that makes it visible, usually a `GRANT`; other advice is an SQL comment.
    pub fix: String,
}

impl Unknown {
    pub fn new(subject: impl Into<String>, fix: impl Into<String>) -> Unknown {
        Unknown {
            subject: subject.into(),
            fix: fix.into(),
        }
    }

    /// A check that lets the job run. The job's report repeats it with its fix.
    pub fn warning(self, name: &str, end: End, means: &str) -> Check {
        let found = format!("cannot see {}", self.subject);
        Check::warning(name, end, Code::NotVisible, found)
            .means(means)
            .fix(self.fix)
    }

    /// A check that stops a step which is only safe with the answer.
    pub fn failed(self, name: &str, end: End, means: &str) -> Check {
        Check {
            grade: Grade::Failed,
            ..self.warning(name, end, means)
        }
    }
}

impl From<Unknown> for Error {
    /// The message includes the fix, because status lines show only the message.
    fn from(Unknown { subject, fix }: Unknown) -> Error {
        Error::permanent(Code::NotVisible, format!("cannot see {subject}: {fix}"))
    }
}
