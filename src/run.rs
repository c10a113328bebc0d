//! One job in one process, from its submission to its end: what `clone`, `verify` and `repair`
//! share. The same command again goes on, because it opens the same state directory and finds the
//! job there; a signal stops it cleanly. What its end is told as is the commands' own.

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

/// Between two looks at how far the job is, at first; a status that takes its time is asked for less often.
const WATCH_POLL: Duration = Duration::from_millis(40);
/// The same of a job that goes on: who looks on is told no more often than he reads.
const WATCH_LIVE: Duration = Duration::from_millis(250);
/// A copy that takes this long may have to be slowed down.
const LONG: Duration = Duration::from_secs(8);
/// To undo a cutover, or to end one past its commit point.
const CUTOVER_DEADLINE: Duration = Duration::from_secs(30);
/// To roll back what is in flight and say good-bye.
const STOP_DEADLINE: Duration = Duration::from_secs(20);

/// A job and how this process runs it.
pub struct Ask<'a> {
    pub spec: &'a JobSpec,
    pub secrets: Secrets,
    pub workers: u32,
    pub slots: u32,
    /// None = the directory of these two databases, below `$XDG_STATE_HOME/sterna`.
    pub state_dir: Option<&'a Path>,
    pub progress: ProgressMode,
    /// End a job that follows.
    pub complete: bool,
    /// Don't ask before tables of the target go.
    pub yes: bool,
    /// Tables of a job that follows to copy again.
    pub reload: &'a [String],
}

/// How the run ended.
pub enum End {
    /// By a signal; see [`stopped`]. With what the source keeps for the job until it goes on.
    Stopped(Stop, Option<String>),
    /// The job is Completed, Failed or Cancelled; see [`completed`].
    Done(Box<Ended>),
}

/// A job that has ended and was not told of yet.
pub struct Ended {
    pub status: JobStatus,
    dir: StateDir,
}

impl Ended {
    /// Its end was told: the same command again is a new job.
    pub fn told(mut self) {
        if let Err(failure) = self.dir.reported() {
            tracing::warn!(%failure, "could not update the state directory; the next run will report this job again");
        }
    }
}

/// Runs the job until it has ended or a signal says stop.
pub async fn run(ask: Ask<'_>, global: &Global, mut signals: Signals) -> Result<End> {
    let mut dir = StateDir::open(ask.state_dir, ask.spec)?;
    let mut progress = Progress::new(ask.progress, global);
    let embedded =
        Embedded::start(&dir.data(), ask.workers, ask.slots, ask.secrets.clone()).await?;
    // What is said meanwhile can be typed elsewhere.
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
    // Whatever is still open is resolved by the next run: leaving late helps nobody.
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

/// An error unless the job is Completed.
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

/// How watching the job ended.
enum Watched {
    Stopped(Stop, Option<String>),
    Done(Box<JobStatus>),
}

impl Watched {
    /// Why a full backup that an `earlier` run had begun came to nothing. This run was asked for a backup, not for
    /// that one.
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

/// Starts or continues the job and watches it.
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
        // Too late for a job that has ended meanwhile: then that is what is reported.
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
    // So that the workers are given nothing new while they stop.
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

/// Whoever stops in the middle of a cutover mustn't leave writers standing: it is undone, or, past its commit
/// point, goes on to its end.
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

/// Ends the job of these two databases, whatever its options were: nothing of it is kept at the source
/// any more. False if there is none.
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

/// How this run is reached from another terminal.
fn elsewhere(embedded: &Embedded, verbs: &str, spec: &JobSpec) -> String {
    let address = embedded.addresses().join(",");
    format!(
        "meanwhile, elsewhere: sterna -C {address} {verbs} -j {}",
        spec.name
    )
}

/// `told`: said of a copy that takes its time.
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
        // This process has its own, which are about to join.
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

/// Says what is kept, at the target and (`held`) at the source, and how to go on; the exit status.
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
