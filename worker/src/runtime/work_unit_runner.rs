//! Starts, signals and stops work units to match the leader's directives, and keeps each outcome
//! until the leader has processed it.
//!
//! Each lease runs at most once on a worker. A finished unit is kept until the directives no longer
//! list it. Its epoch is then remembered, so that late or duplicate directives are answered with
//! `Released`. The only exception is `Commit`: for a transaction left prepared on the target, or
//! for an unknown lease, it starts a unit that completes the commit.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use common::base::id::{JobId, JobUid};
use common::base::limits;
use common::cdc::table_counts::TableCounts;
use common::protocol::job_resources::JobResources;
use common::protocol::lease::{Epoch, Lease, WorkUnit as UnitNo};
use common::protocol::messages::{
    Ack, Directive, UnitProgress, WorkOrder, WorkUnitOutcome, reconcile,
};
use common::protocol::observations::IndexProgress;
use common::protocol::task::TaskKind;
use connector_base::shared::commit_and_stop_signals::{UnitSignal, UnitStopReason, wait_for_stop};
use futures::future::BoxFuture;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, watch};
use tokio::task::{Id, JoinError, JoinSet};
use tokio::time::sleep;

use super::progress_meter::ProgressMeter;
use super::work_unit_context::{UnitExit, UnitInput, WorkerServices, exit_aborted};

/// The runtime for work units. It is separate from the leader session, so that seconds of
/// computation on a large value cannot delay heartbeats and cost the worker its leases.
static UNIT_RUNTIME: LazyLock<Runtime> = LazyLock::new(|| start_runtime("unit"));
/// The runtime for continuous CDC and the spool. Among units that copy or compare rows, each of their
/// statements would wait for a batch of every other unit.
static CDC_RUNTIME: LazyLock<Runtime> = LazyLock::new(|| start_runtime("cdc"));

fn start_runtime(name: &str) -> Runtime {
    let threads = Builder::new_multi_thread()
        .thread_name(name)
        .enable_all()
        .build();
    threads.expect("cannot start the threads for work units")
}

/// The steps of a cutover stay together, because only one runtime can use a pooled connection.
fn runtime_for(order: &WorkOrder) -> &'static Runtime {
    match order {
        WorkOrder::Run { task } if task.is_endless() || matches!(task, TaskKind::RetainLog(_)) => {
            &CDC_RUNTIME
        }
        _ => &UNIT_RUNTIME,
    }
}

/// The function that runs one work unit. Tests replace it with a stub.
pub(crate) type RunUnit = fn(UnitInput) -> BoxFuture<'static, UnitExit>;

/// A work unit that is running, or whose outcome the leader has not processed yet.
struct TrackedUnit {
    uid: JobUid,
    kind: &'static str,
    signal: watch::Sender<UnitSignal>,
    meter: Arc<ProgressMeter>,
    running: bool,
    /// Whether the latest directives list this work unit.
    wanted: bool,
    outcome: Option<WorkUnitOutcome>,
    /// Whether the work unit was released without being started.
    refused: bool,
}

/// The highest revoked epoch of each work unit. The oldest entries are evicted first, because late
/// directives are delayed by seconds at most.
#[derive(Default)]
struct RevokedLeases {
    newest: HashMap<(JobUid, UnitNo), Epoch>,
    order: VecDeque<(JobUid, UnitNo)>,
}

impl RevokedLeases {
    fn add(&mut self, uid: &JobUid, lease: Lease) {
        let key = (uid.clone(), lease.unit);
        if let Some(newest) = self.newest.get_mut(&key) {
            *newest = lease.epoch.max(*newest);
            return;
        }
        if self.order.len() == limits::LEASES_REMEMBERED_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.newest.remove(&oldest);
        }
        self.order.push_back(key.clone());
        self.newest.insert(key, lease.epoch);
    }

    fn is_revoked(&self, uid: &JobUid, lease: Lease) -> bool {
        let newest = self.newest.get(&(uid.clone(), lease.unit));
        newest.is_some_and(|newest| lease.epoch <= *newest)
    }
}

/// Manages all work units of this worker.
pub(crate) struct UnitRunner {
    units: BTreeMap<Lease, TrackedUnit>,
    history: RevokedLeases,
    tasks: JoinSet<UnitExit>,
    leases: HashMap<Id, Lease>,
    prepared: mpsc::Receiver<(Lease, WorkUnitOutcome)>,
    prepared_sender: mpsc::Sender<(Lease, WorkUnitOutcome)>,
    shared: Arc<WorkerServices>,
    run: RunUnit,
    /// Whether new work units are released instead of started.
    closed: bool,
}

impl UnitRunner {
    pub(crate) fn new(shared: Arc<WorkerServices>, run: RunUnit) -> UnitRunner {
        let (prepared_sender, prepared) = mpsc::channel(limits::PREPARED_QUEUE);
        UnitRunner {
            units: BTreeMap::new(),
            history: RevokedLeases::default(),
            tasks: JoinSet::new(),
            leases: HashMap::new(),
            prepared,
            prepared_sender,
            shared,
            run,
            closed: false,
        }
    }

