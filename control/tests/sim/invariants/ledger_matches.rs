//! Invariant `ledger_matches`: every partition recorded as committed is in the target. While the
//! metadata tables exist, a partition has a ledger row if and only if its rows are present.

use common::base::id::PartitionNo;
use control::state::PartitionStage;

use crate::event_loop::Simulation;

pub fn check(world: &Simulation) -> Vec<String> {
    let mut broken = Vec::new();
    let Some((_, job)) = world.cluster.state.jobs().next() else {
        return broken;
    };
    for (no, partition) in (0u32..).map(PartitionNo).zip(job.units.partitions()) {
        let stored = world.target.data.get(&no).and_then(|loads| loads.first());
        if let PartitionStage::Committed { txn, .. } = &partition.stage
            && stored.map(|load| load.0) != Some(*txn)
        {
            broken.push(format!(
                "ledger_matches: {no} is committed by {txn} in the Raft log, but by {stored:?} \
                 in the target"
            ));
        }
        let row = world.target.ledger.get(&no);
        if world.target.has_metadata && row != stored.map(|load| &load.0) {
            broken.push(format!(
                "ledger_matches: {no} has ledger row {row:?} and rows of {stored:?}"
            ));
        }
    }
    broken
}
