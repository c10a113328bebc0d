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
pub(super) mod subsystems;
mod task_batches;
mod task_creation;
mod task_results;
mod throttle_reasons;

use std::cmp::Reverse;
use std::ops::RangeInclusive;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use self::run::Run;
use self::subsystems::{
    CopyState, Monitoring, Replication, ReportNotes, Restore, Servers, Syncs, Verification,
};
use super::{CutoverAttempt, Ending, Intent, Kind, Phase, Stage, Tables, Units};
use crate::record::SharedVec;
use common::base::error_code::{Code, Failure};
use common::base::id::{JobId, JobUid, Millis};
use common::cutover::Side;
use common::plan::Plan;
use common::row::digest::Digest;
use common::schema::Catalog;
use common::schema::server_identity::JobServers;
use common::spec::job::JobSpec;
use common::throttle::ThrottleSettings;
use common::verify::TableVerdict;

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
    pub units: Units,
    #[serde(default, skip_serializing_if = "Tables::is_unused")]
    pub tables: Tables,
    pub totals: SharedVec<TableTotals>,
    #[serde(default)]
    pub copy: CopyState,
    #[serde(default)]
    pub cdc: Replication,
    #[serde(default)]
    pub syncs: Syncs,
    #[serde(default)]
    pub verification: Verification,
    #[serde(default)]
    pub(crate) servers: Servers,
    #[serde(default)]
    pub notes: ReportNotes,
    #[serde(default)]
    pub monitoring: Monitoring,
    #[serde(default)]
    pub(crate) restore: Restore,
}

/// The state that only the members of a group have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Membership {
    /// Identifies one run of the group by the first job that was submitted for it.
    pub run: JobId,
    /// Whether the job has been admitted with its group, which may precede its own inspection.
    pub is_admitted: bool,
}

impl Job {
    pub(crate) fn new(uid: JobUid, spec: JobSpec, at: Millis) -> Job {
        Job {
            uid,
            kind: Kind::from_spec(&spec),
            spec,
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
            units: Units::default(),
            tables: Tables::default(),
            totals: SharedVec::default(),
            copy: CopyState::default(),
            cdc: Replication::default(),
            syncs: Syncs::default(),
            verification: Verification::default(),
            servers: Servers::default(),
            notes: ReportNotes::default(),
            monitoring: Monitoring::default(),
            restore: Restore::default(),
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
        match &self.syncs.latest {
            Some(sync) if !sync.keeps_ledger => 0,
            _ => self.units.partitions().len() as u32,
        }
    }

    /// Returns the servers that the job's connections must reach. Returns `None` after a cutover,
    /// when only the reverse replication job moves rows.
    pub fn expected_servers(&self) -> Option<JobServers> {
        self.servers
            .expected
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
            && self.spec.moves_rows()
            && let Some(servers) = &mut self.servers.expected
        {
            servers.target = None;
            self.revision += 1;
        }
    }
}
