//! The replicated state, and the commands by which the leader changes it.
//!
//! Applying a command is deterministic and total: a rejected command changes nothing, and no command
//! panics. Time comes from the [`Entry`]. There are no side effects to lose, because all pending work
//! is derived from the state. Cloning the state is cheap, because copies share their large parts.

mod access;
mod cdc;
mod command;
mod copy;
mod cutover;
mod event;
mod group;
mod invariants;
mod job;
mod job_context;
mod records;
mod restore;
mod staged_pages;
mod table;
mod units;
mod verify;
mod worker_membership;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::cdc::recovery_state::{ResyncStatus, ResyncStep};
pub use self::command::{
    Applied, Command, Entry, Intent, OperatorRequest, Rejected, SwitchRequest,
};
pub(crate) use self::copy::partition_split::PartitionExtent;
pub use self::cutover::attempt::{CutoverAttempt, CutoverStep};
pub use self::cutover::state::Cutover;
pub use self::cutover::{downtime_exceeded, with_failback_remedy};
pub use self::event::{Event, EventKind};
pub use self::invariants::Violation;
pub use self::job::ended_job_retention::RetiredJob;
pub use self::job::kind::Kind;
pub use self::job::outage::Outage;
pub use self::job::phase::{Ending, Phase, Stage};
pub use self::job::subsystems::CopyConsistency;
pub use self::job::{Job, TableTotals};
use self::staged_pages::StagedCatalog;
pub use self::table::alterations::TableChangeCounts;
pub use self::table::reloads::Reloads;
pub use self::table::tables::Tables;
pub use self::table::{TablePhase, TableStatus};
pub use self::units::Units;
pub use self::units::partition_state::{DecidedTransaction, Partition, PartitionStage};
pub use self::units::task_state::{Task, TaskStage};
pub use self::verify::findings::Findings;
pub use self::verify::repair_owner::RepairOwner;
pub use self::worker_membership::Worker;
use crate::record::{SharedMap, SharedVec};
use common::access::{AuditRecord, Credentials};
use common::base::id::{JobId, Millis, PartitionNo, TaskNo, WorkerId};
use common::base::limits::EVENTS_MAX;
use common::protocol::messages::WorkerHello;

/// The cluster's replicated state: its jobs, workers and recent events.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct State {
    jobs: SharedMap<JobId, Job>,
    /// Completed migrations that were evicted from `jobs`, by name.
    #[serde(default, skip_serializing_if = "SharedMap::is_empty")]
    retired: SharedMap<String, RetiredJob>,
    /// The members of each completed group that was evicted, the primary first.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    retired_groups: BTreeMap<String, Vec<JobId>>,
    /// The pages of large catalogs, kept until planning ends.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    staged_catalogs: BTreeMap<JobId, StagedCatalog>,
    workers: BTreeMap<WorkerId, Worker>,
    /// An index of the workers by their unique names.
    #[serde(skip)]
    names: BTreeMap<String, WorkerId>,
    next_job: u64,
    next_worker: u32,
    /// The time of the last entry. It never decreases, even if the leader's clock does.
    now: Millis,
    events: SharedVec<Event>,
    next_event: u64,
    #[serde(default, skip_serializing_if = "Credentials::is_empty")]
    credentials: Credentials,
    #[serde(default, skip_serializing_if = "SharedVec::is_empty")]
    audit_log: SharedVec<AuditRecord>,
}

impl State {
    /// Applies the commands of `entry`, and returns the result of each, in order.
    pub fn apply_entry(&mut self, entry: Entry) -> Vec<Result<Applied, Rejected>> {
        self.now = self.now.max(entry.at);
        entry
            .commands
            .into_iter()
            .map(|command| {
                self.apply(command).inspect(|_| {
                    self.advance_groups();
                    self.step_snapshots();
                    self.interrupt_cdc_for_syncs();
                    self.settle_unverified_tables();
                    self.discard_unused_pages();
                })
            })
            .collect()
    }

