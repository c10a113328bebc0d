//! `sterna backup create`: runs the jobs that bring an archive up to date.
//!
//! Each job completes one backup, and the archive alone shows which job is due. A run that was killed
//! between two jobs is therefore continued by the next run.

use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::time::Duration;

use common::archive::COPIES_FOLDER;
use common::base::error_code::{Code, Failure};
use common::cdc::{DriftMode, FollowMode};
use common::spec::job::{BackupChainRole, IncrementalBase, JobSpec, VerifyMode, exact_pattern};
use connector_archive::StoreFolder;
use connector_archive::backup::backup_catalog::current_time;
use connector_archive::incremental::parent_validation;
use connector_base::shared::connection::secrets::Secrets;
use tokio::time::{Instant, sleep};

use crate::cli::{BackupCreateArgs, CloneArgs, GlobalArgs};
use crate::commands::backup_selection::{
    backup_url, find_job_backup, require_archive_url, validate_backup_name,
};
use crate::commands::clone_and_follow::{self, report_outcome, run_options};
use crate::commands::incremental_backup::{
    ParentBackup, find_chain_ends, require_chain_files, resolve_parent, retains_log,
    unblock_source_writes,
};
use crate::config::job_builder;
use crate::embedded::state_dir::{self, StateDir};
use crate::embedded::{self, FinishedJob, RunOptions, RunOutcome};
use crate::output;
use crate::output::error::{Result, io_failure};
use crate::signals::Signals;

/// Maximum wait for another backup of the same source and archive.
const LOCK_DEADLINE: Duration = Duration::from_secs(1_800);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of incremental backups in one run. Each follows a copy of the tables that changed
/// during the one before.
const INCREMENTALS_MAX: usize = 4;

/// The reason why a run ends early.
enum Interruption {
    Failed(Failure),
    /// The outcome was reported, with this exit status.
    Reported(u8),
}

impl From<Failure> for Interruption {
    fn from(failure: Failure) -> Interruption {
        Interruption::Failed(failure)
    }
}

type Step<T> = std::result::Result<T, Interruption>;

/// A job that completed its backup and is not reported yet.
struct CompletedBackup {
    spec: JobSpec,
    job: Box<FinishedJob>,
}

struct BackupRun<'a> {
    args: &'a CloneArgs,
    /// The job without a role in a chain.
    spec: JobSpec,
    secrets: Secrets,
    dir: &'a Path,
    /// The state directory of the job that copies outdated tables.
    copy_dir: PathBuf,
    global: &'a GlobalArgs,
    signals: Signals,
}

pub async fn run(args: BackupCreateArgs, global: &GlobalArgs, mut signals: Signals) -> Result<u8> {
    require_archive_url(args.clone.job.target.as_deref())?;
    let (mut spec, secrets) = job_builder::build_spec(&args.clone.job)?;
    // The keyword is the same as in restic.
    let parent = args.since.as_deref().filter(|name| *name != "latest");
    parent.map_or(Ok(()), validate_backup_name)?;
    let uses_chain = args.keep_log || args.since.is_some() || args.full_every.is_some();
    if uses_chain {
        if spec.follow == FollowMode::Auto {
            spec.follow = FollowMode::PointInTime;
        }
        job_builder::validate_job(&with_role(&spec, BackupChainRole::Begins))?;
    }
    let dir = StateDir::open(
        args.clone.state_dir.as_deref(),
        &spec,
        args.clone.job.file.is_some(),
    )?
    .path()
    .to_owned();
    let run = BackupRun {
        args: &args.clone,
        spec,
        secrets,
        dir: &dir,
        copy_dir: dir.join("copy"),
        global,
        signals: signals.clone(),
    };
    if args.clone.cancel || args.clone.complete {
        run.cancel_copy(None).await?;
        let job = (run.spec, run.secrets);
        return Box::pin(clone_and_follow::run_spec(args.clone, job, global, signals)).await;
    }
    let _lock = tokio::select! {
        lock = wait_for_lock(&dir, global) => lock?,
        stop = signals.wait_for_stop() => return Ok(stop.exit_code()),
    };
    let backups = async {
        if uses_chain {
            Box::pin(unblock_source_writes(&run.spec, &run.secrets)).await;
        }
        match (args.full_every, &args.since) {
            (Some(interval), _) => run.scheduled(interval).await,
            (None, Some(_)) => run.report(run.incremental(parent).await?).await,
            (None, None) => run.full(args.keep_log).await,
        }
    };
    match Box::pin(backups).await {
        Ok(exit) | Err(Interruption::Reported(exit)) => Ok(exit),
        Err(Interruption::Failed(failure)) => Err(failure),
    }
}

