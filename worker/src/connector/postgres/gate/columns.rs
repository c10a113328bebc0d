//! Lists the current table and column names, so that a cutover can detect late schema changes.

use common::schema::TableRef;

use super::super::inspect_sql::{SCHEMAS, own};
use super::super::session::{Host, Session};
use crate::connector::Result;

/// Returns the column names of all user tables. Table partitions are omitted, because they have
/// their parent's columns and their rows appear in the WAL. Implements `Guardable::columns`.
pub async fn read(session: &mut Session, host: &Host) -> Result<Vec<(TableRef, String)>> {
    let sql = format!(
        "SELECT n.nspname::text, c.relname::text, a.attname::text FROM pg_catalog.pg_class c JOIN \
         pg_catalog.pg_namespace n ON n.oid = c.relnamespace JOIN pg_catalog.pg_attribute a ON a.attrelid = \
         c.oid AND a.attnum > 0 AND NOT a.attisdropped WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition \
         AND {SCHEMAS} AND {}",
        own("pg_class", "c.oid")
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
