//! `sterna backup`: dispatches the backup subcommands.
//!
//! Creating a backup runs ordinary copy jobs. The other subcommands access the archive directly
//! and need no job or cluster.

mod check_integrity;
mod create;
pub(super) mod incremental;
mod list_and_show;
mod log;
mod prune;
mod retention;

use std::pin::Pin;

use common::archive::{Manifest, is_archive, is_backup_name, is_backup_of_job};
use common::base::error_code::{Code, Failure};
use common::base::id::JobUid;
use common::spec::job::Endpoint;
use connector_archive::StoreFolder;
use connector_archive::backup::backup_catalog;
use connector_base::shared::connection::secrets::Secrets;

use crate::cli::{BackupCommand, GlobalArgs};
use crate::config::{endpoint_url, job_builder};
use crate::output::error::Result;
use crate::signals::Signals;

/// A running subcommand that is safe to cancel at any point, because the next run completes its
/// work.
type CancellableCommand<'a> = Pin<Box<dyn Future<Output = Result<u8>> + 'a>>;

pub async fn run(command: BackupCommand, global: &GlobalArgs, mut signals: Signals) -> Result<u8> {
    let work: CancellableCommand<'_> = match command {
        // This runs a job, which handles signals itself in order to stop cleanly.
        BackupCommand::Create(args) => return create::run(*args, global, signals).await,
        BackupCommand::List(args) => Box::pin(list_and_show::list(args, global)),
        BackupCommand::Show(args) => Box::pin(list_and_show::show(args, global)),
        BackupCommand::Log(args) => Box::pin(log::run(args, global)),
        BackupCommand::Check(args) => Box::pin(check_integrity::run(args, global)),
        BackupCommand::Prune(args) => Box::pin(prune::run(args, global)),
    };
    tokio::select! {
        work = work => work,
        stop = signals.wait_for_stop() => Ok(stop.exit_code()),
    }
}

/// Returns a usage error if `url` is given but is not an archive URL.
pub fn require_archive_url(url: Option<&str>) -> Result<()> {
    let Some(url) = url.filter(|url| !is_archive(url)) else {
        return Ok(());
    };
    let what = format!("{} is not an archive URL", endpoint_url::redact(url));
    let fix = "use file:///FOLDER or s3://BUCKET/FOLDER; to copy between databases, use `sterna \
         clone`";
    Err(Failure::new(Code::Usage, what).fix(fix))
}

/// Opens an archive for direct access from this process.
fn open_archive(url: &str) -> Result<StoreFolder> {
    let (endpoint, secrets) = job_builder::parse_archive(url)?;
    StoreFolder::open(&endpoint, &secrets).map_err(|error| error.failure)
}

/// Returns the directory, name and manifest of the named backup or, by default, of the newest
/// complete backup.
async fn select_backup(
    archive: &StoreFolder,
    name: Option<&str>,
) -> Result<(StoreFolder, String, Manifest)> {
    let Some(name) = name else {
        let chosen = backup_catalog::resolve_backup(archive).await;
        return chosen.map_err(|error| error.failure);
    };
    validate_backup_name(name)?;
    let manifest = backup_catalog::require_manifest(archive, name).await;
    let manifest = manifest.map_err(|error| error.failure)?;
    Ok((archive.within(name), name.to_owned(), manifest))
}

/// Checks the syntax of a backup name without accessing the archive.
pub fn validate_backup_name(name: &str) -> Result<()> {
    if is_backup_name(name) {
        return Ok(());
    }
    let what = format!(
        "{name:?} is not a valid backup name; expected a name such as \
         2026-12-18T170000Z-7f3a9c01"
    );
    Err(Failure::new(Code::NoSuchBackup, what))
}

/// Returns the name of the backup that job `uid` created, or `None` if it cannot be determined.
pub async fn find_job_backup(target: &Endpoint, secrets: &Secrets, uid: &str) -> Option<String> {
    let archive = StoreFolder::open(target, secrets).ok()?;
    let names = archive.folders().await.ok()?;
    let job = JobUid(uid.to_owned());
    names
        .into_iter()
        .rev()
        .find(|name| is_backup_of_job(name, &job))
}
