//! Selects the latest suitable backup in an archive whose backups cover different tables.
//!
//! A partial backup is never selected over one that has more of the requested data, and a stale
//! backup is never selected over a recent one. If these rules conflict, the user must name the
//! backup.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;

use common::archive::{
    ArchiveTimestamp, BackupScope, BackupSelection, BackupSource, backup_start_time, is_backup_name,
};
use common::base::error_code::Code;
use common::spec::job::{Endpoint, JobSpec};
use connector_base::{Error, Result};
use futures::{StreamExt, TryStreamExt};

use super::{BackupSummary, CONCURRENT_READS, latest_backup, load_manifest, require_manifest};
use crate::store::object_operations::StoreFolder;

/// Assumed maximum duration of a backup. A backup that started this long before another ended
/// cannot be the newer one.
const DURATION_MS_MAX: u64 = 31 * 86_400_000;
/// A series this far behind the latest backup is considered discontinued. Allows for weekly backups.
pub(crate) const STALE_MS: u64 = 8 * 86_400_000;

/// Finished backups by name.
type BackupsByName<'a> = BTreeMap<&'a str, &'a BackupSummary>;

/// The backup to restore.
#[derive(Debug)]
pub struct SelectedBackup {
    pub name: String,
    /// A newer backup that lacks some of the requested data.
    pub skipped: Option<String>,
}

/// Returns the backup that the URL names, or else the latest one that has the `selection` tables.
pub(crate) async fn select_for_restore(
    archive: &StoreFolder,
    selection: &BackupSelection,
) -> Result<SelectedBackup> {
    if let Some(name) = archive.name().filter(|name| is_backup_name(name)) {
        return Ok(SelectedBackup {
            name: name.to_owned(),
            skipped: None,
        });
    }
    let recent = read_recent_backups(archive, |source| !source.is_partial()).await?;
    let all: BackupsByName<'_> = recent
        .iter()
        .map(|(name, summary)| (name.as_str(), summary))
        .collect();
    let newest = latest_of(&all).ok_or_else(|| no_backup_error(archive))?;
    let what = match latest_of(&covering_backups(archive, &all, selection).await?) {
        Some(name) if all[newest].until.0.since(all[name].until.0) <= STALE_MS => {
            return Ok(SelectedBackup {
                name: name.to_owned(),
                skipped: (name != newest).then(|| newest.to_owned()),
            });
        }
        Some(name) => format!(
            "the latest backup {newest} is partial, and backup {name}, which has all \
             requested data, is more than {} days older",
            STALE_MS / 86_400_000
        ),
        None => format!(
            "the latest backup {newest} lacks data that other backups have, and no single \
             backup has all requested data"
        ),
    };
    Err(Error::permanent(Code::AmbiguousBackup, what))
}

/// Returns the latest backup with the source and table selection of `scope`. Falls back to the same
/// selection from another address, then to any backup; the caller compares the server and the
/// tables.
pub async fn latest_in_series(archive: &StoreFolder, scope: &BackupScope) -> Result<String> {
    if let Some(name) = archive.name().filter(|name| is_backup_name(name)) {
        return Ok(name.to_owned());
    }
    let same_scope = |source: &BackupSource| source.scope.as_ref().is_none_or(|own| own == scope);
    let same_selection = |source: &BackupSource| source.selection() == Some(&scope.selection);
    let recent = read_recent_backups(archive, same_scope).await?;
    let latest_with = |fits: &dyn Fn(&BackupSource) -> bool| {
        let fitting = recent.iter().filter(|(_, summary)| fits(&summary.source));
        latest_backup(fitting.map(|(name, summary)| (name.as_str(), summary))).map(str::to_owned)
    };
    latest_with(&same_scope)
        .or_else(|| latest_with(&same_selection))
        .or_else(|| latest_with(&|_| true))
        .ok_or_else(|| no_backup_error(archive))
}

