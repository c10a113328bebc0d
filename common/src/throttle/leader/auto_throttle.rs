//! Automatic throttling: slows a job when it increases read latency or reduces the throughput of
//! other sessions on the source. Like delay-based congestion control, it needs no configured limit.
//!
//! On an otherwise idle source the job runs at full speed. On a busy source the job first almost
//! pauses to measure a baseline. It then speeds up in steps, and backs off as soon as latency or
//! throughput is notably worse than the baseline. Near the speed of the last backoff the steps are
//! smaller, because an impact takes several probes to detect. The baseline is measured again
//! periodically, since the application load changes.

use super::duty_cycle::FULL_DUTY;
use super::impact_detection::{BaselineSamples, Impact, ImpactDetector, SourcePerformance};
use crate::base::id::Millis;
use crate::throttle::LatencyProbe;

/// Statements per second from other sessions at which the source counts as busy, and below which it
/// counts as idle again.
const BUSY_RATE: u64 = 20;
const IDLE_RATE: u64 = 10;
/// Statements per second at which the source counts as busy in the first probe, which covers only a
/// short interval.
const FIRST_PROBE_BUSY_RATE: u64 = 80;
/// A change between busy and idle must persist for this long, which spans at least two samples of
/// the server's statement counter.
const CONFIRM_MS: u64 = 2_200;
/// Replaces [`CONFIRM_MS`] if workers run in other processes. Their statements are sampled over
/// different intervals than the server's counter, so for a second or two they look like application
/// traffic.
const CONFIRM_CLUSTER_MS: u64 = 3_000;
/// Duty cycle, in thousandths, until the first probe shows whether the source is busy.
const UNPROBED_DUTY: u32 = FULL_DUTY / 10;
/// Duty cycle, in thousandths, while the baseline is measured. It must be too low to affect the
/// measurement.
const BASELINE_DUTY: u32 = 1;
/// Initial and minimum duty cycles on a busy source, in thousandths. Only baseline measurement goes
/// lower. With source and target on two cores, other sessions still lose a few percent.
const INITIAL_DUTY: u32 = 20;
const MIN_DUTY: u32 = 5;
/// After a probe that detects no impact, the duty cycle grows by `duty / STEP_DIVISOR`.
const STEP_DIVISOR: u32 = 20;
/// Replaces [`STEP_DIVISOR`] near the speed at which the job last had to slow down.
const SMALL_STEP_DIVISOR: u32 = 60;
/// Factor from thousandths to millionths. Duty cycles are stored in millionths so that small steps
/// are not rounded away.
const DUTY_SCALE: u32 = 1_000;
/// Time allowed for running statements to finish before baseline samples are taken.
const SETTLE_MS: u64 = 400;
const BASELINE_DURATION_MS: u64 = 1_600;
const BASELINE_INTERVAL_MS: u64 = 20_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AutoThrottleState {
    /// No probe has been received yet.
    Unknown,
    /// The source has no significant activity from other sessions.
    SourceIdle,
    MeasuringBaseline {
        since: Millis,
        samples: BaselineSamples,
    },
    Adapting {
        since: Millis,
        /// Highest duty cycle since the baseline was measured, in millionths.
        peak_duty: u32,
        /// True if the job has slowed other sessions since the baseline was measured.
        had_impact: bool,
    },
}

/// State machine that adapts a job's duty cycle to the job's measured impact on the source.
#[derive(Clone, Copy, Debug)]
pub struct AutoThrottle {
    state: AutoThrottleState,
    /// Current duty cycle, in millionths.
    duty: u32,
    /// Duty cycle at which the job last slowed other sessions, in millionths, or 0 if none is
    /// known.
    backoff_duty: u32,
    detector: ImpactDetector,
    /// True if a worker is probing the source, so that a result will arrive soon.
    probe_expected: bool,
    last_probe_no: u64,
    /// Time since which probes have contradicted the current classification of the source as busy
    /// or idle.
    contradicted_since: Option<Millis>,
}

