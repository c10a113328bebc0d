//! Simulates a job-wide rate limit while workers join, crash and lose connectivity, leaders change
//! and messages are delayed.
//!
//! The sum of the workers' shares must stay within the limit, and must approach it once faults
//! stop. The leader's logic is production code. A modeled worker follows its newest throttle
//! directive, which expires a fixed time after the worker sent its last acknowledged report.

use std::collections::BTreeMap;

use common::base::id::{Millis, WorkerId};
use common::spec::job::{Endpoint, JobSpec};
use common::throttle::{
    FULL_SHARE, HeldShare, LatencyProbe, LoadMeasurements, MetricValue, PollResult, Replica,
    SHARE_VALIDITY_MS, ThrottleCheck, ThrottleDirectives, ThrottleReport, WorkerAllowance,
};
use control::state::{Command, Phase};
use control::status::job_status;
use control::throttle::ClusterThrottle;

use crate::support::cluster_model::{ClusterModel, JOB};

const STEP_MS: u64 = 25;
const REPORT_MS: u64 = 250;
const TICK_MS: u64 = 100;
const QUIET_FROM_MS: u64 = 90_000;
const END_MS: u64 = 120_000;
const WORKERS_MAX: usize = 6;

/// A small seeded random number generator for reproducible runs.
struct SeededRng(u64);

impl SeededRng {
    fn below(&mut self, n: u64) -> u64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.0 >> 33) % n
    }
}

/// A modeled worker process. It receives a new id each time it registers.
struct WorkerProcess {
    id: WorkerId,
    alive: bool,
    /// Time until which all messages to and from the worker are lost.
    isolated_until: u64,
    pace: Option<(u64, WorkerAllowance)>,
    /// Send time of the newest report that the leader has acknowledged.
    acked_report_at: Option<u64>,
    /// Arrival time of the last message from and to the worker. Used to preserve the order within
    /// each stream.
    last_arrival: [u64; 2],
    /// Term of the leader that the worker reports to. Directives of other terms are ignored.
    leader_term: u64,
}

impl WorkerProcess {
    /// Returns the worker's current share of the rate limit, or 0 if the share has expired.
    fn effective_share(&self, now: u64) -> u32 {
        let is_valid = self
            .acked_report_at
            .is_some_and(|sent| now < sent + SHARE_VALIDITY_MS);
        let held = self.pace.filter(|_| self.alive && is_valid);
        held.map_or(0, |(_, pace)| pace.share)
    }
}

enum Message {
    Report {
        term: u64,
        sent: u64,
        report: ThrottleReport,
    },
    Orders {
        term: u64,
        acked_report_at: Option<u64>,
        orders: ThrottleDirectives,
    },
}

struct ThrottleWorld {
    model: ClusterModel,
    rng: SeededRng,
    now: u64,
    term: u64,
    /// Time until which the cluster has no leader.
    leaderless_until: u64,
    processes: Vec<WorkerProcess>,
    /// Messages to or from a process, ordered by arrival time.
    in_flight: BTreeMap<(u64, u64), (usize, Message)>,
    sent: u64,
    /// Arrival and send time of each worker's last report to the current leader.
    last_reports: BTreeMap<WorkerId, (u64, u64)>,
}

fn set_rate_limit(spec: &mut JobSpec) {
    spec.throttle.max_rate.bytes = Some(1_000_000_000);
}

impl ThrottleWorld {
    fn new(seed: u64, configure: fn(&mut JobSpec)) -> ThrottleWorld {
        let mut model = ClusterModel::new(true);
        model.configure = configure;
        let first = model.add_worker("w0", 1);
        model.submit("limited").expect("the job is valid");
        for _ in 0..20 {
            model.tick();
            for (lease, kind) in model.running_tasks() {
                let result = model.task_result(&kind, true);
                model
                    .apply(Command::RecordTask { lease, result })
                    .expect("the task is leased");
            }
        }
        let job = model.state.job(JOB).expect("submitted");
        assert_eq!(job.phase(), Phase::Copying);
        let mut world = ThrottleWorld {
            model,
            rng: SeededRng(seed * 2 + 1),
            now: 2_000,
            term: 1,
            leaderless_until: 0,
            processes: Vec::new(),
            in_flight: BTreeMap::new(),
            sent: 0,
            last_reports: BTreeMap::new(),
        };
        world.start_worker(first);
        world
    }

    fn start_worker(&mut self, id: WorkerId) {
        self.processes.push(WorkerProcess {
            id,
            alive: true,
            isolated_until: 0,
            pace: None,
            acked_report_at: None,
            last_arrival: [0; 2],
            leader_term: 0,
        });
    }

    fn send(&mut self, process: usize, message: Message) {
        let slow = self.rng.below(20) == 0;
        let delay = 1 + self.rng.below(if slow { 900 } else { 40 });
        let direction = usize::from(matches!(message, Message::Orders { .. }));
        let last = &mut self.processes[process].last_arrival[direction];
        *last = (self.now + delay).max(*last);
        self.sent += 1;
        self.in_flight
            .insert((*last, self.sent), (process, message));
    }

