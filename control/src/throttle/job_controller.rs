//! The throttle controller of one job and its reloads.
//!
//! Combines the job's settings, the load measurements and the current work assignment into a rate
//! limit and a duty cycle (the fraction of time spent working) for each worker.

use std::collections::BTreeMap;

use super::auto_throttle::AutoThrottle;
use super::duty_cycle::{DutyCycle, FULL_DUTY};
use super::inputs::{ThrottleInputs, has_unknown_statement_rates, other_workers_statement_rate};
use super::load_limits::{LoadAssessment, LoadReadings};
use super::rate_shares::{RateShares, ShareHolder};
use crate::state::{Intent, Job, Phase};
use common::base::id::{JobId, Millis, WorkerId};
use common::schema::TableRef;
use common::throttle::WeeklySchedule;
use common::throttle::{Kind, ThrottleReason};
use common::throttle::{MonitorAssignment, WorkerAllowance};
use common::throttle::{RateLimit, ThrottleRecord, ThrottleSettings, is_file_database};
use common::throttle::{SchedulingLimits, ThrottleClass, throttle_class};

/// Minimum duty cycles, in thousandths, to which load limits can reduce bulk work and CDC.
const MIN_BULK_DUTY: u32 = 20;
const MIN_CDC_DUTY: u32 = 100;
/// Duty cycle, in thousandths, while a configured metric or check is unavailable.
const FALLBACK_DUTY: u32 = 100;
/// CDC is throttled only after throttling all other work has failed to relieve the load for this
/// long.
const CDC_THROTTLE_DELAY_MS: u64 = 10_000;
/// Minimum rate that justifies a connection. A low rate limit reduces the number of parallel
/// streams instead of slowing each below this rate.
const MIN_STREAM_BYTES_PER_SEC: u64 = 256 << 10;
/// Automatic throttling is reset if no latency probe has been reported for this long.
const PROBE_EXPIRY_MS: u64 = 10_000;
/// Maximum time that a new leader waits for two statement counts from every worker. The wait is
/// bounded because a worker may have died.
const STATEMENT_RATES_WAIT_MS: u64 = 2_500;
/// A worker that has not reported for this long is no longer used to monitor the load.
const REPORT_EXPIRY_MS: u64 = 2_000;

/// Throttling state of one job and its reloads.
#[derive(Clone, Debug)]
pub(super) struct ThrottleController {
    readings: LoadReadings,
    bulk: DutyCycle,
    cdc: DutyCycle,
    auto_throttle: AutoThrottle,
    /// Time at which the first latency probe was received.
    first_probe_at: Option<Millis>,
    last_probe_at: Option<Millis>,
    shares: RateShares,
    rate: RateLimit,
    /// The job's share of `rate`, in millionths, if that is the limit of its group.
    pub group_share: Option<u32>,
    /// Time at which a worker last reported waiting for the rate limit.
    rate_limited_at: Option<Millis>,
    /// Number of running work units that are throttled as bulk work.
    bulk_units: u32,
    limits: SchedulingLimits,
    /// Duty cycle of one work unit, in thousandths, chosen so that all units together keep to the
    /// job's duty cycle.
    unit_duty: u32,
    /// Time since which the load has stayed too high although bulk work cannot be reduced further.
    overloaded_since: Option<Millis>,
    observer: Option<WorkerId>,
    /// Whether the job has work that automatic throttling would slow down.
    pub needs_probe: bool,
    /// The workers whose policies allow the job.
    pub allowed_workers: Vec<WorkerId>,
    reasons: BTreeMap<Kind, ThrottleReason>,
    decided_at: Option<Millis>,
    /// Milliseconds spent throttled during this leader's term, by reason.
    pub spent: BTreeMap<Kind, u64>,
    plan_stats: Option<PlanStats>,
}

/// Table statistics that the controller reads once from the job's plan.
#[derive(Clone, Debug)]
struct PlanStats {
    /// The largest source table, which latency probes read.
    probe_table: Option<TableRef>,
    row_bytes: u64,
}

