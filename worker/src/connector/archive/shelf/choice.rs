//! Selects the latest suitable backup in an archive whose backups cover different tables.
//!
//! A partial backup is never selected over one that has more of the requested data, and a stale
//! backup is never selected over a recent one. If these rules conflict, the user must name the
//! backup.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;

use common::archive::{Moment, Scope, Selection, Source, is_backup_name, taken_at};
use common::code::Code;
use common::job::{Endpoint, JobSpec};
use futures::{StreamExt, TryStreamExt};

use super::super::bucket::Bucket;
use super::{READS, Summary, latest, manifest, parsed};
use crate::connector::{Error, Result};

/// Assumed maximum duration of a backup. A backup that started this long before another ended
/// cannot be the newer one.
const DURATION_MS_MAX: u64 = 31 * 86_400_000;
/// A series this far behind the latest backup is considered discontinued. Allows for weekly backups.
pub(crate) const STALE_MS: u64 = 8 * 86_400_000;

/// Finished backups by name.
type Backups<'a> = BTreeMap<&'a str, &'a Summary>;

/// The backup to restore.
#[derive(Debug)]
pub struct Chosen {
    pub name: String,
    /// A newer backup that lacks some of the requested data.
    pub skipped: Option<String>,
}

/// Returns the backup that the URL names, or else the latest one that has the `wanted` tables.
pub async fn for_restore(archive: &Bucket, wanted: &Selection) -> Result<Chosen> {
    if let Some(name) = archive.name().filter(|name| is_backup_name(name)) {
        return Ok(Chosen {
            name: name.to_owned(),
            skipped: None,
        });
    }
    let recent = recent(archive, |source| !source.is_partial()).await?;
    let all: Backups<'_> = recent
        .iter()
        .map(|(name, one)| (name.as_str(), one))
        .collect();
    let newest = latest_of(&all).ok_or_else(|| no_backup(archive))?;
    let what = match latest_of(&covering(archive, &all, wanted).await?) {
        Some(name) if all[newest].until.0.since(all[name].until.0) <= STALE_MS => {
            return Ok(Chosen {
                name: name.to_owned(),
                skipped: (name != newest).then(|| newest.to_owned()),
            });
        }
        Some(name) => format!(
            "the latest backup {newest} is partial, and backup {name}, which has all \
             requested data, is more than {} days older",
            STALE_MS / 86_400_000
        ),
        None => format!("the latest backup {newest} lacks data that other backups have, and no single \
             backup has all requested data"),
    };
    Err(Error::permanent(Code::AmbiguousBackup, what))
}

/// Returns the latest backup with the source and table selection of `scope`. Falls back to the same
/// selection from another address, then to any backup; the caller compares the server and the
/// tables.
pub async fn in_series(archive: &Bucket, scope: &Scope) -> Result<String> {
    if let Some(name) = archive.name().filter(|name| is_backup_name(name)) {
        return Ok(name.to_owned());
    }
    let same_scope = |source: &Source| source.scope.as_ref().is_none_or(|own| own == scope);
    let same_selection = |source: &Source| source.selection() == Some(&scope.selection);
    let recent = recent(archive, same_scope).await?;
    let latest_with = |fits: &dyn Fn(&Source) -> bool| {
        let fitting = recent.iter().filter(|(_, one)| fits(&one.source));
        latest(fitting.map(|(name, one)| (name.as_str(), one))).map(str::to_owned)
    };
    latest_with(&same_scope)
        .or_else(|| latest_with(&same_selection))
        .or_else(|| latest_with(&|_| true))
        .ok_or_else(|| no_backup(archive))
}

/// Returns the backups in `all` that cover the request. A table selection is excluded if it omits
/// `wanted` data that the latest backup of another selection has.
pub(crate) async fn covering<'a>(
    archive: &Bucket,
    all: &Backups<'a>,
    wanted: &Selection,
) -> Result<Backups<'a>> {
    let last: BTreeMap<Option<&Selection>, &str> = all
        .iter()
        .map(|(name, one)| (one.source.selection(), *name))
        .collect();
    let mut covering = all.clone();
    if last.len() < 2 {
        return Ok(covering);
    }
    let mut contents = Vec::new();
    for (selection, name) in last {
        let tables = manifest(archive, name).await?.tables;
        let names: Vec<&str> = tables.iter().map(|table| table.name.as_str()).collect();
        contents.push((selection, selected(wanted, &names)));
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
            selected(own, &absent).len() < absent.len()
                || (own.rules.is_some() && has_original_rows)
        });
        if omits_data {
            covering.retain(|_, one| one.source.selection() != *selection);
        }
    }
    Ok(covering)
}

fn selected(selection: &Selection, tables: &[&str]) -> BTreeSet<String> {
    let mut spec = JobSpec::new("", Endpoint::new(""), Endpoint::new(""));
    spec.include.extend(selection.include.iter().cloned());
    spec.exclude.extend(selection.exclude.iter().cloned());
    spec.select(tables)
        .0
        .into_iter()
        .map(str::to_owned)
        .collect()
}

fn latest_of<'a>(backups: &Backups<'a>) -> Option<&'a str> {
    latest(backups.iter().map(|(name, one)| (*name, *one)))
}

/// Reads manifests from newest to oldest, stopping when no remaining backup can be more recent than
/// one that satisfies `suffices`.
async fn recent(
    archive: &Bucket,
    suffices: impl Fn(&Source) -> bool,
) -> Result<Vec<(String, Summary)>> {
    let mut names = archive.folders().await?;
    names.retain(|name| is_backup_name(name));
    let reads = names.into_iter().rev().map(|name| parsed(archive, name));
    let mut reads = pin!(futures::stream::iter(reads).buffered(READS));
    let (mut found, mut until, mut unreadable) = (Vec::new(), None::<Moment>, None);
    while let Some((name, manifest)) = reads.try_next().await? {
        let began = taken_at(&name).unwrap_or_default();
        if until.is_some_and(|until| until.0.since(began) > DURATION_MS_MAX) {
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
                found.push((name, Summary::of(&manifest)));
            }
            Some(Err(failure)) if found.is_empty() => return Err(Error::refused(failure)),
            Some(Err(failure)) if until.is_none() => unreadable = Some(failure),
            Some(Err(_)) | None => {}
        }
    }
    Ok(found)
}

fn no_backup(archive: &Bucket) -> Error {
    let what = format!("archive {} contains no complete backup", archive.url());
    Error::permanent(Code::NoSuchBackup, what)
}
