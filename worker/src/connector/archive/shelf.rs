//! Lists, resolves, publishes, abandons and deletes the backups in an archive.
//!
//! Publishing and abandoning a backup both conditionally create the manifest object, so exactly one
//! succeeds, independent of clocks. An abandoned backup can never complete, and the files of a
//! complete backup are never treated as leftovers.
//!
//! A *chain* is a full backup followed by incremental backups, each based on the previous one.

pub mod choice;

use std::collections::BTreeSet;

use bytes::Bytes;
use common::archive::{
    GivenUp, Kind, MANIFEST, Manifest, Moment, Selection, Source, given_up, is_backup_name,
};
use common::change::Position;
use common::code::{Code, Failure};
use common::id::{JobUid, Millis};
use futures::{StreamExt, TryStreamExt};

use super::books::Books;
use super::bucket::{Bucket, Created, Entry};
use super::journal::CHANGES;
use crate::connector::clock::now_ms;
use crate::connector::{Error, Result};

/// Maximum number of manifests read concurrently.
const READS: usize = 16;

/// Returns this machine's wall-clock time, for informational timestamps.
pub fn now() -> Moment {
    Moment(Millis(now_ms()))
}

/// A backup folder found in an archive, with its state.
#[derive(Clone, Debug)]
pub struct Shelved {
    pub name: String,
    pub state: State,
}

#[derive(Clone, Debug)]
pub enum State {
    Whole(Box<Summary>),
    /// The backup is in progress, or its job was interrupted.
    Unfinished(Remnant),
    /// The backup was abandoned at the given time and can never complete.
    GivenUp(Moment, Remnant),
    /// The manifest is damaged or has a format that this version does not support.
    Unreadable(Failure),
}

/// The metadata and totals of a manifest, without its file lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    pub kind: Kind,
    pub parent: Option<String>,
    pub job: JobUid,
    pub began: Moment,
    pub ended: Moment,
    /// The time up to which the backup contains all transactions; see [`Manifest::until`].
    pub until: Moment,
    pub source: Source,
    pub to: Option<Position>,
    pub tables: usize,
    pub rows: u64,
    pub bytes: u64,
}

impl Summary {
    pub fn of(manifest: &Manifest) -> Summary {
        Summary {
            kind: manifest.kind,
            parent: manifest.parent.clone(),
            job: JobUid(manifest.job.clone()),
            began: manifest.began,
            ended: manifest.ended,
            until: manifest.until(),
            source: manifest.source.clone(),
            to: manifest.to.clone(),
            tables: manifest.tables.len(),
            rows: manifest.rows(),
            bytes: manifest.bytes(),
        }
    }
}

/// Statistics on the files of an unfinished or abandoned backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remnant {
    pub objects: usize,
    pub bytes: u64,
    /// Time of the last write according to the store's clock, or `None` if there are no files.
    pub written: Option<Millis>,
    /// Name of the parent backup, if the backup is incremental.
    pub parent: Option<String>,
}

/// One backup in a chain, with its folder and manifest.
#[derive(Clone, Debug)]
pub struct Link {
    pub folder: Bucket,
    pub name: String,
    pub manifest: Manifest,
}

/// Lists all backups in the archive, oldest first.
pub async fn backups(archive: &Bucket) -> Result<Vec<Shelved>> {
    let mut names = archive.folders().await?;
    names.retain(|name| is_backup_name(name));
    let looks = names.into_iter().map(|name| look(archive, name));
    futures::stream::iter(looks)
        .buffered(READS)
        .try_collect()
        .await
}

async fn look(archive: &Bucket, name: String) -> Result<Shelved> {
    let folder = archive.within(&name);
    let state = match read_manifest(&folder).await? {
        None => {
            let mut rest = remnant(&folder).await?;
            // Ignore errors: the job may be deleting its records concurrently.
            let opened = Books(folder).opened().await.ok().flatten();
            rest.parent = opened.and_then(|opened| opened.parent);
            State::Unfinished(rest)
        }
        Some(Err(failure)) => State::Unreadable(failure),
        Some(Ok(text)) => match (given_up(&text), Manifest::parse(&name, &text)) {
            (Some(note), _) => State::GivenUp(note.given_up, remnant(&folder).await?),
            (None, Ok(manifest)) => State::Whole(Box::new(Summary::of(&manifest))),
            (None, Err(failure)) => State::Unreadable(failure),
        },
    };
    Ok(Shelved { name, state })
}

async fn remnant(folder: &Bucket) -> Result<Remnant> {
    let mut entries = folder.list("").await?;
    entries.retain(|entry| entry.path != MANIFEST);
    Ok(Remnant {
        objects: entries.len(),
        bytes: entries.iter().map(|entry| entry.bytes).sum(),
        written: entries.iter().map(|entry| entry.modified).max(),
        parent: None,
    })
}

