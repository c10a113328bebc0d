//! `sterna backup`: dispatches the backup subcommands.
//!
//! Creating a backup runs an ordinary copy job. The other subcommands access the archive directly
//! and need no job or cluster.

mod check;
mod list;
mod prune;
mod retention;
pub mod since;

use std::pin::Pin;

use common::archive::{Manifest, is_archive, is_backup_name, is_of_job};
use common::code::{Code, Failure};
use common::id::JobUid;
use common::job::Endpoint;
use worker::connector::archive::{Bucket, shelf};
use worker::secret::Secrets;

use crate::cli::{BackupCommand, BackupCreateArgs, Global};
use crate::commands::clone;
use crate::error::Result;
use crate::signals::Signals;
use crate::{endpoint, job};

/// A running subcommand that is safe to cancel at any point, because the next run completes its
/// work.
type Asked<'a> = Pin<Box<dyn Future<Output = Result<u8>> + 'a>>;

pub async fn run(command: BackupCommand, global: &Global, mut signals: Signals) -> Result<u8> {
    let asked: Asked<'_> = match command {
        // This runs a job, which handles signals itself in order to stop cleanly.
        BackupCommand::Create(args) => return create(*args, global, signals).await,
        BackupCommand::List(args) => Box::pin(list::list(args, global)),
        BackupCommand::Show(args) => Box::pin(list::show(args, global)),
        BackupCommand::Check(args) => Box::pin(check::run(args, global)),
        BackupCommand::Prune(args) => Box::pin(prune::run(args, global)),
    };
    tokio::select! {
        asked = asked => asked,
        stop = signals.stop() => Ok(stop.exit()),
    }
}

async fn create(args: BackupCreateArgs, global: &Global, signals: Signals) -> Result<u8> {
    checked_archive(args.clone.job.target.as_deref())?;
    let (mut spec, secrets) = job::asked(&args.clone.job)?;
    since::add(&args, &mut spec, &secrets).await?;
    Box::pin(clone::copy(args.clone, (spec, secrets), global, signals)).await
}

/// Returns a usage error if `url` is given but is not an archive URL.
pub fn checked_archive(url: Option<&str>) -> Result<()> {
    let Some(url) = url.filter(|url| !is_archive(url)) else {
        return Ok(());
    };
    let what = format!("{} is not an archive URL", endpoint::redact(url));
    let fix = "use file:///FOLDER or s3://BUCKET/FOLDER; to copy between databases, use `sterna \
         clone`";
    Err(Failure::new(Code::Usage, what).fix(fix))
}

/// Opens an archive for direct access from this process.
fn open(url: &str) -> Result<Bucket> {
    let (endpoint, secrets) = job::archive(url)?;
    Bucket::open(&endpoint, &secrets).map_err(|error| error.failure)
}

/// Returns the directory, name and manifest of the named backup or, by default, of the newest
/// complete backup.
async fn choose(archive: &Bucket, name: Option<&str>) -> Result<(Bucket, String, Manifest)> {
    let Some(name) = name else {
        let chosen = shelf::choose(archive).await;
        return chosen.map_err(|error| error.failure);
    };
    checked_name(name)?;
    let manifest = shelf::manifest(archive, name).await;
    let manifest = manifest.map_err(|error| error.failure)?;
    Ok((archive.within(name), name.to_owned(), manifest))
}

/// Checks the syntax of a backup name without accessing the archive.
pub fn checked_name(name: &str) -> Result<()> {
    if is_backup_name(name) {
        return Ok(());
    }
    let what = format!("{name:?} is not a valid backup name; expected a name such as \
         2026-12-18T170000Z-7f3a9c01");
    Err(Failure::new(Code::NoSuchBackup, what))
}

/// Returns the name of the backup that job `uid` created, or `None` if it cannot be determined.
pub async fn made_by(target: &Endpoint, secrets: &Secrets, uid: &str) -> Option<String> {
    let archive = Bucket::open(target, secrets).ok()?;
    let names = archive.folders().await.ok()?;
    let job = JobUid(uid.to_owned());
    names.into_iter().rev().find(|name| is_of_job(name, &job))
}
