//! Simulates a job-wide rate limit while workers join, crash and lose connectivity, leaders change
//! and messages are delayed.
//!
//! The sum of the workers' shares must stay within the limit, and must approach it once faults
//! stop. The leader's logic is production code. A modeled worker follows its newest throttle
//! directive, which expires a fixed time after the worker sent its last acknowledged report.

mod model;

use std::collections::BTreeMap;

use common::id::{Millis, WorkerId};
use common::job::{Endpoint, JobSpec};
use common::state::{Command, Phase};
use common::status::job_status;
use common::throttle::{
    Answer, Held, KEEP_MS, Level, Obeyed, Orders, Pace, Probe, Replica, Seen, Subject, Throttles,
    WHOLE,
};
use model::{JOB, Model};

const STEP_MS: u64 = 25;
const REPORT_MS: u64 = 250;
const TICK_MS: u64 = 100;
const QUIET_FROM_MS: u64 = 90_000;
const END_MS: u64 = 120_000;
const WORKERS_MAX: usize = 6;

/// A small seeded random number generator for reproducible runs.
struct Chance(u64);

impl Chance {
    fn below(&mut self, n: u64) -> u64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.0 >> 33) % n
    }
}

/// A modeled worker process. It receives a new id each time it registers.
struct Process {
    id: WorkerId,
    alive: bool,
    /// Time until which all messages to and from the worker are lost.
    cut_until: u64,
    held: Option<(u64, Pace)>,
    /// Send time of the newest report that the leader has acknowledged.
    heard_sent: Option<u64>,
    /// Arrival time of the last message from and to the worker. Used to preserve the order within
    /// each stream.
    last: [u64; 2],
    /// Term of the leader that the worker reports to. Directives of other terms are ignored.
    attends: u64,
}

impl Process {
    /// Returns the worker's current share of the rate limit, or 0 if the share has expired.
    fn acts_by(&self, now: u64) -> u32 {
        let proven = self.heard_sent.is_some_and(|sent| now < sent + KEEP_MS);
        let held = self.held.filter(|_| self.alive && proven);
        held.map_or(0, |(_, pace)| pace.share)
    }
}

enum Message {
    Report {
        term: u64,
        sent: u64,
        obeyed: Obeyed,
    },
    Orders {
        term: u64,
        heard: Option<u64>,
        orders: Orders,
    },
}

struct World {
    model: Model,
    chance: Chance,
    now: u64,
    term: u64,
    /// Time until which the cluster has no leader.
    leaderless_until: u64,
    processes: Vec<Process>,
    /// Messages to or from a process, ordered by arrival time.
    mail: BTreeMap<(u64, u64), (usize, Message)>,
    sent: u64,
    /// Arrival and send time of each worker's last report to the current leader.
    heard: BTreeMap<WorkerId, (u64, u64)>,
}

fn at_a_rate(spec: &mut JobSpec) {
    spec.throttle.max_rate.bytes = Some(1_000_000_000);
}

impl World {
    fn new(seed: u64, asked: fn(&mut JobSpec)) -> World {
        let mut model = Model::new(true);
        model.asked = asked;
        let first = model.join("w0", 1);
        model.submit("limited").expect("the job is valid");
        for _ in 0..20 {
            model.turn();
            for (lease, kind) in model.running_tasks() {
                let result = model.honest(&kind, true);
                model
                    .apply(Command::RecordTask { lease, result })
                    .expect("the task is leased");
            }
        }
        let job = model.state.job(JOB).expect("submitted");
        assert_eq!(job.phase, Phase::Copying);
        let mut world = World {
            model,
            chance: Chance(seed * 2 + 1),
            now: 2_000,
            term: 1,
            leaderless_until: 0,
            processes: Vec::new(),
            mail: BTreeMap::new(),
            sent: 0,
            heard: BTreeMap::new(),
        };
        world.start(first);
        world
    }

    fn start(&mut self, id: WorkerId) {
        self.processes.push(Process {
            id,
            alive: true,
            cut_until: 0,
            held: None,
            heard_sent: None,
            last: [0; 2],
            attends: 0,
        });
    }

    fn send(&mut self, process: usize, message: Message) {
        let slow = self.chance.below(20) == 0;
        let delay = 1 + self.chance.below(if slow { 900 } else { 40 });
        let way = usize::from(matches!(message, Message::Orders { .. }));
        let last = &mut self.processes[process].last[way];
        *last = (self.now + delay).max(*last);
        self.sent += 1;
        self.mail.insert((*last, self.sent), (process, message));
    }

