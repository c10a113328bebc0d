//! Object operations on a local directory or a cloud bucket: conditional create, read, list and
//! delete. Objects are never overwritten or renamed, because stores differ in the semantics of
//! these operations.
//!
//! If the response to a create is lost, an existing object with identical content counts as
//! success.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use common::archive::{METADATA_BYTES_MAX, StoredObject, sha256};
use common::base::error_code::Code;
use common::base::id::Millis;
use common::spec::job::Endpoint;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{Error, Result, Role};
use futures::future::try_join;
use futures::{StreamExt, TryStreamExt};
use object_store::path::{Path, PathPart};
use object_store::{Error as Store, ObjectStoreExt, PutMode, PutOptions};

use super::client_from_url::{self, ArchiveLocation};
use super::encryption::ENCRYPTED_SUFFIX;
use crate::error::{StoreOperation, classify, is_missing_bucket, unless_denied};

/// Maximum attempts of a conditional create. S3 rejects a create while another create of the same
/// key is in flight, even if that one later fails.
const CREATE_ATTEMPTS: u32 = 20;
const CREATE_RETRY_DELAY: Duration = Duration::from_millis(250);
/// Largest object that is hashed on an async thread. Larger objects are hashed on a blocking
/// thread.
const INLINE_HASH_BYTES_MAX: usize = 256 << 10;

/// A local directory or bucket prefix. Object paths are relative to it.
#[derive(Clone)]
pub struct StoreFolder {
    location: Arc<ArchiveLocation>,
    folder: Path,
}

impl std::fmt::Debug for StoreFolder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.url())
    }
}

/// The result of [`StoreFolder::create`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObjectCreateOutcome {
    /// The object now exists with the given content.
    New,
    /// A different object already existed. Holds its content.
    There(Bytes),
}

/// One object in a folder listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedObject {
    pub path: String,
    pub bytes: u64,
    /// Modification time according to the store's clock.
    pub modified: Millis,
}

impl StoreFolder {
    /// Creates a handle for the archive at `endpoint` without contacting the store.
    pub fn open(endpoint: &Endpoint, secrets: &Secrets) -> Result<StoreFolder> {
        let location = client_from_url::resolve_location(endpoint, secrets)?;
        Ok(StoreFolder {
            folder: location.prefix.clone(),
            location: Arc::new(location),
        })
    }

    /// Returns a handle for a subfolder.
    pub fn within(&self, folder: &str) -> StoreFolder {
        StoreFolder {
            location: self.location.clone(),
            folder: self.resolve_path(folder),
        }
    }

    /// Returns a handle for the sibling folder `name`.
    pub fn beside(&self, name: &str) -> StoreFolder {
        self.parent().within(name)
    }

    /// Returns a handle for the folder that contains this one.
    pub(crate) fn parent(&self) -> StoreFolder {
        StoreFolder {
            folder: self.folder.parent().unwrap_or_default(),
            location: if self.folder == self.location.prefix {
                Arc::new(self.location.parent())
            } else {
                Arc::clone(&self.location)
            },
        }
    }

    /// Returns the folder's URL without credentials, for use in messages.
    pub fn url(&self) -> String {
        self.display_path(&self.folder)
    }

    /// Returns the folder's name, or `None` for the root of a bucket.
    pub fn name(&self) -> Option<&str> {
        self.folder.filename()
    }

    /// Returns whether the URL has a key, so that new files are encrypted.
    pub(crate) fn has_key(&self) -> bool {
        self.location.keys.is_some()
    }

    fn display_path(&self, path: &Path) -> String {
        let below = path.prefix_match(&self.location.prefix);
        let below: Vec<String> = below.into_iter().flatten().map(part_to_string).collect();
        let base = self.location.display_url.trim_end_matches('/');
        std::iter::once(base.to_owned())
            .chain(below)
            .collect::<Vec<_>>()
            .join("/")
    }

