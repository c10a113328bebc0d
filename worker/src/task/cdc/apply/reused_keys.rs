//! Finds the grandchildren that a replay may have left wrong because a key was reused.
//!
//! After a copy or sync, a cascade may not find the intermediate row that leads to them, or find a
//! newer one. Orphan cleanup corrects that only if the row's key stays unused. A row has no children
//! when it takes its key, so any child that the replay has not written since is a leftover.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};

use common::base::id::TableNo;
use common::cdc::foreign_key_cascade::{Cascades, project_row};
use common::cdc::net_changes::OwnedRow;
use common::cdc::{Checkpoint, LogOrder, StaleCause, TableSuspension};
use connector_base::api::change_stream_and_applier::is_change_skipped;
use connector_base::api::foreign_key_row_search::columns_at;
use connector_base::{ReadRequest, Result};

use super::cascade_writer::{CascadeWriter, to_rows};
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::row_transform::{ReplicatedTable, RowChange};

/// Maximum number of parents and of children to remember. Further ones make their table stale.
const TRACKED_ROWS_MAX: usize = 2_000_000;

/// What a replay has written to the tables that a cascade had reached before.
#[derive(Default)]
pub(crate) struct ReusedKeys {
    hasher: RandomState,
    changes: u64,
    /// The change in which a parent took its values, by hash of the foreign key number and values.
    parents: HashMap<u64, u64>,
    /// The last change to each child of those parents, by hash of the foreign key number and row key.
    children: HashMap<u64, u64>,
    /// The foreign keys that occur in `parents`, by child table.
    keys: BTreeMap<TableNo, BTreeSet<usize>>,
    /// The child tables of parents that were too many to remember.
    pub overflowed: BTreeSet<TableNo>,
    /// The tables in which a cascade has run for a reused value, and may have hit newer rows.
    pub intermediate: BTreeSet<TableNo>,
}

impl ReusedKeys {
    fn hash(&self, number: usize, row: &OwnedRow, columns: &[usize]) -> u64 {
        self.hasher.hash_one((number, project_row(row, columns)))
    }

    /// Records a change of the transaction at `order`.
    pub(crate) fn record(
        &mut self,
        cascades: &Cascades,
        checkpoint: &Checkpoint,
        order: LogOrder,
        table: &ReplicatedTable,
        change: &RowChange,
    ) {
        let Some(new) = change
            .new
            .as_ref()
            .filter(|_| checkpoint.orphaned.contains(&table.no))
        else {
            return;
        };
        self.changes += 1;
        for (number, key) in cascades.to(table.no) {
            let old = change.old.as_ref().and_then(|old| key.values(old));
            let is_taken = key.values(new).is_some_and(|values| Some(values) != old);
            if !is_taken || is_change_skipped(&checkpoint.since, key.child, order) {
                continue;
            }
            if self.parents.len() < TRACKED_ROWS_MAX {
                let hash = self.hash(number, new, &key.referenced);
                self.parents.insert(hash, self.changes);
                self.keys.entry(key.child).or_default().insert(number);
            } else {
                self.overflowed.insert(key.child);
            }
        }
        // Without a key, a leftover cannot be told from an equal row that was written.
        if table.key.is_empty() || self.children.len() >= TRACKED_ROWS_MAX {
            return;
        }
        for number in self.keys.get(&table.no).into_iter().flatten() {
            let parent = self.hash(*number, new, &cascades.keys()[*number].columns);
            if self.parents.contains_key(&parent) {
                let hash = self.hash(*number, new, &table.key);
                self.children.insert(hash, self.changes);
            }
        }
    }

    /// Scans the committed keys of a target table for a leftover child under one foreign key.
    async fn has_leftover(
        &self,
        ctx: &TaskContext,
        cascades: &Cascades,
        table: &ReplicatedTable,
        number: usize,
    ) -> Result<bool> {
        let key = &cascades.keys()[number];
        let wanted: BTreeSet<usize> = key.columns.iter().chain(&table.key).copied().collect();
        let [columns, row_key] = [&key.columns, &table.key]
            .map(|columns| Vec::from_iter(columns.iter().map(|at| wanted.range(..at).count())));
        let mut request = ReadRequest::target(&table.plan);
        let wanted = Vec::from_iter(wanted);
        for schema in [&mut request.table, &mut request.canonical] {
            schema.columns = columns_at(schema, &wanted).into_iter().cloned().collect();
        }
        let own = table.scope.predicate().map(|predicate| predicate.sql(None));
        let target = ctx.target()?;
        let mut reader = target.read(request.matching(own)).await?;
        let is_leftover = |row: OwnedRow| {
            let taken = self.parents.get(&self.hash(number, &row, &columns));
            taken.is_some() && self.children.get(&self.hash(number, &row, &row_key)) < taken
        };
        while let Some(batch) = ctx.meter.timed(WaitOn::Target, reader.next()).await? {
            if to_rows(&batch).any(is_leftover) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Returns the tables that need a sync after a replay, whose changes must be committed.
pub(crate) async fn stale_tables(
    ctx: &TaskContext,
    writer: &mut CascadeWriter<'_, '_>,
) -> Result<Vec<(TableNo, TableSuspension)>> {
    let (cascades, reused) = (&writer.tracker.foreign_keys, &writer.tracker.history.reused);
    if reused.keys.is_empty() && reused.intermediate.is_empty() && reused.overflowed.is_empty() {
        return Ok(Vec::new());
    }
    let (plan, sync) = (&writer.session.plan, ctx.job.sync.as_ref());
    let untraced = plan.final_sync_tables();
    let needs_check = |no: &TableNo| {
        !untraced.contains(no) && plan.syncs_when_stale(&ctx.job.spec, plan.table(*no))
    };
    let mut stale = reused.overflowed.clone();
    for no in &reused.intermediate {
        if sync.is_none_or(|sync| sync.cause(*no).is_some()) {
            stale.extend(cascades.to(*no).map(|(_, key)| key.child));
        }
    }
    stale.retain(needs_check);
    for (no, numbers) in &reused.keys {
        let table = &writer.session.tables[no];
        for number in numbers {
            if !stale.contains(no)
                && needs_check(no)
                && reused.has_leftover(ctx, cascades, table, *number).await?
            {
                stale.insert(*no);
            }
        }
    }
    let suspend = |no: TableNo| {
        // If every replay meets a reused key, only a sync during the write stop can succeed.
        let cause = match sync.and_then(|sync| sync.cause(no)) {
            Some(StaleCause::MissedCascade) => StaleCause::UntracedCascade,
            _ => StaleCause::MissedCascade,
        };
        (
            no,
            TableSuspension::stale(cause, "a parent's key was reused during the copy or sync"),
        )
    };
    Ok(stale.into_iter().map(suspend).collect())
}
