//! What every session sets, so that no default of a server, database or user changes what a statement
//! means or how a value is printed.

use common::limits;

use super::types::VALUES_PINNED;
use crate::connector::Role;

/// What a session is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
    /// Reading rows, the catalogue, the log position. Can't write.
    Read,
    /// Loading rows, fence, ledger, prepared transactions.
    Load,
    /// DDL. Unqualified names are those of the default schema.
    Define,
}

/// The user's own search path, for a database with an index on a function in SQL: even to read its
/// table the server looks at the function's body, and that may name others without their schemas.
/// Costs a new session much: only where there are such functions ([`SQL_FUNCTIONS`]).
pub const OWN_PATH: &str = "SELECT pg_catalog.set_config('search_path', 'pg_catalog, ' || reset_val, \
    false) FROM pg_catalog.pg_settings WHERE name = 'search_path' AND reset_val <> '' AND EXISTS \
    (SELECT FROM pg_catalog.pg_depend d JOIN pg_catalog.pg_proc p ON p.oid = d.refobjid JOIN \
    pg_catalog.pg_language l ON l.oid = p.prolang AND l.lanname = 'sql' JOIN pg_catalog.pg_index i \
    ON i.indexrelid = d.objid WHERE d.classid = 'pg_catalog.pg_class'::regclass AND d.refclassid = \
    'pg_catalog.pg_proc'::regclass AND p.oid >= 16384 AND p.proconfig IS NULL)";

/// Whether there are functions of the user's own in SQL (language 14 in every database).
pub const SQL_FUNCTIONS: &str = "EXISTS (SELECT FROM pg_catalog.pg_proc WHERE prolang = 14 AND oid >= \
    16384 AND proconfig IS NULL)::text";

/// A database that is read-only because a cutover has closed it to others takes what we write. Where somebody
/// else made it so it stays that for us too.
pub const PASS: &str = "SELECT pg_catalog.set_config('default_transaction_read_only', 'off', false) WHERE \
    current_setting('default_transaction_read_only') = 'on' AND EXISTS (SELECT FROM pg_catalog.pg_proc WHERE \
    proname LIKE 'sterna\\_gate\\_%' AND prosrc LIKE '-- read-only%')";

/// The statements that pin every setting which could change what another statement means.
pub fn pinned(purpose: Duty, role: Role) -> String {
    let (lock_wait_ms, read_only) = match (purpose, role) {
        (Duty::Read, _) => (limits::STATEMENT_DEADLINE_MS, "on"),
        // A source that was made read-only for good still gets rid of what we made there.
        (_, Role::Source) => (limits::LOCK_WAIT_MS, "off"),
        // A target that is read-only for a while isn't written to.
        (_, Role::Target) => (limits::LOCK_WAIT_MS, "DEFAULT"),
    };
    // What is written by us passes the guards that stop others.
    let pass = match purpose {
        Duty::Read => "",
        Duty::Load | Duty::Define => "; SET sterna.pass = 'on'",
    };
    // Deadlines are this side's: a statement_timeout would count the time a COPY waits for us.
    format!(
        "{VALUES_PINNED}; SET statement_timeout = 0; \
         SET lock_timeout = {lock_wait_ms}; SET idle_in_transaction_session_timeout = 0; \
         SET default_transaction_isolation = 'read committed'; \
         SET default_transaction_read_only = {read_only}; \
         SET default_transaction_deferrable = off; SET jit = off; SET exit_on_error = off; \
         SET transform_null_equals = off; SET gin_fuzzy_search_limit = 0; \
         SET constraint_exclusion = partition; SET backslash_quote = safe_encoding{pass}"
    )
}

/// As [`pinned`], what depends on the server.
pub fn pinned_of(version_num: u32, encoding: &str) -> Vec<&'static str> {
    let mut more = Vec::new();
    if version_num >= 140_000 {
        more.push("SET idle_session_timeout = 0");
    }
    if version_num >= 170_000 {
        more.push("SET transaction_timeout = 0");
    }
    // Bytes of no declared encoding travel as they are.
    if encoding == "SQL_ASCII" {
        more.push("SET client_encoding = 'SQL_ASCII'");
    }
    // A commit that was answered must be there after a crash.
    more.push(
        "SELECT set_config('synchronous_commit', 'on', false) \
         WHERE current_setting('synchronous_commit') = 'off'",
    );
    more
}