    /// Starts, stops and commits work units to match the complete list of directives. Returns true
    /// if there is a new outcome to report.
    pub(crate) fn apply_directives(&mut self, directives: Vec<Directive>) -> bool {
        let commits: BTreeSet<Lease> = directives
            .iter()
            .filter(|directive| directive.order == WorkOrder::Commit)
            .map(|directive| directive.lease)
            .collect();
        // To commit a unit that was left prepared or never started, treat it as unknown, which
        // starts it.
        let known = self.units.iter().filter(|(lease, unit)| {
            let left = unit.outcome.iter().any(WorkUnitOutcome::is_prepared) || unit.refused;
            !(left && !unit.running && commits.contains(lease))
        });
        let known: BTreeMap<Lease, ()> = known.map(|(lease, _)| (*lease, ())).collect();
        let steps = reconcile(&known, &directives);
        if steps.start.len() + steps.stop.len() > 0 {
            tracing::debug!(%steps, "applying directives");
        }
        self.shared.snapshots.keep_only(&directives);
        let mut has_updates = false;
        for lease in steps.stop {
            self.revoke(lease);
        }
        for directive in steps.start {
            has_updates |= self.start(directive);
        }
        for lease in steps.commit {
            self.commit(lease);
        }
        let jobs = self.units.keys().map(|lease| lease.job).collect();
        self.shared.contexts.keep_only(&jobs);
        self.shared.presence.keep_only(&jobs);
        has_updates
    }

    fn start(&mut self, directive: Directive) -> bool {
        let lease = directive.lease;
        let (sender, word) = watch::channel(UnitSignal::default());
        let over = self.history.is_revoked(&directive.uid, lease);
        if over && directive.order != WorkOrder::Commit {
            tracing::info!(%lease, "ignoring a directive for a lease that was already revoked");
        }
        let refused = (self.closed || over) && directive.order != WorkOrder::Commit;
        let unit = TrackedUnit {
            uid: directive.uid.clone(),
            kind: kind_of(&directive.order),
            signal: sender,
            meter: Arc::new(ProgressMeter::default()),
            running: !refused,
            wanted: true,
            outcome: refused.then_some(WorkUnitOutcome::Released),
            refused,
        };
        if !refused {
            tracing::debug!(%lease, work = ?unit.kind, "work unit started");
            self.shared.metrics.unit_started();
            let runtime = runtime_for(&directive.order);
            let overdue = stop_grace_expired(word.clone());
            let work = (self.run)(UnitInput {
                directive,
                shared: Arc::clone(&self.shared),
                meter: Arc::clone(&unit.meter),
                signal: word,
                prepared: self.prepared_sender.clone(),
            });
            let task = async move {
                tokio::select! {
                    biased;
                    ended = work => ended,
                    () = overdue => exit_aborted("the work unit did not stop in time, so its database connections were \
                         closed"),
                }
            };
            let task = self.tasks.spawn_on(task, runtime.handle());
            self.leases.insert(task.id(), lease);
        }
        self.units.insert(lease, unit);
        refused
    }

    fn commit(&mut self, lease: Lease) {
        let Some(unit) = self.units.get_mut(&lease) else {
            return;
        };
        if unit.running {
            // The leader has decided to commit, so the prepare acknowledgement is no longer needed.
            unit.outcome = None;
            unit.signal
                .send_if_modified(|word| !std::mem::replace(&mut word.commit, true));
        }
    }

    fn revoke(&mut self, lease: Lease) {
        let Some(unit) = self.units.get_mut(&lease) else {
            return;
        };
        self.history.add(&unit.uid, lease);
        if unit.running {
            unit.wanted = false;
            signal_stop(unit, UnitStopReason::LeaseLost);
        } else {
            self.units.remove(&lease);
        }
    }

    /// Stops all work units. Their outcomes are kept for the next leader.
    pub(crate) fn stop_all(&mut self, stop: UnitStopReason) {
        for unit in self.units.values_mut().filter(|unit| unit.running) {
            signal_stop(unit, stop);
        }
        self.shared.snapshots.keep_only(&[]);
    }

    /// Checks the cluster's jobs against the policy, and stops the work that has lost a rule.
    pub(crate) fn enforce_policy(&mut self, jobs: &BTreeMap<JobId, JobResources>) {
        // The workers in a coordinator's process are all alike and have no policy.
        if self.shared.contexts.local_plans.get().is_some() {
            return;
        }
        let denied = self.shared.policy.track_jobs(jobs);
        for (lease, unit) in &mut self.units {
            // An earlier stop reason decides whether a prepared transaction may be rolled back.
            let is_stopping = unit.signal.borrow().stop.is_some();
            if unit.running && !is_stopping && denied.contains(&lease.job) {
                tracing::warn!(%lease, "stopping a work unit that the policy does not allow");
                signal_stop(unit, UnitStopReason::Shutdown);
            }
        }
    }

