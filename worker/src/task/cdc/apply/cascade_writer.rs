//! Replays foreign key actions: finds the child rows in the open target transaction and deletes or
//! rewrites them. All buffered changes must have been flushed first.

use std::collections::BTreeSet;

use common::base::error_code::Code;
use common::base::limits;
use common::cdc::Checkpoint;
use common::cdc::foreign_key_cascade::{Cascade, CascadeEffect, PendingCascades, project_row};
use common::cdc::net_changes::{OwnedRow, TableChanges};
use common::row::batch::RowBatch;
use connector_base::api::change_stream_and_applier::is_change_skipped;
use connector_base::api::foreign_key_row_search::{RowSearch, SearchCondition};
use connector_base::{Error, Result};

use super::cascade_tracker::{CascadeTracker, has_text_column};
use super::other_sources::ChildSearch;
use super::target_session::ApplySession;
use crate::runtime::progress_meter::WaitOn;
use crate::task::cdc::row_transform::ReplicatedTable;

/// Maximum number of parent values in one search.
pub(crate) const SEARCH_VALUES_MAX: usize = 1_000;
/// Size of the first page when only key columns are read.
const INITIAL_PAGE_KEYS: usize = 10_000;
/// Size of the first page when whole rows, which may be large, are read.
const INITIAL_PAGE_ROWS: usize = 16;

/// Applies foreign key actions to the child rows on the target.
pub(super) struct CascadeWriter<'s, 'a> {
    pub session: &'s mut ApplySession<'a>,
    pub tracker: &'s CascadeTracker,
    /// The pending checkpoint, which records the changed tables.
    pub checkpoint: &'s mut Checkpoint,
    /// False during catch-up after the initial copy.
    pub strict: bool,
}

impl CascadeWriter<'_, '_> {
    /// Runs actions depth first and page by page, because a parent may have millions of descendants.
    pub(super) async fn run(&mut self, actions: PendingCascades) -> Result<()> {
        let mut steps = self.plan_searches(actions);
        while let Some((key, action, mut search)) = steps.pop() {
            let (rows, is_last) = self.next_page(&mut search).await?;
            if !is_last {
                // The old and new text may be equal in the target's collation; the search then
                // returns the same rows again.
                if action.is_moved() && has_text_column(&self.session.tables[&key.child].plan, &key)
                {
                    search.limit = search.limit.max(rows.len() * 2);
                }
                steps.push((key.clone(), action.clone(), search));
            }
            let triggered = self.apply_action(&key, &action, rows).await?;
            steps.extend(self.plan_searches(triggered));
        }
        Ok(())
    }

    /// Returns whether the rows that an action reaches are those of the current log position.
    pub(super) fn is_exact(&self) -> bool {
        self.strict || self.tracker.is_merged
    }

    /// Returns whether CDC applies the changes of both of the key's tables.
    pub(crate) fn is_replicated(&self, key: &Cascade) -> bool {
        let suspended = &self.checkpoint.apart.aside;
        !(suspended.contains_key(&key.child)
            || suspended.contains_key(&key.parent)
            || self.session.is_deferred(key.parent))
    }

    /// Returns the searches that find the child rows affected by `actions`.
    fn plan_searches(&self, actions: PendingCascades) -> Vec<(Cascade, CascadeEffect, RowSearch)> {
        let mut steps = Vec::new();
        for ((number, action), values) in actions {
            let key = &self.tracker.foreign_keys.keys()[number];
            let mut keys = vec![key.clone()];
            // A child copied with the new values does not lead to descendants with the old values.
            if !self.is_exact() && action.is_moved() {
                keys.extend(self.tracker.foreign_keys.below(key));
            }
            keys.retain(|key| !self.checkpoint.apart.aside.contains_key(&key.child));
            keys.retain(|key| !self.tracker.copied_ahead.contains(&key.child));
            keys.retain(|key| {
                !is_change_skipped(&self.checkpoint.since, key.child, self.tracker.order)
            });
            for chunk in Vec::from_iter(values).chunks(SEARCH_VALUES_MAX) {
                for key in &keys {
                    let among = SearchCondition::Values(to_batch(key.columns.len(), chunk));
                    steps.push((
                        key.clone(),
                        action.clone(),
                        self.child_search(key, &action, among),
                    ));
                }
            }
        }
        steps
    }

    /// Builds a search for child rows. A delete by key needs only key and foreign key columns.
    pub(crate) fn child_search(
        &self,
        key: &Cascade,
        action: &CascadeEffect,
        condition: SearchCondition,
    ) -> RowSearch {
        let table = &self.session.tables[&key.child];
        let (columns, limit) = if *action == CascadeEffect::Deleted && !table.key.is_empty() {
            let referenced = self
                .tracker
                .foreign_keys
                .to(key.child)
                .flat_map(|(_, foreign_key)| &foreign_key.referenced);
            let needed = referenced.chain(&table.key).chain(&key.columns);
            (
                needed.copied().collect::<BTreeSet<usize>>(),
                INITIAL_PAGE_KEYS,
            )
        } else {
            ((0..table.columns).collect(), INITIAL_PAGE_ROWS)
        };
        RowSearch {
            table: key.child,
            wanted: columns.into_iter().collect(),
            by: key.columns.clone(),
            among: condition,
            limit,
        }
    }