    /// Applies one command at the time of the current entry.
    #[rustfmt::skip]
    fn apply(&mut self, command: Command) -> Result<Applied, Rejected> {
        match command {
            Command::SubmitJob { uid, spec } => {
                self.submit_single_job(uid, *spec)
            }
            Command::AmendJob { job, spec, before } => self.amend(job, *spec, before.as_deref()),
            Command::NoteThrottled { job, reasons } => self.record_throttling(job, reasons),
            Command::RecordNotified { job, event, at } => self.record_notified(job, event, at),
            Command::SetIntent { job, intent } => self.request_intent(job, intent),
            Command::Operator(request) => self.apply_operator_request(request),
            Command::Complete { job, lift } => self.complete_members(job, lift),
            Command::Switch(request) => self.start_switch(request),
            Command::StoppedByHand { job } => self.confirm_manual_stop(job),
            Command::StopWrites { job, round } => self.stop_writes(job, round),
            Command::SwitchAuthority { job, round } => self.switch_active_side(job, round),
            Command::AbortCutover { job, round, failure } => {
                self.abort_cutover(job, round, failure)
            }
            Command::Reload { job, tables } => self.request_reload(job, tables),
            Command::Resync { job, overrides } => self.request_resync(job, overrides),
            Command::SyncTables { job, request } => self.request_sync(job, request),
            Command::SubmitGroup { members } => self.submit_group(members),
            Command::SetGroupIntent { name, intent } => self.set_group_intent(&name, intent),
            Command::SetGroupThrottle { name, throttle, before } => {
                self.set_group_throttle(&name, &throttle, before.as_deref())
            }
            Command::ResyncGroup { name, overrides } => self.resync_group(&name, overrides),
            Command::ReloadGroup { name, tables } => self.reload_group(&name, &tables),
            Command::RegisterWorker(hello) => self.register_worker(hello),
            Command::LoseWorker { worker, reason } => self.lose_worker(worker, reason),
            Command::DrainWorker { worker, drain } => self.drain_worker(worker, drain),
            Command::AssignPartition { job, partition, worker } => {
                self.assign_partition(job, partition, worker)
            }
            Command::CutPartition { job, partition, kept } => {
                self.split_partition(job, partition, kept)
            }
            Command::AssignTask { job, task, worker } => self.assign_task(job, task, worker),
            Command::RecordPrepared { lease, loads, read_until } => {
                self.record_prepared(lease, &loads, read_until)
            }
            Command::Decide { job, partition, epoch, decision } => {
                self.decide(job, partition, epoch, decision)
            }
            Command::RecordCommitted { lease, committed } => {
                self.record_committed(lease, committed)
            }
            Command::RecordFailed { lease, class, failure } => {
                self.record_failed(lease, class, failure)
            }
            Command::RecordOutage { lease, failure } => self.record_outage(lease, failure),
            Command::RecordSourceChanged { lease, failure } => self.start_failover(lease, failure),
            Command::Release { lease } => self.release(lease),
            Command::RecordTask { lease, result } => self.record_task(lease, result),
            Command::AdoptPlan { job, plan } => self.adopt_plan(job, *plan),
            Command::RecordCheckpoint { lease, checkpoint } => {
                self.record_running_checkpoint(lease, *checkpoint)
            }
            Command::StageCatalogPage { lease, index, page } => {
                self.stage_catalog_page(lease, index, page)
            }
            Command::RefusePlan { job, failure } => self.refuse_plan(job, failure),
        }
    }

    fn request_intent(&mut self, id: JobId, intent: Intent) -> Result<Applied, Rejected> {
        self.check_intent_allowed(id, intent)?;
        self.set_intent(id, intent)
    }

