//! Formats the members of a job group, one line each.

use control::state::{Intent, Phase};
use control::status::JobStatus;

use super::cdc_status::format_seconds;
use crate::output;

pub fn render_members(members: &[JobStatus]) -> String {
    let rows = members.iter().map(|member| {
        let lag_ms = match member
            .cutover
            .as_ref()
            .and_then(|cutover| cutover.reverse.as_ref())
        {
            Some(reverse) => reverse.lag_ms,
            None => member.follow.as_ref().and_then(|follow| follow.lag_ms),
        };
        vec![
            member.job.clone(),
            member.phase.to_string(),
            output::format_count(member.rows_copied),
            format!(
                "{}/{}",
                member.partitions.committed, member.partitions.total
            ),
            lag_ms.map_or("-".to_owned(), format_seconds),
            describe_state(member),
        ]
    });
    let headers = ["MEMBER", "PHASE", "#COPIED", "#PARTITIONS", "#LAG", "STATE"];
    output::render_table(&headers, rows.collect())
}

fn describe_state(member: &JobStatus) -> String {
    let cutover = member.cutover.as_deref();
    let reverse = cutover.and_then(|cutover| cutover.reverse.as_ref());
    if let Some(failure) = member
        .failure
        .as_ref()
        .or(reverse.and_then(|reverse| reverse.failure.as_ref()))
    {
        return format!("[{}] {}", failure.code, failure.code.title());
    }
    let state = match (cutover, &member.follow) {
        (Some(cutover), _) if !cutover.step.is_over() => cutover.step.activity(),
        _ if member.verified => "verified",
        _ if member.phase.is_ended() => "-",
        _ if member.intent == Intent::Pause => "paused",
        _ if member.stalled.is_some() => "stalled",
        _ if reverse.is_some_and(|reverse| !reverse.warnings.is_empty()) => "needs attention",
        _ if member.phase != Phase::Following => "-",
        (_, Some(follow)) if follow.in_sync => "in sync",
        (_, Some(follow)) if follow.lag_bytes.is_some() => "catching up",
        _ => "unknown",
    };
    state.to_owned()
}
