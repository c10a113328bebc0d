//! Events at the source that a CDC job must recover from, and the operator's response. They occur
//! only in runs from [`FIRST_SEED`] on, in addition to the usual faults.

use common::base::error_code::Code;
use common::protocol::table_sync::SyncRequest;
use common::schema::{KeyBound, KeyRange};
use common::verify::TableRange;
use control::state::{Command, State};

use crate::databases::source_rows::{KEYLESS_TABLE, is_in_range, table_of};
use crate::event_loop::{SimEvent, Simulation};
use crate::faults::Fault;
use crate::job_stages::JobStage;
use crate::rng::Rng;

/// The first seed whose run has incidents.
pub const FIRST_SEED: u64 = 1_000_000_000;
/// The stages in which the first incident occurs. Before them, a job has read nothing.
const STAGES: [JobStage; 7] = [
    JobStage::Copying,
    JobStage::Prepared,
    JobStage::Committing,
    JobStage::Indexing,
    JobStage::Following,
    JobStage::Verifying,
    JobStage::Ending,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Incident {
    /// A replica with every transaction is promoted.
    Switchover,
    /// A replica that lacks the latest transactions is promoted.
    LostCommits,
    /// The log is purged up to its end.
    LogPurged,
    /// The log is unavailable until the job takes a new position.
    SlotDropped,
    /// The user requests a resync without a reason.
    ResyncRequested,
    /// The target loses rows of one table, and the user requests their repair.
    RepairRequested,
    /// The next change is logged in a form that CDC cannot apply, so its table becomes stale.
    UnusableEvent,
}

impl Incident {
    const ALL: [Incident; 7] = [
        Incident::Switchover,
        Incident::LostCommits,
        Incident::LogPurged,
        Incident::SlotDropped,
        Incident::ResyncRequested,
        Incident::RepairRequested,
        Incident::UnusableEvent,
    ];
}

/// The incidents that a run has yet to have.
#[derive(Debug, Default)]
pub struct IncidentPlan {
    /// The stage that triggers the first incident. The others follow it closely.
    stage: Option<JobStage>,
    remaining: u64,
}

impl IncidentPlan {
    pub fn new(seed: u64, rng: &mut Rng) -> IncidentPlan {
        if seed < FIRST_SEED {
            return IncidentPlan::default();
        }
        IncidentPlan {
            stage: rng.pick(&STAGES).copied(),
            remaining: rng.between(1, 4),
        }
    }
}

impl Simulation {
    /// Schedules the first incident once the job has reached its stage.
    pub fn trigger_incidents(&mut self, stages: &[JobStage]) {
        let has_position =
            self.cluster.state.jobs().any(|(_, job)| {
                job.stage >= control::state::Stage::Copying && job.cdc.start.is_some()
            });
        let is_reached = |stage: &mut JobStage| has_position && stages.contains(stage);
        if self.incidents.stage.take_if(is_reached).is_some() {
            self.schedule_incident(1_500);
        }
    }

    fn schedule_incident(&mut self, delay_max_ms: u64) {
        let incident = *self
            .rng
            .pick(&Incident::ALL)
            .expect("the list is not empty");
        let delay_ms = self.rng.below(delay_max_ms);
        self.incidents.remaining -= 1;
        self.schedule_in(delay_ms, SimEvent::Incident(incident));
    }

    pub fn start_incident(&mut self, incident: Incident) {
        if self.faults_cleared {
            return;
        }
        self.trace(|| format!("{incident:?}"));
        self.coverage.record_incident(incident);
        // A worker that does not learn of the recovery continues its earlier work.
        if self.rng.chance(400) {
            let faults = [Fault::CutWorker, Fault::CutDirectives, Fault::PauseWorker];
            let fault = *self.rng.pick(&faults).expect("the list is not empty");
            self.start_unplanned_fault(fault);
        }
        let (now, servers) = (self.now, &mut self.log.servers);
        match incident {
            Incident::Switchover => servers.fail_over(now, 0),
            Incident::LostCommits => servers.fail_over(now, self.rng.between(1, 4)),
            Incident::LogPurged => {
                servers.retained_after = servers.retained_after.max(servers.end(now));
            }
            Incident::SlotDropped => servers.retained_after = u64::MAX,
            Incident::ResyncRequested => self.request_resync(),
            Incident::RepairRequested => self.damage_and_request_repair(),
            Incident::UnusableEvent => self.log.unusable.extend([servers.end(now) + 1]),
        }
        if self.incidents.remaining > 0 {
            self.schedule_incident(8_000);
        }
    }

    /// Follows the advice of a job that has lost its position. Returns false if the operator tries
    /// to resume the job instead.
    pub fn resync_failed_job(&mut self) -> bool {
        let job = self.cluster.state.jobs().next();
        let failure = job.and_then(|(_, job)| job.failure());
        let is_lost = failure
            .is_some_and(|failure| matches!(failure.code, Code::LogLost | Code::SourceOther));
        let resyncs = is_lost && !self.cancelled && self.rng.chance(800);
        if resyncs {
            self.request_resync();
        }
        resyncs
    }

    fn damage_and_request_repair(&mut self) {
        let job = self.cluster.state.jobs().next().map(|(job, _)| job);
        let Some(job) = job.filter(|_| self.cluster.leader.is_some()) else {
            return;
        };
        let is_pending = |state: &State| {
            state
                .sync_outcome(job)
                .is_some_and(|outcome| !outcome.is_finished)
        };
        if is_pending(&self.cluster.state) {
            return;
        }
        let is_keyless = self.rng.chance(500);
        let keys = KeyRange {
            from: Some(KeyBound(vec!["60".to_owned()])),
            until: None,
        };
        let range = TableRange {
            table: if is_keyless { "users" } else { "orders" }.to_owned(),
            key: common::schema::RangeKey::values(vec!["id".to_owned()]),
            ranges: vec![keys.clone()],
            keys: Vec::new(),
            target_key: Vec::new(),
        };
        let request = SyncRequest::new(vec![range], Vec::new(), Default::default());
        let broken = self.append(vec![Command::SyncTables { job, request }]);
        self.violations.extend(broken);
        if is_pending(&self.cluster.state) {
            // Only rows that never change again are lost, so that CDC neither fails nor restores them.
            self.target.rows.retain(|key, txn| {
                let is_in_table = (table_of(*key, &self.tables) == KEYLESS_TABLE) == is_keyless;
                txn.0.is_multiple_of(2) || !is_in_table || !is_in_range(*key, &keys)
            });
        }
    }

    fn request_resync(&mut self) {
        let job = self.cluster.state.jobs().next().map(|(job, _)| job);
        if let Some(job) = job.filter(|_| self.cluster.leader.is_some()) {
            let broken = self.append(vec![Command::Resync {
                job,
                overrides: Default::default(),
            }]);
            self.violations.extend(broken);
        }
    }
}
