//! Connection budgets: the number of a job's bulk work units that may use its source and its target.
//!
//! One worker counts each server's spare connections. A budget is the units that are running plus a
//! share of the connections that the ledger has not booked. A refused connection reveals a limit
//! that cannot be measured, such as a proxy's, and lowers a ceiling that then rises again. A budget
//! is never less than one unit.

use std::collections::{BTreeMap, BTreeSet};

use super::connection_ledger::{BulkRoom, ConnectionLedger};
use super::server_limits::{
    JobSide, LimitKey, Measurement, SETTLE_MS, ServerLimits, endpoint_of, has_several_migrations,
    is_replicating, running_bulk_units, wants_to_work,
};
use crate::state::{Job, Phase, State};
use common::base::id::{JobId, Millis, WorkerId};
use common::protocol::observations::WorkerObservations;
use common::protocol::server_capacity::ServerSharing;
use common::throttle::MonitoredSide;
use common::throttle::{ConnectionDirective, ConnectionReport};

/// The budget of a lone job until the first measurement.
const UNMEASURED_UNITS: u32 = 4;
/// Intervals between measurements: normally, and while the budget far exceeds the cluster's slots.
const MEASURE_INTERVAL_MS: u64 = 1_000;
const AMPLE_MEASURE_INTERVAL_MS: u64 = 10_000;
/// Time without a report after which another worker measures.
const SILENCE_MS: u64 = 2_000;
/// Time after a refusal during which the ceiling does not rise.
const REFUSAL_HOLD_MS: u64 = 5_000;

/// The budget of one side of a job.
#[derive(Clone, Debug, Default)]
struct Budget {
    running: u32,
    /// The time until which the budget is kept current, or `None` while the job has no work.
    active_until: Option<Millis>,
    /// The worker that measures this endpoint, and the interval in milliseconds.
    measurer: Option<(WorkerId, u64)>,
    sharing: ServerSharing,
    /// The connections that are free for bulk work.
    spare: Option<i64>,
    measured: Option<u32>,
    /// The time of the last refusal, and the limit that it caused.
    ceiling: Option<(Millis, u32)>,
}

impl Budget {
    fn units(&self) -> u32 {
        let measured = self.measured.unwrap_or(UNMEASURED_UNITS.max(self.running));
        let ceiling = self.ceiling.map_or(u32::MAX, |(_, units)| units);
        measured.min(ceiling).max(1)
    }

    fn record_measurement(&mut self, now: Millis, spare: Option<i64>, sharers: i64) {
        let units = match spare {
            // Take half at a time: running units may not have connected yet, and a worker's first
            // unit needs additional sessions.
            Some(spare @ 0..) => i64::from(self.running) + spare / (2 * sharers),
            Some(deficit) => i64::from(self.running) + deficit.div_euclid(sharers),
            // If the server was never measured, grow until it refuses.
            None if self.spare.is_none() => i64::from(self.running) + i64::from(UNMEASURED_UNITS),
            None => self.units().into(),
        };
        self.measured = Some(u32::try_from(units.max(0)).unwrap_or(u32::MAX));
        self.spare = spare.or(self.spare);
        if !self.was_refused(now)
            && let Some((_, ceiling)) = &mut self.ceiling
        {
            *ceiling = ceiling.saturating_add(1 + *ceiling / 8);
        }
    }

    fn record_refusals(&mut self, now: Millis, refused: u64) {
        let refused = u32::try_from(refused).unwrap_or(u32::MAX);
        self.ceiling = Some((now, self.units().min(self.running).saturating_sub(refused)));
    }

    fn was_refused(&self, now: Millis) -> bool {
        self.ceiling
            .is_some_and(|(at, _)| now.since(at) < REFUSAL_HOLD_MS)
    }
}

/// The connection budgets of all jobs.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectionBudgets {
    budgets: BTreeMap<JobSide, Budget>,
    servers: ServerLimits,
    reports: BTreeMap<WorkerId, (Millis, Vec<ConnectionReport>)>,
    /// The measurements that were reported since the last update.
    unread: BTreeMap<JobSide, (WorkerId, Option<i64>)>,
    has_several_migrations: bool,
}

