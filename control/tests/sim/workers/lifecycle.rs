//! Schedules the steps of simulated work units, and simulates workers that crash, stop, restart and
//! join.

use common::protocol::lease::Lease;
use common::protocol::messages::WorkUnitOutcome;

use super::copy_unit::{StepResult, failed};
use super::process::{UnitWork, WorkerProcess};
use super::task_unit::SourceContext;
use crate::databases::faulty_connection::{ConnectionFaults, TargetConnection};
use crate::event_loop::{SimEvent, Simulation};
use crate::injected_bugs::Bug;

impl Simulation {
    /// Schedules a step for every running work unit that has none in the event queue.
    pub fn schedule_units(&mut self, worker: usize) {
        let incarnation = self.processes[worker].incarnation;
        let mut due = Vec::new();
        for (lease, unit) in &mut self.processes[worker].units {
            if unit.running && !unit.scheduled {
                unit.scheduled = true;
                due.push(*lease);
            }
        }
        for lease in due {
            let soon = 1 + self.rng.below(3);
            self.schedule_in(
                soon,
                SimEvent::Step {
                    worker,
                    incarnation,
                    lease,
                },
            );
        }
    }

    pub fn step_unit(&mut self, worker: usize, incarnation: u64, lease: Lease) {
        if self.processes[worker].incarnation != incarnation || !self.processes[worker].up {
            return;
        }
        if self.processes[worker].paused {
            self.deferred.push((
                worker,
                SimEvent::Step {
                    worker,
                    incarnation,
                    lease,
                },
            ));
            return;
        }
        let lease_valid = self.now < self.processes[worker].leases_valid_until;
        let Some(unit) = self.processes[worker].units.get_mut(&lease) else {
            return;
        };
        unit.scheduled = false;
        if !unit.running {
            return;
        }
        let mut wire = TargetConnection {
            target: &mut self.target,
            rng: &mut self.rng,
            faults: self.connection_faults[worker],
            now: self.now,
        };
        let lease_valid = lease_valid || self.bugs.has(Bug::ZombieBegins);
        let overdue = unit
            .stop_since
            .is_some_and(|since| self.now > since + common::base::limits::UNIT_STOP_MS);
        let source = SourceContext {
            tables: &self.tables,
            source_up: self.source_up,
            pin: unit.pin,
            log: &mut self.log,
            state: &self.cluster.state,
        };
        let step = match &mut unit.work {
            _ if overdue => StepResult::Ended(super::copy_unit::UnitEnd::Said(failed(
                common::base::error_code::ErrorClass::Transient,
            ))),
            UnitWork::Copy(copy) => {
                let reading = self.source_up || !wire.rng.chance(200);
                if reading {
                    copy.step(&mut wire, unit.signal, &source)
                } else {
                    StepResult::In(200)
                }
            }
            UnitWork::Errand(task) => task.step(&mut wire, unit.signal.stop, lease_valid, source),
        };
        self.after_step(worker, incarnation, lease, step);
    }

    /// Prints a trace line if `TRACE=1` is set.
    pub fn trace(&self, line: impl FnOnce() -> String) {
        if self.traced {
            println!("{:>7} {}", self.now, line());
        }
    }

