//! Measures whether more worker slots raise a job's rate, and limits the slots that it asks for.
//!
//! Wait times cannot tell a saturated server from one that is slow per connection. A job therefore
//! asks for at most twice the slots that it has measured, and compares the rates. The result only
//! advises users and autoscalers: the scheduler uses every slot that exists.

use crate::state::Phase;
use common::base::id::Millis;

/// Duration of one measurement. It spans several partitions and their commits.
const WINDOW_MS: u64 = 30_000;
/// Minimum duration of the first measurement, which ends early if workers join.
const FIRST_WINDOW_MIN_MS: u64 = 5_000;
/// The factor by which a trial increases the slots.
const TRIAL_FACTOR: u32 = 2;
/// Minimum ratio between two numbers of streams whose rates are compared.
const STEP_MIN: f64 = 1.5;
/// The speedup from which added slots are kept.
const SPEEDUP_TO_KEEP: f64 = 1.25;
/// The fraction of a proportional gain from which more slots are requested.
const GAIN_TO_GROW: f64 = 0.67;
/// Time until a saturated job tries more slots again. It doubles after each trial, and exceeds the
/// time that an autoscaler needs to remove workers.
const RETRY_MS: u64 = 900_000;
const RETRY_DOUBLINGS_MAX: u32 = 5;

/// What the measurements show about adding slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ScalingVerdict {
    #[default]
    Untested,
    /// The rate was roughly proportional to the number of streams.
    Scales,
    /// More than `slots` streams gain little.
    Saturated { slots: u32, retry_at: Millis },
}

/// The bulk work of a job since its previous observation.
#[derive(Clone, Copy, Debug)]
pub(super) struct BulkActivity {
    pub phase: Phase,
    /// The slots of the whole cluster.
    pub slots: u32,
    /// The job's running bulk work units, or 0 if throttling determines its rate.
    pub running: u32,
    /// Those of the units that report bytes, which index builds do not, and their new bytes.
    pub measured: u32,
    pub bytes: u64,
}

/// A measurement in progress, within one phase and at one number of slots.
#[derive(Clone, Copy, Debug, Default)]
struct Window {
    elapsed_ms: u64,
    running_ms: u64,
    measured_ms: u64,
    bytes: u64,
}

/// The mean number of streams in a window, and their total rate in bytes per millisecond.
#[derive(Clone, Copy, Debug)]
struct RateSample {
    streams: f64,
    rate: f64,
}

impl Window {
    /// Extrapolates from the measured units, so that a changing share of index builds does not look
    /// like a changing rate.
    fn sample(self) -> Option<RateSample> {
        (self.bytes > 0 && self.measured_ms > 0).then(|| {
            let streams = self.running_ms as f64 / self.elapsed_ms as f64;
            let rate = streams * self.bytes as f64 / self.measured_ms as f64;
            RateSample { streams, rate }
        })
    }
}

impl RateSample {
    fn slots(self) -> u32 {
        self.streams.ceil() as u32
    }
}

/// The rate measurements of one job during this leader's term.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ScalingEstimator {
    pub verdict: ScalingVerdict,
    /// The slots to ask for unless the job is saturated. `None` until it runs bulk work.
    trial_slots: Option<u32>,
    /// The cluster's slots when the job first ran bulk work.
    initial_slots: Option<u32>,
    /// Consecutive trials that ended in saturation.
    saturated_trials: u32,
    previous: Option<(Millis, BulkActivity)>,
    window: Window,
    /// The sample with which the next one is compared.
    reference: Option<RateSample>,
}

impl ScalingEstimator {
    /// Returns the most slots that a job with `running` bulk work units should ask for.
    pub(crate) fn slot_limit(&self, running: u32) -> u32 {
        if let ScalingVerdict::Saturated { slots, .. } = self.verdict {
            return slots;
        }
        let untried = running.max(1).saturating_mul(TRIAL_FACTOR);
        self.trial_slots.unwrap_or(untried).max(running)
    }

