//! Decides what to do with the job that a previous run left in the state directory: resume it,
//! resync it, change its options, or cancel it and start a new job.

use std::time::Duration;

use common::base::error_code::{Code, Failure};
use common::base::id::JobUid;
use common::base::remedy::Remedy;
use common::spec::job::{JobSpec, TargetMode, diff_specs};
use common::verify::RewritePreview;
use control::state::{Intent, Phase};
use control::status::JobStatus;
use tokio::time::{Instant, sleep};

use super::resumed_options::{effective_spec, resynced_spec};
use super::state_dir::{self, StateDir, SubmittedJob};
use super::{RunOptions, STOP_DEADLINE, finished_migration};
use crate::cancellation::cancel;
use crate::cluster_client::{ClusterClient, new_uid};
use crate::config::job_builder;
use crate::output::confirmation;
use crate::output::error::Result;
use crate::output::progress::ProgressDisplay;

const POLL_INTERVAL: Duration = Duration::from_millis(150);
pub(super) const START_OVER: &str =
    "to start over, add --target-mode recreate, which drops the job's tables on the target";

#[derive(Debug, PartialEq)]
pub(super) enum StartAction {
    Submit,
    Continue,
    Resume,
    /// Resume the previous job with changed options, if they can still be changed.
    Amend,
    /// Cancel the previous job, then submit a new one.
    Replace,
    Refuse(Failure),
}

/// Chooses how to start, given the status of the previous job and the options (`known`) with which
/// it was submitted from this state directory.
pub(super) fn choose_start_action(
    before: Option<&JobStatus>,
    known: Option<&JobSpec>,
    spec: &JobSpec,
) -> StartAction {
    let Some(before) = before else {
        return StartAction::Submit;
    };
    if matches!(before.phase, Phase::Completed | Phase::Cancelled) {
        return StartAction::Submit;
    }
    let same =
        known.is_some_and(|known| diff_specs(known, &effective_spec(known, spec)).is_empty());
    // A job gets its plan when it enters Creating, so a job without tables has not changed the
    // target.
    let untouched = before.tables.is_empty();
    let failure = { before.failure.as_ref() }.filter(|_| before.phase == Phase::Failed);
    // A resumed CDC job tries again to continue on the new source server.
    let can_fail_over =
        |failure: &Failure| failure.code == Code::SourceOther && before.follow.is_some();
    let spoiled =
        failure.is_some_and(|failure| spec.is_spoiled_by(failure) && !can_fail_over(failure));
    // No committed work is lost by starting over, and the user may have changed the source to fix
    // the error.
    let unfilled = before.partitions.committed == 0
        && failure.is_some_and(|failure| {
            matches!(failure.code, Code::TargetRejected | Code::ArchiveDamaged)
        });
    // A verification or repair can always be restarted safely.
    let compares = !spec.moves_rows();
    // A newly accepted loss can require other definitions for the tables that the job has created.
    let needs_new_tables = spec.target_mode == TargetMode::Recreate
        && known.is_some_and(|known| known.accept != spec.accept)
        && failure.is_some_and(|failure| failure.remedies().iter().any(Remedy::recreates_tables));
    let other_mode = known.is_none_or(|known| known.target_mode != spec.target_mode);
    // Advice to repeat the command must not make its unchanged target mode drop the tables again.
    let starts_over = spec.is_destructive() && (other_mode || !failure.is_some_and(is_recoverable));
    match (before.phase, before.intent) {
        // A job that is being cancelled cannot be resumed.
        (_, Intent::Cancel) => StartAction::Replace,
        // Restart an incremental backup: the new job captures the same changes and is planned from
        // the current tables.
        (Phase::Failed, _) if known.is_some_and(|known| known.since().is_some()) => {
            StartAction::Replace
        }
        // Scheduled backups of different kinds share a state directory and must not block each other.
        _ if known.is_some_and(|known| known.chain != spec.chain) => StartAction::Replace,
        _ if failure.is_some_and(|failure| spec.is_lost_backup(failure)) => StartAction::Replace,
        // An adoption that found no tables must not outlast its `--resync`.
        _ if untouched && failure.is_some_and(|failure| failure.code == Code::TargetMissing) => {
            StartAction::Replace
        }
        _ if !same && (untouched || compares) => StartAction::Replace,
        _ if spoiled && (starts_over || compares) => StartAction::Replace,
        _ if needs_new_tables || (unfilled && spec.is_destructive()) => StartAction::Replace,
        (Phase::Failed, _) | (_, Intent::Pause) if same => StartAction::Resume,
        _ if same => StartAction::Continue,
        // Newly specifying a destructive target mode is a request to start over.
        _ if spec.is_destructive() && other_mode => StartAction::Replace,
        _ if known.is_none() => StartAction::Refuse(unknown_options(before)),
        _ => StartAction::Amend,
    }
}

