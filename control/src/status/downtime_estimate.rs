//! Estimates the write downtime of a cutover from what a worker has measured during its checks.
//!
//! The counts of sessions and round trips are those on the critical path of the steps from `Closing`
//! to `Opening`, rounded over the engines.

use crate::scheduling::cluster_observations::ClusterView;
use crate::state::{Job, State};
use crate::status::cdc::follow_status;
use common::base::id::JobId;
use common::base::limits::SWITCHING_MEMBERS_MIN;
use common::cutover::downtime_measurement::DowntimeMeasurement;
use common::cutover::downtime_measurement::OBJECT_MS;
use common::cutover::downtime_measurement::VERIFIED_BYTES_PER_MS;
use common::cutover::schema_changes;
use common::engine::server_url::shares_host;
use common::plan::Plan;
use common::spec::group::GroupMember;

/// Raft commits and the wait for the last checkpoint.
const BASE_DOWNTIME_MS: u64 = 220;
/// The sessions and further round trips on the old side.
const OLD_SIDE_CALLS: (u64, u64) = (4, 10);
/// The same on the new side.
const NEW_SIDE_CALLS: (u64, u64) = (8, 25);
/// The same for syncing one deferred table, on the slower side.
const SYNC_CALLS: (u64, u64) = (1, 20);
/// Assumed time to add the foreign keys of a table without validating them.
const KEYS_PER_TABLE_MS: u64 = 2;

fn latest_measurement(view: &ClusterView, job: &Job) -> Option<DowntimeMeasurement> {
    let reports = view.observations().values();
    let all = reports.filter_map(|report| report.downtimes.get(&job.uid.0));
    all.max_by_key(|measurement| measurement.task).cloned()
}

/// Returns the response times of the first cutover, in the direction of the next switch.
fn first_response_times(view: &ClusterView, job: &Job) -> Option<DowntimeMeasurement> {
    let mut measured = latest_measurement(view, job)?;
    if !job.active_side().is_source() {
        std::mem::swap(&mut measured.old_side, &mut measured.new_side);
    }
    // Reverse replication has a later plan, with its own table numbers.
    (measured.sync_growth_ms, measured.grown_tables) = (0, Vec::new());
    Some(measured)
}

/// Estimates the write downtime of the job's next switch in milliseconds, without hooks and large
/// objects. Returns `None` if the lag is unknown, or no worker reports a recent measurement.
pub fn estimate_downtime_ms(state: &State, view: &ClusterView, id: JobId) -> Option<u64> {
    let ((stream, job), spec) = (state.stream_of(id)?, &state.job(id)?.spec);
    // The cutover waits until the lag is within its limit.
    let lag_ms = follow_status(stream, job, Some(view))?
        .lag_ms?
        .min(spec.cutover.max_lag_ms);
    let mut stop_ms = work_ms(state, view, id)?;
    // A group reports its highest estimate, so only the primary needs to consider the others.
    if state.job(id)?.group().is_some_and(GroupMember::is_primary) {
        let (mut sources, mut targets) = (Vec::new(), Vec::new());
        for member in state.members_with(id) {
            let (spec, ms) = (&state.job(member)?.spec, work_ms(state, view, member)?);
            sources.push((spec.source.url.as_str(), ms));
            targets.push((spec.target.url.as_str(), ms));
        }
        stop_ms = stop_ms.max(busiest_server_ms(&sources).max(busiest_server_ms(&targets)));
    }
    Some(BASE_DOWNTIME_MS + lag_ms + stop_ms)
}

/// Returns the longest time that a server needs, given the URL and the work of each member. Its idle
/// cores are unknown, so only the guaranteed number of members are assumed to work at once.
fn busiest_server_ms(members: &[(&str, u64)]) -> u64 {
    let mut servers: Vec<(&str, u64)> = Vec::new();
    for &(url, ms) in members {
        match servers.iter().position(|server| shares_host(server.0, url)) {
            Some(at) => servers[at].1 += ms,
            None => servers.push((url, ms)),
        }
    }
    servers.iter().map(|server| server.1).max().unwrap_or(0) / SWITCHING_MEMBERS_MIN as u64
}

/// Returns the time for which the job's switch occupies its databases.
fn work_ms(state: &State, view: &ClusterView, id: JobId) -> Option<u64> {
    let (_, job) = state.stream_of(id)?;
    let (options, plan) = (&state.job(id)?.spec.cutover, job.plan.as_deref()?);
    let measured =
        latest_measurement(view, job).or_else(|| first_response_times(view, state.job(id)?))?;
    let steps_ms = measured.old_side.duration_ms(OLD_SIDE_CALLS)
        + measured.new_side.duration_ms(NEW_SIDE_CALLS);
    let synced = job.final_sync_tables();
    let sync_ms = plan.final_comparison_ms(&synced)
        + measured.sync_growth_ms
        + synced.len() as u64 * measured.slower_side_ms(SYNC_CALLS);
    let compared = job.last_proofs(options.max_proof_age_ms.is_some());
    let mut proving_ms = measured.comparison_ms(plan, &compared);
    if job.has_firing_triggers() {
        proving_ms = proving_ms.max(measured.objects_ms(plan));
    }
    // Sequences and events are each handled on both sides.
    let events = schema_changes::writing_objects(plan).filter(|object| object.kind == "event");
    let handover_ms = 2 * measured.sequences_ms + events.count() as u64 * OBJECT_MS;
    Some(
        steps_ms
            + sync_ms
            + proving_ms.max(measured.mirroring_ms)
            + handover_ms
            + foreign_keys_ms(plan),
    )
}

/// Returns the time for the foreign keys that must wait until replication has stopped.
fn foreign_keys_ms(plan: &Plan) -> u64 {
    if !plan.fires_triggers() {
        return 0;
    }
    let keyed = plan.tables_with_cutover_keys();
    let mut total_ms = keyed.len() as u64 * KEYS_PER_TABLE_MS;
    // The keys of a partitioned table are validated at once.
    if keyed
        .iter()
        .any(|no| plan.table(*no).target.member.is_some())
    {
        let members = plan
            .tables
            .iter()
            .filter(|table| table.target.member.is_some());
        total_ms += members
            .map(|table| table.source.bytes_estimate)
            .sum::<u64>()
            / VERIFIED_BYTES_PER_MS;
    }
    total_ms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_members_on_the_same_server_take_turns() {
        let members = [
            ("postgres://u@one/a", 300),
            ("postgres://u@two/a", 700),
            ("postgres://u@one/b", 500),
            ("postgres://u@one/c", 400),
        ];
        assert_eq!(busiest_server_ms(&members), 600);
    }
}
