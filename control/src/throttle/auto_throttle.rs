//! Automatic throttling: slows a job when an experiment shows that it harms other sessions on the
//! source.
//!
//! On a busy source the job alternates between measuring a baseline at its minimum speed and
//! speeding up. When performance falls below the baseline, it measures the baseline again. Only if
//! performance then recovers was the job the cause, and only then does it continue more slowly.
//!
//! The first finding of harm needs stronger evidence than later ones, and expires unless later
//! experiments repeat it. Otherwise noise alone would keep a harmless job slow.

use super::duty_cycle::FULL_DUTY;
use super::impact_detection::{Noise, NoiseMargin, SourcePerformance};
use common::base::id::Millis;
use common::throttle::LatencyProbe;

/// Statements per second from other sessions at which the source counts as busy, and below which it
/// counts as idle again. Both exceed what a few other Sterna jobs send.
const BUSY_RATE: u64 = 40;
const IDLE_RATE: u64 = 30;
/// Replaces [`BUSY_RATE`] in the first probe, which covers only a short interval.
const FIRST_PROBE_BUSY_RATE: u64 = 120;
/// A change between busy and idle must persist for this long. Workers and servers count statements
/// over different intervals, so for a second or two the job's own look like application traffic.
const CONFIRM_MS: u64 = 3_000;
/// Duty cycles, in thousandths, before the first probe and after the first baseline.
const UNPROBED_DUTY: u32 = 100;
const INITIAL_DUTY: u32 = 40;
/// Duration of a sample, which is the interval at which workers count the server's statements.
const SAMPLE_MS: u64 = 1_000;
/// Number of recent samples that are averaged and compared with the baseline.
const WINDOW_SAMPLES: usize = 3;
/// Number of samples after which the baseline is measured again in any case, normally and after
/// the job was found to cause harm.
const LONG_BASELINE_INTERVAL: usize = 60;
const SHORT_BASELINE_INTERVAL: usize = 30;
/// Number of consecutive experiments without harm after which an earlier finding expires.
const HARM_EXPIRY_EXPERIMENTS: u32 = 4;
/// Growth of the duty cycle per sample, normally and after the job was found to cause harm.
const FAST_GROWTH_PERCENT: u32 = 40;
const SLOW_GROWTH_PERCENT: u32 = 10;
/// The most by which one experiment divides the duty cycle.
const BACKOFF_MAX: u64 = 8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Mode {
    /// No probe has been received yet.
    #[default]
    Unknown,
    SourceIdle,
    MeasuringBaseline,
    Working,
}

/// State machine that adapts a job's duty cycle to the job's measured impact on the source.
#[derive(Clone, Debug, Default)]
pub(super) struct AutoThrottle {
    mode: Mode,
    /// The duty cycle while working, and its minimum, in thousandths.
    duty: u32,
    floor: u32,
    /// True if a worker is probing the source, so that a result will arrive soon.
    probe_expected: bool,
    last_probe_no: u64,
    /// Time since which probes have contradicted the classification of the source as busy or idle.
    contradicted_since: Option<Millis>,
    /// The start of the current sample, and its read latencies so far.
    sample_since: Millis,
    reads_us: Vec<u64>,
    /// The samples in the current mode. The first still shows the effect of the previous mode.
    samples: Vec<SourcePerformance>,
    noise: Noise,
    baseline: Option<SourcePerformance>,
    /// The latest performance while the job was working.
    with_job: SourcePerformance,
    /// The performance with and without the job in the last experiment that showed harm.
    harm: Option<[SourcePerformance; 2]>,
    /// The number of experiments since then.
    harmless_experiments: u32,
}

impl AutoThrottle {
    /// Sets the minimum duty cycle, in thousandths.
    pub(crate) fn set_floor(&mut self, floor: u32) {
        self.floor = floor.clamp(1, FULL_DUTY);
        self.duty = self.duty.max(self.floor);
    }

    /// Returns the fraction of the time that the job may work, in thousandths.
    pub(crate) fn duty(&self) -> u32 {
        match self.mode {
            Mode::Unknown if self.probe_expected => UNPROBED_DUTY.max(self.floor),
            Mode::Unknown | Mode::SourceIdle => FULL_DUTY,
            Mode::MeasuringBaseline => self.floor,
            Mode::Working => self.duty,
        }
    }

    /// Returns true until the first probe has shown whether the source is busy.
    pub(super) fn is_new(&self) -> bool {
        self.mode == Mode::Unknown
    }

