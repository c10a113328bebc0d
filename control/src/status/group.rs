//! The status of a job group, in the form of one job's status.
//!
//! A group is never reported as further advanced or healthier than its worst member. A message that
//! only some members have starts with their names.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use super::{
    CutoverStatus, FollowStatus, JobStatus, ReverseStatus, job_status, overcommit_status,
    queue_status, retired_job_status,
};
use crate::scheduling::cluster_observations::ClusterView;
use crate::scheduling::step_progress::group_step_progress;
use crate::state::{CutoverStep, Intent, Phase, State};
use common::base::error_code::Failure;
use common::plan::preflight_result::{Check, CheckOutcome};

/// The number of members that a message names.
const NAMES_MAX: usize = 10;

/// One part of each member's status, with the member's job name.
type Parts<'a, T> = [(&'a str, &'a T)];

/// Returns the status of the group `name`, or `None` if there is no such group.
pub fn group_status(state: &State, name: &str, view: &ClusterView) -> Option<JobStatus> {
    let mut members = member_statuses(state, name, view);
    let primary = members.first()?.id;
    let mut status = JobStatus {
        steps: group_step_progress(&state.group_members(name), view),
        queued: queue_status(state, primary, view),
        overcommitted: overcommit_status(state, primary),
        group: Some(name.to_owned()),
        awaited_ddl: members.iter().find_map(|member| member.awaited_ddl.clone()),
        ..merge_statuses(name, &members)
    };
    let inventory = |member: &JobStatus| {
        state
            .job(member.id)
            .map(|job| job.inventory())
            .unwrap_or_default()
    };
    let inventories = Vec::from_iter(members.iter().map(inventory));
    let parts = Vec::from_iter(
        members
            .iter()
            .map(|member| member.job.as_str())
            .zip(&inventories),
    );
    status.inventory.items = merge_messages(
        &parts,
        |inventory| inventory.omitted(),
        |item| &mut item.name,
    );
    for member in &mut members {
        member.tables.clear();
        member.objects.clear();
        member.notes.clear();
        member.hazards.clear();
    }
    status.members = members;
    Some(status)
}

/// Returns the status of each member, the primary first, also after the group was evicted.
pub fn member_statuses(state: &State, name: &str, view: &ClusterView) -> Vec<JobStatus> {
    let jobs = state.group_members(name).into_iter();
    let retired = state.retired_members(name).into_iter();
    jobs.map(|(id, job)| job_status(state, id, job, Some(view)))
        .chain(retired.map(|job| retired_job_status(state, job)))
        .collect()
}

/// Combines the statuses of a group's members, the primary first. Of their tables, the result has only
/// those that completion drops. Panics if there is no member.
pub fn merge_statuses(name: &str, members: &[JobStatus]) -> JobStatus {
    let parts = Vec::from_iter(members.iter().map(|member| (member.job.as_str(), member)));
    let (primary, worst) = (&members[0], least_advanced(members));
    let sum = |field: fn(&JobStatus) -> u64| members.iter().map(field).sum::<u64>();
    let is_requested = |intent: &Intent| {
        members
            .iter()
            .any(|member| member.intent == *intent && !member.phase.is_ended())
    };
    let mut status = JobStatus {
        job: name.to_owned(),
        phase: worst.phase,
        phase_since_ms: worst.phase_since_ms,
        intent: [Intent::Cancel, Intent::Pause]
            .into_iter()
            .find(is_requested)
            .unwrap_or(worst.intent),
        source: describe_urls(&primary.source, members.iter().map(|member| &member.source)),
        target: describe_urls(&primary.target, members.iter().map(|member| &member.target)),
        ended_at_ms: max_if_known(members.iter().map(|member| member.ended_at_ms)),
        tables: merge_messages(
            &parts,
            |member| member.tables.iter().filter(|table| table.goes),
            |table| &mut table.target,
        ),
        rows_copied: sum(|member| member.rows_copied),
        bytes_copied: sum(|member| member.bytes_copied),
        rows_in_flight: sum(|member| member.rows_in_flight),
        rows_estimated: sum(|member| member.rows_estimated),
        bytes_estimated: sum(|member| member.bytes_estimated),
        verified: members.iter().all(|member| member.verified),
        source_proof: worst.source_proof,
        follow: merge_replication(
            &select(&parts, |member| member.follow.as_deref()),
            members.len(),
        )
        .map(Box::new),
        authority: primary.authority.filter(|side| {
            members
                .iter()
                .all(|member| member.follow.is_none() || member.authority == Some(*side))
        }),
        cutover: merge_cutover(&select(&parts, |member| member.cutover.as_deref())).map(Box::new),
        throttle: worst.throttle.clone(),
        limited_by: first_message(&parts, |member| &member.limited_by, |message| message),
        waits_for: first_message(&parts, |member| &member.waits_for, |message| message),
        stalled: first_message(&parts, |member| &member.stalled, |stall| &mut stall.reason),
        objects: members
            .iter()
            .flat_map(|member| member.objects.clone())
            .collect(),
        notes: merge_messages(&parts, |member| &member.notes, |note| note),
        hazards: merge_messages(&parts, |member| &member.hazards, |hazard| hazard),
        failure: first_failure(&parts, |member| &member.failure),
        exit_code: worst.exit_code,
        ..primary.clone()
    };
    status
        .notes
        .extend(describe_cancelled_member(name, members));
    for member in &members[1..] {
        status.partitions.total += member.partitions.total;
        status.partitions.in_flight += member.partitions.in_flight;
        status.partitions.committed += member.partitions.committed;
        status.partitions.redone += member.partitions.redone;
        status.tasks.total += member.tasks.total;
        status.tasks.done += member.tasks.done;
    }
    status
}

