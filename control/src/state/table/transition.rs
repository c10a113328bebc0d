//! Every transition of a table: its suspension, its reloads and its part in syncs. No other module
//! writes the table state of a job.
//!
//! Invariant: a suspension only escalates, from stale to needing a reload to dropped. It ends only
//! with a checkpoint, in which a sync or a table swap has resumed the table.

use super::record::{SyncEvent, TableRecord, TableRecords};
use crate::state::Job;
use common::base::error_code::Failure;
use common::base::id::TableNo;
use common::cdc::{StaleCause, SuspensionKind, TableSuspension, UnreplicatedTables};
use common::protocol::table_sync::SyncMode;
use common::spec::job::{JobSpec, exact_pattern};

/// What has happened to a planned table.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TableEvent<'a> {
    /// The rows may differ, but the definition is unchanged.
    BecameStale(StaleCause, &'a str),
    /// A work unit has failed on the table. An earlier reason for a reload stays.
    Failed(&'a str),
    /// A reload was decided for this reason, also of a table that was dropped and created again.
    ReloadQueued(&'a str),
    /// A reload did not find the table on the source.
    NotFound,
    /// The job has dropped the target's copy.
    DroppedOnTarget,
    Excluded,
    /// The checkpoint of reverse replication has this suspension of the table.
    Mirrored(Option<&'a TableSuspension>),
}

/// What has happened to the reloads of tables. These may not be planned, so they have no numbers.
pub(crate) enum ReloadEvent<'a> {
    /// The tables that match these patterns await a reload.
    Queued(Vec<String>),
    /// A reload job with these options has started.
    Started(&'a JobSpec),
    /// The tables with these names could not be reloaded.
    Failed(Vec<String>, &'a Failure),
    /// This pattern needs no reload after all.
    Withdrawn(&'a str),
    /// The source has dropped or renamed this new table before it was copied.
    Vanished(&'a str),
    /// The job's include patterns become those of these options.
    Reselected(&'a JobSpec),
    /// The job's exclude patterns may have grown.
    Excluded,
    /// The job resumes, so failed reloads may be tried again.
    Resumed,
}

/// Returns a table's suspension after `event`; `None` means that the table is replicated.
fn next_suspension(
    before: Option<TableSuspension>,
    event: TableEvent<'_>,
) -> Option<TableSuspension> {
    match event {
        TableEvent::BecameStale(cause, detail) => {
            before.or_else(|| Some(TableSuspension::stale(cause, detail)))
        }
        TableEvent::Failed(_) if before.iter().any(|it| it.stale_cause().is_none()) => before,
        TableEvent::Failed(why) | TableEvent::ReloadQueued(why) => {
            Some(TableSuspension::altered(why.to_owned(), false))
        }
        TableEvent::Mirrored(reported) => reported.filter(|it| it.is_gone()).cloned(),
        TableEvent::NotFound => before.map(TableSuspension::into_gone),
        TableEvent::DroppedOnTarget => before,
        TableEvent::Excluded => Some(TableSuspension {
            kind: SuspensionKind::Excluded,
            why: "the table was excluded".to_owned(),
        }),
    }
}

fn next_record(mut record: TableRecord, event: SyncEvent) -> TableRecord {
    let request = record.queued.filter(|it| *it == StaleCause::Requested);
    if matches!(
        event,
        SyncEvent::Queued(_) | SyncEvent::Requested | SyncEvent::Began(SyncMode::NewPosition)
    ) {
        record.retry_at = None;
    }
    match event {
        SyncEvent::Queued(cause) => record.queued = Some(cause.added_to(record.queued)),
        SyncEvent::RequestReplaced => {
            record.queued = record.queued.filter(|_| request.is_none());
            record.repaired = None;
        }
        SyncEvent::Requested => record.queued = record.queued.or(Some(StaleCause::Requested)),
        SyncEvent::Began(mode) => {
            record.is_postponed &= mode == SyncMode::KeptPosition;
            record.queued = record
                .queued
                .filter(|_| record.is_postponed || record.retry_at.is_some());
            record.syncing = request.filter(|_| mode == SyncMode::KeptPosition);
        }
        SyncEvent::Covered(cause) => record.syncing = Some(cause),
        SyncEvent::Compared(changes) => record.equal_parts.get_or_insert_default().merge(changes),
        SyncEvent::ComparisonDiscarded => record.equal_parts = None,
        SyncEvent::Repaired(rows) => {
            let total = record.repaired.get_or_insert_default();
            total.inserted += rows.inserted;
            total.updated += rows.updated;
            total.deleted += rows.deleted;
        }
        SyncEvent::Skipped => record.is_unrepaired = true,
        SyncEvent::Replaced => record.is_unrepaired = false,
        SyncEvent::Redefined => record.is_redefined = true,
        SyncEvent::Postponed => {
            (record.syncing, record.equal_parts) = (None, None);
            (record.is_postponed, record.awaits_alteration) = (true, true);
        }
        SyncEvent::Altered => record.awaits_alteration = false,
        SyncEvent::Unverified(after) => record.unverified_after = Some(after),
        SyncEvent::Verified => record.unverified_after = None,
        SyncEvent::Unfit(retry_at) => {
            (record.syncing, record.equal_parts) = (None, None);
            record.failed_syncs = Some(record.failed_syncs.unwrap_or(0) + 1);
            record.retry_at = Some(retry_at);
        }
        SyncEvent::RetryDue => record.retry_at = None,
        SyncEvent::Ended => {
            record.failed_syncs = record.failed_syncs.filter(|_| record.queued.is_some());
            record.awaits_alteration &= record.is_postponed;
            (record.syncing, record.equal_parts, record.is_postponed) = (None, None, false);
        }
    }
    record
}

impl TableRecords {
    pub(crate) fn record(&mut self, table: TableNo, event: SyncEvent) {
        let after = next_record(self.0.remove(&table).unwrap_or_default(), event);
        self.0
            .extend((after != TableRecord::default()).then_some((table, after)));
    }

    /// Applies an event to the tables that have a record.
    pub(crate) fn record_all(&mut self, event: SyncEvent) {
        for table in Vec::from_iter(self.0.keys().copied()) {
            self.record(table, event);
        }
    }
}

impl Job {
    pub(crate) fn record_table_event(&mut self, table: TableNo, event: TableEvent<'_>) {
        let after = next_suspension(self.apart.aside.remove(&table), event);
        self.apart.aside.extend(after.map(|it| (table, it)));
        if matches!(event, TableEvent::DroppedOnTarget) {
            self.dropped.insert(table);
        }
    }

    pub(crate) fn record_reload_event(&mut self, event: ReloadEvent<'_>) {
        match event {
            ReloadEvent::Queued(patterns) => self.to_reload.extend(patterns),
            ReloadEvent::Started(spec) => {
                self.alterations.has_vanished_table = false;
                for pattern in &spec.include {
                    self.to_reload.remove(pattern);
                }
                let is_chosen = spec.chooser();
                self.not_reloaded.retain(|name, _| !is_chosen(name));
            }
            ReloadEvent::Failed(names, failure) => {
                self.not_reloaded
                    .extend(names.into_iter().map(|name| (name, failure.clone())));
            }
            ReloadEvent::Withdrawn(pattern) => {
                self.to_reload.remove(pattern);
                self.not_reloaded.remove(pattern);
            }
            ReloadEvent::Vanished(name) => {
                self.to_reload.remove(&exact_pattern(name));
                self.alterations.has_vanished_table = true;
                // The tables that were reloaded together with it share its failure.
                if let Some(failure) = self.not_reloaded.remove(name) {
                    self.not_reloaded.retain(|_, it| *it != failure);
                }
            }
            ReloadEvent::Reselected(spec) => self.apart.newcomers.retain(|name| spec.chooses(name)),
            ReloadEvent::Excluded => {
                self.apart
                    .newcomers
                    .retain(|name| !self.spec.excludes(name));
                self.not_reloaded
                    .retain(|name, _| !self.spec.excludes(name));
            }
            ReloadEvent::Resumed => self.not_reloaded.clear(),
        }
    }

    /// Suspends a table until the job has synced it. Returns false, and changes nothing, if the job
    /// cannot do that by itself.
    pub(crate) fn mark_stale(&mut self, table: TableNo, cause: StaleCause, detail: &str) -> bool {
        let is_possible = self.can_sync(table);
        if is_possible {
            self.record_table_event(table, TableEvent::BecameStale(cause, detail));
            self.tables.record(table, SyncEvent::Queued(cause));
        }
        is_possible
    }

    /// Takes over the table states of a checkpoint.
    pub(crate) fn adopt_suspensions(&mut self, reported: &UnreplicatedTables) {
        let known = std::mem::replace(&mut self.apart, reported.clone());
        self.apart.recall_gone(&known);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suspension_only_escalates() {
        let stale = TableEvent::BecameStale(StaleCause::MissedCascade, "parent (a): b");
        let after = |events: &[TableEvent<'_>]| {
            let last = events.iter().copied().fold(None, next_suspension);
            last.map(|it| (it.stale_cause(), it.is_gone()))
        };
        assert_eq!(after(&[TableEvent::NotFound]), None);
        assert_eq!(
            after(&[stale]),
            Some((Some(StaleCause::MissedCascade), false))
        );
        assert_eq!(
            after(&[stale, TableEvent::Failed("altered"), stale]),
            Some((None, false))
        );
        assert_eq!(
            after(&[stale, TableEvent::NotFound, stale]),
            Some((None, true))
        );
    }
}
