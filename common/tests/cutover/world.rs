//! The simulated environment of the cutover state machine: leader, workers, applications and fault
//! injection.

mod gone;
mod lost;
mod options;

use std::collections::BTreeSet;

use crate::model::{JOB, Model, catalog, position};
use crate::sides::Database;
use common::change::{FollowMode, FollowProgress, LogFacts, Secured};
use common::code::{Code, ErrorClass, Failure};
use common::cutover::{self, Act, HookKind, Side};
use common::directive::{Busy, Order, Progress, Report, directives};
use common::epoch::{Lease, Unit};
use common::id::{JobId, WorkerId};
use common::state::{Command, Phase, Step};
use common::task::{Compared, TaskKind, TaskResult};

const TICK_MS: u64 = 50;

/// An injected bug that removes one safeguard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    None,
    /// Write blocks ignore fencing tokens.
    NoTurn,
    /// A CDC task keeps applying changes after its target was sealed.
    NoSeal,
    /// Reverse replication starts from the outdated position at which its stream was created.
    OldPlace,
    /// The change log is not scanned for writes that bypassed the write block.
    NoLook,
}

/// A task that a worker is running.
pub struct Work {
    worker: WorkerId,
    lease: Lease,
    kind: TaskKind,
    /// Whether the task keeps running although its lease was revoked.
    asleep: bool,
}

pub type Said = Result<TaskResult, (ErrorClass, Failure)>;

pub struct World {
    pub model: Model,
    pub bug: Bug,
    pub random: u64,
    pub source: Database,
    pub target: Database,
    pub work: Vec<Work>,
    /// Whether a proxy in front of the databases is holding clients.
    pub held: bool,
    pub workers: u32,
    pub next_row: u64,
    /// Leader commands that were proposed but are not applied yet.
    pub late: Vec<Command>,
    pub wrong: Vec<String>,
    pub calm: bool,
    /// Replication lag that CDC tasks report.
    pub lag_ms: u64,
}

fn transient(what: &str) -> Said {
    let failure = Failure::new(Code::Unreachable, what);
    Err((ErrorClass::Transient, failure))
}

/// Returns the sides whose servers a task needs.
fn asked(kind: &TaskKind, from: Side, to: Side) -> Vec<Side> {
    match kind {
        TaskKind::Resolve { .. } => vec![to],
        TaskKind::Release => vec![from],
        TaskKind::Cutover(step) => match step.act {
            Act::Look | Act::Arm | Act::Settle => vec![from, to],
            Act::Close
            | Act::Hook {
                hook: HookKind::Hold,
                ..
            } => vec![step.to.other()],
            Act::Hook { .. } => Vec::new(),
            Act::TakeBack => vec![Side::Target],
            Act::Open { side } | Act::Disarm { side } | Act::Lift { side } => vec![side],
        },
        _ => vec![from, to],
    }
}

impl World {
    pub fn new(seed: u64, bug: Bug) -> World {
        let mut model = Model::new(true);
        model.log = Some(LogFacts::Usable);
        model.asked = |spec| {
            spec.follow = FollowMode::Live;
            spec.cutover.max_write_stop_ms = 5_000;
            if std::env::var_os("HOOKS").is_none() {
                return;
            }
            let hook = cutover::Hook {
                run: cutover::HookRun::Http("http://proxy.example".to_owned()),
                timeout_ms: 1_000,
            };
            spec.cutover.hold = Some(hook.clone());
            spec.cutover.switch = Some(hook.clone());
            spec.cutover.release = Some(hook);
        };
        let mut world = World {
            model,
            bug,
            random: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1,
            source: Database::default(),
            target: Database::default(),
            work: Vec::new(),
            held: false,
            workers: 0,
            next_row: 0,
            late: Vec::new(),
            wrong: Vec::new(),
            calm: true,
            lag_ms: 0,
        };
        world.hire();
        world.hire();
        world.model.submit("shop").expect("a new job");
        world
    }

    pub fn chance(&mut self, permille: u64) -> bool {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        (self.random >> 20) % 1_000 < permille
    }

    fn hire(&mut self) {
        self.workers += 1;
        self.model.join(&format!("w{}", self.workers), 8);
    }

    pub fn at(&mut self, side: Side) -> &mut Database {
        match side {
            Side::Source => &mut self.source,
            Side::Target => &mut self.target,
        }
    }

    /// Returns the sides of the main job that job `id` reads from and writes to.
    fn ends(&self, id: JobId) -> (Side, Side) {
        let job = self.model.state.job(id).expect("the job of a running task exists");
        let feeds = job.spec.reverse.as_ref().map(|reverse| reverse.feeds);
        let target = feeds.unwrap_or(Side::Target);
        (target.other(), target)
    }