/// Explains how a group continues after only some of its members were cancelled.
fn describe_cancelled_member(name: &str, members: &[JobStatus]) -> Option<String> {
    let job = &members
        .iter()
        .find(|member| member.phase == Phase::Cancelled)?
        .job;
    let is_running =
        |member: &JobStatus| !member.phase.is_ended() && member.intent != Intent::Cancel;
    members.iter().any(is_running).then(|| format!(
            "job {job} is cancelled, but other members are running; repeat the clone or apply command \
             to replace it, exclude its database to leave it behind, or run `sterna cancel -j {name}`"
    ))
}

fn least_advanced(members: &[JobStatus]) -> &JobStatus {
    let has_ended = members.iter().all(|member| member.phase.is_ended());
    let worst = members.iter().min_by_key(|member| {
        let has_stopped =
            member.phase == Phase::Failed || (member.phase == Phase::Cancelled && has_ended);
        (!has_stopped, member.phase, member.exit_code == 0)
    });
    worst.unwrap_or(&members[0])
}

fn describe_urls<'a>(first: &str, all: impl Iterator<Item = &'a String>) -> String {
    match BTreeSet::from_iter(all).len() {
        1 => first.to_owned(),
        count => format!("{first} and {} more", count - 1),
    }
}

fn max_if_known<T: Ord>(values: impl Iterator<Item = Option<T>>) -> Option<T> {
    values.collect::<Option<Vec<T>>>()?.into_iter().max()
}

fn select<'a, T, U>(
    parts: &Parts<'a, T>,
    part: impl Fn(&'a T) -> Option<&'a U>,
) -> Vec<(&'a str, &'a U)> {
    parts
        .iter()
        .filter_map(|&(name, member)| Some((name, part(member)?)))
        .collect()
}

fn merge_messages<'a, T, M: Clone + Debug + 'a, I: IntoIterator<Item = &'a M>>(
    parts: &Parts<'a, T>,
    messages: impl Fn(&'a T) -> I,
    text: fn(&mut M) -> &mut String,
) -> Vec<M> {
    let lists = parts
        .iter()
        .map(|&(name, part)| (name, Vec::from_iter(messages(part).into_iter().cloned())));
    merge_member_lists(lists, |message| format!("{message:?}"), text)
}

/// Merges one list per member, in which messages with the same `key` are equal. Unless all members
/// have a message, its `text` names those that do.
pub fn merge_member_lists<'a, M>(
    lists: impl ExactSizeIterator<Item = (&'a str, Vec<M>)>,
    key: fn(&M) -> String,
    text: fn(&mut M) -> &mut String,
) -> Vec<M> {
    let members = lists.len();
    let mut positions = BTreeMap::<String, usize>::new();
    let mut distinct = Vec::<(M, BTreeSet<&str>)>::new();
    for (name, list) in lists {
        for message in list {
            let at = *positions.entry(key(&message)).or_insert(distinct.len());
            if at == distinct.len() {
                distinct.push((message, BTreeSet::new()));
            }
            distinct[at].1.insert(name);
        }
    }
    let attributed = distinct.into_iter().map(|(mut message, names)| {
        if names.len() < members {
            let shown = Vec::from_iter(names.iter().copied().take(NAMES_MAX)).join(", ");
            let prefix = match names.len().saturating_sub(NAMES_MAX) {
                0 => format!("[{shown}] "),
                more => format!("[{shown} and {more} more] "),
            };
            text(&mut message).insert_str(0, &prefix);
        }
        message
    });
    attributed.collect()
}

