//! Condenses a job's partitions, of which there may be millions, into a bounded number of cells.

use std::collections::BTreeMap;

use common::base::id::PartitionNo;
use control::state::{Job, Partition, PartitionStage, State};
use serde::{Deserialize, Serialize};

const CELLS_MAX: usize = 600;

/// The state of a partition. A cell shows the first of these that one of its partitions has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum PartitionState {
    /// Waits for another attempt after a failure.
    Retrying,
    /// Prepared on the target, or being committed.
    Committing,
    Copying,
    Waiting,
    Committed,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct PartitionMap {
    pub partitions_per_cell: usize,
    /// Number of partitions in each state.
    pub states: BTreeMap<PartitionState, usize>,
    /// Number of partitions that each worker holds.
    pub workers: BTreeMap<String, usize>,
    pub cells: Vec<Cell>,
}

/// Consecutive partitions, represented by the one whose state comes first.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Cell {
    pub partition: PartitionNo,
    pub state: PartitionState,
    pub table: Option<String>,
    pub worker: Option<String>,
}

pub(crate) fn partition_map(state: &State, job: &Job) -> PartitionMap {
    let partitions_per_cell = job.units.partitions().len().div_ceil(CELLS_MAX).max(1);
    let mut map = PartitionMap {
        partitions_per_cell,
        ..PartitionMap::default()
    };
    for (no, partition) in (0u32..).map(PartitionNo).zip(job.units.partitions()) {
        let partition = match partition.stage {
            PartitionStage::Grouped { head, .. } => job.units.partition(head).unwrap_or(partition),
            _ => partition,
        };
        let current = partition_state(partition);
        *map.states.entry(current).or_default() += 1;
        let worker = partition.stage.worker().and_then(|id| state.worker(id));
        let worker = worker.map(|worker| worker.hello.name.clone());
        if let Some(name) = &worker {
            *map.workers.entry(name.clone()).or_default() += 1;
        }
        let starts_cell = (no.0 as usize).is_multiple_of(partitions_per_cell);
        let replaces = |cell: &mut Cell| !starts_cell && current < cell.state;
        if map.cells.pop_if(replaces).is_some() || starts_cell {
            let table = job.plan.as_ref().zip(job.units.table_of(no));
            map.cells.push(Cell {
                partition: no,
                state: current,
                table: table.map(|(plan, table)| plan.table(table).source.full_name()),
                worker,
            });
        }
    }
    map
}

fn partition_state(partition: &Partition) -> PartitionState {
    match partition.stage {
        PartitionStage::Waiting if partition.attempts > 0 => PartitionState::Retrying,
        PartitionStage::Waiting | PartitionStage::Grouped { .. } => PartitionState::Waiting,
        PartitionStage::Leased { .. } => PartitionState::Copying,
        PartitionStage::Prepared { .. } | PartitionStage::Committing { .. } => {
            PartitionState::Committing
        }
        PartitionStage::Committed { .. } => PartitionState::Committed,
    }
}