    /// Returns the matching rows, with NULL in unread columns, and whether this is the last page.
    /// Increases the page size while memory permits.
    pub(crate) async fn next_page(
        &mut self,
        search: &mut RowSearch,
    ) -> Result<(Vec<OwnedRow>, bool)> {
        let mut applier = self.session.applier.lock().await;
        let searching = applier.search(search);
        let found = self.session.meter.timed(WaitOn::Target, searching).await;
        let table = &self.session.tables[&search.table];
        let found = found.map_err(|error| self.session.table_error(table.no, error))?;
        let is_last = found.rows() < search.limit;
        let bytes = found.bytes() + found.rows() * table.columns * size_of::<OwnedRow>();
        if bytes < limits::APPLY_BUFFER_BYTES / 4 {
            search.limit *= 4;
        }
        let widened = |read: OwnedRow| {
            let mut row = vec![None; table.columns];
            for (index, cell) in search.wanted.iter().zip(read) {
                row[*index] = cell;
            }
            row
        };
        Ok((to_rows(&found).map(widened).collect(), is_last))
    }

    /// Applies an action to child rows. Returns the actions that this triggers for their children.
    pub(crate) async fn apply_action(
        &mut self,
        key: &Cascade,
        action: &CascadeEffect,
        old: Vec<OwnedRow>,
    ) -> Result<PendingCascades> {
        let mut triggered = PendingCascades::new();
        if old.is_empty() {
            return Ok(triggered);
        }
        if self.tracker.is_merged {
            let search = ChildSearch::new(&self.session.tables[&key.child], key, &old)?;
            let checking = Box::pin(self.session.other_sources.require_no_children(key, search));
            self.session.meter.timed(WaitOn::Source, checking).await?;
        }
        let mut new = Vec::new();
        for old in &old {
            if let CascadeEffect::Set(cells) = action {
                let mut row = old.clone();
                for (index, cell) in key.columns.iter().zip(cells) {
                    row[*index].clone_from(cell);
                }
                new.push(row);
            }
            self.tracker
                .foreign_keys
                .follow(key.child, (old, new.last()), &mut triggered);
        }
        let table = &self.session.tables[&key.child];
        let changes = if new.is_empty() {
            delete_rows(table, &old)
        } else {
            let mut updates =
                update_rows(table, old.into_iter().zip(new).collect(), self.is_exact())?;
            updates.lacks_indexes = !self.strict;
            updates
        };
        self.session.apply(changes).await?;
        self.checkpoint.touched.insert(key.child);
        Ok(triggered)
    }
}

fn delete_rows(table: &ReplicatedTable, rows: &[OwnedRow]) -> TableChanges {
    let keys = if table.key.is_empty() {
        to_batch(table.columns, rows)
    } else {
        let keys = BTreeSet::from_iter(rows.iter().map(|row| project_row(row, &table.key)));
        to_batch(table.key.len(), &keys)
    };
    let mut changes = TableChanges::new(table.no, keys.columns(), table.columns, true);
    changes.net.deletes = keys;
    changes
}

/// Builds the changes for (old row, new row) pairs. Unless the target is `exact`, an old row may be
/// missing, and a row with its new key is replaced.
pub(crate) fn update_rows(
    table: &ReplicatedTable,
    updates: Vec<(OwnedRow, OwnedRow)>,
    exact: bool,
) -> Result<TableChanges> {
    let strict = exact || table.key.is_empty();
    let mut net = table.new_accumulator(strict, false).with_updates(strict);
    net.add_updates(updates).map_err(|conflict| {
        let name = table.plan.source.full_name();
        Error::permanent(
            Code::ReplayMismatch,
            format!("table {name}: a cascade causes {conflict}"),
        )
    })?;
    let mut changes = net.take_changes();
    changes.lacks_indexes = !exact;
    Ok(changes)
}

pub(crate) fn to_batch<'a>(
    columns: usize,
    rows: impl IntoIterator<Item = &'a OwnedRow>,
) -> RowBatch {
    let mut batch = RowBatch::new(columns);
    for row in rows {
        batch.push_cells(row);
    }
    batch
}

pub(crate) fn to_rows(batch: &RowBatch) -> impl Iterator<Item = OwnedRow> {
    let mut cells = batch.cells();
    (0..batch.rows()).map(move |_| {
        let row = cells.by_ref().take(batch.columns());
        row.map(|cell| cell.map(Box::from)).collect()
    })
}
