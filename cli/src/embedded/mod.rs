//! Runs one job or group on a cluster embedded in this process, for `sterna clone`, `sterna verify`
//! and `sterna repair`.
//!
//! A signal stops the job cleanly. Running the same command again resumes the job, which it finds
//! in the same state directory. Each command prints its own final report.

pub(crate) mod cluster;
mod finished_migration;
pub(crate) mod group;
mod restart;
pub(crate) mod resume;
mod resumed_options;
pub(crate) mod state_dir;

use std::path::{Path, PathBuf};
use std::time::Duration;

use common::base::error_code::{Code, Failure};
use common::cdc::FollowMode;
use common::spec::job::{JobSpec, RewriteOverrides};
use common::verify::RewritePreview;
use connector_base::shared::connection::secrets::Secrets;
use control::state::Phase;
use control::status::{JobStatus, NO_WORKER};
use tokio::time::{Instant, sleep, timeout};

use self::cluster::EmbeddedCluster;
use self::group::{GroupRun, GroupStart};
use self::state_dir::StateDir;
use crate::cancellation;
use crate::cli::{GlobalArgs, ProgressMode};
use crate::cluster_client::{ClusterClient, poll_interval};
use crate::config::endpoint_url;
use crate::output::error::{self, Result};
use crate::output::progress::ProgressDisplay;
use crate::output::{self, cdc_status, cluster_address_in_hints, confirmation, omission_file};
use crate::signals::{Signals, StopSignal};
use crate::submitted_group::{SubmittedGroup, is_finished};

/// Initial interval between status polls. Polling slows down if computing the status is slow.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(40);
/// Interval between status polls once the job has run for a while. Faster updates would not be
/// readable.
const POLL_INTERVAL_STEADY: Duration = Duration::from_millis(250);
/// After a copy has run for this long, the user is shown how to throttle or pause it.
const CONTROL_HINT_DELAY: Duration = Duration::from_secs(8);
/// Interval between warnings about stopped reverse replication.
const FAILBACK_WARNING_INTERVAL: Duration = Duration::from_secs(600);
/// Maximum wait at shutdown for a cutover to roll back or, after its commit point, to finish.
const CUTOVER_DEADLINE: Duration = Duration::from_secs(30);
/// Maximum wait at shutdown for workers to roll back running work and disconnect.
const STOP_DEADLINE: Duration = Duration::from_secs(20);

/// A job and the options for running it in this process.
#[derive(Clone)]
pub struct RunOptions<'a> {
    pub spec: &'a JobSpec,
    /// The group whose template is `spec`.
    pub group: Option<&'a GroupRun>,
    pub secrets: Secrets,
    pub workers: u32,
    pub slots: u32,
    /// The state directory. `None` selects the default for this source and target under
    /// `$XDG_STATE_HOME/sterna`.
    pub state_dir: Option<&'a Path>,
    /// Whether the job's name comes from a job file, and can therefore select the state directory.
    pub is_named: bool,
    pub progress: ProgressMode,
    /// Finish the CDC job (`--complete`).
    pub complete: bool,
    /// Skip confirmation prompts before target tables are dropped or truncated (`--yes`).
    pub yes: bool,
    /// Patterns of the tables that the resumed CDC job must copy again (`--reload`).
    pub reload: &'a [String],
    /// Resync the previous run's job, or adopt the target if there is no such job (`--resync`).
    pub resync: bool,
    pub overrides: RewriteOverrides,
    /// The path of the file of omitted definitions (`--not-migrated`).
    pub not_migrated: Option<&'a Path>,
    /// The loopback port of the dashboard. 0 selects a free port, and `None` serves no dashboard.
    pub dashboard_port: Option<u16>,
}

impl RunOptions<'_> {
    fn open_state_dir(&self) -> Result<StateDir> {
        StateDir::open_as(
            self.state_dir,
            self.spec,
            self.is_named,
            self.group.is_some(),
        )
    }
}

/// The result of running a job in this process.
pub enum RunOutcome {
    /// A signal stopped the run. The text describes the resources that the job still holds on the
    /// source.
    Stopped(StopSignal, Option<String>),
    /// The job completed, failed or was cancelled.
    Done(Box<FinishedJob>),
}

