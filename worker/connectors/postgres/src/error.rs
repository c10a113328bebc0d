//! Maps PostgreSQL errors to a retry class and a Sterna error code, by SQLSTATE. The server's
//! message is kept, with the CONTEXT line in which COPY names the table and column. Messages can
//! contain names and values, but never a password.

use common::base::error_code::{Code, ErrorClass, Failure, ServerCode};
use common::base::remedy::{Action, Remedy, StepKind};
use connector_base::shared::tls;
use connector_base::{Error, Role};
use pgwire_replication::protocol::messages::ErrorFields;
use sqlx::Error as Driver;
use sqlx::postgres::PgDatabaseError;

use crate::connection::quote::{ident, quote_literal};

pub(crate) const LOCK_NOT_AVAILABLE: &str = "55P03";
pub(crate) const TOO_MANY_CONNECTIONS: &str = "53300";
/// Also reported by PREPARE TRANSACTION when `max_prepared_transactions` is reached.
pub(crate) const OUT_OF_MEMORY: &str = "53200";
pub(crate) const UNIQUE_VIOLATION: &str = "23505";
pub(crate) const CHECK_VIOLATION: &str = "23514";
const EXCLUSION_VIOLATION: &str = "23P01";
pub(crate) const FOREIGN_KEY_VIOLATION: &str = "23503";
pub(crate) const INSUFFICIENT_PRIVILEGE: &str = "42501";
pub(crate) const UNDEFINED_TABLE: &str = "42P01";
/// SQLSTATEs of a foreign key whose referenced table, column or unique key is missing, or whose
/// column types do not match.
pub(crate) const INVALID_REFERENCE_SQLSTATES: [&str; 4] =
    [UNDEFINED_TABLE, "42703", "42830", "42804"];
/// SQLSTATE that COMMIT PREPARED returns if the transaction does not exist.
pub(crate) const UNDEFINED_OBJECT: &str = "42704";
/// SQLSTATE that COMMIT PREPARED returns while another session is finishing the transaction.
pub(crate) const NOT_IN_PREREQUISITE_STATE: &str = "55000";
/// Maximum number of characters kept from each field of a server error, which can quote arbitrarily
/// long values.
const MESSAGE_CHARS_MAX: usize = 400;

const VIOLATING_ROW_REMEDY: &str = "correct the row on the source; or drop the constraint on the \
    target, resume the job, and add the constraint again as NOT VALID";

/// The cause of an aborted COPY FROM STDIN.
pub(crate) enum CopyInError {
    Driver(sqlx::Error),
    /// A value could not be encoded.
    Encoding(Error),
}

/// A failed statement: the classified error and the SQLSTATE, which is empty if the server did not
/// respond.
#[derive(Clone, Debug)]
pub struct PgError {
    pub sqlstate: String,
    pub error: Error,
}

impl From<PgError> for Error {
    fn from(failed: PgError) -> Error {
        failed.error
    }
}

impl PgError {
    /// Returns a timeout error. The outcome of the statement is unknown.
    pub(crate) fn timed_out(endpoint: &str, what: &str) -> PgError {
        PgError::unreachable(format!(
            "{endpoint}: timed out waiting for a response to {what}"
        ))
    }

    /// Returns whether the connection is unusable, because the server closed it or did not respond.
    pub fn is_fatal(&self) -> bool {
        self.sqlstate.is_empty() || self.error.failure.code == Code::Unreachable
    }

    /// Returns whether a function failed on an unqualified name that `search_path` does not
    /// resolve.
    pub(crate) fn is_search_path_error(&self) -> bool {
        let remedies = self.error.failure.remedies();
        remedies
            .iter()
            .any(|remedy| remedy.kind() == StepKind::SetSearchPath)
    }

    /// Prefixes the error message with `subject`.
    pub fn context(mut self, subject: &str) -> PgError {
        let what = &mut self.error.failure.what;
        *what = format!("{subject}: {what}");
        self
    }

