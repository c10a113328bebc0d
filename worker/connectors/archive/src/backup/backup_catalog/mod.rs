//! Lists, resolves, publishes, abandons and deletes the backups in an archive.
//!
//! Publishing and abandoning a backup both conditionally create the manifest object, so exactly one
//! succeeds, independent of clocks. An abandoned backup can never complete, and the files of a
//! complete backup are never treated as leftovers.
//!
//! A *chain* is a full backup followed by incremental backups, each based on the previous one.
//! Backups are ordered by [`BackupSummary::order`], because a name shows only one machine's clock.

pub mod latest_selection;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use common::archive::{
    AbandonedMarker, ArchiveTimestamp, BackupKind, BackupSelection, BackupSource, MANIFEST_FILE,
    Manifest, is_backup_name, parse_abandoned_marker,
};
use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::{JobUid, Millis};
use common::cdc::{LogOrder, Position};
use connector_base::shared::clock::now_ms;
use connector_base::{Error, Result};
use futures::{StreamExt, TryStreamExt};

use super::two_phase_commit_records::BackupJobRecords;
use crate::incremental::change_file_writer::CHANGES_PREFIX;
use crate::store::object_operations::{ListedObject, ObjectCreateOutcome, StoreFolder};

/// Maximum number of manifests read concurrently.
const CONCURRENT_READS: usize = 16;

/// Returns this machine's wall-clock time, for informational timestamps.
pub fn current_time() -> ArchiveTimestamp {
    ArchiveTimestamp(Millis(now_ms()))
}

/// A backup folder found in an archive, with its state.
#[derive(Clone, Debug)]
pub struct ListedBackup {
    pub name: String,
    pub state: BackupState,
}

#[derive(Clone, Debug)]
pub enum BackupState {
    Whole(Box<BackupSummary>),
    /// The backup is in progress, or its job was interrupted.
    Unfinished(IncompleteBackup),
    /// The backup was abandoned at the given time and can never complete.
    GivenUp(ArchiveTimestamp, IncompleteBackup),
    /// The manifest is damaged or has a format that this version does not support.
    Unreadable(Failure),
}

/// The metadata and totals of a manifest, without its file lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSummary {
    pub kind: BackupKind,
    pub parent: Option<String>,
    pub job: JobUid,
    pub began: ArchiveTimestamp,
    pub ended: ArchiveTimestamp,
    /// The time up to which the backup contains all transactions; see [`Manifest::until`].
    pub until: ArchiveTimestamp,
    /// See [`Manifest::rank`].
    pub rank: ArchiveTimestamp,
    pub source: BackupSource,
    pub to: Option<Position>,
    pub tables: usize,
    pub rows: u64,
    pub bytes: u64,
    /// Whether some tables cannot be restored from this backup, because they await a new copy.
    pub has_outdated_tables: bool,
    /// See [`Manifest::superseded_by`].
    pub superseded_by: Option<String>,
}

impl BackupSummary {
    pub fn of(manifest: &Manifest) -> BackupSummary {
        BackupSummary {
            kind: manifest.kind,
            parent: manifest.parent.clone(),
            job: JobUid(manifest.job.clone()),
            began: manifest.began,
            ended: manifest.ended,
            until: manifest.until(),
            rank: manifest.rank.unwrap_or(manifest.until()),
            source: manifest.source.clone(),
            to: manifest.to.clone(),
            tables: manifest.tables.len(),
            rows: manifest.rows(),
            bytes: manifest.bytes(),
            has_outdated_tables: !manifest.table_changes.outdated.is_empty(),
            superseded_by: manifest.superseded_by.clone(),
        }
    }

    /// Returns the key that sorts backups from the oldest data to the newest. The last backup of a
    /// chain shares its rank with the full backup that supersedes it.
    pub fn order(&self) -> (ArchiveTimestamp, bool, Option<LogOrder>) {
        let position = self.to.as_ref().map(|to| to.order);
        (self.rank, self.superseded_by.is_none(), position)
    }
}

/// Statistics on the files of an unfinished or abandoned backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IncompleteBackup {
    pub objects: usize,
    pub bytes: u64,
    /// Time of the last write according to the store's clock, or `None` if there are no files.
    pub written: Option<Millis>,
    /// Name of the parent backup, if the backup is incremental.
    pub parent: Option<String>,
}

