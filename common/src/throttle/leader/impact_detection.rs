//! Detects whether a job slows other sessions on the source, by comparing read latency and their
//! throughput with a baseline measured while the job was almost paused.
//!
//! Both values vary randomly, on some sources by a third between probes. Deviations are therefore
//! accumulated across probes and count only when they exceed the baseline's noise. A doubling is
//! detected within a second, and a 10% change after several seconds.

/// Tolerated increase in read latency: this percentage of the baseline, plus a fixed slack.
const LATENCY_TOLERANCE_PERCENT: u64 = 8;
const SLACK_MIN_US: u64 = 20;
/// Total delay per second that all other sessions together may incur. This raises the latency slack
/// under light load: 0.25 ms on each of 100 statements is not noticeable.
const DELAY_BUDGET_US: u64 = 20_000;
const SLACK_MAX_US: u64 = 500;
/// Tolerated drop in the throughput of other sessions. Synchronous clients can lose throughput at
/// unchanged probe latency: sysbench on a two-core machine lost 39% to a copy that the probes did
/// not detect.
const THROUGHPUT_TOLERANCE_PERCENT: u64 = 2;
/// A throughput drop counts once its accumulated excess passes this multiple of the tolerance.
const SUSTAINED_DROP_FACTOR: u64 = 3;
/// Until a second baseline is measured, throughput noise is assumed to be the throughput divided by
/// this value.
const INITIAL_NOISE_DIVISOR: u64 = 50;
/// Maximum and minimum number of latency samples in one baseline measurement.
const SAMPLES_MAX: usize = 8;
const SAMPLES_MIN: usize = 3;
/// Number of baseline measurements beyond which another one adds no confidence.
const BASELINE_COUNT_MAX: u64 = 4;

/// The measured impact of a job on other sessions on the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impact {
    None,
    /// No impact, and throughput exceeds the baseline, so the baseline is out of date.
    Outdated,
    /// Throughput dropped but read latency did not rise. The application's demand may simply have
    /// fallen.
    Less,
    Some,
    Much,
}

/// Read latency and application throughput measured on the source.
#[derive(Clone, Copy, Debug, Default)]
pub struct SourcePerformance {
    /// Latency of a probe read, in microseconds.
    pub read_us: u64,
    /// Statements per second from other sessions.
    pub others: u64,
}

/// Samples collected during one baseline measurement, while the job is almost paused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BaselineSamples {
    reads_us: [u64; SAMPLES_MAX],
    sample_count: usize,
    statement_rate: u64,
}

impl BaselineSamples {
    pub fn read(&mut self, read_us: u64) {
        if let Some(slot) = self.reads_us.get_mut(self.sample_count) {
            *slot = read_us;
            self.sample_count += 1;
        }
    }

    /// Records the statement rate of other sessions. Only the latest rate is kept, because earlier
    /// intervals began while the job was still running.
    pub fn count(&mut self, others: u64) {
        self.statement_rate = others;
    }

    pub fn is_enough(&self) -> bool {
        self.sample_count >= SAMPLES_MIN
    }

    /// Returns the mean read latency and half its range, ignoring the fastest and the slowest
    /// sample.
    fn mean_and_spread(mut self) -> (u64, u64) {
        let reads = &mut self.reads_us[..self.sample_count];
        reads.sort_unstable();
        let [_, usual @ .., _] = reads else {
            return (0, 0);
        };
        let (Some(min), Some(max)) = (usual.first(), usual.last()) else {
            return (0, 0);
        };
        let mean = usual.iter().sum::<u64>() / usual.len() as u64;
        (mean, (max - min) / 2)
    }
}

/// Compares probes with the baseline and accumulates their deviations.
#[derive(Clone, Copy, Debug, Default)]
pub struct ImpactDetector {
    baseline: SourcePerformance,
    /// Moving average of the measurements taken while the job runs.
    current: SourcePerformance,
    /// Random variation between baseline samples.
    noise: SourcePerformance,
    /// Number of measurements that the baseline is averaged from.
    baseline_count: u64,
    /// Latency increase and throughput drop beyond their tolerances, accumulated since the last
    /// backoff.
    excess_latency_us: u64,
    throughput_deficit: u64,
    /// Accumulated amount by which the throughput of other sessions exceeded the baseline.
    throughput_surplus: u64,
    /// The two previous read latencies. The median of three is used, so that a single lock wait is
    /// ignored.
    last_us: [u64; 2],
}

impl ImpactDetector {
    /// Returns the current measurements and the baseline, or `None` if there is no baseline yet.
    pub fn felt(&self) -> Option<[SourcePerformance; 2]> {
        (self.baseline_count > 0).then_some([self.current, self.baseline])
    }

