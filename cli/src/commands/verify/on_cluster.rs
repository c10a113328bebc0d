//! `sterna verify -j JOB`: submits a verification of a cluster job's tables and waits for the
//! result.

use std::time::Duration;

use common::base::error_code::{Code, Failure};
use common::cutover::reverse_replication_plan;
use common::spec::job::{JobPurpose, JobSpec};
use control::status::JobStatus;
use control::status::verification_job::{
    derive_verify_spec, last_number, reverse_job_name, verify_job_name,
};
use tokio::time::{Instant, sleep};

use super::{Comparison, Reporter, reference_copies, validate_spec, verify_options};
use crate::cli::{GlobalArgs, VerifyArgs};
use crate::cluster_client::{ClusterClient, new_uid, poll_interval};
use crate::commands::job::group::for_each_member;
use crate::config::job_builder;
use crate::output::error::{self, Result};
use crate::output::progress::ProgressDisplay;
use crate::signals::{Signals, StopSignal};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Number of job names to try, in case other clients submit verifications concurrently.
const NAME_ATTEMPTS: usize = 8;

/// Verifies the job `name`, or each member of the group `name`.
pub(super) async fn run(name: &str, reporter: &mut Reporter<'_>, signals: Signals) -> Result<u8> {
    let global = reporter.global;
    let client = ClusterClient::for_cluster(global)?;
    let mut members = client.member_names(name).await?;
    if members.is_empty() {
        return Box::pin(verify_job(&client, name, None, reporter, signals)).await;
    }
    let references = Box::pin(reference_copies::derive_specs(
        &client,
        &members,
        reporter.args,
    ))
    .await?;
    members.extend(references.iter().map(|spec| spec.name.clone()));
    for_each_member(name, &members, global, async |at: usize| {
        reporter.member = Some(members[at].clone());
        let spec = references.iter().find(|spec| spec.name == members[at]);
        Box::pin(verify_job(
            &client,
            &members[at],
            spec,
            reporter,
            signals.clone(),
        ))
        .await
    })
    .await
}

/// Runs the verification `spec`, or else that of the job `name`.
async fn verify_job(
    client: &ClusterClient,
    name: &str,
    spec: Option<&JobSpec>,
    reporter: &mut Reporter<'_>,
    mut signals: Signals,
) -> Result<u8> {
    let (args, global) = (reporter.args, reporter.global);
    let mut progress = ProgressDisplay::new(args.progress, global);
    let mut submitted = None;
    let verifying = async {
        let spec = match spec {
            Some(spec) => Box::pin(submit_or_attach(client, name, spec.clone(), &progress)).await?,
            None => Box::pin(submit_derived(client, name, args, &progress)).await?,
        };
        submitted = Some(spec.name.clone());
        let status = wait_for_end(client, &spec.name, args.timeout, &mut progress).await?;
        Ok::<_, Failure>((status, spec))
    };
    let end = tokio::select! {
        end = Box::pin(verifying) => Ok(end?),
        stop = signals.wait_for_stop() => Err(stop),
    };
    progress.finish();
    match end {
        Ok((status, spec)) => {
            crate::embedded::require_completed(&status)?;
            let shared_tables = client.shared_tables(&status).await?;
            reporter.report(Comparison {
                status: &status,
                spec: &spec,
                shared_tables,
            })
        }
        Err(stop) => Ok(report_detached(
            submitted.as_deref().unwrap_or(name),
            stop,
            global,
        )),
    }
}

/// Submits the verification job, or finds the one already running.
async fn submit_derived(
    client: &ClusterClient,
    name: &str,
    args: &VerifyArgs,
    progress: &ProgressDisplay,
) -> Result<JobSpec> {
    let (job, spec) = (client.job_status(name).await?, client.spec(name).await?);
    let spec = match &spec.purpose {
        // The named job is itself a verification, so show its report again.
        JobPurpose::Verify(_) => spec,
        _ => {
            let (stream, mut spec) = match reverse_job_name(&job)? {
                Some(name) => (
                    Box::pin(client.job_status(name)).await?,
                    reverse_replication_plan::verification_spec(Box::pin(client.spec(name)).await?),
                ),
                None => (job.clone(), spec),
            };
            job_builder::apply_options(&args.job, &mut spec);
            let derived = derive_verify_spec(&job, &stream, spec, verify_options(args))?;
            validate_spec(&derived)?;
            submit_or_attach(client, &job.job, derived, progress).await?
        }
    };
    Ok(spec)
}

/// Submits the verification as `NAME-verify-N`, unless an identical one is already running.
pub(super) async fn submit_or_attach(
    client: &ClusterClient,
    parent: &str,
    mut spec: JobSpec,
    progress: &ProgressDisplay,
) -> Result<JobSpec> {
    let jobs = client.jobs().await?.jobs;
    let names: Vec<&str> = jobs.iter().map(|job| job.job.as_str()).collect();
    let last = last_number(parent, &names);
    let running = |name: &str| jobs.iter().any(|j| j.job == name && !j.phase.is_ended());
    let latest = verify_job_name(parent, last);
    if last > 0 && spec.preview().is_none() && running(&latest) {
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
        match client.submit(&spec, &uid).await {
            Err(failure) if failure.code == Code::JobExists => {}
            Err(failure) => return Err(failure),
            Ok(_) => {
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