/// One backup in a chain, with its folder and manifest.
#[derive(Clone, Debug)]
pub struct ChainLink {
    pub folder: StoreFolder,
    pub name: String,
    pub manifest: Manifest,
}

/// Lists all backups in the archive by name, except that each follows its ancestors.
pub async fn list_backups(archive: &StoreFolder) -> Result<Vec<ListedBackup>> {
    let mut names = archive.folders().await?;
    names.retain(|name| is_backup_name(name));
    let reads = names.into_iter().map(|name| inspect_backup(archive, name));
    let reads = futures::stream::iter(reads).buffered(CONCURRENT_READS);
    let mut found: Vec<ListedBackup> = reads.try_collect().await?;
    let parents: BTreeMap<String, String> = complete_backups(&found)
        .into_iter()
        .filter_map(|(name, backup)| Some((name.to_owned(), backup.parent.clone()?)))
        .collect();
    found.sort_by_cached_key(|backup| {
        let chain = std::iter::successors(Some(&backup.name), |name| parents.get(*name));
        // Bound the chain in case the parent links form a cycle.
        let chain = Vec::from_iter(chain.take(parents.len() + 1));
        (chain.iter().copied().max().cloned(), chain.len())
    });
    Ok(found)
}

/// Reads the complete backups other than the `known` ones. One that stays unreadable is skipped, because
/// it must not fail another backup.
pub(crate) async fn read_other_backups(
    archive: &StoreFolder,
    known: &BTreeSet<String>,
) -> Result<BTreeMap<String, BackupSummary>> {
    let mut names = archive.folders().await?;
    names.retain(|name| is_backup_name(name) && !known.contains(name));
    let reads = names.into_iter().map(|name| load_manifest(archive, name));
    let mut reads = futures::stream::iter(reads).buffered(CONCURRENT_READS);
    let mut found = BTreeMap::new();
    while let Some(read) = reads.next().await {
        match read {
            Ok((name, Some(Ok(manifest)))) => {
                drop(found.insert(name, BackupSummary::of(&manifest)))
            }
            Err(error) if error.class != ErrorClass::Permanent => return Err(error),
            _ => {}
        }
    }
    Ok(found)
}

/// Returns the rank of a new backup. It comes after `follows`, and after the `concurrent` backups that
/// end at an earlier position of the same change log.
pub(crate) fn rank_among(
    concurrent: &BTreeMap<String, BackupSummary>,
    new: &BackupSummary,
    follows: Option<ArchiveTimestamp>,
) -> ArchiveTimestamp {
    // The full backup must remain the latest one, which the next incremental backup continues.
    if let Some(full) = follows.filter(|_| new.superseded_by.is_some()) {
        return full;
    }
    let ends_earlier = |other: &BackupSummary| {
        let positions = other.to.as_ref().zip(new.to.as_ref());
        other.source.identity == new.source.identity
            && positions.is_some_and(|(other, new)| other.order <= new.order)
    };
    let earlier = concurrent.values().filter(|other| ends_earlier(other));
    let ranks = earlier.map(|other| other.rank).chain(follows);
    // A snapshot has the data of its start.
    let dated = if new.to.is_some() {
        new.until
    } else {
        new.began
    };
    ranks.fold(dated, |rank, earlier| {
        rank.max(ArchiveTimestamp(Millis(earlier.0.0 + 1)))
    })
}

/// Returns the complete backups among `found`, by name.
pub fn complete_backups(found: &[ListedBackup]) -> BTreeMap<&str, &BackupSummary> {
    let complete = found.iter().filter_map(|found| match &found.state {
        BackupState::Whole(summary) => Some((found.name.as_str(), &**summary)),
        _ => None,
    });
    complete.collect()
}

async fn inspect_backup(archive: &StoreFolder, name: String) -> Result<ListedBackup> {
    let folder = archive.within(&name);
    let state = match read_manifest(&folder).await? {
        None => {
            let mut rest = summarize_incomplete(&folder).await?;
            // Ignore errors: the job may be deleting its records concurrently.
            let opened = BackupJobRecords(folder).start_record().await.ok().flatten();
            rest.parent = opened.and_then(|opened| opened.parent);
            BackupState::Unfinished(rest)
        }
        Some(Err(failure)) => BackupState::Unreadable(failure),
        Some(Ok(text)) => match (parse_abandoned_marker(&text), Manifest::parse(&name, &text)) {
            (Some(note), _) => {
                BackupState::GivenUp(note.given_up, summarize_incomplete(&folder).await?)
            }
            (None, Ok(manifest)) => BackupState::Whole(Box::new(BackupSummary::of(&manifest))),
            (None, Err(failure)) => BackupState::Unreadable(failure),
        },
    };
    Ok(ListedBackup { name, state })
}

