//! Detects whether a job slows other sessions on the source, by comparing read latency and their
//! throughput with a baseline measured while the job was almost paused.
//!
//! Both values vary randomly, on some sources by a third between probes. Deviations are therefore
//! accumulated across probes and count only when they exceed the baseline's noise. A doubling is
//! detected within a second, and a 10% change after several seconds.

/// Tolerated increase in read latency: this percentage of the baseline, plus a fixed slack.
const LONGER_PERCENT: u64 = 8;
const MOMENT_US: u64 = 20;
/// Total delay per second that all other sessions together may incur. This raises the latency slack
/// under light load: 0.25 ms on each of 100 statements is not noticeable.
const TOGETHER_US: u64 = 20_000;
const MOMENT_MAX_US: u64 = 500;
/// Tolerated drop in the throughput of other sessions. Synchronous clients can lose throughput at
/// unchanged probe latency: sysbench on a two-core machine lost 39% to a copy that the probes did
/// not detect.
const LESS_PERCENT: u64 = 2;
/// A throughput drop counts once its accumulated excess passes this multiple of the tolerance.
const LASTING: u64 = 3;
/// Until a second baseline is measured, throughput noise is assumed to be the throughput divided by
/// this value.
const CHANGES: u64 = 50;
/// Maximum and minimum number of latency samples in one baseline measurement.
const LOOKS: usize = 8;
const LOOKS_NEEDED: usize = 3;
/// Number of baseline measurements beyond which another one adds no confidence.
const LISTENED_ENOUGH: u64 = 4;

/// The measured impact of a job on other sessions on the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Harm {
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
pub struct Felt {
    /// Latency of a probe read, in microseconds.
    pub read_us: u64,
    /// Statements per second from other sessions.
    pub others: u64,
}

/// Samples collected during one baseline measurement, while the job is almost paused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Heard {
    reads_us: [u64; LOOKS],
    looks: usize,
    others: u64,
}

impl Heard {
    pub fn read(&mut self, read_us: u64) {
        if let Some(place) = self.reads_us.get_mut(self.looks) {
            *place = read_us;
            self.looks += 1;
        }
    }

    /// Records the statement rate of other sessions. Only the latest rate is kept, because earlier
    /// intervals began while the job was still running.
    pub fn count(&mut self, others: u64) {
        self.others = others;
    }

    pub fn is_enough(&self) -> bool {
        self.looks >= LOOKS_NEEDED
    }

    /// Returns the mean read latency and half its range, ignoring the fastest and the slowest
    /// sample.
    fn sum_up(mut self) -> (u64, u64) {
        let reads = &mut self.reads_us[..self.looks];
        reads.sort_unstable();
        let [_, usual @ .., _] = reads else {
            return (0, 0);
        };
        let (Some(least), Some(most)) = (usual.first(), usual.last()) else {
            return (0, 0);
        };
        let mean = usual.iter().sum::<u64>() / usual.len() as u64;
        (mean, (most - least) / 2)
    }
}

/// Compares probes with the baseline and accumulates their deviations.
#[derive(Clone, Copy, Debug, Default)]
pub struct Comparison {
    without: Felt,
    /// Moving average of the measurements taken while the job runs.
    with: Felt,
    /// Random variation between baseline samples.
    noise: Felt,
    /// Number of measurements that the baseline is averaged from.
    listened: u64,
    /// Latency increase and throughput drop beyond their tolerances, accumulated since the last
    /// backoff.
    longer_us: u64,
    less: u64,
    /// Accumulated amount by which the throughput of other sessions exceeded the baseline.
    more: u64,
    /// The two previous read latencies. The median of three is used, so that a single lock wait is
    /// ignored.
    last_us: [u64; 2],
}

impl Comparison {
    /// Returns the current measurements and the baseline, or `None` if there is no baseline yet.
    pub fn felt(&self) -> Option<[Felt; 2]> {
        (self.listened > 0).then_some([self.with, self.without])
    }

