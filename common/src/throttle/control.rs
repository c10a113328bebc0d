//! The throttle controller of one job and its reloads.
//!
//! Combines the job's settings, the load measurements and the current work assignment into a rate
//! limit and a duty cycle (the fraction of time spent working) for each worker.

use std::collections::BTreeMap;

use super::around::Around;
use super::elsewhere::{are_uncounted, elsewhere};
use super::gate::{Gate, Obeys, obeys};
use super::governor::Governor;
use super::note::{Kind, Reason};
use super::pressure::{Figures, Pressure};
use super::share::{Place, Shares};
use super::valve::{OPEN, Valve};
use super::week::Week;
use super::word::{Pace, Watch};
use super::{Rate, Throttle, Throttled, is_file};
use crate::id::{JobId, Millis, WorkerId};
use crate::schema::TableRef;
use crate::state::{Intent, Job, Phase};

/// Minimum duty cycles, in thousandths, to which load limits can reduce bulk work and CDC.
const WORK_FLOOR: u32 = 20;
const FOLLOW_FLOOR: u32 = 100;
/// Duty cycle, in thousandths, while a configured metric or check is unavailable.
const SLOW: u32 = 100;
/// CDC is throttled only after throttling all other work has failed to relieve the load for this
/// long.
const FOLLOW_LAST_MS: u64 = 10_000;
/// Minimum rate that justifies a connection. A low rate limit reduces the number of parallel
/// streams instead of slowing each below this rate.
const STREAM_BYTES: u64 = 256 << 10;
/// Automatic throttling is reset if no latency probe has been reported for this long.
const PROBED_MS: u64 = 10_000;
/// Maximum time that a new leader waits for two statement counts from every worker. The wait is
/// bounded because a worker may have died.
const COUNTED_MS: u64 = 2_500;
/// A worker that has not reported for this long is no longer used to monitor the load.
const HEARD_MS: u64 = 2_000;

/// Throttling state of one job and its reloads.
#[derive(Clone, Debug)]
pub struct Control {
    figures: Figures,
    work: Valve,
    follow: Valve,
    governor: Governor,
    /// Time at which the first latency probe was received.
    first_look: Option<Millis>,
    probed: Option<Millis>,
    shares: Shares,
    rate: Rate,
    /// Time at which a worker last reported waiting for the rate limit.
    full: Option<Millis>,
    /// Number of running work units that are throttled as bulk work.
    working: u32,
    gate: Gate,
    /// Duty cycle of one work unit, in thousandths, chosen so that all units together keep to the
    /// job's duty cycle.
    each: u32,
    /// Time since which the load has stayed too high although bulk work cannot be reduced further.
    last_resort: Option<Millis>,
    observer: Option<WorkerId>,
    reasons: BTreeMap<Kind, Reason>,
    decided: Option<Millis>,
    /// Milliseconds spent throttled during this leader's term, by reason.
    pub spent: BTreeMap<Kind, u64>,
    shape: Option<Shape>,
}

/// Table statistics that the controller reads once from the job's plan.
#[derive(Clone, Debug)]
struct Shape {
    /// The largest source table, which latency probes read.
    table: Option<TableRef>,
    row_bytes: u64,
}

impl Control {
    pub fn new() -> Control {
        Control {
            figures: Figures::default(),
            work: Valve::new(WORK_FLOOR),
            follow: Valve::new(FOLLOW_FLOOR),
            governor: Governor::default(),
            first_look: None,
            probed: None,
            shares: Shares::default(),
            rate: Rate::default(),
            full: None,
            working: 0,
            gate: Gate::default(),
            each: OPEN,
            last_resort: None,
            observer: None,
            reasons: BTreeMap::new(),
            decided: None,
            spent: BTreeMap::new(),
            shape: None,
        }
    }

    pub fn gate(&self) -> Gate {
        self.gate
    }

    pub fn reasons(&self) -> impl Iterator<Item = &Reason> {
        self.reasons.values()
    }