    fn resolve_path(&self, path: &str) -> Path {
        let parts = path.split('/').filter(|part| !part.is_empty());
        // Names that come from a listing are already escaped.
        parts.fold(self.folder.clone(), |path, part| {
            path.join(PathPart::parse(part).unwrap_or_else(|_| part.into()))
        })
    }

    /// Returns the file system path of an object or folder, if the archive is a local directory.
    fn local_path(&self, path: &Path) -> Option<PathBuf> {
        let root = self.location.local_dir.clone()?;
        let below = path
            .prefix_match(&self.location.prefix)?
            .map(part_to_string);
        Some(below.fold(root, |path, part| path.join(part)))
    }

    fn store_error(&self, doing: StoreOperation, path: &Path, error: &Store) -> Error {
        classify(doing, &self.display_path(path), error)
    }

    /// Writes a data or schema file, encrypted if the archive has a key. No other writer may use
    /// the same path.
    pub async fn write(&self, path: &str, data: Bytes) -> Result<StoredObject> {
        let (path, data) = match self.location.keys {
            Some(_) => (
                format!("{path}{ENCRYPTED_SUFFIX}"),
                self.apply_cipher(path, data, true).await?,
            ),
            None => (path.to_owned(), data),
        };
        let path = path.as_str();
        // Compute the checksum during the upload.
        let (digesting, creating) = (describe_object(path, data.clone()), self.create(path, data));
        let (stored, created) = try_join(digesting, creating).await?;
        match created {
            ObjectCreateOutcome::New => Ok(stored),
            ObjectCreateOutcome::There(_) => {
                let url = self.display_path(&self.resolve_path(path));
                let what =
                    format!("cannot write {url}: an object with different content already exists");
                Err(Error::permanent(Code::TargetRejected, what))
            }
        }
    }

    /// Reads and decrypts a file written by [`StoreFolder::write`]. Reports a damaged archive if
    /// the file is missing or its size or checksum differs.
    pub async fn read(&self, object: &StoredObject) -> Result<Bytes> {
        let data = self.read_raw(object).await?;
        if object.path.ends_with(ENCRYPTED_SUFFIX) {
            self.apply_cipher(&object.path, data, false).await
        } else {
            Ok(data)
        }
    }

    /// Reads a file and verifies its size and checksum, without decrypting it.
    pub(crate) async fn read_raw(&self, object: &StoredObject) -> Result<Bytes> {
        let damaged = |what: String| {
            let url = self.display_path(&self.resolve_path(&object.path));
            Error::permanent(Code::ArchiveDamaged, format!("{url} {what}"))
        };
        let Some(data) = self
            .fetch(&self.resolve_path(&object.path), object.bytes)
            .await?
        else {
            return Err(damaged("is missing".to_owned()));
        };
        if data.len() as u64 != object.bytes {
            let what = format!("has {} bytes, expected {}", data.len(), object.bytes);
            return Err(damaged(what));
        }
        if describe_object(&object.path, data.clone()).await? != *object {
            return Err(damaged(
                "is corrupt or was modified: its checksum does not match".to_owned(),
            ));
        }
        Ok(data)
    }

    /// Encrypts `data` if `encrypt` is true and decrypts it otherwise, on a blocking thread.
    async fn apply_cipher(&self, path: &str, data: Bytes, encrypt: bool) -> Result<Bytes> {
        let (location, path) = (Arc::clone(&self.location), path.to_owned());
        let task = tokio::task::spawn_blocking(move || match (&location.keys, encrypt) {
            (Some(keys), true) => keys.encrypt(&data),
            (Some(keys), false) => keys.decrypt(&path, &data),
            (None, _) => {
                let what = format!(
                    "{path} is encrypted: add ?age=FILE to the archive URL to specify the key \
                     file"
                );
                Err(Error::permanent(Code::ArchiveKey, what))
            }
        });
        let result = task.await;
        let result = result.map_err(|error| Error::transient(Code::Internal, error.to_string()))?;
        result.map(Bytes::from)
    }