/// Returns whether the failure's advice is to continue the job.
fn is_recoverable(failure: &Failure) -> bool {
    let remedies = failure.remedies();
    failure.code == Code::TargetOther
        || (remedies.iter().any(Remedy::continues_job)
            && !remedies.iter().any(Remedy::recreates_tables))
}

fn unknown_options(before: &JobStatus) -> Failure {
    let what = format!(
        "the migration {} -> {} is partly done (phase {}), but its job was not started from \
         this state directory",
        before.source, before.target, before.phase
    );
    Failure::new(Code::WrongState, what).fix(START_OVER)
}

/// Returns whether the job is from an earlier run and had already finished reading the source.
pub async fn start_or_resume(
    client: &ClusterClient,
    dir: &mut StateDir,
    options: &RunOptions<'_>,
    progress: &ProgressDisplay,
) -> Result<bool> {
    let (spec, name, tables) = (options.spec, &options.spec.name, options.reload);
    // Writing is safe now, because the embedded coordinator holds the directory's lock.
    dir.save(None)?;
    // The previous job for this source and target may have had a different name, from a job file.
    let earlier = dir.submitted().map_or(&spec.name, |s| &s.spec.name);
    let before = client.find_job(earlier).await?;
    let submitted = dir.submitted().cloned();
    let submitted = submitted.filter(|s| before.as_ref().is_some_and(|job| job.uid == s.uid));
    if let Some((job, submitted)) = before.as_ref().zip(submitted.as_ref())
        && only_reports(job, submitted, options, progress).await
    {
        return Ok(true);
    }
    if options.resync {
        let previous = (before.as_ref(), submitted.as_ref());
        let starting = resync_or_adopt(client, dir, options, previous, progress);
        return starting.await.map(|()| false);
    }
    let has_read_source = before.as_ref().is_some_and(has_read_source);
    let known = submitted.as_ref().map(|submitted| &submitted.spec);
    let mut next = choose_start_action(before.as_ref(), known, spec);
    if next != StartAction::Submit && needs_new_job(options) {
        next = StartAction::Replace;
    }
    tracing::info!(?next, state_dir = %dir.path().display(), "starting the job");
    if let (StartAction::Amend, Some(submitted)) = (&next, &submitted) {
        match amend(client, dir, submitted, spec).await {
            Ok(()) => {}
            Err(failure) if failure.code != Code::OptionFixed => return Err(failure),
            Err(_) if spec.is_destructive() => next = StartAction::Replace,
            Err(failure) => return Err(advise_original_options(failure).fix(START_OVER)),
        }
    }
    match &next {
        StartAction::Refuse(failure) => return Err(failure.clone()),
        StartAction::Continue => {
            progress.print_message("resuming the job from the previous run");
            return reload(client, name, tables).await.map(|()| has_read_source);
        }
        StartAction::Resume | StartAction::Amend => {
            progress.print_message("resuming the job from the previous run");
            let has_failed = { before.as_ref() }.is_some_and(|job| job.phase == Phase::Failed);
            if options.reload.is_empty() || !has_failed {
                resume(client, &spec.name).await?;
            }
            return reload(client, name, tables).await.map(|()| has_read_source);
        }
        StartAction::Replace | StartAction::Submit if !options.reload.is_empty() => {
            let what = "--reload requires a job that can be resumed, but there is none for this \
                 source and target";
            return Err(Failure::new(Code::Usage, what));
        }
        StartAction::Replace | StartAction::Submit if spec.is_destructive() && !options.yes => {
            confirmation::confirm_overwrite(std::slice::from_ref(spec), &options.secrets).await?;
        }
        StartAction::Replace | StartAction::Submit => {}
    }
    let replaced = before.as_ref().filter(|_| next == StartAction::Replace);
    let submitting = submit(client, dir, (spec, options), replaced, progress);
    submitting.await.map(|()| false)
}

