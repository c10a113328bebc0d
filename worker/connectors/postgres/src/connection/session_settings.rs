//! The settings that every session applies, so that no server, database or role default changes the
//! meaning of a statement or the format of a value.

use common::base::limits;
use connector_base::Role;

use super::copy_format::column_codec::VALUE_FORMAT_SETTINGS;

/// The purpose of a session, which determines its settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PgPurpose {
    /// Read-only access to rows, catalogs and WAL positions.
    Read,
    /// Loading rows, updating the fence and ledger, and ending prepared transactions.
    Load,
    /// Running DDL. Unqualified names resolve to the default schema.
    Ddl,
}

/// Statement that restores the user's `search_path` if an index calls an SQL function. The
/// planner parses that function's body even to read the table, and the body may use unqualified
/// names. The statement takes milliseconds to plan, so driver sessions run it only if
/// [`HAS_SQL_FUNCTIONS`] is true.
pub(crate) const RESTORE_SEARCH_PATH: &str = "SELECT pg_catalog.set_config('search_path', 'pg_catalog, ' || reset_val, \
    false) FROM pg_catalog.pg_settings WHERE name = 'search_path' AND reset_val <> '' AND EXISTS \
    (SELECT FROM pg_catalog.pg_depend d JOIN pg_catalog.pg_proc p ON p.oid = d.refobjid AND \
    p.prolang = 14 JOIN pg_catalog.pg_index i \
    ON i.indexrelid = d.objid WHERE d.classid = 'pg_catalog.pg_class'::regclass AND d.refclassid = \
    'pg_catalog.pg_proc'::regclass AND p.oid >= 16384 AND p.proconfig IS NULL)";

/// SQL expression that tests for user-defined functions in the SQL language, whose OID is always
/// 14.
pub(crate) const HAS_SQL_FUNCTIONS: &str = "EXISTS (SELECT FROM pg_catalog.pg_proc WHERE prolang = 14 AND oid >= \
    16384 AND proconfig IS NULL)::text";

/// SQL expression that tests whether a Sterna cutover has made the database read-only. It also holds
/// while the block is being removed, because a session keeps the default with which it started.
pub(crate) const IS_CUTOVER_READ_ONLY: &str = "EXISTS (SELECT FROM pg_catalog.pg_proc WHERE \
    proname LIKE 'sterna!_gate!_%' ESCAPE '!' AND prosrc ~ '^-- (read-only|writable)')";

/// Returns the statement that makes the session writable if a Sterna cutover made the database
/// read-only. A read-only default set by an administrator is respected.
pub(crate) fn bypass_cutover_read_only() -> String {
    format!(
        "SELECT pg_catalog.set_config('default_transaction_read_only', 'off', false) WHERE \
         current_setting('default_transaction_read_only') = 'on' AND {IS_CUTOVER_READ_ONLY}"
    )
}

/// Returns the statements that fix every setting that could change the meaning of a statement.
pub(crate) fn session_settings(purpose: PgPurpose, role: Role) -> String {
    let (lock_wait_ms, read_only) = match (purpose, role) {
        (PgPurpose::Read, _) => (limits::STATEMENT_DEADLINE_MS, "on"),
        // Sterna must be able to remove its objects from a source that was made permanently
        // read-only.
        (_, Role::Source) => (limits::LOCK_WAIT_MS, "off"),
        // A temporarily read-only target is not written to.
        (_, Role::Target) => (limits::LOCK_WAIT_MS, "DEFAULT"),
    };
    // Sterna's own writes bypass the write-blocking triggers.
    let pass = match purpose {
        PgPurpose::Read => "",
        PgPurpose::Load | PgPurpose::Ddl => "; SET sterna.pass = 'on'",
    };
    // Timeouts are enforced by the client, because `statement_timeout` would include the time that
    // a COPY waits for the worker. These statements form one transaction, which a standby would
    // reject if the default isolation level is serializable.
    format!(
        "SET statement_timeout = 0; SET TRANSACTION ISOLATION LEVEL READ COMMITTED; \
         {VALUE_FORMAT_SETTINGS}; \
         SET lock_timeout = {lock_wait_ms}; SET idle_in_transaction_session_timeout = 0; \
         SET default_transaction_isolation = 'read committed'; \
         SET default_transaction_read_only = {read_only}; \
         SET default_transaction_deferrable = off; SET exit_on_error = off; \
         SET enable_tidscan = on; \
         SET transform_null_equals = off; SET gin_fuzzy_search_limit = 0; \
         SET constraint_exclusion = partition; SET backslash_quote = safe_encoding{pass}; \
         {SERVER_SPECIFIC_SETTINGS}"
    )
}

/// The settings that depend on the server's version, encoding and configuration. SQL_ASCII text is
/// transferred without conversion, and an acknowledged commit must survive a crash.
pub(crate) const SERVER_SPECIFIC_SETTINGS: &str = "SELECT count(set_config(name, value, false)) FROM (VALUES \
    ('idle_session_timeout', '0', current_setting('idle_session_timeout', true) IS NOT NULL), \
    ('jit', 'off', current_setting('jit', true) IS NOT NULL), \
     ('transaction_timeout', '0', current_setting('transaction_timeout', true) IS NOT NULL), \
    ('client_encoding', 'SQL_ASCII', current_setting('server_encoding') = 'SQL_ASCII'), \
    ('synchronous_commit', 'on', current_setting('synchronous_commit') = 'off')) \
    AS setting (name, value, applies) WHERE applies";

/// The parts of DISCARD ALL that undo a previous user's changes. Unlike DISCARD ALL, they can be
/// sent together with other statements.
pub(crate) const RESET_SESSION: &str = "CLOSE ALL; SET SESSION AUTHORIZATION DEFAULT; DEALLOCATE ALL; DISCARD TEMP; DISCARD SEQUENCES; RESET ALL";
