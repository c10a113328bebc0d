//! Divides the state into the records that the Raft log changes separately, and keeps the in-memory
//! indexes up to date when a change is merged.
//!
//! A collection that grows with the number of tables or work units must be `nested`, because each
//! change would otherwise log all of it. A nested struct that is omitted while it has its default value
//! needs `#[serde(default)]`, because a change may then set only some of its fields in a document.

use std::sync::Arc;

use common::access::AuditRecord;
use common::plan::pagination::CatalogPage;
use common::plan::{Plan, TablePlan};
use common::protocol::recovery_task::ResyncPart;
use common::schema::WriteCounters;
use common::schema::inventory::Item;
use common::verify::{DifferingRange, TableVerdict};

use super::units::partition_state::PartitionSplit;
use super::{Event, Job, Partition, RetiredJob, State, TableTotals, Task, Worker};
use crate::record::{Change, MergeError, Record, record_fields};

record_fields!(State {
    whole: retired_groups, next_job, next_worker, now, next_event, credentials;
    nested: jobs, retired, staged_catalogs, workers, events, audit_log;
    derived: names;
});

record_fields!(Job {
    whole: uid, spec, membership, declared_throttle, revision, stage, intent, run, submitted_at,
        phase_since, catalog;
    nested: kind, plan, units, tables, totals, copy, cdc, syncs, verification, servers, notes,
        monitoring, restore;
});

record_fields!(Plan {
    whole: source, target, objects, former, ported, omissions, notes, follow, schema_differences,
        surveyed, snapshot, strategy;
    nested: tables;
});

impl Record for AuditRecord {}
impl Record for CatalogPage {}
impl Record for common::row::digest::Digest {}
impl Record for DifferingRange {}
impl Record for Event {}
impl Record for Item {}
impl Record for ResyncPart {}
impl Record for Partition {}
impl Record for PartitionSplit {}
impl Record for RetiredJob {}
impl Record for common::protocol::recovery_task::RewrittenRows {}
impl Record for TablePlan {}
impl Record for TableTotals {}
impl Record for TableVerdict {}
impl Record for Task {}
impl Record for Worker {}
impl Record for WriteCounters {}

impl State {
    /// Returns the change that turns `old` into this state. It is quick if this state was cloned from
    /// `old`.
    pub fn change_since(&self, old: &State) -> Change {
        self.change_from(old).unwrap_or(Change::Fields(Vec::new()))
    }

    /// Applies a change from the Raft log. After an error, the state is unusable.
    pub fn apply_change(&mut self, change: Change) -> Result<(), MergeError> {
        let before = self.jobs.clone();
        self.merge_change(change)?;
        let changed = self.jobs.iter().filter(|(id, job)| {
            let old = before.get(id);
            !old.is_some_and(|old| std::ptr::eq(old, *job))
        });
        for id in Vec::from_iter(changed.map(|(id, _)| *id)) {
            self.existing_job(id).update_index(before.get(&id));
        }
        self.names = self.index_worker_names();
        Ok(())
    }
}

impl Job {
    /// Updates the index after a change of `old` was merged. A change that replaces the whole job
    /// leaves no index, and shares no plan with `old`.
    fn update_index(&mut self, old: Option<&Job>) {
        let Some(old) = old.filter(|old| self.extends_layout_of(old)) else {
            return self.reindex();
        };
        self.units.update_index(&old.units);
    }

    /// Returns whether the job has the plan of `old`, and has at most gained splits and work units.
    fn extends_layout_of(&self, old: &Job) -> bool {
        matches!((&self.plan, &old.plan), (Some(new), Some(old)) if Arc::ptr_eq(new, old))
            && self.spec.copies() == old.spec.copies()
            && self.units.extends(&old.units)
    }
}
