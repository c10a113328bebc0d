//! Maps server and driver errors to a retry class and a Sterna error code. The server's message is
//! preserved; it can name users, hosts and values, but never a password.

use common::base::error_code::{Code, ErrorClass, Failure, ServerCode};
use connector_base::shared::tls;
use connector_base::{Error, Role};
use mysql_async::{DriverError, Error as Driver, IoError};

/// XAER_NOTA: the XA transaction does not exist or, on MariaDB, its session is still connected.
pub(crate) const XAER_NOTA: u16 = 1397;
/// XA_RBROLLBACK: the XA transaction was already rolled back or was empty.
pub(crate) const XA_RBROLLBACK: u16 = 1402;
/// ER_PARSE_ERROR: the server cannot parse the statement.
pub(crate) const SYNTAX_ERROR: u16 = 1064;
pub(crate) const LOCK_WAIT_TIMEOUT: u16 = 1205;
pub(crate) const QUERY_INTERRUPTED: u16 = 1317;
pub(crate) const DUPLICATE_KEY: u16 = 1062;
/// Only MySQL reports this number.
pub(crate) const CHECK_VIOLATED: u16 = 3819;
pub(crate) const VIOLATING_ROW_REMEDY: &str = "correct the row on the source; or run ALTER TABLE ... \
    ALTER CHECK ... NOT ENFORCED on the target, and resume the job";
/// Server error: a value was truncated or is not a member of its `ENUM`.
pub(crate) const DATA_TRUNCATED: u16 = 1265;
/// Server error: the statement cannot be prepared or executed in bulk.
pub(crate) const UNSUPPORTED_PREPARED_STATEMENT: u16 = 1295;
pub(crate) const NO_SUCH_THREAD: u16 = 1094;
pub(crate) const NO_SUCH_VARIABLE: u16 = 1193;
/// Server error: a character set conversion failed. It also occurs when listing sessions or
/// transactions; see `MysqlSession::query_with_timeout`.
pub(crate) const CANNOT_CONVERT_STRING: u16 = 3854;
/// Server error: the user lacks a table-level privilege.
pub(crate) const TABLE_DENIED: u16 = 1142;
pub(crate) const COLUMN_DENIED: u16 = 1143;
/// Server error: two members of an `ENUM` or `SET` are equal under the column's collation.
pub(crate) const DUPLICATE_ENUM_VALUE: u16 = 1291;
pub(crate) const NO_SUCH_TABLE: u16 = 1146;
/// Server errors for a foreign key whose referenced index, column or unique key is missing or has
/// an incompatible type. MariaDB's `RENAME` reports all of these as 1025.
pub(crate) const INVALID_FK_REFERENCE: [u16; 5] = [1025, 1822, 3734, 3780, 6125];
/// MariaDB's errors for an invalid foreign key in `ALTER TABLE`, with and without a table rebuild.
pub(crate) const MALFORMED_FOREIGN_KEY: [u16; 2] = [1005, 1825];
/// Server error: the user may not kill another user's session.
pub(crate) const KILL_DENIED: u16 = 1095;
/// Server error: access denied for an account that uses Unix socket authentication instead of a
/// password.
const ACCESS_DENIED_NO_PASSWORD: u16 = 1698;
/// Server error: a global privilege is missing, such as the one needed to set another account as
/// definer.
pub(crate) const SPECIFIC_ACCESS_DENIED: u16 = 1227;

/// Server error: creating a trigger or function requires `SUPER` because binary logging is enabled.
pub(crate) const BINLOG_REQUIRES_SUPER: u16 = 1419;

/// Server errors for a login beyond `max_connections`, `max_user_connections` or the account's limit.
pub(crate) const TOO_MANY_CONNECTIONS: [u16; 3] = [1040, 1203, 1226];

/// Server errors for a definition that refers to a missing database, column, table, routine,
/// definer or sequence.
pub(crate) const MISSING_DEPENDENCY: [u16; 8] = [1049, 1054, 1109, 1146, 1305, 1356, 1449, 4091];

/// A classified statement error with the server's error number. The number is 0 if the error did
/// not come from the server.
#[derive(Clone, Debug)]
pub struct MysqlError {
    pub number: u16,
    pub error: Error,
}

impl From<MysqlError> for Error {
    fn from(failed: MysqlError) -> Error {
        failed.error
    }
}

