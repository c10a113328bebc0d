//! The leader's throttling state for all jobs during one term.
//!
//! Only lasting throttle reasons are written to the Raft log. A new leader rebuilds the rest from
//! the rate shares and measurements that workers report.

mod auto_throttle;
mod connection_budget;
pub(crate) mod connection_ledger;
mod duty_cycle;
mod group_rates;
mod impact_detection;
mod inputs;
mod job_controller;
mod load_limits;
pub(crate) mod rate_shares;
pub(crate) mod server_limits;

use std::collections::{BTreeMap, BTreeSet};

use self::connection_budget::ConnectionBudgets;
use self::inputs::{LatestReports, StatementRates, ThrottleInputs};
use self::job_controller::ThrottleController;
use crate::state::{Command, EventKind, Job, State};
use common::base::id::{JobId, Millis, WorkerId};
use common::cdc::table_counts::TableCounts;
use common::protocol::observations::WorkerObservations;
use common::protocol::server_capacity::ServerSharing;
use common::throttle::SHARE_VALIDITY_MS;
use common::throttle::SchedulingLimits;
use common::throttle::{Kind, ThrottleReason};
use common::throttle::{ThrottleDirectives, ThrottleReport};

/// Minimum duration of a throttle reason before it is written to the Raft log, and minimum interval
/// between such records.
const RECORD_AFTER_MS: u64 = 3_000;
const RECORD_INTERVAL_MS: u64 = 30_000;
/// Minimum interval between records of reasons that fluctuate with the load, so that they do not
/// crowd out other events.
const SOFT_RECORD_INTERVAL_MS: u64 = 600_000;

/// A sample of a worker's cumulative statement counts, by server.
#[derive(Clone, Debug)]
struct StatementCountSample {
    at: Millis,
    counts: BTreeMap<String, u64>,
}

/// The throttle controllers of all active jobs, and the worker reports that feed them.
#[derive(Clone, Debug, Default)]
pub struct ClusterThrottle {
    started_at: Option<Millis>,
    reports: LatestReports,
    samples: BTreeMap<WorkerId, StatementCountSample>,
    statement_rates: StatementRates,
    controllers: BTreeMap<JobId, ThrottleController>,
    pub(crate) connections: ConnectionBudgets,
    /// The observations in each worker's latest report.
    pub(crate) observations: BTreeMap<WorkerId, WorkerObservations>,
    /// The workers that must not get work of a job, as `control::placement` has decided.
    pub(crate) excluded: BTreeSet<(JobId, WorkerId)>,
    /// What each job is waiting for if all available workers are excluded.
    pub(crate) placement_waits: BTreeMap<JobId, String>,
    /// The time since which no available worker has been able to run each job.
    pub(crate) refused_since: BTreeMap<JobId, Millis>,
    /// The last counts that the observations had for each job.
    pub(crate) table_counts: BTreeMap<JobId, TableCounts>,
}

/// Returns the job whose limits apply to `id`: the parent job for a reload, otherwise the job
/// itself.
fn limiting_job(state: &State, id: JobId, job: &Job) -> JobId {
    let parent = job.spec.reloaded_job();
    let parent = parent.filter(|parent| {
        state
            .job(*parent)
            .is_some_and(|job| !job.phase().is_ended())
    });
    parent.unwrap_or(id)
}

impl ClusterThrottle {
    pub(crate) fn may_run(&self, worker: WorkerId, job: JobId) -> bool {
        !self.excluded.contains(&(job, worker))
    }

    /// Records a worker's throttle report and updates its statement rates.
    pub fn hear(&mut self, now: Millis, worker: WorkerId, report: ThrottleReport) {
        let known = self.samples.get(&worker);
        let passed = known.map_or(u64::MAX, |known| now.since(known.at));
        if passed >= 1_000 {
            let counts = report.servers.clone();
            // A rate needs two samples. Until then it is unknown, not zero.
            if let Some(known) = known {
                let per_second = |(name, count): (&String, &u64)| {
                    let before = known.counts.get(name).unwrap_or(count);
                    let grown = count.saturating_sub(*before);
                    (name.clone(), grown.saturating_mul(1_000) / passed)
                };
                let rates = counts.iter().map(per_second).collect();
                self.statement_rates.insert(worker, rates);
            }
            self.samples
                .insert(worker, StatementCountSample { at: now, counts });
        }
        if let Some(connections) = &report.connections {
            self.connections.record_report(now, worker, connections);
        }
        self.reports.insert(worker, (now, report));
    }

