//! `sterna cutover` and `sterna reverse`: switch applications to the other side of a CDC job.
//!
//! The cluster performs the steps. This module requests the cutover, polls its progress and prints
//! the result.

use std::time::Duration;

use common::base::error_code::{Code, Failure};
use common::cutover::Side;
use common::cutover::refusal::cutover_refusal;
use common::plan::preflight_result::{Check, CheckOutcome};
use control::state::{CutoverStep, with_failback_remedy};
use control::status::{CutoverStatus, JobStatus};
use proto::v1::CutOverRequest;
use tokio::time::sleep;

use crate::cli::{CutoverAction, CutoverArgs, GlobalArgs, OutputFormat, SwitchArgs};
use crate::cluster_client::{ClusterClient, poll_interval};
use crate::output::error::Result;
use crate::output::{self, cdc_status, confirmation};
use crate::signals::Signals;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Duration of a step after which the reason for its wait is printed.
const SLOW_STEP_MS: u64 = 3_000;

pub async fn run(
    args: CutoverArgs,
    client: &ClusterClient,
    global: &GlobalArgs,
    signals: Signals,
) -> Result<u8> {
    let job = &args.job.job;
    match args.action {
        None => switch_to(job, Side::Target, &args.how, client, global, signals).await,
        Some(CutoverAction::Status) => {
            let status = client
                .job_status(job)
                .await
                .map_err(|error| active_side_unknown(job, error))?;
            print_status(status, global)
        }
        Some(CutoverAction::Stopped) => {
            client.control_cutover(job, "stopped").await?;
            let next = format!("next: sterna cutover status -j {job}");
            output::print_note(global.quiet, &next);
            Ok(0)
        }
        Some(CutoverAction::Abort) => {
            client.control_cutover(job, "abort").await?;
            let mut silenced = global.quiet;
            let on_progress = |_: &JobStatus, cutover: &CutoverStatus| {
                if let Some(failure) = &cutover.tried_again {
                    let line = format!(
                        "retrying: {failure}\n\
                         if that server is permanently lost, run the same command again after \
                         ten minutes to finish the abort without it"
                    );
                    output::print_note(silenced, &line);
                    silenced = true;
                }
            };
            let status = wait_for_cutover(job, client, on_progress).await?;
            print_status(status, global)
        }
    }
}

/// Starts a cutover, or its dry run, that makes `to` the active side. Waits for the result if
/// `--wait` is set.
pub async fn switch_to(
    job: &str,
    to: Side,
    args: &SwitchArgs,
    client: &ClusterClient,
    global: &GlobalArgs,
    mut signals: Signals,
) -> Result<u8> {
    let request = |action: &str| CutOverRequest {
        job: job.to_owned(),
        action: action.to_owned(),
        to: to.to_string(),
        without_reverse: args.no_reverse,
    };
    if args.dry_run {
        return report_dry_run(request("look"), client, global).await;
    }
    if !args.yes {
        let question = format!("{} Continue? Type yes:", to.switch_warning());
        confirmation::ask_confirmation(&question).await?;
    }
    if let Err(failure) = client.cut_over(request("begin")).await {
        return Err(with_all_blockers(failure, request("look"), client).await);
    }
    if !args.wait {
        let next = format!("next: sterna cutover status -j {job}");
        output::print_note(global.quiet, &next);
        return Ok(0);
    }
    let quiet = global.quiet || global.output == OutputFormat::Json;
    let status = tokio::select! {
        status = wait_for_cutover(job, client, progress_printer(quiet)) => status?,
        stop = signals.wait_for_stop() => {
            output::print_note(global.quiet, &format!("the cutover continues in the background; see: sterna cutover status -j {job}"));
            return Ok(stop.exit_code());
        }
    };
    let failure = status
        .cutover
        .as_ref()
        .and_then(|cutover| cutover.failure.clone());
    if let Some(failure) = failure {
        return Err(with_all_blockers(failure, request("look"), client).await);
    }
    if status.authority.is_some_and(|side| side != to) {
        let what = format!(
            "applications were switched back to the {} in the meantime",
            to.other()
        );
        return Err(with_failback_remedy(
            Failure::new(Code::CutoverAborted, what),
            to,
        ));
    }
    print_status(status, global)
}

/// Extends a cutover refusal with all other blocking problems, which it finds with a dry run.
async fn with_all_blockers(
    first: Failure,
    dry_run: CutOverRequest,
    client: &ClusterClient,
) -> Failure {
    if first.code != Code::CutoverRefused {
        return first;
    }
    let status = request_dry_run(dry_run, client).await.ok();
    match status.and_then(|status| status.cutover) {
        Some(cutover) if has_blockers(&cutover) => {
            with_failback_remedy(cutover_refusal(&cutover.checks), cutover.to)
        }
        _ => first,
    }
}

