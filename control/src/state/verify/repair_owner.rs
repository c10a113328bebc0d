//! Finds the CDC jobs that write the tables of a repair, and must therefore perform it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::state::{Intent, Job, Phase, Stage, State};
use common::base::error_code::{Code, Failure};
use common::base::id::{JobId, JobUid, TableNo};
use common::cdc::FollowMode;
use common::protocol::table_sync::SyncOutcome;
use common::spec::job::{JobPurpose, JobSpec};
use common::verify::{DifferenceKind, RepairOptions};

/// A CDC job between the databases of a repair.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    /// The tables in which the job repairs only the rows whose keys the request lists.
    pub keyed_repairs: BTreeSet<String>,
    /// The tables whose foreign keys the job creates only when writes stop.
    pub postponed_keys: BTreeSet<String>,
    /// Why neither the job nor a repair job may write the rows.
    pub refusal: Option<Failure>,
    pub outcome: Option<SyncOutcome>,
}

impl State {
    /// Returns the CDC jobs that have the databases of `repair`, or the uid `verified`.
    pub fn repair_owners(&self, repair: &JobSpec, verified: &str) -> Vec<RepairOwner> {
        let JobPurpose::Repair(options) = &repair.purpose else {
            return Vec::new();
        };
        let owner = |(id, main): (JobId, &Job)| {
            let job = self.stream_of(id).map_or(main, |(_, stream)| stream);
            let is_over = matches!(
                job.phase(),
                Phase::CutOver | Phase::Completed | Phase::Cancelled
            );
            let replicates =
                !is_over && job.is_followed() && job.spec.migrates_databases_of(repair);
            if main.spec.has_parent() || (!replicates && job.uid.0 != verified) {
                return None;
            }
            let mut owner = RepairOwner {
                job: main.spec.name.clone(),
                uid: job.uid.clone(),
                phase: job.phase(),
                is_paused: job.intent == Intent::Pause,
                is_streaming: job.phase() == Phase::Following
                    && job.intent == Intent::Run
                    && job.spec.follow == FollowMode::Live
                    && !job.cdc.is_completing,
                writes_tables: false,
                can_sync: false,
                keyed_repairs: BTreeSet::new(),
                postponed_keys: job
                    .plan
                    .iter()
                    .flat_map(|plan| plan.source_names(plan.tables_with_postponed_keys()))
                    .collect(),
                refusal: None,
                outcome: self.sync_outcome(id),
            };
            if !is_over {
                owner.classify_tables(job, options, job.uid.0 == verified);
            }
            Some(owner)
        };
        self.jobs().filter_map(owner).collect()
    }
}

impl RepairOwner {
    /// `is_confirmed` tells whether the verification has ruled out the job's lag as a cause.
    fn classify_tables(&mut self, job: &Job, options: &RepairOptions, is_confirmed: bool) {
        let planned = (0u32..)
            .map(TableNo)
            .zip(job.plan.iter().flat_map(|plan| &plan.tables));
        let planned =
            BTreeMap::from_iter(planned.map(|(no, table)| (table.source.full_name(), (no, table))));
        let names = BTreeSet::from_iter(options.ranges.iter().map(|range| &range.table));
        // A repair without ranges concerns the definitions of all tables.
        self.writes_tables =
            names.is_empty() || names.iter().any(|name| planned.contains_key(*name));
        self.can_sync = true;
        // Such a job has applied all changes, and its remedy is a repair. It would stop at a later
        // change that the repair has written too, unless the table has no key.
        let mut has_drained = job.phase() == Phase::Failed && job.stage == Stage::Verifying;
        let verify = format!(
            "write the plan while the job is running: sterna verify -j {} --plan repair.json",
            self.job
        );
        for name in names {
            let (why, fix) = match planned.get(name) {
                None => (
                    "is not one of them",
                    "repair that table with a separate plan",
                ),
                Some((no, table)) if job.can_sync(*no) => {
                    // A table without a key must equal one snapshot of the source.
                    if !table.change_key().is_empty() || selects_all_rows(options, name) {
                        continue;
                    }
                    has_drained = false;
                    (
                        "has no key, so the job can repair it only completely",
                        "repeat the repair without --only, or remove the table's ranges from the plan",
                    )
                }
                Some((no, _)) if job.can_sync_listed_keys(*no) => {
                    if is_confirmed {
                        self.keyed_repairs.insert(name.clone());
                        continue;
                    }
                    ("may differ only because the job lags", verify.as_str())
                }
                Some(_) => (
                    "has unknown ownership or a type cast, so its repair needs a key and continuous CDC",
                    "remove the table's ranges from the plan, and repair it once the job has ended",
                ),
            };
            self.can_sync = false;
            let what = format!(
                "job {} replicates tables of the plan, and {name} {why}",
                self.job
            );
            if !has_drained {
                self.refusal = Some(Failure::new(Code::WrongState, what).fix(fix));
                return;
            }
        }
    }
}

impl Job {
    /// Returns whether the job can rewrite single rows of a table, even if it cannot sync the table.
    /// Their keys must be older than the checkpoint, so that the replay does not insert them again.
    pub(crate) fn can_sync_listed_keys(&self, table: TableNo) -> bool {
        self.spec.follow == FollowMode::Live
            && self
                .plan
                .iter()
                .any(|plan| !plan.table(table).change_key().is_empty())
    }
}

fn selects_all_rows(options: &RepairOptions, table: &str) -> bool {
    let selects = |class: DifferenceKind| options.only.is_empty() || options.only.contains(&class);
    let mut ranges = options.ranges.iter();
    selects(DifferenceKind::Missing)
        && selects(DifferenceKind::Extra)
        && ranges.all(|range| range.table != table || range.keys.is_empty())
}