/// A job that has ended but whose result has not been reported to the user yet.
pub struct FinishedJob {
    pub status: JobStatus,
    /// Whether an earlier run had already read the source, so the result lacks the writes since then.
    pub is_stale: bool,
    /// The file of the definitions that the job left behind, if one was written.
    pub omission_file: Option<PathBuf>,
    /// For a verification, the tables of unknown ownership.
    pub shared_tables: Vec<String>,
    /// For a group, the complete status of each member.
    pub members: Vec<JobStatus>,
    dir: StateDir,
}

impl FinishedJob {
    /// Records that the result was reported, so that running the same command again starts a new
    /// job.
    pub fn mark_reported(mut self) {
        if let Err(failure) = self.dir.mark_reported() {
            tracing::warn!(%failure, "could not update the state directory; the next run will report this job again");
        }
    }
}

/// Runs the job until it ends or a signal arrives.
pub async fn run_job(
    options: RunOptions<'_>,
    global: &GlobalArgs,
    mut signals: Signals,
) -> Result<RunOutcome> {
    options
        .not_migrated
        .map_or(Ok(()), omission_file::ensure_writable)?;
    let mut dir = options.open_state_dir()?;
    let mut progress = ProgressDisplay::new(options.progress, global);
    let embedded = EmbeddedCluster::start(
        &dir.coordinator_dir(),
        options.workers,
        group::worker_slots(&options, &dir),
        options.secrets.clone(),
        options.dashboard_port,
    )
    .await?;
    // Make suggested commands usable from another terminal while the job runs.
    cluster_address_in_hints::set_cluster_address(Some(embedded.addresses().join(",")));
    if options.spec.moves_rows() {
        dir.publish_address(&embedded.addresses().join(","));
    }
    let driving = run_with_restarts(
        &embedded,
        &mut dir,
        (&options, global),
        &mut progress,
        &mut signals,
    );
    let end = tokio::select! {
        end = Box::pin(driving) => end,
        failure = embedded.wait_for_failure() => Err(failure),
    };
    cluster_address_in_hints::set_cluster_address(None);
    state_dir::withdraw_address(dir.path());
    progress.finish();
    if let Ok(WatchOutcome::Stopped(..)) = &end {
        output::print_note(global.quiet, "stopping: rolling back uncommitted work …");
    }
    // The next run resolves any transactions that remain open, so there is no need to wait longer.
    if timeout(STOP_DEADLINE, embedded.stop()).await.is_err() {
        tracing::warn!("timed out waiting for the workers to stop");
    }
    Ok(match end? {
        WatchOutcome::Stopped(stop, hint) => RunOutcome::Stopped(stop, hint),
        WatchOutcome::Done {
            status,
            is_stale,
            omission_file,
            shared_tables,
            members,
        } => RunOutcome::Done(Box::new(FinishedJob {
            status: *status,
            is_stale,
            omission_file,
            shared_tables,
            members,
            dir,
        })),
    })
}

/// Describes what a stopped job or group still holds on the source, and how to release it.
pub fn retained_resources(status: &JobStatus, spec: &JobSpec) -> Option<String> {
    let describe = |job| cdc_status::retained_resources_hint(job, spec);
    if status.members.is_empty() {
        return describe(status);
    }
    let first = status.members.iter().find_map(describe)?;
    Some(format!("{first} (likewise for each member of the group)"))
}