    pub fn after_step(&mut self, worker: usize, incarnation: u64, lease: Lease, step: StepResult) {
        self.trace(|| format!("w{worker} {lease} {step:?}"));
        match step {
            StepResult::In(ms) => {
                if let Some(unit) = self.processes[worker].units.get_mut(&lease) {
                    unit.scheduled = true;
                }
                self.schedule_in(
                    ms.max(1),
                    SimEvent::Step {
                        worker,
                        incarnation,
                        lease,
                    },
                );
            }
            StepResult::Prepared => {
                let common::protocol::lease::WorkUnit::Partition(no) = lease.unit else {
                    return;
                };
                if let Some(unit) = self.processes[worker].units.get_mut(&lease) {
                    let UnitWork::Copy(copy) = &unit.work else {
                        unreachable!("only partitions are prepared");
                    };
                    let loads = vec![super::task_unit::load_result(no)];
                    let read_until = copy.read_until.map(super::cdc_task::position);
                    unit.outcome = Some(WorkUnitOutcome::prepared(loads, read_until));
                    unit.scheduled = true;
                }
                self.schedule_in(
                    1,
                    SimEvent::Step {
                        worker,
                        incarnation,
                        lease,
                    },
                );
                self.send_report(worker);
            }
            // The work unit checks its signal again at the next report.
            StepResult::Waits => {}
            StepResult::Ended(ended) => {
                // Close any session that the work unit left open.
                self.close_unit_session(worker, lease);
                self.processes[worker].finish_unit(lease, ended);
                self.send_report(worker);
            }
        }
    }

    pub fn close_unit_session(&mut self, worker: usize, lease: Lease) {
        let session = self.processes[worker]
            .units
            .get(&lease)
            .and_then(|unit| match &unit.work {
                UnitWork::Copy(copy) => copy.session(),
                UnitWork::Errand(errand) => errand.session(),
            });
        if let Some(session) = session.filter(|_| !self.bugs.has(Bug::KeepsSessions)) {
            self.target.end_session(session);
        }
    }

    pub fn kill_worker(&mut self, worker: usize) {
        let leases: Vec<Lease> = self.processes[worker].units.keys().copied().collect();
        for lease in leases {
            let late = self.connection_faults[worker].half_open_ms;
            let session =
                self.processes[worker]
                    .units
                    .get(&lease)
                    .and_then(|unit| match &unit.work {
                        UnitWork::Copy(copy) => copy.session(),
                        UnitWork::Errand(errand) => errand.session(),
                    });
            match (session, late) {
                (Some(session), 0) => self.target.end_session(session),
                (Some(session), late) => self.target.half_open.push((self.now + late, session)),
                _ => {}
            }
        }
        let process = &mut self.processes[worker];
        process.up = false;
        process.paused = false;
        process.units.clear();
        let node = process.coordinator;
        self.break_stream(worker, node);
    }

    pub fn start_worker(&mut self, worker: usize) {
        if self.processes[worker].up {
            return;
        }
        let incarnation = self.rng.next();
        let name = self.processes[worker].name.clone();
        let coordinator = self.rng.below(self.cluster.nodes.len() as u64) as usize;
        self.processes[worker] =
            WorkerProcess::new(name, incarnation, coordinator, self.now, self.bugs);
        self.schedule_in(
            5,
            SimEvent::Process {
                worker,
                incarnation,
            },
        );
    }

    /// Restarts a worker, first killing it if its graceful shutdown is still in progress.
    pub fn restart_worker(&mut self, worker: usize) {
        if self.processes[worker].stopping.is_some() && self.processes[worker].up {
            self.kill_worker(worker);
        }
        self.start_worker(worker);
    }

    pub fn resume_worker(&mut self, worker: usize) {
        self.processes[worker].paused = false;
        let (mine, others) = std::mem::take(&mut self.deferred)
            .into_iter()
            .partition(|(owner, _)| *owner == worker);
        self.deferred = others;
        let mine: Vec<(usize, SimEvent)> = mine;
        for (_, event) in mine {
            self.schedule_in(1, event);
        }
    }

    pub fn add_worker(&mut self) -> Option<usize> {
        let worker = self.processes.len();
        if worker >= 6 {
            return None;
        }
        let incarnation = self.rng.next();
        self.processes.push(WorkerProcess::new(
            format!("w{worker}"),
            incarnation,
            0,
            self.now,
            self.bugs,
        ));
        self.connection_faults.push(ConnectionFaults::default());
        self.schedule_in(
            5,
            SimEvent::Process {
                worker,
                incarnation,
            },
        );
        Some(worker)
    }
}