    /// Averages new samples into the baseline, or replaces the baseline if the application load has
    /// changed.
    pub fn learn(&mut self, samples: BaselineSamples) {
        let (read_us, spread_us) = samples.mean_and_spread();
        let (others, before) = (samples.statement_rate, self.baseline);
        if self.baseline_count == 0 {
            self.noise = SourcePerformance {
                read_us: spread_us,
                others: others / INITIAL_NOISE_DIVISOR,
            };
            self.baseline = SourcePerformance { read_us, others };
            self.baseline_count = 1;
        } else {
            let spread = others.abs_diff(before.others).min(others / 5);
            self.noise = SourcePerformance {
                read_us: moving_average(self.noise.read_us, spread_us),
                others: moving_average(self.noise.others, spread),
            };
            let is_same = before.read_us.abs_diff(read_us) <= self.noise.read_us * 2 + SLACK_MIN_US;
            self.baseline_count = if is_same {
                (self.baseline_count + 1).min(BASELINE_COUNT_MAX)
            } else {
                1
            };
            let are_same = before.others.abs_diff(others) <= self.noise.others * 2;
            let known = |is_same: bool, before, now| {
                if is_same {
                    moving_average(before, now)
                } else {
                    now
                }
            };
            self.baseline = SourcePerformance {
                read_us: known(is_same, before.read_us, read_us),
                others: known(are_same, before.others, others),
            };
        }
        // Low statement rates vary randomly (Poisson noise), even if the samples happened to agree.
        let noise_min = self.baseline.others.isqrt() * 3 / 2;
        self.noise.others = self.noise.others.max(noise_min);
        self.current = self.baseline;
        (
            self.excess_latency_us,
            self.throughput_deficit,
            self.throughput_surplus,
        ) = (0, 0, 0);
        self.last_us = [self.baseline.read_us; 2];
    }

    /// Records a probe taken while the job runs, and returns the job's impact.
    pub fn feel(&mut self, read_us: u64, others: u64) -> Impact {
        let (without, noise) = (self.baseline, self.noise);
        self.current = SourcePerformance {
            read_us: moving_average(
                self.current.read_us,
                read_us.min(without.read_us * 20 + 10_000),
            ),
            others: moving_average(self.current.others, others),
        };
        let [first, second] = self.last_us;
        self.last_us = [second, read_us];
        let mut reads = [first, second, read_us];
        reads.sort_unstable();
        let [_, read_us, _] = reads;
        // Allow for the uncertainty of the baseline itself.
        let unsure = self.baseline_count.max(1) * 2;
        let slack_us = latency_slack_us(without.others);
        let longer_us =
            without.read_us * LATENCY_TOLERANCE_PERCENT / 100 + slack_us + noise.read_us / unsure;
        let less = without.others * THROUGHPUT_TOLERANCE_PERCENT / 100 + noise.others / unsure;
        // Cap each sample at about twice the baseline latency.
        let max_us = without.read_us * 2 + slack_us * 2;
        let sum_us = self.excess_latency_us + read_us.min(max_us);
        self.excess_latency_us = sum_us.saturating_sub(without.read_us + longer_us);
        self.throughput_deficit =
            (self.throughput_deficit + without.others).saturating_sub(others + less);
        self.throughput_surplus =
            (self.throughput_surplus + others).saturating_sub(without.others + less);
        let by_reads = self.excess_latency_us > longer_us + noise.read_us * 2;
        let by_others = self.throughput_deficit > less * SUSTAINED_DROP_FACTOR + noise.others * 3;
        let is_double = read_us > without.read_us * 3 / 2 + slack_us * 2;
        let impact = match (by_reads || by_others, is_double) {
            (false, _) if self.throughput_surplus > without.others + noise.others * 3 => {
                return Impact::Outdated;
            }
            (false, _) => return Impact::None,
            (true, true) => Impact::Much,
            (true, false) if by_reads => Impact::Some,
            (true, false) => Impact::Less,
        };
        (self.excess_latency_us, self.throughput_deficit) = (0, 0);
        impact
    }
}

/// Returns the fixed part of the latency tolerance for the given statement rate of other sessions.
fn latency_slack_us(others: u64) -> u64 {
    (DELAY_BUDGET_US / others.max(1)).clamp(SLACK_MIN_US, SLACK_MAX_US)
}

/// Returns an exponential moving average in which the new value has a weight of one third.
fn moving_average(before: u64, now: u64) -> u64 {
    match before {
        0 => now,
        before => (before * 2 + now) / 3,
    }
}