impl ConnectionBudgets {
    pub(crate) fn record_report(
        &mut self,
        now: Millis,
        worker: WorkerId,
        reports: &[ConnectionReport],
    ) {
        // The counts in a worker's first report to this leader may be old.
        let Some((_, previous)) = self.reports.insert(worker, (now, reports.to_vec())) else {
            return;
        };
        for report in reports {
            let key = (report.job, report.side);
            let Some(budget) = self.budgets.get_mut(&key) else {
                continue;
            };
            let before = previous.iter().find(|old| (old.job, old.side) == key);
            let (measurements, refusals) =
                before.map_or((0, 0), |old| (old.measurements, old.refusals));
            if report.refusals > refusals {
                budget.record_refusals(now, report.refusals - refusals);
            }
            if report.measurements > measurements {
                self.unread.insert(key, (worker, report.spare));
            }
        }
    }

    /// Updates the budgets from the replicated state and the new measurements.
    pub(crate) fn update(
        &mut self,
        state: &State,
        now: Millis,
        observations: &BTreeMap<WorkerId, WorkerObservations>,
    ) {
        self.reports
            .retain(|worker, _| state.worker(*worker).is_some());
        self.has_several_migrations = has_several_migrations(state);
        self.servers.update(state, now);
        self.track_jobs(state, now);
        let mut refreshed = BTreeSet::new();
        for (key, (worker, spare)) in std::mem::take(&mut self.unread) {
            let Some((job, budget)) = state.job(key.0).zip(self.budgets.get_mut(&key)) else {
                continue;
            };
            let url = &endpoint_of(job, key.1).url;
            let reported = observations
                .get(&worker)
                .and_then(|report| report.server_capacities.get(url));
            // The worker drops a result for which the leader has stopped asking.
            let Some(capacity) = reported else { continue };
            if capacity.spare.is_empty() {
                budget.record_measurement(now, spare, 1);
            }
            refreshed.extend(self.servers.record(now, key, capacity));
        }
        if !refreshed.is_empty() {
            self.divide_room(state, now, &refreshed);
        }
    }

    fn track_jobs(&mut self, state: &State, now: Millis) {
        let (mut previous, is_shared) = (
            std::mem::take(&mut self.budgets),
            self.has_several_migrations,
        );
        let has_budget = |job: &&Job| is_shared || (!job.phase().is_ended() && job.plan.is_some());
        for (key, used) in &self.servers.uses {
            let Some(job) = state.job(key.0).filter(has_budget) else {
                continue;
            };
            let mut budget = previous.remove(key).unwrap_or_default();
            budget.running = used.bulk_units;
            let runs_bulk = MonitoredSide::ALL
                .into_iter()
                .any(|side| running_bulk_units(job, side) > 0);
            let competes = is_shared && (used.is_working() || wants_to_work(job));
            if runs_bulk || competes || job.phase() == Phase::Creating {
                budget.active_until = Some(now.plus(SETTLE_MS));
            }
            if budget.active_until.is_none_or(|until| now >= until) {
                (budget.active_until, budget.measured, budget.spare) = (None, None, None);
            }
            if is_shared {
                budget.measured.get_or_insert(budget.running);
            } else {
                budget.sharing = ServerSharing::default();
            }
            self.budgets.insert(*key, budget);
        }
    }