async fn summarize_incomplete(folder: &StoreFolder) -> Result<IncompleteBackup> {
    let mut entries = folder.list("").await?;
    entries.retain(|entry| entry.path != MANIFEST_FILE);
    Ok(IncompleteBackup {
        objects: entries.len(),
        bytes: entries.iter().map(|entry| entry.bytes).sum(),
        written: entries.iter().map(|entry| entry.modified).max(),
        parent: None,
    })
}

/// Reads the manifest of backup `name`. Fails if the backup is missing or incomplete.
pub async fn require_manifest(archive: &StoreFolder, name: &str) -> Result<Manifest> {
    let found = find_manifest(&archive.within(name)).await?;
    found.ok_or_else(|| {
        let what = format!(
            "archive {} has no complete backup named {name}",
            archive.url()
        );
        Error::permanent(Code::NoSuchBackup, what)
    })
}

/// Reads the manifest of the table copy in `folder`, which an incremental backup depends on.
pub(crate) async fn require_table_copy(folder: &StoreFolder) -> Result<Manifest> {
    find_manifest(folder).await?.ok_or_else(|| {
        let what = format!("the table copy {} is missing", folder.url());
        Error::permanent(Code::ArchiveDamaged, what)
    })
}

/// Returns the folder, name and manifest of the backup that the URL refers to. If the URL refers to
/// a whole archive, selects the latest complete backup.
pub async fn resolve_backup(archive: &StoreFolder) -> Result<(StoreFolder, String, Manifest)> {
    if let Some(name) = archive.name().filter(|name| is_backup_name(name)) {
        let missing = || {
            let what = format!("backup {} does not exist or is incomplete", archive.url());
            Error::permanent(Code::NoSuchBackup, what)
        };
        let manifest = find_manifest(archive).await?.ok_or_else(missing)?;
        return Ok((archive.clone(), name.to_owned(), manifest));
    }
    let name = latest_selection::select_for_restore(archive, &BackupSelection::default())
        .await?
        .name;
    let manifest = require_manifest(archive, &name).await?;
    Ok((archive.within(&name), name, manifest))
}

/// Returns the complete backup with the most recent data.
pub fn latest_backup<'a>(
    complete: impl Iterator<Item = (&'a str, &'a BackupSummary)> + Clone,
) -> Option<&'a str> {
    let parents = complete
        .clone()
        .filter_map(|(_, summary)| summary.parent.as_deref());
    let parents: BTreeSet<&str> = parents.collect();
    // A backup is always newer than its parent, regardless of timestamps.
    let leaves = complete.filter(|(name, _)| !parents.contains(name));
    let latest = leaves.max_by_key(|(name, summary)| (summary.order(), *name));
    latest.map(|(name, _)| name)
}

/// Returns the readable manifest with the last name, if there is one.
pub(crate) async fn last_manifest(archive: &StoreFolder) -> Result<Option<Manifest>> {
    let mut names = archive.folders().await?;
    names.retain(|name| is_backup_name(name));
    for name in names.into_iter().rev() {
        if let (_, Some(Ok(manifest))) = load_manifest(archive, name).await? {
            return Ok(Some(manifest));
        }
    }
    Ok(None)
}

/// A manifest file: None if there is none, an error if this one backup is unreadable.
type ManifestFile<T> = Option<std::result::Result<T, Failure>>;

async fn read_manifest(folder: &StoreFolder) -> Result<ManifestFile<Bytes>> {
    match folder.get(MANIFEST_FILE).await {
        Err(error) if error.failure.code == Code::ArchiveDamaged => Ok(Some(Err(error.failure))),
        text => Ok(text?.map(Ok)),
    }
}

/// Reads and parses the manifest of backup `name`. An unfinished or abandoned backup has none.
async fn load_manifest(
    archive: &StoreFolder,
    name: String,
) -> Result<(String, ManifestFile<Manifest>)> {
    let manifest = match read_manifest(&archive.within(&name)).await? {
        Some(Ok(text)) if parse_abandoned_marker(&text).is_some() => None,
        text => text.map(|text| Manifest::parse(&name, &text?)),
    };
    Ok((name, manifest))
}

