//! Formats a job's CDC status for progress lines, `sterna status` and the final report.

use std::time::Duration;

pub use common::base::count_formatting::format_seconds;
use common::base::error_code::Code;
use common::schema::Engine;
use common::spec::job::JobSpec;
use control::scheduling::cluster_observations::ChangeRates;
use control::state::{Intent, Phase, ResyncStep};
use control::status::{FollowStage, FollowStatus, JobStatus};

use crate::output;

/// Returns the `in sync:` line, printed once when the target has caught up. Scripts wait for this
/// prefix.
pub fn in_sync_line(follow: &FollowStatus) -> String {
    let position = follow
        .position
        .as_deref()
        .unwrap_or("the end of its change log");
    format!("in sync: the target is transactionally consistent with the source, as of {position}")
}

/// Returns the source position at which the target of a completed job is consistent, if there is
/// one.
pub fn final_position(status: &JobStatus) -> Option<&str> {
    let follow = status.follow.as_ref()?;
    let ended = status.phase == Phase::Completed && follow.stage == FollowStage::Standing;
    follow.position.as_deref().filter(|_| ended)
}

/// Describes the replication slot or triggers that a stopped job still holds on the source, and how
/// to release them.
pub fn retained_resources_hint(status: &JobStatus, spec: &JobSpec) -> Option<String> {
    status.follow.as_ref()?.secured_position.as_ref()?;
    let is_over = matches!(status.phase, Phase::Completed | Phase::Cancelled);
    // For an incremental backup, the source retains only what the backup chain needs anyway.
    if is_over || spec.since().is_some() {
        return None;
    }
    let what = Engine::of_url(&status.source)?.facts().kept?;
    let what = what.replace("UID", &status.uid);
    let give_up = "to cancel the job, add --cancel";
    if status
        .failure
        .iter()
        .any(|failure| failure.code == Code::LogLost)
    {
        return Some(give_up.to_owned());
    }
    Some(format!("{give_up}; until then, the source {what}"))
}

/// Returns a line for each problem of reverse replication, which applications do not notice.
pub fn failback_problems(status: &JobStatus) -> Vec<String> {
    let Some(reverse) = status
        .cutover
        .as_ref()
        .and_then(|cutover| cutover.reverse.as_ref())
    else {
        return Vec::new();
    };
    let stopped = reverse.closed_since_ms.map(|since| {
        let why = { reverse.failure.as_ref() }.map_or(String::new(), |why| format!(": {why}"));
        let since = output::format_timestamp(since.0);
        format!("failback    unavailable: reverse replication stopped at {since}{why}")
    });
    let warnings = reverse.warnings.iter();
    let warnings = warnings.map(|warning| format!("warning     {warning}"));
    stopped.into_iter().chain(warnings).collect()
}

/// Returns the CDC fields of a progress line. Empty unless the job applies changes or resyncs.
pub fn progress_fields(status: &JobStatus) -> Vec<String> {
    let Some(follow) = &status.follow else {
        return Vec::new();
    };
    // The copy of the remaining partitions shows its own progress.
    if let Some(resync) = follow
        .running_resync()
        .filter(|resync| resync.step != ResyncStep::Copying)
    {
        let paused = (status.intent == Intent::Pause).then(|| "paused".to_owned());
        let parts = paused
            .into_iter()
            .chain([format!("resync: {}", resync.describe())]);
        return parts.chain(status.limited_by.clone()).collect();
    }
    let doing = match follow.stage {
        FollowStage::Replaying => "replaying changes made during the copy",
        FollowStage::Finishing => "applying the last changes",
        FollowStage::Following if follow.in_sync => "in sync",
        FollowStage::Following if follow.lag_bytes.is_none() => "waiting for replication to report",
        FollowStage::Following => "catching up",
        _ => return Vec::new(),
    };
    let mut parts = vec![doing.to_owned()];
    if status.intent == Intent::Pause {
        parts = vec!["paused".to_owned()];
    }
    parts.extend(format_lag(follow).map(|lag| format!("lag {lag}")));
    let changes = output::plural(follow.applied.rows(), "change");
    parts.push(format!("{changes} applied"));
    let rate = follow.applied_per_second.rows();
    if rate > 0.0 {
        parts.push(format!("{}/s", output::format_compact(rate)));
    }
    parts.extend(status.limited_by.iter().cloned());
    parts
}

/// Formats the replication lag, for example `0.1 s (12 kB of change log)`.
fn format_lag(follow: &FollowStatus) -> Option<String> {
    let ms = follow.lag_ms?;
    let mut text = format_seconds(ms);
    if follow.lag_bytes.is_none() {
        text.push_str(" (estimated from the last report)");
    }
    if let Some(bytes) = follow.lag_bytes.filter(|bytes| *bytes > 0) {
        text.push_str(&format!(" ({} of change log)", output::format_bytes(bytes)));
    }
    Some(text)
}