    fn is_source_busy(&self) -> bool {
        matches!(self.mode, Mode::MeasuringBaseline | Mode::Working)
    }

    /// Explains why the job is throttled. A baseline measurement alone does not count.
    pub(super) fn reason(&self) -> Option<String> {
        (self.is_source_busy() && self.duty < FULL_DUTY).then(|| match self.harm {
            Some([with, without]) => format!(
                "automatic throttling: other sessions on the source run {with}, compared with \
                 {without} without this job"
            ),
            None => "automatic throttling: the source is busy, so the job speeds up gradually"
                .to_owned(),
        })
    }

    /// Discards the baseline. Called when another worker takes over probing, because its network
    /// latency differs.
    pub(crate) fn reset_baseline(&mut self) {
        self.baseline = None;
        if self.is_source_busy() {
            self.enter(Mode::MeasuringBaseline);
        }
    }

    /// Sets whether a worker is probing the source's read latency.
    pub(super) fn expect(&mut self, expected: bool) {
        self.probe_expected = expected;
    }

    /// Updates the duty cycle from a probe. `own_rate` is the statement rate of workers in other
    /// processes, if any, which the probe counted as application traffic.
    pub(crate) fn record_probe(
        &mut self,
        now: Millis,
        probe: &LatencyProbe,
        own_rate: Option<u64>,
    ) {
        if std::mem::replace(&mut self.last_probe_no, probe.no) == probe.no {
            return;
        }
        let own_rate = own_rate.unwrap_or(0);
        let others = probe.others.saturating_sub(own_rate);
        self.classify_source(now, others, own_rate);
        self.reads_us.push(probe.read_us);
        if now.since(self.sample_since) >= SAMPLE_MS {
            // The median ignores a single lock wait.
            self.reads_us.sort_unstable();
            let read_us = self.reads_us[self.reads_us.len() / 2];
            self.reads_us.clear();
            self.sample_since = now;
            self.record_sample(SourcePerformance { read_us, others });
        }
    }

    fn classify_source(&mut self, now: Millis, others: u64, own_rate: u64) {
        let busy_rate = match self.mode {
            Mode::Unknown => FIRST_PROBE_BUSY_RATE.max(own_rate),
            Mode::SourceIdle => BUSY_RATE,
            Mode::MeasuringBaseline | Mode::Working => IDLE_RATE,
        };
        let is_busy = others >= busy_rate;
        let since = self.contradicted_since.unwrap_or(now);
        self.contradicted_since = (is_busy != self.is_source_busy()).then_some(since);
        let is_confirmed = self.contradicted_since.is_some() && now.since(since) >= CONFIRM_MS;
        if self.is_new() || is_confirmed {
            *self = AutoThrottle {
                mode: if is_busy {
                    Mode::MeasuringBaseline
                } else {
                    Mode::SourceIdle
                },
                duty: INITIAL_DUTY.max(self.floor),
                floor: self.floor,
                last_probe_no: self.last_probe_no,
                sample_since: now,
                ..AutoThrottle::default()
            };
        }
    }

    fn enter(&mut self, mode: Mode) {
        self.mode = mode;
        self.samples.clear();
    }

    fn record_sample(&mut self, sample: SourcePerformance) {
        match (self.mode, self.baseline) {
            (Mode::Unknown | Mode::SourceIdle, _) => {}
            _ if self.samples.is_empty() => self.samples.push(sample),
            (Mode::Working, Some(baseline)) => self.compare_with_baseline(sample, baseline),
            _ => self.conclude_experiment(sample),
        }
    }

    fn compare_with_baseline(&mut self, sample: SourcePerformance, baseline: SourcePerformance) {
        if let [_, .., previous] = self.samples[..] {
            self.noise.record(previous, sample);
        }
        self.samples.push(sample);
        let Some(window) = self.samples[1..].last_chunk::<WINDOW_SAMPLES>() else {
            return;
        };
        self.with_job = SourcePerformance::mean(window);
        let (margin, interval, growth) = match self.harm {
            Some(_) => (
                NoiseMargin::Narrow,
                SHORT_BASELINE_INTERVAL,
                SLOW_GROWTH_PERCENT,
            ),
            None => (
                NoiseMargin::Wide,
                LONG_BASELINE_INTERVAL,
                FAST_GROWTH_PERCENT,
            ),
        };
        let is_worse = self.noise.degradation(self.with_job, baseline, margin) > 0;
        // A baseline that is much worse than the present would hide the job's impact.
        let is_outdated = self.noise.degradation(baseline, self.with_job, margin) > 1
            || self.samples.len() >= interval;
        if is_worse || is_outdated {
            return self.enter(Mode::MeasuringBaseline);
        }
        self.duty = (self.duty * (100 + growth)).div_ceil(100).min(FULL_DUTY);
    }