impl ThrottleController {
    pub(super) fn new() -> ThrottleController {
        ThrottleController {
            readings: LoadReadings::default(),
            bulk: DutyCycle::new(MIN_BULK_DUTY),
            cdc: DutyCycle::new(MIN_CDC_DUTY),
            auto_throttle: AutoThrottle::default(),
            first_probe_at: None,
            last_probe_at: None,
            shares: RateShares::default(),
            rate: RateLimit::default(),
            group_share: None,
            rate_limited_at: None,
            bulk_units: 0,
            limits: SchedulingLimits::default(),
            unit_duty: FULL_DUTY,
            overloaded_since: None,
            observer: None,
            needs_probe: false,
            allowed_workers: Vec::new(),
            reasons: BTreeMap::new(),
            decided_at: None,
            spent: BTreeMap::new(),
            plan_stats: None,
        }
    }

    pub(super) fn gate(&self) -> SchedulingLimits {
        self.limits
    }

    pub(super) fn reasons(&self) -> impl Iterator<Item = &ThrottleReason> {
        self.reasons.values()
    }

    /// Recomputes the job's limits. `jobs` lists the job first, followed by its reloads.
    pub(super) fn decide(&mut self, inputs: &ThrottleInputs<'_>, jobs: &[(JobId, &Job)]) {
        let Some((id, job)) = jobs.first() else {
            return;
        };
        let (now, settings) = (inputs.now, &*job.spec.throttle);
        let known = job
            .monitoring
            .throttled
            .as_ref()
            .filter(|_| inputs.is_first);
        if let Some(known) = known {
            self.restore(now, settings, known);
        }
        let passed = self.decided_at.map_or(0, |last| now.since(last).min(1_000));
        self.decided_at = Some(now);
        if self.plan_stats.is_none() {
            self.plan_stats = PlanStats::from_job(job);
        }
        self.choose_observer(inputs, *id, job);
        self.record_measurements(inputs, *id);
        let pressure = self.readings.press(now, settings);
        if !settings.has_gradual_limits() {
            // No load limit is set. Reset at once: a gradual recovery would keep the job slow with
            // no reason to report.
            (self.bulk, self.cdc) = (DutyCycle::new(MIN_BULK_DUTY), DutyCycle::new(MIN_CDC_DUTY));
        }
        self.bulk_units = jobs.iter().map(|(_, job)| count_bulk_units(job)).sum();
        self.adjust_to_load(now, &pressure);
        self.update_limits(now, settings, &pressure, known);
        self.distribute_rate(inputs, jobs);
        self.limit_concurrency(inputs.state.slots().max(1));
        for kind in self.reasons.keys() {
            *self.spent.entry(*kind).or_default() += passed;
        }
    }

    /// Restores the throttle reasons that the previous leader recorded. They stay in effect until
    /// new measurements arrive.
    fn restore(&mut self, now: Millis, settings: &ThrottleSettings, known: &ThrottleRecord) {
        self.readings.go_on(now, settings, known);
        let slows =
            |reason: &ThrottleReason| matches!(reason.reason, Kind::MaxLoad | Kind::ReplicaLag);
        if known.reasons.iter().any(slows) {
            self.bulk.narrow(FALLBACK_DUTY);
        }
    }

    /// Selects the one worker that monitors the load for the job. Keeps the current worker as long
    /// as it reports and no other has more of the job's resources; otherwise prefers one that works
    /// on the job.
    fn choose_observer(&mut self, inputs: &ThrottleInputs<'_>, id: JobId, job: &Job) {
        let is_reporting = |worker: &WorkerId| {
            let latest = inputs.said.get(worker);
            latest.is_some_and(|(at, _)| inputs.now.since(*at) < REPORT_EXPIRY_MS)
                && self.allowed_workers.contains(worker)
        };
        let live = || {
            inputs
                .state
                .workers()
                .map(|(worker, _)| worker)
                .filter(is_reporting)
        };
        let obstacle = |worker: WorkerId| {
            Some(
                inputs
                    .observations
                    .get(&worker)?
                    .refused_jobs
                    .get(&id)?
                    .obstacle,
            )
        };
        let least = live().map(obstacle).min().flatten();
        if self
            .observer
            .is_some_and(|worker| is_reporting(&worker) && obstacle(worker) == least)
        {
            return;
        }
        let next =
            live().min_by_key(|worker| (obstacle(*worker), !has_throttled_unit(job, *worker)));
        if next != self.observer {
            self.observer = next;
            self.auto_throttle.reset_baseline();
        }
    }

