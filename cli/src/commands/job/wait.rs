//! `sterna wait`: waits until a job reaches a phase, can no longer reach it, or the timeout
//! expires.

use std::time::Duration;

use common::base::error_code::{Code, Failure};
use common::cutover::Side;
use control::state::Phase;
use control::status::{JobStatus, QueueStatus};
use tokio::time::{Instant, sleep_until};

use crate::cli::{GlobalArgs, OutputFormat, WaitArgs};
use crate::cluster_client::{ClusterClient, poll_interval};
use crate::output;
use crate::output::error::Result;
use crate::signals::Signals;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub async fn run(
    args: WaitArgs,
    client: &ClusterClient,
    global: &GlobalArgs,
    signals: Signals,
) -> Result<u8> {
    wait_for_phase(
        &args.job.job,
        args.phase,
        args.timeout,
        client,
        global,
        signals,
    )
    .await
}

/// Waits for a job to reach `phase`, prints its status and returns the exit status.
pub async fn wait_for_phase(
    job: &str,
    phase: Phase,
    timeout: Duration,
    client: &ClusterClient,
    global: &GlobalArgs,
    mut signals: Signals,
) -> Result<u8> {
    let waiting = poll_until_phase(job, phase, timeout, client, global.quiet);
    let status = tokio::select! {
        status = waiting => status?,
        stop = signals.wait_for_stop() => return Ok(stop.exit_code()),
    };
    let unverified = phase == Phase::Completed
        && status.verify.is_none()
        && status.exit_code == Code::NotVerified.exit();
    match global.output {
        OutputFormat::Json => output::print_json(&status)?,
        OutputFormat::Table if unverified => {
            let status = match status.members.iter().find(|member| member.exit_code != 0) {
                Some(member) => Box::pin(client.job_status(&member.job)).await?,
                None => status,
            };
            return Err(crate::output::migration_report::unverified_append(&status));
        }
        OutputFormat::Table => {
            let suffix = status.inventory.verdict_suffix();
            output::print_note(global.quiet, &format!("{job}: {}{suffix}", status.phase))
        }
    }
    Ok(if unverified { status.exit_code } else { 0 })
}

async fn poll_until_phase(
    job: &str,
    phase: Phase,
    timeout: Duration,
    client: &ClusterClient,
    quiet: bool,
) -> Result<JobStatus> {
    let deadline = Instant::now() + timeout;
    let mut last: Option<JobStatus> = None;
    let mut queued: Option<QueueStatus> = None;
    loop {
        match client.job_status(job).await {
            Ok(status) => {
                if let Some(end) = wait_result(&status, phase) {
                    return end.map(|()| status);
                }
                let place = |queued: &QueueStatus| (queued.position, queued.resource);
                if let Some(current) = &status.queued
                    && queued.as_ref().map(place) != Some(place(current))
                {
                    output::print_note(quiet, &format!("{job}: {current}"));
                }
                if phase == Phase::Cancelled
                    && let Some(blocker) = &status.waits_for
                    && last.as_ref().is_none_or(|last| last.waits_for.is_none())
                {
                    output::print_note(quiet, &format!("{job}: waiting for {blocker}"));
                }
                (queued, last) = (status.queued.clone(), Some(status));
            }
            // The cluster was reachable before, so it may be electing a leader or restarting.
            Err(failure) if last.is_some() && is_cluster_unavailable(&failure) => {}
            Err(failure) => return Err(failure),
        }
        if Instant::now() >= deadline {
            let at = last.map_or("unknown".to_owned(), |status| status.phase.to_string());
            let at = queued.map_or(format!("its phase is {at}"), |queued| {
                format!("it is {queued}")
            });
            let what = format!("job {job} has not reached phase {phase}; {at}");
            return Err(Failure::new(Code::TimedOut, what));
        }
        let delay = last
            .as_ref()
            .map_or(POLL_INTERVAL, |last| poll_interval(last, POLL_INTERVAL));
        sleep_until(deadline.min(Instant::now() + delay)).await;
    }
}

fn is_cluster_unavailable(failure: &Failure) -> bool {
    matches!(failure.code, Code::NoLeader | Code::NoCoordinator)
}

/// Checks whether a cutover to the target has finished. Returns `Some(None)` to keep waiting, and
/// `None` if the general phase rules apply, as for a failed job.
fn cutover_wait_result(status: &JobStatus) -> Option<Option<Result<()>>> {
    let led = status.authority == Some(Side::Target);
    match (status.phase, &status.cutover) {
        (Phase::CutOver, Some(cutover)) if led && cutover.step.is_over() => Some(Some(Ok(()))),
        (Phase::CutOver, _) => Some(None),
        (Phase::Completed, _) if led => Some(Some(Ok(()))),
        (Phase::Completed, _) => {
            let what = format!(
                "job {} completed without a cutover to the target",
                status.job
            );
            Some(Some(Err(Failure::new(Code::WrongState, what))))
        }
        _ => None,
    }
}

/// Returns the result of waiting for phase `awaited`, or `None` to keep waiting.
fn wait_result(status: &JobStatus, awaited: Phase) -> Option<Result<()>> {
    let phase = status.phase;
    if awaited == Phase::CutOver
        && phase >= awaited
        && let Some(end) = cutover_wait_result(status)
    {
        return end;
    }
    let failed = |phase| matches!(phase, Phase::Failed | Phase::Cancelled);
    if phase == awaited || (!failed(phase) && !failed(awaited) && phase > awaited) {
        return Some(Ok(()));
    }
    match (phase, &status.failure) {
        (Phase::Failed, Some(failure)) => Some(Err(failure.clone())),
        _ if phase.is_ended() => {
            let what = format!(
                "job {} ended as {phase} and will never reach phase {awaited}",
                status.job
            );
            Some(Err(Failure::new(Code::WrongState, what)))
        }
        _ => None,
    }
}