    /// Adds an observation. `has_backlog` returns whether work is waiting for a slot.
    pub(super) fn observe(
        &mut self,
        now: Millis,
        activity: BulkActivity,
        has_backlog: impl FnOnce() -> bool,
    ) {
        let Some((at, previous)) = self.previous.replace((now, activity)) else {
            return;
        };
        // Only the job's share of the initial cluster is doubled without a measurement.
        if activity.running > 0
            && *self.initial_slots.get_or_insert(activity.slots) == activity.slots
        {
            let doubled = activity.running.saturating_mul(TRIAL_FACTOR);
            self.trial_slots = self.trial_slots.max(Some(doubled));
        }
        let mut window = std::mem::take(&mut self.window);
        if previous.phase != activity.phase {
            // Each phase has its own rate and bottleneck.
            (self.reference, self.saturated_trials) = (None, 0);
            if let ScalingVerdict::Saturated { slots, .. } = std::mem::take(&mut self.verdict) {
                self.trial_slots = Some(slots.saturating_mul(TRIAL_FACTOR));
            }
            return;
        }
        if previous.slots == activity.slots {
            let ms = if activity.running > 0 {
                now.since(at)
            } else {
                0
            };
            window.elapsed_ms += ms;
            window.running_ms += ms * u64::from(activity.running);
            window.measured_ms += ms * u64::from(activity.measured);
            window.bytes = window.bytes.saturating_add(activity.bytes);
            if window.elapsed_ms < WINDOW_MS {
                self.window = window;
                return;
            }
        } else if self.reference.is_some() || window.elapsed_ms < FIRST_WINDOW_MIN_MS {
            return;
        }
        if let Some(sample) = window.sample() {
            self.record_sample(now, sample, has_backlog());
        }
    }

    fn record_sample(&mut self, now: Millis, sample: RateSample, has_backlog: bool) {
        let trial_slots = Some(sample.slots().saturating_mul(TRIAL_FACTOR));
        self.trial_slots = self.trial_slots.max(trial_slots);
        match (self.verdict, self.reference) {
            (ScalingVerdict::Saturated { retry_at, .. }, _) if now < retry_at => {}
            (ScalingVerdict::Saturated { .. }, _) => {
                self.verdict = ScalingVerdict::Untested;
                self.trial_slots = trial_slots;
            }
            (_, Some(fewer)) if sample.streams >= fewer.streams * STEP_MIN => {
                self.compare(now, fewer, sample);
            }
            // Without a backlog, fewer streams only mean that the phase is ending.
            (_, Some(more)) if has_backlog && more.streams >= sample.streams * STEP_MIN => {
                self.compare(now, sample, more);
            }
            // Keep the reference, so that small steps add up.
            (_, Some(reference)) if reference.slots() != sample.slots() => return,
            _ => {}
        }
        self.reference = Some(sample);
    }

