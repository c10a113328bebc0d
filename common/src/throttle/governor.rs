//! Automatic throttling: slows a job when it increases read latency or reduces the throughput of
//! other sessions on the source. Like delay-based congestion control, it needs no configured limit.
//!
//! On an otherwise idle source the job runs at full speed. On a busy source the job first almost
//! pauses to measure a baseline. It then speeds up in steps, and backs off as soon as latency or
//! throughput is notably worse than the baseline. Near the speed of the last backoff the steps are
//! smaller, because an impact takes several probes to detect. The baseline is measured again
//! periodically, since the application load changes.

use super::Probe;
use super::harm::{Comparison, Felt, Harm, Heard};
use super::valve::OPEN;
use crate::id::Millis;

/// Statements per second from other sessions at which the source counts as busy, and below which it
/// counts as idle again.
const BUSY: u64 = 20;
const QUIET: u64 = 10;
/// Statements per second at which the source counts as busy in the first probe, which covers only a
/// short interval.
const BUSY_AT_ONCE: u64 = 80;
/// A change between busy and idle must persist for this long, which spans at least two samples of
/// the server's statement counter.
const SURE_MS: u64 = 2_200;
/// Replaces [`SURE_MS`] if workers run in other processes. Their statements are sampled over
/// different intervals than the server's counter, so for a second or two they look like application
/// traffic.
const SURE_AMONG_MS: u64 = 3_000;
/// Duty cycle, in thousandths, until the first probe shows whether the source is busy.
const UNKNOWN: u32 = OPEN / 10;
/// Duty cycle, in thousandths, while the baseline is measured. It must be too low to affect the
/// measurement.
const LISTENING: u32 = 1;
/// Initial and minimum duty cycles on a busy source, in thousandths. Only baseline measurement goes
/// lower. With source and target on two cores, other sessions still lose a few percent.
const BEGINNING: u32 = 20;
const FLOOR: u32 = 5;
/// After each probe, the duty cycle grows by itself divided by this value. The second divisor
/// applies near the speed of the last backoff.
const STEP: u32 = 20;
const SMALL_STEP: u32 = 60;
/// Factor from thousandths to millionths. Duty cycles are stored in millionths so that small steps
/// are not rounded away.
const FINE: u32 = 1_000;
/// Time allowed for running statements to finish before baseline samples are taken.
const SETTLE_MS: u64 = 400;
const LISTEN_MS: u64 = 1_600;
const WORK_MS: u64 = 20_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// No probe has been received yet.
    Unknown,
    /// The source has no significant activity from other sessions.
    Alone,
    Listening {
        since: Millis,
        heard: Heard,
    },
    Working {
        since: Millis,
        /// Highest duty cycle since the baseline was measured, in millionths.
        most: u32,
        /// True if the job has slowed other sessions since the baseline was measured.
        felt: bool,
    },
}

/// State machine that adapts a job's duty cycle to the job's measured impact on the source.
#[derive(Clone, Copy, Debug)]
pub struct Governor {
    state: State,
    /// Current duty cycle, in millionths.
    open: u32,
    /// Duty cycle at which the job last slowed other sessions, in millionths, or 0 if none is
    /// known.
    felt_at: u32,
    compared: Comparison,
    /// True if a worker is probing the source, so that a result will arrive soon.
    expected: bool,
    seen: u64,
    /// Time since which probes have contradicted the current classification of the source as busy
    /// or idle.
    otherwise: Option<Millis>,
}

impl Default for Governor {
    fn default() -> Governor {
        Governor {
            state: State::Unknown,
            open: OPEN * FINE,
            felt_at: 0,
            compared: Comparison::default(),
            expected: false,
            seen: 0,
            otherwise: None,
        }
    }
}

impl Governor {
    /// Returns the fraction of the time that the job may work, in thousandths.
    pub fn open(&self) -> u32 {
        match self.state {
            State::Unknown if self.expected => UNKNOWN,
            State::Unknown | State::Alone => OPEN,
            State::Listening { .. } => LISTENING,
            State::Working { .. } => self.open / FINE,
        }
    }

    /// Returns true if the job is throttled below 95% of full speed, not counting baseline
    /// measurements.
    pub fn holds(&self) -> bool {
        self.is_among_others() && self.open < OPEN * FINE / 100 * 95
    }