/// Reads the manifest of backup `name`. Fails if the backup is missing or incomplete.
pub async fn manifest(archive: &Bucket, name: &str) -> Result<Manifest> {
    let found = finished(&archive.within(name)).await?;
    found.ok_or_else(|| {
        let what = format!("archive {} has no complete backup named {name}", archive.url());
        Error::permanent(Code::NoSuchBackup, what)
    })
}

/// Returns the folder, name and manifest of the backup that the URL refers to. If the URL refers to
/// a whole archive, selects the latest complete backup.
pub async fn choose(archive: &Bucket) -> Result<(Bucket, String, Manifest)> {
    if let Some(name) = archive.name().filter(|name| is_backup_name(name)) {
        let missing = || {
            let what = format!("backup {} does not exist or is incomplete", archive.url());
            Error::permanent(Code::NoSuchBackup, what)
        };
        let manifest = finished(archive).await?.ok_or_else(missing)?;
        return Ok((archive.clone(), name.to_owned(), manifest));
    }
    let name = choice::for_restore(archive, &Selection::default())
        .await?
        .name;
    let manifest = manifest(archive, &name).await?;
    Ok((archive.within(&name), name, manifest))
}

/// Returns the complete backup with the most recent data. Names give only the start time, and a
/// slow full backup can hold newer data than a backup started later.
pub fn latest<'a>(whole: impl Iterator<Item = (&'a str, &'a Summary)> + Clone) -> Option<&'a str> {
    let parents = whole.clone().filter_map(|(_, one)| one.parent.as_deref());
    let parents: BTreeSet<&str> = parents.collect();
    // A backup is always newer than its parent, regardless of timestamps.
    let ends = whole.filter(|(name, _)| !parents.contains(name));
    let latest = ends.max_by_key(|(name, one)| (one.until, *name));
    latest.map(|(name, _)| name)
}

/// Returns the source database name from the newest readable manifest, or `None` if it records
/// none.
pub async fn database(archive: &Bucket) -> Result<Option<String>> {
    let mut names = archive.folders().await?;
    names.retain(|name| is_backup_name(name));
    for name in names.into_iter().rev() {
        if let (_, Some(Ok(manifest))) = parsed(archive, name).await? {
            return Ok(manifest.source.database);
        }
    }
    Ok(None)
}

/// A manifest file: None if there is none, an error if this one backup is unreadable.
type ManifestFile<T> = Option<std::result::Result<T, Failure>>;

async fn read_manifest(folder: &Bucket) -> Result<ManifestFile<Bytes>> {
    match folder.get(MANIFEST).await {
        Err(error) if error.failure.code == Code::ArchiveDamaged => Ok(Some(Err(error.failure))),
        text => Ok(text?.map(Ok)),
    }
}

/// Reads and parses the manifest of backup `name`. An unfinished or abandoned backup has none.
async fn parsed(archive: &Bucket, name: String) -> Result<(String, ManifestFile<Manifest>)> {
    let manifest = match read_manifest(&archive.within(&name)).await? {
        Some(Ok(text)) if given_up(&text).is_some() => None,
        text => text.map(|text| Manifest::parse(&name, &text?)),
    };
    Ok((name, manifest))
}

/// Returns the folder of backup `name`. `archive` may be the archive root or the folder of any
/// backup in it.
pub fn folder_of(archive: &Bucket, name: &str) -> Bucket {
    match archive.name() {
        Some(own) if own == name => archive.clone(),
        Some(own) if is_backup_name(own) => archive.beside(name),
        _ => archive.within(name),
    }
}

/// Loads the backups needed to restore `name`, from the full backup to `name` itself. An empty name
/// selects the backup as `choose` does.
pub async fn chain(archive: &Bucket, name: &str) -> Result<Vec<Link>> {
    let (folder, name, manifest) = if name.is_empty() {
        choose(archive).await?
    } else {
        choose(&folder_of(archive, name)).await?
    };
    let mut chain = vec![Link {
        folder,
        name,
        manifest,
    }];
    while let Some(last) = chain.last()
        && let Some(parent) = last.manifest.parent.clone()
    {
        let found = link(last, &parent).await?;
        if chain.iter().any(|link| link.name == parent) {
            return Err(broken(last, "depends on it in turn, which forms a cycle"));
        }
        chain.push(found);
    }
    chain.reverse();
    Ok(chain)
}

fn broken(child: &Link, why: &str) -> Error {
    let parent = child.manifest.parent.as_deref().unwrap_or_default();
    let name = &child.name;
    let what = format!("cannot restore backup {name}: its parent backup {parent} {why}");
    Error::permanent(Code::ArchiveDamaged, what)
}