/// Returns the folder of backup `name`. `archive` may be the archive root or the folder of any
/// backup in it.
pub(crate) fn backup_folder(archive: &StoreFolder, name: &str) -> StoreFolder {
    match archive.name() {
        Some(own) if own == name => archive.clone(),
        Some(own) if is_backup_name(own) => archive.beside(name),
        _ => archive.within(name),
    }
}

/// Loads the backups needed to restore `name`, from the full backup to `name` itself. An empty name
/// selects the backup as `resolve_backup` does.
pub async fn load_chain(archive: &StoreFolder, name: &str) -> Result<Vec<ChainLink>> {
    let (folder, name, manifest) = if name.is_empty() {
        resolve_backup(archive).await?
    } else {
        resolve_backup(&backup_folder(archive, name)).await?
    };
    let mut chain = vec![ChainLink {
        folder,
        name,
        manifest,
    }];
    while let Some(last) = chain.last()
        && let Some(parent) = last.manifest.parent.clone()
    {
        let found = load_parent(last, &parent).await?;
        if chain.iter().any(|link| link.name == parent) {
            return Err(broken_chain_error(
                last,
                "depends on it in turn, which forms a cycle",
            ));
        }
        chain.push(found);
    }
    chain.reverse();
    Ok(chain)
}

fn broken_chain_error(child: &ChainLink, why: &str) -> Error {
    let parent = child.manifest.parent.as_deref().unwrap_or_default();
    let name = &child.name;
    let what = format!("cannot restore backup {name}: its parent backup {parent} {why}");
    Error::permanent(Code::ArchiveDamaged, what)
}

/// Loads the parent backup of `child` and checks that the two match.
async fn load_parent(child: &ChainLink, parent: &str) -> Result<ChainLink> {
    let folder = child.folder.beside(parent);
    let manifest = match find_manifest(&folder).await {
        Ok(Some(manifest)) => manifest,
        Ok(None) => return Err(broken_chain_error(child, "is missing")),
        Err(mut error) => {
            let what = &error.failure.what;
            error.failure.what = format!(
                "backup {} depends on parent backup {parent}: {what}",
                child.name
            );
            return Err(error);
        }
    };
    match child.manifest.misfit(&manifest) {
        Some(why) => Err(broken_chain_error(
            child,
            &format!("does not match: the child backup {why}"),
        )),
        None => Ok(ChainLink {
            folder,
            name: parent.to_owned(),
            manifest,
        }),
    }
}

/// Reads the manifest in the folder `backup`. Returns `None` if there is none, and an error if the
/// backup was abandoned.
pub async fn find_manifest(backup: &StoreFolder) -> Result<Option<Manifest>> {
    let name = backup.name().unwrap_or_default();
    let text = backup.get(MANIFEST_FILE).await?;
    text.map(|text| Manifest::parse(name, &text).map_err(Error::refused))
        .transpose()
}

/// Lists the data and change files in a backup's folder that its manifest omits. Failed attempts
/// and workers that resume after the job has ended leave such files.
pub async fn list_orphan_files(
    backup: &StoreFolder,
    manifest: &Manifest,
) -> Result<Vec<ListedObject>> {
    Ok(filter_orphan_files(backup.list("").await?, manifest))
}

/// Filters a listing of a backup's folder to the data and change files that `manifest` omits.
pub(crate) fn filter_orphan_files(
    mut entries: Vec<ListedObject>,
    manifest: &Manifest,
) -> Vec<ListedObject> {
    let referenced: BTreeSet<&str> = { manifest.objects() }
        .map(|object| object.path.as_str())
        .collect();
    let is_data = |path: &str| {
        let folder = path.split('/').next();
        folder == Some("data") || folder == Some(CHANGES_PREFIX)
    };
    let is_orphan = |path: &str| is_data(path) && !referenced.contains(path);
    entries.retain(|entry| is_orphan(&entry.path));
    entries
}

