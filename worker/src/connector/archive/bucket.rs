//! Object operations on a local directory or a cloud bucket: conditional create, read, list and
//! delete. Objects are never overwritten or renamed, because stores differ in the semantics of
//! these operations.
//!
//! If the response to a create is lost, an existing object with identical content counts as
//! success.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use common::archive::{METADATA_BYTES_MAX, Stored, sha256};
use common::code::Code;
use common::id::Millis;
use common::job::Endpoint;
use futures::future::try_join;
use futures::{StreamExt, TryStreamExt};
use object_store::path::{Path, PathPart};
use object_store::{Error as Store, ObjectStoreExt, PutMode, PutOptions};

use super::error::{Doing, classify, is_no_bucket};
use super::place::{self, Place};
use super::seal::SUFFIX;
use crate::connector::{Error, Result, Role};
use crate::secret::Secrets;

/// Maximum attempts of a conditional create. S3 rejects a create while another create of the same
/// key is in flight, even if that one later fails.
const CREATE_TRIES: u32 = 20;
const CREATE_PAUSE: Duration = Duration::from_millis(250);
/// Largest object that is hashed on an async thread. Larger objects are hashed on a blocking
/// thread.
const INLINE_BYTES_MAX: usize = 256 << 10;

/// A local directory or bucket prefix. Object paths are relative to it.
#[derive(Clone)]
pub struct Bucket {
    place: Arc<Place>,
    folder: Path,
}

impl std::fmt::Debug for Bucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.url())
    }
}

/// The result of [`Bucket::create`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Created {
    /// The object now exists with the given content.
    New,
    /// A different object already existed. Holds its content.
    There(Bytes),
}

/// One object in a folder listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub path: String,
    pub bytes: u64,
    /// Modification time according to the store's clock.
    pub modified: Millis,
}

impl Bucket {
    /// Creates a handle for the archive at `endpoint` without contacting the store.
    pub fn open(endpoint: &Endpoint, secrets: &Secrets) -> Result<Bucket> {
        let place = place::of(endpoint, secrets)?;
        Ok(Bucket {
            folder: place.prefix.clone(),
            place: Arc::new(place),
        })
    }

    /// Returns a handle for a subfolder.
    pub fn within(&self, folder: &str) -> Bucket {
        Bucket {
            place: self.place.clone(),
            folder: self.at(folder),
        }
    }

    /// Returns a handle for the sibling folder `name`.
    pub fn beside(&self, name: &str) -> Bucket {
        let around = Bucket {
            folder: self.folder.parent().unwrap_or_default(),
            place: if self.folder == self.place.prefix {
                Arc::new(self.place.around())
            } else {
                Arc::clone(&self.place)
            },
        };
        around.within(name)
    }

    /// Returns the folder's URL without credentials, for use in messages.
    pub fn url(&self) -> String {
        self.shown(&self.folder)
    }

    /// Returns the folder's name, or `None` for the root of a bucket.
    pub fn name(&self) -> Option<&str> {
        self.folder.filename()
    }

    fn shown(&self, path: &Path) -> String {
        let below = path.prefix_match(&self.place.prefix);
        let below: Vec<String> = below.into_iter().flatten().map(text).collect();
        let place = self.place.shown.trim_end_matches('/');
        std::iter::once(place.to_owned())
            .chain(below)
            .collect::<Vec<_>>()
            .join("/")
    }

    fn at(&self, path: &str) -> Path {
        let parts = path.split('/').filter(|part| !part.is_empty());
        // Names that come from a listing are already escaped.
        parts.fold(self.folder.clone(), |path, part| {
            path.join(PathPart::parse(part).unwrap_or_else(|_| part.into()))
        })
    }

    fn wrong(&self, doing: Doing, path: &Path, error: &Store) -> Error {
        classify(doing, &self.shown(path), error)
    }

    /// Writes a data or schema file, encrypted if the archive has a key. No other writer may use
    /// the same path.
    pub async fn write(&self, path: &str, data: Bytes) -> Result<Stored> {
        let (path, data) = match self.place.keys {
            Some(_) => (
                format!("{path}{SUFFIX}"),
                self.turned(path, data, true).await?,
            ),
            None => (path.to_owned(), data),
        };
        let path = path.as_str();
        // Compute the checksum during the upload.
        let (digesting, creating) = (stored(path, data.clone()), self.create(path, data));
        let (stored, created) = try_join(digesting, creating).await?;
        match created {
            Created::New => Ok(stored),
            Created::There(_) => {
                let place = self.shown(&self.at(path));
                let what = format!("cannot write {place}: an object with different content already exists");
                Err(Error::permanent(Code::TargetRejected, what))
            }
        }
    }

    /// Reads and decrypts a file written by [`Bucket::write`]. Reports a damaged archive if the
    /// file is missing or its size or checksum differs.
    pub async fn read(&self, wanted: &Stored) -> Result<Bytes> {
        let data = self.read_raw(wanted).await?;
        if wanted.path.ends_with(SUFFIX) {
            self.turned(&wanted.path, data, false).await
        } else {
            Ok(data)
        }
    }

