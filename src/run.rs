//! Runs one job on a cluster embedded in this process, for `sterna clone`, `sterna verify` and
//! `sterna repair`.
//!
//! A signal stops the job cleanly. Running the same command again resumes the job, which it finds
//! in the same state directory. Each command prints its own final report.

mod begin;
pub mod consent;

use std::path::Path;
use std::time::Duration;

use common::change::FollowMode;
use common::code::{Code, Failure};
use common::job::JobSpec;
use common::state::Phase;
use common::status::{JobStatus, NO_WORKER};
use tokio::time::{Instant, sleep, timeout};
use worker::secret::Secrets;

use crate::cli::{Global, ProgressMode};
use crate::client::Client;
use crate::embedded::Embedded;
use crate::error::{self, Result};
use crate::progress::Progress;
use crate::signals::{Signals, Stop};
use crate::state_dir::StateDir;
use crate::{endpoint, following, hint, output};

/// Initial interval between status polls. Polling slows down if computing the status is slow.
const WATCH_POLL: Duration = Duration::from_millis(40);
/// Interval between status polls once the job has run for a while. Faster updates would not be
/// readable.
const WATCH_LIVE: Duration = Duration::from_millis(250);
/// After a copy has run for this long, the user is shown how to throttle or pause it.
const LONG: Duration = Duration::from_secs(8);
/// Maximum wait at shutdown for a cutover to roll back or, after its commit point, to finish.
const CUTOVER_DEADLINE: Duration = Duration::from_secs(30);
/// Maximum wait at shutdown for workers to roll back running work and disconnect.
const STOP_DEADLINE: Duration = Duration::from_secs(20);

/// A job and the options for running it in this process.
pub struct Ask<'a> {
    pub spec: &'a JobSpec,
    pub secrets: Secrets,
    pub workers: u32,
    pub slots: u32,
    /// The state directory. `None` selects the default for this source and target under
    /// `$XDG_STATE_HOME/sterna`.
    pub state_dir: Option<&'a Path>,
    pub progress: ProgressMode,
    /// Finish the CDC job (`--complete`).
    pub complete: bool,
    /// Skip confirmation prompts before target tables are dropped or truncated (`--yes`).
    pub yes: bool,
    /// Patterns of the tables that the resumed CDC job must copy again (`--reload`).
    pub reload: &'a [String],
}

/// The result of running a job in this process.
pub enum End {
    /// A signal stopped the run. The text describes the resources that the job still holds on the
    /// source.
    Stopped(Stop, Option<String>),
    /// The job completed, failed or was cancelled.
    Done(Box<Ended>),
}

/// A job that has ended but whose result has not been reported to the user yet.
pub struct Ended {
    pub status: JobStatus,
    dir: StateDir,
}

impl Ended {
    /// Records that the result was reported, so that running the same command again starts a new
    /// job.
    pub fn told(mut self) {
        if let Err(failure) = self.dir.reported() {
            tracing::warn!(%failure, "could not update the state directory; the next run will report this job again");
        }
    }
}

/// Runs the job until it ends or a signal arrives.
pub async fn run(ask: Ask<'_>, global: &Global, mut signals: Signals) -> Result<End> {
    let mut dir = StateDir::open(ask.state_dir, ask.spec)?;
    let mut progress = Progress::new(ask.progress, global);
    let embedded =
        Embedded::start(&dir.data(), ask.workers, ask.slots, ask.secrets.clone()).await?;
    // Make suggested commands usable from another terminal while the job runs.
    hint::reach(Some(embedded.addresses().join(",")));
    let driving = async {
        let earlier = dir.submitted().map(|submitted| submitted.uid.clone());
        let end = drive(&embedded, &mut dir, &ask, &mut progress, &mut signals).await?;
        let Some(lost) = end.lost_backup(ask.spec, earlier.as_deref()) else {
            return Ok(end);
        };
        progress.finish();
        progress = Progress::new(ask.progress, global);
        progress.say(&format!(
            "the previous run's backup cannot be finished: {}",
            lost.what
        ));
        drive(&embedded, &mut dir, &ask, &mut progress, &mut signals).await
    };
    let end = tokio::select! {
        end = Box::pin(driving) => end,
        failure = embedded.failed() => Err(failure),
    };
    hint::reach(None);
    progress.finish();
    if let Ok(Watched::Stopped(..)) = &end {
        output::note(global.quiet, "stopping: rolling back uncommitted work …");
    }
    // The next run resolves any transactions that remain open, so there is no need to wait longer.
    if timeout(STOP_DEADLINE, embedded.stop()).await.is_err() {
        tracing::warn!("timed out waiting for the workers to stop");
    }
    Ok(match end? {
        Watched::Stopped(stop, kept) => End::Stopped(stop, kept),
        Watched::Done(status) => End::Done(Box::new(Ended {
            status: *status,
            dir,
        })),
    })
}

