//! `sterna verify -j JOB`: submits a verification of a cluster job's tables and waits for the
//! result.

use std::time::Duration;

use common::base::error_code::{Code, Failure};
use common::base::id::JobUid;
use common::cutover::reverse_replication_plan;
use common::spec::job::{JobPurpose, JobSpec, JobSpecExtension};
use common::state::{Intent, Phase};
use common::status::JobStatus;
use tokio::time::{Instant, sleep};

use super::{report_result, to_verify_spec, validate_spec, verify_options};
use crate::cli::{GlobalArgs, VerifyArgs};
use crate::cluster_client::{ClusterClient, new_uid, poll_interval};
use crate::config::job_builder;
use crate::output::error::{self, Result};
use crate::output::progress::ProgressDisplay;
use crate::signals::{Signals, StopSignal};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Number of job names to try, in case other clients submit verifications concurrently.
const NAME_ATTEMPTS: usize = 8;
const NAME_MAX: usize = 64;

pub async fn run(args: &VerifyArgs, global: &GlobalArgs, mut signals: Signals) -> Result<u8> {
    let client = ClusterClient::for_cluster(global)?;
    let mut progress = ProgressDisplay::new(args.progress, global);
    let name = args.of.as_deref().unwrap_or_default();
    let mut submitted = None;
    let end = tokio::select! {
        end = submit_and_wait(&client, name, args, &mut progress, &mut submitted) => Ok(end?),
        stop = signals.wait_for_stop() => Err(stop),
    };
    progress.finish();
    match end {
        Ok((status, spec)) => {
            crate::embedded::require_completed(&status)?;
            let shared_tables = client.shared_tables(&status).await?;
            let (_, states) = Box::pin(client.extended_status(&status.job)).await?;
            report_result(
                &status,
                &states.inventory,
                &spec,
                &shared_tables,
                args,
                global,
            )
        }
        Err(stop) => Ok(report_detached(
            submitted.as_deref().unwrap_or(name),
            stop,
            global,
        )),
    }
}

/// Submits the verification job, or finds the one already running, and waits for it to end.
async fn submit_and_wait(
    client: &ClusterClient,
    name: &str,
    args: &VerifyArgs,
    progress: &mut ProgressDisplay,
    submitted: &mut Option<String>,
) -> Result<(JobStatus, JobSpec)> {
    let (job, spec) = (client.job_status(name).await?, client.spec(name).await?);
    let spec = match &spec.purpose {
        // The named job is itself a verification, so show its report again.
        JobPurpose::Verify(_) => spec,
        JobPurpose::Migrate | JobPurpose::Repair(_) | JobPurpose::Assess => {
            let is_cut_over = job.phase == Phase::CutOver;
            let (stream, spec) = if is_cut_over {
                Box::pin(reverse_replication_job(client, &job)).await?
            } else {
                (job.clone(), spec)
            };
            let derived = derive_verify_spec(&stream, spec, args, is_cut_over)?;
            submit_or_attach(
                client,
                &job.job,
                derived,
                &JobSpecExtension::default(),
                progress,
            )
            .await?
        }
    };
    *submitted = Some(spec.name.clone());
    let status = wait_for_end(client, &spec.name, args.timeout, progress).await?;
    Ok((status, spec))
}

/// Returns the status of the reverse replication job of a job that was cut over, and the options
/// for comparing the active side with the inactive side.
async fn reverse_replication_job(
    client: &ClusterClient,
    job: &JobStatus,
) -> Result<(JobStatus, JobSpec)> {
    let cutover = job.cutover.as_ref();
    let Some(stream) = cutover.and_then(|cutover| cutover.reverse.as_ref()) else {
        let what = format!(
            "job {} was cut over without reverse replication, so its source is no longer \
             updated and is expected to differ",
            job.job
        );
        return Err(Failure::new(Code::WrongState, what).fix("sterna verify SOURCE TARGET"));
    };
    let (status, spec) = (
        client.job_status(&stream.job).await?,
        client.spec(&stream.job).await?,
    );
    let spec = JobSpec {
        name: job.job.clone(),
        ..reverse_replication_plan::verification_spec(spec)
    };
    Ok((status, spec))
}

/// Builds the verification job for the tables of job `job`. Fails if that job is still copying or
/// its replication is paused.
fn derive_verify_spec(
    job: &JobStatus,
    mut spec: JobSpec,
    args: &VerifyArgs,
    is_cut_over: bool,
) -> Result<JobSpec> {
    let following = job.phase == Phase::Following;
    if !following && !job.phase.is_ended() {
        let what = format!(
            "job {} is in phase {}: its target is not ready to be verified",
            job.job, job.phase
        );
        let fix = format!("sterna wait -j {}", job.job);
        return Err(Failure::new(Code::WrongState, what).fix(fix));
    }
    if following && job.intent == Intent::Pause {
        let what = format!(
            "job {} is paused, so its target is not receiving the source's changes",
            job.job
        );
        let fix = format!("sterna resume -j {}", job.job);
        return Err(Failure::new(Code::WrongState, what).fix(fix));
    }
    let mut options = verify_options(args);
    options.rows_alone = is_cut_over;
    options.following = following.then(|| JobUid(job.uid.clone()));
    job_builder::apply_options(&args.job, &mut spec);
    let spec = to_verify_spec(spec, options);
    validate_spec(&spec)?;
    Ok(spec)
}

