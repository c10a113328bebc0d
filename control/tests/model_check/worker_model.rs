//! Model of a worker process: its work units and their outcomes. The production `reconcile` decides
//! which units to start and stop.

use std::collections::{BTreeMap, BTreeSet};

use common::protocol::lease::{Lease, WorkUnit as UnitId};
use common::protocol::messages::{Directive, WorkOrder, reconcile};
use common::protocol::task::TaskKind;

use crate::control_plane::{ProcessId, UnitAck, lease};
use crate::target_model::PARTITIONS;
use crate::work_unit::{PartitionResolution, StepResult, UnitOutcome, WorkUnit};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct WorkerProcess {
    pub name: u8,
    pub incarnation: u8,
    pub up: bool,
    /// The highest Raft term seen.
    pub term: u8,
    /// Work units, sorted by lease.
    pub units: Vec<WorkUnit>,
    /// The newest revoked epoch of each work unit, as (is task, number, epoch). A revoked lease is
    /// never restarted, because an earlier acknowledgement for it may still lead to a decision.
    revoked: Vec<(bool, u8, u8)>,
}

impl WorkerProcess {
    pub fn new(name: u8, incarnation: u8) -> WorkerProcess {
        WorkerProcess {
            name,
            incarnation,
            up: true,
            term: 0,
            units: Vec::new(),
            revoked: Vec::new(),
        }
    }

    pub fn id(&self) -> ProcessId {
        (self.name, self.incarnation)
    }

    pub fn acks(&self) -> Vec<UnitAck> {
        let ack = |unit: &WorkUnit| UnitAck {
            is_task: unit.is_task,
            no: unit.no,
            epoch: unit.epoch,
            outcome: unit.outcome,
        };
        let reporting = self
            .units
            .iter()
            .filter(|u| u.outcome != UnitOutcome::Nothing);
        reporting.map(ack).collect()
    }

    /// Applies a set of directives in the same way as the production runner.
    pub fn apply_directives(&mut self, directives: &[Directive], remembers: bool) {
        let commits: BTreeSet<Lease> = directives
            .iter()
            .filter(|directive| directive.order == WorkOrder::Commit)
            .map(|directive| directive.lease)
            .collect();
        let known = self.units.iter().filter(|unit| {
            let left = !unit.running && unit.outcome == UnitOutcome::Prepared;
            !(left && commits.contains(&lease_of(unit)))
        });
        let known: BTreeMap<Lease, ()> = known.map(|unit| (lease_of(unit), ())).collect();
        let steps = reconcile(&known, directives);
        for directive in &steps.start {
            self.units.retain(|unit| lease_of(unit) != directive.lease);
            let mut unit = unit_from_directive(directive);
            let again = |taken: &(bool, u8, u8)| {
                (taken.0, taken.1) == (unit.is_task, unit.no) && taken.2 >= unit.epoch
            };
            let again = remembers && self.revoked.iter().any(again);
            if again && directive.order != WorkOrder::Commit {
                (unit.running, unit.outcome) = (false, UnitOutcome::Released);
            }
            self.units.push(unit);
        }
        for lease in steps.commit {
            if let Some(unit) = self.unit(lease).filter(|unit| unit.running) {
                unit.outcome = UnitOutcome::Nothing;
                unit.commit = true;
            }
        }
        for lease in steps.stop {
            self.record_revoked(lease);
            match self.unit(lease) {
                Some(unit) if unit.running => {
                    unit.wanted = false;
                    unit.stop_requested = true;
                }
                _ => self.units.retain(|unit| lease_of(unit) != lease),
            }
        }
        self.units.sort();
    }

    fn record_revoked(&mut self, lease: Lease) {
        let (is_task, no) = unit_no(lease);
        let epoch = lease.epoch.0 as u8;
        let same = |taken: &&mut (bool, u8, u8)| (taken.0, taken.1) == (is_task, no);
        match self.revoked.iter_mut().find(same) {
            Some(taken) => taken.2 = taken.2.max(epoch),
            None => self.revoked.push((is_task, no, epoch)),
        }
        self.revoked.sort();
    }

    fn unit(&mut self, lease: Lease) -> Option<&mut WorkUnit> {
        self.units.iter_mut().find(|unit| lease_of(unit) == lease)
    }

    /// Records the result of a work unit's step.
    pub fn record_step(&mut self, at: usize, step: StepResult) {
        let unit = &mut self.units[at];
        if step == StepResult::Goes {
            return;
        }
        if !unit.wanted {
            self.units.remove(at);
            return;
        }
        let outcome = match step {
            StepResult::Ended(outcome) => outcome,
            _ => unit.outcome,
        };
        // Reset the remaining fields, which are irrelevant for a finished work unit.
        let (no, epoch, is_task) = (unit.no, unit.epoch, unit.is_task);
        *unit = WorkUnit::copying(no, epoch, 0);
        unit.is_task = is_task;
        unit.running = false;
        unit.outcome = outcome;
    }
}

fn lease_of(unit: &WorkUnit) -> Lease {
    lease(unit.is_task, unit.no, unit.epoch)
}

/// Returns whether the lease is for a task, and the task or partition number.
fn unit_no(lease: Lease) -> (bool, u8) {
    match lease.unit {
        UnitId::Partition(no) => (false, no.0 as u8),
        UnitId::Task(no) => (true, no.0 as u8),
    }
}

fn unit_from_directive(directive: &Directive) -> WorkUnit {
    let epoch = directive.lease.epoch.0 as u8;
    let (_, no) = unit_no(directive.lease);
    match &directive.order {
        WorkOrder::Prepare { decided, .. } => {
            WorkUnit::copying(no, epoch, decided.map_or(0, |decided| decided.0 as u8))
        }
        WorkOrder::PrepareGroup { .. } => unreachable!("the job has too few tables for groups"),
        WorkOrder::Commit => WorkUnit::finishing(no, epoch),
        WorkOrder::Run { task } => {
            let TaskKind::Resolve {
                units,
                drop_bookkeeping,
                ..
            } = task
            else {
                unreachable!("the control plane model completes all tasks except Resolve")
            };
            let mut resolve = [PartitionResolution::default(); PARTITIONS];
            for unit in units {
                resolve[unit.partition.0 as usize] = PartitionResolution {
                    fence: unit.fence.0 as u8,
                    decided: unit.decided.map_or(0, |decided| decided.0 as u8),
                };
            }
            WorkUnit::resolving(no, epoch, resolve, *drop_bookkeeping)
        }
    }
}