async fn request_dry_run(dry_run: CutOverRequest, client: &ClusterClient) -> Result<JobStatus> {
    let job = dry_run.job.clone();
    client.cut_over(dry_run).await?;
    wait_for_cutover(&job, client, |_, _| {}).await
}

fn has_blockers(cutover: &CutoverStatus) -> bool {
    let mut checks = cutover.checks.iter();
    checks.any(|check| check.grade == CheckOutcome::Failed)
}

/// Returns a callback that prints each finished step, new warning, manual action and retry once.
fn progress_printer(quiet: bool) -> impl FnMut(&JobStatus, &CutoverStatus) {
    let (mut printed, mut warned, mut again, mut manual_step) = (0, Vec::new(), None, None);
    let mut explained = None;
    move |status: &JobStatus, cutover: &CutoverStatus| {
        if cutover.by_hand != manual_step {
            manual_step.clone_from(&cutover.by_hand);
            let line = { manual_step.iter() }.map(|what| format!("manual step {what}"));
            line.for_each(|line| output::print_note(quiet, &line));
        }
        let warnings = warning_lines(cutover);
        for line in warnings.iter().filter(|line| !warned.contains(*line)) {
            output::print_note(quiet, line);
        }
        warned = warnings;
        for (label, ms) in cutover.finished_steps().into_iter().skip(printed) {
            let line = format!("{label:34} {}", cdc_status::format_seconds(ms));
            output::print_note(quiet, &line);
        }
        printed = cutover.took.len();
        let wait = Some((cutover.step, status.waits_for.is_some()));
        if status.now_ms.since(cutover.step_since_ms) >= SLOW_STEP_MS
            && explained != wait
            && let Some(reason) = status.cutover_wait()
        {
            output::print_note(quiet, &format!("waiting for {reason}"));
            explained = wait;
        }
        if let Some(failure) = &cutover.tried_again {
            let kind = Some((cutover.step, failure.code, failure.fixes.len()));
            if again != kind {
                output::print_note(quiet, &retry_lines(failure).join("\n"));
                again = kind;
            }
        }
    }
}

/// Formats the error and remedies of a step that is being retried.
fn retry_lines(failure: &Failure) -> Vec<String> {
    let fixes = failure.fixes.iter().map(|fix| format!("            {fix}"));
    let why = format!("retrying    {failure}");
    [why].into_iter().chain(fixes).collect()
}

fn print_status(status: JobStatus, global: &GlobalArgs) -> Result<u8> {
    match global.output {
        OutputFormat::Json => output::print_json(&status)?,
        OutputFormat::Table => {
            output::print_line(&render_status(&status, status.group.as_deref()))?
        }
    }
    Ok(0)
}

/// Formats the checks that produced a warning but do not block the cutover.
fn warning_lines(cutover: &CutoverStatus) -> Vec<String> {
    let checks = cutover.checks.iter();
    let warnings = checks.filter(|check| check.grade == CheckOutcome::Warning);
    let line = |check: &Check| format!("warning: {}: {}; {}", check.name, check.found, check.means);
    warnings.map(line).collect()
}

/// Runs the cutover checks on both sides and prints the results. Returns exit status 13 if a check
/// blocks the cutover.
async fn report_dry_run(
    dry_run: CutOverRequest,
    client: &ClusterClient,
    global: &GlobalArgs,
) -> Result<u8> {
    let status = request_dry_run(dry_run, client).await?;
    let Some(cutover) = &status.cutover else {
        return Err(Failure::new(
            Code::Internal,
            "the cutover dry run returned no result",
        ));
    };
    if let Some(failure) = &cutover.failure {
        return Err(failure.clone());
    }
    match global.output {
        OutputFormat::Json => output::print_json(&status)?,
        OutputFormat::Table => output::print_line(&render_dry_run(&status, cutover))?,
    }
    Ok(if has_blockers(cutover) {
        Code::CutoverRefused.exit()
    } else {
        0
    })
}

fn render_dry_run(status: &JobStatus, cutover: &CutoverStatus) -> String {
    let mut lines = Vec::new();
    for check in &cutover.checks {
        let word = match check.grade {
            CheckOutcome::Passed => " ok ",
            CheckOutcome::Warning => "WARN",
            CheckOutcome::Failed => "FAIL",
        };
        let impact = match check.means.as_str() {
            "" => String::new(),
            impact => format!(": {impact}"),
        };
        let side = check.end.word();
        lines.push(format!(
            "{word}  {side:6}  {}  {}{impact}",
            check.name, check.found
        ));
        lines.extend(
            check
                .fixes
                .iter()
                .map(|fix| format!("                {fix}")),
        );
    }
    lines.push(match cutover.estimated_stop_ms {
        Some(ms) => format!(
            "estimated write downtime: {}",
            cdc_status::format_seconds(ms)
        ),
        None => "cannot estimate the write downtime: the lag or the response times are unknown"
            .to_owned(),
    });
    let command = cutover.to.switch_command();
    lines.push(if has_blockers(cutover) {
        format!(
            "the {} remains the active side: fix the checks marked FAIL before switching",
            cutover.authority
        )
    } else {
        format!("next: sterna {command} -j {} --wait", status.job)
    });
    lines.join("\n")
}