    /// Records the measurements that the monitoring worker reported.
    fn record_measurements(&mut self, inputs: &ThrottleInputs<'_>, id: JobId) {
        let Some(observer) = self.observer else {
            return;
        };
        let Some((at, report)) = inputs.said.get(&observer) else {
            return;
        };
        let Some(seen) = report.seen.iter().find(|seen| seen.job == id) else {
            return;
        };
        self.readings.hear(*at, &seen.answers);
        self.auto_throttle.expect(seen.timed.is_some());
        let Some(probe) = &seen.probe else { return };
        let first_probe = *self.first_probe_at.get_or_insert(inputs.now);
        let may_wait =
            self.auto_throttle.is_new() && inputs.now.since(first_probe) < STATEMENT_RATES_WAIT_MS;
        if may_wait && has_unknown_statement_rates(inputs, report.process) {
            return;
        }
        let names = seen.timed.iter().chain(&seen.also);
        let own_rate = other_workers_statement_rate(inputs, report.process, names);
        self.auto_throttle.record_probe(*at, probe, own_rate);
        self.last_probe_at = Some(*at);
    }

    fn adjust_to_load(&mut self, now: Millis, pressure: &LoadAssessment) {
        self.bulk.feel(now, pressure.strain);
        if self
            .last_probe_at
            .is_some_and(|at| now.since(at) >= PROBE_EXPIRY_MS)
        {
            self.auto_throttle = AutoThrottle::default();
            self.last_probe_at = None;
        }
        let strained = pressure.strain > 1_000 || !pressure.waits.is_empty();
        let spent = self.bulk.is_at_floor() || self.bulk_units == 0 || !pressure.waits.is_empty();
        self.overloaded_since = if strained && spent {
            Some(self.overloaded_since.unwrap_or(now))
        } else {
            None
        };
        let strain = if self.should_throttle_cdc(now) {
            pressure.strain
        } else {
            0
        };
        self.cdc.feel(now, strain);
    }

    fn should_throttle_cdc(&self, now: Millis) -> bool {
        self.overloaded_since
            .is_some_and(|since| now.since(since) >= CDC_THROTTLE_DELAY_MS)
    }

    /// Computes the job's duty cycles and rate limit, and records the reasons for them. `known`
    /// holds the reasons that the previous leader recorded.
    fn update_limits(
        &mut self,
        now: Millis,
        settings: &ThrottleSettings,
        pressure: &LoadAssessment,
        known: Option<&ThrottleRecord>,
    ) {
        let mut reasons: Vec<(Kind, String, bool)> = Vec::new();
        let (mut open, mut follow) = (self.bulk.open(), self.cdc.open());
        let week = WeeklySchedule::of(&settings.windows);
        let allowed = week.at(now);
        self.rate = settings.max_rate.and(allowed.rate);
        if let Some(window) = allowed.paused {
            (open, follow) = (0, 0);
            reasons.push((Kind::Window, format!("time window {window}"), true));
        }
        for (kind, what) in &pressure.waits {
            open = 0;
            if self.should_throttle_cdc(now) {
                follow = 0;
            }
            reasons.push((*kind, what.clone(), true));
        }
        if let Some((kind, what)) = pressure
            .highest
            .as_ref()
            .filter(|_| self.bulk.open() < FULL_DUTY)
        {
            reasons.push((*kind, what.clone(), false));
        }
        if let Some(what) = &pressure.unknown {
            open = open.min(FALLBACK_DUTY);
            reasons.push((Kind::Unanswered, what.clone(), false));
        }
        if settings.governor {
            self.auto_throttle
                .set_floor(u32::from(settings.min_speed_percent) * 10);
            open = open.min(self.auto_throttle.duty());
            if let Some(what) = self.auto_throttle.reason().filter(|_| self.bulk_units > 0) {
                reasons.push((Kind::Governor, what, false));
            }
        }
        if self.is_rate_limited(now) {
            let by = allowed.by.filter(|_| self.rate != settings.max_rate);
            let by = by.map_or_else(String::new, |window| format!(" in time window {window}"));
            reasons.push((
                Kind::MaxRate,
                format!("rate limit of {}{by}", self.rate),
                false,
            ));
        }
        (self.limits.open, self.limits.follow) = (open, follow);
        self.update_reasons(now, reasons, pressure, known);
    }

