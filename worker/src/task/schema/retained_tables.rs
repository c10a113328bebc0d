//! Records the state of [retained tables](common::cutover::retained_tables), and finds those that
//! applications have changed since.

use std::collections::BTreeSet;

use common::base::error_code::ErrorClass;
use common::cutover::retained_tables::RetainedTable;
use common::schema::{TableSchema, table_hierarchy};
use connector_base::{Connector, ReadRequest, Result};

use crate::preflight::group::merge::digest_first_rows;
use crate::runtime::work_unit_context::TaskContext;

/// A periodic poll reads about this many rows of a table at most. A switch reads all.
const POLLED_ROWS_MAX: u64 = 10_000;

/// Returns `None` if the account cannot read the table. A switch then warns about it.
async fn read(
    database: &dyn Connector,
    table: &TableSchema,
    rows_max: u64,
) -> Result<Option<RetainedTable>> {
    let digest = digest_first_rows(database, ReadRequest::all_rows(table), table, rows_max);
    match Box::pin(digest).await {
        Err(error) if error.class == ErrorClass::Permanent => Ok(None),
        rows => Ok(Some(RetainedTable::new(table, rows?))),
    }
}

pub(crate) async fn record(
    database: &dyn Connector,
    table: &TableSchema,
) -> Result<Option<RetainedTable>> {
    read(database, table, u64::MAX).await
}

/// Returns the names of the `tables` that differ from their `recorded` state. It misses changed rows in a
/// table that had and has more than `rows_max`.
pub(crate) async fn compare(
    database: &dyn Connector,
    recorded: &[RetainedTable],
    tables: &[TableSchema],
    rows_max: u64,
) -> Result<BTreeSet<String>> {
    let mut changed = BTreeSet::new();
    for before in recorded {
        let Some(table) = tables.iter().find(|table| table.full_name() == before.name) else {
            continue;
        };
        let Some(mut now) = read(database, table, rows_max).await? else {
            continue;
        };
        if now.rows.rows.min(before.rows.rows) > rows_max {
            now.rows = before.rows;
        }
        if now != *before {
            changed.insert(now.name);
        }
    }
    Ok(changed)
}

/// Returns the names of the job's retained tables that have changed, among the source's `tables`. Unless
/// it `reads_all`, it misses changed rows in a table that was and is large.
pub(crate) async fn find_changed(
    ctx: &TaskContext,
    tables: &[TableSchema],
    reads_all: bool,
) -> Result<BTreeSet<String>> {
    let rows_max = if reads_all { u64::MAX } else { POLLED_ROWS_MAX };
    let retained = &ctx.job.retained_tables;
    let changed = compare(&*ctx.source()?, retained, tables, rows_max).await?;
    if changed.is_empty() {
        return Ok(changed);
    }
    // A partitioned table is complete only with all of its table partitions.
    let parents = table_hierarchy::partition_parent_names(ctx.plan()?.source.engine, tables);
    let root_of = |name: &String| {
        std::iter::successors(Some(name.clone()), |child| parents.get(child).cloned()).last()
    };
    let roots = BTreeSet::from_iter(changed.iter().map(root_of));
    let names = retained.iter().map(|table| table.name.clone());
    Ok(names
        .filter(|name| roots.contains(&root_of(name)))
        .collect())
}