    fn has_leader(&self) -> bool {
        self.now >= self.leaderless_until
    }

    /// Randomly adds, kills or isolates a worker, or replaces the leader.
    fn inject_event(&mut self) {
        let at = self.rng.below(self.processes.len() as u64) as usize;
        match self.rng.below(5) {
            0 if self.processes.len() < WORKERS_MAX => {
                let name = format!("w{}", self.processes.len());
                let id = self.model.add_worker(&name, 1 + self.rng.below(3) as u32);
                self.start_worker(id);
            }
            1 if self.processes.iter().filter(|one| one.alive).count() > 1 => {
                self.processes[at].alive = false;
            }
            2 => self.processes[at].isolated_until = self.now + self.rng.below(12_000),
            3 => {
                self.term += 1;
                self.leaderless_until = self.now + 500 + self.rng.below(3_000);
                self.model.view.throttles = Default::default();
                self.last_reports.clear();
            }
            _ => {}
        }
    }

    fn deliver(&mut self) {
        while let Some(first) = self.in_flight.first_entry()
            && first.key().0 <= self.now
        {
            let (at, message) = first.remove();
            let process = &mut self.processes[at];
            if !process.alive || self.now < process.isolated_until {
                continue;
            }
            match message {
                Message::Report { term, sent, report } if term == self.term => {
                    if self.model.state.worker(process.id).is_none() {
                        process.id = self.model.add_worker(&format!("w{at}"), 2);
                    }
                    self.last_reports.insert(process.id, (self.now, sent));
                    let now = Millis(self.now);
                    self.model.view.throttles.hear(now, process.id, report);
                }
                Message::Orders {
                    term,
                    acked_report_at,
                    orders,
                } => {
                    if process.leader_term != term {
                        continue;
                    }
                    process.pace = orders.paces.first().map(|pace| (term, *pace));
                    process.acked_report_at = process.acked_report_at.max(acked_report_at);
                }
                Message::Report { .. } => {}
            }
        }
    }

    fn send_reports(&mut self) {
        for at in 0..self.processes.len() {
            let held = self.processes[at].pace.map(|(term, pace)| HeldShare {
                job: pace.job,
                term,
                no: pace.no,
                share: self.processes[at].effective_share(self.now),
                full: true,
            });
            let report = ThrottleReport {
                held: held.into_iter().collect(),
                ..ThrottleReport::default()
            };
            let (term, sent) = (self.term, self.now);
            self.processes[at].leader_term = term;
            self.send(at, Message::Report { term, sent, report });
        }
    }

    fn tick_leader(&mut self) {
        self.model.view.now = Millis(self.now);
        let silent = |id: &WorkerId| {
            let reported_at = self
                .last_reports
                .get(id)
                .map_or(self.leaderless_until, |(at, _)| *at);
            self.now > reported_at.max(2_000) + 5_000
        };
        let lost: Vec<WorkerId> = { self.model.state.workers() }
            .map(|(id, _)| id)
            .filter(silent)
            .collect();
        for worker in lost {
            let reason = "lease expired".to_owned();
            self.model
                .apply(Command::LoseWorker { worker, reason })
                .expect("the worker is registered");
            self.model.view.workers.remove(&worker);
        }
        self.model.tick();
        let (state, throttles) = (&self.model.state, &mut self.model.view.throttles);
        throttles.decide(state, self.term, Millis(self.now));
        for at in 0..self.processes.len() {
            let id = self.processes[at].id;
            if self.model.state.worker(id).is_none() {
                continue;
            }
            let directives = self.model.view.throttles.orders(&self.model.state, id);
            let reported_at = self.last_reports.get(&id).map(|(_, sent)| *sent);
            let term = self.term;
            self.send(
                at,
                Message::Orders {
                    term,
                    acked_report_at: reported_at,
                    orders: directives,
                },
            );
        }
    }

    fn total_share(&self) -> u32 {
        self.processes
            .iter()
            .map(|one| one.effective_share(self.now))
            .sum()
    }
}

#[test]
fn sum_of_worker_shares_stays_within_the_rate_limit() {
    let seeds = std::env::var("SEEDS").ok();
    let seeds = seeds.and_then(|seeds| seeds.parse().ok()).unwrap_or(12);
    for seed in 0..seeds {
        let (mut world, mut over) = (ThrottleWorld::new(seed, set_rate_limit), 0);
        while world.now < END_MS {
            world.now += STEP_MS;
            if world.now < QUIET_FROM_MS && world.rng.below(60) == 0 {
                world.inject_event();
            }
            world.deliver();
            if world.now.is_multiple_of(REPORT_MS) && world.has_leader() {
                world.send_reports();
            }
            if world.now.is_multiple_of(TICK_MS) && world.has_leader() {
                world.tick_leader();
            }
            // Directives of an earlier leader may arrive after the next leader has started, so a
            // brief excess is tolerated.
            over = if world.total_share() > FULL_SHARE / 100 * 105 {
                over + STEP_MS
            } else {
                0
            };
            let (now, sum) = (world.now, world.total_share());
            assert!(over <= 1_000, "seed {seed}: {sum} at {now} ms");
        }
        let sum = world.total_share();
        assert!(
            sum >= FULL_SHARE / 100 * 95,
            "seed {seed}: the final shares add up to only {sum}"
        );
    }
}