impl MysqlError {
    /// Builds a transient timeout error. The outcome of the statement is unknown.
    pub(crate) fn timed_out(endpoint: &str, what: &str) -> MysqlError {
        MysqlError {
            number: 0,
            error: Error::transient(
                Code::Unreachable,
                format!("{endpoint}: timed out waiting for the server ({what})"),
            ),
        }
    }
}

/// Returns whether `KILL QUERY` ended a statement, which leaves its transaction intact.
pub(crate) fn is_cancellation(error: &Error) -> bool {
    error.has_server_code(&ServerCode::Number(QUERY_INTERRUPTED.into()))
}

/// Classifies a driver error from `endpoint`, which has the given role in the job.
pub(crate) fn classify(error: &Driver, endpoint: &str, role: Role) -> MysqlError {
    let (number, class, code, words) = match error {
        Driver::Server(server) => {
            let (class, code) = classify_server_error(server.code, &server.message, role);
            let words = format!("{} ({})", server.message, server.code);
            (server.code, class, code, words)
        }
        Driver::Io(IoError::Io(io)) => {
            if let Some(error) = tls::extract_tls_failure(io, endpoint) {
                return MysqlError { number: 0, error };
            }
            (0, ErrorClass::Transient, Code::Unreachable, io.to_string())
        }
        Driver::Io(IoError::Tls(tls)) => (
            0,
            ErrorClass::Permanent,
            Code::Unreachable,
            format!("TLS: {tls}"),
        ),
        Driver::Driver(driver) => {
            let (class, code) = classify_driver_error(driver, role);
            (0, class, code, driver.to_string())
        }
        // These messages may quote the connection settings, including the password.
        Driver::Other(_) | Driver::Url(_) => (
            0,
            ErrorClass::Permanent,
            Code::Usage,
            "the connection settings are invalid".to_owned(),
        ),
    };
    let mut failure = Failure::new(code, format!("{endpoint}: {words}"));
    if matches!(error, Driver::Server(_)) {
        failure = failure.caused_by(ServerCode::Number(number.into()), words);
    }
    if number == ACCESS_DENIED_NO_PASSWORD {
        let fix = "if the account uses socket authentication, as root does on Debian and Ubuntu, \
             run the command as that operating system user with \
             ?socket=/run/mysqld/mysqld.sock in the URL; otherwise check the password";
        failure.fixes.push(fix.to_owned());
    }
    if number == CHECK_VIOLATED && role == Role::Target {
        failure.fixes.push(VIOLATING_ROW_REMEDY.to_owned());
    }
    MysqlError {
        number,
        error: Error { class, failure },
    }
}

/// Whether the server rejected a row because its key already exists.
pub(crate) fn is_duplicate_key(error: &Error) -> bool {
    error.has_server_code(&ServerCode::Number(DUPLICATE_KEY.into()))
}

fn classify_driver_error(driver: &DriverError, role: Role) -> (ErrorClass, Code) {
    match driver {
        DriverError::UnknownAuthPlugin { .. }
        | DriverError::MysqlOldPasswordDisabled
        | DriverError::CleartextPluginDisabled => (ErrorClass::Permanent, Code::AccessDenied),
        DriverError::PacketTooLarge => (ErrorClass::Permanent, generic_code(role)),
        _ => (ErrorClass::Transient, Code::Unreachable),
    }
}

/// Returns the generic error code for a failure on the source or target.
fn generic_code(role: Role) -> Code {
    match role {
        Role::Source => Code::SourceFailed,
        Role::Target => Code::TargetRejected,
    }
}