impl Default for AutoThrottle {
    fn default() -> AutoThrottle {
        AutoThrottle {
            state: AutoThrottleState::Unknown,
            duty: FULL_DUTY * DUTY_SCALE,
            backoff_duty: 0,
            detector: ImpactDetector::default(),
            probe_expected: false,
            last_probe_no: 0,
            contradicted_since: None,
        }
    }
}

impl AutoThrottle {
    /// Returns the fraction of the time that the job may work, in thousandths.
    pub fn open(&self) -> u32 {
        match self.state {
            AutoThrottleState::Unknown if self.probe_expected => UNPROBED_DUTY,
            AutoThrottleState::Unknown | AutoThrottleState::SourceIdle => FULL_DUTY,
            AutoThrottleState::MeasuringBaseline { .. } => BASELINE_DUTY,
            AutoThrottleState::Adapting { .. } => self.duty / DUTY_SCALE,
        }
    }

    /// Returns true if the job is throttled below 95% of full speed, not counting baseline
    /// measurements.
    pub fn holds(&self) -> bool {
        self.is_source_busy() && self.duty < FULL_DUTY * DUTY_SCALE / 100 * 95
    }

    /// Returns true until the first probe has shown whether the source is busy.
    pub fn is_new(&self) -> bool {
        self.state == AutoThrottleState::Unknown
    }

    fn is_source_busy(&self) -> bool {
        !matches!(
            self.state,
            AutoThrottleState::Unknown | AutoThrottleState::SourceIdle
        )
    }

    /// Describes the current measurements for status output.
    pub fn told(&self) -> String {
        let describe = |measured: SourcePerformance| {
            let (ms, rest) = (measured.read_us / 1_000, measured.read_us % 1_000 / 10);
            format!(
                "{} statements/s at {ms}.{rest:02} ms read latency",
                measured.others
            )
        };
        match (self.state, self.detector.felt()) {
            (AutoThrottleState::Adapting { .. }, Some([with, without])) => format!(
                "automatic throttling: other sessions on the source run {}, compared with {} \
                 without this job",
                describe(with),
                describe(without)
            ),
            _ => "automatic throttling: the source is busy, so the job is slowed to measure \
                 baseline read latency"
                .to_owned(),
        }
    }

    /// Discards the baseline. Called when another worker takes over probing, because its network
    /// latency differs.
    pub fn forget(&mut self) {
        self.last_probe_no = 0;
        self.detector = ImpactDetector::default();
    }

    /// Sets whether a worker is probing the source's read latency.
    pub fn expect(&mut self, expected: bool) {
        self.probe_expected = expected;
    }

    /// Updates the duty cycle from a probe. `own_rate` is the statement rate of workers in other
    /// processes, if any, which the probe counted as application traffic.
    pub fn feel(&mut self, now: Millis, probe: &LatencyProbe, own_rate: Option<u64>) {
        if probe.no == self.last_probe_no {
            return;
        }
        let is_first = std::mem::replace(&mut self.last_probe_no, probe.no) == 0;
        if is_first && self.is_source_busy() {
            self.start_baseline(now);
        }
        let others = probe.others.saturating_sub(own_rate.unwrap_or(0));
        let (wrong, confirm_ms) = match self.state {
            AutoThrottleState::Unknown => (
                others >= FIRST_PROBE_BUSY_RATE.max(own_rate.unwrap_or(0)),
                0,
            ),
            AutoThrottleState::SourceIdle => (
                others >= BUSY_RATE,
                own_rate.map_or(CONFIRM_MS, |_| CONFIRM_CLUSTER_MS),
            ),
            _ => (
                others < IDLE_RATE,
                own_rate.map_or(CONFIRM_MS, |_| CONFIRM_CLUSTER_MS),
            ),
        };
        let since = wrong.then(|| self.contradicted_since.unwrap_or(now));
        self.contradicted_since = since;
        if since.is_some_and(|since| now.since(since) >= confirm_ms) {
            self.contradicted_since = None;
            match self.state {
                AutoThrottleState::Unknown | AutoThrottleState::SourceIdle => {
                    (self.duty, self.backoff_duty) = (INITIAL_DUTY * DUTY_SCALE, 0);
                    self.start_baseline(now);
                }
                _ => self.state = AutoThrottleState::SourceIdle,
            }
            return;
        }
        self.advance(now, probe.read_us, others);
    }

