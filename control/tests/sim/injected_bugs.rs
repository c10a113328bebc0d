//! Bugs that are injected to prove that each invariant checker can fail.
//!
//! Each bug removes one safeguard from the model or from its use of the core, and a named checker
//! must detect it. Redundant safeguards are removed together. A second table lists the safeguards
//! that are sufficient alone.

use common::base::limits::Limits;
use common::protocol::lease::{Lease, WorkUnit};
use common::protocol::messages::{WorkUnitOutcome, WorkerReport};
use control::scheduling::cluster_observations::ClusterView;
use control::scheduling::{scheduler, two_phase_commit};
use control::state::{Command, PartitionStage, State, TaskStage};

/// An injected bug that removes one safeguard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bug {
    /// The final statements of the transaction do not update the fence row.
    NoFence,
    /// The fence row is read with a shared lock instead of being updated. MariaDB releases such
    /// locks at XA PREPARE.
    ShareLock,
    /// A new owner does not KILL the previous owner's session.
    NoKill,
    /// The ledger has no unique key.
    NoLedgerKey,
    /// The transaction writes no ledger row.
    NoLedger,
    /// A new owner does not re-read the ledger after raising the fence.
    LedgerNotReread,
    /// A new owner raises the fence without resolving prepared transactions of older epochs.
    OlderLeft,
    /// The worker commits immediately after preparing, without waiting for the decision.
    CommitUndecided,
    /// The leader directs workers to commit before the decision is in the Raft log.
    DecisionNotLogged,
    /// An acknowledgement of an older epoch is attributed to the current epoch.
    NoEpochCheck,
    /// XAER_NOTA is treated as "already committed".
    NotaIsDone,
    /// A failed statement does not mark the transaction as failed.
    NoPoison,
    /// The command tag of PREPARE is ignored. For a failed transaction, PostgreSQL reports success
    /// with the tag ROLLBACK.
    TagNotLooked,
    /// A warning about dropped rows does not mark the transaction as failed.
    NoWarnings,
    /// A work unit that is stopped after PrepareAck rolls back, although Commit may already be
    /// decided.
    RollBackDecided,
    /// Prepared transactions are not resolved when the job ends.
    NoResolve,
    /// The fence and ledger tables are not dropped when the job ends.
    KeepsBooks,
    /// A finished work unit leaves its session open.
    KeepsSessions,
    /// Verification reports a match without reading the target.
    BlindVerify,
    /// Ranges include their upper bound, so boundary rows belong to two partitions.
    ClosedRanges,
    /// Ranges exclude their lower bound, so boundary rows belong to no partition.
    OpenRanges,
    /// A worker runs tasks without checking that their leases are still valid.
    ZombieBegins,
    /// An outdated set of directives restarts a revoked lease.
    BeginsAgain,
    /// Directives of an older term are accepted.
    OldTerms,
    /// An acknowledgement is sent once instead of being repeated until the directives change.
    SaysOnce,
    /// A worker advertises more slots than it has.
    MoreSlots,
    /// The leader uses its machine's wall clock instead of a monotonic clock.
    WallClock,
    /// Tasks that are already leased are scheduled again.
    ForgetsLeases,
    /// The leader changes its state without logging the change.
    UnloggedChange,
    /// The state's indexes are not rebuilt after a snapshot is restored.
    NoReindex,
    /// Snapshots omit the workers.
    SnapshotLosesWorkers,
    /// Snapshots omit the epochs of partitions.
    SnapshotLosesEpochs,
    /// Snapshots omit the totals of tables.
    SnapshotLosesTotals,
    /// Snapshots record a Copying job as Verifying.
    SnapshotSkipsPhase,
    /// CDC commits changes without checking the fence.
    NoMarkFence,
    /// The checkpoint is not committed in the same transaction as its changes.
    MarkApart,
    /// A new CDC task starts at the end of the change log instead of at the target's checkpoint.
    FollowsFromNow,
    /// The source continues to retain its change log after the job ends.
    KeepsLog,
    /// A table is assumed to be unchanged because the change log has no entry for it.
    BelievesLog,
    /// A comparison reports a match without reading the source.
    BlindCompare,
    /// The proof of a failover ignores the commits that copied or repaired rows reflect.
    IgnoresCopied,
    /// The proof of a failover ignores the commits that CDC has applied.
    IgnoresApplied,
    /// CDC continues at the oldest retained position instead of failing.
    SkipsGap,
    /// A resync takes its position after the comparison.
    PositionAfterRepair,
    /// A resync does not fence the old CDC task.
    NoResyncFence,
    /// A resync does not fence the repairs that an earlier resync abandoned.
    NoLaneFence,
    /// The proof of a failover ignores the commits in the spool.
    IgnoresSpooled,
    /// A synced table skips the changes that were made during its repair.
    SkipsUntilSeal,
    /// A sync does not record the snapshot of a table without a key.
    ForgetsSnapshot,
    /// The replay after a sync does not delete the rows that hold the unique values it needs.
    NoDisplacement,
}

