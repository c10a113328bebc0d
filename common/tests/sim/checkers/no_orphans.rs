//! Invariant `no_orphans`: a finished job leaves only its rows on the target and nothing on the
//! source.

use crate::world::World;

pub fn check(world: &World) -> Vec<String> {
    let mut broken = Vec::new();
    for (txn, branch) in &world.target.branches {
        broken.push(format!(
            "no_orphans: {}/{} is left {:?}",
            txn.0, txn.1, branch.state
        ));
    }
    if world.target.books {
        broken.push("no_orphans: the fence and ledger tables still exist".to_owned());
    }
    if world.log.kept {
        broken.push("no_orphans: the source still retains its change log".to_owned());
    }
    if world.target.sessions() > 0 {
        broken.push(format!(
            "no_orphans: {} sessions are still open",
            world.target.sessions()
        ));
    }
    broken
}