/// Returns whether the command only reports the completed `job`: because the previous run was killed
/// before it could, or because it repeats a finished migration.
async fn only_reports(
    job: &JobStatus,
    submitted: &SubmittedJob,
    options: &RunOptions<'_>,
    progress: &ProgressDisplay,
) -> bool {
    let (known, spec) = (&submitted.spec, options.spec);
    let is_same =
        *known == spec.options() || (options.resync && *known == resynced_spec(known, spec));
    if job.phase == Phase::Completed && !submitted.reported && is_same {
        return true;
    }
    let is_repeated =
        finished_migration::is_repeated(options, submitted, std::slice::from_ref(job)).await;
    if is_repeated {
        progress.print_message(finished_migration::UNCHANGED);
    }
    is_repeated
}

/// A repair receives its overrides and its CDC job when it is submitted.
fn needs_new_job(options: &RunOptions<'_>) -> bool {
    let repair = options.spec.repair();
    !options.overrides.is_default()
        || repair.is_some_and(|repair| repair.knows_cdc_job || repair.repairs_schema)
}

fn has_read_source(job: &JobStatus) -> bool {
    match job.phase {
        Phase::Indexing | Phase::Verifying => true,
        Phase::Failed => {
            job.partitions.committed > 0 && job.partitions.committed == job.partitions.total
        }
        _ => false,
    }
}

fn can_resync(job: &JobStatus) -> bool {
    !matches!(job.phase, Phase::Completed | Phase::Cancelled)
        && job.intent != Intent::Cancel
        && !job.tables.is_empty()
}

/// Returns the options of the job that [`resync_or_adopt`] would run, and what its dry run must check.
pub async fn resync_preview(
    client: &ClusterClient,
    name: &str,
    spec: &JobSpec,
) -> Result<(JobSpec, RewritePreview)> {
    if !client
        .find_job(name)
        .await?
        .is_some_and(|job| can_resync(&job))
    {
        let mut adopting = spec.clone();
        adopting.adopt_target();
        return Ok((adopting, RewritePreview::Adoption));
    }
    let (known, preview) = client.resync_preview(name).await?;
    match known.reverse() {
        // The name of reverse replication cannot be submitted.
        Some(_) => {
            let name = spec.name.clone();
            Ok((JobSpec { name, ..known }, preview))
        }
        None => Ok((resynced_spec(&known, spec), preview)),
    }
}

/// Resyncs the previous job. If there is no job with a plan, submits one that adopts the target.
async fn resync_or_adopt(
    client: &ClusterClient,
    dir: &mut StateDir,
    options: &RunOptions<'_>,
    (before, submitted): (Option<&JobStatus>, Option<&SubmittedJob>),
    progress: &ProgressDisplay,
) -> Result<()> {
    let before = before.filter(|job| !matches!(job.phase, Phase::Completed | Phase::Cancelled));
    let spec = options.spec;
    let Some(job) = before.filter(|job| can_resync(job)) else {
        let mut adopting = spec.clone();
        adopting.adopt_target();
        // The position belongs to the job that is replaced.
        adopting.from.take_if(|_| before.is_some());
        job_builder::validate_job(&adopting)?;
        return submit(client, dir, (&adopting, options), before, progress).await;
    };
    let submitted = submitted.ok_or_else(|| unknown_options(job))?;
    let spec = resynced_spec(&submitted.spec, spec);
    if let Some(obstacle) = spec.resync_obstacle() {
        return Err(Failure::new(Code::Usage, obstacle));
    }
    if !diff_specs(&submitted.spec, &spec).is_empty() {
        let amending = amend(client, dir, submitted, &spec).await;
        amending.map_err(advise_original_options)?;
    }
    progress.print_message("resyncing the job from the previous run");
    retry_while_stopping(async || client.resync(&job.job, options.overrides).await).await?;
    resume(client, &job.job).await
}

