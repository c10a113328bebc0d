//! Records which combinations of fault and job stage the seeds exercised, to reveal untested
//! combinations.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use control::state::State;

use crate::faults::Fault;
use crate::job_stages::JobStage;
use crate::source_incidents::Incident;

#[derive(Clone, Debug, Default)]
pub struct FaultCoverage {
    seeds: u64,
    cells: BTreeMap<(Fault, JobStage), u64>,
    /// Pairs of faults that were active at the same time.
    pairs: BTreeSet<(Fault, Fault)>,
    incidents: BTreeMap<Incident, u64>,
    /// The numbers of runs whose job continued on another server, and whose job finished a resync.
    pub failed_over: u64,
    pub resynced: u64,
}

impl FaultCoverage {
    /// Records that `fault` started in the given job stages while `others` were active.
    pub fn record(&mut self, fault: Fault, stages: &[JobStage], others: &[Fault]) {
        self.seeds = 1;
        self.cells
            .extend(stages.iter().map(|stage| ((fault, *stage), 1)));
        let different = others.iter().filter(|other| **other != fault);
        self.pairs
            .extend(different.map(|other| (fault.min(*other), fault.max(*other))));
    }

    pub fn record_incident(&mut self, incident: Incident) {
        *self.incidents.entry(incident).or_default() += 1;
    }

    /// Records how the job of a finished run has recovered from incidents.
    pub fn record_recoveries(&mut self, state: &State) {
        for (_, job) in state.jobs() {
            self.failed_over += u64::from(job.spec.source_failovers > 0);
            self.resynced +=
                u64::from(job.resync_status().is_some_and(|resync| resync.is_finished));
        }
    }

    pub fn describe_incidents(&self) -> String {
        format!(
            "{:?} in {} seeds; {} jobs continued on another server, {} finished a resync",
            self.incidents, self.seeds, self.failed_over, self.resynced
        )
    }

    pub fn merge(&mut self, other: &FaultCoverage) {
        self.seeds += 1;
        for (cell, count) in &other.cells {
            *self.cells.entry(*cell).or_default() += count;
        }
        self.pairs.extend(&other.pairs);
        for (incident, count) in &other.incidents {
            *self.incidents.entry(*incident).or_default() += count;
        }
        self.failed_over += other.failed_over;
        self.resynced += other.resynced;
    }

    pub fn uncovered(&self) -> Vec<String> {
        let cells = Fault::ALL
            .iter()
            .flat_map(|fault| JobStage::ALL.map(|stage| (*fault, stage)));
        cells
            .filter(|cell| !self.cells.contains_key(cell))
            .map(|(fault, stage)| format!("{} while {stage:?}", fault.name()))
            .collect()
    }
}

impl fmt::Display for FaultCoverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let head = format!("% of {} seeds that reached each cell", self.seeds);
        write!(f, "{head:40}")?;
        for stage in JobStage::ALL {
            write!(f, "{:>11}", format!("{stage:?}"))?;
        }
        for fault in Fault::ALL {
            write!(f, "\n{:40}", fault.name())?;
            for stage in JobStage::ALL {
                let count = self.cells.get(&(*fault, stage)).copied().unwrap_or(0);
                let share = count as f64 * 100.0 / self.seeds.max(1) as f64;
                write!(f, "{share:>11.2}")?;
            }
        }
        let faults = Fault::ALL.len();
        let (pairs, all) = (self.pairs.len(), faults * (faults - 1) / 2);
        write!(f, "\n{pairs} of {all} fault pairs occurred concurrently")
    }
}