    /// Backs off if the source performed better both before and after the job worked. A change in
    /// the application's own load shows in only one of the two comparisons.
    fn conclude_experiment(&mut self, after: SourcePerformance) {
        if let Some(before) = self.baseline.replace(after) {
            let baseline = before.worse_of(after);
            let [narrow, wide] = [NoiseMargin::Narrow, NoiseMargin::Wide]
                .map(|margin| self.noise.degradation(self.with_job, baseline, margin));
            // Below full speed, a doubtful effect becomes clear as the job speeds up.
            let is_at_full_speed = self.duty == FULL_DUTY;
            if wide > 0 || (narrow > 0 && (self.harm.is_some() || is_at_full_speed)) {
                (self.harm, self.harmless_experiments) = (Some([self.with_job, after]), 0);
                let divisor = (narrow + 1).min(BACKOFF_MAX) as u32;
                self.duty = (self.duty / divisor).max(self.floor);
            } else {
                self.harmless_experiments += 1;
                if is_at_full_speed || self.harmless_experiments >= HARM_EXPIRY_EXPERIMENTS {
                    self.harm = None;
                }
            }
        }
        self.enter(Mode::Working);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLOOR: u32 = 10;

    /// A source whose latency and load vary by up to `noise_percent`, and on which a job at full
    /// speed adds `delay_us` and costs other sessions `lost_percent` of their throughput.
    #[derive(Clone, Copy)]
    struct Source {
        read_us: u64,
        others: u64,
        noise_percent: u64,
        delay_us: u64,
        lost_percent: u64,
    }

    const BUSY: Source = Source {
        read_us: 1_000,
        others: 2_000,
        noise_percent: 0,
        delay_us: 0,
        lost_percent: 0,
    };

    fn add_noise(seed: &mut u64, value: u64, percent: u64) -> u64 {
        *seed ^= *seed << 13;
        *seed ^= *seed >> 7;
        *seed ^= *seed << 17;
        let spread = value * percent / 100;
        value - spread + *seed % (2 * spread + 1)
    }

    /// Returns the duty cycle in each of 600 seconds, given the source in that second.
    fn simulate(floor: u32, mut seed: u64, source_at: impl Fn(u64) -> Source) -> Vec<u32> {
        let mut throttle = AutoThrottle::default();
        throttle.set_floor(floor);
        throttle.expect(true);
        let mut others = source_at(0).others;
        let run_second = |second| {
            let (source, mut duty) = (source_at(second), 0);
            for no in second * 4 + 1..=second * 4 + 4 {
                let read_us = source.read_us + source.delay_us * u64::from(throttle.duty()) / 1_000;
                let read_us = add_noise(&mut seed, read_us, source.noise_percent);
                duty += throttle.duty();
                throttle.record_probe(
                    Millis(no * 250),
                    &LatencyProbe {
                        no,
                        read_us,
                        others,
                    },
                    None,
                );
            }
            let lost = source.others * source.lost_percent * u64::from(duty / 4) / 100_000;
            others = add_noise(&mut seed, source.others - lost, source.noise_percent);
            duty / 4
        };
        (0..600).map(run_second).collect()
    }

    fn mean(duties: &[u32]) -> u32 {
        duties.iter().sum::<u32>() / duties.len() as u32
    }

    #[track_caller]
    fn assert_mean_duty(source: Source, expected: std::ops::RangeInclusive<u32>) {
        let run = |seed: u64| mean(&simulate(FLOOR, seed * 7_919, |_| source)[1..]);
        let means: Vec<u32> = (1..=20).map(run).collect();
        assert!(
            means.iter().all(|mean| expected.contains(mean)),
            "{means:?}"
        );
    }

    #[test]
    fn idle_source_allows_full_speed_regardless_of_latency() {
        assert_mean_duty(
            Source {
                others: 25,
                delay_us: 20_000,
                ..BUSY
            },
            FULL_DUTY..=FULL_DUTY,
        );
    }

    #[test]
    fn uneven_unrelated_load_does_not_slow_the_job() {
        for noise_percent in [0, 10, 25, 50] {
            assert_mean_duty(
                Source {
                    others: 500,
                    noise_percent,
                    ..BUSY
                },
                750..=FULL_DUTY,
            );
        }
    }

    #[test]
    fn noise_of_a_distant_source_rarely_interrupts_the_first_minute() {
        for (others, noise_percent, least) in [(100, 10, 95), (100, 25, 70), (500, 50, 85)] {
            let source = Source {
                read_us: 25_000,
                others,
                noise_percent,
                ..BUSY
            };
            let is_fast =
                |seed: &u64| mean(&simulate(FLOOR, seed * 7_919, |_| source)[30..60]) == FULL_DUTY;
            let fast = (1..=100).filter(is_fast).count();
            assert!(fast >= least, "{fast} of 100 with {noise_percent}% noise");
        }
    }

    #[test]
    fn finding_of_harm_expires() {
        let duties = simulate(FLOOR, 1, |second| Source {
            delay_us: if second < 20 { 5_000 } else { 0 },
            ..BUSY
        });
        assert!(mean(&duties[..20]) < 100);
        assert!(mean(&duties[200..]) > 960, "{}", mean(&duties[200..]));
    }

    #[test]
    fn saturated_source_is_protected_from_the_start() {
        let source = Source {
            delay_us: 5_000,
            lost_percent: 70,
            noise_percent: 10,
            ..BUSY
        };
        for seed in 1..=20 {
            let duties = simulate(FLOOR, seed * 7_919, |_| source);
            assert!(duties.iter().all(|duty| *duty < 250), "seed {seed}");
        }
    }

    #[test]
    fn lasting_change_in_unrelated_load_does_not_slow_the_job() {
        for later in [
            Source {
                others: 500,
                ..BUSY
            },
            Source {
                read_us: 40_000,
                ..BUSY
            },
        ] {
            let duties = simulate(FLOOR, 1, |second| if second < 50 { BUSY } else { later });
            assert!(mean(&duties[50..80]) > 850, "{:?}", &duties[50..80]);
        }
    }

    #[test]
    fn latency_caused_by_the_job_slows_it() {
        for noise_percent in [0, 10, 25] {
            assert_mean_duty(
                Source {
                    delay_us: 5_000,
                    noise_percent,
                    ..BUSY
                },
                15..=100,
            );
        }
    }

    #[test]
    fn throughput_lost_to_the_job_slows_it_at_unchanged_latency() {
        assert_mean_duty(
            Source {
                lost_percent: 90,
                ..BUSY
            },
            15..=80,
        );
        assert_mean_duty(
            Source {
                lost_percent: 90,
                noise_percent: 10,
                ..BUSY
            },
            15..=200,
        );
    }

    #[test]
    fn small_delays_are_tolerated_under_light_load() {
        let source = Source {
            read_us: 200,
            delay_us: 600,
            ..BUSY
        };
        assert_mean_duty(
            Source {
                others: 100,
                ..source
            },
            850..=FULL_DUTY,
        );
        assert_mean_duty(source, 15..=200);
    }

    #[test]
    fn job_backs_off_when_harm_begins_and_recovers_when_it_ends() {
        let saturated = Source {
            delay_us: 5_000,
            ..BUSY
        };
        let duties = simulate(FLOOR, 1, |second| {
            if (50..100).contains(&second) {
                saturated
            } else {
                BUSY
            }
        });
        assert_eq!(duties[49], FULL_DUTY);
        assert!(mean(&duties[52..100]) < 100, "{:?}", &duties[50..100]);
        assert!(mean(&duties[170..]) > 850);
    }

    #[test]
    fn job_never_runs_below_the_floor() {
        let duties = simulate(300, 1, |_| Source {
            delay_us: 50_000,
            ..BUSY
        });
        assert_eq!(duties.iter().min(), Some(&300));
        assert!(mean(&duties) < 400, "{}", mean(&duties));
    }

    #[test]
    fn worker_statements_do_not_count_as_application_load() {
        let mut throttle = AutoThrottle::default();
        for no in 1..40 {
            let others = if no == 1 { 0 } else { 300 };
            // The server's counter shows the statements before the workers report them.
            let own_rate = if no < 9 { 0 } else { 295 };
            throttle.record_probe(
                Millis(no * 250),
                &LatencyProbe {
                    no,
                    read_us: 100,
                    others,
                },
                Some(own_rate),
            );
            assert_eq!(throttle.duty(), FULL_DUTY);
        }
    }

    #[test]
    fn job_is_not_throttled_without_probes() {
        let mut throttle = AutoThrottle::default();
        throttle.expect(true);
        assert_eq!(throttle.duty(), UNPROBED_DUTY);
        throttle.expect(false);
        assert_eq!(throttle.duty(), FULL_DUTY);
    }
}