/// Returns an error unless the job completed successfully.
pub fn completed(status: &JobStatus) -> Result<()> {
    match (status.phase, &status.failure) {
        (Phase::Completed, _) => Ok(()),
        (_, Some(failure)) => Err(failure.clone()),
        (phase, None) => {
            let what = format!("the job is {phase}");
            Err(Failure::new(Code::WrongState, what))
        }
    }
}

/// The reason why monitoring of a job stopped: a signal, or the end of the job.
enum Watched {
    Stopped(Stop, Option<String>),
    Done(Box<JobStatus>),
}

impl Watched {
    /// Returns the error if a full backup resumed from the job `earlier` can no longer be finished.
    /// The caller then starts a new backup instead.
    fn lost_backup(&self, spec: &JobSpec, earlier: Option<&str>) -> Option<&Failure> {
        let Watched::Done(status) = self else {
            return None;
        };
        let has_failed = status.phase == Phase::Failed && earlier == Some(&status.uid);
        let failure = status.failure.as_ref();
        failure
            .filter(|failure| has_failed && spec.since().is_none() && spec.is_lost_backup(failure))
    }
}

/// Starts or resumes the job, and shows its progress until it ends or a signal arrives.
async fn drive(
    embedded: &Embedded,
    dir: &mut StateDir,
    ask: &Ask<'_>,
    progress: &mut Progress,
    signals: &mut Signals,
) -> Result<Watched> {
    let spec = ask.spec;
    let client = Client::new(&embedded.addresses())?;
    let mut stop = signals.clone();
    tokio::select! {
        begun = begin::begin(&client, dir, ask, progress) => begun?,
        stop = stop.stop() => return Ok(Watched::Stopped(stop, None)),
    }
    if ask.complete {
        if !ask.yes {
            consent::to_complete(&client.job(&spec.name).await?).await?;
        }
        // The job may have ended in the meantime. In that case its result is reported instead.
        match client.set_intent(&spec.name, "complete").await {
            Err(failure) if failure.code != Code::WrongState => return Err(failure),
            _ => progress.say("completing: applying the changes logged on the source so far"),
        }
    } else if spec.follow == FollowMode::Live {
        let follow = client.job(&spec.name).await?.follow;
        if follow.is_some_and(|follow| follow.completing) {
            progress.say("completing, as requested by a previous run");
        }
        let verbs = "status|set|pause|resume|cutover|complete";
        progress.say(&elsewhere(embedded, verbs, spec));
    }
    let told = elsewhere(embedded, "status|set|pause|resume", spec);
    let told = (spec.follow != FollowMode::Live).then_some(told);
    let stop = tokio::select! {
        status = watch((embedded, &client), spec, told, progress) => {
            return Ok(Watched::Done(Box::new(status?)));
        }
        stop = signals.stop() => stop,
    };
    end_cutover(&client, &spec.name).await;
    // Pause the job, so that the workers receive no new work while they stop.
    let pausing = async {
        if let Err(failure) = client.set_intent(&spec.name, "pause").await {
            tracing::info!(%failure, "could not pause the job");
        }
        let status = client.job(&spec.name).await.ok()?;
        following::kept(&status, spec)
    };
    let kept = timeout(Duration::from_secs(3), pausing).await;
    Ok(Watched::Stopped(stop, kept.ok().flatten()))
}

/// Aborts a running cutover or, after its commit point, waits for it to finish, so that exiting
/// does not leave writes blocked.
async fn end_cutover(client: &Client, name: &str) {
    let is_active = |status: &JobStatus| {
        let cutover = status.cutover.as_ref();
        cutover.is_some_and(|cutover| !cutover.step.is_over())
    };
    let ending = async {
        if !is_active(&client.job(name).await?) {
            return Ok(());
        }
        if let Err(failure) = client.cut_over(name, "abort", "").await {
            tracing::info!(%failure, "could not abort the cutover; waiting for it to finish");
        }
        while is_active(&client.job(name).await?) {
            sleep(WATCH_POLL).await;
        }
        Ok::<(), Failure>(())
    };
    if timeout(CUTOVER_DEADLINE, ending).await.is_err() {
        tracing::warn!("the cutover has not finished: run the same command again to continue it");
    }
}