/// Cancels the `replaced` job, if any, and submits a new job.
async fn submit(
    client: &ClusterClient,
    dir: &mut StateDir,
    (spec, options): (&JobSpec, &RunOptions<'_>),
    replaced: Option<&JobStatus>,
    progress: &ProgressDisplay,
) -> Result<()> {
    if let Some(job) = replaced {
        progress.print_message("cancelling the previous run's job and starting a new one");
        cancel(client, &job.job, |text| progress.print_message(text)).await?;
    }
    let uid = new_uid();
    dir.save(Some(SubmittedJob::new(&uid, spec)))?;
    let mut spec = Box::new(spec.clone());
    spec.overrides = options.overrides;
    if spec.adopt || spec.preview().is_some() || spec.repair().is_some() {
        spec.opposite_job = state_dir::find_opposite_job(&spec).map(JobUid);
    }
    client.submit(&spec, &uid).await.map(drop)
}

/// Applies changed options to the previous job.
async fn amend(
    client: &ClusterClient,
    dir: &mut StateDir,
    submitted: &SubmittedJob,
    spec: &JobSpec,
) -> Result<()> {
    let amended = effective_spec(&submitted.spec, spec);
    retry_while_stopping(async || client.amend(&submitted.spec.name, &amended).await).await?;
    dir.save(Some(SubmittedJob {
        spec: amended.options(),
        ..submitted.clone()
    }))
}

pub(super) fn advise_original_options(failure: Failure) -> Failure {
    if failure.code != Code::OptionFixed {
        return failure;
    }
    failure.fix("to resume, specify these options with the same values as in the first run")
}

/// Requests a reload of the `--reload` tables, if any. This also resumes a job that failed because
/// of them.
pub(super) async fn reload(client: &ClusterClient, name: &str, tables: &[String]) -> Result<()> {
    if tables.is_empty() {
        return Ok(());
    }
    let reloading = async || client.reload(name, tables).await;
    match retry_while_stopping(reloading).await {
        Err(failure) if failure.code == Code::NoTableMatches => Err(failure
            .fix("correct --reload and run the command again; the job is stopped until then")),
        result => result.map(drop),
    }
}

pub(super) async fn resume(client: &ClusterClient, name: &str) -> Result<()> {
    let going_on = async || client.set_intent(name, "run").await;
    retry_while_stopping(going_on).await.map(drop)
}

/// Retries a request while the job rejects it because it is still stopping.
pub(super) async fn retry_while_stopping<T>(request: impl AsyncFn() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + STOP_DEADLINE;
    loop {
        match request().await {
            Err(failure) if failure.code == Code::WrongState && Instant::now() < deadline => {
                sleep(POLL_INTERVAL).await;
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use common::base::id::{JobId, Millis};
    use common::cdc::DriftMode;
    use common::spec::job::{Endpoint, JobPurpose};
    use common::verify::VerifyOptions;
    use control::state::CopyConsistency;
    use control::status::{PartitionCounts, TableStatus, TaskCounts};

    use super::*;

    fn spec(mode: TargetMode) -> JobSpec {
        let mut spec = JobSpec::new("x", Endpoint::new("sqlite:/a"), Endpoint::new("sqlite:/b"));
        spec.target_mode = mode;
        spec
    }

    fn status(phase: Phase, intent: Intent, planned: bool) -> JobStatus {
        let table = TableStatus {
            name: "t".into(),
            target: "t".into(),
            cut: None,
            accepted: Vec::new(),
            rows_estimated: 1,
            bytes_estimated: 1,
            rows_copied: 0,
            bytes_copied: 0,
            rows_in_flight: 0,
            partitions: 1,
            partitions_committed: 0,
            indexed: false,
            verified: false,
            written_since: false,
            proof: control::status::VerificationBasis::None,
            gone: false,
            goes: false,
            digest: String::new(),
            uncompared_columns: Vec::new(),
        };
        JobStatus {
            verify: None,
            api_version: "v1".into(),
            job: "x".into(),
            id: JobId(1),
            uid: "1".repeat(32),
            phase,
            intent,
            source: "sqlite:/a".into(),
            target: "sqlite:/b".into(),
            submitted_at_ms: Millis(0),
            phase_since_ms: Millis(0),
            ended_at_ms: None,
            now_ms: Millis(1),
            tables: if planned { vec![table] } else { Vec::new() },
            partitions: PartitionCounts::default(),
            tasks: TaskCounts::default(),
            rows_copied: 0,
            bytes_copied: 0,
            rows_in_flight: 0,
            rows_estimated: 0,
            bytes_estimated: 0,
            verified: false,
            source_proof: CopyConsistency::Open,
            follow: None,
            authority: None,
            cutover: None,
            limited_by: None,
            throttle: None,
            waits_for: None,
            stalled: None,
            objects: Vec::new(),
            notes: Vec::new(),
            failure: None,
            exit_code: 0,
            ..JobStatus::default()
        }
    }

    #[test]
    fn the_same_command_again_resumes() {
        let mode = TargetMode::RequireEmpty;
        assert_eq!(
            choose_start_action(None, None, &spec(mode)),
            StartAction::Submit
        );
        let copying = status(Phase::Copying, Intent::Run, true);
        assert_eq!(
            choose_start_action(Some(&copying), Some(&spec(mode)), &spec(mode)),
            StartAction::Continue
        );
        let paused = status(Phase::Copying, Intent::Pause, true);
        assert_eq!(
            choose_start_action(Some(&paused), Some(&spec(mode)), &spec(mode)),
            StartAction::Resume
        );
        let failed = status(Phase::Failed, Intent::Run, true);
        assert_eq!(
            choose_start_action(Some(&failed), Some(&spec(mode)), &spec(mode)),
            StartAction::Resume
        );
        for ended in [Phase::Completed, Phase::Cancelled] {
            let ended = status(ended, Intent::Run, true);
            assert_eq!(
                choose_start_action(Some(&ended), Some(&spec(mode)), &spec(mode)),
                StartAction::Submit
            );
        }
        let cancelling = status(Phase::Copying, Intent::Cancel, true);
        assert_eq!(
            choose_start_action(Some(&cancelling), Some(&spec(mode)), &spec(mode)),
            StartAction::Replace
        );
    }

    #[test]
    fn partial_target_is_replaced_only_on_request() {
        let failed = status(Phase::Failed, Intent::Run, false);
        let next = choose_start_action(Some(&failed), None, &spec(TargetMode::RequireEmpty));
        assert_eq!(
            next,
            StartAction::Replace,
            "the previous job did not change the target"
        );
        let half = status(Phase::Copying, Intent::Run, true);
        let refused = choose_start_action(Some(&half), None, &spec(TargetMode::Append));
        assert!(matches!(refused, StartAction::Refuse(f) if f.code == Code::WrongState));
        let recreated = choose_start_action(Some(&half), None, &spec(TargetMode::Recreate));
        assert_eq!(recreated, StartAction::Replace);
    }

    /// Returns the action chosen when the original command is run again unchanged.
    fn rerun_action(before: &JobStatus, mode: TargetMode) -> StartAction {
        choose_start_action(Some(before), Some(&spec(mode)), &spec(mode))
    }

    #[test]
    fn changed_options_amend_the_job() {
        let half = status(Phase::Failed, Intent::Run, true);
        let first = spec(TargetMode::Recreate);
        let mut now = spec(TargetMode::Recreate);
        now.drift = DriftMode::Apply;
        assert_eq!(
            choose_start_action(Some(&half), Some(&first), &now),
            StartAction::Amend
        );
        // `--target-mode` does not have to be repeated.
        let short = spec(TargetMode::RequireEmpty);
        assert_eq!(
            choose_start_action(Some(&half), Some(&first), &short),
            StartAction::Resume
        );
        // Adding `--target-mode recreate` starts over.
        assert_eq!(
            choose_start_action(Some(&half), Some(&short), &now),
            StartAction::Replace
        );
    }

    #[test]
    fn inconsistent_copy_restarts_only_with_a_destructive_mode() {
        let mut spoiled = status(Phase::Failed, Intent::Run, true);
        spoiled.failure = Some(Failure::new(Code::SourceChanged, "moved"));
        let recreated = rerun_action(&spoiled, TargetMode::Recreate);
        assert_eq!(recreated, StartAction::Replace);
        let again = rerun_action(&spoiled, TargetMode::RequireEmpty);
        assert_eq!(again, StartAction::Resume);
    }

    #[test]
    fn partial_verification_restarts_if_options_differ() {
        let mut verify = spec(TargetMode::RequireEmpty);
        verify.purpose = JobPurpose::Verify(VerifyOptions::default());
        let half = status(Phase::Verifying, Intent::Pause, true);
        assert_eq!(
            choose_start_action(Some(&half), None, &verify),
            StartAction::Replace
        );
        assert_eq!(
            choose_start_action(Some(&half), Some(&verify), &verify),
            StartAction::Resume
        );
    }
}