    /// Returns true until the first probe has shown whether the source is busy.
    pub fn is_new(&self) -> bool {
        self.state == State::Unknown
    }

    fn is_among_others(&self) -> bool {
        !matches!(self.state, State::Unknown | State::Alone)
    }

    /// Describes the current measurements for status output.
    pub fn told(&self) -> String {
        let told = |felt: Felt| {
            let (ms, rest) = (felt.read_us / 1_000, felt.read_us % 1_000 / 10);
            format!("{} statements/s at {ms}.{rest:02} ms read latency", felt.others)
        };
        match (self.state, self.compared.felt()) {
            (State::Working { .. }, Some([with, without])) => format!(
                "automatic throttling: other sessions on the source run {}, compared with {} \
                 without this job",
                told(with),
                told(without)
            ),
            _ => "automatic throttling: the source is busy, so the job is slowed to measure \
                 baseline read latency"
                .to_owned(),
        }
    }

    /// Discards the baseline. Called when another worker takes over probing, because its network
    /// latency differs.
    pub fn forget(&mut self) {
        self.seen = 0;
        self.compared = Comparison::default();
    }

    /// Sets whether a worker is probing the source's read latency.
    pub fn expect(&mut self, expected: bool) {
        self.expected = expected;
    }

    /// Updates the duty cycle from a probe. `ours` is the statement rate of workers in other
    /// processes, if any, which the probe counted as application traffic.
    pub fn feel(&mut self, now: Millis, probe: &Probe, ours: Option<u64>) {
        if probe.no == self.seen {
            return;
        }
        let is_first = std::mem::replace(&mut self.seen, probe.no) == 0;
        if is_first && self.is_among_others() {
            self.listen(now);
        }
        let others = probe.others.saturating_sub(ours.unwrap_or(0));
        let (wrong, sure_ms) = match self.state {
            State::Unknown => (others >= BUSY_AT_ONCE.max(ours.unwrap_or(0)), 0),
            State::Alone => (others >= BUSY, ours.map_or(SURE_MS, |_| SURE_AMONG_MS)),
            _ => (others < QUIET, ours.map_or(SURE_MS, |_| SURE_AMONG_MS)),
        };
        let since = wrong.then(|| self.otherwise.unwrap_or(now));
        self.otherwise = since;
        if since.is_some_and(|since| now.since(since) >= sure_ms) {
            self.otherwise = None;
            match self.state {
                State::Unknown | State::Alone => {
                    (self.open, self.felt_at) = (BEGINNING * FINE, 0);
                    self.listen(now);
                }
                _ => self.state = State::Alone,
            }
            return;
        }
        self.step(now, probe.read_us, others);
    }

    fn listen(&mut self, now: Millis) {
        self.state = State::Listening {
            since: now,
            heard: Heard::default(),
        };
    }