    /// Recomputes the budgets whose tightest limit has just been measured.
    fn divide_room(&mut self, state: &State, now: Millis, refreshed: &BTreeSet<LimitKey>) {
        let mut ledger = ConnectionLedger::new(state, &self.servers);
        ledger.count_waiting_jobs();
        let mut by_limit: BTreeMap<&LimitKey, (BulkRoom<'_>, Vec<&mut Budget>)> = BTreeMap::new();
        for (key, budget) in &mut self.budgets {
            let used = self.servers.uses.get(key);
            let used = used.filter(|used| used.measurement != Measurement::Refused);
            if let Some(room) = used.and_then(|used| ledger.bulk_room(used))
                && refreshed.contains(room.limit)
            {
                budget.sharing = room.sharing;
                budget.sharing.lacks_replication_slot = key.1 == MonitoredSide::Source
                    && used.is_some_and(|used| ledger.lacks_replication_slot(key.0, used));
                let (_, budgets) = by_limit.entry(room.limit).or_insert((room, Vec::new()));
                budgets.push(budget);
            }
        }
        for (room, mut budgets) in by_limit.into_values() {
            divide(&mut budgets, now, room.free, room.sharers);
        }
    }

    /// Selects the endpoints to measure, one for each limit, and a worker that may open each.
    pub(crate) fn choose_measurers(
        &mut self,
        state: &State,
        now: Millis,
        may_run: impl Fn(WorkerId, JobId) -> bool,
    ) {
        let mut covered = BTreeSet::<LimitKey>::new();
        for (key, budget) in &mut self.budgets {
            budget.measurer = None;
            let Some(used) = self.servers.uses.get_mut(key) else {
                continue;
            };
            let is_active = budget.active_until.is_some();
            let is_needed = match used.measurement {
                Measurement::Pending => is_active || self.has_several_migrations,
                Measurement::Failed | Measurement::Unreachable | Measurement::Refused => is_active,
                Measurement::Measured(_) => {
                    is_active && used.measured_limits().any(|limit| !covered.contains(limit))
                }
            };
            let can_measure =
                |worker: WorkerId, at: Millis| now.since(at) < SILENCE_MS && may_run(worker, key.0);
            if is_needed
                && let Some((worker, _)) = self
                    .reports
                    .iter()
                    .find(|(worker, (at, _))| can_measure(**worker, *at))
            {
                let is_ample = !self.has_several_migrations && budget.units() / 2 > state.slots();
                let interval_ms = if is_ample {
                    AMPLE_MEASURE_INTERVAL_MS
                } else {
                    MEASURE_INTERVAL_MS
                };
                budget.measurer = Some((*worker, interval_ms));
                covered.extend(used.measured_limits().cloned());
            }
            used.set_asked(budget.measurer.is_some(), now);
        }
    }

    /// Returns the current bookings, against which the caller can admit further jobs.
    pub(crate) fn ledger<'a>(&'a self, state: &'a State) -> ConnectionLedger<'a> {
        ConnectionLedger::new(state, &self.servers)
    }

    /// Returns whether the job has work for which the latency of its source is worth a connection.
    pub(crate) fn needs_latency_probe(&self, id: JobId, job: &Job) -> bool {
        let source = self.servers.uses.get(&(id, MonitoredSide::Source));
        let budget = self.budgets.get(&(id, MonitoredSide::Source));
        let is_crowded = budget.is_some_and(|budget| budget.sharing.is_crowded);
        source.is_none_or(|used| used.is_working()) || !(is_replicating(job) || is_crowded)
    }

    /// Returns the claims of other jobs on each endpoint that has any, by URL.
    pub(crate) fn shared_servers(&self, state: &State) -> BTreeMap<String, ServerSharing> {
        let shared = self
            .budgets
            .iter()
            .filter(|(_, budget)| budget.sharing != ServerSharing::default());
        let by_url = shared.filter_map(|((job, side), budget)| {
            Some((
                endpoint_of(state.job(*job)?, *side).url.clone(),
                budget.sharing,
            ))
        });
        // Of several jobs with the same URL, the last one counts.
        let mut by_url = Vec::from_iter(by_url);
        by_url.sort_by_key(|(_, sharing)| sharing.lacks_replication_slot);
        BTreeMap::from_iter(by_url)
    }

    /// Returns the number of bulk work units that may use the job's source and its target. There is
    /// no budget until a worker has reported its connections.
    pub(crate) fn units(&self, job: JobId) -> [u32; 2] {
        MonitoredSide::ALL.map(|side| match self.budgets.get(&(job, side)) {
            Some(budget) if !self.reports.is_empty() => budget.units(),
            _ => u32::MAX,
        })
    }

    /// Returns the side of the job, if any, that has just refused a connection.
    pub(crate) fn refusing_side(&self, job: JobId, now: Millis) -> Option<MonitoredSide> {
        MonitoredSide::ALL.into_iter().find(|side| {
            let budget = self.budgets.get(&(job, *side));
            budget.is_some_and(|budget| budget.was_refused(now))
        })
    }

    pub(crate) fn directives(&self, state: &State, worker: WorkerId) -> Vec<ConnectionDirective> {
        if !self.reports.contains_key(&worker) {
            return Vec::new();
        }
        // Each worker should be able to open one more connection.
        let comfortable = self.reports.len() as i64 + i64::from(UNMEASURED_UNITS);
        let directive = |(&(job, side), budget): (&JobSide, &Budget)| {
            let measurer = budget.measurer.filter(|(measurer, _)| *measurer == worker);
            let unused = budget
                .spare
                .map(|spare| spare + i64::from(budget.sharing.reserved));
            Some(ConnectionDirective {
                job,
                side,
                endpoint: endpoint_of(state.job(job)?, side).clone(),
                measure_interval_ms: measurer.map_or(0, |(_, interval_ms)| interval_ms),
                is_scarce: unused.is_some_and(|unused| unused < comfortable),
            })
        };
        self.budgets.iter().filter_map(directive).collect()
    }
}

/// Divides the free connections under one limit. While a budget that is below an equal share is
/// used up, the larger ones shrink to that share.
fn divide(budgets: &mut [&mut Budget], now: Millis, free: i64, sharers: i64) {
    let running: i64 = budgets.iter().map(|budget| i64::from(budget.running)).sum();
    let equal_share = u32::try_from((running + free) / sharers).unwrap_or(0);
    for budget in budgets.iter_mut() {
        budget.record_measurement(now, Some(free), sharers);
    }
    let is_starved = |budget: &Budget| {
        budget.measured <= Some(budget.running)
            && (1..equal_share.saturating_sub(2)).contains(&budget.running)
    };
    if budgets.iter().any(|budget| is_starved(budget)) {
        for budget in budgets {
            budget.measured = budget.measured.min(Some(equal_share));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets jobs that always use their whole budget measure a server with `usable` connections at
    /// the same time, and returns the connections in use after each round.
    fn usage(budgets: &mut [Budget], usable: i64) -> Vec<i64> {
        let used = |budgets: &[Budget]| budgets.iter().map(|b| i64::from(b.running)).sum::<i64>();
        let round = |second: u64| {
            let (spare, sharers) = (usable - used(budgets), budgets.len() as i64);
            let now = Millis(second * 1_000);
            divide(&mut Vec::from_iter(budgets.iter_mut()), now, spare, sharers);
            for budget in budgets.iter_mut() {
                budget.running = budget.units();
            }
            used(budgets)
        };
        (0..20).map(round).collect()
    }

    #[test]
    fn jobs_on_one_server_follow_its_free_connections() {
        let mut budgets = vec![Budget::default(); 3];
        for usable in [300, 20, 100] {
            let used = usage(&mut budgets, usable);
            assert!(used.iter().all(|used| *used <= usable), "{used:?}");
            assert!(used[19] > usable - 6, "{used:?}");
        }
        assert_eq!(usage(&mut budgets, -5)[19], 3, "each job keeps one unit");
    }

    #[test]
    fn later_job_gets_a_fair_share() {
        let mut budgets = vec![Budget::default(); 2];
        usage(&mut budgets[..1], 60);
        usage(&mut budgets, 60);
        assert!(
            budgets.iter().all(|budget| budget.running >= 27),
            "{budgets:?}"
        );
    }

    #[test]
    fn budget_shrinks_after_refusals_and_recovers() {
        let mut budgets = [Budget::default()];
        assert_eq!(usage(&mut budgets, 21)[19], 20);
        budgets[0].record_refusals(Millis(0), 12);
        let used = usage(&mut budgets, 21);
        assert_eq!((used[0], used[4], used[19]), (8, 8, 20));
    }
}