    /// Computes the initial limits, unless that is already done. A new leader calls this before it
    /// assigns work.
    pub fn begin(&mut self, state: &State, term: u64, now: Millis) {
        if self.started_at.is_none() {
            self.decide(state, term, now);
        }
    }

    /// Recomputes the limits of every active job.
    pub fn decide(&mut self, state: &State, term: u64, now: Millis) {
        let is_first = self.started_at.is_none();
        self.started_at.get_or_insert(now);
        self.reports
            .retain(|_, (at, _)| now.since(*at) < 2 * SHARE_VALIDITY_MS);
        let reports = &self.reports;
        self.samples
            .retain(|worker, _| reports.contains_key(worker));
        self.statement_rates
            .retain(|worker, _| reports.contains_key(worker));
        self.table_counts.retain(|job, _| state.job(*job).is_some());
        self.observations
            .retain(|worker, _| state.worker(*worker).is_some());
        let mut connections = std::mem::take(&mut self.connections);
        connections.update(state, now, &self.observations);
        connections.choose_measurers(state, now, |worker, job| self.may_run(worker, job));
        self.connections = connections;
        let unknown = self.has_unreported_shares(state, now);
        let mut groups: BTreeMap<JobId, Vec<(JobId, &Job)>> = BTreeMap::new();
        for (id, job) in state.active_jobs() {
            // A job has a lower ID than its reloads, so it comes first.
            groups
                .entry(limiting_job(state, id, job))
                .or_default()
                .push((id, job));
        }
        self.controllers.retain(|root, _| groups.contains_key(root));
        let inputs = ThrottleInputs {
            now,
            term,
            state,
            said: &self.reports,
            observations: &self.observations,
            statements: &self.statement_rates,
            is_first,
            unknown,
        };
        for (root, group) in &groups {
            let workers = state.workers().map(|(worker, _)| worker);
            let allowed = Vec::from_iter(workers.filter(|worker| self.may_run(*worker, *root)));
            let control = self
                .controllers
                .entry(*root)
                .or_insert_with(ThrottleController::new);
            control.allowed_workers = allowed;
            // A cutover is not throttled, and each of its short tasks would restart the probe.
            control.needs_probe = group
                .iter()
                .filter(|(id, _)| !state.is_waited_for(*id))
                .any(|(id, job)| self.connections.needs_latency_probe(*id, job));
            control.decide(&inputs, group);
        }
        let jobs = self
            .controllers
            .iter()
            .map(|(id, controller)| (*id, controller.wants_rate(now)));
        let shares = group_rates::group_shares(state, jobs);
        for (id, control) in &mut self.controllers {
            control.group_share = shares.get(id).copied();
        }
    }

    /// Returns true if a worker may still use a rate share from an earlier leader that it has not
    /// reported to this leader.
    fn has_unreported_shares(&self, state: &State, now: Millis) -> bool {
        let started = self.started_at.unwrap_or(now);
        if now.since(started) > SHARE_VALIDITY_MS + SHARE_VALIDITY_MS / 10 {
            return false;
        }
        let unreported = |worker: &WorkerId| !self.reports.contains_key(worker);
        let silent = state.workers().any(|(worker, record)| {
            // A worker that joined during this term has no share from an earlier leader.
            record.joined_at < started && unreported(&worker)
        });
        silent || has_recently_lost_worker(state, started)
    }

