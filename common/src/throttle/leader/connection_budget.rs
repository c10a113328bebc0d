//! Connection budgets: the number of a job's bulk work units that may use its source and its target.
//!
//! One worker counts each server's spare connections. A budget is the units that are running plus a
//! share of those connections, so idle, monitoring and snapshot sessions and other jobs need no
//! accounting of their own. A refused connection reveals a limit that cannot be measured, such as a
//! proxy's, and lowers a ceiling that then rises again. A budget is never less than one unit.

use std::collections::BTreeMap;

use crate::base::id::{JobId, Millis, WorkerId};
use crate::schema::Engine;
use crate::spec::endpoint::Endpoint;
use crate::state::{Job, Phase, State};
use crate::throttle::MonitoredSide;
use crate::throttle::work_assignment_limits::{ThrottleClass, throttle_class};
use crate::throttle::worker_messages::{ConnectionDirective, ConnectionReport};

/// The budget until the first measurement.
const UNMEASURED_UNITS: u32 = 4;
/// Intervals between measurements: normally, and while the budget far exceeds the cluster's slots.
const MEASURE_INTERVAL_MS: u64 = 1_000;
const AMPLE_MEASURE_INTERVAL_MS: u64 = 10_000;
/// Time without bulk work after which measuring stops and the last measurement is discarded.
const IDLE_MS: u64 = 2_000;
/// Time without a report after which another worker measures.
const SILENCE_MS: u64 = 2_000;
/// Time after a refusal during which the ceiling does not rise.
const REFUSAL_HOLD_MS: u64 = 5_000;

/// The budget of one side of a job.
#[derive(Clone, Debug, Default)]
struct Budget {
    running: u32,
    /// The time until which the server is measured, or `None` while the job does no bulk work.
    active_until: Option<Millis>,
    /// The number of active budgets on the same server.
    sharers: u32,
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

    fn record_measurement(&mut self, now: Millis, spare: Option<i64>) {
        let sharers = i64::from(self.sharers.max(1));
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

/// The connection budgets of all planned jobs.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectionBudgets {
    budgets: BTreeMap<(JobId, MonitoredSide), Budget>,
    reports: BTreeMap<WorkerId, (Millis, Vec<ConnectionReport>)>,
    measuring_worker: Option<WorkerId>,
}

impl ConnectionBudgets {
    pub fn record_report(&mut self, now: Millis, worker: WorkerId, reports: &[ConnectionReport]) {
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
                budget.record_measurement(now, report.spare);
            }
        }
    }

    /// Updates the set of budgets and their running units from the replicated state.
    pub fn update(&mut self, state: &State, now: Millis) {
        self.reports
            .retain(|worker, _| state.worker(*worker).is_some());
        let responsive = self
            .reports
            .iter()
            .find(|(_, (at, _))| now.since(*at) < SILENCE_MS);
        self.measuring_worker = responsive.map(|(worker, _)| *worker);
        let mut previous = std::mem::take(&mut self.budgets);
        let mut by_server: BTreeMap<&str, Vec<(JobId, MonitoredSide)>> = BTreeMap::new();
        for (id, job) in state.active_jobs().filter(|(_, job)| job.plan.is_some()) {
            let running = job.running_bulk_units();
            let is_active = running != [0, 0] || job.phase == Phase::Creating;
            for (side, running) in MonitoredSide::ALL.into_iter().zip(running) {
                let Some(server) = server_of(job, side) else {
                    continue;
                };
                let mut budget = previous.remove(&(id, side)).unwrap_or_default();
                budget.running = running;
                if is_active {
                    budget.active_until = Some(now.plus(IDLE_MS));
                }
                if budget.active_until.is_some_and(|until| now < until) {
                    by_server.entry(server).or_default().push((id, side));
                } else {
                    (budget.active_until, budget.measured, budget.spare) = (None, None, None);
                }
                self.budgets.insert((id, side), budget);
            }
        }
        for keys in by_server.values() {
            for key in keys {
                self.budgets.entry(*key).or_default().sharers = keys.len() as u32;
            }
        }
    }

    /// Returns the number of bulk work units that may use the job's source and its target. Workers
    /// of older versions cannot measure, so a cluster of those has no budgets.
    pub fn units(&self, job: JobId) -> [u32; 2] {
        MonitoredSide::ALL.map(|side| match self.budgets.get(&(job, side)) {
            Some(budget) if !self.reports.is_empty() => budget.units(),
            _ => u32::MAX,
        })
    }

    /// Returns the side of the job, if any, that has just refused a connection.
    pub fn refusing_side(&self, job: JobId, now: Millis) -> Option<MonitoredSide> {
        MonitoredSide::ALL.into_iter().find(|side| {
            let budget = self.budgets.get(&(job, *side));
            budget.is_some_and(|budget| budget.was_refused(now))
        })
    }

    pub fn directives(&self, state: &State, worker: WorkerId) -> Vec<ConnectionDirective> {
        if !self.reports.contains_key(&worker) {
            return Vec::new();
        }
        let measures = self.measuring_worker == Some(worker);
        // Each worker should be able to open one more connection.
        let comfortable = self.reports.len() as i64 + i64::from(UNMEASURED_UNITS);
        let directive = |(&(job, side), budget): (&(JobId, MonitoredSide), &Budget)| {
            let measure_interval_ms = if !measures || budget.active_until.is_none() {
                0
            } else if budget.units() / 2 > state.slots() {
                AMPLE_MEASURE_INTERVAL_MS
            } else {
                MEASURE_INTERVAL_MS
            };
            Some(ConnectionDirective {
                job,
                side,
                endpoint: endpoint_of(state.job(job)?, side).clone(),
                measure_interval_ms,
                is_scarce: budget.spare.is_some_and(|spare| spare < comfortable),
            })
        };
        self.budgets.iter().filter_map(directive).collect()
    }
}

