//! The lifecycle of a table, and the sync that makes a target table match the source again.
//!
//! `state.rs` has the stored state of a table and its transitions. This file derives the [`TablePhase`]
//! that users see from that state and the progress of the job.

pub(super) mod alterations;
mod altered_tables;
mod dropped_tables;
mod final_sync;
pub(super) mod reloads;
pub(super) mod resync;
mod stale_causes;
pub(super) mod state;
mod suspended_tables;
mod sync;
mod sync_parts;
mod sync_queue;
pub(super) mod tables;
mod unfit_values;
mod unverified_tables;

use self::state::{GoneReason, TableState};
use crate::state::{Job, Stage, State};
use common::base::id::{JobId, TableNo};
use common::cdc::StaleCause;

/// What users see of one table of a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TablePhase {
    Copying,
    /// The rows are copied, and the changes made meanwhile are not all applied.
    CatchingUp,
    Streaming,
    /// The table awaits a sync.
    Stale(StaleCause),
    Syncing(StaleCause),
    /// The table's changes are skipped until it is reloaded.
    Suspended,
    Reloading,
    /// The source created the table after planning, and it is not being copied yet.
    New,
    /// The change log does not cover the table, so it is synced when writes stop.
    Deferred,
    /// The rows are copied, and the job does not replicate changes, or no longer does.
    Copied,
    /// The table was dropped on the source.
    Dropped,
    /// The table was excluded after planning.
    Excluded,
    /// Changes are applied, but a schema change may have left other values, and the job cannot sync
    /// the table. It awaits a verification.
    Unverified,
}

impl TablePhase {
    pub fn name(self) -> &'static str {
        match self {
            TablePhase::Copying => "copying",
            TablePhase::CatchingUp => "catching_up",
            TablePhase::Streaming => "streaming",
            TablePhase::Stale(_) => "stale",
            TablePhase::Syncing(_) => "syncing",
            TablePhase::Suspended => "suspended",
            TablePhase::Reloading => "reloading",
            TablePhase::New => "new",
            TablePhase::Deferred => "deferred",
            TablePhase::Copied => "copied",
            TablePhase::Dropped => "dropped",
            TablePhase::Excluded => "excluded",
            TablePhase::Unverified => "unverified",
        }
    }

    /// Returns whether a job with such a table can be in sync and can be cut over.
    pub fn is_in_sync(self) -> bool {
        matches!(
            self,
            Self::Streaming | Self::Deferred | Self::Copied | Self::Dropped | Self::Excluded
        )
    }
}

/// A table with its state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableStatus {
    /// `None` for a table that is not in the plan yet.
    pub no: Option<TableNo>,
    /// The full name of the source table.
    pub name: String,
    pub state: TablePhase,
    /// Why the table is not replicated, or why its last reload failed.
    pub reason: Option<String>,
}

impl State {
    /// Returns the planned tables of a job in order, followed by the new ones.
    pub fn table_states(&self, id: JobId) -> Vec<TableStatus> {
        let Some(job) = self.job(id) else {
            return Vec::new();
        };
        let reload = self.reload_of(id).map(|(_, reload)| reload);
        let mut reloaded = reload
            .map(|reload| job.tables_reloaded_by(reload))
            .unwrap_or_default();
        // Until they are inspected, added tables are known only by their patterns.
        if let Some(reload) =
            reload.filter(|reload| reloaded.is_empty() && reload.ending().is_none())
        {
            reloaded.extend(reload.spec.include.iter().cloned());
        }
        let mut new = &job.tables.new | &reloaded;
        let status = |no: Option<TableNo>, name: String, state: TablePhase| {
            let is_gone = matches!(state, TablePhase::Dropped | TablePhase::Excluded);
            let is_reloading = !is_gone && reloaded.contains(&name);
            let suspended = no.and_then(|no| job.tables.state(no).why());
            let failed = job
                .cdc
                .reloads
                .failed
                .get(&name)
                .map(|why| why.what.as_str());
            TableStatus {
                no,
                state: if is_reloading {
                    TablePhase::Reloading
                } else {
                    state
                },
                reason: failed.or(suspended).map(str::to_owned),
                name,
            }
        };
        let (mut all, synced_last) = (Vec::new(), job.final_sync_tables());
        let requested = job.requested_tables();
        let planned = job.plan.iter().flat_map(|plan| &plan.tables);
        for (no, table) in (0u32..).map(TableNo).zip(planned) {
            let name = table.source.full_name();
            let state = match job.table_phase(no) {
                TablePhase::CatchingUp
                | TablePhase::Streaming
                | TablePhase::Deferred
                | TablePhase::Copied
                | TablePhase::Unverified
                    if requested.contains(&no) =>
                {
                    TablePhase::Stale(StaleCause::Requested)
                }
                // The log lacks some cascades to this table.
                TablePhase::Streaming if synced_last.contains(&no) => TablePhase::Deferred,
                state => state,
            };
            // A dropped table may have been created again.
            if state != TablePhase::Dropped {
                new.remove(&name);
            }
            all.push(status(Some(no), name, state));
        }
        all.extend(
            new.into_iter()
                .map(|name| status(None, name, TablePhase::New)),
        );
        all
    }

