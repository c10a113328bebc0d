//! `sterna backup`: dispatches the backup subcommands.
//!
//! Creating a backup runs ordinary copy jobs. The other subcommands access the archive directly
//! and need no job or cluster.

mod check_integrity;
mod create;
mod list_and_show;
mod log;
mod prune;
mod retention;

use std::pin::Pin;

use common::archive::Manifest;
use connector_archive::StoreFolder;
use connector_archive::backup::backup_catalog;

use super::backup_selection::validate_backup_name;
use crate::cli::{BackupCommand, GlobalArgs};
use crate::config::job_builder;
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
