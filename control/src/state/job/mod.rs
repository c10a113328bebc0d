//! The replicated state of one job: its stage, plan, work units and expected servers.

mod change_address;
mod change_options;
mod early_work;
mod end_and_resume;
pub(super) mod ended_job_retention;
mod inventory;
pub(super) mod kind;
pub(super) mod lifecycle;
pub(super) mod outage;
pub(super) mod phase;
mod pipeline_stages;
mod ported_objects;
mod reservation;
mod rewrite_plan;
pub(super) mod run;
mod sent_notifications;
mod task_batches;
mod task_creation;
mod task_results;
mod throttle_reasons;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use self::change_address::ChangedHosts;
use self::early_work::EarlyWork;
use self::rewrite_plan::RewritePlan;
use self::run::Run;
use super::cdc::recovery_state::{Resync, SourceFailover, SyncQueue};
use super::copy::snapshot_state::SnapshotState;
use super::table::alterations::Alterations;
use super::{CutoverAttempt, Ending, Intent, Kind, Phase, Reloads, Stage, Tables, Units};
use crate::record::{SharedVec, record_fields};
use common::base::error_code::{Code, Failure};
use common::base::id::{JobId, JobUid, Millis, TableNo, WorkerId};
use common::cdc::{Checkpoint, StartPosition};
use common::cutover::Side;
use common::plan::Plan;
use common::row::digest::Digest;
use common::schema::inventory::Item;
use common::schema::server_identity::JobServers;
use common::schema::{Catalog, WriteCounters};
use common::spec::job::{JobSpec, NotifyEvent};
use common::throttle::{ThrottleRecord, ThrottleSettings};
use common::verify::{SchemaDifference, TableVerdict};

/// The evidence that the copy is consistent despite possible writes to the source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyConsistency {
    /// Not checked yet.
    #[default]
    Open,
    /// The source's write counters did not change during the copy.
    Unmoved,
    /// The write counters changed or are unavailable, but a second read of every table produced the
    /// same digest.
    Reread,
    /// Consistency is unknown, which the user allowed with `--allow-changing-source`.
    Waived,
    /// Concurrent writes were replayed from the change log, up to the checkpoint in
    /// [`Job::followed`].
    Replayed,
    /// The copy is of one consistent snapshot, after which the source may have been written to.
    Snapshot,
}

/// The copy and verification totals of one table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableTotals {
    pub partitions: u32,
    pub committed: u32,
    pub bytes: u64,
    pub digest: Digest,
    /// Whether the target's digest matched.
    pub verified: bool,
    /// Number of verification tasks for the table that have not finished.
    #[serde(default)]
    pub unread: u32,
    /// The sum of the digests read so far from ranges sampled on the target; see `TargetRangeScan`.
    #[serde(default)]
    pub read_back: Digest,
    pub indexed: bool,
    /// Whether source and target differ only because the source was written to after the target's
    /// checkpoint.
    #[serde(default)]
    pub written_since: bool,
    /// Number of source rows that verification has read so far.
    #[serde(default)]
    pub rows_compared: u64,
}