/// The set of bugs injected into one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BugSet(u64);

impl BugSet {
    pub fn from_slice(bugs: &[Bug]) -> BugSet {
        BugSet(bugs.iter().fold(0, |all, bug| all | 1 << *bug as u64))
    }

    pub fn has(self, bug: Bug) -> bool {
        self.0 >> bug as u64 & 1 == 1
    }

    /// Converts a report into commands with the production `intake`. With `NoEpochCheck`, also
    /// accepts stale epochs.
    pub fn intake(self, state: &State, report: &WorkerReport) -> Vec<Command> {
        let mut commands = two_phase_commit::commands_from_report(state, report);
        if !self.has(Bug::NoEpochCheck) || state.worker_of(&report.hello).is_none() {
            return commands;
        }
        for ack in &report.acks {
            let (WorkUnit::Partition(no), WorkUnitOutcome::Prepared(loaded)) =
                (ack.lease.unit, &ack.outcome)
            else {
                continue;
            };
            let Some(partition) = state
                .job(ack.lease.job)
                .and_then(|job| job.units.partition(no))
            else {
                continue;
            };
            if partition.epoch != ack.lease.epoch
                && matches!(partition.stage, PartitionStage::Leased { .. })
            {
                let lease = Lease {
                    epoch: partition.epoch,
                    ..ack.lease
                };
                let loaded = *loaded;
                commands.push(Command::prepared(lease, loaded));
            }
        }
        commands
    }

    /// Schedules work with the production `schedule`. With `ForgetsLeases`, also reassigns leased
    /// tasks.
    pub fn schedule(self, state: &State, view: &ClusterView, limits: &Limits) -> Vec<Command> {
        let mut commands = scheduler::schedule(state, view, limits);
        if !self.has(Bug::ForgetsLeases) {
            return commands;
        }
        for (job, record) in state.active_jobs() {
            for (task, held) in record.units.tasks() {
                if let TaskStage::Leased { worker } = held.stage {
                    commands.push(Command::AssignTask { job, task, worker });
                }
            }
        }
        commands
    }

    /// Corrupts a snapshot according to the injected bugs.
    pub fn corrupt_snapshot(self, snapshot: &mut serde_json::Value) {
        let Some(jobs) = snapshot
            .get_mut("jobs")
            .and_then(|jobs| jobs.as_object_mut())
        else {
            return;
        };
        for job in jobs.values_mut() {
            if self.has(Bug::SnapshotLosesTotals) {
                for total in job["totals"].as_array_mut().into_iter().flatten() {
                    total["committed"] = 0.into();
                }
            }
            if self.has(Bug::SnapshotLosesEpochs) {
                for partition in job["units"]["partitions"]
                    .as_array_mut()
                    .into_iter()
                    .flatten()
                {
                    partition[0] = 0.into();
                }
            }
            if self.has(Bug::SnapshotSkipsPhase) && job["stage"] == "Copying" {
                job["stage"] = "Verifying".into();
            }
        }
        if self.has(Bug::SnapshotLosesWorkers) {
            snapshot["workers"] = serde_json::json!({});
        }
    }
}

/// Bugs that are injected together, and the checkers that must each detect them.
pub struct BugCase {
    pub bugs: &'static [Bug],
    /// Each checker with a seed for which it detects the bugs, as long as the model's random
    /// sequence is unchanged.
    pub detected_by: &'static [(&'static str, u64)],
}

/// Bugs that must cause no violation, because the safeguard described in `covered_by` compensates.
/// With `CommitUndecided` the Raft log gives no protection, so the target's safeguards must
/// suffice.
pub struct SafeguardCase {
    pub without: &'static [Bug],
    /// The checker to run, or "" for all checkers.
    pub asked: &'static str,
    pub covered_by: &'static str,
}

macro_rules! bug_cases {
    ($( [$($bug:ident)*] => $($checker:literal $seed:literal)*; )*) => {
        &[$( BugCase { bugs: &[$(Bug::$bug),*], detected_by: &[$(($checker, $seed)),*] }, )*]
    };
}

macro_rules! safeguard_cases {
    ($( [$($bug:ident)*] $asked:literal: $text:literal; )*) => {
        &[$( SafeguardCase { without: &[$(Bug::$bug),*], asked: $asked, covered_by: $text }, )*]
    };
}

