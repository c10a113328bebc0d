//! Lets the server validate the foreign keys of a large table from its indexes.
//!
//! A table's keys are validated one at a time and without parallel workers, when little other work
//! remains. A merge join over an index-only scan takes at most half as long as a hash join over the
//! heap, but needs the visibility map. Nothing here affects the result of a validation.

use common::base::limits::SMALL_TABLE_BYTES;
use common::plan::TablePlan;
use common::protocol::task::TaskKind;
use common::schema::ForeignKey;
use connector_base::{DdlRequest, Result};

use super::{DdlSession, sql_builder};
use crate::connection::quote::quote_literal;
use crate::connection::version::Feature;

/// A condition on `pg_class` under which an index-only scan rarely visits the heap.
const IS_MOSTLY_VISIBLE: &str = "relallvisible > 0.9 * relpages";

/// Returns whether the table is large and has an index that starts with the columns of `key`.
pub(super) fn is_indexed(table: &TablePlan, key: &ForeignKey) -> bool {
    let has_index = table.target.indexes.iter().any(|index| {
        let names = index.columns.iter().map(|column| &column.name);
        names.take(key.columns.len()).eq(&key.columns)
    });
    table.source.bytes_estimate >= SMALL_TABLE_BYTES
        && (has_index || table.target.primary_key.starts_with(&key.columns))
}

/// Vacuums the task's newly loaded table if the validation of its keys would gain from that.
pub(super) async fn set_visibility_map(ddl: &mut DdlSession, work: &DdlRequest) -> Result<()> {
    // A batch has small tables, or belongs to a sync of tables that are in use.
    let (TaskKind::Analyze { table } | TaskKind::ForeignKeys { table }) = work.kind else {
        return Ok(());
    };
    let table = work.table(table)?;
    let keys = &table.target.foreign_keys;
    if !work.spec.makes_tables()
        || !ddl.session.server.has(Feature::Target)
        || !keys.iter().any(|key| is_indexed(table, key))
    {
        return Ok(());
    }
    let name = sql_builder::qualified_table_name(&table.target, &ddl.schema);
    let is_useful = format!(
        "SELECT 'yes' FROM pg_catalog.pg_class c WHERE c.oid = to_regclass({}) AND relpages > 0 \
         AND NOT {IS_MOSTLY_VISIBLE} AND current_setting('vacuum_cost_delay') = '0' AND NOT EXISTS \
         (SELECT FROM pg_catalog.pg_constraint WHERE conrelid = c.oid AND contype = 'f')",
        quote_literal(&name)
    );
    if ddl.session.scalar(&is_useful).await?.is_some() {
        let sql = format!("VACUUM (INDEX_CLEANUP off, PROCESS_TOAST off, TRUNCATE off) {name}");
        ddl.execute(&sql).await?;
    }
    Ok(())
}

/// Disables hash joins for the statement `validate` if the table `name` allows index-only scans. The
/// planner charges random reads for the index, although a new index is stored in key order.
pub(super) fn prefer_merge_join(name: &str, validate: &str) -> String {
    format!(
        "SELECT set_config('enable_hashjoin', 'off', true) FROM pg_catalog.pg_class WHERE oid = \
         to_regclass({}) AND {IS_MOSTLY_VISIBLE}; {validate}",
        quote_literal(name)
    )
}