    /// Returns the throttle directives for a worker.
    pub fn orders(&self, state: &State, worker: WorkerId) -> ThrottleDirectives {
        let mut directives = ThrottleDirectives {
            connections: self.connections.directives(state, worker),
            ..ThrottleDirectives::default()
        };
        for (id, job) in state.active_jobs() {
            let Some(control) = self.controllers.get(&limiting_job(state, id, job)) else {
                continue;
            };
            if !state.is_waited_for(id) {
                directives.paces.extend(control.pace(id, worker));
            }
            if !job.spec.is_reload() {
                directives.watches.extend(control.watch(id, job, worker));
            }
        }
        directives
    }

    /// Returns the claims of other jobs on the server of each endpoint, by URL.
    pub fn shared_servers(&self, state: &State) -> BTreeMap<String, ServerSharing> {
        self.connections.shared_servers(state)
    }

    /// Returns the controller that throttles a job, or `None` if the job has ended or a cutover is
    /// waiting for it.
    fn controller(&self, state: &State, id: JobId) -> Option<&ThrottleController> {
        let job = state.job(id).filter(|job| !job.phase().is_ended())?;
        if state.is_waited_for(id) {
            return None;
        }
        self.controllers.get(&limiting_job(state, id, job))
    }

    pub fn gate(&self, state: &State, id: JobId) -> SchedulingLimits {
        self.controller(state, id)
            .map(ThrottleController::gate)
            .unwrap_or_default()
    }

    /// Returns the current reasons for throttling a job, most severe first.
    pub fn reasons(&self, state: &State, id: JobId) -> Vec<ThrottleReason> {
        let control = self.controller(state, id);
        control.map_or_else(Vec::new, |control| control.reasons().cloned().collect())
    }

    /// Returns the milliseconds for which a job was throttled during this leader's term, by reason.
    pub fn spent(&self, id: JobId) -> impl Iterator<Item = (Kind, u64)> + '_ {
        let spent = self.controllers.get(&id).map(|control| &control.spent);
        spent.into_iter().flatten().map(|(kind, ms)| (*kind, *ms))
    }

    /// Returns commands that record in the Raft log the throttle reasons that have persisted or
    /// ended since the last record.
    pub fn notes(&self, state: &State, now: Millis) -> Vec<Command> {
        let note = |(id, control): (&JobId, &ThrottleController)| {
            let job = state.job(*id)?;
            let lasts = |reason: &&ThrottleReason| now.since(reason.since_ms) >= RECORD_AFTER_MS;
            let reasons: Vec<ThrottleReason> = control.reasons().filter(lasts).cloned().collect();
            let known = job.monitoring.throttled.as_ref();
            let kinds = |reasons: &[ThrottleReason]| -> Vec<(Kind, bool)> {
                reasons
                    .iter()
                    .map(|reason| (reason.reason, reason.pauses))
                    .collect()
            };
            let before = known.map(|known| kinds(&known.reasons)).unwrap_or_default();
            let after = kinds(&reasons);
            let mut changed = { before.iter() }
                .filter(|entry| !after.contains(entry))
                .chain(after.iter().filter(|entry| !before.contains(entry)));
            let every = if changed.all(|(kind, _)| kind.is_soft()) {
                SOFT_RECORD_INTERVAL_MS
            } else {
                RECORD_INTERVAL_MS
            };
            let early = known.is_some_and(|known| now.since(known.noted_at) < every);
            if before == after || early {
                return None;
            }
            Some(Command::NoteThrottled { job: *id, reasons })
        };
        self.controllers.iter().filter_map(note).collect()
    }
}

/// Returns true if a worker that was declared lost shortly before this term began may still be
/// using its rate share.
fn has_recently_lost_worker(state: &State, started: Millis) -> bool {
    let lately = |at: Millis| at <= started && started.since(at) <= SHARE_VALIDITY_MS;
    let mut events = state
        .newest_events()
        .take_while(|event| event.at.plus(2 * SHARE_VALIDITY_MS) >= started);
    events.any(|event| match &event.kind {
        EventKind::WorkerLost { reason, .. } => {
            let ended = matches!(reason.as_str(), "stopped" | "restarted");
            lately(event.at) && !ended
        }
        _ => false,
    })
}