/// Submits the verification as `NAME-verify-N`, unless an identical one is already running.
pub(super) async fn submit_or_attach(
    client: &ClusterClient,
    parent: &str,
    mut spec: JobSpec,
    extension: &JobSpecExtension,
    progress: &ProgressDisplay,
) -> Result<JobSpec> {
    let jobs = client.jobs().await?.jobs;
    let names: Vec<&str> = jobs.iter().map(|job| job.job.as_str()).collect();
    let last = last_number(parent, &names);
    let running = |name: &str| jobs.iter().any(|j| j.job == name && !j.phase.is_ended());
    let latest = verify_job_name(parent, last);
    if last > 0 && extension.is_default() && running(&latest) {
        let existing = client.spec(&latest).await?;
        spec.name = latest;
        if existing == spec {
            progress.print_message(&format!(
                "verification job {} is already running",
                spec.name
            ));
            return Ok(spec);
        }
    }
    let uid = new_uid();
    for number in (last + 1..).take(NAME_ATTEMPTS) {
        spec.name = verify_job_name(parent, number);
        match client.submit_with(&spec, extension, &uid).await {
            Err(failure) if failure.code == Code::JobExists => {}
            Err(failure) => return Err(failure),
            Ok(()) => {
                progress.print_message(&format!("submitted {}", spec.name));
                return Ok(spec);
            }
        }
    }
    let what = format!(
        "job name {} and the preceding numbered names are already in use",
        spec.name
    );
    Err(Failure::new(Code::JobExists, what))
}

/// Returns a name such as `shop-verify-3`, shortening the job name to fit the length limit.
fn verify_job_name(parent: &str, number: u64) -> String {
    let tail = format!("-verify-{number}");
    // Names are ASCII.
    let head: String = parent.chars().take(NAME_MAX - tail.len()).collect();
    format!("{head}{tail}")
}

/// Returns the highest N among the names of the form `NAME-verify-N` for job `parent`, or 0 if there is
/// none.
fn last_number(parent: &str, names: &[&str]) -> u64 {
    let number = |name: &&str| {
        let number = name.rsplit_once("-verify-")?.1.parse::<u64>().ok()?;
        (verify_job_name(parent, number) == **name).then_some(number)
    };
    names.iter().filter_map(number).max().unwrap_or(0)
}

pub(super) async fn wait_for_end(
    client: &ClusterClient,
    name: &str,
    timeout: Duration,
    progress: &mut ProgressDisplay,
) -> Result<JobStatus> {
    let deadline = Instant::now() + timeout;
    let lost = |failure: &Failure| matches!(failure.code, Code::NoLeader | Code::NoCoordinator);
    let mut delay = POLL_INTERVAL;
    loop {
        match client.job_status(name).await {
            Ok(status) => {
                delay = poll_interval(&status, POLL_INTERVAL);
                progress.update(&status);
                if status.phase.is_ended() {
                    return Ok(status);
                }
            }
            // The cluster was reachable before, so it may be electing a leader or restarting.
            Err(failure) if lost(&failure) => {}
            Err(failure) => return Err(failure),
        }
        if Instant::now() >= deadline {
            let what = format!("timed out waiting for job {name}");
            let fix = format!("the job is still running; to keep waiting: sterna verify -j {name}");
            return Err(Failure::new(Code::TimedOut, what).fix(fix));
        }
        sleep(delay).await;
    }
}

/// Reports, after a signal, that the job continues on the cluster and how to wait for it or cancel
/// it. Returns the exit status.
pub(super) fn report_detached(name: &str, stop: StopSignal, global: &GlobalArgs) -> u8 {
    let failure = Failure::new(
        Code::Interrupted,
        format!("job {name} continues to run on the cluster"),
    )
    .fix(format!("to wait for the result: sterna verify -j {name}"))
    .fix(format!("to cancel the job: sterna cancel -j {name}"));
    let color = crate::logging::use_color(global);
    error::report_failure(&failure, stop.exit_code(), global.output, color);
    stop.exit_code()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_names_are_numbered_within_the_length_limit() {
        let names = [
            "shop",
            "shop-verify-2",
            "shop-verify-10",
            "shopping-verify-99",
            "shop-verify-x",
        ];
        assert_eq!(last_number("shop", &names), 10);
        assert_eq!(last_number("other", &names), 0);
        let long = "x".repeat(64);
        let name = verify_job_name(&long, 12);
        assert_eq!(name.len(), NAME_MAX);
        assert_eq!(last_number(&long, &[&name]), 12);
    }
}
