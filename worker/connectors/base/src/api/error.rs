//! The error type of all connectors. The connector that creates an error classifies it as
//! transient, permanent or fenced.

use common::base::error_code::{Code, ErrorClass, Failure, ServerCode};
use common::protocol::lease::Epoch;

use super::endpoint_role_and_diagnostics::Role;

/// A failure, with the class that determines whether it is retried.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{failure}")]
pub struct Error {
    pub class: ErrorClass,
    pub failure: Failure,
}

pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub fn permanent(code: Code, what: impl Into<String>) -> Error {
        Error {
            class: ErrorClass::Permanent,
            failure: Failure::new(code, what),
        }
    }

    /// Wraps an existing failure as a permanent error.
    pub fn refused(failure: Failure) -> Error {
        let class = ErrorClass::Permanent;
        Error { class, failure }
    }

    pub fn transient(code: Code, what: impl Into<String>) -> Error {
        Error {
            class: ErrorClass::Transient,
            failure: Failure::new(code, what),
        }
    }

    /// Whether the database reported this error with `code`.
    pub fn has_server_code(&self, code: &ServerCode) -> bool {
        self.failure
            .server_error()
            .is_some_and(|server| server.code == *code)
    }

    /// The database's message, for errors without a distinct code. Empty if the database sent none.
    pub fn server_message(&self) -> &str {
        self.failure
            .server_error()
            .map_or("", |server| &server.message)
    }

    /// Returns the error for a write that was rejected because a newer owner raised the fence.
    pub fn fenced(held: Epoch, presented: Epoch) -> Error {
        let what = format!(
            "a newer owner took over this work unit: the target's fence is at epoch {held}, \
             but this worker has epoch {presented}"
        );
        Error {
            class: ErrorClass::Fenced,
            failure: Failure::new(Code::Internal, what),
        }
    }

    /// Attributes a read error to the target. Readers report every failure as a source failure.
    pub fn of_target(mut self) -> Error {
        if self.failure.code == Code::SourceFailed {
            self.failure.code = Code::TargetRejected;
        }
        self
    }

    /// Adds a `CREATE DATABASE` remedy if the target database does not exist. `name` is the quoted
    /// database name.
    pub fn or_make(mut self, role: Role, name: &str) -> Error {
        if role == Role::Target && self.failure.code == Code::NoSuchDatabase {
            let create = format!("CREATE DATABASE {name}; -- or correct the name in the URL");
            self.failure.fixes.push(create);
        }
        self
    }
}
