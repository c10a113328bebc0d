//! Tracks the foreign key actions (CASCADE, SET NULL) that the source performs without logging them,
//! and decides when they are replayed on the target.
//!
//! The actions of deleted parents run in bulk after the buffered changes, so later changes to child
//! rows can overtake them. That is correct unless such a change reuses an affected value. A reused
//! parent value is detected here. A reused child key is rejected by the target, and the changes are
//! then read again and applied in log order for that table.
//!
//! During catch-up after the initial copy, deletes are not cascaded: the indexes do not exist yet, and
//! a child deleted before it was copied does not lead to its own children. Orphan cleanup handles these
//! rows later. If a new parent reuses the values, the old children would not be orphans by then, so
//! the action runs at that point.
//!
//! A merge without shards cannot tell its orphans from the rows of other sources. It copies each table
//! at a known position, parents first, and runs exactly the actions that a table's copy lacks.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::BuildHasher;

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::cdc::foreign_key_cascade::{Cascade, Cascades, PendingCascades, project_row};
use common::cdc::net_changes::{OwnedRow, iter_changes};
use common::cdc::{ChangeBatch, ChangeOp, Checkpoint, LogOrder};
use common::plan::{Plan, TablePlan};
use common::schema::CanonicalType;
use common::spec::job::JobSpec;
use connector_base::api::foreign_key_row_search::columns_at;
use connector_base::{Error, Result};

use super::keyless_snapshot_filter::KeylessSnapshots;
use super::reused_keys::ReusedKeys;
use super::text_keys;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::row_transform::{ReplicatedTable, ReplicatedTables, RowChange};

/// Maximum number of parent values to remember. Verification finds differences caused by any others.
const TRACKED_VALUES_MAX: usize = 2_000_000;

/// Returns the foreign keys whose actions the source does not log, and the job reproduces.
pub(crate) async fn unlogged_cascades(ctx: &TaskContext, tables: &[TablePlan]) -> Result<Cascades> {
    let cascades = Cascades::of(tables);
    if cascades.keys().is_empty() || ctx.source()?.change_log()?.logs_cascades().await? {
        return Ok(Cascades::default());
    }
    let plan = ctx.plan()?;
    for child in cascades
        .keys()
        .iter()
        .map(|key| &tables[key.child.0 as usize])
    {
        // Reloads and reverse replication are planned without the check `filtered-cascades`.
        let spec = &ctx.job.spec;
        let is_applied = spec.moves_rows() && !spec.target.is_archive();
        if is_applied && child.has_filter() && plan.scope(spec, child).target.is_unknown() {
            let name = child.source.full_name();
            let what = format!(
                "cannot reproduce cascades to {name}: its filter does not identify the job's target rows"
            );
            return Err(Error::permanent(Code::LogUnusable, what));
        }
    }
    Ok(Cascades::of_children(tables, |child| {
        plan.log_gap(child).is_none()
    }))
}

/// The unlogged foreign key actions that have not been replayed yet.
#[derive(Default)]
pub(crate) struct CascadeTracker {
    pub foreign_keys: Cascades,
    /// The numbers of the watched text keys, by child table.
    pub text_keys: BTreeMap<TableNo, Vec<usize>>,
    /// Actions to run after the buffered changes.
    pending: PendingCascades,
    /// Tables that the pending actions may change.
    affected: BTreeSet<TableNo>,
    /// The log position of the current source transaction.
    pub order: LogOrder,
    pub history: VacatedKeys,
    /// Whether the job is the member of a merge without shards.
    pub is_merged: bool,
    /// In such a merge, the tables whose copies already have the effects of the pending actions.
    pub copied_ahead: BTreeSet<TableNo>,
    /// The foreign key numbers and values that `text_keys` checks after the pending actions.
    pub written_text: Vec<(usize, OwnedRow)>,
}

/// The parent keys that a replay has seen disappear.
#[derive(Default)]
pub(crate) struct VacatedKeys {
    /// Hashes of the foreign key number and values of deleted parents left to orphan cleanup.
    deferred: HashSet<u64>,
    /// Hashes of the foreign key number and values that a parent gave up during catch-up.
    vacated: HashSet<u64>,
    /// Whether `deferred` lacks some deletes.
    pub is_incomplete: bool,
    pub reused: ReusedKeys,
}

impl CascadeTracker {
    pub(crate) fn new(foreign_keys: Cascades, plan: &Plan, spec: &JobSpec) -> Self {
        Self {
            text_keys: text_keys::watched(plan, spec, &foreign_keys),
            foreign_keys,
            is_merged: spec.is_merged_without_shards(),
            ..Self::default()
        }
    }

    /// Forgets the changes that were seen.
    pub(crate) fn reset(&mut self) {
        self.take_pending();
        self.written_text.clear();
        self.history = VacatedKeys::default();
    }