    /// Reads a file and verifies its size and checksum, without decrypting it.
    pub(super) async fn read_raw(&self, wanted: &Stored) -> Result<Bytes> {
        let damaged = |what: String| {
            let place = self.shown(&self.at(&wanted.path));
            Error::permanent(Code::ArchiveDamaged, format!("{place} {what}"))
        };
        let Some(data) = self.found(&self.at(&wanted.path), wanted.bytes).await? else {
            return Err(damaged("is missing".to_owned()));
        };
        if data.len() as u64 != wanted.bytes {
            let what = format!("has {} bytes, expected {}", data.len(), wanted.bytes);
            return Err(damaged(what));
        }
        if stored(&wanted.path, data.clone()).await? != *wanted {
            return Err(damaged(
                "is corrupt or was modified: its checksum does not match".to_owned(),
            ));
        }
        Ok(data)
    }

    /// Encrypts `data` if `seal` is true and decrypts it otherwise, on a blocking thread.
    async fn turned(&self, path: &str, data: Bytes, seal: bool) -> Result<Bytes> {
        let (place, path) = (Arc::clone(&self.place), path.to_owned());
        let turning = tokio::task::spawn_blocking(move || match (&place.keys, seal) {
            (Some(keys), true) => keys.seal(&data),
            (Some(keys), false) => keys.open(&path, &data),
            (None, _) => {
                let what = format!("{path} is encrypted: add ?age=FILE to the archive URL to specify the key \
                     file");
                Err(Error::permanent(Code::ArchiveKey, what))
            }
        });
        let turned = turning.await;
        let turned = turned.map_err(|error| Error::transient(Code::Internal, error.to_string()))?;
        turned.map(Bytes::from)
    }

    /// Creates an object unless one already exists at `path`.
    pub async fn create(&self, path: &str, data: Bytes) -> Result<Created> {
        let at = self.at(path);
        for _ in 0..CREATE_TRIES {
            let options = PutOptions::from(PutMode::Create);
            let put = self.place.store.put_opts(&at, data.clone().into(), options);
            let refused = match put.await {
                Ok(_) => return Ok(Created::New),
                Err(Store::AlreadyExists { .. }) => None,
                Err(error) => Some(self.wrong(Doing::Writing, &at, &error)),
            };
            let bytes_max = METADATA_BYTES_MAX.max(data.len() as u64);
            match (self.found(&at, bytes_max).await, refused) {
                (Ok(Some(found)), _) if found == data => return Ok(Created::New),
                (Ok(Some(found)), None) => return Ok(Created::There(found)),
                (_, Some(refused)) => return Err(refused),
                (Err(error), None) => return Err(error),
                (Ok(None), None) => tokio::time::sleep(CREATE_PAUSE).await,
            }
        }
        let what = format!("cannot create {}: every attempt conflicted with a concurrent write that did not \
             complete", self.shown(&at));
        Err(Error::transient(Code::TargetRejected, what))
    }

    /// Reads a manifest or job record of at most [`METADATA_BYTES_MAX`] bytes. None if it does not exist.
    pub async fn get(&self, path: &str) -> Result<Option<Bytes>> {
        self.found(&self.at(path), METADATA_BYTES_MAX).await
    }

    async fn found(&self, at: &Path, bytes_max: u64) -> Result<Option<Bytes>> {
        let got = match self.place.store.get(at).await {
            Ok(got) => {
                self.check_size(at, got.meta.size, bytes_max)?;
                got.bytes().await
            }
            Err(error) => Err(error),
        };
        match got {
            Ok(data) => Ok(Some(data)),
            Err(error @ Store::NotFound { .. }) if !is_no_bucket(&error) => Ok(None),
            Err(error) => Err(self.wrong(Doing::Reading, at, &error)),
        }
    }

    /// Checks that a file is within `bytes_max` and fits in memory. The store client allocates the
    /// full size at once, and a failed allocation would abort the process.
    fn check_size(&self, at: &Path, bytes: u64, bytes_max: u64) -> Result<()> {
        if bytes > bytes_max {
            let what = format!(
                "{} has {bytes} bytes, expected at most {bytes_max}",
                self.shown(at)
            );
            return Err(Error::permanent(Code::ArchiveDamaged, what));
        }
        let mut trial = Vec::<u8>::new();
        let reserved = trial.try_reserve_exact(usize::try_from(bytes).unwrap_or(usize::MAX));
        // The optimizer would otherwise remove the allocation.
        std::hint::black_box(&trial);
        reserved.map_err(|_| {
            let what = format!(
                "{}: not enough memory to read {bytes} bytes",
                self.shown(at)
            );
            Error::permanent(Code::SourceFailed, what)
        })
    }