/// Completes a backup by writing its manifest, and returns the stored manifest. Idempotent: if
/// another worker of the job published first, its manifest is returned and may have different
/// timestamps.
pub async fn publish_manifest(backup: &StoreFolder, manifest: &Manifest) -> Result<Manifest> {
    let entries = backup.list("").await?;
    let stored_size = |path: &str| {
        let at = entries.binary_search_by(|entry| entry.path.as_str().cmp(path));
        at.ok().map(|at| entries[at].bytes)
    };
    // Detect externally deleted files now instead of during a restore.
    if let Some(lost) =
        { manifest.objects() }.find(|object| stored_size(&object.path) != Some(object.bytes))
    {
        let what = format!(
            "cannot complete the backup: file {}/{} was deleted or changed size after it was \
             written",
            backup.url(),
            lost.path
        );
        return Err(Error::permanent(Code::ArchiveDamaged, what));
    }
    let (name, text) = (backup.name().unwrap_or_default(), manifest.to_text());
    // A backup that a restore would reject must not count as finished.
    Manifest::parse(name, text.as_bytes()).map_err(Error::refused)?;
    match backup.create(MANIFEST_FILE, Bytes::from(text)).await? {
        ObjectCreateOutcome::New => Ok(manifest.clone()),
        ObjectCreateOutcome::There(text) => {
            let found = Manifest::parse(name, &text).map_err(Error::refused)?;
            if found.job == manifest.job {
                return Ok(found);
            }
            let what = format!(
                "backup {} was already completed by another job",
                backup.url()
            );
            Err(Error::permanent(Code::TargetRejected, what))
        }
    }
}

/// Marks an unfinished backup as abandoned, without deleting files. Returns `false` if the backup
/// has completed in the meantime.
pub async fn abandon_backup(archive: &StoreFolder, name: &str, now: Millis) -> Result<bool> {
    let note = AbandonedMarker {
        given_up: ArchiveTimestamp(now),
    };
    let text = serde_json::to_vec(&note)
        .map_err(|error| Error::permanent(Code::Internal, error.to_string()))?;
    match archive
        .within(name)
        .create(MANIFEST_FILE, Bytes::from(text))
        .await?
    {
        ObjectCreateOutcome::New => Ok(true),
        ObjectCreateOutcome::There(text) => Ok(parse_abandoned_marker(&text).is_some()),
    }
}

/// Deletes the files of an abandoned backup. The abandonment marker stays so that its job cannot
/// complete the backup later.
pub async fn delete_abandoned_files(archive: &StoreFolder, name: &str) -> Result<()> {
    let folder = archive.within(name);
    let mut paths: Vec<String> = { folder.list("").await? }
        .into_iter()
        .map(|entry| entry.path)
        .collect();
    paths.retain(|path| path != MANIFEST_FILE);
    folder.remove(paths).await
}

/// Deletes a backup, starting with the manifest, so that an interruption never leaves a seemingly
/// complete backup with missing files.
pub async fn delete_backup(archive: &StoreFolder, name: &str) -> Result<()> {
    let folder = archive.within(name);
    folder.remove(vec![MANIFEST_FILE.to_owned()]).await?;
    folder.clear().await
}

#[cfg(test)]
mod tests {
    use common::schema::Engine;

    use super::*;

    /// Returns a backup that is dated and ranked `at`, and ends at `position` of one change log.
    pub(super) fn summary(at: u64, position: Option<u64>) -> BackupSummary {
        let at = ArchiveTimestamp(Millis(at));
        BackupSummary {
            kind: BackupKind::Full,
            parent: None,
            job: JobUid(String::new()),
            began: at,
            ended: at,
            until: at,
            rank: at,
            source: BackupSource {
                engine: Engine::Postgres,
                version: String::new(),
                identity: None,
                database: None,
                scope: None,
            },
            to: position.map(|offset| Position {
                order: LogOrder(0, offset),
                text: String::new(),
            }),
            tables: 0,
            rows: 0,
            bytes: 0,
            has_outdated_tables: false,
            superseded_by: None,
        }
    }

    #[test]
    fn lineage_and_log_positions_outrank_clocks() {
        // The existing backup is dated 900. `is_sequential` says that it ended before the new one began.
        for (position, new, is_sequential, is_latest) in [
            (None, summary(100, None), true, true),
            (None, summary(100, None), false, false),
            (Some(5), summary(100, Some(6)), false, true),
            (Some(5), summary(100, Some(4)), false, false),
            // The binlog was reset.
            (Some(5), summary(100, Some(4)), true, true),
        ] {
            let existing = summary(900, position);
            let complete = BTreeMap::from([("z".to_owned(), existing.clone())]);
            let rank = rank_among(&complete, &new, is_sequential.then_some(existing.rank));
            let new = BackupSummary { rank, ..new };
            let latest = latest_backup([("a", &new), ("z", &existing)].into_iter());
            assert_eq!(latest == Some("a"), is_latest, "{new:?}");
        }
    }
}
