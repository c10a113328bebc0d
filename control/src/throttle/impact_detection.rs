//! Compares two measurements of the source's performance, allowing for their random variation.

use std::fmt;

/// Tolerated increase in read latency: this percentage, plus a fixed slack.
const LATENCY_TOLERANCE_PERCENT: u64 = 10;
/// Total delay per second that all other sessions together may incur. This raises the latency slack
/// under light load: 1 ms on each of 100 statements is not noticeable.
const DELAY_BUDGET_US: u64 = 100_000;
const SLACK_MIN_US: u64 = 50;
const SLACK_MAX_US: u64 = 1_000;
/// Tolerated drop in the throughput of other sessions. Synchronous clients can lose throughput at
/// unchanged probe latency, because the operating system favors a session that mostly sleeps.
const THROUGHPUT_TOLERANCE_PERCENT: u64 = 3;
/// Number of recent samples over which noise is averaged.
const NOISE_SAMPLES: u64 = 16;

/// How far a difference must exceed the noise to count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoiseMargin {
    /// Detects small effects, but noise alone exceeds it in about one comparison in ten.
    Narrow,
    /// Rarely exceeded by noise, even if it is tested every second.
    Wide,
}

/// Read latency and application throughput measured on the source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SourcePerformance {
    /// Latency of a probe read, in microseconds.
    pub read_us: u64,
    /// Statements per second from other sessions.
    pub others: u64,
}

impl SourcePerformance {
    pub(super) fn mean(samples: &[SourcePerformance]) -> SourcePerformance {
        let count = samples.len().max(1) as u64;
        SourcePerformance {
            read_us: samples.iter().map(|sample| sample.read_us).sum::<u64>() / count,
            others: samples.iter().map(|sample| sample.others).sum::<u64>() / count,
        }
    }

    /// Returns the higher latency and the lower throughput of two measurements.
    pub(crate) fn worse_of(self, other: SourcePerformance) -> SourcePerformance {
        SourcePerformance {
            read_us: self.read_us.max(other.read_us),
            others: self.others.min(other.others),
        }
    }
}

impl fmt::Display for SourcePerformance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (ms, rest) = (self.read_us / 1_000, self.read_us % 1_000 / 10);
        write!(
            f,
            "{} statements/s at {ms}.{rest:02} ms read latency",
            self.others
        )
    }
}

/// The mean difference between consecutive samples. Unlike a standard deviation, it is hardly
/// affected by a lasting change in load.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Noise {
    mean: SourcePerformance,
    samples: u64,
}

impl Noise {
    pub(super) fn record(&mut self, previous: SourcePerformance, next: SourcePerformance) {
        let count = (self.samples + 1).min(NOISE_SAMPLES);
        // A change counts at most as a doubling, so that one stall does not hide later impact.
        let average = |mean: u64, one: u64, other: u64| {
            (mean * (count - 1) + one.abs_diff(other).min(one.min(other))) / count
        };
        self.mean = SourcePerformance {
            read_us: average(self.mean.read_us, previous.read_us, next.read_us),
            others: average(self.mean.others, previous.others, next.others),
        };
        self.samples = count;
    }

    /// Returns the differences in latency and throughput that noise can explain.
    fn explained(&self, baseline: SourcePerformance, margin: NoiseMargin) -> (u64, u64) {
        let (read_us, others) = (self.mean.read_us, self.mean.others * 3 / 2);
        if margin == NoiseMargin::Narrow {
            return (read_us, others);
        }
        // A few samples can agree by chance, so the factor falls from 4.5 with two to about 2.
        let widen = |noise: u64| noise * 3 * (self.samples + 4) / (2 * self.samples.max(1));
        // A count of n independent arrivals has a standard deviation of the square root of n.
        let counting_error = 2 * baseline.others.isqrt();
        (widen(read_us), widen(others).max(counting_error))
    }

    /// Returns how much worse `measured` is than `baseline`, in whole multiples of what tolerance
    /// and noise allow. 0 means not notably worse.
    pub(crate) fn degradation(
        &self,
        measured: SourcePerformance,
        baseline: SourcePerformance,
        margin: NoiseMargin,
    ) -> u64 {
        let (noise_us, noise_drop) = self.explained(baseline, margin);
        let slack_us = (DELAY_BUDGET_US / baseline.others.max(1)).clamp(SLACK_MIN_US, SLACK_MAX_US);
        let allowed_us = baseline.read_us * LATENCY_TOLERANCE_PERCENT / 100 + slack_us + noise_us;
        let allowed_drop = baseline.others * THROUGHPUT_TOLERANCE_PERCENT / 100 + noise_drop;
        let by_latency = measured.read_us.saturating_sub(baseline.read_us) / allowed_us;
        let by_throughput = baseline.others.saturating_sub(measured.others) / allowed_drop.max(1);
        by_latency.max(by_throughput)
    }
}