    /// Names the first of the [`State::unsynced_tables`], if there are any.
    pub(crate) fn describe_unsynced_tables(&self, id: JobId) -> Option<String> {
        const NAMES_MAX: usize = 5;
        let tables = self.unsynced_tables(id);
        let shown = tables.iter().take(NAMES_MAX);
        let mut names =
            Vec::from_iter(shown.map(|table| format!("{} ({})", table.name, table.state.name())));
        if tables.len() > NAMES_MAX {
            names.push(format!("and {} more", tables.len() - NAMES_MAX));
        }
        (!names.is_empty()).then(|| format!("unsynchronized tables: {}", names.join(", ")))
    }

    /// Returns the tables that keep a job from being in sync.
    pub fn unsynced_tables(&self, id: JobId) -> Vec<TableStatus> {
        let mut tables = self.table_states(id);
        tables.retain(|table| !table.state.is_in_sync());
        tables
    }
}

impl Job {
    /// Returns the phase of a planned table. A reload is another job, so only
    /// [`State::table_states`] shows it.
    pub(crate) fn table_phase(&self, table: TableNo) -> TablePhase {
        let (Some(plan), Some(totals)) = (&self.plan, self.totals.get(table.0 as usize)) else {
            return TablePhase::Copying;
        };
        match self.tables.state(table) {
            TableState::Replicated | TableState::Syncing(_) => {}
            TableState::Stale(stale) if self.can_sync(table) => {
                return TablePhase::Stale(stale.cause);
            }
            TableState::Gone { reason, .. } if *reason == GoneReason::Excluded => {
                return TablePhase::Excluded;
            }
            TableState::Gone { .. } => return TablePhase::Dropped,
            _ => return TablePhase::Suspended,
        }
        if !self.has_passed(Stage::Creating) || totals.committed < totals.partitions {
            TablePhase::Copying
        } else if let Some(cause) = self.sync_cause(table) {
            TablePhase::Syncing(cause)
        } else if !self.is_followed() || self.has_passed(Stage::Verifying) {
            TablePhase::Copied
        } else if plan.is_deferred(table) {
            TablePhase::Deferred
        } else if self.stage < Stage::Following {
            TablePhase::CatchingUp
        } else if self.tables.history(table).unverified_after.is_some() {
            TablePhase::Unverified
        } else {
            TablePhase::Streaming
        }
    }

    pub(crate) fn may_rebuild(&self, table: TableNo) -> bool {
        self.plan
            .iter()
            .all(|plan| plan.may_rebuild(&self.spec, table))
    }

    /// Returns whether the job can sync the table in place and then continue to replicate it.
    pub(crate) fn can_sync(&self, table: TableNo) -> bool {
        self.plan.iter().any(|plan| {
            let planned = plan.tables.get(table.0 as usize);
            planned.is_some_and(|planned| plan.can_sync(&self.spec, planned))
        })
    }
}
