//! What a server's error code means: its class and Sterna's code. The server's own words are kept;
//! they name users, hosts and values, never a password.

use common::code::{Code, ErrorClass, Failure, ServerCode};
use mysql_async::{DriverError, Error as Driver, IoError};

use crate::connector::{Error, Role, tls};

/// XA: no such transaction, or (MariaDB) its owner is still connected.
pub const XAER_NOTA: u16 = 1397;
/// XA: the transaction was rolled back already, or was empty.
pub const XA_RBROLLBACK: u16 = 1402;
/// Of a statement whose words the server doesn't know.
pub const SYNTAX_ERROR: u16 = 1064;
pub const LOCK_WAIT_TIMEOUT: u16 = 1205;
pub const DUPLICATE_KEY: u16 = 1062;
/// A value was cut or isn't one of an ENUM's members.
pub const DATA_TRUNCATED: u16 = 1265;
/// A statement that can't be prepared, or not be run in bulk.
pub const NOT_FOR_PREPARED: u16 = 1295;
pub const NO_SUCH_THREAD: u16 = 1094;
pub const NO_SUCH_VARIABLE: u16 = 1193;
/// Among others: a list of sessions or transactions, see `Session::rows_within`.
pub const CANNOT_CONVERT_STRING: u16 = 3854;
/// The user lacks a right on the table as a whole.
pub const TABLE_DENIED: u16 = 1142;
pub const COLUMN_DENIED: u16 = 1143;
/// Two labels of an ENUM or SET are one to its collation.
pub const EQUAL_LABELS: u16 = 1291;
pub const NO_SUCH_TABLE: u16 = 1146;
/// A foreign key finds no index, column or unique key to refer to, or a column of another type. MariaDB's RENAME
/// has the first number for all of it.
pub const NOTHING_TO_REFER_TO: [u16; 5] = [1025, 1822, 3734, 3780, 6125];
/// The same in the words of MariaDB's ALTER TABLE, when it makes the table anew and when it doesn't.
pub const KEY_MISFORMED: [u16; 2] = [1005, 1825];
/// KILL of another user's session.
pub const NOT_OWNER: u16 = 1095;
/// Of an account without a password, for whoever doesn't come by the server's socket.
const NEEDS_SOCKET: u16 = 1698;
/// A right on the whole server, as to make an object that runs as somebody else.
pub const LACKS_RIGHT: u16 = 1227;

/// CREATE TRIGGER or FUNCTION, where the binary log asks for more.
pub const MAY_NOT_LOG: u16 = 1419;

/// Something a definition names isn't there: database, column of a view, table, routine, view's
/// table, trigger's table, sequence.
pub const MISSING: [u16; 8] = [1049, 1054, 1109, 1146, 1305, 1356, 1449, 4091];

/// A failed statement: the server's code (0 = it never answered) beside what is reported.
#[derive(Clone, Debug)]
pub struct Failed {
    pub number: u16,
    pub error: Error,
}

impl From<Failed> for Error {
    fn from(failed: Failed) -> Error {
        failed.error
    }
}

impl Failed {
    /// The answer did not come in time; what became of the statement is unknown.
    pub fn late(endpoint: &str, what: &str) -> Failed {
        Failed {
            number: 0,
            error: Error::transient(
                Code::Unreachable,
                format!("{endpoint}: timed out waiting for the server ({what})"),
            ),
        }
    }
}