    /// Creates an object unless one already exists at `path`.
    pub async fn create(&self, path: &str, data: Bytes) -> Result<ObjectCreateOutcome> {
        let at = self.resolve_path(path);
        let file = self.local_path(&at);
        if let Some(dir) = file.as_deref().and_then(std::path::Path::parent) {
            // The store reports any error that matters when it writes the file.
            let _ = tokio::fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(dir)
                .await;
        }
        for _ in 0..CREATE_ATTEMPTS {
            let options = PutOptions::from(PutMode::Create);
            let put = self
                .location
                .store
                .put_opts(&at, data.clone().into(), options);
            let refused = match put.await {
                Ok(_) => {
                    if let Some(file) = &file {
                        // Some network file systems have no permission bits.
                        let _ =
                            tokio::fs::set_permissions(file, Permissions::from_mode(0o600)).await;
                    }
                    return Ok(ObjectCreateOutcome::New);
                }
                Err(Store::AlreadyExists { .. }) => None,
                Err(error) => Some(self.store_error(StoreOperation::Writing, &at, &error)),
            };
            let bytes_max = METADATA_BYTES_MAX.max(data.len() as u64);
            match (self.fetch(&at, bytes_max).await, refused) {
                (Ok(Some(found)), _) if found == data => return Ok(ObjectCreateOutcome::New),
                (Ok(Some(found)), None) => return Ok(ObjectCreateOutcome::There(found)),
                (_, Some(refused)) => return Err(refused),
                (Err(error), None) => return Err(error),
                (Ok(None), None) => tokio::time::sleep(CREATE_RETRY_DELAY).await,
            }
        }
        let what = format!(
            "cannot create {}: every attempt conflicted with a concurrent write that did not \
             complete",
            self.display_path(&at)
        );
        Err(Error::transient(Code::TargetRejected, what))
    }

    /// Reads a manifest or job record of at most [`METADATA_BYTES_MAX`] bytes. None if it does not exist.
    pub async fn get(&self, path: &str) -> Result<Option<Bytes>> {
        self.fetch(&self.resolve_path(path), METADATA_BYTES_MAX)
            .await
    }

    async fn fetch(&self, at: &Path, bytes_max: u64) -> Result<Option<Bytes>> {
        let got = match self.location.store.get(at).await {
            Ok(got) => {
                self.check_size(at, got.meta.size, bytes_max)?;
                got.bytes().await
            }
            Err(error) => Err(error),
        };
        match got {
            Ok(data) => Ok(Some(data)),
            Err(error @ Store::NotFound { .. }) if !is_missing_bucket(&error) => Ok(None),
            Err(error) => Err(self.store_error(StoreOperation::Reading, at, &error)),
        }
    }

