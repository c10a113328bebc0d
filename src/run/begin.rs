//! Decides what to do with the job that a previous run left in the state directory: resume it,
//! change its options, or cancel it and start a new job.

use std::time::Duration;

use common::code::{Code, Failure};
use common::job::{JobSpec, TargetMode, changes};
use common::state::{Intent, Phase};
use common::status::JobStatus;
use tokio::time::{Instant, sleep};

use super::{Ask, STOP_DEADLINE, consent};
use crate::client::{Client, new_uid};
use crate::error::Result;
use crate::progress::Progress;
use crate::state_dir::{StateDir, Submitted};

const POLL: Duration = Duration::from_millis(150);
/// Maximum wait for cancelling the previous job, which includes resolving its transactions on the
/// target.
const CANCEL_DEADLINE: Duration = Duration::from_secs(120);

#[derive(Debug, PartialEq)]
enum Next {
    Submit,
    Continue,
    Resume,
    /// Resume the previous job with changed options, if they can still be changed.
    Amend,
    /// Cancel the previous job, then submit a new one.
    Replace,
    Refuse(Failure),
}

/// Returns the options with which to resume a job. If `--target-mode` is omitted, the original
/// value is kept.
fn wanted(known: &JobSpec, spec: &JobSpec) -> JobSpec {
    let mut wanted = spec.clone();
    if spec.target_mode == TargetMode::default() {
        wanted.target_mode = known.target_mode;
    }
    wanted
}

/// Chooses how to start, given the status of the previous job and the options (`known`) with which
/// it was submitted from this state directory.
fn decide(before: Option<&JobStatus>, known: Option<&JobSpec>, spec: &JobSpec) -> Next {
    let Some(before) = before else {
        return Next::Submit;
    };
    if matches!(before.phase, Phase::Completed | Phase::Cancelled) {
        return Next::Submit;
    }
    let same = known.is_some_and(|known| changes(known, &wanted(known, spec)).is_empty());
    // A job gets its plan when it enters Creating, so a job without tables has not changed the
    // target.
    let untouched = before.tables.is_empty();
    let failure = { before.failure.as_ref() }.filter(|_| before.phase == Phase::Failed);
    let spoiled = failure.is_some_and(|failure| spec.is_spoiled_by(failure));
    // No committed work is lost by starting over, and the user may have changed the source to fix
    // the error.
    let unfilled = before.partitions.committed == 0
        && failure.is_some_and(|failure| {
            matches!(failure.code, Code::TargetRejected | Code::ArchiveDamaged)
        });
    // A verification or repair can always be restarted safely.
    let compares = !spec.purpose.is_migration();
    let other_mode = known.is_none_or(|known| known.target_mode != spec.target_mode);
    match (before.phase, before.intent) {
        // A job that is being cancelled cannot be resumed.
        (_, Intent::Cancel) => Next::Replace,
        // Restart an incremental backup: the new job captures the same changes and is planned from
        // the current tables.
        _ if known.is_some_and(|known| {
            let is_over = before.phase == Phase::Failed || known.chain != spec.chain;
            known.since().is_some() && is_over
        }) =>
        {
            Next::Replace
        }
        _ if failure.is_some_and(|failure| spec.is_lost_backup(failure)) => Next::Replace,
        _ if !same && (untouched || compares) => Next::Replace,
        _ if spoiled && (spec.is_destructive() || compares) => Next::Replace,
        _ if unfilled && spec.is_destructive() => Next::Replace,
        (Phase::Failed, _) | (_, Intent::Pause) if same => Next::Resume,
        _ if same => Next::Continue,
        // Newly specifying a destructive target mode is a request to start over.
        _ if spec.is_destructive() && other_mode => Next::Replace,
        _ if known.is_none() => Next::Refuse(unknown_options(before)),
        _ => Next::Amend,
    }
}

fn unknown_options(before: &JobStatus) -> Failure {
    let what = format!(
        "the migration {} -> {} is partly done (phase {}), but its job was not started from \
         this state directory",
        before.source, before.target, before.phase
    );
    Failure::new(Code::WrongState, what).fix("to start over, add --target-mode recreate, which drops the job's tables on the target")
}

