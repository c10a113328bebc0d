//! Invariant `exactly_once`: only fully loaded partitions are committed, and at the end the target
//! contains every source row exactly once.

use common::base::id::PartitionNo;

use crate::databases::source_rows::ROWS;
use crate::databases::target_model::Txn;
use crate::event_loop::Simulation;
use crate::job_fixture;

/// Checks the transactions committed since the last step.
pub fn check_commits(world: &Simulation, new: &[Txn]) -> Vec<String> {
    let mut broken = Vec::new();
    for (no, epoch) in new {
        let loads = world.target.data.get(no).into_iter().flatten();
        let total = job_fixture::batch_count(*no);
        for (_, batches) in loads.filter(|(txn, batches)| txn == epoch && *batches != total) {
            broken.push(format!(
                "exactly_once: {no}/{epoch} is committed with {batches} of {total} batches"
            ));
        }
    }
    broken
}

pub fn check(world: &Simulation) -> Vec<String> {
    let wrong = wrong_rows(world);
    wrong.map_or(Vec::new(), |wrong| vec![format!("exactly_once: {wrong}")])
}

/// Describes the missing and duplicate rows, if there are any.
pub fn wrong_rows(world: &Simulation) -> Option<String> {
    let mut counts = ROWS.map(|rows| vec![0u32; rows as usize]);
    for (no, loads) in &world.target.data {
        let at = no.0 as usize;
        for (_, batches) in loads {
            let keys = &world.rows[at];
            let loaded = keys.len() * *batches as usize / job_fixture::batch_count(*no) as usize;
            for key in &keys[..loaded.min(keys.len())] {
                counts[world.tables[at] as usize][*key as usize] += 1;
            }
        }
    }
    let wrong = |(table, counts): (usize, &Vec<u32>)| {
        let missing = counts.iter().filter(|count| **count == 0).count();
        let double = counts.iter().filter(|count| **count > 1).count();
        (missing + double > 0)
            .then(|| format!("table {table} has {missing} missing and {double} duplicate rows"))
    };
    let all = counts.iter().enumerate().find_map(wrong);
    all.map(|wrong| format!("{wrong}: {:?}", committed_loads(world)))
}

fn committed_loads(
    world: &Simulation,
) -> Vec<(PartitionNo, Vec<(common::protocol::lease::Epoch, u32)>)> {
    let data = world.target.data.iter();
    data.map(|(no, loads)| (*no, loads.clone())).collect()
}