    /// Lists all objects under `folder` recursively, sorted by path.
    pub async fn list(&self, folder: &str) -> Result<Vec<Entry>> {
        let at = self.at(folder);
        let listed = self.place.store.list(Some(&at)).try_collect::<Vec<_>>();
        let listed = listed.await;
        let listed = listed.map_err(|error| self.wrong(Doing::Listing, &at, &error))?;
        let mut entries: Vec<Entry> = { listed.iter() }
            .filter_map(|meta| {
                let parts = meta.location.prefix_match(&self.folder)?;
                let parts: Vec<String> = parts.map(text).collect();
                let modified = meta.last_modified.timestamp_millis();
                Some(Entry {
                    path: parts.join("/"),
                    bytes: meta.size,
                    modified: Millis(u64::try_from(modified).unwrap_or(0)),
                })
            })
            .collect();
        entries.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(entries)
    }

    /// Returns the sorted names of the immediate subfolders.
    pub async fn folders(&self) -> Result<Vec<String>> {
        let listed = self.place.store.list_with_delimiter(Some(&self.folder));
        let listed = listed.await;
        let listed = listed.map_err(|error| self.wrong(Doing::Listing, &self.folder, &error))?;
        let names =
            { listed.common_prefixes.iter() }.filter_map(|path| path.filename().map(str::to_owned));
        let mut names: Vec<String> = names.collect();
        names.sort();
        Ok(names)
    }

    /// Deletes objects, ignoring any that do not exist.
    pub async fn remove(&self, paths: Vec<String>) -> Result<()> {
        let paths: Vec<Path> = paths.iter().map(|path| self.at(path)).collect();
        let paths = futures::stream::iter(paths.into_iter().map(Ok)).boxed();
        let mut removed = self.place.store.delete_stream(paths);
        while let Some(one) = removed.next().await {
            match one {
                Ok(_) => {}
                Err(error @ Store::NotFound { .. }) if !is_no_bucket(&error) => {}
                Err(error) => return Err(self.wrong(Doing::Removing, &self.folder, &error)),
            }
        }
        Ok(())
    }

    /// Deletes everything under this folder, including partial files left by a killed writer.
    pub async fn clear(&self) -> Result<()> {
        let entries = self.list("").await?;
        self.remove(entries.into_iter().map(|entry| entry.path).collect())
            .await?;
        let Some(root) = &self.place.folder else {
            return Ok(());
        };
        // Unlike a bucket, a file system keeps empty directories.
        let below = self.folder.prefix_match(&self.place.prefix);
        let below = below.into_iter().flatten().map(text);
        let folder = below.fold(root.clone(), |path, part| path.join(part));
        match tokio::fs::remove_dir_all(&folder).await {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                let what = format!("cannot remove directory {}: {error}", folder.display());
                Err(Error::permanent(Code::TargetRejected, what))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the archive is reachable. A local source directory must exist. For a local
    /// target, the parent directory must exist, which prevents writing a backup under the mount
    /// point of an unmounted disk.
    pub async fn reach(&self, role: Role) -> Result<()> {
        let Some(folder) = &self.place.folder else {
            return self.folders().await.map(|_| ());
        };
        let wanted = match role {
            Role::Source => folder,
            Role::Target => folder.parent().unwrap_or(folder),
        };
        match tokio::fs::metadata(wanted).await {
            Ok(found) if found.is_dir() => Ok(()),
            _ => {
                let what = format!("directory {} does not exist or is not accessible", wanted.display());
                Err(Error::permanent(Code::NoSuchDatabase, what))
            }
        }
    }

    /// Verifies with a temporary object that the store honors conditional creates, which all
    /// archive writes depend on. Some old S3-compatible servers accept the condition but ignore it.
    pub async fn prove_create(&self, probe: &str) -> Result<()> {
        let first = self.create(probe, Bytes::from_static(b"first")).await?;
        let second = self.create(probe, Bytes::from_static(b"second")).await;
        self.remove(vec![probe.to_owned()]).await?;
        match (first, second?) {
            (Created::New, Created::There(found)) if found == "first" => Ok(()),
            _ => {
                let what = format!(
                    "{}: the object store ignores conditional writes (If-None-Match), which \
                     Sterna requires to prevent workers from overwriting each other's files",
                    self.url()
                );
                Err(Error::permanent(Code::TargetRejected, what))
            }
        }
    }
}

#[cfg(test)]
impl Bucket {
    /// Opens an archive in a local directory.
    pub fn in_folder(folder: &std::path::Path) -> Bucket {
        let url = url::Url::from_file_path(folder).expect("an absolute path");
        let endpoint = Endpoint {
            url: url.to_string(),
            password: None,
        };
        Bucket::open(&endpoint, &Secrets::default()).expect("a valid file URL")
    }
}

fn text(part: PathPart<'_>) -> String {
    let text: &str = part.as_ref();
    text.to_owned()
}

/// Returns the path, size and SHA-256 checksum of an object with content `data`.
async fn stored(path: &str, data: Bytes) -> Result<Stored> {
    let (path, bytes) = (path.to_owned(), data.len() as u64);
    let digest = if data.len() <= INLINE_BYTES_MAX {
        sha256(&data)
    } else {
        let digest = tokio::task::spawn_blocking(move || sha256(&data)).await;
        digest.map_err(|error| Error::transient(Code::Internal, error.to_string()))?
    };
    Ok(Stored {
        path,
        bytes,
        sha256: digest,
    })
}