fn endpoint_of(job: &Job, side: MonitoredSide) -> &Endpoint {
    match side {
        MonitoredSide::Source => &job.spec.source,
        MonitoredSide::Target => &job.spec.target,
    }
}

/// Identifies the server on one side of a job. Returns `None` for a file or an archive.
fn server_of(job: &Job, side: MonitoredSide) -> Option<&str> {
    let endpoint = endpoint_of(job, side);
    let is_server = |engine: &Engine| !engine.facts().is_file && !endpoint.is_archive();
    endpoint.engine().filter(is_server)?;
    let instance = job.servers.as_ref().and_then(|servers| match side {
        MonitoredSide::Source => servers.source.as_ref(),
        MonitoredSide::Target => servers.target.as_ref(),
    });
    Some(instance.map_or(endpoint.url.as_str(), |instance| &instance.runtime_id))
}

impl Job {
    /// Returns the number of running bulk work units that use the source and the target.
    pub(crate) fn running_bulk_units(&self) -> [u32; 2] {
        let mut units = [self.in_flight(); 2];
        for (_, task) in self.leased_tasks() {
            if throttle_class(&task.kind) == ThrottleClass::AsWork {
                let (source, target) = task.kind.connections();
                units[0] += source.min(1);
                units[1] += target.min(1);
            }
        }
        units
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
            let (spare, sharers) = (usable - used(budgets), budgets.len() as u32);
            for budget in budgets.iter_mut() {
                budget.sharers = sharers;
                budget.record_measurement(Millis(second * 1_000), Some(spare));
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
    fn budget_shrinks_after_refusals_and_recovers() {
        let mut budgets = [Budget::default()];
        assert_eq!(usage(&mut budgets, 21)[19], 20);
        budgets[0].record_refusals(Millis(0), 12);
        let used = usage(&mut budgets, 21);
        assert_eq!((used[0], used[4], used[19]), (8, 8, 20));
    }
}