    /// Returns a transient error for a connection that can no longer be used.
    pub fn unreachable(what: String) -> PgError {
        PgError {
            sqlstate: String::new(),
            error: Error::transient(Code::Unreachable, what),
        }
    }
}

/// Classifies a driver error from `endpoint`, which is the source or target according to `role`.
pub(crate) fn classify(error: &Driver, endpoint: &str, role: Role) -> PgError {
    let (sqlstate, class, code, message) = match error {
        Driver::Database(database) => {
            match database.try_downcast_ref::<PgDatabaseError>() {
                Some(server) => {
                    let fields = ServerErrorFields {
                        sqlstate: server.code(),
                        message: server.message(),
                        detail: server.detail(),
                        context: server.r#where(),
                        table: server.table(),
                        column: server.column(),
                    };
                    return fields.classify(endpoint, role);
                }
                // Not expected: sqlx has no other database error type for PostgreSQL.
                None => {
                    let message = database.message().to_owned();
                    (
                        String::new(),
                        ErrorClass::Permanent,
                        generic_code(role),
                        message,
                    )
                }
            }
        }
        // The driver's message is omitted, because it may quote credentials.
        Driver::Configuration(_) => {
            let message = "invalid connection settings".to_owned();
            (String::new(), ErrorClass::Permanent, Code::Usage, message)
        }
        Driver::Io(io) => {
            if let Some(error) = tls::extract_tls_failure(io, endpoint) {
                let sqlstate = String::new();
                return PgError { sqlstate, error };
            }
            let class = ErrorClass::Transient;
            (String::new(), class, Code::Unreachable, io.to_string())
        }
        other => {
            let class = ErrorClass::Transient;
            (String::new(), class, Code::Unreachable, other.to_string())
        }
    };
    PgError {
        sqlstate,
        error: Error {
            class,
            failure: Failure::new(code, format!("{endpoint}: {message}")),
        },
    }
}

/// Whether the server rejected a row because its key already exists.
pub(crate) fn is_duplicate_key(error: &Error) -> bool {
    error.has_server_code(&ServerCode::SqlState(UNIQUE_VIOLATION.to_owned()))
}

pub(crate) fn is_exclusion_violation(error: &Error) -> bool {
    error.has_server_code(&ServerCode::SqlState(EXCLUSION_VIOLATION.to_owned()))
}

/// Whether a system function or view is revoked, missing or unsupported. Amazon Aurora rejects some
/// WAL functions always (0A000), and others unless `wal_level` is `logical` (55000).
pub(crate) fn is_unavailable(error: &Error) -> bool {
    [
        INSUFFICIENT_PRIVILEGE,
        UNDEFINED_TABLE,
        "42883",
        "0A000",
        NOT_IN_PREREQUISITE_STATE,
    ]
    .into_iter()
    .any(|sqlstate| error.has_server_code(&ServerCode::SqlState(sqlstate.to_owned())))
}

/// Makes an undefined relation or schema a transient error. This suits a query that names what the
/// catalog has just listed, because the next attempt no longer lists what DDL has dropped or renamed.
pub(crate) fn retry_if_dropped(mut error: Error) -> Error {
    const UNDEFINED_SCHEMA: &str = "3F000";
    let is_code = |code: &str| error.has_server_code(&ServerCode::SqlState(code.to_owned()));
    if is_code(UNDEFINED_TABLE) || is_code(UNDEFINED_SCHEMA) {
        error.class = ErrorClass::Transient;
    }
    error
}

/// Classifies the body of an ErrorResponse message.
pub(crate) fn classify_response(body: &[u8], endpoint: &str, role: Role) -> PgError {
    let fields = ErrorFields::parse(body);
    let server_error = ServerErrorFields {
        sqlstate: fields.code.as_deref().unwrap_or_default(),
        message: fields.message.as_deref().unwrap_or_default(),
        detail: fields.detail.as_deref(),
        context: fields.where_.as_deref(),
        table: fields.table.as_deref(),
        column: fields.column.as_deref(),
    };
    server_error.classify(endpoint, role)
}

