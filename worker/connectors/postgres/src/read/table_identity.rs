//! Relates the names in a snapshot to the current ones. Queries on the catalog's tables see the
//! snapshot, whereas the parser, `regclass` and `pg_identify_object_as_address` see the present.

use common::schema::RangeKind;
use common::schema::{Column, TableSchema};
use connector_base::{ReadRequest, Result};

use crate::connection::quote::{ident, qualified, quote_literal};
use crate::connection::session::{PgEndpoint, PgSession};

/// The current schema, table name and column name of the `pg_attribute` row `a`.
const CURRENT_NAMES: &str = "(pg_catalog.pg_identify_object_as_address(\
    'pg_catalog.pg_class'::regclass, a.attrelid, a.attnum)).object_names";

pub(crate) fn qualified_name(host: &PgEndpoint, table: &TableSchema) -> String {
    qualified(host.schema_of(table.schema.as_deref()), &table.name)
}

/// Returns a subquery for the OID that the table's name has in the snapshot.
pub(crate) fn snapshot_oid(host: &PgEndpoint, table: &TableSchema) -> String {
    format!(
        "(SELECT r.oid FROM pg_catalog.pg_class r JOIN pg_catalog.pg_namespace n ON n.oid = \
         r.relnamespace WHERE n.nspname = {} AND r.relname = {})",
        quote_literal(host.schema_of(table.schema.as_deref())),
        quote_literal(&table.name)
    )
}

/// Returns the condition that each copied column of `current` is the snapshot's column at the same
/// position of `planned`. It raises an error if a column does not exist.
pub(crate) fn same_columns_condition(
    host: &PgEndpoint,
    planned: &TableSchema,
    current: &TableSchema,
) -> String {
    let list = |table: &TableSchema, quote: fn(&str) -> String| {
        Vec::from_iter(table.copied_columns().map(|column| quote(&column.name))).join(", ")
    };
    let name = qualified_name(host, current);
    format!(
        "NOT EXISTS (SELECT {} FROM ONLY {name} LIMIT 0) AND (SELECT coalesce(bool_and(coalesce(\
         ({CURRENT_NAMES})[3] = p.present, false)), true) FROM unnest(ARRAY[{}]::name[], ARRAY[{}]::text[]) \
         p(planned, present) LEFT JOIN pg_catalog.pg_attribute a ON a.attrelid = {}::regclass AND a.attname = p.planned)",
        list(current, ident),
        list(planned, quote_literal),
        list(current, quote_literal),
        quote_literal(&name)
    )
}

/// Returns the request with the current names of the snapshot's table and columns. Returns `None` if
/// nothing was renamed, a column was dropped, or a condition may contain the old names.
pub(crate) async fn with_current_names(
    session: &mut PgSession,
    host: &PgEndpoint,
    request: &ReadRequest,
) -> Result<Option<ReadRequest>> {
    let has_condition = request.condition.is_some()
        || request.key.kind != RangeKind::Values
        || request
            .key
            .columns
            .iter()
            .any(|name| name != "ctid" && request.table.column(name).is_none());
    // The privilege is NULL for a dropped table or column.
    let query = format!(
        "SELECT attname::text, names[1], names[2], names[3] FROM (SELECT a.attname, {CURRENT_NAMES} AS names FROM \
         pg_catalog.pg_attribute a WHERE a.attrelid = {} AND a.attnum > 0 AND \
         pg_catalog.has_column_privilege(a.attrelid, a.attnum, 'SELECT')) found",
        snapshot_oid(host, &request.table)
    );
    let rows = session.rows(&query).await?;
    let rename = |name: &String| rows.iter().find(|row| row[0].as_ref() == Some(name))?[3].clone();
    let column = |column: &Column| {
        Some(Column {
            name: rename(&column.name)?,
            ..column.clone()
        })
    };
    let columns: Option<Vec<Column>> = request.table.copied_columns().map(column).collect();
    let (Some(columns), Some(first), false) = (columns, rows.first(), has_condition) else {
        return Ok(None);
    };
    let mut renamed = request.clone();
    renamed.table.columns = columns;
    renamed.table.schema.clone_from(&first[1]);
    renamed.table.name = first[2].clone().unwrap_or_default();
    for name in &mut renamed.key.columns {
        *name = rename(name).unwrap_or_else(|| name.clone());
    }
    let is_renamed = qualified_name(host, &renamed.table) != qualified_name(host, &request.table)
        || renamed
            .table
            .copied_columns()
            .ne(request.table.copied_columns());
    Ok(is_renamed.then_some(renamed))
}