    /// Recomputes the job's limits. `family` lists the job first, followed by its reloads.
    pub fn decide(&mut self, around: &Around<'_>, family: &[(JobId, &Job)]) {
        let Some((id, job)) = family.first() else {
            return;
        };
        let (now, settings) = (around.now, &*job.spec.throttle);
        let known = job.throttled.as_ref().filter(|_| around.is_first);
        if let Some(known) = known {
            self.go_on(now, settings, known);
        }
        let passed = self.decided.map_or(0, |last| now.since(last).min(1_000));
        self.decided = Some(now);
        if self.shape.is_none() {
            self.shape = Shape::of(job);
        }
        self.choose_observer(around, job);
        self.hear(around, *id);
        let pressure = self.figures.press(now, settings);
        if !settings.has_levels() {
            // No load limit is set. Reset at once: a gradual recovery would keep the job slow with
            // no reason to report.
            (self.work, self.follow) = (Valve::new(WORK_FLOOR), Valve::new(FOLLOW_FLOOR));
        }
        self.working = family.iter().map(|(_, job)| working(job)).sum();
        self.feel(now, &pressure);
        self.open(now, settings, &pressure, known);
        self.deal(around, family);
        self.bound(around.state.slots().max(1));
        for kind in self.reasons.keys() {
            *self.spent.entry(*kind).or_default() += passed;
        }
    }

    /// Restores the throttle reasons that the previous leader recorded. They stay in effect until
    /// new measurements arrive.
    fn go_on(&mut self, now: Millis, settings: &Throttle, known: &Throttled) {
        self.figures.go_on(now, settings, known);
        let slows = |reason: &Reason| matches!(reason.reason, Kind::MaxLoad | Kind::ReplicaLag);
        if known.reasons.iter().any(slows) {
            self.work.narrow(SLOW);
        }
    }

    /// Selects the one worker that monitors the load for the job. Keeps the current worker as long
    /// as it reports; otherwise prefers one that works on the job.
    fn choose_observer(&mut self, around: &Around<'_>, job: &Job) {
        let heard = |worker: &WorkerId| {
            let said = around.said.get(worker);
            said.is_some_and(|(at, _)| around.now.since(*at) < HEARD_MS)
                && around.state.worker(*worker).is_some()
        };
        if self.observer.as_ref().is_some_and(heard) {
            return;
        }
        let live = || {
            around
                .state
                .workers()
                .map(|(worker, _)| worker)
                .filter(heard)
        };
        let works = |worker: &WorkerId| works_on(job, *worker);
        let next = live().find(works).or_else(|| live().next());
        if next != self.observer {
            self.observer = next;
            self.governor.forget();
        }
    }

    /// Records the measurements that the monitoring worker reported.
    fn hear(&mut self, around: &Around<'_>, id: JobId) {
        let Some(observer) = self.observer else {
            return;
        };
        let Some((at, obeyed)) = around.said.get(&observer) else {
            return;
        };
        let Some(seen) = obeyed.seen.iter().find(|seen| seen.job == id) else {
            return;
        };
        self.figures.hear(*at, &seen.answers);
        self.governor.expect(seen.timed.is_some());
        let Some(probe) = &seen.probe else { return };
        let first_look = *self.first_look.get_or_insert(around.now);
        let may_wait = self.governor.is_new() && around.now.since(first_look) < COUNTED_MS;
        if may_wait && are_uncounted(around, obeyed.process) {
            return;
        }
        let names = seen.timed.iter().chain(&seen.also);
        let ours = elsewhere(around, obeyed.process, names);
        self.governor.feel(*at, probe, ours);
        self.probed = Some(*at);
    }

    fn feel(&mut self, now: Millis, pressure: &Pressure) {
        self.work.feel(now, pressure.strain);
        if self.probed.is_some_and(|at| now.since(at) >= PROBED_MS) {
            self.governor = Governor::default();
            self.probed = None;
        }
        let strained = pressure.strain > 1_000 || !pressure.waits.is_empty();
        let spent = self.work.is_at_floor() || self.working == 0 || !pressure.waits.is_empty();
        self.last_resort = if strained && spent {
            Some(self.last_resort.unwrap_or(now))
        } else {
            None
        };
        let strain = if self.is_last_resort(now) {
            pressure.strain
        } else {
            0
        };
        self.follow.feel(now, strain);
    }

    fn is_last_resort(&self, now: Millis) -> bool {
        self.last_resort
            .is_some_and(|since| now.since(since) >= FOLLOW_LAST_MS)
    }