/// Locks the state directory for a whole run, which consists of several jobs.
async fn wait_for_lock(dir: &Path, global: &GlobalArgs) -> Result<File> {
    let path = dir.join("backup.lock");
    let unusable = |error| io_failure(Code::StateDirDamaged, path.display(), &error);
    let file = File::create(&path).map_err(unusable)?;
    let mut waiting_since = None;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::Error(error)) => return Err(unusable(error)),
            Err(TryLockError::WouldBlock) => {}
        }
        let since = waiting_since.get_or_insert_with(|| {
            output::print_note(
                global.quiet,
                "waiting for another backup of this source to finish …",
            );
            Instant::now()
        });
        if since.elapsed() >= LOCK_DEADLINE {
            let what = format!(
                "another backup is still using {}; this run made no backup",
                dir.display()
            );
            return Err(Failure::new(Code::StateDirBusy, what));
        }
        sleep(LOCK_POLL_INTERVAL).await;
    }
}

fn with_role(spec: &JobSpec, role: BackupChainRole) -> JobSpec {
    let mut spec = spec.clone();
    if matches!(role, BackupChainRole::Since(_)) {
        // An incremental backup stores only logged changes, so it has no table rows to verify.
        (spec.verify, spec.drift) = (VerifyMode::None, DriftMode::Stop);
    }
    spec.chain = Some(role);
    spec
}