    /// Checks that a file is within `bytes_max` and fits in memory. The store client allocates the
    /// full size at once, and a failed allocation would abort the process.
    fn check_size(&self, at: &Path, bytes: u64, bytes_max: u64) -> Result<()> {
        if bytes > bytes_max {
            let what = format!(
                "{} has {bytes} bytes, expected at most {bytes_max}",
                self.display_path(at)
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
                self.display_path(at)
            );
            Error::permanent(Code::SourceFailed, what)
        })
    }

    /// Lists all objects under `folder` recursively, sorted by path.
    pub async fn list(&self, folder: &str) -> Result<Vec<ListedObject>> {
        let at = self.resolve_path(folder);
        let listed = self.location.store.list(Some(&at)).try_collect::<Vec<_>>();
        let listed = listed.await;
        let listed =
            listed.map_err(|error| self.store_error(StoreOperation::Listing, &at, &error))?;
        let mut entries: Vec<ListedObject> = { listed.iter() }
            .filter_map(|meta| {
                let parts = meta.location.prefix_match(&self.folder)?;
                let parts: Vec<String> = parts.map(part_to_string).collect();
                let modified = meta.last_modified.timestamp_millis();
                Some(ListedObject {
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
        let listed = self.location.store.list_with_delimiter(Some(&self.folder));
        let listed = listed.await;
        let listed = listed
            .map_err(|error| self.store_error(StoreOperation::Listing, &self.folder, &error))?;
        let names =
            { listed.common_prefixes.iter() }.filter_map(|path| path.filename().map(str::to_owned));
        let mut names: Vec<String> = names.collect();
        names.sort();
        Ok(names)
    }

    /// Deletes objects, ignoring any that do not exist.
    pub async fn remove(&self, paths: Vec<String>) -> Result<()> {
        let paths: Vec<Path> = paths.iter().map(|path| self.resolve_path(path)).collect();
        let paths = futures::stream::iter(paths.into_iter().map(Ok)).boxed();
        let mut removed = self.location.store.delete_stream(paths);
        while let Some(one) = removed.next().await {
            match one {
                Ok(_) => {}
                Err(error @ Store::NotFound { .. }) if !is_missing_bucket(&error) => {}
                Err(error) => {
                    return Err(self.store_error(StoreOperation::Removing, &self.folder, &error));
                }
            }
        }
        Ok(())
    }

    /// Deletes everything under this folder, including partial files left by a killed writer.
    pub async fn clear(&self) -> Result<()> {
        let entries = self.list("").await?;
        self.remove(entries.into_iter().map(|entry| entry.path).collect())
            .await?;
        // Unlike a bucket, a file system keeps empty directories.
        let Some(folder) = self.local_path(&self.folder) else {
            return Ok(());
        };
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
        let Some(folder) = &self.location.local_dir else {
            return self.folders().await.map(|_| ());
        };
        let dir = match role {
            Role::Source => folder,
            Role::Target => folder.parent().unwrap_or(folder),
        };
        match tokio::fs::metadata(dir).await {
            Ok(found) if found.is_dir() => Ok(()),
            _ => {
                let what = format!(
                    "directory {} does not exist or is not accessible",
                    dir.display()
                );
                Err(Error::permanent(Code::NoSuchDatabase, what))
            }
        }
    }

    /// Verifies with a temporary object that the store honors conditional creates, which all
    /// archive writes depend on. Some old S3-compatible servers accept the condition but ignore it.
    pub async fn prove_create(&self, probe: &str) -> Result<()> {
        let first = self.create(probe, Bytes::from_static(b"first")).await?;
        let second = self.create(probe, Bytes::from_static(b"second")).await;
        unless_denied(self.remove(vec![probe.to_owned()]).await)?;
        match (first, second?) {
            (ObjectCreateOutcome::New, ObjectCreateOutcome::There(found)) if found == "first" => {
                Ok(())
            }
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
impl StoreFolder {
    /// Opens an archive in a local directory.
    pub(crate) fn in_folder(folder: &std::path::Path) -> StoreFolder {
        let url = url::Url::from_file_path(folder).expect("an absolute path");
        let endpoint = Endpoint {
            url: url.to_string(),
            password: None,
        };
        StoreFolder::open(&endpoint, &Secrets::default()).expect("a valid file URL")
    }
}

fn part_to_string(part: PathPart<'_>) -> String {
    let text: &str = part.as_ref();
    text.to_owned()
}

/// Returns the path, size and SHA-256 checksum of an object with content `data`.
async fn describe_object(path: &str, data: Bytes) -> Result<StoredObject> {
    let (path, bytes) = (path.to_owned(), data.len() as u64);
    let digest = if data.len() <= INLINE_HASH_BYTES_MAX {
        sha256(&data)
    } else {
        let digest = tokio::task::spawn_blocking(move || sha256(&data)).await;
        digest.map_err(|error| Error::transient(Code::Internal, error.to_string()))?
    };
    Ok(StoredObject {
        path,
        bytes,
        sha256: digest,
    })
}