pub const BUG_CASES: &[BugCase] = bug_cases! {
    [CommitUndecided] => "no_commit_without_decision" 0;
    [DecisionNotLogged] => "no_commit_without_decision" 0;
    [NoEpochCheck] => "decision_stable" 178;
    [RollBackDecided] => "decision_stable" 16;
    [BeginsAgain] => "decision_stable" 44;
    [NoPoison TagNotLooked] => "decision_stable" 37;
    [ShareLock OlderLeft NoLedgerKey] => "decision_stable" 128;
    [OlderLeft] => "liveness" 48;
    [NoLedger] => "ledger_matches" 0 "liveness" 16;
    [NotaIsDone NoKill] => "ledger_matches" 272;
    [NoPoison] => "exactly_once" 0;
    [NoWarnings] => "exactly_once" 66 "liveness" 66;
    [NoPoison BlindVerify] => "completed_has_all_rows" 0;
    [NoWarnings BlindVerify] => "completed_has_all_rows" 66;
    [ClosedRanges] => "no_lost_key" 0 "exactly_once" 0 "completed_has_all_rows" 0;
    [OpenRanges] => "no_lost_key" 0 "exactly_once" 0 "completed_has_all_rows" 0;
    [NoResolve] => "liveness" 8;
    [NoResolve NoFence] => "no_orphans" 8;
    [KeepsBooks] => "no_orphans" 0;
    [KeepsSessions] => "no_orphans" 0;
    [ZombieBegins] => "no_orphans" 1006;
    [LedgerNotReread NoLedgerKey] => "single_owner" 24;
    [NoFence NoKill NoLedgerKey] => "single_owner" 549;
    [CommitUndecided NoFence NoKill NoLedgerKey] => "single_owner" 101;
    [SaysOnce] => "liveness" 0;
    [WallClock] => "liveness" 43;
    [MoreSlots] => "bounded" 0;
    [ForgetsLeases] => "schedule_stable" 0;
    [UnloggedChange] => "replay" 0;
    [NoReindex] => "replay" 0 "state" 0;
    [SnapshotLosesWorkers] => "state" 3 "replay" 0;
    [SnapshotLosesEpochs] => "state" 0 "replay" 0;
    [SnapshotLosesTotals] => "state" 0 "replay" 0;
    [SnapshotSkipsPhase] => "state" 3 "replay" 3;
    [NoMarkFence NoKill] => "changes_once" 794;
    [MarkApart] => "changes_once" 18 "position_monotonic" 19;
    [FollowsFromNow] => "changes_once" 16;
    [KeepsLog] => "no_orphans" 16;
    [BelievesLog] => "unlogged_changes_detected" 17;
    [BlindCompare] => "unlogged_changes_detected" 17;
    [IgnoresCopied] => "no_lost_commit" 1_000_000_219;
    [IgnoresApplied] => "no_lost_commit" 1_000_000_260;
    [SkipsGap] => "changes_once" 1_000_000_004 "rows_match_source" 1_000_000_004;
    [PositionAfterRepair] => "rows_match_source" 1_000_000_002;
    [NoResyncFence] => "changes_once" 1_000_000_046;
    [NoLaneFence] => "rows_match_source" 1_000_000_708;
    [IgnoresSpooled] => "no_lost_commit" 1_000_000_197;
    [SkipsUntilSeal] => "rows_match_source" 1_000_000_005;
    [ForgetsSnapshot] => "keyless_rows_match" 1_000_000_004;
    [NoDisplacement] => "unique_values" 1_000_000_087;
};

pub const REDUNDANT_SAFEGUARDS: &[SafeguardCase] = safeguard_cases! {
    [NoFence] "": "ledger key, KILL";
    [NoMarkFence] "": "KILL";
    [NoKill] "": "the fence's lock, ledger key";
    [NoLedgerKey] "": "ledger read again under the fence";
    [LedgerNotReread] "single_owner": "ledger key";
    [NoFence NoKill] "single_owner": "ledger key";
    [NoFence NoLedgerKey] "single_owner": "KILL";
    [CommitUndecided NoKill NoLedgerKey] "single_owner": "the fence, updated by the load transaction";
    [CommitUndecided NoKill NoFence] "single_owner": "ledger key";
    [OlderLeft NoLedgerKey] "decision_stable": "the fence's lock, which outlives PREPARE";
    [ShareLock] "": "older transactions are ended first, ledger key";
    [NotaIsDone] "": "KILL before the second try";
    [TagNotLooked] "": "a failed statement aborts the transaction";
    [BlindVerify] "": "nothing wrong is committed";
    [OldTerms] "": "revoked leases are remembered, decisions are logged";
};