/// Returns an error unless the job completed successfully.
pub fn require_completed(status: &JobStatus) -> Result<()> {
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
enum WatchOutcome {
    Stopped(StopSignal, Option<String>),
    Done {
        status: Box<JobStatus>,
        is_stale: bool,
        omission_file: Option<PathBuf>,
        shared_tables: Vec<String>,
        members: Vec<JobStatus>,
    },
}

/// Runs the job, and a new one for each [`restart::reason`].
async fn run_with_restarts(
    embedded: &EmbeddedCluster,
    dir: &mut StateDir,
    (options, global): (&RunOptions<'_>, &GlobalArgs),
    progress: &mut ProgressDisplay,
    signals: &mut Signals,
) -> Result<WatchOutcome> {
    let earlier = dir.submitted().map(|submitted| submitted.uid.clone());
    let mut end = Box::pin(start_and_watch(embedded, dir, options, progress, signals)).await?;
    for _ in 0..restart::RESTARTS_MAX {
        let (WatchOutcome::Done { status, .. }, false, None) =
            (&end, options.resync, options.group)
        else {
            break;
        };
        progress.finish();
        let is_resumed = earlier.as_ref() == Some(&status.uid);
        let next = restart::reason(status, is_resumed, options.spec, &options.secrets);
        let Some(reason) = Box::pin(next).await else {
            break;
        };
        *progress = ProgressDisplay::new(options.progress, global);
        progress.print_message(&reason);
        let options = RunOptions {
            yes: true,
            ..options.clone()
        };
        end = Box::pin(start_and_watch(embedded, dir, &options, progress, signals)).await?;
    }
    Ok(end)
}

/// Starts or resumes the job, and shows its progress until it ends or a signal arrives.
async fn start_and_watch(
    embedded: &EmbeddedCluster,
    dir: &mut StateDir,
    options: &RunOptions<'_>,
    progress: &mut ProgressDisplay,
    signals: &mut Signals,
) -> Result<WatchOutcome> {
    let spec = options.spec;
    let client = ClusterClient::new(&embedded.addresses())?;
    let mut stop = signals.clone();
    let is_stale = tokio::select! {
        begun = Box::pin(start(&client, dir, options, progress)) => begun?,
        stop = stop.wait_for_stop() => return Ok(WatchOutcome::Stopped(stop, None)),
    };
    if let Some(url) = embedded.dashboard_url(&spec.name) {
        progress.print_message(&format!("dashboard: {url}"));
    }
    if options.complete {
        if !options.yes {
            confirmation::confirm_completion(&client.job_status(&spec.name).await?).await?;
        }
        // The job may have ended in the meantime. In that case its result is reported instead.
        match client.set_intent(&spec.name, "complete").await {
            Err(failure) if failure.code != Code::WrongState => return Err(failure),
            _ => progress
                .print_message("completing: applying the changes logged on the source so far"),
        }
    } else if spec.follow == FollowMode::Live {
        let follow = client.job_status(&spec.name).await?.follow;
        if follow.is_some_and(|follow| follow.completing) {
            progress.print_message("completing, as requested by a previous run");
        }
        let verbs = "status|set|pause|resume|cutover|complete";
        progress.print_message(&control_hint(embedded, verbs, spec));
    }
    let hint = control_hint(embedded, "status|set|pause|resume", spec);
    let hint = (spec.follow != FollowMode::Live).then_some(hint);
    let stop = tokio::select! {
        status = Box::pin(watch_job((embedded, &client), (options, dir), hint, progress)) => {
            return Box::pin(collect_result(&client, (options, dir), status?, is_stale)).await;
        }
        stop = signals.wait_for_stop() => stop,
    };
    abort_or_finish_cutover(&client, &spec.name).await;
    // Pause the job, so that the workers receive no new work while they stop.
    let pausing = async {
        if let Err(failure) = client.set_intent(&spec.name, "pause").await {
            tracing::info!(%failure, "could not pause the job");
        }
        let status = client.job_status(&spec.name).await.ok()?;
        retained_resources(&status, spec)
    };
    let retained = timeout(Duration::from_secs(3), pausing).await;
    Ok(WatchOutcome::Stopped(stop, retained.ok().flatten()))
}

/// Starts or resumes the job or group. Returns [`FinishedJob::is_stale`].
async fn start(
    client: &ClusterClient,
    dir: &mut StateDir,
    options: &RunOptions<'_>,
    progress: &ProgressDisplay,
) -> Result<bool> {
    let Some(group) = options.group else {
        return Box::pin(resume::start_or_resume(client, dir, options, progress)).await;
    };
    let start = GroupStart {
        client,
        options,
        group,
        progress,
    };
    Box::pin(start.start_or_resume(dir)).await.map(|()| false)
}

/// Fetches what the final report needs, while the cluster still runs.
async fn collect_result(
    client: &ClusterClient,
    (options, dir): (&RunOptions<'_>, &StateDir),
    status: JobStatus,
    is_stale: bool,
) -> Result<WatchOutcome> {
    let name = &options.spec.name;
    if options.group.is_some() && status.phase == Phase::Failed {
        // The other members must not stay write-blocked when this process exits.
        abort_or_finish_cutover(client, name).await;
        if let Err(failure) = client.set_intent(name, "pause").await {
            tracing::info!(%failure, "could not pause the group");
        }
    }
    Ok(WatchOutcome::Done {
        omission_file: write_omissions(client, options, dir, &status).await,
        shared_tables: client.shared_tables(&status).await?,
        members: group::member_statuses(client, &status).await?,
        status: Box::new(status),
        is_stale,
    })
}

/// Writes the file of the definitions that a migration has left behind, and returns its path. A
/// failure is only logged, because the report also names those definitions.
async fn write_omissions(
    client: &ClusterClient,
    options: &RunOptions<'_>,
    dir: &StateDir,
    status: &JobStatus,
) -> Option<PathBuf> {
    if !options.spec.moves_rows() || matches!(status.phase, Phase::Failed | Phase::Cancelled) {
        return None;
    }
    let script = match options.group {
        Some(group) => Box::pin(group::omissions(client, &status.job, group)).await,
        None => client.omissions(&status.job).await,
    };
    let written = script
        .and_then(|script| omission_file::write_for_job(options.not_migrated, dir.path(), &script));
    written.unwrap_or_else(|failure| {
        tracing::warn!(%failure, "could not write the definitions that are not migrated");
        None
    })
}

/// Aborts a running cutover or, after its commit point, waits for it to finish, so that exiting
/// does not leave writes blocked.
async fn abort_or_finish_cutover(client: &ClusterClient, name: &str) {
    let is_active = |status: &JobStatus| {
        let cutover = status.cutover.as_ref();
        cutover.is_some_and(|cutover| !cutover.step.is_over())
    };
    let ending = async {
        if !is_active(&client.job_status(name).await?) {
            return Ok(());
        }
        if let Err(failure) = client.control_cutover(name, "abort").await {
            tracing::info!(%failure, "could not abort the cutover; waiting for it to finish");
        }
        while is_active(&client.job_status(name).await?) {
            sleep(POLL_INTERVAL_MIN).await;
        }
        Ok::<(), Failure>(())
    };
    if timeout(CUTOVER_DEADLINE, ending).await.is_err() {
        tracing::warn!("the cutover has not finished: run the same command again to continue it");
    }
}

/// Cancels the job for this source and target, regardless of its options, and releases its
/// resources on the source. Returns false if there is no such job.
pub async fn cancel_job(
    options: RunOptions<'_>,
    global: &GlobalArgs,
    mut signals: Signals,
) -> Result<bool> {
    let dir = options.open_state_dir()?;
    let embedded = EmbeddedCluster::start(
        &dir.coordinator_dir(),
        options.workers,
        options.slots,
        options.secrets,
        None,
    )
    .await?;
    let ending = async {
        let client = ClusterClient::new(&embedded.addresses())?;
        let name = dir.submitted().map_or(&options.spec.name, |s| &s.spec.name);
        let jobs = match SubmittedGroup::find(&client, name).await? {
            Some(group) => group.members,
            None => Vec::from_iter(client.find_job(name).await?),
        };
        if jobs.iter().all(is_finished) {
            return Ok(false);
        }
        output::print_note(global.quiet, "cancelling the job …");
        let report = |text: &str| output::print_note(global.quiet, text);
        cancellation::cancel(&client, name, report)
            .await
            .map(|()| true)
    };
    let ended = tokio::select! {
        ended = Box::pin(ending) => ended,
        failure = embedded.wait_for_failure() => Err(failure),
        stop = signals.wait_for_stop() => Err(interrupted(stop)),
    };
    let _ = timeout(STOP_DEADLINE, embedded.stop()).await;
    ended
}

/// Returns each job that `--resync` would run, with what its dry run must check. No worker is started,
/// so the previous run's job does not continue.
pub async fn resync_preview(options: &RunOptions<'_>) -> Result<Vec<(JobSpec, RewritePreview)>> {
    let dir = options.open_state_dir()?;
    let embedded =
        EmbeddedCluster::start(&dir.coordinator_dir(), 0, 0, Secrets::default(), None).await?;
    let client = ClusterClient::new(&embedded.addresses())?;
    let previewing = async {
        let jobs = match options.group {
            Some(group) => group::resynced_members(&client, options.spec, group).await?,
            None => vec![options.spec.clone()],
        };
        let earlier = dir.submitted().filter(|job| !job.is_group());
        let mut previews = Vec::new();
        for spec in &jobs {
            let name = earlier.map_or(&spec.name, |job| &job.spec.name);
            let (resynced, preview) = resume::resync_preview(&client, name, spec).await?;
            previews.push((resynced.with_inputs_of(spec), preview));
        }
        Ok(previews)
    };
    let preview = Box::pin(previewing).await;
    let _ = timeout(STOP_DEADLINE, embedded.stop()).await;
    preview
}

fn interrupted(_: StopSignal) -> Failure {
    let what =
        "the job is not fully cancelled yet: run the same command again to finish cancelling it";
    Failure::new(Code::Interrupted, what)
}

/// Returns the line that shows how to control this job from another terminal. Scripts parse the
/// `sterna -C` command in it.
fn control_hint(embedded: &EmbeddedCluster, verbs: &str, spec: &JobSpec) -> String {
    let address = embedded.addresses().join(",");
    format!(
        "to control this job: sterna -C {address} {verbs} -j {}",
        spec.name
    )
}

async fn poll(client: &ClusterClient, options: &RunOptions<'_>) -> Result<JobStatus> {
    match options.group {
        Some(group) => group::poll(client, options.spec, group).await,
        None => client.job_status(&options.spec.name).await,
    }
}

/// Polls the job and shows its progress until it ends. Prints the given hint once if the copy takes
/// long.
async fn watch_job(
    (embedded, client): (&EmbeddedCluster, &ClusterClient),
    (options, dir): (&RunOptions<'_>, &StateDir),
    mut hint: Option<String>,
    progress: &mut ProgressDisplay,
) -> Result<JobStatus> {
    let spec = options.spec;
    let mut written_for = None;
    let (started, mut in_sync) = (Instant::now(), false);
    let mut warned_at: Option<Instant> = None;
    let mut known_notes: Option<Vec<String>> = None;
    loop {
        let polled_at = Instant::now();
        let mut status = Box::pin(poll(client, options)).await?;
        // The embedded workers are about to join, so do not tell the user to start one.
        status.limited_by.take_if(|why| why == NO_WORKER);
        progress.print_hazards(&mut status);
        progress.update(&status);
        let long = status.phase == Phase::Copying && started.elapsed() >= CONTROL_HINT_DELAY;
        if let Some(hint) = hint.take_if(|_| long) {
            progress.print_message(&hint);
        }
        // Report the end of a resync like the end of the copy.
        in_sync &= !status
            .follow
            .iter()
            .any(|follow| follow.running_resync().is_some());
        let synced = status.follow.as_ref().filter(|follow| follow.in_sync);
        let live = synced.filter(|_| status.phase == Phase::Following);
        if let (Some(follow), false) = (live, in_sync) {
            in_sync = true;
            if let Some(resync) = &follow.resync {
                progress.print_message(&format!("resync: {}", resync.describe()));
            }
            progress.print_message(&cdc_status::in_sync_line(follow));
        }
        // A live job may run for days before its final report, so show what happens to its tables.
        if status.phase == Phase::Following
            && let Some(known) = known_notes.replace(status.notes.clone())
            && known != status.notes
        {
            for note in status.notes.iter().filter(|note| !known.contains(note)) {
                progress.print_message(&format!("note: {note}"));
            }
        }
        // The user needs the file before the cutover, and again with its results.
        if in_sync && written_for.as_ref() != Some(&status.objects) {
            let path = write_omissions(client, options, dir, &status).await;
            if let (Some(path), None) = (path, written_for.replace(status.objects.clone())) {
                progress.print_message(&omission_file::describe(&path));
            }
        }
        let problems = cdc_status::failback_problems(&status);
        if problems.is_empty() || status.follow.iter().any(|follow| follow.completing) {
            warned_at = None;
        } else if warned_at.is_none_or(|at| at.elapsed() >= FAILBACK_WARNING_INTERVAL) {
            warned_at = Some(Instant::now());
            progress.print_message(&problems.join("\n"));
        }
        let interval = (started.elapsed() / 10).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_STEADY);
        let pause = poll_interval(&status, interval).max(polled_at.elapsed() * 5);
        if status.phase.is_ended() {
            return Ok(status);
        }
        tokio::select! {
            () = sleep(pause) => {}
            () = embedded.wait_for_job_end(&spec.name) => {}
        }
    }
}

/// Reports that a signal stopped the job, what is kept on the target and the source, and how to
/// resume. Returns the exit status.
pub fn report_stopped(
    stop: StopSignal,
    message: &str,
    retained: Option<String>,
    global: &GlobalArgs,
) -> u8 {
    let typed = endpoint_url::command_line();
    let had_password = std::env::args().any(|word| endpoint_url::redact(&word) != word);
    let mut failure = Failure::new(Code::Interrupted, message).fix(format!("to resume: {typed}"));
    if had_password {
        let hint = "add the passwords to the URLs again, or set STERNA_SOURCE_PASSWORD and \
             STERNA_TARGET_PASSWORD";
        failure = failure.fix(hint);
    }
    failure.fixes.extend(retained);
    let color = crate::logging::use_color(global);
    error::report_failure(&failure, stop.exit_code(), global.output, color);
    stop.exit_code()
}