    fn update_reasons(
        &mut self,
        now: Millis,
        reasons: Vec<(Kind, String, bool)>,
        pressure: &LoadAssessment,
        known: Option<&ThrottleRecord>,
    ) {
        let earlier = std::mem::take(&mut self.reasons);
        for (kind, what, pauses) in reasons {
            let before = { known.into_iter().flat_map(|known| &known.reasons) }
                .find(|reason| reason.reason == kind);
            let before = earlier.get(&kind).or(before);
            let reason = ThrottleReason {
                reason: kind,
                what,
                since_ms: before.map_or(now, |reason| reason.since_ms),
                pauses,
                measurements: pressure
                    .measurements
                    .get(&kind)
                    .cloned()
                    .unwrap_or_default(),
            };
            match self.reasons.get_mut(&kind) {
                Some(known) => known.what = format!("{}; {}", known.what, reason.what),
                None => drop(self.reasons.insert(kind, reason)),
            }
        }
    }

    /// Returns true if a worker recently had to wait for the rate limit.
    fn is_rate_limited(&self, now: Millis) -> bool {
        !self.rate.is_free()
            && self
                .rate_limited_at
                .is_some_and(|at| now.since(at) < REPORT_EXPIRY_MS)
    }

    /// Returns whether the job could use a higher rate limit.
    pub(crate) fn wants_rate(&self, now: Millis) -> bool {
        self.bulk_units > 0 || self.is_rate_limited(now)
    }

    /// Returns the rate that the job's workers share. Rounding must not stop the member of a group.
    fn own_rate(&self) -> RateLimit {
        let Some(share) = self.group_share else {
            return self.rate;
        };
        let part = self.rate.part(share);
        let at_least_one = |rate: u64| rate.max(self.allowed_workers.len() as u64);
        RateLimit {
            rows: part.rows.map(at_least_one),
            bytes: part.bytes.map(at_least_one),
        }
    }

    fn distribute_rate(&mut self, inputs: &ThrottleInputs<'_>, jobs: &[(JobId, &Job)]) {
        if self.rate.is_free() {
            self.shares.clear();
            self.rate_limited_at = None;
            return;
        }
        let mut weights: BTreeMap<ShareHolder, u32> = BTreeMap::new();
        for (id, job) in jobs {
            for (worker, record) in inputs.state.workers() {
                let holder = (*id, worker);
                if has_throttled_unit(job, worker) {
                    weights.insert(holder, record.hello.slots.max(1));
                }
                let Some((at, report)) = inputs.said.get(&worker) else {
                    continue;
                };
                let held = report.held.iter().find(|held| held.job == *id);
                self.shares.hear(holder, *at, held, inputs.term);
                if held.is_some_and(|held| held.full) {
                    self.rate_limited_at = Some(*at);
                }
            }
        }
        self.shares.deal(inputs.now, &weights, inputs.unknown);
    }

    /// Computes the number of parallel streams, and the duty cycle and byte rate of each.
    fn limit_concurrency(&mut self, slots: u32) {
        let open = self.limits.open;
        let by_load = match open {
            0 => 0,
            FULL_DUTY.. => u32::MAX,
            _ => (open * slots).div_ceil(FULL_DUTY).max(1),
        };
        self.unit_duty = match open {
            0 | FULL_DUTY.. => open,
            _ => (open * slots / self.bulk_units.max(1)).clamp(1, FULL_DUTY),
        };
        let row_bytes = self
            .plan_stats
            .as_ref()
            .map_or(100, |shape| shape.row_bytes);
        let rate = self.own_rate();
        let rows = rate.rows.map(|rows| rows.saturating_mul(row_bytes));
        let bytes = rows.into_iter().chain(rate.bytes).min();
        let by_rate =
            bytes.map(|bytes| (bytes / MIN_STREAM_BYTES_PER_SEC).clamp(1, u64::from(u32::MAX)));
        self.limits.streams = by_load.min(by_rate.map_or(u32::MAX, |streams| streams as u32));
        let streams = u64::from(self.limits.streams.min(slots).max(1));
        self.limits.pace = bytes.map(|bytes| (bytes / streams).max(1));
    }

    /// Returns the limits that `worker` must apply to `job`, or `None` if it may run at full speed.
    pub(super) fn pace(&self, job: JobId, worker: WorkerId) -> Option<WorkerAllowance> {
        let part = self.shares.of((job, worker));
        if part.is_none() && self.limits.is_free() {
            return None;
        }
        let (no, share) = part.unwrap_or((0, 0));
        let rate = match part {
            Some(_) => self.own_rate().part(share),
            None => RateLimit::default(),
        };
        Some(WorkerAllowance {
            job,
            no,
            share,
            rate,
            open: self.unit_duty as u16,
            follow: self.limits.follow as u16,
        })
    }

