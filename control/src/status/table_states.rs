//! The state of each table, as further keys in the JSON of a [`JobStatus`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::admission::{OvercommitStatus, QueueStatus, overcommit_status, queue_status};
use super::verification_method_and_notes::verified_rows;
use super::{JobStatus, TableStatus};
use crate::scheduling::cluster_observations::ClusterView;
use crate::scheduling::step_progress::{StepProgress, step_progress};
use crate::state::{Job, Phase, State, TableChangeCounts};
use common::base::count_formatting::format_count;
use common::base::id::{JobId, TableNo};
use common::schema::inventory::Inventory;

/// Additions to [`JobStatus`]. Older coordinators send none.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct JobStatusExtension {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queued: Option<QueueStatus>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overcommitted: Option<OvercommitStatus>,
    /// By the table's name on the active side. Empty unless the job is a migration.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub table_states: BTreeMap<String, TableStateStatus>,
    /// Includes the job's reverse replication.
    #[serde(default, skip_serializing_if = "TableChangeCounts::is_zero")]
    pub table_changes: TableChangeCounts,
    #[serde(default, skip_serializing_if = "Inventory::is_empty")]
    pub inventory: Inventory,
    /// Whether the source is the active side again, after a failback with replication to the target.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_failed_back: bool,
    /// The running index builds and verification.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<StepProgress>,
    /// The measured size of the change log that the job or its reverse replication retains after a
    /// failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retained_log_bytes: Option<u64>,
    /// The applied row changes that the `changes` of no table include.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unattributed_changes: Option<u64>,
    /// The applied row changes of all CDC tasks since the job started or last switched sides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total_changes: Option<u64>,
    /// The group of this job, or of the job that it serves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// For a group, its members without their tables, objects and notes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<JobStatus>,
}

/// The JSON form of a [`TableState`](crate::state::TableState).
#[derive(Clone, Debug, Serialize, Deserialize)]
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
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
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
            .map(|it| [it.inserts, it.updates, it.deletes].map(format_count))
    }
}

/// Returns a test for the names of the tables at which the job has failed.
fn failed_tables(job: &Job) -> Option<impl Fn(&str) -> bool> {
    let (failure, plan) = job.failure.as_ref().zip(job.plan.as_ref())?;
    let of_unit = job.failed_on.and_then(|no| plan.tables.get(no.0 as usize));
    let table = of_unit
        .map(|it| it.source.full_name())
        .or_else(|| failure.table.clone());
    // A schema change can stop several tables, which only its remedy lists.
    let remedies = failure.remedies();
    Some(move |name: &str| {
        table.as_deref() == Some(name) || remedies.iter().any(|it| it.is_for_table(name))
    })
}

/// Clients poll the status of a running job, which may select one table out of very many.
fn shown_inventory(job: &Job) -> Inventory {
    const POLLED_ITEMS_MAX: usize = 1_000;
    let mut inventory = job.inventory();
    if !job.phase.is_ended() && inventory.items.len() > POLLED_ITEMS_MAX {
        inventory.items.retain(|item| item.consequence().is_some());
    }
    inventory
}

impl JobStatusExtension {
    /// Returns the states of the job's tables or, after a cutover, those of its reverse replication.
    pub fn from_state(state: &State, id: JobId) -> JobStatusExtension {
        let inventory = state.job(id).map(shown_inventory).unwrap_or_default();
        let Some(job) = state.job(id).filter(|job| job.spec.purpose.is_migration()) else {
            return JobStatusExtension {
                inventory,
                ..JobStatusExtension::default()
            };
        };
        let stream = state.stream_of(id).filter(|_| job.phase == Phase::CutOver);
        // A table that was created again follows the dropped one, and replaces it here.
        let tables = state.table_states(stream.map_or(id, |(stream, _)| stream));
        let is_counted = job.phase == Phase::Completed;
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
        let mut table_changes = job.alterations.counts;
        if let Some((_, reverse)) = state.stream_of(id).filter(|(stream, _)| *stream != id) {
            table_changes.merge(reverse.alterations.counts);
        }
        JobStatusExtension {
            inventory,
            table_changes,
            has_failed_back: job.authority.is_source() && job.stream.is_some(),
            table_states: entries.collect(),
            ..JobStatusExtension::default()
        }
    }

    /// Like [`JobStatusExtension::from_state`], with what only the leader knows.
    pub fn from_view(state: &State, id: JobId, view: &ClusterView) -> JobStatusExtension {
        let mut extension =
            JobStatusExtension::from_state(state, id).with_progress(state, id, view);
        extension.add_change_counts(state, id, view);
        extension
    }

    /// Adds what the leader knows about the job as a whole.
    pub fn with_progress(self, state: &State, id: JobId, view: &ClusterView) -> JobStatusExtension {
        JobStatusExtension {
            steps: state
                .job(id)
                .map_or_else(Vec::new, |job| step_progress(id, job, Some(view))),
            queued: queue_status(state, id, view),
            group: state.job(id).and_then(Job::group).map(|it| it.name.clone()),
            retained_log_bytes: super::retained_log_bytes(state, view, id),
            overcommitted: overcommit_status(state, id),
            ..self
        }
    }

    /// Adds the counts that workers have last reported for the tables.
    fn add_change_counts(&mut self, state: &State, id: JobId, view: &ClusterView) {
        let is_cut_over = state.job(id).is_some_and(|job| job.phase == Phase::CutOver);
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

    /// Returns the state of one of the tables in `job`.
    pub fn state_of(&self, job: &JobStatus, table: &TableStatus) -> Option<&TableStateStatus> {
        self.table_states.get(self.active_name(job, table))
    }

    /// Returns the name of one of the tables in `job` on the active side.
    pub fn active_name<'a>(&self, job: &JobStatus, table: &'a TableStatus) -> &'a str {
        let is_reversed =
            job.phase == Phase::CutOver && job.authority.is_some_and(|side| !side.is_source());
        if is_reversed && self.table_states.contains_key(&table.target) {
            &table.target
        } else {
            &table.name
        }
    }

    /// Returns a value that serializes as `status` with the further keys.
    pub fn beside(self, status: JobStatus) -> impl Serialize {
        #[derive(Serialize)]
        struct Extended {
            #[serde(flatten)]
            status: JobStatus,
            #[serde(flatten)]
            extension: JobStatusExtension,
            #[serde(skip_serializing_if = "Option::is_none")]
            awaited_ddl: Option<String>,
        }
        Extended {
            awaited_ddl: status.awaited_ddl().map(str::to_owned),
            status,
            extension: self,
        }
    }
}