    pub fn phase(&self) -> Phase {
        self.model.state.job(JOB).expect("the job exists").phase
    }

    pub fn cuts_over(&self) -> bool {
        self.model
            .state
            .job(JOB)
            .is_some_and(|job| job.is_cutting_over())
    }

    pub fn authority(&self) -> Side {
        self.model
            .state
            .job(JOB)
            .map_or(Side::Source, |job| job.authority)
    }

    /// Simulates applications that write to any side that accepts writes, including the inactive
    /// side.
    fn applications(&mut self) {
        let right = self.authority();
        for side in [right, right.other()] {
            let guarded = self.at(side).gate.is_some();
            if (side != right && !guarded) || !self.at(side).takes_writes() || !self.chance(500) {
                continue;
            }
            self.write(side);
            if side != right {
                let what =
                    format!("one_authority: the {side} accepted a write, but the active side is \
                         the {right}");
                self.wrong.push(what);
            }
        }
    }

    fn write(&mut self, side: Side) {
        self.next_row += 1;
        let row = self.next_row;
        let database = self.at(side);
        database.rows.insert(row);
        database.log.push(row);
    }

    /// Simulates a client that bypasses a write block without triggers at the worst moment: after
    /// all changes were replicated.
    fn stubborn(&mut self) {
        let job = self.model.state.job(JOB);
        let step = { job.and_then(|job| job.cutover.as_deref()) }.map(|cutover| cutover.step);
        let loose = !self.stop(Side::Source).is_triggers() && self.authority() == Side::Source;
        if !self.calm && loose && step == Some(Step::Settling) && self.chance(100) {
            self.write(Side::Source);
        }
    }

    fn leader(&mut self) {
        let live: Vec<WorkerId> = self.model.state.workers().map(|(id, _)| id).collect();
        for worker in live {
            let progress = self.work.iter().filter(|work| work.worker == worker);
            let progress = progress.map(|work| Progress {
                lease: work.lease,
                rows: 0,
                bytes: 0,
                busy: Busy::default(),
                follow: matches!(work.kind, TaskKind::Follow { .. }).then(|| {
                    Box::new(FollowProgress {
                        caught_up: true,
                        lag_ms: self.lag_ms,
                        ..FollowProgress::default()
                    })
                }),
                waits_for: None,
            });
            let report = Report {
                hello: self
                    .model
                    .state
                    .worker(worker)
                    .expect("listed")
                    .hello
                    .clone(),
                draining: false,
                running: Vec::new(),
                acks: Vec::new(),
                progress: progress.collect(),
                memory_bytes: 0,
                seq: 1,
            };
            self.model.view.see(worker, &report);
        }
        self.model.turn();
        for command in cutover::decide(&self.model.state, &self.model.view) {
            if !self.calm && self.chance(100) {
                self.late.push(command)
            } else {
                drop(self.model.apply(command))
            }
        }
        if self.chance(50) {
            for command in std::mem::take(&mut self.late) {
                drop(self.model.apply(command));
            }
        }
    }

    /// Delivers directives to the workers. A revoked task may keep running for a while.
    fn tell(&mut self) {
        let workers: Vec<WorkerId> = self.model.state.workers().map(|(id, _)| id).collect();
        let mut wanted = BTreeSet::new();
        for worker in workers {
            for directive in directives(&self.model.state, worker) {
                wanted.insert(directive.lease);
                let known = self.work.iter().any(|work| work.lease == directive.lease);
                if !known && let Order::Run { task } = directive.order {
                    self.work.push(Work {
                        worker,
                        lease: directive.lease,
                        kind: task,
                        asleep: false,
                    });
                } else if !known {
                    self.copy(directive.lease, directive.order);
                }
            }
        }
        let calm = self.calm;
        for work in std::mem::take(&mut self.work) {
            let stays = wanted.contains(&work.lease);
            if stays || (!calm && self.chance(990)) {
                let asleep = !stays;
                self.work.push(Work { asleep, ..work });
            }
        }
    }

    /// Acknowledges a partition immediately, since this simulation does not model the bulk copy.
    fn copy(&mut self, lease: Lease, order: Order) {
        let Unit::Partition(no) = lease.unit else {
            return;
        };
        let committed = lease.epoch;
        drop(self.model.apply(match order {
            Order::Prepare { .. } => Command::RecordPrepared {
                lease,
                loaded: Model::loaded(no),
            },
            _ => Command::RecordCommitted { lease, committed },
        }));
    }