/// Two worker processes copy from an otherwise idle server. The foreign statements that each worker
/// counts are those of the other worker.
#[test]
fn new_leader_does_not_mistake_workers_for_external_load() {
    let mut world = ThrottleWorld::new(1, set_rate_limit);
    let other = world.model.add_worker("w1", 1);
    let workers = [world.processes[0].id, other];
    let (state, mut throttles) = (&world.model.state, ClusterThrottle::default());
    let mut open = Vec::new();
    for tick in 1..=40 {
        let now = Millis(10_000 + tick * 250);
        for (process, worker) in (1..).zip(workers) {
            let probe = LatencyProbe {
                no: tick,
                read_us: 200,
                others: 300,
            };
            let seen = LoadMeasurements {
                job: JOB,
                answers: Vec::new(),
                probe: Some(probe),
                timed: Some("db".to_owned()),
                also: None,
            };
            let report = ThrottleReport {
                seen: vec![seen],
                servers: BTreeMap::from([("db".to_owned(), 5_000 + tick * 75)]),
                process,
                ..ThrottleReport::default()
            };
            throttles.hear(now, worker, report);
        }
        throttles.decide(state, 2, now);
        open.push(throttles.gate(state, JOB).open);
    }
    assert!(open.iter().all(|open| *open >= 100), "{open:?}");
    assert!(open[8..].iter().all(|open| *open == 1_000), "{open:?}");
}

/// Until it receives measurements, a new leader enforces the throttle reasons that its predecessor
/// recorded.
#[test]
fn new_leader_resumes_the_recorded_throttle_state() {
    const REPLICA: &str = "mysql://me@replica/shop";
    let mut world = ThrottleWorld::new(1, |spec| {
        spec.throttle.http = Some("http://oncall.test/ok".to_owned());
        spec.throttle.max_replica_lag_ms = Some(1_000);
        spec.throttle.replicas = vec![Replica::At(Endpoint::new(REPLICA))];
    });
    let worker = world.processes[0].id;
    let report = |http: PollResult, lag_ms: u64| {
        let replica = REPLICA.to_owned();
        let lag = (
            ThrottleCheck::Lag { replica },
            PollResult::Level(MetricValue(lag_ms)),
        );
        let seen = LoadMeasurements {
            job: JOB,
            answers: vec![(ThrottleCheck::Http, http), lag],
            probe: None,
            timed: None,
            also: None,
        };
        ThrottleReport {
            seen: vec![seen],
            ..ThrottleReport::default()
        }
    };
    let mut last = ClusterThrottle::default();
    for now in (10..=20).map(|second| Millis(second * 1_000)) {
        last.hear(now, worker, report(PollResult::No("503".to_owned()), 5_000));
        last.decide(&world.model.state, 1, now);
        world.model.view.now = now;
    }
    for note in last.notes(&world.model.state, Millis(20_000)) {
        world.model.apply(note).expect("the job exists");
    }
    // CDC would be throttled by now, but this job does not use CDC.
    world.model.view.throttles = last;
    let (state, view) = (&world.model.state, &world.model.view);
    assert!(view.throttles.gate(state, JOB).follow < 1_000);
    let status = job_status(state, JOB, state.job(JOB).expect("submitted"), Some(view));
    let limit = status.limited_by.unwrap_or_default();
    assert!(
        limit.starts_with("paused by") && !limit.contains("CDC"),
        "{limit}"
    );

    let (state, mut next) = (&world.model.state, ClusterThrottle::default());
    next.begin(state, 2, Millis(22_000));
    assert_eq!(next.gate(state, JOB).open, 0);
    let reasons = next.reasons(state, JOB);
    let since: Vec<u64> = reasons.iter().map(|reason| reason.since_ms.0).collect();
    assert_eq!(since, [10_000, 10_000], "{reasons:?}");
    next.hear(Millis(22_500), worker, report(PollResult::Yes, 0));
    next.decide(state, 2, Millis(22_500));
    let open = next.gate(state, JOB).open;
    assert!((1..200).contains(&open), "{open}");

    // Removing all limits restores full speed without a ramp-up.
    let mut spec = state.job(JOB).expect("submitted").spec.clone();
    spec.throttle = Box::default();
    let (job, spec, before) = (JOB, Box::new(spec), None);
    let amend = Command::AmendJob { job, spec, before };
    world
        .model
        .apply(amend)
        .expect("throttle settings can be changed at any time");
    next.decide(&world.model.state, 2, Millis(23_000));
    assert_eq!(next.gate(&world.model.state, JOB).open, 1_000);
}
