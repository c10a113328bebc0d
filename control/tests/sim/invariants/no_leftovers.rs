//! Invariant `no_orphans`: a finished job leaves only its rows on the target and nothing on the
//! source.

use crate::event_loop::Simulation;

pub fn check(world: &Simulation) -> Vec<String> {
    let mut broken = Vec::new();
    for (txn, branch) in &world.target.branches {
        broken.push(format!(
            "no_orphans: {}/{} is left {:?}",
            txn.0, txn.1, branch.state
        ));
    }
    if world.target.has_metadata {
        broken.push("no_orphans: the fence and ledger tables still exist".to_owned());
    }
    if world.log.retained {
        broken.push("no_orphans: the source still retains its change log".to_owned());
    }
    if world.target.session_count() > 0 {
        broken.push(format!(
            "no_orphans: {} sessions are still open",
            world.target.session_count()
        ));
    }
    broken
}