impl BackupRun<'_> {
    /// Continues the current chain, or starts a new one if it is older than `interval` or broken.
    async fn scheduled(&self, interval: Duration) -> Step<u8> {
        let (mut last, mut is_expired) = (None, false);
        let continued = async {
            let ends = find_chain_ends(&self.spec, &self.secrets).await?;
            last = Some(ends.current.clone());
            let began = self.parent(&ends.current).await?.chain_began;
            if Duration::from_millis(current_time().0.since(began.0)) >= interval {
                return Ok(None);
            }
            // A resumed backup has the indexes and defaults of its first run, so another follows it.
            if self.unreported_incremental().is_some() {
                self.incremental(None).await?.job.mark_reported();
            }
            self.incremental(None).await.map(Some)
        };
        let continued = Box::pin(continued).await;
        match continued {
            Ok(Some(backup)) => return self.report(backup).await,
            Ok(None) => is_expired = true,
            Err(Interruption::Failed(failure)) if self.ends_chain(&failure) => {
                self.note(&format!("starting a new chain: {}", failure.what));
            }
            Err(interruption) => return Err(interruption),
        }
        match (Box::pin(self.full(true)).await, last) {
            (Err(Interruption::Failed(cause)), Some(last)) if cause.code == Code::LogUnusable => {
                // The old chain still serves the other tables.
                if is_expired {
                    match Box::pin(self.incremental(None)).await {
                        Ok(backup) => backup.job.mark_reported(),
                        Err(Interruption::Failed(failure)) => self.note(&failure.what),
                        Err(reported) => return Err(reported),
                    }
                }
                Box::pin(self.full_without_log(cause, &last)).await
            }
            (outcome, _) => outcome,
        }
    }

    /// Returns the latest job if it is an incremental backup that failed or was interrupted.
    fn unreported_incremental(&self) -> Option<JobSpec> {
        let job = state_dir::submitted_from(self.dir)?;
        (!job.reported && job.spec.since().is_some()).then_some(job.spec)
    }

    /// Returns whether the current chain cannot continue after `failure`. An incremental backup that
    /// cannot be finished ends its chain, because the next one would read the same changes. A failed
    /// table copy does not, because the next copy reads newer rows.
    fn ends_chain(&self, failure: &Failure) -> bool {
        let failed = self.unreported_incremental();
        failed.is_some_and(|spec| spec.is_lost_backup(failure))
            || IncrementalBase::is_unusable_after(failure)
            || failure.code == Code::ArchiveDamaged
    }

    /// Backs up a snapshot, because `cause` keeps a running schedule from using the change log for all
    /// tables. Fails afterwards if the source retains its log for a chain that still ends at `last`.
    async fn full_without_log(&self, mut cause: Failure, last: &str) -> Step<u8> {
        let warning = format!(
            "warning: taking a full backup from a snapshot; times between backups cannot be \
             restored for all tables: {}",
            cause.what
        );
        output::print_note(false, &warning);
        let is_stuck = find_chain_ends(&self.spec, &self.secrets).await?.current == last;
        let mut spec = self.spec.clone();
        (spec.chain, spec.follow) = (None, FollowMode::Auto);
        let backup = self.run_job(spec, None).await?;
        if is_stuck && retains_log(&self.spec, &self.secrets).await? {
            backup.job.mark_reported();
            cause.what.push_str(
                "\na full backup was saved, but the source may still retain its change log for a \
                 chain that cannot continue",
            );
            return Err(cause.into());
        }
        self.report(backup).await
    }

    async fn full(&self, keeps_log: bool) -> Step<u8> {
        self.cancel_copy(None).await?;
        let chain = keeps_log.then_some(BackupChainRole::Begins);
        let spec = JobSpec {
            chain,
            ..self.spec.clone()
        };
        let mut backup = self.run_job(spec.clone(), None).await?;
        let is_stale = backup.job.is_stale;
        if is_stale {
            self.note("finished the backup of an earlier run; backing up the writes since then");
        }
        if is_stale && !keeps_log {
            backup.job.mark_reported();
            backup = self.run_job(spec, None).await?;
        }
        let exit = self.report(backup).await?;
        if keeps_log && is_stale {
            self.incremental(None).await?.job.mark_reported();
        } else if keeps_log {
            self.close_previous_chain().await?;
        }
        Ok(exit)
    }

    /// Backs up the changes between the previous chain and a full backup that has no successor yet.
    /// Returns the backup to continue. A failure only leaves that gap.
    async fn close_previous_chain(&self) -> Step<String> {
        let ends = find_chain_ends(&self.spec, &self.secrets).await?;
        let Some(last) = &ends.unclosed else {
            return Ok(ends.current);
        };
        self.note(&format!(
            "backing up the changes between {last} and {}",
            ends.current
        ));
        let closing = async {
            let mut base = self.parent(last).await?.base;
            base.superseded_by = Some(ends.current.clone());
            // An incremental backup covers only whole seconds.
            sleep(Duration::from_secs(1)).await;
            self.run_job(with_role(&self.spec, BackupChainRole::Since(base)), None)
                .await
        };
        match Box::pin(closing).await {
            Ok(backup) => backup.job.mark_reported(),
            Err(Interruption::Failed(failure)) => {
                let what = format!(
                    "warning: times after backup {last} and before {} cannot be restored: {}",
                    ends.current, failure.what
                );
                output::print_note(false, &what);
            }
            Err(reported) => return Err(reported),
        }
        Ok(ends.current)
    }

    /// Backs up the changes since the backup `name`, or since the latest one, and copies the tables that
    /// schema changes have outdated. Returns the last incremental backup.
    async fn incremental(&self, name: Option<&str>) -> Step<CompletedBackup> {
        let mut parent = match name {
            Some(name) => self.parent(name).await?,
            None => self.parent(&self.close_previous_chain().await?).await?,
        };
        let intact = require_chain_files(&parent.base.backup, &self.spec, &self.secrets);
        Box::pin(intact).await?;
        for _ in 0..INCREMENTALS_MAX {
            // If the copy fails, the changes of the other tables are still backed up.
            let (mut is_fresh, mut copy_failure) =
                match Box::pin(self.copy_tables(&mut parent)).await {
                    Ok(is_fresh) => (is_fresh, None),
                    Err(Interruption::Failed(failure)) => (false, Some(failure)),
                    Err(reported) => return Err(reported),
                };
            let backup = loop {
                let role = BackupChainRole::Since(parent.base.clone());
                match self.run_job(with_role(&self.spec, role), None).await {
                    // A copied table may have a cascading key to one of the others.
                    Err(Interruption::Failed(failure))
                        if failure.code == Code::LogUnusable && parent.base.copy.is_some() =>
                    {
                        (parent.base.copy, is_fresh, copy_failure) = (None, false, Some(failure));
                    }
                    outcome => break outcome?,
                }
            };
            let name =
                find_job_backup(&self.spec.target, &self.secrets, &backup.job.status.uid).await;
            let missing = || {
                Failure::new(
                    Code::NoSuchBackup,
                    "the new backup is no longer in the archive",
                )
            };
            parent = self.parent(&name.ok_or_else(missing)?).await?;
            if parent.outdated.is_empty()
                && !backup.job.is_stale
                && (is_fresh || parent.deferred.is_empty())
            {
                return Ok(backup);
            }
            backup.job.mark_reported();
            if let Some(mut failure) = copy_failure {
                let saved = &parent.base.backup;
                failure.what = format!(
                    "{}\nbackup {saved} holds the changes of all tables except {}",
                    failure.what,
                    list(&(&parent.outdated | &parent.deferred))
                );
                return Err(failure.into());
            }
        }
        let what = format!(
            "backup {} lacks these tables, which were altered again during each new copy: {}",
            parent.base.backup,
            list(&parent.outdated)
        );
        Err(Failure::new(Code::SourceChanged, what)
            .fix("run the same command again when the schema changes have ended")
            .into())
    }

    /// Gives `parent` a copy of its outdated and deferred tables, unless it has none or they no longer
    /// exist. Returns false if an earlier run began that copy.
    async fn copy_tables(&self, parent: &mut ParentBackup) -> Step<bool> {
        let tables = &parent.outdated | &parent.deferred;
        let name = &parent.base.backup;
        let mut spec = with_role(
            &self.spec,
            BackupChainRole::CopiesFor(parent.base.keeper.clone()),
        );
        spec.target.url = backup_url(&spec.target.url, &format!("{name}/{COPIES_FOLDER}"));
        spec.include = tables.iter().map(|table| exact_pattern(table)).collect();
        let find_copy = async || {
            let archive = StoreFolder::open(&self.spec.target, &self.secrets)
                .map_err(|error| error.failure)?;
            parent_validation::find_table_copy(&archive, name)
                .await
                .map_err(|error| error.failure)
        };
        let needs_copy = !tables.is_empty() && find_copy().await?.is_none();
        self.cancel_copy(needs_copy.then_some(&spec)).await?;
        let is_fresh = needs_copy && !self.copy_dir.exists();
        if needs_copy {
            self.note(&format!(
                "copying tables that are new, altered or not in the change log: {}",
                list(&tables)
            ));
            match self.run_job(spec, Some(&self.copy_dir)).await {
                Ok(copy) => copy.job.mark_reported(),
                Err(Interruption::Failed(failure))
                    if matches!(failure.code, Code::NoTableMatches | Code::NothingToCopy) => {}
                Err(interruption) => return Err(interruption),
            }
        }
        if !tables.is_empty() {
            parent.base.copy = find_copy().await?.map(Box::new);
        }
        Ok(is_fresh)
    }

    /// Ends the copy job of an earlier run, which may hold a replication slot, unless `resumed` continues
    /// it. Its state directory is removed, because that belongs to one folder of the archive.
    async fn cancel_copy(&self, resumed: Option<&JobSpec>) -> Result<()> {
        match state_dir::submitted_from(&self.copy_dir) {
            Some(job) if resumed.is_some_and(|spec| spec.target.url == job.spec.target.url) => {
                return Ok(());
            }
            Some(job) if !job.reported => {
                let options = self.options(&job.spec, Some(&self.copy_dir));
                Box::pin(embedded::cancel_job(
                    options,
                    self.global,
                    self.signals.clone(),
                ))
                .await?;
            }
            _ => {}
        }
        match std::fs::remove_dir_all(&self.copy_dir) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(io_failure(
                Code::StateDirDamaged,
                self.copy_dir.display(),
                &error,
            )),
            _ => Ok(()),
        }
    }

    async fn parent(&self, name: &str) -> Result<ParentBackup> {
        resolve_parent(name, &self.spec, &self.secrets).await
    }

    fn options<'a>(&'a self, spec: &'a JobSpec, state_dir: Option<&'a Path>) -> RunOptions<'a> {
        let options = run_options(self.args, spec, &self.secrets);
        RunOptions {
            state_dir: state_dir.or(options.state_dir),
            ..options
        }
    }

    async fn run_job(&self, spec: JobSpec, state_dir: Option<&Path>) -> Step<CompletedBackup> {
        let running = embedded::run_job(
            self.options(&spec, state_dir),
            self.global,
            self.signals.clone(),
        );
        match Box::pin(running).await? {
            RunOutcome::Done(job) if embedded::require_completed(&job.status).is_ok() => {
                Ok(CompletedBackup { spec, job })
            }
            // The report of a failed job is its error.
            outcome => Err(Interruption::Reported(
                report_outcome(outcome, (&spec, &self.secrets), self.global).await?,
            )),
        }
    }

    async fn report(&self, backup: CompletedBackup) -> Step<u8> {
        let job = (&backup.spec, &self.secrets);
        Ok(report_outcome(RunOutcome::Done(backup.job), job, self.global).await?)
    }

    fn note(&self, text: &str) {
        output::print_note(self.global.quiet, text);
    }
}

fn list(tables: &BTreeSet<String>) -> String {
    Vec::from_iter(tables.iter().map(String::as_str)).join(", ")
}