    fn step(&mut self, now: Millis, read_us: u64, others: u64) {
        match &mut self.state {
            State::Unknown => self.state = State::Alone,
            State::Alone => {}
            State::Listening { since, heard } => {
                if now.since(*since) > SETTLE_MS {
                    heard.read(read_us);
                }
                heard.count(others);
                if now.since(*since) >= LISTEN_MS && heard.is_enough() {
                    self.compared.learn(*heard);
                    self.state = State::Working {
                        since: now,
                        most: self.open,
                        felt: false,
                    };
                }
            }
            State::Working { since, most, felt } => {
                let harm = self.compared.feel(read_us, others);
                if !matches!(harm, Harm::None | Harm::Outdated) {
                    (self.felt_at, *felt) = (self.open, true);
                }
                let is_near = (self.felt_at / 2..=self.felt_at * 3 / 2).contains(&self.open);
                self.open = match harm {
                    Harm::Much => self.open / 2,
                    Harm::Some => self.open / 3 * 2,
                    Harm::Less => self.open / 4 * 3,
                    Harm::Outdated => self.open,
                    Harm::None if is_near => self.open + self.open / SMALL_STEP,
                    Harm::None => self.open + self.open / STEP,
                }
                .clamp(FLOOR * FINE, OPEN * FINE);
                *most = self.open.max(*most);
                // If halving the job's speed does not restore throughput, the application's own
                // demand has dropped.
                let has_less = harm == Harm::Less && self.open * 2 <= *most;
                let is_over = now.since(*since) >= WORK_MS;
                if has_less || is_over && !*felt {
                    self.felt_at = 0;
                }
                if has_less || is_over || harm == Harm::Outdated {
                    self.listen(now);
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
    fn run(others: u64, read_us: u64, (felt, lost): (u64, u64), seconds: u64) -> Vec<u32> {
        let mut governor = Governor::default();
        governor.expect(true);
        let mut open = vec![governor.open()];
        for no in 1..=seconds * 4 {
            let share = u64::from(governor.open());
            let probe = Probe {
                no,
                read_us: read_us + felt * share / 1_000,
                others: others - others * lost * share / 1_000_000,
            };
            governor.feel(Millis(no * 250), &probe, None);
            open.push(governor.open());
        }
        open
    }

    /// Returns the duty cycle after each probe, given a function from probe number to read latency
    /// and statement rate.
    fn opened(looks: u64, seen: impl Fn(u64) -> (u64, u64)) -> Vec<u32> {
        let mut governor = Governor::default();
        governor.expect(true);
        let look = |no| {
            let (read_us, others) = seen(no);
            let probe = Probe {
                no,
                read_us,
                others,
            };
            governor.feel(Millis(no * 250), &probe, None);
            governor.open()
        };
        (1..=looks).map(look).collect()
    }

    fn mean(open: &[u32]) -> u32 {
        open.iter().sum::<u32>() / open.len() as u32
    }

    #[test]
    fn alone_it_has_all_however_slow_reads_are() {
        let open = run(5, 200, (20_000, 0), 60);
        assert_eq!(open[0], UNKNOWN);
        assert!(open[1..].iter().all(|open| *open == OPEN));
    }

    #[test]
    fn who_is_there_already_is_never_met_at_full_speed() {
        let open = run(2_000, 1_000, (5_000, 0), 10);
        assert!(open.iter().all(|open| *open <= UNKNOWN), "{open:?}");
        assert_eq!(open[1], LISTENING);
    }

    #[test]
    fn others_who_feel_it_get_room_and_it_goes_on() {
        let open = run(2_000, 1_000, (5_000, 0), 120);
        let late = &open[80..];
        assert!((15..90).contains(&mean(late)), "{}", mean(late));
        assert!(late.iter().all(|open| *open < 150));
    }

    #[test]
    fn others_who_get_less_done_feel_it_too() {
        // Latency rises slightly because of context switches on the server.
        let open = run(2_000, 1_000, (700, 900), 120);
        assert!(mean(&open[80..]) < 160, "{}", mean(&open[80..]));
    }

    #[test]
    fn others_who_get_less_done_feel_it_though_reads_take_no_longer() {
        let open = run(2_000, 1_000, (0, 900), 120);
        assert!(mean(&open[80..]) < 100, "{}", mean(&open[80..]));
    }

    #[test]
    fn few_others_who_wait_for_a_moment_cost_little() {
        let late = |others, felt| mean(&run(others, 200, (felt, 0), 120)[80..]);
        assert!(late(100, 300) > 600, "{}", late(100, 300));
        assert!(late(2_000, 300) < 200, "{}", late(2_000, 300));
        assert!(late(100, 5_000) < 100, "{}", late(100, 5_000));
    }

    #[test]
    fn others_who_have_less_to_do_are_heard_anew() {
        let open = opened(280, |no| (1_000, if no > 200 { 1_000 } else { 2_000 }));
        assert!(mean(&open[200..]) > 700, "{:?}", &open[200..]);
    }

    #[test]
    fn others_who_were_just_beginning_are_heard_anew() {
        // Without the job, application throughput would rise by half after the baseline is
        // measured.
        let mut open = vec![BEGINNING];
        let mut governor = Governor::default();
        governor.expect(true);
        for no in 1..=120 {
            let share = u64::from(governor.open());
            let others = if no < 16 { 1_000 } else { 1_500 };
            let probe = Probe {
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
    fn others_who_feel_nothing_cost_little() {
        let open = run(2_000, 1_000, (100, 0), 300);
        assert!(mean(&open[640..]) > 850, "{}", mean(&open[640..]));
    }

    /// Returns `figure` with a random deviation of up to `percent` percent.
    fn about(chance: &mut u64, figure: u64, percent: u64) -> u64 {
        *chance ^= *chance << 13;
        *chance ^= *chance >> 7;
        *chance ^= *chance << 17;
        let most = figure * percent / 100;
        figure - most + *chance % (2 * most + 1)
    }

    /// Simulates 400 s with random variation in latency and application load. Returns the mean duty
    /// cycle after the first two baseline periods.
    fn run_in_noise(percent: u64, (felt, lost): (u64, u64), mut chance: u64) -> u32 {
        let mut governor = Governor::default();
        governor.expect(true);
        let (mut open, mut others) = (Vec::new(), 0);
        for no in 1..=1_600 {
            let share = u64::from(governor.open());
            if no % 4 == 1 {
                let count = 2_000 - 2_000 * lost * share / 1_000_000;
                others = about(&mut chance, count, percent / 2);
            }
            let read_us = about(&mut chance, 1_000 + felt * share / 1_000, percent);
            let probe = Probe {
                no,
                read_us,
                others,
            };
            governor.feel(Millis(no * 250), &probe, None);
            open.push(governor.open());
        }
        mean(&open[160..])
    }

    #[test]
    fn noise_is_no_harm_and_hides_none() {
        for (percent, least) in [(10, 600), (20, 600), (35, 300)] {
            let runs = |harm| (1..=5).map(move |seed| run_in_noise(percent, harm, seed * 7_919));
            let mut free: Vec<u32> = runs((0, 0)).collect();
            free.sort_unstable();
            // A noisy baseline can mislead a single run for a while, so check the median.
            assert!(free[2] > least, "{percent} %: {free:?}");
            let felt: Vec<u32> = runs((1_000, 500)).collect();
            assert!(felt.iter().all(|open| *open < 250), "{percent} %: {felt:?}");
        }
    }

    #[test]
    fn others_who_do_little_do_it_by_chance() {
        for seed in 1..=5 {
            let (mut governor, mut chance) = (Governor::default(), seed * 7_919);
            let (mut open, mut others) = (Vec::new(), 0);
            for no in 1..=1_600 {
                if no % 4 == 1 {
                    others = about(&mut chance, 45, 20);
                }
                let probe = Probe {
                    no,
                    read_us: about(&mut chance, 1_000, 10),
                    others,
                };
                governor.feel(Millis(no * 250), &probe, None);
                open.push(governor.open());
            }
            assert!(mean(&open[160..]) > 600, "{}", mean(&open[160..]));
        }
    }

    #[test]
    fn a_doubling_is_felt_within_a_second() {
        let open = opened(164, |no| (if no > 160 { 2_000 } else { 1_000 }, 2_000));
        assert!(open[159] > 700 && open[163] < 300, "{:?}", &open[159..]);
    }

    #[test]
    fn statements_of_the_job_s_own_workers_are_nobody_else_s() {
        let mut governor = Governor::default();
        for no in 1..40 {
            let probe = Probe {
                no,
                read_us: 100,
                others: if no == 1 { 0 } else { 300 },
            };
            // The server's counter shows the statements before the workers report them.
            let ours = if no < 9 { 0 } else { 295 };
            governor.feel(Millis(no * 250), &probe, Some(ours));
            assert_eq!(governor.open(), OPEN);
        }
    }

    #[test]
    fn whoever_asks_is_compared_with_itself() {
        let mut governor = Governor::default();
        governor.expect(true);
        for turn in 1..=160 {
            let far = turn > 60;
            if turn == 61 {
                governor.forget();
            }
            let probe = Probe {
                no: turn,
                read_us: if far { 80_000 } else { 200 },
                others: 300,
            };
            governor.feel(Millis(turn * 250), &probe, None);
        }
        assert_eq!(governor.open(), OPEN);
    }

    #[test]
    fn a_clock_that_is_set_back_leaves_nobody_listening() {
        let mut governor = Governor::default();
        governor.expect(true);
        for turn in 1..=12 {
            let probe = Probe {
                no: if turn < 4 { 1_000 + turn } else { turn },
                read_us: 200,
                others: 300,
            };
            governor.feel(Millis(turn * 250), &probe, None);
        }
        assert!(governor.open() >= BEGINNING, "{}", governor.open());
    }

    #[test]
    fn where_nobody_looks_nobody_waits() {
        let mut governor = Governor::default();
        assert_eq!(governor.open(), OPEN);
        governor.expect(true);
        governor.expect(false);
        assert_eq!(governor.open(), OPEN);
    }
}
