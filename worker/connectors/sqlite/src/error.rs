//! Classifies SQLite result codes as transient or permanent and builds the error messages.

use std::path::Path;

use common::base::error_code::{Code, ServerCode};
use common::base::shell_quoting::shell_word;
use connector_base::{Error, Role};
use rusqlite::Error as Driver;

/// SQLite's primary result codes, <https://www.sqlite.org/rescode.html>.
const BUSY: u32 = 5;
const LOCKED: u32 = 6;
const NOMEM: u32 = 7;
const INTERRUPT: u32 = 9;
const READONLY: u32 = 8;
const IOERR: u32 = 10;
const CORRUPT: u32 = 11;
const FULL: u32 = 13;
const CANTOPEN: u32 = 14;
/// A WAL locking race was lost repeatedly until SQLite stopped retrying.
const PROTOCOL: u32 = 15;
const NOTADB: u32 = 26;
const PERM: u32 = 3;
const AUTH: u32 = 23;

/// All constraints share one primary result code.
pub(crate) const UNIQUE_VIOLATION: &str = "UNIQUE constraint failed: ";

pub(crate) fn is_duplicate_key(error: &Error) -> bool {
    error.server_message().starts_with(UNIQUE_VIOLATION)
}

fn primary_code(error: &Driver) -> Option<u32> {
    let code = error.sqlite_error()?.extended_code;
    u32::try_from(code & 0xff).ok()
}

/// Returns whether the error is a lock conflict, so that a retry may succeed.
pub(crate) fn is_busy(error: &Driver) -> bool {
    matches!(primary_code(error), Some(BUSY | LOCKED))
}

/// Returns whether SQLite reported a corrupt database.
pub(crate) fn is_corruption(error: &Error) -> bool {
    let server = error.failure.server_error();
    server.is_some_and(|server| server.code == ServerCode::Number(CORRUPT))
}

/// Returns whether a statement failed because it needs an application-defined function or
/// collation.
pub(crate) fn needs_app_extension(error: &Error) -> bool {
    let lacks = ["no such collation", "no such function", "unknown function"];
    lacks
        .iter()
        .any(|words| error.server_message().contains(words))
}

/// Converts a driver error to a connector error that gives the file, the operation and SQLite's
/// message.
pub(crate) fn classify(role: Role, path: &Path, doing: &str, error: &Driver) -> Error {
    let words = match error {
        Driver::SqliteFailure(_, Some(words)) => words.clone(),
        Driver::SqlInputError { msg, .. } => msg.clone(),
        error => error.to_string(),
    };
    let what = format!("{}: {words} ({doing})", path.display());
    let failed = match role {
        Role::Source => Code::SourceFailed,
        Role::Target => Code::TargetRejected,
    };
    let code = primary_code(error);
    let mut classified = match code {
        Some(BUSY | LOCKED | NOMEM | INTERRUPT | IOERR | PROTOCOL) => {
            Error::transient(failed, what)
        }
        Some(NOTADB) => Error::permanent(
            Code::NoSuchDatabase,
            format!("{} is not an SQLite database", path.display()),
        ),
        // A full or read-only disk can be temporary, for example during cleanup or a remount, so
        // retry.
        Some(FULL) if role == Role::Target => Error::transient(Code::TargetFull, what),
        Some(FULL) => Error::transient(failed, what),
        Some(READONLY) if role == Role::Target => Error::transient(Code::TargetReadOnly, what),
        Some(READONLY | CANTOPEN) if role == Role::Source => {
            let mut error = Error::permanent(Code::SourceFailed, what);
            error.failure = error.failure.fix(format!(
                "if a process crashed while writing to the database, open it with `sqlite3 \
                 {}` and run any query to recover it from its journal",
                shell_word(&path.to_string_lossy())
            ));
            error
        }
        Some(CANTOPEN) => Error::permanent(Code::Unreachable, what),
        Some(PERM | AUTH) => Error::permanent(Code::Privileges, what),
        Some(CORRUPT) | Some(_) => Error::permanent(failed, what),
        None => Error::permanent(failed, what),
    };
    let code = code.map_or(ServerCode::Unknown, ServerCode::Number);
    classified.failure = classified.failure.caused_by(code, words);
    classified
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source_error(code: u32, message: &str) -> Error {
        let code = rusqlite::ffi::Error::new(code.try_into().expect("a result code"));
        let error = Driver::SqliteFailure(code, Some(message.to_owned()));
        classify(Role::Source, Path::new("/my data/a.db"), "reading", &error)
    }

    #[test]
    fn recovery_command_quotes_the_path() {
        let error = source_error(CANTOPEN, "unable to open database file");
        assert!(error.failure.fixes[0].contains("sqlite3 '/my data/a.db'"));
    }

    #[test]
    fn corruption_is_recognized_by_result_code() {
        assert!(is_corruption(&source_error(
            CORRUPT,
            "database disk image is malformed"
        )));
        assert!(!is_corruption(&source_error(1, "malformed JSON")));
    }
}
