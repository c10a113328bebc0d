//! Selects the latest suitable backup in an archive whose backups cover different tables.
//!
//! A partial backup is never selected over one that has more of the requested data, and a stale
//! backup is never selected over a recent one. If these rules conflict, or the archive has several
//! sources or an unreadable backup, the user must name the backup.

use std::collections::{BTreeMap, BTreeSet};

use common::archive::{BackupScope, BackupSelection, BackupSource, is_backup_name};
use common::base::error_code::Code;
use common::spec::job::{Endpoint, JobSpec};
use connector_base::{Error, Result};

use super::{
    BackupState, BackupSummary, ListedBackup, complete_backups, latest_backup, list_backups,
    require_manifest,
};
use crate::store::object_operations::StoreFolder;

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
    let found = list_backups(archive).await?;
    let all = complete_backups(&found);
    require_readable(&found, latest_of(&all))?;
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
    let found = list_backups(archive).await?;
    let all = complete_backups(&found);
    let latest = latest_with(&all, same_scope)
        .or_else(|| latest_with(&all, same_selection))
        .or_else(|| latest_of(&all));
    latest
        .map(str::to_owned)
        .ok_or_else(|| no_backup_error(archive))
}

/// Returns the backups in `all` that cover the request. A table selection is excluded if it omits
/// `requested` data that the latest backup of another selection has.
pub(crate) async fn covering_backups<'a>(
    archive: &StoreFolder,
    all: &BackupsByName<'a>,
    requested: &BackupSelection,
) -> Result<BackupsByName<'a>> {
    require_one_source(all)?;
    let mut oldest_first = Vec::from_iter(all);
    oldest_first.sort_by_key(|(_, summary)| summary.order());
    let last: BTreeMap<Option<&BackupSelection>, &str> = oldest_first
        .into_iter()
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

fn latest_with<'a>(
    backups: &BackupsByName<'a>,
    fits: impl Fn(&BackupSource) -> bool,
) -> Option<&'a str> {
    let mut fitting = backups.clone();
    fitting.retain(|_, summary| fits(&summary.source));
    latest_of(&fitting)
}

/// Fails if a backup is unreadable. It may be newer than `latest`, whatever its name says.
fn require_readable(found: &[ListedBackup], latest: Option<&str>) -> Result<()> {
    for backup in found {
        if let BackupState::Unreadable(failure) = &backup.state {
            let mut failure = failure.clone();
            failure.fixes.extend(latest.map(|latest| {
                format!(
                    "backup {} may be the latest: select a readable one, such as --backup {latest}, \
                     or delete its directory",
                    backup.name
                )
            }));
            return Err(Error::refused(failure));
        }
    }
    Ok(())
}

/// Fails if the backups have several sources. Two addresses are one source only if a chain continues
/// from one to the other: a staging server that was cloned from production has the same identity.
fn require_one_source(all: &BackupsByName<'_>) -> Result<()> {
    let location = |name: &str| Some(all.get(name)?.source.scope.as_ref()?.location.as_str());
    let sources = BTreeSet::from_iter(all.keys().filter_map(|name| location(name)));
    let links = BTreeSet::from_iter(all.iter().filter_map(|(name, backup)| {
        Some([location(name)?, location(backup.parent.as_deref()?)?])
    }));
    let mut linked = BTreeSet::from_iter(sources.first().copied());
    for _ in &sources {
        for link in &links {
            if link.iter().any(|end| linked.contains(end)) {
                linked.extend(*link);
            }
        }
    }
    if linked == sources {
        return Ok(());
    }
    let describe = |source: &str| {
        let is_own = |own: &BackupSource| {
            own.scope
                .as_ref()
                .is_some_and(|scope| scope.location == source)
        };
        format!(
            "{source} (latest backup: {})",
            latest_with(all, is_own).unwrap_or_default()
        )
    };
    let sources = Vec::from_iter(sources.into_iter().map(describe)).join(", ");
    let what = format!("the archive holds backups of several sources: {sources}");
    Err(Error::permanent(Code::AmbiguousBackup, what))
}

fn no_backup_error(archive: &StoreFolder) -> Error {
    let what = format!("archive {} contains no complete backup", archive.url());
    Error::permanent(Code::NoSuchBackup, what)
}

#[cfg(test)]
mod tests {
    use super::super::tests::summary;
    use super::*;

    #[test]
    fn only_a_chain_makes_two_addresses_one_source() {
        let backup = |location: &str, parent: Option<&str>| {
            let mut backup = summary(0, None);
            backup.parent = parent.map(str::to_owned);
            backup.source.scope = Some(BackupScope {
                location: location.to_owned(),
                selection: BackupSelection::default(),
            });
            backup
        };
        let (first, moved) = (backup("db1", None), backup("db2", Some("first")));
        let (returned, staging) = (backup("db1", Some("moved")), backup("db3", None));
        let mut all = BTreeMap::from([
            ("first", &first),
            ("moved", &moved),
            ("returned", &returned),
        ]);
        assert!(require_one_source(&all).is_ok());
        all.insert("staging", &staging);
        let refused = require_one_source(&all).expect_err("no chain reaches db3");
        assert_eq!(refused.failure.code, Code::AmbiguousBackup);
    }
}
