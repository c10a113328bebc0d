//! `sterna status`: prints the phase, progress, replication state and errors of one job or group.

use std::path::Path;
use std::time::Duration;

use common::plan::split_and_loss_summary::SplitSummary;
use control::state::{Intent, Phase, TablePhase};
use control::status::JobStatus;

use crate::cli::{GlobalArgs, OutputFormat, StatusArgs};
use crate::cluster_client::{ClusterClient, poll_interval};
use crate::output::error::{self, Result};
use crate::output::{self, cdc_status, note_merging, omission_file, verify_report};
use crate::signals::Signals;

const WATCH_INTERVAL: Duration = Duration::from_secs(2);

pub async fn run(
    args: StatusArgs,
    client: &ClusterClient,
    global: &GlobalArgs,
    mut signals: Signals,
) -> Result<u8> {
    if let Some(path) = &args.not_migrated {
        Box::pin(write_omissions(&args.job.job, path, client, global)).await?;
    }
    loop {
        let status = client.job_status(&args.job.job).await?;
        match global.output {
            OutputFormat::Json => output::print_json(&status)?,
            OutputFormat::Table => output::print_line(&render_text(&status))?,
        }
        if !args.watch || status.phase.is_ended() {
            return Ok(0);
        }
        tokio::select! {
            () = tokio::time::sleep(poll_interval(&status, WATCH_INTERVAL)) => {}
            stop = signals.wait_for_stop() => return Ok(stop.exit_code()),
        }
    }
}

/// Writes one file for a job, or one for each member of a group.
async fn write_omissions(
    name: &str,
    path: &Path,
    client: &ClusterClient,
    global: &GlobalArgs,
) -> Result<()> {
    let members = client.member_names(name).await?;
    let mut files = Vec::from_iter(
        members
            .iter()
            .map(|job| (job.as_str(), super::group::member_path(path, job))),
    );
    if files.is_empty() {
        files.push((name, path.to_owned()));
    }
    for (job, path) in files {
        omission_file::write(&path, &client.omissions(job).await?)?;
        output::print_note(global.quiet, &omission_file::describe(&path));
    }
    Ok(())
}

fn title_line(status: &JobStatus) -> String {
    let (name, id) = (&status.job, status.id);
    match (&status.group, status.members.len() as u64) {
        (None, _) => format!("job         {name}  ({id})"),
        (Some(group), 0) => format!("job         {name}  ({id})  in group {group}"),
        (Some(_), count) => format!("group       {name}  ({})", output::plural(count, "member")),
    }
}

/// Renders a job's status as text.
fn render_text(status: &JobStatus) -> String {
    let mut lines = vec![
        title_line(status),
        format!("phase       {}", describe_phase(status)),
        format!("source      {}", status.source),
        format!("target      {}", status.target),
    ];
    match &status.verify {
        Some(verify) => lines.extend(verify_report::status_lines(verify)),
        None => lines.extend(copy_progress_lines(status)),
    }
    let steps = status.steps.iter();
    lines.extend(steps.flat_map(output::progress::steps::status_lines));
    lines.extend(cdc_status::status_lines(status, status.total_changes));
    let retained = status.retained_log(status.retained_log_bytes);
    lines.extend(retained.map(|log| format!("retained    {log}")));
    let changes = status.table_changes;
    if !changes.is_zero() {
        lines.push(format!(
            "tables      {} altered in place, {} synced, {} reloaded, {} added",
            changes.altered, changes.synced, changes.reloaded, changes.added
        ));
    }
    lines.extend(output::stall::stall_line(status));
    lines.extend(
        status
            .overcommitted
            .iter()
            .map(|overcommit| format!("overloaded  {overcommit}")),
    );
    lines.extend(super::cutover_and_reverse::status_lines(status));
    let stall_reason = status.stalled.as_ref().map(|stall| &stall.reason);
    if let Some(reason) = { status.limited_by.as_ref() }.filter(|why| Some(*why) != stall_reason) {
        lines.push(format!("limited by  {reason}"));
    }
    lines.extend(throttle_settings_line(status));
    if let Some(blocker) = status.cutover_wait().or_else(|| status.waits_for.clone()) {
        lines.push(format!("waiting for {blocker}"));
    }
    let objects = crate::output::migration_report::objects_summary(status);
    lines.extend(objects.map(|summary| format!("objects     {summary}")));
    for group in status.inventory.describe_omissions() {
        lines.push(format!("omitted     {group}"));
    }
    for loss in crate::output::migration_report::accepted_loss_lines(status) {
        lines.push(format!("accepted    {loss}"));
    }
    for note in note_merging::merge_similar(status.notes.iter().map(String::as_str)) {
        lines.push(format!("note        {note}"));
    }
    if !status.members.is_empty() {
        lines.push(String::new());
        lines.push(output::group::render_members(&status.members));
    } else if !status.tables.is_empty() {
        lines.push(String::new());
        lines.push(match &status.verify {
            Some(verify) => verify_report::render_tables(status, verify),
            None => render_tables(status),
        });
    }
    if let Some(failure) = &status.failure {
        lines.push(String::new());
        lines.push(error::render_text(failure, false));
    }
    if let Some(next) = next_step_hint(status) {
        lines.push(format!("\nnext: {next}"));
    }
    lines.join("\n")
}

/// Returns the status line that lists the job's throttling settings, if any are set.
fn throttle_settings_line(status: &JobStatus) -> Option<String> {
    let settings = &status.throttle.as_ref()?.settings;
    let set =
        { settings.iter() }.filter(|(key, value)| *key != "throttle.governor" || *value != "true");
    let set: Vec<String> = set
        .map(|(key, value)| format!("{} {value}", key.trim_start_matches("throttle.")))
        .collect();
    (!set.is_empty()).then(|| format!("limits      {}", set.join(", ")))
}