/// Returns the CDC lines of `sterna status`: stage, position, lag, retention headroom and
/// throughput. `total_changes` includes the changes that earlier CDC tasks have applied.
pub fn status_lines(status: &JobStatus, total_changes: Option<u64>) -> Vec<String> {
    let Some(follow) = &status.follow else {
        return Vec::new();
    };
    let mut lines = Vec::new();
    let paused = status.intent == Intent::Pause && !status.phase.is_ended();
    let reverse = { status.cutover.as_ref() }.and_then(|cutover| cutover.reverse.as_ref());
    let reverse_runs = reverse.is_some_and(|reverse| reverse.closed_since_ms.is_none())
        && !status.phase.is_ended();
    let stage = match follow.stage {
        _ if follow.running_resync().is_some() => "not in sync until the resync has finished",
        FollowStage::Following if paused => "paused",
        _ if status.phase.is_ended() => "not applying changes",
        FollowStage::Securing => "establishing the start position in the source's change log",
        FollowStage::Secured => "waiting for the initial copy; the source retains its change log",
        FollowStage::Replaying => "replaying changes made during the copy",
        FollowStage::Following if follow.in_sync => "in sync",
        FollowStage::Following if follow.lag_bytes.is_none() => {
            "unknown: no worker reports on replication"
        }
        FollowStage::Following => "catching up",
        FollowStage::Finishing => "applying the last changes",
        FollowStage::Standing if reverse_runs => "cut over; see the failback line",
        FollowStage::Standing => "not applying changes",
    };
    let mut line = format!("follow      {stage}");
    if let Some(since) = follow.caught_up_since_ms {
        let time = Duration::from_millis(status.now_ms.since(since));
        line.push_str(&format!(" for {}", output::format_duration(time)));
    }
    if follow.completing && !status.phase.is_ended() {
        line.push_str("  (completion requested)");
    }
    lines.push(line);
    let recoveries = recovery_fields(status).into_iter();
    lines.extend(recoveries.map(|(label, text)| format!("{label:<12}{text}")));
    if let Some(position) = &follow.position {
        lines.push(format!("position    {position}"));
    } else if let Some(position) = &follow.secured_position {
        lines.push(format!("position    {position}  (start position)"));
    }
    lines.extend(format_lag(follow).map(|lag| format!("lag         {lag}")));
    if follow.lag_ms.is_some() && follow.lag_bytes.is_some() {
        lines.push(format!("headroom    {}", format_headroom(follow)));
        let earlier = total_changes.map_or(0, |total| total.saturating_sub(follow.applied.rows()));
        let read = format_rates(&follow.read_per_second, earlier + follow.read.rows());
        lines.push(format!("read        {read}"));
        let applied = format_rates(&follow.applied_per_second, earlier + follow.applied.rows());
        lines.push(format!("applied     {applied}"));
    }
    if let (None, Some(bytes)) = (follow.lag_ms, follow.lag_bytes) {
        let bytes = output::format_bytes(bytes);
        lines.push(format!("retained    {bytes} of change log on the source"));
        lines.push(format!("headroom    {}", format_headroom(follow)));
    }
    if let Some(warning) = &follow.warning {
        lines.push(format!("warning     {warning}"));
    }
    lines
}

/// Returns a label and a description for the job's last resync and for its source failovers.
pub fn recovery_fields(status: &JobStatus) -> Vec<(&'static str, String)> {
    let Some(follow) = &status.follow else {
        return Vec::new();
    };
    let resync = follow.resync.map(|resync| ("resync", resync.describe()));
    let failovers = (follow.source_failovers > 0).then(|| {
        let times = output::plural(follow.source_failovers.into(), "time");
        ("failover", format!("the source server changed {times}"))
    });
    resync.into_iter().chain(failovers).collect()
}

fn format_headroom(follow: &FollowStatus) -> String {
    let bytes = follow.headroom_bytes.map(output::format_bytes);
    let time = follow
        .headroom_ms
        .map(|ms| format!("{:.1} h", ms as f64 / 3_600_000.0));
    match (bytes, time) {
        (None, None) => "no known limit on change log retention".to_owned(),
        (Some(bytes), None) => format!("{bytes} of change log retention left"),
        (None, Some(time)) => format!("{time} of change log retention left"),
        (Some(bytes), Some(time)) => format!("{bytes}, {time} of change log retention left"),
    }
}

fn format_rates(rates: &ChangeRates, total: u64) -> String {
    format!(
        "{} inserts/s, {} updates/s, {} deletes/s, {} transactions/s; {}",
        output::format_compact(rates.inserts),
        output::format_compact(rates.updates),
        output::format_compact(rates.deletes),
        output::format_compact(rates.transactions),
        output::plural(total, "change"),
    )
}