    /// Stops accepting work. Work units assigned from now on are released immediately.
    pub(crate) fn close(&mut self) {
        self.closed = true;
    }

    /// Waits until a work unit prepares its transaction or finishes. Cancel safe.
    pub(crate) async fn next_event(&mut self) {
        // The order matters: a unit reports that it is prepared before it finishes.
        tokio::select! {
            biased;
            Some((lease, outcome)) = self.prepared.recv() => self.on_prepared(lease, outcome),
            Some(ended) = self.tasks.join_next_with_id() => self.on_finished(ended),
        }
    }

    fn on_prepared(&mut self, lease: Lease, outcome: WorkUnitOutcome) {
        if let Some(unit) = self.units.get_mut(&lease) {
            unit.outcome = Some(outcome);
        }
    }

    fn on_finished(&mut self, ended: Result<(Id, UnitExit), JoinError>) {
        let (id, ended) = match ended {
            Ok(ended) => ended,
            Err(error) => (
                error.id(),
                exit_aborted("the work unit panicked or was cancelled"),
            ),
        };
        let Some(lease) = self.leases.remove(&id) else {
            return;
        };
        let Some(unit) = self.units.get_mut(&lease) else {
            return;
        };
        let outcome = match ended {
            UnitExit::Report(outcome) => Some(outcome),
            UnitExit::LeftPrepared => None,
        };
        tracing::debug!(%lease, work = ?unit.kind, "work unit finished");
        self.shared.metrics.unit_ended(unit.kind, outcome.as_ref());
        if let Some(WorkUnitOutcome::Failed { class, failure }) = &outcome {
            tracing::warn!(%lease, ?class, %failure, "work unit failed");
        }
        if !unit.wanted {
            self.units.remove(&lease);
            return;
        }
        unit.running = false;
        if outcome.is_some() {
            unit.outcome = outcome;
        }
    }

    pub(crate) fn running(&self) -> Vec<Lease> {
        let running = self.units.iter().filter(|(_, unit)| unit.running);
        running.map(|(lease, _)| *lease).collect()
    }

    /// Returns whether no work unit is running.
    pub(crate) fn is_idle(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Returns whether no work unit is running and the leader has processed all outcomes.
    pub(crate) fn is_empty(&self) -> bool {
        self.units.is_empty()
    }

    pub(crate) fn acks(&self) -> Vec<Ack> {
        let acks = self.units.iter().filter_map(|(lease, unit)| {
            Some(Ack {
                lease: *lease,
                outcome: unit.outcome.clone()?,
            })
        });
        acks.collect()
    }

    pub(crate) fn progress(&self) -> Vec<UnitProgress> {
        let running = self.units.iter().filter(|(_, unit)| unit.running);
        running
            .map(|(lease, unit)| unit.meter.progress(*lease))
            .collect()
    }

    /// Returns one page of the counts of each CDC task, or all counts of a task that has ended.
    pub(crate) fn table_counts(&self) -> Vec<(JobId, TableCounts)> {
        const PAGE_TABLES: usize = 128;
        let pages = self.units.iter().filter_map(|(lease, unit)| {
            let limit = if unit.running {
                PAGE_TABLES
            } else {
                usize::MAX
            };
            Some((lease.job, unit.meter.table_counts(limit)?))
        });
        pages.collect()
    }

    pub(crate) fn index_builds(&self) -> Vec<(Lease, IndexProgress)> {
        let units = self.units.iter();
        units
            .filter_map(|(lease, unit)| Some((*lease, unit.meter.index_progress()?)))
            .collect()
    }

    pub(crate) fn shard_warnings(&self) -> Vec<(JobId, String)> {
        let units = self.units.iter();
        units
            .filter_map(|(lease, unit)| Some((lease.job, unit.meter.shard_warning()?)))
            .collect()
    }

    /// Returns the unique id of each job that has a work unit on this worker.
    pub(crate) fn jobs(&self) -> BTreeMap<JobId, JobUid> {
        let jobs = self
            .units
            .iter()
            .map(|(lease, unit)| (lease.job, unit.uid.clone()));
        jobs.collect()
    }

    /// Aborts all work units that are still running.
    pub(crate) async fn abort_all(&mut self) {
        self.tasks.shutdown().await;
    }
}

fn signal_stop(unit: &mut TrackedUnit, stop: UnitStopReason) {
    unit.signal
        .send_if_modified(|word| word.stop.replace(stop) != Some(stop));
}

fn kind_of(order: &WorkOrder) -> &'static str {
    match order {
        WorkOrder::Prepare { .. } | WorkOrder::PrepareGroup { .. } => "partition",
        WorkOrder::Commit => "finish",
        WorkOrder::Run { task } => task.name(),
    }
}

/// Completes when the grace period after a work unit's stop signal has expired.
async fn stop_grace_expired(mut word: watch::Receiver<UnitSignal>) {
    wait_for_stop(&mut word).await;
    sleep(Duration::from_millis(limits::UNIT_STOP_MS)).await;
}
