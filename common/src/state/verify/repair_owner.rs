//! Finds the CDC jobs that write the tables of a repair, and must therefore perform it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::base::id::{JobId, JobUid, TableNo};
use crate::cdc::FollowMode;
use crate::protocol::table_sync::SyncOutcome;
use crate::spec::job::{JobPurpose, JobSpec};
use crate::state::{Intent, Job, Phase, State};
use crate::verify::{DifferenceKind, RepairOptions};

/// A CDC job between the databases of a repair.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RepairOwner {
    /// The name by which users control the job.
    pub job: String,
    /// The job that applies changes, which after a cutover is reverse replication.
    pub uid: JobUid,
    pub phase: Phase,
    pub is_paused: bool,
    /// Whether the job applies changes continuously, and is not completing.
    pub is_streaming: bool,
    /// Whether the job may still write any table of the repair.
    pub writes_tables: bool,
    /// Whether a table sync of the job can perform the whole repair.
    pub can_sync: bool,
    pub outcome: Option<SyncOutcome>,
}

impl State {
    /// Returns the CDC jobs that have the databases of `repair`, or the uid `verified`.
    pub fn repair_owners(&self, repair: &JobSpec, verified: &str) -> Vec<RepairOwner> {
        let JobPurpose::Repair(options) = &repair.purpose else {
            return Vec::new();
        };
        let names = BTreeSet::from_iter(options.ranges.iter().map(|range| &range.table));
        let owner = |(id, main): (JobId, &Job)| {
            let job = self.stream_of(id).map_or(main, |(_, stream)| stream);
            let is_over = matches!(
                job.phase,
                Phase::CutOver | Phase::Completed | Phase::Cancelled
            );
            let replicates =
                !is_over && job.is_followed() && job.spec.migrates_databases_of(repair);
            if main.parent().is_some() || (!replicates && job.uid.0 != verified) {
                return None;
            }
            let planned = job.plan.iter().flat_map(|plan| &plan.tables);
            let mut syncable = BTreeMap::new();
            for (no, table) in (0u32..).map(TableNo).zip(planned) {
                let name = table.source.full_name();
                if names.contains(&name) {
                    // A table without a key must equal one snapshot of the source.
                    let suits = !table.change_key().is_empty() || selects_all_rows(options, &name);
                    syncable.insert(name, suits && job.can_sync(no));
                }
            }
            Some(RepairOwner {
                job: main.spec.name.clone(),
                uid: job.uid.clone(),
                phase: job.phase,
                is_paused: job.intent == Intent::Pause,
                is_streaming: job.phase == Phase::Following
                    && job.intent == Intent::Run
                    && job.spec.follow == FollowMode::Live
                    && !job.complete,
                writes_tables: !is_over && !syncable.is_empty(),
                can_sync: syncable.values().filter(|can| **can).count() == names.len(),
                outcome: self.sync_outcome(id),
            })
        };
        self.jobs().filter_map(owner).collect()
    }
}

fn selects_all_rows(options: &RepairOptions, table: &str) -> bool {
    let selects = |class: DifferenceKind| options.only.is_empty() || options.only.contains(&class);
    let mut ranges = options.ranges.iter();
    selects(DifferenceKind::Missing)
        && selects(DifferenceKind::Extra)
        && ranges.all(|range| range.table != table || range.keys.is_empty())
}
