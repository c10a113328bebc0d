//! Invariants `no_lost_commit` and `rows_match_source`, for runs with source incidents. Outside a
//! resync, the target holds only transactions of the server that the job follows. A completed job's
//! target equals that server at the final position.
//!
//! The modeled verification does not compare these rows, so it cannot hide or repair an error.

use control::state::Phase;

use crate::databases::source_servers::server_of;
use crate::event_loop::Simulation;

pub fn check(world: &Simulation) -> Vec<String> {
    let job = world.cluster.state.jobs().next().map(|(_, job)| job);
    let Some(job) = job.filter(|_| world.log.has_incidents) else {
        return Vec::new();
    };
    let Some(server) = job
        .cdc
        .start
        .as_ref()
        .map(|start| server_of(&start.identity))
    else {
        return Vec::new();
    };
    let (servers, rows) = (&world.log.servers, &world.target.rows);
    let mut broken = Vec::new();
    let lost = rows
        .values()
        .find(|txn| servers.transaction(server, txn.0) != **txn);
    if let Some((position, writer)) = lost.filter(|_| !job.syncs.is_running()) {
        broken.push(format!(
            "no_lost_commit: the target has transaction {position} of server {writer}, but the job \
             follows server {server}, which lacks it"
        ));
    }
    if let Some(followed) = job
        .cdc
        .checkpoint
        .as_ref()
        .filter(|_| job.phase() == Phase::Completed)
    {
        let expected = servers.rows(server, 0, followed.position.order.1);
        let mut keys = expected.keys().chain(rows.keys());
        if let Some(key) = keys.find(|key| expected.get(key) != rows.get(key)) {
            let (expected, found) = (expected.get(key), rows.get(key));
            broken.push(format!(
                "rows_match_source: key {key} is from {found:?} instead of {expected:?}"
            ));
        }
    }
    broken
}
