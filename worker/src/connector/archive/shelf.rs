//! The backups of an archive: which there are, which one a URL means, how one becomes whole, and how an
//! unfinished one is given up.
//!
//! Both create the same object where there is none, so that one of them wins and no clock decides: a job
//! that was given up can't finish, and nothing of a whole backup is taken for a remnant.
//!
//! A *chain* is a full backup and the incremental ones that go on from it, one from the other.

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

/// Manifests read at a time.
const READS: usize = 16;

/// The time of this machine, for people.
pub fn now() -> Moment {
    Moment(Millis(now_ms()))
}

/// A folder that is called as a backup is.
#[derive(Clone, Debug)]
pub struct Shelved {
    pub name: String,
    pub state: State,
}

#[derive(Clone, Debug)]
pub enum State {
    Whole(Box<Summary>),
    /// A job is writing it, or did until it was stopped.
    Unfinished(Remnant),
    /// It never will be whole.
    GivenUp(Moment, Remnant),
    /// It has a manifest that can't be read, or not by this version.
    Unreadable(Failure),
}

/// A manifest without its objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    pub kind: Kind,
    pub parent: Option<String>,
    pub job: JobUid,
    pub began: Moment,
    pub ended: Moment,
    /// See [`Manifest::until`].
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

/// What lies in a folder without a manifest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remnant {
    pub objects: usize,
    pub bytes: u64,
    /// When the last of them was written, by the store's clock; None = there is none.
    pub written: Option<Millis>,
    /// The backup that it was to go on from.
    pub parent: Option<String>,
}

/// A backup of a chain.
#[derive(Clone, Debug)]
pub struct Link {
    pub folder: Bucket,
    pub name: String,
    pub manifest: Manifest,
}

/// Every backup, the oldest first.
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
            // Its job may be tidying up in this moment.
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

/// The manifest of one backup.
pub async fn manifest(archive: &Bucket, name: &str) -> Result<Manifest> {
    let found = finished(&archive.within(name)).await?;
    found.ok_or_else(|| {
        let what = format!("archive {} has no complete backup named {name}", archive.url());
        Error::permanent(Code::NoSuchBackup, what)
    })
}

/// What a URL means as a source: the backup it leads to, else of the whole ones below it that which shows the source
/// as it was last. Its folder, its name, its manifest.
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

/// Of whole backups the one that shows the source as it was last. Its name only tells when it began: a full one may
/// have taken long, and hold what one that was begun after it doesn't.
pub fn latest<'a>(whole: impl Iterator<Item = (&'a str, &'a Summary)> + Clone) -> Option<&'a str> {
    let parents = whole.clone().filter_map(|(_, one)| one.parent.as_deref());
    let parents: BTreeSet<&str> = parents.collect();
    // Whatever clocks say, what goes on from another is later.
    let ends = whole.filter(|(name, _)| !parents.contains(name));
    let latest = ends.max_by_key(|(name, one)| (one.until, *name));
    latest.map(|(name, _)| name)
}

/// Whose backups these are, as the newest one says that can be read; None = it doesn't say.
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

/// The manifest of backup `name`; an unfinished or abandoned backup has none.
async fn parsed(archive: &Bucket, name: String) -> Result<(String, ManifestFile<Manifest>)> {
    let manifest = match read_manifest(&archive.within(&name)).await? {
        Some(Ok(text)) if given_up(&text).is_some() => None,
        text => text.map(|text| Manifest::parse(&name, &text?)),
    };
    Ok((name, manifest))
}

/// The folder of one of an archive's backups; the URL may lead to another.
pub fn folder_of(archive: &Bucket, name: &str) -> Bucket {
    match archive.name() {
        Some(own) if own == name => archive.clone(),
        Some(own) if is_backup_name(own) => archive.beside(name),
        _ => archive.within(name),
    }
}

/// What it takes to restore a backup: the full one that it rests on first, itself last. `name` empty = what the
/// URL means.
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

/// The backup that `child` goes on from.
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

/// The manifest in a backup's own folder; None = there is none. An error if it was given up.
pub async fn finished(backup: &Bucket) -> Result<Option<Manifest>> {
    let name = backup.name().unwrap_or_default();
    let text = backup.get(MANIFEST).await?;
    text.map(|text| Manifest::parse(name, &text).map_err(Error::refused))
        .transpose()
}

/// Files of rows in a whole backup's folder that aren't part of it: of attempts that were lost, or of a worker
/// that woke after the job's end.
pub async fn strays(backup: &Bucket, manifest: &Manifest) -> Result<Vec<Entry>> {
    Ok(strays_of(backup.list("").await?, manifest))
}

/// The same of a listing of the whole folder.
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

/// Makes a backup whole. Repeatable: also by another worker, whose manifest may tell other times. Returns
/// the one that counts.
pub async fn publish(backup: &Bucket, manifest: &Manifest) -> Result<Manifest> {
    let entries = backup.list("").await?;
    let there = |path: &str| {
        let at = entries.binary_search_by(|entry| entry.path.as_str().cmp(path));
        at.ok().map(|at| entries[at].bytes)
    };
    // An object that somebody removed meanwhile would be missed when it is needed.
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

/// Settles that an unfinished backup never will be whole; false = it is whole by now. Removes nothing.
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

/// Removes what lies in a folder that was given up; the note stays, for a job that still knows of it.
pub async fn sweep(archive: &Bucket, name: &str) -> Result<()> {
    let folder = archive.within(name);
    let mut paths: Vec<String> = { folder.list("").await? }
        .into_iter()
        .map(|entry| entry.path)
        .collect();
    paths.retain(|path| path != MANIFEST);
    folder.remove(paths).await
}

/// Removes a backup. Its manifest goes first: what is left if that is cut off is a remnant, never a
/// whole backup with holes.
pub async fn delete(archive: &Bucket, name: &str) -> Result<()> {
    let folder = archive.within(name);
    folder.remove(vec![MANIFEST.to_owned()]).await?;
    folder.clear().await
}
