//! The details of a [`JobStatus`], above all the state of each table.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::admission::{overcommit_status, queue_status};
use super::verification_method_and_notes::verified_rows;
use super::{JobStatus, TableStatus};
use crate::scheduling::cluster_observations::ClusterView;
use crate::scheduling::step_progress::step_progress;
use crate::state::{Job, Phase, State};
use common::base::count_formatting::format_count;
use common::base::id::{JobId, TableNo};
use common::schema::inventory::Inventory;

/// The JSON form of a [`TablePhase`](crate::state::TablePhase).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TableStateStatus {
    pub state: String,
    pub in_sync: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// In a completed job, the table's row count at its final verification or last verified cutover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rows_verified: Option<u64>,
    /// Whether the job, or its reverse replication, has failed at this table.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_failed: bool,
    /// `None` unless a worker has reported the counts to this leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes: Option<AppliedChanges>,
}

/// The row changes of one table that CDC has committed since the job started or last switched sides.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct AppliedChanges {
    pub inserts: u64,
    pub updates: u64,
    pub deletes: u64,
}

impl TableStateStatus {
    /// Returns the state to display.
    pub fn label(&self) -> &str {
        if self.has_failed {
            "failed"
        } else {
            self.state.as_str()
        }
    }

    /// Formats the inserts, updates and deletes.
    pub fn format_changes(&self) -> Option<[String; 3]> {
        self.changes
            .map(|changes| [changes.inserts, changes.updates, changes.deletes].map(format_count))
    }
}

/// Returns a test for the names of the tables at which the job has failed.
fn failed_tables(job: &Job) -> Option<impl Fn(&str) -> bool> {
    let (failure, plan) = job.failure().zip(job.plan.as_ref())?;
    let of_unit = job
        .run
        .cause()?
        .table
        .and_then(|no| plan.tables.get(no.0 as usize));
    let table = of_unit
        .map(|table| table.source.full_name())
        .or_else(|| failure.table.clone());
    // A schema change can stop several tables, which only its remedy lists.
    let remedies = failure.remedies();
    Some(move |name: &str| {
        table.as_deref() == Some(name) || remedies.iter().any(|remedy| remedy.is_for_table(name))
    })
}

/// Clients poll the status of a running job, which may select one table out of very many.
fn shown_inventory(job: &Job) -> Inventory {
    const POLLED_ITEMS_MAX: usize = 1_000;
    let mut inventory = job.inventory();
    if !job.phase().is_ended() && inventory.items.len() > POLLED_ITEMS_MAX {
        inventory.items.retain(|item| item.consequence().is_some());
    }
    inventory
}

/// Returns the state of each table of a migration or, after a cutover, of its reverse replication.
pub fn table_states(state: &State, id: JobId) -> BTreeMap<String, TableStateStatus> {
    let Some(job) = state.job(id).filter(|job| job.spec.moves_rows()) else {
        return BTreeMap::new();
    };
    let stream = state
        .stream_of(id)
        .filter(|_| job.phase() == Phase::CutOver);
    // A table that was created again follows the dropped one, and replaces it here.
    let tables = state.table_states(stream.map_or(id, |(stream, _)| stream));
    let is_counted = job.phase() == Phase::Completed;
    let failed = failed_tables(stream.map_or(job, |(_, stream)| stream));
    let entries = tables.into_iter().map(|table| {
        let has_failed = failed.as_ref().is_some_and(|test| test(&table.name));
        let status = TableStateStatus {
            has_failed,
            changes: None,
            state: table.state.name().to_owned(),
            in_sync: table.state.is_in_sync() && !has_failed,
            reason: table.reason,
            rows_verified: table
                .no
                .filter(|_| is_counted)
                .and_then(|no| verified_rows(job, no)),
        };
        (table.name, status)
    });
    entries.collect()
}

impl JobStatus {
    /// Adds the inventory, the state of each table and what only the leader knows.
    pub fn with_details(mut self, state: &State, view: &ClusterView) -> JobStatus {
        let id = self.id;
        let Some(job) = state.job(id) else {
            return self;
        };
        self.inventory = shown_inventory(job);
        self.table_states = table_states(state, id);
        self.add_change_counts(state, id, view);
        if job.spec.moves_rows() {
            self.has_failed_back = job.active_side().is_source() && job.reverse_job().is_some();
            self.table_changes = job.cdc.alterations.counts;
            if let Some((_, reverse)) = state.stream_of(id).filter(|(stream, _)| *stream != id) {
                self.table_changes.merge(reverse.cdc.alterations.counts);
            }
        }
        JobStatus {
            steps: step_progress(id, job, Some(view)),
            queued: queue_status(state, id, view),
            group: job.group().map(|group| group.name.clone()),
            retained_log_bytes: super::retained_log_bytes(state, view, id),
            overcommitted: overcommit_status(state, id),
            awaited_ddl: std::iter::once((id, job))
                .chain(state.stream_of(id))
                .find_map(|(id, job)| super::cdc::awaited_ddl(id, job, view)),
            ..self
        }
    }

    /// Adds the counts that workers have last reported for the tables.
    fn add_change_counts(&mut self, state: &State, id: JobId, view: &ClusterView) {
        let is_cut_over = state
            .job(id)
            .is_some_and(|job| job.phase() == Phase::CutOver);
        let stream = state.stream_of(id).filter(|_| is_cut_over);
        let id = stream.map_or(id, |(stream, _)| stream);
        let plan = state.job(id).and_then(|job| job.plan.as_ref());
        let Some((plan, counts)) = plan.zip(view.throttles.table_counts.get(&id)) else {
            return;
        };
        self.total_changes = counts.total();
        self.unattributed_changes = Some(counts.unattributed).filter(|rows| *rows > 0);
        for (no, table) in (0u32..).map(TableNo).zip(&plan.tables) {
            if let Some(status) = self.table_states.get_mut(&table.source.full_name()) {
                status.changes = counts
                    .get(no)
                    .map(|[inserts, updates, deletes]| AppliedChanges {
                        inserts,
                        updates,
                        deletes,
                    });
            }
        }
    }

    /// Returns the state of one of the tables of the job.
    pub fn state_of(&self, table: &TableStatus) -> Option<&TableStateStatus> {
        self.table_states.get(self.active_name(table))
    }

    /// Returns the name of one of the tables on the active side.
    pub fn active_name<'a>(&self, table: &'a TableStatus) -> &'a str {
        let is_reversed =
            self.phase == Phase::CutOver && self.authority.is_some_and(|side| !side.is_source());
        if is_reversed && self.table_states.contains_key(&table.target) {
            &table.target
        } else {
            &table.name
        }
    }
}
