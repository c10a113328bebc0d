//! Detects child rows that match their parent only in the source's collation. Another engine would
//! not find them for a cascade, so their table becomes untraced.
//!
//! Invariant: under a watched key, every child row on the target has a parent there. A scan checks
//! this after each copy or sync, and a lookup for each value that CDC writes.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::cdc::foreign_key_cascade::{Cascade, Cascades, project_row};
use common::cdc::net_changes::OwnedRow;
use common::plan::Plan;
use common::spec::job::JobSpec;
use connector_base::api::foreign_key_row_search::{RowSearch, SearchCondition};
use connector_base::{Error, Result};

use super::cascade_tracker::has_text_column;
use super::cascade_writer::{CascadeWriter, SEARCH_VALUES_MAX, to_batch};

pub(crate) const DETAIL: &str = "a row has no parent with exactly the same text key";

/// Returns the numbers of the keys to watch, by child table.
pub(super) fn watched(
    plan: &Plan,
    spec: &JobSpec,
    cascades: &Cascades,
) -> BTreeMap<TableNo, Vec<usize>> {
    let mut watched: BTreeMap<TableNo, Vec<usize>> = BTreeMap::new();
    if plan.source.engine == plan.target.engine {
        return watched;
    }
    let untraced = plan.untraced_tables();
    for (number, key) in cascades.keys().iter().enumerate() {
        let child = plan.table(key.child);
        if has_text_column(child, key)
            && !untraced.contains(&key.child)
            && plan.syncs_when_stale(spec, child)
        {
            watched.entry(key.child).or_default().push(number);
        }
    }
    watched
}

/// Fails with [`Code::SourceChanged`] if one of the `written` values has a child but no parent.
pub(super) async fn check(
    writer: &mut CascadeWriter<'_, '_>,
    written: Vec<(usize, OwnedRow)>,
) -> Result<()> {
    let mut by_key: BTreeMap<usize, BTreeSet<OwnedRow>> = BTreeMap::new();
    for (number, values) in written {
        by_key.entry(number).or_default().insert(values);
    }
    let tracker = writer.tracker;
    for (number, values) in by_key {
        let key = &tracker.foreign_keys.keys()[number];
        if !writer.is_replicated(key) {
            continue;
        }
        for chunk in Vec::from_iter(values).chunks(SEARCH_VALUES_MAX) {
            let among = SearchCondition::Values(to_batch(key.columns.len(), chunk));
            let parents = find(writer, key.parent, &key.referenced, among, chunk.len()).await?;
            let missing = to_batch(
                key.columns.len(),
                chunk.iter().filter(|key| !parents.contains(*key)),
            );
            if missing.rows() > 0
                && has_child(writer, key, SearchCondition::Values(missing)).await?
            {
                let mut error = Error::permanent(Code::SourceChanged, DETAIL);
                error.failure.table =
                    Some(writer.session.tables[&key.child].plan.source.full_name());
                return Err(error);
            }
        }
    }
    Ok(())
}

pub(crate) async fn has_child(
    writer: &mut CascadeWriter<'_, '_>,
    key: &Cascade,
    among: SearchCondition,
) -> Result<bool> {
    Ok(!find(writer, key.child, &key.columns, among, 1)
        .await?
        .is_empty())
}

/// Returns the values in `columns` of the matching target rows.
async fn find(
    writer: &mut CascadeWriter<'_, '_>,
    table: TableNo,
    columns: &[usize],
    among: SearchCondition,
    limit: usize,
) -> Result<BTreeSet<OwnedRow>> {
    let mut search = RowSearch {
        table,
        wanted: columns.to_vec(),
        by: columns.to_vec(),
        among,
        limit,
    };
    search.wanted.sort_unstable();
    let (rows, _) = writer.next_page(&mut search).await?;
    Ok(rows.iter().map(|row| project_row(row, columns)).collect())
}