    fn apply_operator_request(&mut self, request: OperatorRequest) -> Result<Applied, Rejected> {
        match request {
            OperatorRequest::CreateToken { name, token } => self.create_token(name, token)?,
            OperatorRequest::RevokeToken { name } => self.revoke_token(&name)?,
            OperatorRequest::RevokeUser { name } => self.revoke_user(name),
            OperatorRequest::RevokeCertificate { serial } => {
                self.credentials.revoked_serials.insert(serial);
            }
            OperatorRequest::DeleteJob { name, force } => {
                return self.delete_job_or_group(&name, force);
            }
        }
        Ok(Applied::Done)
    }

    /// Rebuilds the in-memory indexes. Call this after deserializing a snapshot.
    pub fn reindex(&mut self) {
        self.jobs.iter_mut().for_each(|(_, job)| job.reindex());
        self.names = self.index_worker_names();
    }

    fn index_worker_names(&self) -> BTreeMap<String, WorkerId> {
        let named = |(id, worker): (WorkerId, &Worker)| (worker.hello.name.clone(), id);
        self.workers().map(named).collect()
    }

    pub fn now(&self) -> Millis {
        self.now
    }

    pub fn jobs(&self) -> impl Iterator<Item = (JobId, &Job)> {
        self.jobs.iter().map(|(id, job)| (*id, job))
    }

    /// Returns the jobs that have not ended.
    pub fn active_jobs(&self) -> impl Iterator<Item = (JobId, &Job)> {
        self.jobs().filter(|(_, job)| !job.phase().is_ended())
    }

    pub fn job(&self, id: JobId) -> Option<&Job> {
        self.jobs.get(&id)
    }

    /// Returns the most recent job with this name.
    pub fn job_named(&self, name: &str) -> Option<(JobId, &Job)> {
        self.jobs
            .iter()
            .rev()
            .find(|(_, job)| job.spec.name == name)
            .map(|(id, job)| (*id, job))
    }

    pub fn workers(&self) -> impl Iterator<Item = (WorkerId, &Worker)> {
        self.workers.iter().map(|(id, worker)| (*id, worker))
    }

    pub fn worker(&self, id: WorkerId) -> Option<&Worker> {
        self.workers.get(&id)
    }

    /// Returns the id of the worker process that sent `hello`, if it is registered.
    pub fn worker_of(&self, hello: &WorkerHello) -> Option<WorkerId> {
        let id = *self.names.get(&hello.name)?;
        let worker = self.workers.get(&id)?;
        (worker.hello.incarnation == hello.incarnation).then_some(id)
    }

    /// Returns the total number of slots of all workers that are not draining.
    pub fn slots(&self) -> u32 {
        self.workers
            .values()
            .filter(|w| !w.draining)
            .map(|w| w.hello.slots)
            .sum()
    }

    /// Returns the events after `seq`, oldest first.
    pub fn events_after(&self, seq: u64) -> impl DoubleEndedIterator<Item = &Event> {
        self.events.after(move |event| event.seq <= seq)
    }

    pub(crate) fn job_mut(&mut self, id: JobId) -> Result<&mut Job, Rejected> {
        self.jobs.get_mut(&id).ok_or(Rejected::UnknownJob(id))
    }

    pub(crate) fn existing_job(&mut self, id: JobId) -> &mut Job {
        let job = self.jobs.get_mut(&id);
        job.expect("the caller checked that the job exists")
    }

    pub(crate) fn log(&mut self, job: Option<JobId>, kind: EventKind) {
        self.next_event += 1;
        self.events.push(Event {
            seq: self.next_event,
            at: self.now,
            job,
            kind,
        });
        if self.events.len() > EVENTS_MAX {
            self.events.drop_front(1);
        }
    }
}

/// Formats the name of a work unit for an event.
pub(crate) fn unit_name(partition: Option<PartitionNo>, task: Option<TaskNo>) -> String {
    match (partition, task) {
        (Some(no), _) => no.to_string(),
        (_, Some(no)) => no.to_string(),
        _ => String::new(),
    }
}
