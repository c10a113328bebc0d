//! Keeps a batch within the scope of a filter without an SQL form, which the applier cannot enforce.
//! The rows that the batch would change are read and tested first.

use std::collections::BTreeSet;

use common::base::error_code::{Code, Failure};
use common::base::id::TableNo;
use common::cdc::foreign_key_cascade::project_row;
use common::cdc::net_changes::{OwnedRow, TableChanges};
use common::plan::scope::{RowScope, TargetFilter};
use connector_base::api::foreign_key_row_search::{RowSearch, SearchCondition};
use connector_base::{Error, Result};

use super::cascade_writer::{SEARCH_VALUES_MAX, to_batch, to_rows};
use super::target_session::ApplySession;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::row_transform::ReplicatedTable;
use crate::task::row_scope;

const TRUNCATE: &str = "the source's TRUNCATE";

/// Returns whether [`protect`] must see the batch before it is applied.
pub(crate) fn are_at_risk(session: &ApplySession<'_>, batch: &[TableChanges]) -> bool {
    batch.iter().any(|changes| {
        let table = &session.tables[&changes.net.table];
        table.scope == RowScope::Evaluated || (changes.net.truncate && table.plan.has_filter())
    })
}

/// Fails if emptying `tables` deletes other writers' rows. Runs between the `DELETE` and its commit,
/// when another session still sees every deleted row, however recently it was added.
pub(crate) async fn check_truncated(
    ctx: &TaskContext,
    session: &ApplySession<'_>,
    tables: &[TableNo],
) -> Result<()> {
    for no in tables {
        let plan = &session.tables[no].plan;
        row_scope::ensure_no_excluded_rows(ctx, plan, Code::SharedTableTruncated, TRUNCATE).await?;
    }
    Ok(())
}

/// Removes the deletes of other writers' rows, and fails if any other change would affect one.
/// Returns the tables that need [`check_truncated`] once the batch is applied.
pub(crate) async fn protect(
    ctx: &TaskContext,
    session: &ApplySession<'_>,
    batch: &mut [TableChanges],
) -> Result<Vec<TableNo>> {
    let mut truncated = Vec::new();
    for changes in batch {
        let table = &session.tables[&changes.net.table];
        if changes.net.truncate {
            row_scope::ensure_testable(ctx, &table.plan, Code::SharedTableTruncated, TRUNCATE)?;
        }
        let Some(filter) = table.scope.filter(&table.plan) else {
            continue;
        };
        if changes.net.truncate && ctx.plan()?.target.engine.facts().is_file {
            // A large DELETE can lock readers out of a file, but any open transaction excludes all
            // other writers.
            let nothing = changes.empty_like().into_net();
            let mut applier = session.applier.lock().await;
            applier.apply_changes(vec![nothing.into()], None).await?;
            check_truncated(ctx, session, &[table.no]).await?;
        } else if changes.net.truncate {
            truncated.push(table.no);
        }
        // A change of a table without a key matches only a row with all of its values.
        if table.key.is_empty() {
            continue;
        }
        let written = written_keys(table, changes);
        let deleted = BTreeSet::from_iter(to_rows(&changes.net.deletes));
        if find_keys(session, table, &filter, &written | &deleted)
            .await?
            .1
            .is_empty()
        {
            continue;
        }
        // Only the target knows which keys are equal, so it is asked which change met the row.
        let (_, foreign) = find_keys(session, table, &filter, written).await?;
        if let Some(key) = foreign.first() {
            return Err(collision_error(table, key));
        }
        let (own, _) = find_keys(session, table, &filter, deleted).await?;
        changes.net.deletes = to_batch(table.key.len(), &own);
    }
    Ok(truncated)
}

fn written_keys(table: &ReplicatedTable, changes: &TableChanges) -> BTreeSet<OwnedRow> {
    let rows = to_rows(&changes.net.inserts).chain(to_rows(&changes.updates));
    let mut keys = BTreeSet::from_iter(rows.map(|row| project_row(&row, &table.key)));
    keys.extend(to_rows(&changes.updated_keys));
    for patch in &changes.net.patches {
        keys.insert(
            patch
                .key
                .iter()
                .map(|cell| Some(Box::from(cell.as_slice())))
                .collect(),
        );
    }
    keys
}

/// Returns the `keys` under which the target has a row of the job, and those of other rows.
async fn find_keys(
    session: &ApplySession<'_>,
    table: &ReplicatedTable,
    filter: &TargetFilter,
    keys: BTreeSet<OwnedRow>,
) -> Result<(Vec<OwnedRow>, Vec<OwnedRow>)> {
    let wanted = BTreeSet::from_iter(filter.inputs().chain(table.key.iter().copied()));
    let (mut own, mut foreign) = (Vec::new(), Vec::new());
    for chunk in Vec::from_iter(keys).chunks(SEARCH_VALUES_MAX) {
        let search = RowSearch {
            table: table.no,
            wanted: wanted.iter().copied().collect(),
            by: table.key.clone(),
            among: SearchCondition::Values(to_batch(table.key.len(), chunk)),
            limit: SEARCH_VALUES_MAX,
        };
        let found = session.applier.lock().await.search(&search).await;
        let found = found.map_err(|error| session.table_error(table.no, error))?;
        for read in to_rows(&found) {
            let mut row: OwnedRow = vec![None; table.columns];
            for (index, cell) in wanted.iter().zip(read) {
                row[*index] = cell;
            }
            let key = project_row(&row, &table.key);
            if filter.selects(&Vec::from_iter(row.iter().map(Option::as_deref))) {
                own.push(key);
            } else {
                foreign.push(key);
            }
        }
    }
    Ok((own, foreign))
}

fn collision_error(table: &ReplicatedTable, key: &OwnedRow) -> Error {
    let cells = Vec::from_iter(
        key.iter()
            .flatten()
            .map(|cell| String::from_utf8_lossy(cell)),
    );
    let what = format!(
        "table {}: the key ({}) belongs to a target row that the job's filter excludes",
        table.plan.target.full_name(),
        cells.join(", ")
    );
    let fix = "give that target row another key";
    Error::refused(Failure::new(Code::TargetRejected, what).fix_and_resume(fix))
}