    fn start_baseline(&mut self, now: Millis) {
        self.state = AutoThrottleState::MeasuringBaseline {
            since: now,
            samples: BaselineSamples::default(),
        };
    }

    fn advance(&mut self, now: Millis, read_us: u64, others: u64) {
        match &mut self.state {
            AutoThrottleState::Unknown => self.state = AutoThrottleState::SourceIdle,
            AutoThrottleState::SourceIdle => {}
            AutoThrottleState::MeasuringBaseline { since, samples } => {
                if now.since(*since) > SETTLE_MS {
                    samples.read(read_us);
                }
                samples.count(others);
                if now.since(*since) >= BASELINE_DURATION_MS && samples.is_enough() {
                    self.detector.learn(*samples);
                    self.state = AutoThrottleState::Adapting {
                        since: now,
                        peak_duty: self.duty,
                        had_impact: false,
                    };
                }
            }
            AutoThrottleState::Adapting {
                since,
                peak_duty,
                had_impact,
            } => {
                let impact = self.detector.feel(read_us, others);
                if !matches!(impact, Impact::None | Impact::Outdated) {
                    (self.backoff_duty, *had_impact) = (self.duty, true);
                }
                let is_near =
                    (self.backoff_duty / 2..=self.backoff_duty * 3 / 2).contains(&self.duty);
                self.duty = match impact {
                    Impact::Much => self.duty / 2,
                    Impact::Some => self.duty / 3 * 2,
                    Impact::Less => self.duty / 4 * 3,
                    Impact::Outdated => self.duty,
                    Impact::None if is_near => self.duty + self.duty / SMALL_STEP_DIVISOR,
                    Impact::None => self.duty + self.duty / STEP_DIVISOR,
                }
                .clamp(MIN_DUTY * DUTY_SCALE, FULL_DUTY * DUTY_SCALE);
                *peak_duty = self.duty.max(*peak_duty);
                // If halving the job's speed does not restore throughput, the application's own
                // demand has dropped.
                let has_less = impact == Impact::Less && self.duty * 2 <= *peak_duty;
                let is_over = now.since(*since) >= BASELINE_INTERVAL_MS;
                if has_less || is_over && !*had_impact {
                    self.backoff_duty = 0;
                }
                if has_less || is_over || impact == Impact::Outdated {
                    self.start_baseline(now);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a job that, at full speed, adds the given read latency and costs other sessions
    /// `lost` thousandths of their throughput. Returns the duty cycle after each probe.
    fn simulate(others: u64, read_us: u64, (delay_us, lost): (u64, u64), seconds: u64) -> Vec<u32> {
        let mut governor = AutoThrottle::default();
        governor.expect(true);
        let mut duties = vec![governor.open()];
        for no in 1..=seconds * 4 {
            let share = u64::from(governor.open());
            let probe = LatencyProbe {
                no,
                read_us: read_us + delay_us * share / 1_000,
                others: others - others * lost * share / 1_000_000,
            };
            governor.feel(Millis(no * 250), &probe, None);
            duties.push(governor.open());
        }
        duties
    }

    /// Returns the duty cycle after each probe, given a function from probe number to read latency
    /// and statement rate.
    fn duty_after_probes(probes: u64, seen: impl Fn(u64) -> (u64, u64)) -> Vec<u32> {
        let mut governor = AutoThrottle::default();
        governor.expect(true);
        let run_probe = |no| {
            let (read_us, others) = seen(no);
            let probe = LatencyProbe {
                no,
                read_us,
                others,
            };
            governor.feel(Millis(no * 250), &probe, None);
            governor.open()
        };
        (1..=probes).map(run_probe).collect()
    }

    fn mean(open: &[u32]) -> u32 {
        open.iter().sum::<u32>() / open.len() as u32
    }

    #[test]
    fn idle_source_allows_full_speed_regardless_of_latency() {
        let open = simulate(5, 200, (20_000, 0), 60);
        assert_eq!(open[0], UNPROBED_DUTY);
        assert!(open[1..].iter().all(|open| *open == FULL_DUTY));
    }

    #[test]
    fn busy_source_is_throttled_from_the_start() {
        let open = simulate(2_000, 1_000, (5_000, 0), 10);
        assert!(open.iter().all(|open| *open <= UNPROBED_DUTY), "{open:?}");
        assert_eq!(open[1], BASELINE_DUTY);
    }

    #[test]
    fn increased_latency_slows_the_job_without_stopping_it() {
        let open = simulate(2_000, 1_000, (5_000, 0), 120);
        let late = &open[80..];
        assert!((15..90).contains(&mean(late)), "{}", mean(late));
        assert!(late.iter().all(|open| *open < 150));
    }

    #[test]
    fn reduced_throughput_slows_the_job() {
        // Latency rises slightly because of context switches on the server.
        let open = simulate(2_000, 1_000, (700, 900), 120);
        assert!(mean(&open[80..]) < 160, "{}", mean(&open[80..]));
    }

    #[test]
    fn reduced_throughput_slows_the_job_at_unchanged_latency() {
        let open = simulate(2_000, 1_000, (0, 900), 120);
        assert!(mean(&open[80..]) < 100, "{}", mean(&open[80..]));
    }

    #[test]
    fn small_delays_are_tolerated_under_light_load() {
        let late = |others, delay_us| mean(&simulate(others, 200, (delay_us, 0), 120)[80..]);
        assert!(late(100, 300) > 600, "{}", late(100, 300));
        assert!(late(2_000, 300) < 200, "{}", late(2_000, 300));
        assert!(late(100, 5_000) < 100, "{}", late(100, 5_000));
    }

    #[test]
    fn baseline_is_remeasured_when_application_load_drops() {
        let open = duty_after_probes(280, |no| (1_000, if no > 200 { 1_000 } else { 2_000 }));
        assert!(mean(&open[200..]) > 700, "{:?}", &open[200..]);
    }

    #[test]
    fn baseline_is_remeasured_when_application_load_rises() {
        // Without the job, application throughput would rise by half after the baseline is
        // measured.
        let mut open = vec![INITIAL_DUTY];
        let mut governor = AutoThrottle::default();
        governor.expect(true);
        for no in 1..=120 {
            let share = u64::from(governor.open());
            let others = if no < 16 { 1_000 } else { 1_500 };
            let probe = LatencyProbe {
                no,
                read_us: 1_000,
                others: others - others * share / (500 + share),
            };
            governor.feel(Millis(no * 250), &probe, None);
            open.push(governor.open());
        }
        assert!(open.iter().skip(20).all(|open| *open < 150), "{open:?}");
    }

    #[test]
    fn job_without_impact_runs_near_full_speed() {
        let open = simulate(2_000, 1_000, (100, 0), 300);
        assert!(mean(&open[640..]) > 850, "{}", mean(&open[640..]));
    }

    /// Returns `value` with a random deviation of up to `percent` percent.
    fn add_noise(seed: &mut u64, value: u64, percent: u64) -> u64 {
        *seed ^= *seed << 13;
        *seed ^= *seed >> 7;
        *seed ^= *seed << 17;
        let spread = value * percent / 100;
        value - spread + *seed % (2 * spread + 1)
    }

    /// Simulates 400 s with random variation in latency and application load. Returns the mean duty
    /// cycle after the first two baseline periods.
    fn simulate_with_noise(percent: u64, (delay_us, lost): (u64, u64), mut seed: u64) -> u32 {
        let mut governor = AutoThrottle::default();
        governor.expect(true);
        let (mut duties, mut others) = (Vec::new(), 0);
        for no in 1..=1_600 {
            let share = u64::from(governor.open());
            if no % 4 == 1 {
                let count = 2_000 - 2_000 * lost * share / 1_000_000;
                others = add_noise(&mut seed, count, percent / 2);
            }
            let read_us = add_noise(&mut seed, 1_000 + delay_us * share / 1_000, percent);
            let probe = LatencyProbe {
                no,
                read_us,
                others,
            };
            governor.feel(Millis(no * 250), &probe, None);
            duties.push(governor.open());
        }
        mean(&duties[160..])
    }

    #[test]
    fn noise_neither_mimics_nor_hides_impact() {
        for (percent, least) in [(10, 600), (20, 600), (35, 300)] {
            let runs = |impact| {
                (1..=5).map(move |seed| simulate_with_noise(percent, impact, seed * 7_919))
            };
            let mut free: Vec<u32> = runs((0, 0)).collect();
            free.sort_unstable();
            // A noisy baseline can mislead a single run for a while, so check the median.
            assert!(free[2] > least, "{percent} %: {free:?}");
            let impacted: Vec<u32> = runs((1_000, 500)).collect();
            assert!(
                impacted.iter().all(|open| *open < 250),
                "{percent} %: {impacted:?}"
            );
        }
    }

    #[test]
    fn random_variation_of_light_load_is_tolerated() {
        for seed in 1..=5 {
            let (mut governor, mut chance) = (AutoThrottle::default(), seed * 7_919);
            let (mut open, mut others) = (Vec::new(), 0);
            for no in 1..=1_600 {
                if no % 4 == 1 {
                    others = add_noise(&mut chance, 45, 20);
                }
                let probe = LatencyProbe {
                    no,
                    read_us: add_noise(&mut chance, 1_000, 10),
                    others,
                };
                governor.feel(Millis(no * 250), &probe, None);
                open.push(governor.open());
            }
            assert!(mean(&open[160..]) > 600, "{}", mean(&open[160..]));
        }
    }

    #[test]
    fn doubled_latency_is_detected_within_a_second() {
        let open = duty_after_probes(164, |no| (if no > 160 { 2_000 } else { 1_000 }, 2_000));
        assert!(open[159] > 700 && open[163] < 300, "{:?}", &open[159..]);
    }

    #[test]
    fn worker_statements_do_not_count_as_application_load() {
        let mut governor = AutoThrottle::default();
        for no in 1..40 {
            let probe = LatencyProbe {
                no,
                read_us: 100,
                others: if no == 1 { 0 } else { 300 },
            };
            // The server's counter shows the statements before the workers report them.
            let own_rate = if no < 9 { 0 } else { 295 };
            governor.feel(Millis(no * 250), &probe, Some(own_rate));
            assert_eq!(governor.open(), FULL_DUTY);
        }
    }

    #[test]
    fn new_probing_worker_gets_a_new_baseline() {
        let mut governor = AutoThrottle::default();
        governor.expect(true);
        for tick in 1..=160 {
            let far = tick > 60;
            if tick == 61 {
                governor.forget();
            }
            let probe = LatencyProbe {
                no: tick,
                read_us: if far { 80_000 } else { 200 },
                others: 300,
            };
            governor.feel(Millis(tick * 250), &probe, None);
        }
        assert_eq!(governor.open(), FULL_DUTY);
    }

    #[test]
    fn baseline_measurement_ends_after_clock_goes_back() {
        let mut governor = AutoThrottle::default();
        governor.expect(true);
        for tick in 1..=12 {
            let probe = LatencyProbe {
                no: if tick < 4 { 1_000 + tick } else { tick },
                read_us: 200,
                others: 300,
            };
            governor.feel(Millis(tick * 250), &probe, None);
        }
        assert!(governor.open() >= INITIAL_DUTY, "{}", governor.open());
    }

    #[test]
    fn job_is_not_throttled_without_probes() {
        let mut governor = AutoThrottle::default();
        assert_eq!(governor.open(), FULL_DUTY);
        governor.expect(true);
        governor.expect(false);
        assert_eq!(governor.open(), FULL_DUTY);
    }
}
