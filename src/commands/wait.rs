//! `sterna wait`: waits until a job reaches a phase, can no longer reach it, or the timeout
//! expires.

use std::time::Duration;

use common::code::{Code, Failure};
use common::cutover::Side;
use common::state::Phase;
use common::status::JobStatus;
use tokio::time::{Instant, sleep_until};

use crate::cli::{Global, Output, WaitArgs};
use crate::client::Client;
use crate::error::Result;
use crate::output;
use crate::signals::Signals;

const POLL: Duration = Duration::from_millis(200);

pub async fn run(args: WaitArgs, client: &Client, global: &Global, signals: Signals) -> Result<u8> {
    until(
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
pub async fn until(
    job: &str,
    phase: Phase,
    timeout: Duration,
    client: &Client,
    global: &Global,
    mut signals: Signals,
) -> Result<u8> {
    let waiting = reach(job, phase, timeout, client);
    let status = tokio::select! {
        status = waiting => status?,
        stop = signals.stop() => return Ok(stop.exit()),
    };
    let unverified = phase == Phase::Completed
        && status.verify.is_none()
        && status.exit_code == Code::NotVerified.exit();
    match global.output {
        Output::Json => output::json(&status)?,
        Output::Table if unverified => return Err(crate::report::unverified_append(&status)),
        Output::Table => output::note(global.quiet, &format!("{job}: {}", status.phase)),
    }
    Ok(if unverified { status.exit_code } else { 0 })
}

async fn reach(job: &str, phase: Phase, timeout: Duration, client: &Client) -> Result<JobStatus> {
    let deadline = Instant::now() + timeout;
    let mut last: Option<JobStatus> = None;
    loop {
        match client.job(job).await {
            Ok(status) => {
                if let Some(end) = judge(&status, phase) {
                    return end.map(|()| status);
                }
                last = Some(status);
            }
            // The cluster was reachable before, so it may be electing a leader or restarting.
            Err(failure) if last.is_some() && lost(&failure) => {}
            Err(failure) => return Err(failure),
        }
        if Instant::now() >= deadline {
            let at = last.map_or("unknown".to_owned(), |status| status.phase.to_string());
            let what = format!("job {job} has not reached phase {phase}; its phase is {at}");
            return Err(Failure::new(Code::TimedOut, what));
        }
        sleep_until(deadline.min(Instant::now() + POLL)).await;
    }
}

fn lost(failure: &Failure) -> bool {
    matches!(failure.code, Code::NoLeader | Code::NoCoordinator)
}

/// Checks whether a cutover to the target has finished. Returns `Some(None)` to keep waiting, and
/// `None` if the general phase rules apply, as for a failed job.
fn judge_cutover(status: &JobStatus) -> Option<Option<Result<()>>> {
    let led = status.authority == Some(Side::Target);
    match (status.phase, &status.cutover) {
        (Phase::CutOver, Some(cutover)) if led && cutover.step.is_over() => Some(Some(Ok(()))),
        (Phase::CutOver, _) => Some(None),
        (Phase::Completed, _) if led => Some(Some(Ok(()))),
        (Phase::Completed, _) => {
            let what = format!("job {} completed without a cutover to the target", status.job);
            Some(Some(Err(Failure::new(Code::WrongState, what))))
        }
        _ => None,
    }
}

/// Returns the result of waiting for phase `wanted`, or `None` to keep waiting.
fn judge(status: &JobStatus, wanted: Phase) -> Option<Result<()>> {
    let phase = status.phase;
    if wanted == Phase::CutOver
        && phase >= wanted
        && let Some(end) = judge_cutover(status)
    {
        return end;
    }
    let failed = |phase| matches!(phase, Phase::Failed | Phase::Cancelled);
    if phase == wanted || (!failed(phase) && !failed(wanted) && phase > wanted) {
        return Some(Ok(()));
    }
    match (phase, &status.failure) {
        (Phase::Failed, Some(failure)) => Some(Err(failure.clone())),
        _ if phase.is_ended() => {
            let what = format!("job {} ended as {phase} and will never reach phase {wanted}", status.job);
            Some(Err(Failure::new(Code::WrongState, what)))
        }
        _ => None,
    }
}