    /// Returns the metrics and checks that `worker` must poll, if it is the job's monitoring
    /// worker.
    pub(super) fn watch(
        &self,
        id: JobId,
        job: &Job,
        worker: WorkerId,
    ) -> Option<MonitorAssignment> {
        let settings = &job.spec.throttle;
        let subjects = settings.subjects();
        // Do not probe before planning: the job's own catalog queries would outnumber those of
        // other sessions.
        let started = job.phase() >= Phase::Planning && self.needs_probe;
        let probe = settings.governor && started && !is_file_database(&job.spec.source.url);
        let idle = job.intent != Intent::Run || (!probe && subjects.is_empty());
        if self.observer != Some(worker) || idle {
            return None;
        }
        Some(MonitorAssignment {
            job: id,
            source: job.spec.source.clone(),
            target: job.spec.target.clone(),
            probe,
            table: self
                .plan_stats
                .as_ref()
                .and_then(|shape| shape.probe_table.clone()),
            subjects,
            replicas: settings.replicas.clone(),
            http: settings.http.clone(),
            command: settings.command.clone(),
        })
    }
}

impl PlanStats {
    fn from_job(job: &Job) -> Option<PlanStats> {
        let tables = &job.plan.as_ref()?.tables;
        let sum = |field: fn(&common::schema::TableSchema) -> u64| {
            tables.iter().map(|table| field(&table.source)).sum::<u64>()
        };
        let (rows, bytes) = (
            sum(|table| table.rows_estimate),
            sum(|table| table.bytes_estimate),
        );
        let largest = tables
            .iter()
            .max_by_key(|table| table.source.bytes_estimate);
        Some(PlanStats {
            probe_table: largest.map(|table| TableRef {
                schema: table.source.schema.clone(),
                name: table.source.name.clone(),
            }),
            row_bytes: (bytes / rows.max(1)).clamp(16, 1 << 20),
        })
    }
}

/// Counts the job's running work units that are throttled as bulk work.
fn count_bulk_units(job: &Job) -> u32 {
    let leased = job.units.leased_tasks();
    let tasks = leased.filter(|(_, task)| throttle_class(&task.kind) == ThrottleClass::AsWork);
    job.units.in_flight() + tasks.count() as u32
}

/// Returns true if `worker` runs a work unit of `job` that is subject to throttling.
fn has_throttled_unit(job: &Job, worker: WorkerId) -> bool {
    let obeying = |no| {
        let task = job.units.task(no);
        task.is_some_and(|task| throttle_class(&task.kind) != ThrottleClass::Never)
    };
    job.units.partitions_of_worker(worker).next().is_some()
        || job.units.tasks_of_worker(worker).any(|(no, _)| obeying(no))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cdc_is_throttled_last() {
        let mut control = ThrottleController::new();
        control.bulk_units = 3;
        let pressure = LoadAssessment {
            strain: 1_500,
            ..LoadAssessment::default()
        };
        let mut at = |second: u64| {
            control.adjust_to_load(Millis(second * 1_000), &pressure);
            (control.bulk.open(), control.cdc.open())
        };
        let opened: Vec<_> = (0..40).map(&mut at).collect();
        let first = |found: &dyn Fn(&(u32, u32)) -> bool| opened.iter().position(found);
        let floor = first(&|(work, _)| *work == MIN_BULK_DUTY)
            .expect("bulk work is throttled to its minimum");
        let follow =
            first(&|(_, follow)| *follow < FULL_DUTY).expect("CDC is throttled afterwards");
        assert!(follow as u64 >= floor as u64 + CDC_THROTTLE_DELAY_MS / 1_000);
        assert_eq!(opened[39], (MIN_BULK_DUTY, MIN_CDC_DUTY));
    }

    #[test]
    fn job_starts_at_full_speed_without_automatic_throttling() {
        for (governor, all) in [(true, false), (false, true)] {
            let mut control = ThrottleController::new();
            let settings = ThrottleSettings {
                governor,
                ..ThrottleSettings::default()
            };
            control.auto_throttle.expect(true);
            control.update_limits(Millis(0), &settings, &LoadAssessment::default(), None);
            assert_eq!(control.limits.open == FULL_DUTY, all, "{governor}");
        }
    }
}