/// Cancels the job for this source and target, regardless of its options, and releases its
/// resources on the source. Returns false if there is no such job.
pub async fn give_up(ask: Ask<'_>, global: &Global, mut signals: Signals) -> Result<bool> {
    let dir = StateDir::open(ask.state_dir, ask.spec)?;
    let embedded = Embedded::start(&dir.data(), ask.workers, ask.slots, ask.secrets).await?;
    let ending = async {
        let client = Client::new(&embedded.addresses())?;
        let name = dir.submitted().map_or(&ask.spec.name, |s| &s.spec.name);
        match client.find_job(name).await? {
            Some(job) if !matches!(job.phase, Phase::Completed | Phase::Cancelled) => {
                output::note(global.quiet, "cancelling the job …");
                begin::cancel(&client, name).await.map(|()| true)
            }
            _ => Ok(false),
        }
    };
    let ended = tokio::select! {
        ended = ending => ended,
        failure = embedded.failed() => Err(failure),
        stop = signals.stop() => Err(interrupted(stop)),
    };
    let _ = timeout(STOP_DEADLINE, embedded.stop()).await;
    ended
}

fn interrupted(_: Stop) -> Failure {
    let what = "the job is not fully cancelled yet: run the same command again to finish cancelling it";
    Failure::new(Code::Interrupted, what)
}

/// Returns the line that shows how to control this job from another terminal. Scripts parse the
/// `sterna -C` command in it.
fn elsewhere(embedded: &Embedded, verbs: &str, spec: &JobSpec) -> String {
    let address = embedded.addresses().join(",");
    format!(
        "meanwhile, elsewhere: sterna -C {address} {verbs} -j {}",
        spec.name
    )
}

/// Polls the job and shows its progress until it ends. Prints the given hint once if the copy takes
/// long.
async fn watch(
    (embedded, client): (&Embedded, &Client),
    spec: &JobSpec,
    mut told: Option<String>,
    progress: &mut Progress,
) -> Result<JobStatus> {
    let (began, mut in_sync) = (Instant::now(), false);
    loop {
        let asked = Instant::now();
        let mut status = client.job(&spec.name).await?;
        // The embedded workers are about to join, so do not tell the user to start one.
        status.limited_by.take_if(|why| why == NO_WORKER);
        progress.update(&status);
        let long = status.phase == Phase::Copying && began.elapsed() >= LONG;
        if let Some(told) = told.take_if(|_| long) {
            progress.say(&told);
        }
        let there = status.follow.as_ref().filter(|follow| follow.in_sync);
        let live = there.filter(|_| status.phase == Phase::Following);
        if let (Some(follow), false) = (live, in_sync) {
            in_sync = true;
            progress.say(&following::in_sync(follow));
        }
        let often = (began.elapsed() / 10).clamp(WATCH_POLL, WATCH_LIVE);
        let pause = often.max(asked.elapsed() * 5);
        if status.phase.is_ended() {
            return Ok(status);
        }
        tokio::select! {
            () = sleep(pause) => {}
            () = embedded.ended(&spec.name) => {}
        }
    }
}

/// Reports that a signal stopped the job, what is kept on the target and the source, and how to
/// resume. Returns the exit status.
pub fn stopped(stop: Stop, kept: &str, held: Option<String>, global: &Global) -> u8 {
    let typed = endpoint::command_line();
    let had_password = std::env::args().any(|word| endpoint::redact(&word) != word);
    let mut failure = Failure::new(Code::Interrupted, kept).fix(format!("to resume: {typed}"));
    if had_password {
        let hint = "add the passwords to the URLs again, or set STERNA_SOURCE_PASSWORD and \
             STERNA_TARGET_PASSWORD";
        failure = failure.fix(hint);
    }
    failure.fixes.extend(held);
    let color = crate::telemetry::color(global);
    error::report(&failure, stop.exit(), global.output, color);
    stop.exit()
}