/// The fields of an error reported by the server.
pub(crate) struct ServerErrorFields<'a> {
    pub sqlstate: &'a str,
    pub message: &'a str,
    pub detail: Option<&'a str>,
    pub context: Option<&'a str>,
    pub table: Option<&'a str>,
    pub column: Option<&'a str>,
}

impl ServerErrorFields<'_> {
    /// Classifies this server error for `endpoint` in its `role`, and adds any specific remedies.
    pub(crate) fn classify(&self, endpoint: &str, role: Role) -> PgError {
        let words = self.describe();
        let (class, code, words) = if self.is_row_too_large() {
            let words = format!(
                "a row exceeds PostgreSQL's message size limit of 1 GiB in text form (bytea \
                 values take two characters per byte): {words}"
            );
            (ErrorClass::Permanent, generic_code(role), words)
        } else {
            let (class, code) = classify_sqlstate(self.sqlstate, self.message, role);
            (class, code, words)
        };
        let mut failure = Failure::new(code, format!("{endpoint}: {words}"))
            .caused_by(ServerCode::SqlState(self.sqlstate.to_owned()), words);
        if role == Role::Target {
            failure.add_remedies(self.enum_value_remedy());
            failure.add_remedies(
                self.search_path_remedy()
                    .map(|step| Remedy::new(StepKind::SetSearchPath, step)),
            );
            if self.sqlstate == CHECK_VIOLATION && !self.message.contains("partition") {
                failure.fixes.push(VIOLATING_ROW_REMEDY.to_owned());
            }
        }
        failure
            .fixes
            .extend(self.authentication_remedy().map(str::to_owned));
        PgError {
            sqlstate: self.sqlstate.to_owned(),
            error: Error { class, failure },
        }
    }

    /// Returns the remedy for authentication failures that a different password would not fix.
    fn authentication_remedy(&self) -> Option<&'static str> {
        if self.message.starts_with("Peer authentication failed") {
            Some(
                "run the command as the operating system user with the same name, or add a \
                 host to the URL to use password authentication",
            )
        } else if self.message.contains("pg_hba.conf") {
            Some(
                "add an entry for this user and client address to the server's pg_hba.conf, \
                 then run SELECT pg_reload_conf(); on a managed service, allow the address in \
                 the network settings",
            )
        } else {
            None
        }
    }

    /// Returns the remedy for a function that cannot resolve an unqualified name. Since PostgreSQL
    /// 17, `search_path` is limited to `pg_catalog` while an index or materialized view is
    /// built.
    fn search_path_remedy(&self) -> Option<String> {
        const UNDEFINED: [&str; 3] = [UNDEFINED_TABLE, UNDEFINED_OBJECT, "42883"];
        let context = self
            .context
            .filter(|_| UNDEFINED.contains(&self.sqlstate))?;
        let function = context.lines().find_map(|line| {
            if let Some(rest) = line.strip_prefix("PL/pgSQL function ") {
                return Some(rest.split_once(" line ")?.0.to_owned());
            }
            let (name, _) = line.strip_prefix("SQL function \"")?.rsplit_once('"')?;
            Some(ident(name))
        })?;
        Some(format!(
            "ALTER FUNCTION {function} SET search_path = public (list every schema that the \
             function uses); run this on the target once the function exists there, or on a \
             source database before the job starts"
        ))
    }

    /// Returns the remedy for an enum value that the target lacks because it was added on the
    /// source during CDC.
    fn enum_value_remedy(&self) -> Option<Remedy> {
        let rest = self.message.strip_prefix("invalid input value for enum ")?;
        let (name, label) = rest.split_once(": \"")?;
        let label = quote_literal(label.strip_suffix('"')?);
        let alter = format!("ALTER TYPE {name} ADD VALUE {label} on the target");
        Some(Remedy::on_target(alter).then(Action::Resume))
    }

    /// Returns whether the server reached its 1 GiB buffer limit, which it misleadingly reports as
    /// out of memory.
    fn is_row_too_large(&self) -> bool {
        let is_size_error = |text: &str| {
            text.contains("invalid memory alloc request size")
                || text.contains("Cannot enlarge string buffer")
                || text.contains("string buffer exceeds maximum")
        };
        is_size_error(self.message) || self.detail.is_some_and(is_size_error)
    }

    /// Formats the message, detail, location and SQLSTATE as one line.
    fn describe(&self) -> String {
        let mut words = truncate_message(self.message);
        if let Some(detail) = self.detail {
            words.push_str("; ");
            words.push_str(&truncate_message(detail));
        }
        let copy = |line: &&str| line.starts_with("COPY ");
        if let Some(context) = self.context.and_then(|text| text.lines().find(copy)) {
            words.push_str("; ");
            words.push_str(&truncate_message(context));
        } else if let Some(table) = self.table {
            words.push_str("; table ");
            words.push_str(table);
            if let Some(column) = self.column {
                words.push_str(", column ");
                words.push_str(column);
            }
        }
        format!("{words} ({})", self.sqlstate)
    }
}