    /// Records the parent values that `actions` remove from child rows, and the affected tables in
    /// `checkpoint`.
    pub(crate) fn record_vacated(
        &mut self,
        actions: &PendingCascades,
        checkpoint: &mut Checkpoint,
    ) {
        let vacated = &mut self.history.vacated;
        for ((number, _), values) in actions {
            let child = self.foreign_keys.keys()[*number].child;
            self.foreign_keys.reach(child, &mut checkpoint.orphaned);
            for values in values
                .iter()
                .take(TRACKED_VALUES_MAX.saturating_sub(vacated.len()))
            {
                vacated.insert(vacated.hasher().hash_one((number, values)));
            }
        }
    }

    /// Returns whether another parent had these values since the initial copy began.
    pub(crate) fn was_vacated(&self, number: usize, values: &OwnedRow) -> bool {
        let vacated = &self.history.vacated;
        vacated.contains(&vacated.hasher().hash_one((&number, values)))
    }

    /// Returns whether the replay may have left the delete of this parent to orphan cleanup.
    pub(crate) fn may_be_deleted(&self, number: usize, values: &OwnedRow) -> bool {
        let deferred = &self.history.deferred;
        self.history.is_incomplete
            || deferred.contains(&deferred.hasher().hash_one((number, values)))
    }

    pub(crate) fn has_pending(&self) -> bool {
        !self.pending.is_empty() || !self.written_text.is_empty()
    }

    /// Returns the values that a change newly references through the table's watched text keys.
    pub(crate) fn text_values(
        &self,
        no: TableNo,
        image: Option<&RowChange>,
    ) -> Vec<(usize, OwnedRow)> {
        let referenced = |number: &usize| {
            let (image, columns) = (image?, &self.foreign_keys.keys()[*number].columns);
            let values = project_row(image.new.as_ref()?, columns);
            let is_new = image
                .old
                .iter()
                .all(|old| project_row(old, columns) != values);
            (is_new && values.iter().all(Option::is_some)).then_some((*number, values))
        };
        self.text_keys
            .get(&no)
            .into_iter()
            .flatten()
            .filter_map(referenced)
            .collect()
    }

    /// Returns whether the pending actions may change rows of the table.
    pub(crate) fn affects(&self, table: TableNo) -> bool {
        self.affected.contains(&table)
    }

    /// Returns the actions that a change triggered. `checked` is whether the source enforced foreign keys.
    pub(crate) fn triggered_by(
        &self,
        no: TableNo,
        image: &RowChange,
        checked: bool,
    ) -> PendingCascades {
        let mut actions = PendingCascades::new();
        if let Some(old) = image.old.as_ref().filter(|_| checked) {
            let change = (old, image.new.as_ref());
            self.foreign_keys.follow(no, change, &mut actions);
        }
        actions
    }

    /// Returns whether the pending actions must run before this change is buffered.
    pub(crate) fn must_run_before(
        &self,
        tables: &ReplicatedTables,
        no: TableNo,
        image: &RowChange,
        may_reorder: bool,
    ) -> bool {
        if image
            .new
            .as_ref()
            .is_some_and(|new| self.reuses_pending_values(tables, no, new))
        {
            return true;
        }
        if !self.affects(no) {
            return false;
        }
        let key = &tables[&no].key;
        let is_keyed = !key.is_empty();
        // Only then does the target reject a new row whose children would be mistaken for those
        // of a row that is about to be deleted.
        let refers_to_key = |foreign_key: &Cascade| {
            is_keyed && key.iter().all(|at| foreign_key.referenced.contains(at))
        };
        let may_overtake = may_reorder
            && self
                .foreign_keys
                .to(no)
                .all(|(_, foreign_key)| refers_to_key(foreign_key));
        match (&image.old, &image.new) {
            // The row existed until this delete, whatever actions applied to it.
            (Some(_), None) => !is_keyed,
            (Some(old), Some(new)) => {
                !(may_overtake && is_keyed && project_row(old, key) == project_row(new, key))
            }
            (None, _) => !may_overtake,
        }
    }

    /// Returns whether the children of `parent` would be mistaken for those of a deleted parent.
    fn reuses_pending_values(
        &self,
        tables: &ReplicatedTables,
        no: TableNo,
        parent: &OwnedRow,
    ) -> bool {
        let is_pending = |(number, key): (usize, &Cascade)| {
            let (action, values) = key.after(parent, None)?;
            let pending = self.pending.get(&(number, action))?;
            let may_match = |row: &OwnedRow| {
                row.iter()
                    .flatten()
                    .zip(values.iter().flatten())
                    .all(|(left, right)| may_collate_equal(left, right))
            };
            Some(
                pending.contains(&values)
                    || (has_text_column(&tables[&key.child].plan, key)
                        && pending.iter().any(may_match)),
            )
        };
        self.has_pending()
            && self
                .foreign_keys
                .to(no)
                .any(|key| is_pending(key) == Some(true))
    }