    fn compare(&mut self, now: Millis, fewer: RateSample, more: RateSample) {
        let speedup = more.rate / fewer.rate;
        let gain = (speedup - 1.0) / (more.streams / fewer.streams - 1.0);
        if gain >= GAIN_TO_GROW {
            (self.verdict, self.saturated_trials) = (ScalingVerdict::Scales, 0);
            return;
        }
        let slots = if speedup >= SPEEDUP_TO_KEEP {
            // After a large step, only some of the added slots account for the speedup.
            let sufficient = (fewer.streams * speedup).ceil() as u32;
            more.slots().min(sufficient.saturating_mul(TRIAL_FACTOR))
        } else {
            fewer.slots()
        };
        let retry_at = now.plus(RETRY_MS << self.saturated_trials.min(RETRY_DOUBLINGS_MAX));
        self.verdict = ScalingVerdict::Saturated { slots, retry_at };
        self.saturated_trials += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOTS: u32 = 4;

    /// Returns the activity of one second in which each stream could move 40 MB, and the target
    /// `target_mb`. The rate varies by up to 20%.
    fn activity(second: u64, slots: u32, target_mb: u64) -> BulkActivity {
        let percent = 80 + second * 7_919 % 41;
        BulkActivity {
            phase: Phase::Copying,
            slots,
            running: slots,
            measured: slots,
            bytes: (40 * u64::from(slots)).min(target_mb) * percent * 10_000,
        }
    }

    /// Returns the workers in each second, under an autoscaler that sets the highest demand of the
    /// last five minutes every 15 seconds.
    fn autoscale(seconds: u64, activity_at: impl Fn(u64, u32) -> BulkActivity) -> Vec<u32> {
        let (mut estimator, mut workers) = (ScalingEstimator::default(), 1);
        let mut demand: Vec<u32> = Vec::new();
        let run_second = |second: u64| {
            let slots = workers * SLOTS;
            estimator.observe(Millis(second * 1_000), activity_at(second, slots), || true);
            demand.push(estimator.slot_limit(slots).div_ceil(SLOTS));
            if second.is_multiple_of(15) {
                workers = demand.iter().rev().take(300).copied().max().unwrap_or(1);
            }
            workers
        };
        (1..=seconds).map(run_second).collect()
    }

    fn steps(mut workers: Vec<u32>) -> Vec<u32> {
        workers.dedup();
        workers
    }

    #[test]
    fn workers_are_added_until_the_target_is_saturated() {
        let run = |target_mb| steps(autoscale(900, |at, slots| activity(at, slots, target_mb)));
        assert_eq!(run(100), [1, 2, 1]);
        assert_eq!(run(460), [1, 2, 4]);
        assert_eq!(run(2_560), [1, 2, 4, 8, 16, 32, 16]);
    }

    #[test]
    fn trials_on_a_saturated_target_become_rare() {
        let workers = autoscale(6 * 3_600, |at, slots| activity(at, slots, 100));
        assert_eq!(steps(workers), [1, 2, 1, 2, 1, 2, 1, 2, 1, 2, 1]);
    }

    #[test]
    fn workers_are_added_after_the_target_becomes_faster() {
        let workers = autoscale(1_500, |at, slots| {
            activity(at, slots, if at < 500 { 160 } else { 920 })
        });
        assert_eq!(steps(workers), [1, 2, 1, 2, 4, 8]);
    }

    #[test]
    fn work_without_a_rate_doubles_the_slots_once() {
        for (copy_seconds, expected) in [(0, vec![1, 2]), (500, vec![1, 2, 1, 2])] {
            let workers = autoscale(3_600, |at, slots| {
                let mut activity = activity(at, slots, 100);
                if at > copy_seconds {
                    (activity.phase, activity.measured, activity.bytes) = (Phase::Indexing, 0, 0);
                }
                activity
            });
            assert_eq!(steps(workers), expected);
        }
    }

    #[test]
    fn a_job_in_a_shared_cluster_doubles_only_its_share() {
        let mut estimator = ScalingEstimator::default();
        for second in 0..3 {
            let shared = BulkActivity {
                slots: 16,
                ..activity(second, 4, 100)
            };
            estimator.observe(Millis(second * 1_000), shared, || true);
            assert_eq!(estimator.slot_limit(4), 8);
        }
    }

    #[test]
    fn manual_changes_of_any_size_are_evaluated() {
        let limit_after = |sizes: &[u32], target_mb: u64, has_backlog: bool| {
            let mut estimator = ScalingEstimator::default();
            for second in 0..sizes.len() as u64 * 40 {
                let activity = activity(second, sizes[second as usize / 40], target_mb);
                estimator.observe(Millis(second * 1_000), activity, || has_backlog);
            }
            estimator.slot_limit(1)
        };
        assert_eq!(limit_after(&[16, 20, 24], 100, true), 16);
        assert_eq!(limit_after(&[16, 8], 100, true), 8);
        assert_eq!(limit_after(&[16, 8], 100, false), 32);
        assert_eq!(limit_after(&[4, 64], 460, true), 24);
    }
}
