//! Finds sequences that the job's user cannot read. In a shared database, most of them belong to
//! other applications and are ignored. An unreadable sequence that the job needs is an error,
//! because the target would generate duplicate keys.

use std::collections::BTreeSet;

use common::base::error_code::Code;
use common::schema::Engine;
use common::spec::job::JobSpec;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Error, Result};
use serde::Deserialize;

use super::table_queries::{USER_SCHEMAS, not_in_extension, query_as};
use crate::connection::quote::ident;
use crate::connection::session::PgSession;

/// SQL condition that holds if the current role can read the sequence `pg_class c`.
pub(crate) const IS_READABLE: &str = "(has_table_privilege(c.oid, 'SELECT') AND has_schema_privilege(c.relnamespace, 'USAGE') \
     AND NOT (c.relpersistence = 'u' AND pg_is_in_recovery()))";

/// A sequence whose value the current role cannot read.
#[derive(Debug, Deserialize)]
pub(crate) struct UnreadableSequence {
    pub oid: u32,
    /// The sequence name, quoted for SQL.
    pub name: String,
    /// True for an unlogged sequence on a standby, which no privilege makes readable.
    pub is_absent: bool,
    schema: String,
    schema_is_open: bool,
    user: String,
    /// OID of the table whose column owns the sequence.
    owner: Option<u32>,
    /// OIDs of the tables with a column default that uses the sequence.
    askers: Vec<u32>,
    /// For an unowned sequence, the OIDs of all tables in its schema.
    neighbours: Vec<u32>,
}

impl UnreadableSequence {
    /// Returns whether a job for `tables` needs this sequence's value. Only a job within PostgreSQL
    /// migrates standalone sequences. One that only compares or extends some tables needs just those
    /// that their defaults use.
    pub(crate) fn is_needed(&self, tables: &BTreeSet<u32>, spec: &JobSpec) -> bool {
        let same_engine = spec.target.engine() == Some(Engine::Postgres);
        let is_whole = spec.include.is_empty() || (spec.moves_rows() && !spec.shares_tables());
        let neighbours = self.neighbours.iter().filter(|_| same_engine && is_whole);
        let mut related = self.owner.iter().chain(&self.askers).chain(neighbours);
        related.any(|table| tables.contains(table))
    }
}

pub(crate) async fn find_unreadable(session: &mut PgSession) -> Result<Vec<UnreadableSequence>> {
    query_as(session, &unreadable_query()).await
}

pub(super) fn unreadable_query() -> String {
    format!(
        "SELECT c.oid::int8 AS oid, c.oid::regclass::text AS name, n.nspname AS schema, \
         c.relpersistence = 'u' AND pg_is_in_recovery() AS is_absent, \
         has_schema_privilege(n.oid, 'USAGE') AS schema_is_open, current_user AS user, d.refobjid::int8 AS owner, \
         ARRAY(SELECT a.adrelid::int8 FROM pg_depend u JOIN pg_attrdef a ON a.oid = u.objid WHERE u.classid = \
         'pg_attrdef'::regclass AND u.refclassid = 'pg_class'::regclass AND u.refobjid = c.oid) AS askers, \
         ARRAY(SELECT t.oid::int8 FROM pg_class t WHERE d.refobjid IS NULL AND t.relnamespace = n.oid AND \
         t.relkind IN ('r', 'p')) AS neighbours FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
         LEFT JOIN pg_depend d ON d.classid = 'pg_class'::regclass AND d.objid = c.oid AND \
         d.refclassid = 'pg_class'::regclass AND d.refobjsubid > 0 AND d.deptype IN ('a', 'i') \
         WHERE c.relkind = 'S' AND {USER_SCHEMAS} AND {} AND NOT {IS_READABLE} ORDER BY c.oid",
        not_in_extension("pg_class", "c.oid")
    )
}

/// Fails with [`Code::Privileges`] and the required GRANT statements unless `needed` is empty.
pub(crate) fn require_readable(needed: &[UnreadableSequence]) -> Result<()> {
    let Some(first) = needed.first() else {
        return Ok(());
    };
    let user = ident(&first.user);
    let names: Vec<String> = needed
        .iter()
        .map(|sequence| sequence.name.clone())
        .collect();
    let what = format!(
        "role {user} cannot read sequence {}, so its next value cannot be set on the target",
        format_name_list(&names)
    );
    let mut error = Error::permanent(Code::Privileges, what);
    let closed = needed.iter().filter(|sequence| !sequence.schema_is_open);
    let closed: BTreeSet<String> = closed.map(|sequence| ident(&sequence.schema)).collect();
    let open = |schema| format!("GRANT USAGE ON SCHEMA {schema} TO {user}");
    error.failure.fixes.extend(closed.iter().map(open));
    let grant = format!("GRANT SELECT ON SEQUENCE {} TO {user}", names.join(", "));
    error.failure.fixes.push(grant);
    Err(error)
}