/// Polls until the cutover attempt has finished or has been rolled back.
async fn wait_for_cutover(
    job: &str,
    client: &ClusterClient,
    mut on_progress: impl FnMut(&JobStatus, &CutoverStatus),
) -> Result<JobStatus> {
    loop {
        let status = client
            .job_status(job)
            .await
            .map_err(|error| active_side_unknown(job, error))?;
        match &status.cutover {
            Some(cutover) => {
                on_progress(&status, cutover);
                if cutover.step.is_over() {
                    return Ok(status);
                }
            }
            None => return Ok(status),
        }
        sleep(poll_interval(&status, POLL_INTERVAL)).await;
    }
}

/// Converts an error about an unreachable or leaderless cluster into one stating that the active
/// side is unknown.
fn active_side_unknown(job: &str, failure: Failure) -> Failure {
    if !matches!(failure.code, Code::NoLeader | Code::NoCoordinator) {
        return failure;
    }
    let mut unknown = Failure::new(Code::AuthorityUnknown, failure.what);
    unknown
        .fixes
        .push(format!("sterna cutover status -j {job}"));
    unknown
}

/// Returns status lines for the active side, the latest cutover attempt and reverse replication.
pub fn status_lines(status: &JobStatus) -> Vec<String> {
    let side = status.describe_active_side();
    let mut lines = Vec::from_iter(side.map(|side| format!("active side {side}")));
    let Some(cutover) = &status.cutover else {
        return lines;
    };
    // A finished dry run has already printed its results, so show the last real attempt.
    let cutover = match &cutover.last {
        Some(last) if cutover.step.is_over() => &**last,
        _ => cutover,
    };
    let step = match cutover.step {
        CutoverStep::Done if cutover.dry_run => "dry run, nothing was changed",
        step => step.activity(),
    };
    let mut line = format!(
        "cutover     attempt {} to the {}: {step}",
        cutover.round, cutover.to
    );
    if let Some(ms) = cutover.stopped_ms {
        line.push_str(&format!(
            ", write downtime {}",
            cdc_status::format_seconds(ms)
        ));
    }
    lines.push(line);
    if let Some(what) = &cutover.by_hand {
        lines.push(format!("manual step {what}"));
    }
    if let Some(failure) = &cutover.tried_again {
        lines.extend(retry_lines(failure));
    }
    if let Some(failure) = &cutover.failure {
        lines.push(format!("aborted     {failure}"));
    }
    // The problems of stopped replication include a more detailed line.
    if cutover
        .reverse
        .iter()
        .all(|reverse| reverse.closed_since_ms.is_none())
    {
        lines.extend(
            status
                .describe_failback()
                .map(|failback| format!("failback    {failback}")),
        );
    }
    lines.extend(cdc_status::failback_problems(status));
    lines
}

fn render_status(status: &JobStatus, group: Option<&str>) -> String {
    let mut lines = status_lines(status);
    if lines.is_empty() {
        lines.push("active side source: no cutover has been requested".to_owned());
    }
    let job = group.unwrap_or(&status.job);
    lines.extend(
        status
            .cutover_wait()
            .map(|reason| format!("waiting for {reason}")),
    );
    lines.extend(crate::output::stall::stall_line(status));
    lines.extend(
        status
            .next_step_after_failure()
            .map(|step| format!("next: {step}")),
    );
    let is_settled =
        status.stalled.is_none() && status.cutover.iter().any(|cutover| cutover.step.is_over());
    if status.phase == control::state::Phase::CutOver && is_settled {
        let back = match status.authority {
            Some(Side::Target) => "reverse",
            _ => "cutover",
        };
        let reverse = { status.cutover.as_ref() }.and_then(|cutover| cutover.reverse.as_ref());
        let next = match reverse {
            Some(stream) if stream.closed_since_ms.is_none() => {
                format!("sterna {back} -j {job}   or   ")
            }
            Some(stream) if stream.failure.as_ref().is_some_and(Failure::names_a_value) => {
                String::new()
            }
            Some(_) => format!("fix the error, then sterna resume -j {job}   or   "),
            None => String::new(),
        };
        lines.push(format!("next: {next}sterna complete -j {job}"));
    }
    lines.join("\n")
}