fn truncate_message(text: &str) -> String {
    match text.char_indices().nth(MESSAGE_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Returns the error code for a source or target failure that has no more specific code.
fn generic_code(role: Role) -> Code {
    match role {
        Role::Source => Code::SourceFailed,
        Role::Target => Code::TargetRejected,
    }
}

fn classify_sqlstate(sqlstate: &str, message: &str, role: Role) -> (ErrorClass, Code) {
    use ErrorClass::{Permanent, Transient};
    let target = role == Role::Target;
    match sqlstate {
        "57P04" | "3D000" => (Permanent, Code::NoSuchDatabase),
        // Shutdown, crash, startup in progress, session or transaction timeout, or too many
        // connections.
        "57P01" | "57P02" | "57P03" | "57P05" | TOO_MANY_CONNECTIONS | "25P03" | "25P04" => {
            (Transient, Code::Unreachable)
        }
        // Rollback, serialization failure, deadlock, lock timeout, cancellation, object in use, or
        // insufficient memory or other resources.
        "40000" | "40001" | "40003" | "40P01" | "55P03" | "57014" | "55006" | "53000" | "53200"
        | "53400" => (Transient, generic_code(role)),
        // A cached plan became invalid, because a relation was replaced while the statement ran.
        "0A000" if message.contains("cached plan") => (Transient, generic_code(role)),
        // A full or read-only target may recover, for example after a cleanup or failover, so the
        // work is retried up to the retry limit.
        "53100" if target => (Transient, Code::TargetFull),
        "58030" if target && message.contains("No space left") => (Transient, Code::TargetFull),
        "53100" => (Transient, generic_code(role)),
        INSUFFICIENT_PRIVILEGE => (Permanent, Code::Privileges),
        "25006" if target => (Transient, Code::TargetReadOnly),
        // A standby rejects locks and similar operations during recovery.
        "55000" | "0A000" if target && message.contains("recovery") => {
            (Transient, Code::TargetReadOnly)
        }
        // A binary value is too short for its column's type.
        "08P01" if message.contains("insufficient data left") => (Permanent, generic_code(role)),
        // An object was dropped while the query was running.
        "XX000" if message.contains("cache lookup failed") || message.contains("with OID") => {
            (Transient, generic_code(role))
        }
        // `regclass` prints the OID of a relation that was dropped meanwhile, in place of its name.
        "42601" if !target && quotes_an_oid(message) => (Transient, generic_code(role)),
        _ if sqlstate.starts_with("08") => (Transient, Code::Unreachable),
        _ if sqlstate.starts_with("28") => (Permanent, Code::AccessDenied),
        // Data exception: the column's type cannot represent the value.
        _ if sqlstate.starts_with("22") && target => (Permanent, Code::NotRepresentable),
        _ => (Permanent, generic_code(role)),
    }
}

/// Returns whether the text that a syntax error quotes is the OID of a user's object.
fn quotes_an_oid(message: &str) -> bool {
    const FIRST_USER_OID: u32 = 16_384;
    let quoted = message
        .split('"')
        .nth(1)
        .and_then(|text| text.parse::<u32>().ok());
    quoted.is_some_and(|oid| oid >= FIRST_USER_OID)
}

/// Returns the remedy for an operation that only an object's owner may perform. Both role names
/// must be quoted. The owner may be an administrator, so the remedy states what the grant implies.
pub(crate) fn ownership_remedy(owner: &str, user: &str) -> String {
    format!(
        "GRANT {owner} TO {user}; -- grants every privilege of {owner}; if that role is a \
         superuser, transfer ownership or connect as the owner instead"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oid_of_a_dropped_relation_is_a_transient_error_on_the_source() {
        for (near, role, class) in [
            ("17045", Role::Source, ErrorClass::Transient),
            ("17045", Role::Target, ErrorClass::Permanent),
            ("7", Role::Source, ErrorClass::Permanent),
            ("FROM", Role::Source, ErrorClass::Permanent),
        ] {
            let message = format!("syntax error at or near \"{near}\"");
            assert_eq!(classify_sqlstate("42601", &message, role).0, class);
        }
    }

    #[test]
    fn enum_and_peer_errors_have_specific_remedies() {
        let fields = ServerErrorFields {
            sqlstate: "22P02",
            message: "invalid input value for enum mood: \"it's\"",
            detail: None,
            context: None,
            table: None,
            column: None,
        };
        let failure = fields.classify("target", Role::Target).error.failure;
        assert!(failure.fixes[0].starts_with("ALTER TYPE mood ADD VALUE 'it''s'"));
        let peer = ServerErrorFields {
            sqlstate: "28000",
            message: "Peer authentication failed for user \"app\"",
            ..fields
        };
        let failure = peer.classify("source", Role::Source).error.failure;
        assert!(failure.fixes[0].starts_with("run the command as the operating system user"));
    }

    #[test]
    fn sqlstates_map_to_retry_class_and_code() {
        use ErrorClass::{Permanent, Transient};
        for (sqlstate, role, expected) in [
            ("28P01", Role::Source, (Permanent, Code::AccessDenied)),
            ("42501", Role::Target, (Permanent, Code::Privileges)),
            ("3D000", Role::Target, (Permanent, Code::NoSuchDatabase)),
            ("55P03", Role::Target, (Transient, Code::TargetRejected)),
            ("40P01", Role::Source, (Transient, Code::SourceFailed)),
            ("25006", Role::Target, (Transient, Code::TargetReadOnly)),
            ("53100", Role::Target, (Transient, Code::TargetFull)),
            ("53100", Role::Source, (Transient, Code::SourceFailed)),
            ("23505", Role::Target, (Permanent, Code::TargetRejected)),
            ("22001", Role::Target, (Permanent, Code::NotRepresentable)),
            ("22P02", Role::Source, (Permanent, Code::SourceFailed)),
            ("08006", Role::Target, (Transient, Code::Unreachable)),
            ("57P01", Role::Target, (Transient, Code::Unreachable)),
            ("53300", Role::Target, (Transient, Code::Unreachable)),
            ("25P04", Role::Source, (Transient, Code::Unreachable)),
            ("57014", Role::Target, (Transient, Code::TargetRejected)),
            ("42501", Role::Source, (Permanent, Code::Privileges)),
            ("28000", Role::Target, (Permanent, Code::AccessDenied)),
        ] {
            assert_eq!(
                classify_sqlstate(sqlstate, "", role),
                expected,
                "{sqlstate}"
            );
        }
    }
}