    fn units(&mut self) {
        for at in (0..self.work.len()).rev() {
            // A stale task may resume several cutover attempts later.
            let wakes = if self.work[at].asleep { 10 } else { 400 };
            if !self.chance(wakes) {
                continue;
            }
            let (lease, kind) = (self.work[at].lease, self.work[at].kind.clone());
            let asleep = self.work[at].asleep;
            let Some(said) = self.act(lease, &kind, asleep) else {
                continue;
            };
            let work = self.work.remove(at);
            if !self.calm && self.chance(50) {
                // The worker crashes after the task took effect and before reporting the result.
                self.lose(work.worker);
                continue;
            }
            drop(self.model.apply(match said {
                Ok(result) => Command::RecordTask { lease, result },
                Err((class, failure)) => Command::RecordFailed {
                    lease,
                    class,
                    failure,
                },
            }));
        }
    }

    fn lose(&mut self, worker: WorkerId) {
        let reason = "killed".to_owned();
        if self
            .model
            .apply(Command::LoseWorker { worker, reason })
            .is_ok()
        {
            self.model.view.workers.remove(&worker);
            self.hire();
        }
    }

    /// Runs one step of a task. Returns `None` if the task has not finished.
    fn act(&mut self, lease: Lease, kind: &TaskKind, asleep: bool) -> Option<Said> {
        let Unit::Task(no) = lease.unit else {
            return None;
        };
        let (from, to) = self.ends(lease.job);
        let uid = self.model.state.job(lease.job)?.uid.clone();
        let turn = u64::from(no.0) << 32 | u64::from(lease.epoch.0);
        for side in asked(kind, from, to) {
            if self.at(side).away {
                return Some(transient("a server is away"));
            }
        }
        Some(match kind {
            TaskKind::Inspect { .. } => {
                let mut found = catalog(true);
                found
                    .tables
                    .iter_mut()
                    .for_each(|table| table.schema.bytes_estimate = 1 << 10);
                found.log = Some(LogFacts::Usable);
                Ok(TaskResult::Inspected(Box::new(found)))
            }
            TaskKind::Secure => {
                // The bulk copy is not modeled: the first stream replays the source's entire change
                // log.
                let place = if lease.job == JOB {
                    0
                } else {
                    self.at(from).log.len() as u64
                };
                Ok(TaskResult::Secured(Secured {
                    position: position(place),
                    identity: "here".to_owned(),
                }))
            }
            TaskKind::Follow { from: p0, .. } => {
                let endless = kind.is_endless();
                match self.follow(&uid, (from, to), turn, p0) {
                    Ok(mark) if !endless => Ok(TaskResult::Followed(Box::new(mark))),
                    Ok(_) => return None,
                    Err(error) => Err(error),
                }
            }
            TaskKind::Drain(drain) => return self.drain(&uid, (from, to), turn, drain),
            TaskKind::Compare { .. } => {
                let mut compared = Compared::default();
                let step = { self.model.state.job(JOB) }.and_then(|job| job.cutover.as_deref());
                let stand = !asleep && step.is_some_and(|cutover| cutover.step == Step::Proving);
                if stand && self.source.rows != self.target.rows {
                    self.wrong
                        .push("exactly_once: the sides differ while writes are blocked on both".to_owned());
                    compared.at_target.sum = 1;
                }
                Ok(TaskResult::Compared(compared))
            }
            TaskKind::Cutover(step) => {
                if let Act::Hook { hook, .. } = &step.act {
                    return self.hook(*hook, asleep);
                }
                let failed = !self.calm && self.chance(30);
                if failed {
                    transient("a hiccup")
                } else {
                    self.step(step.to, &step.act, turn, asleep)
                }
            }
            kind => Ok(self.model.honest(kind, true)),
        })
    }

    /// Injects random cutover requests, aborts, worker crashes, server outages and clock jumps.
    pub fn trouble(&mut self) {
        if self.chance(10) {
            let to = self.authority().other();
            let dry_run = self.chance(200);
            let job = JOB;
            drop(self.model.apply(Command::CutOver { job, to, dry_run }));
        }
        if self.chance(2) {
            drop(self.model.apply(Command::AbortCutover {
                job: JOB,
                round: None,
                failure: Failure::new(Code::CutoverAborted, "by its user"),
            }));
        }
        if self.chance(5) {
            let some = self.model.state.workers().next().map(|(id, _)| id);
            some.into_iter().for_each(|worker| self.lose(worker));
        }
        for side in [Side::Source, Side::Target] {
            let away = self.at(side).away;
            let flips = self.chance(if away { 50 } else { 3 });
            self.at(side).away = away != flips;
        }
        if self.chance(2) {
            self.model.view.now = self.model.view.now.plus(6_000);
        }
    }

    pub fn tick(&mut self) {
        self.model.view.now = self.model.view.now.plus(TICK_MS);
        self.applications();
        self.leader();
        self.tell();
        self.units();
        self.hands();
        self.stubborn();
        self.applications();
    }
}