    /// Computes the job's duty cycles and rate limit, and records the reasons for them. `known`
    /// holds the reasons that the previous leader recorded.
    fn open(
        &mut self,
        now: Millis,
        settings: &Throttle,
        pressure: &Pressure,
        known: Option<&Throttled>,
    ) {
        let mut reasons: Vec<(Kind, String, bool)> = Vec::new();
        let (mut open, mut follow) = (self.work.open(), self.follow.open());
        let week = Week::of(&settings.windows);
        let allowed = week.at(now);
        self.rate = settings.max_rate.and(allowed.rate);
        if let Some(window) = allowed.paused {
            (open, follow) = (0, 0);
            reasons.push((Kind::Window, format!("time window {window}"), true));
        }
        for (kind, what) in &pressure.waits {
            open = 0;
            if self.is_last_resort(now) {
                follow = 0;
            }
            reasons.push((*kind, what.clone(), true));
        }
        if let Some((kind, what)) = pressure
            .highest
            .as_ref()
            .filter(|_| self.work.open() < OPEN)
        {
            reasons.push((*kind, what.clone(), false));
        }
        if let Some(what) = &pressure.unknown {
            open = open.min(SLOW);
            reasons.push((Kind::Unanswered, what.clone(), false));
        }
        if settings.governor {
            open = open.min(self.governor.open());
            if self.governor.holds() && self.working > 0 {
                reasons.push((Kind::Governor, self.governor.told(), false));
            }
        }
        if self.is_full(now) {
            let by = allowed.by.filter(|_| self.rate != settings.max_rate);
            let by = by.map_or_else(String::new, |window| format!(" in time window {window}"));
            reasons.push((Kind::MaxRate, format!("rate limit of {}{by}", self.rate), false));
        }
        (self.gate.open, self.gate.follow) = (open, follow);
        self.note(now, reasons, pressure, known);
    }