/// Classifies a driver's error about `endpoint` in its `role`.
pub fn classify(error: &Driver, endpoint: &str, role: Role) -> Failed {
    let (number, class, code, words) = match error {
        Driver::Server(server) => {
            let (class, code) = of_number(server.code, &server.message, role);
            let words = format!("{} ({})", server.message, server.code);
            (server.code, class, code, words)
        }
        Driver::Io(IoError::Io(io)) => {
            if let Some(error) = tls::refusal(io, endpoint) {
                return Failed { number: 0, error };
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
            let (class, code) = of_driver(driver, role);
            (0, class, code, driver.to_string())
        }
        // Their texts may quote what they were given, and that may hold the password.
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
    if number == NEEDS_SOCKET {
        let fix = "if the account uses socket authentication, as root does on Debian and Ubuntu, \
             run the command as that operating system user with \
             ?socket=/run/mysqld/mysqld.sock in the URL; otherwise check the password";
        failure.fixes.push(fix.to_owned());
    }
    Failed {
        number,
        error: Error { class, failure },
    }
}

/// Whether the server rejected a row because its key already exists.
pub fn is_duplicate_key(error: &Error) -> bool {
    error.has_server_code(&ServerCode::Number(DUPLICATE_KEY.into()))
}

fn of_driver(driver: &DriverError, role: Role) -> (ErrorClass, Code) {
    match driver {
        DriverError::UnknownAuthPlugin { .. }
        | DriverError::MysqlOldPasswordDisabled
        | DriverError::CleartextPluginDisabled => (ErrorClass::Permanent, Code::AccessDenied),
        DriverError::PacketTooLarge => (ErrorClass::Permanent, failed(role)),
        _ => (ErrorClass::Transient, Code::Unreachable),
    }
}

/// The code of a failure that is nobody's in particular.
pub fn failed(role: Role) -> Code {
    match role {
        Role::Source => Code::SourceFailed,
        Role::Target => Code::TargetRejected,
    }
}

fn of_number(number: u16, message: &str, role: Role) -> (ErrorClass, Code) {
    use ErrorClass::{Permanent, Transient};
    // What a target refuses for a moment, as while it is backed up, fails over or is cleared up, is
    // tried again: patience ends, not the first refusal.
    if role == Role::Target && says_full(message) {
        return (Transient, Code::TargetFull);
    }
    match number {
        1045 | 1698 | 1820 | 1862 | 3118 | 3955 | 4151 => (Permanent, Code::AccessDenied),
        1044 | 1142 | 1143 | 1227 | 1370 | 1401 | 1419 | 3988 => (Permanent, Code::Privileges),
        1049 => (Permanent, Code::NoSuchDatabase),
        // Too many connections, shutdown, network, killed, idle too long, not in its cluster yet.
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
        // Lock waits, deadlocks, interrupted, killed query, statement time, too many transactions,
        // memory, a row that changed meanwhile, a branch or a commit the server rolled back.
        1205 | 1213 | 1317 | 1637 | 1969 | 3024 | 3058 | 3572 | 1206 | 1689 | 1037 | 1038
        | 1041 | 1020 | XA_RBROLLBACK | 1613 | 1614 | 1180 | 3101 => (Transient, failed(role)),
        // LOCAL INFILE was forbidden meanwhile: a new session loads by INSERT.
        1148 | 3948 | 4166 if role == Role::Target => (Transient, failed(role)),
        // Other options than read_only prevent statements too.
        1290 if !message.contains("read-only") && !message.contains("read_only") => {
            (Permanent, failed(role))
        }
        1290 | 1792 | 1836 | 1874 if role == Role::Target => (Transient, Code::TargetReadOnly),
        1021 | 1114 | 3675 if role == Role::Target => (Transient, Code::TargetFull),
        1021 => (Transient, failed(role)),
        // A value that does not fit: where it is only a warning, the writer makes it this error.
        1048 | 1264 | 1265 | 1292 | 1300 | 1366 | 1406 | 1411 | 1416 | 1690 | 3140 | 6136
        | 6138
            if role == Role::Target =>
        {
            (Permanent, Code::ValueChanged)
        }
        // A definition changed under a running statement, or while it was shown: as when another job ends.
        1412 | 1684 => (Transient, failed(role)),
        _ => (Permanent, failed(role)),
    }
}

/// ENOSPC inside another error's text: of the storage engine, of a write, of a commit.
fn says_full(message: &str) -> bool {
    let full = ["No space left", "error 28 ", "errno: 28 ", "Errcode: 28 "];
    full.iter().any(|words| message.contains(words))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_get_the_class_that_decides_about_a_retry() {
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
            assert_eq!(of_number(number, "", role), expected, "{number}");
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
            assert_eq!(of_number(number, words, Role::Target).1, code, "{words}");
        }
    }
}
