//! Message delivery in the simulation: leader ticks, Raft proposals, worker reports and directives,
//! subject to loss, delay and duplication.

use control::state::{Entry, State};

use crate::event_loop::{SimEvent, Simulation};
use crate::injected_bugs::Bug;
use crate::workers::process::SourcePin;

impl Simulation {
    pub fn tick_leader(&mut self, node: usize) {
        if let Some(id) = self.cluster.propose(node, self.now) {
            if self.bugs.has(Bug::DecisionNotLogged) {
                self.send_uncommitted_directives(node);
            }
            let disk = self.cluster.nodes[node].disk_ms;
            let late = disk + self.rng.below(disk + 1);
            self.schedule_in(late, SimEvent::Proposed { node, id });
        }
        self.send_directives(node, None);
    }

    pub fn send_uncommitted_directives(&mut self, node: usize) {
        let mut ahead: State = self.cluster.state.clone();
        let at = self.cluster.nodes[node].clock(self.now);
        let commands = self.cluster.nodes[node]
            .proposing
            .as_ref()
            .map(|p| p.commands.clone());
        ahead.apply_entry(Entry {
            at,
            commands: commands.unwrap_or_default(),
        });
        self.send_directives(node, Some(ahead));
    }

    pub fn send_directives(&mut self, node: usize, ahead: Option<State>) {
        for ((worker, incarnation), directives) in
            self.cluster.due_directives(node, self.now, ahead.as_ref())
        {
            let process = &self.processes[worker];
            let is_connected = process.coordinator == node && process.incarnation == incarnation;
            if !is_connected || self.links.directives_cut.contains(&worker) {
                continue;
            }
            self.directives.push(((worker, incarnation), directives));
            let message = self.directives.len() as u64 - 1;
            for late in self.delivery_delays() {
                self.schedule_in(late, SimEvent::Directives { message });
            }
        }
    }

    /// Returns the delivery delays of a message: none if it is lost, two if it is duplicated.
    pub fn delivery_delays(&mut self) -> Vec<u64> {
        if self.rng.chance(self.links.loss_per_mille) {
            return Vec::new();
        }
        let late = self.links.delay_ms;
        let mut deliveries = vec![1 + self.rng.below(3 + late)];
        if self.rng.chance(self.links.duplicate_per_mille) {
            deliveries.push(1 + self.rng.below(300 + late));
        }
        deliveries
    }

    pub fn finish_proposal(&mut self, node: usize, id: u64) -> Vec<String> {
        let is_leader = self.cluster.leader == Some(node);
        let can_lead = self.cluster.can_lead(node);
        let full = self.cluster.nodes[node].disk_full;
        let held = &mut self.cluster.nodes[node];
        if held
            .proposing
            .as_ref()
            .is_none_or(|proposal| proposal.id != id)
        {
            return Vec::new();
        }
        if full {
            held.proposing = None;
            return Vec::new();
        }
        if !can_lead {
            if self.cluster.nodes[node].up {
                self.schedule_in(100, SimEvent::Proposed { node, id });
            }
            return Vec::new();
        }
        let proposal = self.cluster.nodes[node]
            .proposing
            .take()
            .expect("checked above");
        if !is_leader {
            self.cluster.nodes[node].step_down();
            return Vec::new();
        }
        self.trace(|| format!("log {:?}", proposal.commands));
        let at = self.cluster.nodes[node].clock(self.now);
        let mut broken = self.cluster.append(Entry {
            at,
            commands: proposal.commands,
        });
        broken.extend(self.on_state_change());
        self.send_directives(node, None);
        self.schedule_in(1, SimEvent::Turn(node));
        broken
    }

    pub fn tick_worker(&mut self, worker: usize, incarnation: u64) {
        let now = self.now;
        let process = &mut self.processes[worker];
        if !process.up || process.incarnation != incarnation {
            return;
        }
        if !process.paused {
            process.stop_if_isolated(now);
            if process.poll_shutdown(now) {
                self.send_report(worker);
                self.kill_worker(worker);
                return;
            }
            let process = &mut self.processes[worker];
            if now > process.last_contact + 2_000 + self.rng.below(700) {
                let node = process.coordinator;
                process.coordinator = (node + 1) % self.cluster.nodes.len();
                process.last_contact = process.last_contact.max(now.saturating_sub(1_500));
                self.break_stream(worker, node);
            }
            self.send_report(worker);
            self.schedule_units(worker);
        }
        self.schedule_in(
            250,
            SimEvent::Process {
                worker,
                incarnation,
            },
        );
    }

    /// Breaks the stream from a worker to a coordinator.
    pub fn break_stream(&mut self, worker: usize, node: usize) {
        if !self.links.reports_cut.contains(&worker) {
            let stream = (worker, self.processes[worker].incarnation);
            self.schedule_in(3, SimEvent::Gone { stream, node });
        }
    }

    pub fn send_report(&mut self, worker: usize) {
        let process = &mut self.processes[worker];
        if self.links.reports_cut.contains(&worker) {
            return;
        }
        let node = process.coordinator;
        self.reports.push(process.report(self.now));
        let message = self.reports.len() as u64 - 1;
        for late in self.delivery_delays() {
            self.schedule_in(
                late,
                SimEvent::Report {
                    worker,
                    node,
                    message,
                },
            );
        }
    }

    pub fn deliver_report(&mut self, worker: usize, node: usize, message: u64) {
        if !self.cluster.nodes[node].is_running() {
            return;
        }
        let report = self.reports[message as usize].clone();
        self.cluster.nodes[node].receive_report(worker, report);
        self.tick_leader(node);
    }

    pub fn deliver_directives(&mut self, message: u64) {
        let (worker, incarnation) = self.directives[message as usize].0;
        let process = &mut self.processes[worker];
        if !process.up || process.incarnation != incarnation {
            return;
        }
        if process.paused {
            self.deferred
                .push((worker, SimEvent::Directives { message }));
            return;
        }
        let work = self.rng.between(50, 600);
        let (_, directives) = &self.directives[message as usize];
        let job = self.cluster.state.jobs().next();
        let pin = job
            .map(|(_, job)| SourcePin::from_job(job))
            .unwrap_or_default();
        process.apply_directives(directives, pin, self.now, |_| work);
        self.schedule_units(worker);
    }
}