    /// Adds actions to run after the buffered changes. Returns their size in bytes.
    pub(crate) fn schedule(&mut self, actions: PendingCascades) -> usize {
        let mut bytes = 0;
        for ((number, action), values) in actions {
            let child = self.foreign_keys.keys()[number].child;
            self.foreign_keys.reach(child, &mut self.affected);
            let cells = values.iter().flatten().flatten();
            bytes += cells
                .map(|cell| cell.len() + size_of::<OwnedRow>())
                .sum::<usize>();
            self.pending
                .entry((number, action))
                .or_default()
                .extend(values);
        }
        bytes
    }

    /// Removes and returns the pending actions.
    pub(crate) fn take_pending(&mut self) -> PendingCascades {
        self.affected.clear();
        std::mem::take(&mut self.pending)
    }

    /// Removes the delete actions that catch-up leaves to orphan cleanup, because the child rows may be
    /// newer than the delete.
    pub(crate) fn defer(&mut self, actions: &mut PendingCascades, keyless: &KeylessSnapshots) {
        actions.retain(|(number, _), values| {
            let child = self.foreign_keys.keys()[*number].child;
            // Later changes identify a row without a key by all of its current values.
            if keyless.contains(child) {
                return true;
            }
            let deferred = &mut self.history.deferred;
            for values in values
                .iter()
                .take(TRACKED_VALUES_MAX.saturating_sub(deferred.len()))
            {
                deferred.insert(deferred.hasher().hash_one((*number, values)));
            }
            if deferred.len() >= TRACKED_VALUES_MAX {
                self.history.is_incomplete = true;
                self.history.reused.overflowed.insert(child);
            }
            false
        });
    }

    /// Removes and returns the deferred actions of deleted parents whose values the row `new` reuses.
    pub(crate) fn take_deferred(&mut self, no: TableNo, new: Option<&OwnedRow>) -> PendingCascades {
        let (deferred, mut actions) = (&mut self.history.deferred, PendingCascades::new());
        let Some(new) = new.filter(|_| !deferred.is_empty()) else {
            return actions;
        };
        for (number, key) in self.foreign_keys.to(no) {
            if let Some((action, values)) = key.after(new, None)
                && deferred.remove(&deferred.hasher().hash_one((number, &values)))
            {
                actions.entry((number, action)).or_default().insert(values);
                self.history.reused.intermediate.insert(key.child);
            }
        }
        actions
    }
}

/// Returns the changes of a filtered parent table as its foreign keys see them, each with whether
/// the filter keeps it. A row that leaves the filter triggers no action, but an excluded one can.
pub(crate) fn unfiltered_changes(
    cascades: &Cascades,
    table: &ReplicatedTable,
    batch: &ChangeBatch,
) -> Result<Vec<(RowChange, bool)>> {
    let keys = cascades.to(table.no);
    let columns = Vec::from_iter(keys.flat_map(|(_, key)| key.referenced.iter().copied()));
    let Some(transform) = table
        .transform
        .as_ref()
        .filter(|transform| transform.filters() && !columns.is_empty() && !table.is_pretransformed)
    else {
        return Ok(Vec::new());
    };
    let mut changes = Vec::new();
    for (op, old, new, _) in iter_changes(batch) {
        let mut is_kept = op == ChangeOp::Truncate;
        for row in old.iter().chain(&new) {
            is_kept |= transform.selects(row).map_err(Error::refused)?;
        }
        // No child on the target references a value that the target cannot store.
        let [old, new] = [old, new].map(|row| transform.key(&row?, &columns).ok());
        let (unchanged, unknown) = (Vec::new(), Vec::new());
        changes.push((
            RowChange {
                op,
                old,
                new,
                unchanged,
                unknown,
            },
            is_kept,
        ));
    }
    Ok(changes)
}

/// Returns the error for an action that cannot be replayed because an archive cannot search rows.
pub(crate) fn unsupported_in_archive(tables: &ReplicatedTables, key: &Cascade) -> Error {
    let [parent, child] = [key.parent, key.child].map(|no| &tables[&no].plan.source.name);
    let message = format!(
        "a row of {parent} was deleted or its key was updated, and the source does not log the changes that foreign key {} made to {child}",
        key.key.name
    );
    let mut error = Error::permanent(Code::SourceChanged, message);
    let fix =
        "cancel this backup (the same command with --cancel) and create a full one with --snapshot";
    error.failure = error.failure.fix(fix);
    error
}

/// Returns whether the foreign key includes a text column.
pub(crate) fn has_text_column(child: &TablePlan, key: &Cascade) -> bool {
    let columns = columns_at(child.rows(), &key.columns);
    columns
        .iter()
        .any(|column| matches!(column.canonical, CanonicalType::Text { .. }))
}

/// Returns whether two strings may be equal under some collation.
fn may_collate_equal(left: &[u8], right: &[u8]) -> bool {
    let [left, right] = [left, right].map(<[u8]>::trim_ascii_end);
    left.eq_ignore_ascii_case(right) || !left.is_ascii() || !right.is_ascii()
}