    fn leads(&self) -> bool {
        self.now >= self.leaderless_until
    }

    /// Randomly adds, kills or isolates a worker, or replaces the leader.
    fn happen(&mut self) {
        let at = self.chance.below(self.processes.len() as u64) as usize;
        match self.chance.below(5) {
            0 if self.processes.len() < WORKERS_MAX => {
                let name = format!("w{}", self.processes.len());
                let id = self.model.join(&name, 1 + self.chance.below(3) as u32);
                self.start(id);
            }
            1 if self.processes.iter().filter(|one| one.alive).count() > 1 => {
                self.processes[at].alive = false;
            }
            2 => self.processes[at].cut_until = self.now + self.chance.below(12_000),
            3 => {
                self.term += 1;
                self.leaderless_until = self.now + 500 + self.chance.below(3_000);
                self.model.view.throttles = Default::default();
                self.heard.clear();
            }
            _ => {}
        }
    }

    fn deliver(&mut self) {
        while let Some(first) = self.mail.first_entry()
            && first.key().0 <= self.now
        {
            let (at, message) = first.remove();
            let process = &mut self.processes[at];
            if !process.alive || self.now < process.cut_until {
                continue;
            }
            match message {
                Message::Report { term, sent, obeyed } if term == self.term => {
                    if self.model.state.worker(process.id).is_none() {
                        process.id = self.model.join(&format!("w{at}"), 2);
                    }
                    self.heard.insert(process.id, (self.now, sent));
                    let now = Millis(self.now);
                    self.model.view.throttles.hear(now, process.id, obeyed);
                }
                Message::Orders {
                    term,
                    heard,
                    orders,
                } => {
                    if process.attends != term {
                        continue;
                    }
                    process.held = orders.paces.first().map(|pace| (term, *pace));
                    process.heard_sent = process.heard_sent.max(heard);
                }
                Message::Report { .. } => {}
            }
        }
    }

    fn report(&mut self) {
        for at in 0..self.processes.len() {
            let held = self.processes[at].held.map(|(term, pace)| Held {
                job: pace.job,
                term,
                no: pace.no,
                share: self.processes[at].acts_by(self.now),
                full: true,
            });
            let obeyed = Obeyed {
                held: held.into_iter().collect(),
                ..Obeyed::default()
            };
            let (term, sent) = (self.term, self.now);
            self.processes[at].attends = term;
            self.send(at, Message::Report { term, sent, obeyed });
        }
    }

    fn lead(&mut self) {
        self.model.view.now = Millis(self.now);
        let silent = |id: &WorkerId| {
            let heard = self
                .heard
                .get(id)
                .map_or(self.leaderless_until, |(at, _)| *at);
            self.now > heard.max(2_000) + 5_000
        };
        let lost: Vec<WorkerId> = { self.model.state.workers() }
            .map(|(id, _)| id)
            .filter(silent)
            .collect();
        for worker in lost {
            let reason = "not heard from for a lease".to_owned();
            self.model
                .apply(Command::LoseWorker { worker, reason })
                .expect("the worker is registered");
            self.model.view.workers.remove(&worker);
        }
        self.model.turn();
        let (state, throttles) = (&self.model.state, &mut self.model.view.throttles);
        throttles.decide(state, self.term, Millis(self.now));
        for at in 0..self.processes.len() {
            let id = self.processes[at].id;
            if self.model.state.worker(id).is_none() {
                continue;
            }
            let orders = self.model.view.throttles.orders(&self.model.state, id);
            let heard = self.heard.get(&id).map(|(_, sent)| *sent);
            let term = self.term;
            self.send(
                at,
                Message::Orders {
                    term,
                    heard,
                    orders,
                },
            );
        }
    }

    fn sum(&self) -> u32 {
        self.processes.iter().map(|one| one.acts_by(self.now)).sum()
    }
}

