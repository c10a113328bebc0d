//! Finds schema changes that CDC may not have reported before a cutover: table partitions and child
//! tables that the job does not replicate, and the current table and column names.

use common::schema::TableRef;
use connector_base::api::write_block::ChildTable;
use connector_base::{Result, WriteBlockRequest};
use serde::Deserialize;

use crate::catalog::table_queries::{USER_SCHEMAS, is_chunk, not_in_extension, query_as};
use crate::connection::session::{PgEndpoint, PgSession};

#[derive(Deserialize)]
struct ChildRow {
    schema: String,
    name: String,
    is_partition: bool,
    detach_sql: String,
}

/// Returns the partitions and child tables of the job's tables that are not part of the job.
/// Implements `WriteBlocker::unlisted_children`.
pub(crate) async fn find_unlisted_children(
    host: &PgEndpoint,
    work: &WriteBlockRequest,
) -> Result<Vec<ChildTable>> {
    let sql = format!(
        "WITH listed AS MATERIALIZED (SELECT to_regclass(name)::oid AS oid FROM unnest({}) name) \
         SELECT n.nspname AS schema, c.relname AS name, c.relispartition AS is_partition, \
         format(CASE WHEN c.relispartition THEN 'ALTER TABLE %1$s DETACH PARTITION %2$s' \
         ELSE 'ALTER TABLE %2$s NO INHERIT %1$s' END, i.inhparent::regclass, c.oid::regclass) AS detach_sql \
         FROM pg_inherits i JOIN pg_class c ON c.oid = i.inhrelid JOIN pg_namespace n ON n.oid = c.relnamespace \
         WHERE c.relkind IN ('r', 'p') AND c.relpersistence <> 't' AND i.inhparent IN (TABLE listed) \
         AND NOT EXISTS (SELECT FROM listed WHERE listed.oid = c.oid) AND NOT {} ORDER BY 1, 2",
        super::table_names_array(host, &work.tables),
        is_chunk("c.oid")
    );
    let mut session = super::pooled_session(host, work).await?;
    let rows: Vec<ChildRow> = query_as(&mut session, &sql).await?;
    let child = |row: ChildRow| ChildTable {
        table: TableRef {
            schema: Some(row.schema).filter(|schema| *schema != host.schema),
            name: row.name,
        },
        is_partition: row.is_partition,
        detach_sql: row.detach_sql,
    };
    Ok(rows.into_iter().map(child).collect())
}

/// Returns the column names of all user tables. Table partitions are omitted, because they have
/// their parent's columns and their rows appear in the WAL. Implements `WriteBlocker::columns`.
pub(crate) async fn read_column_names(
    session: &mut PgSession,
    host: &PgEndpoint,
) -> Result<Vec<(TableRef, String)>> {
    let sql = format!(
        "SELECT n.nspname::text, c.relname::text, a.attname::text FROM pg_catalog.pg_class c JOIN \
         pg_catalog.pg_namespace n ON n.oid = c.relnamespace JOIN pg_catalog.pg_attribute a ON a.attrelid = \
         c.oid AND a.attnum > 0 AND NOT a.attisdropped WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition \
         AND {USER_SCHEMAS} AND {}",
        not_in_extension("pg_class", "c.oid")
    );
    let column = |row: Vec<Option<String>>| {
        let mut cells = row.into_iter().flatten();
        let schema = Some(cells.next()?).filter(|schema| *schema != host.schema);
        let name = cells.next()?;
        Some((TableRef { schema, name }, cells.next()?))
    };
    let rows = session.rows(&sql).await?;
    Ok(rows.into_iter().filter_map(column).collect())
}