/// Loads the parent backup of `child` and checks that the two match.
async fn link(child: &Link, parent: &str) -> Result<Link> {
    let folder = child.folder.beside(parent);
    let manifest = match finished(&folder).await {
        Ok(Some(manifest)) => manifest,
        Ok(None) => return Err(broken(child, "is missing")),
        Err(mut error) => {
            let what = &error.failure.what;
            error.failure.what = format!("backup {} depends on parent backup {parent}: {what}", child.name);
            return Err(error);
        }
    };
    match child.manifest.misfit(&manifest) {
        Some(why) => Err(broken(child, &format!("does not match: the child backup {why}"))),
        None => Ok(Link {
            folder,
            name: parent.to_owned(),
            manifest,
        }),
    }
}

/// Reads the manifest in the folder `backup`. Returns `None` if there is none, and an error if the
/// backup was abandoned.
pub async fn finished(backup: &Bucket) -> Result<Option<Manifest>> {
    let name = backup.name().unwrap_or_default();
    let text = backup.get(MANIFEST).await?;
    text.map(|text| Manifest::parse(name, &text).map_err(Error::refused))
        .transpose()
}

/// Lists the data and change files in a backup's folder that its manifest omits. Failed attempts
/// and workers that resume after the job has ended leave such files.
pub async fn strays(backup: &Bucket, manifest: &Manifest) -> Result<Vec<Entry>> {
    Ok(strays_of(backup.list("").await?, manifest))
}

/// Filters a listing of a backup's folder to the data and change files that `manifest` omits.
pub fn strays_of(mut entries: Vec<Entry>, manifest: &Manifest) -> Vec<Entry> {
    let wanted: BTreeSet<&str> = { manifest.objects() }
        .map(|object| object.path.as_str())
        .collect();
    let of_rows = |path: &str| {
        let folder = path.split('/').next();
        folder == Some("data") || folder == Some(CHANGES)
    };
    let is_stray = |path: &str| of_rows(path) && !wanted.contains(path);
    entries.retain(|entry| is_stray(&entry.path));
    entries
}

/// Completes a backup by writing its manifest, and returns the stored manifest. Idempotent: if
/// another worker of the job published first, its manifest is returned and may have different
/// timestamps.
pub async fn publish(backup: &Bucket, manifest: &Manifest) -> Result<Manifest> {
    let entries = backup.list("").await?;
    let there = |path: &str| {
        let at = entries.binary_search_by(|entry| entry.path.as_str().cmp(path));
        at.ok().map(|at| entries[at].bytes)
    };
    // Detect externally deleted files now instead of during a restore.
    if let Some(lost) = { manifest.objects() }.find(|one| there(&one.path) != Some(one.bytes)) {
        let what = format!("cannot complete the backup: file {}/{} was deleted or changed size after it was \
             written", backup.url(), lost.path);
        return Err(Error::permanent(Code::ArchiveDamaged, what));
    }
    let (name, text) = (backup.name().unwrap_or_default(), manifest.to_text());
    // A backup that a restore would reject must not count as finished.
    Manifest::parse(name, text.as_bytes()).map_err(Error::refused)?;
    match backup.create(MANIFEST, Bytes::from(text)).await? {
        Created::New => Ok(manifest.clone()),
        Created::There(text) => {
            let found = Manifest::parse(name, &text).map_err(Error::refused)?;
            if found.job == manifest.job {
                return Ok(found);
            }
            let what = format!("backup {} was already completed by another job", backup.url());
            Err(Error::permanent(Code::TargetRejected, what))
        }
    }
}

/// Marks an unfinished backup as abandoned, without deleting files. Returns `false` if the backup
/// has completed in the meantime.
pub async fn give_up(archive: &Bucket, name: &str, now: Millis) -> Result<bool> {
    let note = GivenUp {
        given_up: Moment(now),
    };
    let text = serde_json::to_vec(&note)
        .map_err(|error| Error::permanent(Code::Internal, error.to_string()))?;
    match archive
        .within(name)
        .create(MANIFEST, Bytes::from(text))
        .await?
    {
        Created::New => Ok(true),
        Created::There(text) => Ok(given_up(&text).is_some()),
    }
}

/// Deletes the files of an abandoned backup. The abandonment marker stays so that its job cannot
/// complete the backup later.
pub async fn sweep(archive: &Bucket, name: &str) -> Result<()> {
    let folder = archive.within(name);
    let mut paths: Vec<String> = { folder.list("").await? }
        .into_iter()
        .map(|entry| entry.path)
        .collect();
    paths.retain(|path| path != MANIFEST);
    folder.remove(paths).await
}

/// Deletes a backup, starting with the manifest, so that an interruption never leaves a seemingly
/// complete backup with missing files.
pub async fn delete(archive: &Bucket, name: &str) -> Result<()> {
    let folder = archive.within(name);
    folder.remove(vec![MANIFEST.to_owned()]).await?;
    folder.clear().await
}