#[test]
fn the_sum_of_all_parts_never_passes_the_whole() {
    let seeds = std::env::var("SEEDS").ok();
    let seeds = seeds.and_then(|seeds| seeds.parse().ok()).unwrap_or(12);
    for seed in 0..seeds {
        let (mut world, mut over) = (World::new(seed, at_a_rate), 0);
        while world.now < END_MS {
            world.now += STEP_MS;
            if world.now < QUIET_FROM_MS && world.chance.below(60) == 0 {
                world.happen();
            }
            world.deliver();
            if world.now.is_multiple_of(REPORT_MS) && world.leads() {
                world.report();
            }
            if world.now.is_multiple_of(TICK_MS) && world.leads() {
                world.lead();
            }
            // Directives of an earlier leader may arrive after the next leader has started, so a
            // brief excess is tolerated.
            over = if world.sum() > WHOLE / 100 * 105 {
                over + STEP_MS
            } else {
                0
            };
            let (now, sum) = (world.now, world.sum());
            assert!(over <= 1_000, "seed {seed}: {sum} at {now} ms");
        }
        let sum = world.sum();
        assert!(
            sum >= WHOLE / 100 * 95,
            "seed {seed}: the final shares add up to only {sum}"
        );
    }
}

/// Two worker processes copy from an otherwise idle server. The foreign statements that each worker
/// counts are those of the other worker.
#[test]
fn a_new_leader_takes_no_worker_of_a_job_for_somebody_else() {
    let mut world = World::new(1, at_a_rate);
    let other = world.model.join("w1", 1);
    let workers = [world.processes[0].id, other];
    let (state, mut throttles) = (&world.model.state, Throttles::default());
    let mut open = Vec::new();
    for turn in 1..=40 {
        let now = Millis(10_000 + turn * 250);
        for (process, worker) in (1..).zip(workers) {
            let probe = Probe {
                no: turn,
                read_us: 200,
                others: 300,
            };
            let seen = Seen {
                job: JOB,
                answers: Vec::new(),
                probe: Some(probe),
                timed: Some("db".to_owned()),
                also: None,
            };
            let obeyed = Obeyed {
                seen: vec![seen],
                servers: BTreeMap::from([("db".to_owned(), 5_000 + turn * 75)]),
                process,
                ..Obeyed::default()
            };
            throttles.hear(now, worker, obeyed);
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
fn a_new_leader_goes_on_from_where_the_last_one_was() {
    const REPLICA: &str = "mysql://me@replica/shop";
    let mut world = World::new(1, |spec| {
        spec.throttle.http = Some("http://oncall.test/ok".to_owned());
        spec.throttle.max_replica_lag_ms = Some(1_000);
        spec.throttle.replicas = vec![Replica::At(Endpoint::new(REPLICA))];
    });
    let worker = world.processes[0].id;
    let said = |http: Answer, lag_ms: u64| {
        let replica = REPLICA.to_owned();
        let lag = (Subject::Lag { replica }, Answer::Level(Level(lag_ms)));
        let seen = Seen {
            job: JOB,
            answers: vec![(Subject::Http, http), lag],
            probe: None,
            timed: None,
            also: None,
        };
        Obeyed {
            seen: vec![seen],
            ..Obeyed::default()
        }
    };
    let mut last = Throttles::default();
    for now in (10..=20).map(|second| Millis(second * 1_000)) {
        last.hear(now, worker, said(Answer::No("503".to_owned()), 5_000));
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
    let told = status.limited_by.unwrap_or_default();
    assert!(
        told.starts_with("paused by") && !told.contains("following"),
        "{told}"
    );

    let (state, mut next) = (&world.model.state, Throttles::default());
    next.begin(state, 2, Millis(22_000));
    assert_eq!(next.gate(state, JOB).open, 0);
    let reasons = next.reasons(state, JOB);
    let since: Vec<u64> = reasons.iter().map(|reason| reason.since_ms.0).collect();
    assert_eq!(since, [10_000, 10_000], "{reasons:?}");
    next.hear(Millis(22_500), worker, said(Answer::Yes, 0));
    next.decide(state, 2, Millis(22_500));
    let open = next.gate(state, JOB).open;
    assert!((1..200).contains(&open), "{open}");

    // Removing all limits restores full speed without a ramp-up.
    let mut spec = state.job(JOB).expect("submitted").spec.clone();
    spec.throttle = Box::default();
    let (job, spec, before) = (JOB, Box::new(spec), None);
    let amend = Command::AmendJob { job, spec, before };
    world.model.apply(amend).expect("throttle settings can be changed at any time");
    next.decide(&world.model.state, 2, Millis(23_000));
    assert_eq!(next.gate(&world.model.state, JOB).open, 1_000);
}