fn classify_server_error(number: u16, message: &str, role: Role) -> (ErrorClass, Code) {
    use ErrorClass::{Permanent, Transient};
    // A target can be full or read-only temporarily, during a backup, failover or cleanup. Such
    // errors are retried up to the retry limit.
    if role == Role::Target && is_disk_full(message) {
        return (Transient, Code::TargetFull);
    }
    match number {
        1045 | 1698 | 1820 | 1862 | 3118 | 3955 | 4151 => (Permanent, Code::AccessDenied),
        1044 | 1142 | 1143 | 1227 | 1370 | 1401 | 1419 | 3988 => (Permanent, Code::Privileges),
        1049 => (Permanent, Code::NoSuchDatabase),
        // Too many connections, shutdown, network error, killed session, idle timeout, or a cluster
        // node that is not ready.
        1040
        | 1042
        | 1043
        | 1047
        | 1053
        | 1077..=1081
        | 1129
        | 1135
        | 1152..=1161
        | 1184
        | 1203
        | 1226
        | 1927
        | 3032
        | 3168
        | 3169
        | 4031 => (Transient, Code::Unreachable),
        // Lock wait timeout, deadlock, interrupted query, statement timeout, too many transactions,
        // out of memory, concurrent row change, or a rollback by the server.
        1205 | 1213 | 1317 | 1637 | 1969 | 3024 | 3058 | 3572 | 1206 | 1689 | 1037 | 1038
        | 1041 | 1020 | XA_RBROLLBACK | 1613 | 1614 | 1180 | 3101 => {
            (Transient, generic_code(role))
        }
        // LOCAL INFILE was disabled during the load. A new session falls back to INSERT.
        1148 | 3948 | 4166 if role == Role::Target => (Transient, generic_code(role)),
        // Options other than read_only also cause error 1290.
        1290 if !message.contains("read-only") && !message.contains("read_only") => {
            (Permanent, generic_code(role))
        }
        1290 | 1792 | 1836 | 1874 if role == Role::Target => (Transient, Code::TargetReadOnly),
        1021 | 1114 | 3675 if role == Role::Target => (Transient, Code::TargetFull),
        1021 => (Transient, generic_code(role)),
        // A value does not fit its column. The writer uses the same code when the server only
        // warns.
        1048 | 1264 | 1265 | 1292 | 1300 | 1366 | 1406 | 1411 | 1416 | 1690 | 3140 | 6136
        | 6138
            if role == Role::Target =>
        {
            (Permanent, Code::ValueChanged)
        }
        // Concurrent DDL changed a table definition, for example during another job's cleanup.
        1412 | 1684 => (Transient, generic_code(role)),
        _ => (Permanent, generic_code(role)),
    }
}

/// Returns whether a storage engine, write or commit error message reports a full disk (`ENOSPC`).
fn is_disk_full(message: &str) -> bool {
    let full = ["No space left", "error 28 ", "errno: 28 ", "Errcode: 28 "];
    full.iter().any(|words| message.contains(words))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_errors_as_transient_or_permanent() {
        use ErrorClass::{Permanent, Transient};
        for (number, role, expected) in [
            (1045, Role::Source, (Permanent, Code::AccessDenied)),
            (1142, Role::Target, (Permanent, Code::Privileges)),
            (1049, Role::Target, (Permanent, Code::NoSuchDatabase)),
            (1205, Role::Target, (Transient, Code::TargetRejected)),
            (1213, Role::Source, (Transient, Code::SourceFailed)),
            (1290, Role::Target, (Permanent, Code::TargetRejected)),
            (1792, Role::Target, (Transient, Code::TargetReadOnly)),
            (1836, Role::Target, (Transient, Code::TargetReadOnly)),
            (1114, Role::Target, (Transient, Code::TargetFull)),
            (1114, Role::Source, (Permanent, Code::SourceFailed)),
            (1062, Role::Target, (Permanent, Code::TargetRejected)),
            (1927, Role::Target, (Transient, Code::Unreachable)),
            (1040, Role::Target, (Transient, Code::Unreachable)),
            (1226, Role::Source, (Transient, Code::Unreachable)),
            (1317, Role::Target, (Transient, Code::TargetRejected)),
            (1614, Role::Target, (Transient, Code::TargetRejected)),
            (1684, Role::Target, (Transient, Code::TargetRejected)),
            (3675, Role::Target, (Transient, Code::TargetFull)),
            (4166, Role::Target, (Transient, Code::TargetRejected)),
        ] {
            assert_eq!(
                classify_server_error(number, "", role),
                expected,
                "{number}"
            );
        }
        for (number, words, code) in [
            (
                1290,
                "The MariaDB server is running with the --read-only option so it cannot execute \
                 this statement",
                Code::TargetReadOnly,
            ),
            (
                1290,
                "The MySQL server is running with the --super-read-only option so it cannot \
                 execute this statement",
                Code::TargetReadOnly,
            ),
            (1030, "Got error 28 from storage engine", Code::TargetFull),
            (
                1026,
                "Error writing file 'x' (errno: 28 \"No space left on device\")",
                Code::TargetFull,
            ),
            (
                1180,
                "Got error 28 \"No space left on device\" during COMMIT",
                Code::TargetFull,
            ),
            (
                1030,
                "Got error 128 from storage engine",
                Code::TargetRejected,
            ),
        ] {
            assert_eq!(
                classify_server_error(number, words, Role::Target).1,
                code,
                "{words}"
            );
        }
    }
}