/// Returns the status lines for the partitions and rows copied so far.
fn copy_progress_lines(status: &JobStatus) -> [String; 2] {
    let counts = status.partitions;
    [
        format!(
            "partitions  {} of {} committed, {} in flight, {} retried",
            output::format_count(counts.committed.into()),
            output::format_count(counts.total.into()),
            counts.in_flight,
            output::format_count(counts.redone),
        ),
        format!(
            "rows        {} of ~{} committed, {} in flight, {}",
            output::format_count(status.rows_copied),
            output::format_count(status.rows_estimated.max(status.rows_copied)),
            output::format_count(status.rows_in_flight),
            output::format_bytes(status.bytes_copied),
        ),
    ]
}

fn describe_phase(status: &JobStatus) -> String {
    let end = status.ended_at_ms.unwrap_or(status.now_ms);
    let time = Duration::from_millis(end.since(status.submitted_at_ms));
    let mut text = format!(
        "{}  ({} elapsed)",
        status.phase,
        output::format_duration(time)
    );
    let intent = format!("{:?}", status.intent);
    if status.intent != Intent::Run && !status.phase.is_ended() {
        text.push_str(&format!("  ({} requested)", intent.to_lowercase()));
    }
    if status.queued.is_some() {
        text.push_str("  (queued)");
    }
    if status.verified && status.tables.is_empty() && status.members.is_empty() {
        // The inventory of a job is not retained longer than its tables.
        text.push_str("  copied rows verified");
    } else if status.verified {
        text.push_str(&format!("  verified{}", status.inventory.verdict_suffix()));
    }
    text
}

/// Returns the label that replaces `streaming` while no worker reports that it applies changes.
fn stream_problem(status: &JobStatus) -> Option<&'static str> {
    let reverse = status
        .cutover
        .as_ref()
        .and_then(|cutover| cutover.reverse.as_ref());
    let is_reported = match (status.phase, reverse) {
        (Phase::Completed, _) => true,
        _ if status.intent != Intent::Run => return Some("stopped"),
        (_, Some(reverse)) if reverse.closed_since_ms.is_none() => reverse.lag_ms.is_some(),
        (Phase::CutOver | Phase::Failed | Phase::Cancelled, _) => return Some("stopped"),
        _ => status
            .follow
            .iter()
            .any(|follow| follow.lag_bytes.is_some()),
    };
    (!is_reported).then_some("unknown")
}

fn render_tables(status: &JobStatus) -> String {
    let has_changes = status
        .table_states
        .values()
        .any(|state| state.changes.is_some());
    let rows = status.tables.iter().map(|table| {
        let state = status.state_of(table);
        let yes = |done: bool| if done { "yes" } else { "-" }.to_owned();
        let mut cells = vec![
            table.name.clone(),
            output::format_count(table.rows_copied),
            format!("~{}", output::format_count(table.rows_estimated)),
            format!("{}/{}", table.partitions_committed, table.partitions),
            output::format_bytes(table.bytes_copied),
            yes(table.indexed),
            yes(table.verified),
            match state.map_or("-", |state| state.label()) {
                label if label == TablePhase::Streaming.name() => {
                    stream_problem(status).unwrap_or(label)
                }
                label => label,
            }
            .to_owned(),
        ];
        if has_changes {
            let changes = state.and_then(|state| state.format_changes());
            cells.extend(changes.unwrap_or_else(|| ["unknown"; 3].map(str::to_owned)));
        }
        cells.push(
            table
                .cut
                .as_ref()
                .map_or_else(String::new, SplitSummary::to_string),
        );
        cells
    });
    let mut headers = vec![
        "TABLE",
        "#ROWS",
        "#ESTIMATE",
        "#PARTITIONS",
        "#BYTES",
        "INDEXED",
        "VERIFIED",
        "STATE",
    ];
    if has_changes {
        headers.extend(["#INSERTS", "#UPDATES", "#DELETES"]);
    }
    headers.push("SPLIT");
    let table = output::render_table(&headers, rows.collect());
    match status.unattributed_changes {
        Some(rows) => format!(
            "{table}\nthe counts omit {}",
            output::plural(rows, "earlier change")
        ),
        None => table,
    }
}

fn next_step_hint(status: &JobStatus) -> Option<String> {
    let job = &status.job;
    let switched = status.group.as_ref().unwrap_or(job);
    match status.phase {
        // This prints the full report and can write a repair plan.
        Phase::Completed if status.verify.is_some() => Some(format!("sterna verify -j {job}")),
        Phase::Completed => None,
        Phase::Failed | Phase::Cancelled => status.next_step_after_failure(),
        _ if status.cutover.iter().any(|cutover| !cutover.step.is_over()) => {
            Some(format!("sterna cutover status -j {job}"))
        }
        _ if status.intent == Intent::Run
            && status
                .members
                .iter()
                .any(|member| member.phase == Phase::Cancelled) =>
        {
            Some(format!(
                "repeat the clone or apply command   or   sterna cancel -j {job}"
            ))
        }
        _ if status.intent == Intent::Pause => Some(format!("sterna resume -j {job}")),
        _ if status
            .follow
            .iter()
            .any(|follow| follow.running_resync().is_some()) =>
        {
            Some(format!("sterna events -j {job} -f"))
        }
        // Reloads and reverse replication are not switched themselves.
        Phase::Following if !switched.contains('/') => Some(format!(
            "sterna cutover -j {switched} --dry-run   or   sterna complete -j {switched}"
        )),
        Phase::CutOver => Some(format!("sterna cutover status -j {job}")),
        _ => Some(format!("sterna wait -j {job}")),
    }
}