pub async fn begin(
    client: &Client,
    dir: &mut StateDir,
    ask: &Ask<'_>,
    progress: &Progress,
) -> Result<()> {
    let spec = ask.spec;
    // Writing is safe now, because the embedded coordinator holds the directory's lock.
    dir.remember(None)?;
    // The previous job for this source and target may have had a different name, from a job file.
    let earlier = dir.submitted().map_or(&spec.name, |s| &s.spec.name);
    let before = client.find_job(earlier).await?;
    let submitted = dir.submitted().cloned();
    let submitted = submitted.filter(|s| before.as_ref().is_some_and(|job| job.uid == s.uid));
    // The previous run was killed after the job completed but before it printed the report, so only
    // report.
    let untold = { submitted.as_ref() }.is_some_and(|s| !s.reported && s.spec == *spec);
    if untold && { before.as_ref() }.is_some_and(|job| job.phase == Phase::Completed) {
        return Ok(());
    }
    let known = submitted.as_ref().map(|submitted| &submitted.spec);
    let mut next = decide(before.as_ref(), known, spec);
    tracing::info!(?next, state_dir = %dir.path().display(), "starting the job");
    if let (Next::Amend, Some(submitted)) = (&next, &submitted) {
        next = amend(client, dir, submitted, spec).await?;
    }
    match &next {
        Next::Refuse(failure) => return Err(failure.clone()),
        Next::Continue => {
            progress.say("resuming the job from the previous run");
            return reload(client, ask).await;
        }
        Next::Resume | Next::Amend => {
            progress.say("resuming the job from the previous run");
            let has_failed = { before.as_ref() }.is_some_and(|job| job.phase == Phase::Failed);
            if ask.reload.is_empty() || !has_failed {
                resume(client, &spec.name).await?;
            }
            return reload(client, ask).await;
        }
        Next::Replace | Next::Submit if !ask.reload.is_empty() => {
            let what = "--reload requires a job that can be resumed, but there is none for this \
                 source and target";
            return Err(Failure::new(Code::Usage, what));
        }
        Next::Replace | Next::Submit if spec.is_destructive() && !ask.yes => {
            consent::ask(spec, &ask.secrets).await?;
        }
        Next::Replace | Next::Submit => {}
    }
    if next == Next::Replace {
        progress.say("cancelling the previous run's job and starting a new one");
        cancel(client, before.as_ref().map_or(&spec.name, |job| &job.job)).await?;
    }
    let uid = new_uid();
    let submitted = Submitted {
        uid: uid.clone(),
        spec: spec.clone(),
        reported: false,
    };
    dir.remember(Some(submitted))?;
    client.submit(spec, &uid).await.map(|_| ())
}

/// Applies changed options to the previous job. If they can no longer be changed, chooses to start
/// over when the target mode is destructive, and to refuse otherwise.
async fn amend(
    client: &Client,
    dir: &mut StateDir,
    submitted: &Submitted,
    spec: &JobSpec,
) -> Result<Next> {
    let wanted = wanted(&submitted.spec, spec);
    let name = &submitted.spec.name;
    let amending = async || client.amend(name, &wanted).await;
    match once_stopped(amending).await {
        Ok(_) => {
            dir.remember(Some(Submitted {
                spec: wanted,
                ..submitted.clone()
            }))?;
            Ok(Next::Amend)
        }
        Err(failure) if failure.code == Code::OptionFixed && spec.is_destructive() => {
            Ok(Next::Replace)
        }
        Err(failure) if failure.code == Code::OptionFixed => Ok(Next::Refuse(
            failure
                .fix("to resume, specify these options with the same values as in the first run")
                .fix("to start over, add --target-mode recreate, which drops the job's tables \
                     on the target"),
        )),
        Err(failure) => Err(failure),
    }
}

/// Requests a reload of the `--reload` tables, if any. This also resumes a job that failed because
/// of them.
async fn reload(client: &Client, ask: &Ask<'_>) -> Result<()> {
    if ask.reload.is_empty() {
        return Ok(());
    }
    let reloading = async || client.reload(&ask.spec.name, ask.reload).await;
    once_stopped(reloading).await.map(drop)
}

async fn resume(client: &Client, name: &str) -> Result<()> {
    let going_on = async || client.set_intent(name, "run").await;
    once_stopped(going_on).await.map(drop)
}

/// Retries a request while the job rejects it because it is still stopping.
async fn once_stopped<T>(ask: impl AsyncFn() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + STOP_DEADLINE;
    loop {
        match ask().await {
            Err(failure) if failure.code == Code::WrongState && Instant::now() < deadline => {
                sleep(POLL).await;
            }
            result => return result,
        }
    }
}

pub async fn cancel(client: &Client, name: &str) -> Result<()> {
    client.set_intent(name, "cancel").await?;
    let deadline = Instant::now() + CANCEL_DEADLINE;
    while Instant::now() < deadline {
        let status = client.job(name).await?;
        if matches!(status.phase, Phase::Cancelled | Phase::Completed) {
            return Ok(());
        }
        sleep(POLL).await;
    }
    let what = "timed out cancelling the previous run's job: its transactions on the target are not \
         resolved yet";
    Err(Failure::new(Code::TimedOut, what))
}

#[cfg(test)]
mod tests;