/// The replicated state of one job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Job {
    pub uid: JobUid,
    pub spec: JobSpec,
    pub kind: Kind,
    /// For a restored job, the numbers that its reloads and reverse replication may have had in the
    /// lost cluster. None of those jobs continues. The list is cleared once their remains are removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) abandoned_children: Vec<std::ops::Range<u64>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) membership: Option<Membership>,
    /// The job file's limits, while `sterna set` overrides them in `spec`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declared_throttle: Option<Box<ThrottleSettings>>,
    /// Incremented when the options or the plan change, which invalidates the workers' cached job
    /// context.
    #[serde(default)]
    pub revision: u32,
    pub stage: Stage,
    /// What the user wants.
    pub intent: Intent,
    pub(crate) run: Run,
    pub submitted_at: Millis,
    pub phase_since: Millis,
    /// The inspected catalog, kept only until planning ends. Of a large catalog, this is only the
    /// header; the state holds its pages separately.
    pub catalog: Option<Box<Catalog>>,
    pub plan: Option<Arc<Plan>>,
    pub mark: Option<WriteCounters>,
    pub source_proof: CopyConsistency,
    #[serde(default, skip_serializing_if = "SnapshotState::is_unused")]
    pub(crate) snapshot: SnapshotState,
    #[serde(default, skip_serializing_if = "EarlyWork::is_unused")]
    pub(crate) early: EarlyWork,
    /// The CDC start position, once the source retains its change log for the job.
    #[serde(default)]
    pub secured: Option<StartPosition>,
    /// The checkpoint that a CDC task reported last, for display and verification. A new
    /// task resumes from the checkpoint on the target instead.
    #[serde(default)]
    pub followed: Option<Checkpoint>,
    #[serde(default, skip_serializing_if = "SourceFailover::is_unused")]
    pub(crate) failover: SourceFailover,
    #[serde(default, skip_serializing_if = "ChangedHosts::is_unused")]
    pub(crate) changed_hosts: ChangedHosts,
    /// The running or the most recent table sync.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) resync: Option<Box<Resync>>,
    #[serde(default, skip_serializing_if = "SyncQueue::is_unused")]
    pub(crate) sync_queue: Box<SyncQueue>,
    #[serde(default, skip_serializing_if = "Tables::is_unused")]
    pub tables: Tables,
    #[serde(default, skip_serializing_if = "Reloads::is_unused")]
    pub reloads: Reloads,
    #[serde(default, skip_serializing_if = "Alterations::is_unused")]
    pub(crate) alterations: Box<Alterations>,
    #[serde(default, skip_serializing_if = "RewritePlan::is_unused")]
    pub(crate) rewrite: RewritePlan,
    /// Whether the user has requested completion of a live job.
    #[serde(default)]
    pub complete: bool,
    /// Whether replication is on hold until a cutover starts or resumes it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_on_hold: bool,
    /// Whether the CDC task must write a checkpoint as soon as it is idle.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) checkpoints_when_idle: bool,
    pub totals: SharedVec<TableTotals>,
    /// The tables that workers have split for comparison, by the number of their first range.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) comparison_splits: BTreeMap<u32, (TableNo, common::schema::KeySample)>,
    #[serde(default, skip_serializing_if = "NullDigests::is_empty")]
    pub(crate) nulls: NullDigests,
    /// The tables whose final comparison left out rows that the source had changed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) unconfirmed: BTreeSet<TableNo>,
    /// The worker that replayed changes last, and whether the comparisons must run there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replay_worker: Option<(WorkerId, bool)>,
    /// Schema changes made on the source since planning that the target lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changed: Vec<SchemaDifference>,
    /// Notes from creating foreign keys and dropping tables, by table.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub noted: BTreeMap<TableNo, Vec<String>>,
    /// The server instances that the job inspected, which every connection must reach.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) servers: Option<common::schema::server_identity::JobServers>,
    /// Foreign keys that only the target had, and that a reload dropped.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) dropped_foreign_keys: Vec<String>,
    /// The omissions that were found after planning, by the task that found them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) late_items: BTreeMap<String, Vec<Item>>,
    /// Tables that have not changed since before the copy, according to the source's write
    /// counters.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unmoved: BTreeSet<TableNo>,
    /// The most recently recorded reasons for throttling the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub throttled: Option<ThrottleRecord>,
    /// The conditions that the webhook has received, each with the time at which it was observed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub notified: BTreeMap<NotifyEvent, Millis>,
    /// See [`Job::current_outage`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) outage: Option<Box<outage::Outage>>,
    /// Set from the restore of a cluster snapshot until the job is known to match its databases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) restored: Option<RestoreStage>,
    /// For the stream of a recently verified member of a group, its share of the tables that the
    /// write stop verifies again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) table_share: Option<usize>,
    pub units: Units,
}

/// The digests of each table's NULL counts, as the source counted them and as they were read back.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NullDigests {
    pub source: BTreeMap<TableNo, Digest>,
    pub target: BTreeMap<TableNo, Digest>,
}

record_fields!(NullDigests {
    whole: ;
    nested: source, target;
});

impl NullDigests {
    fn is_empty(&self) -> bool {
        self.source.is_empty() && self.target.is_empty()
    }
}

/// The state that only the members of a group have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Membership {
    /// Identifies one run of the group by the first job that was submitted for it.
    pub run: JobId,
    /// Whether the job has been admitted with its group, which may precede its own inspection.
    pub is_admitted: bool,
}

/// The progress of a restored job's reconciliation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RestoreStage {
    /// The records have not been read. `obstacle` is a reason, known in advance, why the job cannot continue.
    Unchecked { obstacle: Option<String> },
    /// The job cannot continue.
    Outdated,
}

impl Job {
    pub(crate) fn new(uid: JobUid, spec: JobSpec, at: Millis) -> Job {
        Job {
            uid,
            kind: Kind::from_spec(&spec),
            spec,
            abandoned_children: Vec::new(),
            membership: None,
            declared_throttle: None,
            revision: 0,
            stage: Stage::Checking,
            intent: Intent::Run,
            run: Run::Active,
            submitted_at: at,
            phase_since: at,
            catalog: None,
            plan: None,
            mark: None,
            source_proof: CopyConsistency::Open,
            snapshot: SnapshotState::default(),
            early: EarlyWork::default(),
            secured: None,
            followed: None,
            failover: SourceFailover::default(),
            changed_hosts: ChangedHosts::default(),
            resync: None,
            sync_queue: Box::default(),
            tables: Tables::default(),
            reloads: Reloads::default(),
            rewrite: RewritePlan::default(),
            complete: false,
            alterations: Box::default(),
            is_on_hold: false,
            checkpoints_when_idle: false,
            totals: SharedVec::default(),
            comparison_splits: BTreeMap::new(),
            nulls: NullDigests::default(),
            unconfirmed: BTreeSet::new(),
            replay_worker: None,
            changed: Vec::new(),
            noted: BTreeMap::new(),
            servers: None,
            dropped_foreign_keys: Vec::new(),
            late_items: BTreeMap::new(),
            unmoved: BTreeSet::new(),
            throttled: None,
            notified: BTreeMap::new(),
            outage: None,
            restored: None,
            table_share: None,
            units: Units::default(),
        }
    }