fn first_message<'a, T, M: Clone + Debug + 'a>(
    parts: &Parts<'a, T>,
    message: impl Fn(&'a T) -> &'a Option<M>,
    text: fn(&mut M) -> &mut String,
) -> Option<M> {
    merge_messages(parts, message, text).into_iter().next()
}

fn first_failure<'a, T>(
    parts: &Parts<'a, T>,
    failure: impl Fn(&'a T) -> &'a Option<Failure>,
) -> Option<Failure> {
    first_message(parts, failure, |failure| &mut failure.what)
}

/// Combines the replication of those among a group's `members` that have any. Positions are omitted,
/// because each member has its own.
pub fn merge_replication(parts: &[(&str, &FollowStatus)], members: usize) -> Option<FollowStatus> {
    let all = || parts.iter().map(|(_, status)| *status);
    let (first, is_whole) = (all().next()?, parts.len() == members);
    let mut merged = FollowStatus {
        stage: all()
            .map(|status| status.stage)
            .min_by_key(|stage| *stage as u8)?,
        secured_position: None,
        position: None,
        lag_ms: max_if_known(all().map(|status| status.lag_ms)),
        lag_bytes: max_if_known(all().map(|status| status.lag_bytes)),
        headroom_bytes: all().filter_map(|status| status.headroom_bytes).min(),
        headroom_ms: all().filter_map(|status| status.headroom_ms).min(),
        caught_up: is_whole && all().all(|status| status.caught_up),
        caught_up_since_ms: max_if_known(all().map(|status| status.caught_up_since_ms))
            .filter(|_| is_whole),
        in_sync: is_whole && all().all(|status| status.in_sync),
        completing: all().any(|status| status.completing),
        warning: first_message(parts, |status| &status.warning, |warning| warning),
        resync: all().find_map(|status| status.running_resync().copied()),
        ..first.clone()
    };
    macro_rules! add {
        ($($counts:ident),*) => {
            for member in all().skip(1) { $(
                merged.$counts.transactions += member.$counts.transactions;
                merged.$counts.inserts += member.$counts.inserts;
                merged.$counts.updates += member.$counts.updates;
                merged.$counts.deletes += member.$counts.deletes;
            )* }
        };
    }
    add!(read, applied, read_per_second, applied_per_second);
    Some(merged)
}

fn merge_cutover(parts: &Parts<'_, CutoverStatus>) -> Option<CutoverStatus> {
    let all = || parts.iter().map(|(_, cutover)| *cutover);
    let primary = all().next()?;
    let slowest = all().min_by_key(|cutover| (cutover.step.is_over(), cutover.step))?;
    let finished = primary
        .took
        .iter()
        .filter(|timing| timing.step < slowest.step);
    // The names in a warning change until all members have reported, and clients would repeat it.
    let mut checks = merge_checks(parts);
    checks.retain(|check| {
        slowest.step != CutoverStep::Checking || check.grade != CheckOutcome::Warning
    });
    Some(CutoverStatus {
        step: slowest.step,
        step_since_ms: slowest.step_since_ms,
        took: finished.copied().collect(),
        checks,
        estimated_stop_ms: max_if_known(all().map(|cutover| cutover.estimated_stop_ms)),
        stopped_ms: all().filter_map(|cutover| cutover.stopped_ms).max(),
        failure: first_failure(parts, |cutover| &cutover.failure),
        tried_again: first_failure(parts, |cutover| &cutover.tried_again),
        by_hand: all().find_map(|cutover| cutover.by_hand.clone()),
        reverse: merge_reverse(&select(parts, |cutover| cutover.reverse.as_ref()))
            .filter(|_| all().all(|cutover| cutover.reverse.is_some())),
        last: merge_cutover(&select(parts, |cutover| cutover.last.as_deref())).map(Box::new),
        ..primary.clone()
    })
}

/// Keeps every problem, and one result of each check that all members have passed.
fn merge_checks(parts: &Parts<'_, CutoverStatus>) -> Vec<Check> {
    let mut checks: Vec<Check> =
        merge_messages(parts, |cutover| &cutover.checks, |check| &mut check.found);
    let key = |check: &Check| (check.name.clone(), check.end.word());
    let problems = checks
        .iter()
        .filter(|check| check.grade != CheckOutcome::Passed);
    let mut listed = BTreeSet::from_iter(problems.map(key));
    checks.retain(|check| check.grade != CheckOutcome::Passed || listed.insert(key(check)));
    checks
}

fn merge_reverse(parts: &Parts<'_, ReverseStatus>) -> Option<ReverseStatus> {
    let &(_, worst) = parts.iter().min_by_key(|(_, reverse)| {
        (
            reverse.closed_since_ms.is_none(),
            reverse.lag_ms.map(Reverse),
        )
    })?;
    Some(ReverseStatus {
        failure: first_failure(parts, |reverse| &reverse.failure),
        warnings: merge_messages(parts, |reverse| &reverse.warnings, |warning| warning),
        ..worst.clone()
    })
}