/// Returns the backups in `all` that cover the request. A table selection is excluded if it omits
/// `requested` data that the latest backup of another selection has.
pub(crate) async fn covering_backups<'a>(
    archive: &StoreFolder,
    all: &BackupsByName<'a>,
    requested: &BackupSelection,
) -> Result<BackupsByName<'a>> {
    let last: BTreeMap<Option<&BackupSelection>, &str> = all
        .iter()
        .map(|(name, summary)| (summary.source.selection(), *name))
        .collect();
    let mut covering = all.clone();
    if last.len() < 2 {
        return Ok(covering);
    }
    let mut contents = Vec::new();
    for (selection, name) in last {
        let tables = require_manifest(archive, name).await?.tables;
        let names: Vec<&str> = tables.iter().map(|table| table.name.as_str()).collect();
        contents.push((selection, selected_tables(requested, &names)));
    }
    for (selection, tables) in &contents {
        let Some(own) = selection else { continue };
        let omits_data = contents.iter().any(|(other, other_tables)| {
            // A table that the patterns select and the backup lacks did not exist at the time.
            let absent: Vec<&str> = other_tables
                .difference(tables)
                .map(String::as_str)
                .collect();
            let has_original_rows =
                other.is_some_and(|other| other.rules.is_none()) && !other_tables.is_empty();
            selected_tables(own, &absent).len() < absent.len()
                || (own.rules.is_some() && has_original_rows)
        });
        if omits_data {
            covering.retain(|_, summary| summary.source.selection() != *selection);
        }
    }
    Ok(covering)
}

fn selected_tables(selection: &BackupSelection, tables: &[&str]) -> BTreeSet<String> {
    let mut spec = JobSpec::new("", Endpoint::new(""), Endpoint::new(""));
    spec.include.extend(selection.include.iter().cloned());
    spec.exclude.extend(selection.exclude.iter().cloned());
    spec.select(tables)
        .0
        .into_iter()
        .map(str::to_owned)
        .collect()
}

fn latest_of<'a>(backups: &BackupsByName<'a>) -> Option<&'a str> {
    latest_backup(backups.iter().map(|(name, one)| (*name, *one)))
}

/// Reads manifests from newest to oldest, stopping when no remaining backup can be more recent than
/// one that satisfies `suffices`.
async fn read_recent_backups(
    archive: &StoreFolder,
    suffices: impl Fn(&BackupSource) -> bool,
) -> Result<Vec<(String, BackupSummary)>> {
    let mut names = archive.folders().await?;
    names.retain(|name| is_backup_name(name));
    let reads = names
        .into_iter()
        .rev()
        .map(|name| load_manifest(archive, name));
    let mut reads = pin!(futures::stream::iter(reads).buffered(CONCURRENT_READS));
    let (mut found, mut until, mut unreadable) = (Vec::new(), None::<ArchiveTimestamp>, None);
    while let Some((name, manifest)) = reads.try_next().await? {
        let started = backup_start_time(&name).unwrap_or_default();
        if until.is_some_and(|until| until.0.since(started) > DURATION_MS_MAX) {
            break;
        }
        match manifest {
            Some(Ok(manifest)) => {
                if suffices(&manifest.source) {
                    // Never fall back silently from a damaged backup to an older one.
                    if let Some(failure) = unreadable {
                        return Err(Error::refused(failure));
                    }
                    until = until.max(Some(manifest.until()));
                }
                found.push((name, BackupSummary::of(&manifest)));
            }
            Some(Err(failure)) if found.is_empty() => return Err(Error::refused(failure)),
            Some(Err(failure)) if until.is_none() => unreadable = Some(failure),
            Some(Err(_)) | None => {}
        }
    }
    Ok(found)
}

fn no_backup_error(archive: &StoreFolder) -> Error {
    let what = format!("archive {} contains no complete backup", archive.url());
    Error::permanent(Code::NoSuchBackup, what)
}