    /// Averages new samples into the baseline, or replaces the baseline if the application load has
    /// changed.
    pub fn learn(&mut self, heard: Heard) {
        let (read_us, apart_us) = heard.sum_up();
        let (others, before) = (heard.others, self.without);
        if self.listened == 0 {
            self.noise = Felt {
                read_us: apart_us,
                others: others / CHANGES,
            };
            self.without = Felt { read_us, others };
            self.listened = 1;
        } else {
            let apart = others.abs_diff(before.others).min(others / 5);
            self.noise = Felt {
                read_us: mean(self.noise.read_us, apart_us),
                others: mean(self.noise.others, apart),
            };
            let is_same = before.read_us.abs_diff(read_us) <= self.noise.read_us * 2 + MOMENT_US;
            self.listened = if is_same {
                (self.listened + 1).min(LISTENED_ENOUGH)
            } else {
                1
            };
            let are_same = before.others.abs_diff(others) <= self.noise.others * 2;
            let known = |is_same: bool, before, now| if is_same { mean(before, now) } else { now };
            self.without = Felt {
                read_us: known(is_same, before.read_us, read_us),
                others: known(are_same, before.others, others),
            };
        }
        // Low statement rates vary randomly (Poisson noise), even if the samples happened to agree.
        let chance = self.without.others.isqrt() * 3 / 2;
        self.noise.others = self.noise.others.max(chance);
        self.with = self.without;
        (self.longer_us, self.less, self.more) = (0, 0, 0);
        self.last_us = [self.without.read_us; 2];
    }

    /// Records a probe taken while the job runs, and returns the job's impact.
    pub fn feel(&mut self, read_us: u64, others: u64) -> Harm {
        let (without, noise) = (self.without, self.noise);
        self.with = Felt {
            read_us: mean(
                self.with.read_us,
                read_us.min(without.read_us * 20 + 10_000),
            ),
            others: mean(self.with.others, others),
        };
        let [first, second] = self.last_us;
        self.last_us = [second, read_us];
        let mut reads = [first, second, read_us];
        reads.sort_unstable();
        let [_, read_us, _] = reads;
        // Allow for the uncertainty of the baseline itself.
        let unsure = self.listened.max(1) * 2;
        let moment_us = moment_us(without.others);
        let longer_us = without.read_us * LONGER_PERCENT / 100 + moment_us + noise.read_us / unsure;
        let less = without.others * LESS_PERCENT / 100 + noise.others / unsure;
        // Cap each sample at about twice the baseline latency.
        let most_us = without.read_us * 2 + moment_us * 2;
        let sum_us = self.longer_us + read_us.min(most_us);
        self.longer_us = sum_us.saturating_sub(without.read_us + longer_us);
        self.less = (self.less + without.others).saturating_sub(others + less);
        self.more = (self.more + others).saturating_sub(without.others + less);
        let by_reads = self.longer_us > longer_us + noise.read_us * 2;
        let by_others = self.less > less * LASTING + noise.others * 3;
        let is_double = read_us > without.read_us * 3 / 2 + moment_us * 2;
        let harm = match (by_reads || by_others, is_double) {
            (false, _) if self.more > without.others + noise.others * 3 => return Harm::Outdated,
            (false, _) => return Harm::None,
            (true, true) => Harm::Much,
            (true, false) if by_reads => Harm::Some,
            (true, false) => Harm::Less,
        };
        (self.longer_us, self.less) = (0, 0);
        harm
    }
}

/// Returns the fixed part of the latency tolerance for the given statement rate of other sessions.
fn moment_us(others: u64) -> u64 {
    (TOGETHER_US / others.max(1)).clamp(MOMENT_US, MOMENT_MAX_US)
}

/// Returns an exponential moving average in which the new value has a weight of one third.
fn mean(before: u64, now: u64) -> u64 {
    match before {
        0 => now,
        before => (before * 2 + now) / 3,
    }
}