    fn note(
        &mut self,
        now: Millis,
        reasons: Vec<(Kind, String, bool)>,
        pressure: &Pressure,
        known: Option<&Throttled>,
    ) {
        let earlier = std::mem::take(&mut self.reasons);
        for (kind, what, pauses) in reasons {
            let before = { known.into_iter().flat_map(|known| &known.reasons) }
                .find(|reason| reason.reason == kind);
            let before = earlier.get(&kind).or(before);
            let reason = Reason {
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
    fn is_full(&self, now: Millis) -> bool {
        !self.rate.is_free() && self.full.is_some_and(|at| now.since(at) < HEARD_MS)
    }

    fn deal(&mut self, around: &Around<'_>, family: &[(JobId, &Job)]) {
        if self.rate.is_free() {
            self.shares.clear();
            self.full = None;
            return;
        }
        let mut weights: BTreeMap<Place, u32> = BTreeMap::new();
        for (id, job) in family {
            for (worker, record) in around.state.workers() {
                let place = (*id, worker);
                if works_on(job, worker) {
                    weights.insert(place, record.hello.slots.max(1));
                }
                let Some((at, obeyed)) = around.said.get(&worker) else {
                    continue;
                };
                let held = obeyed.held.iter().find(|held| held.job == *id);
                self.shares.hear(place, *at, held, around.term);
                if held.is_some_and(|held| held.full) {
                    self.full = Some(*at);
                }
            }
        }
        self.shares.deal(around.now, &weights, around.unknown);
    }

    /// Computes the number of parallel streams, and the duty cycle and byte rate of each.
    fn bound(&mut self, slots: u32) {
        let open = self.gate.open;
        let by_load = match open {
            0 => 0,
            OPEN.. => u32::MAX,
            _ => (open * slots).div_ceil(OPEN).max(1),
        };
        self.each = match open {
            0 | OPEN.. => open,
            _ => (open * slots / self.working.max(1)).clamp(1, OPEN),
        };
        let row_bytes = self.shape.as_ref().map_or(100, |shape| shape.row_bytes);
        let rows = self.rate.rows.map(|rows| rows.saturating_mul(row_bytes));
        let bytes = rows.into_iter().chain(self.rate.bytes).min();
        let by_rate = bytes.map(|bytes| (bytes / STREAM_BYTES).clamp(1, u64::from(u32::MAX)));
        self.gate.streams = by_load.min(by_rate.map_or(u32::MAX, |streams| streams as u32));
        let streams = u64::from(self.gate.streams.min(slots).max(1));
        self.gate.pace = bytes.map(|bytes| (bytes / streams).max(1));
    }

    /// Returns the limits that `worker` must apply to `job`, or `None` if it may run at full speed.
    pub fn pace(&self, job: JobId, worker: WorkerId) -> Option<Pace> {
        let part = self.shares.of((job, worker));
        if part.is_none() && self.gate.is_free() {
            return None;
        }
        let (no, share) = part.unwrap_or((0, 0));
        let rate = match part {
            Some(_) => self.rate.part(share),
            None => Rate::default(),
        };
        Some(Pace {
            job,
            no,
            share,
            rate,
            open: self.each as u16,
            follow: self.gate.follow as u16,
        })
    }

    /// Returns the metrics and checks that `worker` must poll, if it is the job's monitoring
    /// worker.
    pub fn watch(&self, id: JobId, job: &Job, worker: WorkerId) -> Option<Watch> {
        let settings = &job.spec.throttle;
        let subjects = settings.subjects();
        // Do not probe before planning: the job's own catalog queries would outnumber those of
        // other sessions.
        let begun = job.phase >= Phase::Planning;
        let probe = settings.governor && begun && !is_file(&job.spec.source.url);
        let idle = job.intent != Intent::Run || (!probe && subjects.is_empty());
        if self.observer != Some(worker) || idle {
            return None;
        }
        Some(Watch {
            job: id,
            source: job.spec.source.clone(),
            target: job.spec.target.clone(),
            probe,
            table: self.shape.as_ref().and_then(|shape| shape.table.clone()),
            subjects,
            replicas: settings.replicas.clone(),
            http: settings.http.clone(),
            command: settings.command.clone(),
        })
    }
}

impl Shape {
    fn of(job: &Job) -> Option<Shape> {
        let tables = &job.plan.as_ref()?.tables;
        let sum = |of: fn(&crate::schema::TableSchema) -> u64| {
            tables.iter().map(|table| of(&table.source)).sum::<u64>()
        };
        let (rows, bytes) = (
            sum(|table| table.rows_estimate),
            sum(|table| table.bytes_estimate),
        );
        let largest = tables
            .iter()
            .max_by_key(|table| table.source.bytes_estimate);
        Some(Shape {
            table: largest.map(|table| TableRef {
                schema: table.source.schema.clone(),
                name: table.source.name.clone(),
            }),
            row_bytes: (bytes / rows.max(1)).clamp(16, 1 << 20),
        })
    }
}

/// Counts the job's running work units that are throttled as bulk work.
fn working(job: &Job) -> u32 {
    let leased = job.leased_tasks();
    let tasks = leased.filter(|(_, task)| obeys(&task.kind) == Obeys::AsWork);
    job.in_flight() + tasks.count() as u32
}

/// Returns true if `worker` runs a work unit of `job` that is subject to throttling.
fn works_on(job: &Job, worker: WorkerId) -> bool {
    let obeying = |no| {
        let task = job.task(no);
        task.is_some_and(|task| obeys(&task.kind) != Obeys::Never)
    };
    job.partitions_of_worker(worker).next().is_some()
        || job.tasks_of_worker(worker).any(|(no, _)| obeying(no))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn following_is_held_back_last() {
        let mut control = Control::new();
        control.working = 3;
        let pressure = Pressure {
            strain: 1_500,
            ..Pressure::default()
        };
        let mut at = |second: u64| {
            control.feel(Millis(second * 1_000), &pressure);
            (control.work.open(), control.follow.open())
        };
        let opened: Vec<_> = (0..40).map(&mut at).collect();
        let first = |found: &dyn Fn(&(u32, u32)) -> bool| opened.iter().position(found);
        let floor = first(&|(work, _)| *work == WORK_FLOOR).expect("bulk work is throttled to its minimum");
        let follow = first(&|(_, follow)| *follow < OPEN).expect("CDC is throttled afterwards");
        assert!(follow as u64 >= floor as u64 + FOLLOW_LAST_MS / 1_000);
        assert_eq!(opened[39], (WORK_FLOOR, FOLLOW_FLOOR));
    }

    #[test]
    fn without_a_governor_a_job_has_all_its_speed_from_the_beginning() {
        for (governor, all) in [(true, false), (false, true)] {
            let mut control = Control::new();
            let settings = Throttle {
                governor,
                ..Throttle::default()
            };
            control.governor.expect(true);
            control.open(Millis(0), &settings, &Pressure::default(), None);
            assert_eq!(control.gate.open == OPEN, all, "{governor}");
        }
    }
}
