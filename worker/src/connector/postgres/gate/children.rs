//! Finds schema changes that CDC may not have reported before a cutover: table partitions and child
//! tables that the job does not replicate, and the current table and column names.

use common::schema::TableRef;
use serde::Deserialize;

use super::super::inspect_sql::ask;
use super::super::session::Host;
use crate::connector::guard::ChildTable;
use crate::connector::{GuardWork, Result};

#[derive(Deserialize)]
struct ChildRow {
    schema: String,
    name: String,
    is_partition: bool,
    detach_sql: String,
}

/// Returns the partitions and child tables of the job's tables that are not part of the job.
/// Implements `Guardable::unlisted_children`.
pub async fn unlisted(host: &Host, work: &GuardWork) -> Result<Vec<ChildTable>> {
    let sql = format!(
        "WITH listed AS MATERIALIZED (SELECT to_regclass(name)::oid AS oid FROM unnest({}) name) \
         SELECT n.nspname AS schema, c.relname AS name, c.relispartition AS is_partition, \
         format(CASE WHEN c.relispartition THEN 'ALTER TABLE %1$s DETACH PARTITION %2$s' \
         ELSE 'ALTER TABLE %2$s NO INHERIT %1$s' END, i.inhparent::regclass, c.oid::regclass) AS detach_sql \
         FROM pg_inherits i JOIN pg_class c ON c.oid = i.inhrelid JOIN pg_namespace n ON n.oid = c.relnamespace \
         WHERE c.relkind IN ('r', 'p') AND c.relpersistence <> 't' AND i.inhparent IN (TABLE listed) \
         AND NOT EXISTS (SELECT FROM listed WHERE listed.oid = c.oid) ORDER BY 1, 2",
        super::names(host, &work.tables)
    );
    let mut session = super::open(host, work).await?;
    let rows: Vec<ChildRow> = ask(&mut session, &sql).await?;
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