    pub fn phase(&self) -> Phase {
        self.run.phase(self.stage)
    }

    /// Returns whether the job is completed or cancelled, so that it can never run again.
    pub fn is_finished(&self) -> bool {
        matches!(self.phase(), Phase::Completed | Phase::Cancelled)
    }

    /// Returns whether the job has left `stage` behind, or will never run again.
    pub(crate) fn has_passed(&self, stage: Stage) -> bool {
        self.stage > stage || self.is_finished()
    }

    /// Returns whether the job works in one of `stages`, or would resume there.
    pub(crate) fn is_within(&self, stages: RangeInclusive<Stage>) -> bool {
        stages.contains(&self.stage) && !self.is_finished()
    }

    /// Returns the outcome for which the job is cleaning up.
    pub fn ending(&self) -> Option<Ending> {
        self.run.ending()
    }

    pub fn failure(&self) -> Option<&Failure> {
        self.run.cause().map(|cause| &cause.failure)
    }

    pub fn ended_at(&self) -> Option<Millis> {
        match self.run {
            Run::Ended { at, .. } => Some(at),
            _ => None,
        }
    }

    /// Returns the side to which applications write.
    pub fn active_side(&self) -> Side {
        let cutover = self.kind.cutover();
        cutover.map_or(Side::Source, |cutover| cutover.active_side)
    }

    /// Returns the most recent cutover or failback attempt.
    pub fn attempt(&self) -> Option<&CutoverAttempt> {
        self.kind.cutover()?.attempt.as_ref()
    }

    /// Returns the job that replicates to the inactive side after a cutover.
    pub fn reverse_job(&self) -> Option<JobId> {
        self.kind.cutover()?.reverse_job
    }

    /// Returns the result for each table of a comparison, assessment or repair.
    pub fn verdicts(&self) -> impl Iterator<Item = &TableVerdict> {
        let findings = self.kind.findings().into_iter();
        findings.flat_map(|findings| findings.verdicts.iter())
    }

    /// Returns the job for which this one reloads tables or replicates in reverse.
    pub(crate) fn parent(&self) -> Option<JobId> {
        let reloads = self.spec.reload.as_ref().map(|reload| reload.of);
        reloads.or(self.spec.reverse.as_ref().map(|reverse| reverse.of))
    }

    /// Returns whether the job is copying and has partitions that no worker holds.
    pub(crate) fn has_waiting_partitions(&self) -> bool {
        self.phase() == Phase::Copying
            && self.ending().is_none()
            && !self.units.index().waiting.is_empty()
    }

    fn rank_tables(&self) -> Vec<u32> {
        let tables = self.plan.iter().flat_map(|plan| &plan.tables).enumerate();
        // Tables that alone keep a snapshot open come first.
        let priority = |plan: &common::plan::TablePlan| {
            let holds_snapshot = plan.split.needs_snapshot() && !self.uses_snapshot();
            Reverse((holds_snapshot, plan.source.bytes_estimate))
        };
        let mut order: Vec<_> = tables
            .map(|(table, plan)| (priority(plan), table))
            .collect();
        order.sort_unstable();
        let mut ranks = vec![0; order.len()];
        for (rank, (_, table)) in (0..).zip(order) {
            ranks[table] = rank;
        }
        ranks
    }

    /// Rebuilds the in-memory indexes.
    pub(crate) fn reindex(&mut self) {
        let ranks = self.rank_tables().into();
        self.units.reindex(self.partition_layout(), ranks);
    }
}

impl Job {
    /// Returns the number of rows that the target's ledger must have once the copy is complete. A
    /// resync restores lost rows without their ledger rows.
    pub(crate) fn ledger_rows(&self) -> u32 {
        match &self.resync {
            Some(sync) if !sync.keeps_ledger => 0,
            _ => self.units.partitions().len() as u32,
        }
    }

    /// Returns the servers that the job's connections must reach. Returns `None` after a cutover,
    /// when only the reverse replication job moves rows.
    pub fn expected_servers(&self) -> Option<JobServers> {
        self.servers
            .clone()
            .filter(|_| self.phase() != Phase::CutOver)
    }

    /// Makes the workers discard the servers that they pinned before the cutover. The commit point
    /// does not, because fetching the plan again would prolong the write stop.
    pub(crate) fn expire_server_pins(&mut self) {
        self.revision += u32::from(self.phase() == Phase::CutOver);
    }

    /// Accepts a new target server when the job continues after `failure`. The ledger and
    /// checkpoint are committed with the rows, so they show what that server lacks.
    pub(crate) fn accept_new_target(&mut self, failure: &Failure) {
        if failure.code == Code::TargetOther
            && !self.has_unverifiable_rewrites()
            && self.spec.purpose.is_migration()
            && let Some(servers) = &mut self.servers
        {
            servers.target = None;
            self.revision += 1;
        }
    }
}
