//! Lists the configuration tables and sequences of extensions, whose contents `pg_dump` includes.

use connector_base::Result;
use connector_base::api::extension_data::OBJECT_KIND;
use serde::Deserialize;

use super::table_queries::query_as;
use crate::connection::session::PgSession;

/// TimescaleDB's tables are its catalog, which creating the hypertables fills.
const FROM: &str = "FROM pg_extension x CROSS JOIN LATERAL unnest(x.extconfig, x.extcondition) AS \
    k(id, condition) JOIN pg_class c ON c.oid = k.id AND c.relkind IN ('r', 'S') JOIN pg_namespace n ON \
    n.oid = c.relnamespace WHERE x.extname <> 'timescaledb'";
const NAME: &str = "CASE WHEN count(*) OVER (PARTITION BY x.oid, c.relname) > 1 THEN n.nspname || '.' \
    ELSE '' END || c.relname || ' of ' || x.extname";

/// A configuration table or sequence in one database.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct ConfigTable {
    pub name: String,
    pub extension: String,
    /// The qualified name, quoted for SQL.
    pub relation: String,
    /// The WHERE clause that selects the user's rows, or nothing.
    pub condition: String,
    pub is_sequence: bool,
    pub is_readable: bool,
    /// The columns that are not generated.
    pub columns: Vec<String>,
    pub key: Vec<String>,
}

/// Returns the schema object query for the tables.
pub(crate) fn objects_query() -> String {
    format!(
        "SELECT '{OBJECT_KIND}'::text AS kind, {NAME} AS name, ARRAY[format('/* rows of %s */', \
         translate({NAME}, '*', '_'))] AS statements, '{{}}'::text[] AS undo {FROM} ORDER BY 2"
    )
}

/// Returns false if [`read`] would find nothing, at a fraction of its planning time.
pub(crate) async fn may_exist(session: &mut PgSession) -> Result<bool> {
    let sql = "SELECT 1::text FROM pg_catalog.pg_extension WHERE extconfig IS NOT NULL";
    Ok(session.scalar(sql).await?.is_some())
}

/// Reads the tables, each after those that it references.
pub(crate) async fn read(session: &mut PgSession) -> Result<Vec<ConfigTable>> {
    let sql = format!(
        "SELECT {NAME} AS name, x.extname AS extension, format('%I.%I', n.nspname, c.relname) AS relation, \
         k.condition, c.relkind = 'S' AS is_sequence, has_schema_privilege(n.oid, 'USAGE') AND \
         has_table_privilege(c.oid, 'SELECT') AND NOT row_security_active(c.oid) AS is_readable, \
         ARRAY(SELECT a.attname FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT \
         a.attisdropped AND a.attgenerated = '' AND (c.relkind = 'r' OR \
         a.attname IN ('last_value', 'is_called')) ORDER BY a.attnum) AS columns, \
         ARRAY(SELECT a.attname FROM pg_constraint p JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = \
         ANY (p.conkey) WHERE p.conrelid = c.oid AND p.contype = 'p' ORDER BY a.attname) AS key {FROM} \
         ORDER BY (WITH RECURSIVE above(id) AS (SELECT c.oid UNION SELECT f.confrelid FROM above JOIN \
         pg_constraint f ON f.conrelid = above.id AND f.contype = 'f') SELECT count(*) FROM above), c.oid"
    );
    query_as(session, &sql).await
}
