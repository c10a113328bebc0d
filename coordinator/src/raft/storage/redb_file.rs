//! A redb database file with exclusive access, checksummed records and classified errors.
//!
//! After a failed write, all further writes are refused: the page cache may no longer match the
//! disk, and a later fsync can report success for lost pages.

use std::io::{Read, Seek, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::{Duration, Instant};

use common::base::fault_injection::Fault;
use redb::{Database, Durability, ReadTransaction, ReadableDatabase, WriteTransaction};
use store::StoreError;
use xxhash_rust::xxh3::xxh3_64;

use crate::raft::injectable_io::IoHooks;
use crate::raft::types_and_encoding::{StorageError, StorageIoError};

/// An error in accessing the coordinator's state directory.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DiskError {
    #[error("the state directory is in use by another process")]
    Busy,
    #[error("no space left: {0}")]
    Full(String),
    #[error("corrupt data: {0}")]
    Damaged(String),
    /// The state directory is intact but belongs to the named coordinator.
    #[error("the state directory belongs to coordinator {0}")]
    WrongOwner(String),
    #[error("{0}")]
    NewerFormat(StoreError),
    #[error("{0}")]
    Io(String),
    #[error("the state file is closed")]
    Closed,
}

impl From<StoreError> for DiskError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::NewerFormat(_) => DiskError::NewerFormat(error),
            StoreError::Invalid(what) => {
                DiskError::Damaged(format!("cannot decode the cluster state: {what}"))
            }
        }
    }
}

impl From<redb::Error> for DiskError {
    fn from(error: redb::Error) -> Self {
        use std::io::ErrorKind;
        match &error {
            redb::Error::DatabaseAlreadyOpen => DiskError::Busy,
            redb::Error::Corrupted(what) => DiskError::Damaged(what.clone()),
            redb::Error::UpgradeRequired(version) => {
                DiskError::Damaged(format!("file format {version} is too old"))
            }
            redb::Error::Io(io) => match io.kind() {
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => {
                    DiskError::Full(io.to_string())
                }
                ErrorKind::InvalidData | ErrorKind::UnexpectedEof => {
                    DiskError::Damaged(io.to_string())
                }
                _ => DiskError::Io(io.to_string()),
            },
            other => DiskError::Io(other.to_string()),
        }
    }
}

macro_rules! through_redb_error {
    ($($error:ident),*) => { $(
        impl From<redb::$error> for DiskError {
            fn from(error: redb::$error) -> Self {
                redb::Error::from(error).into()
            }
        }
    )* };
}
through_redb_error!(
    DatabaseError,
    StorageError,
    TableError,
    TransactionError,
    CommitError,
    SetDurabilityError
);

impl DiskError {
    pub(crate) fn damaged(what: impl std::fmt::Display) -> Self {
        DiskError::Damaged(what.to_string())
    }

    /// Adds the file path to a corruption error.
    pub(crate) fn in_file(self, path: &Path) -> Self {
        match self {
            DiskError::Damaged(what) => DiskError::Damaged(format!("{}: {what}", path.display())),
            other => other,
        }
    }

    /// Converts the error to openraft's storage error, which stops the Raft node.
    pub(crate) fn into_storage_error(self, write: bool) -> StorageError {
        let source = openraft::AnyError::new(&self);
        if write {
            StorageIoError::write(source).into()
        } else {
            StorageIoError::read(source).into()
        }
    }
}

/// The first disk error, which stops this coordinator. Shared by the log file and the snapshot
/// file.
#[derive(Clone, Default)]
pub(crate) struct FatalDiskError(Arc<OnceLock<DiskError>>);

impl FatalDiskError {
    pub(crate) fn set(&self, error: &DiskError) {
        if *error != DiskError::Closed && self.0.set(error.clone()).is_ok() {
            tracing::error!(%error, "state directory failed; stopping this coordinator");
        }
    }

    pub(crate) fn get(&self) -> Option<&DiskError> {
        self.0.get()
    }
}

/// Count and duration of durable commits.
#[derive(Debug, Default)]
pub(crate) struct FsyncStats {
    count: AtomicU64,
    sum_us: AtomicU64,
    max_us: AtomicU64,
}

impl FsyncStats {
    fn record(&self, time: Duration) {
        let us = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        self.count.fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(us, Ordering::Relaxed);
        self.max_us.fetch_max(us, Ordering::Relaxed);
    }

    /// Returns the number of commits, and their total and maximum duration in seconds.
    pub(crate) fn totals(&self) -> (u64, f64, f64) {
        let seconds = |value: &AtomicU64| value.load(Ordering::Relaxed) as f64 / 1e6;
        (
            self.count.load(Ordering::Relaxed),
            seconds(&self.sum_us),
            seconds(&self.max_us),
        )
    }
}

/// One redb database file in the state directory.
pub(crate) struct RedbFile {
    path: PathBuf,
    /// None once closed. The lock is held for one operation at a time and never across an await.
    database: RwLock<Option<Database>>,
    fatal_error: FatalDiskError,
    io_hooks: IoHooks,
    pub(crate) fsyncs: FsyncStats,
}

/// Creates a database under a temporary name and then renames it, so that a crash cannot leave a
/// partial file that looks corrupt.
fn create_atomically(builder: &redb::Builder, path: &Path) -> Result<Database, DiskError> {
    let unfinished = path.with_extension("new");
    match std::fs::File::open(&unfinished).map(|file| file.try_lock()) {
        Ok(Err(std::fs::TryLockError::WouldBlock)) => return Err(DiskError::Busy),
        Ok(_) => std::fs::remove_file(&unfinished).map_err(redb::Error::Io)?,
        Err(_) => {}
    }
    let database = builder.create(&unfinished)?;
    std::fs::rename(&unfinished, path).map_err(redb::Error::Io)?;
    if let Some(folder) = path.parent() {
        let synced = std::fs::File::open(folder).and_then(|folder| folder.sync_all());
        synced.map_err(redb::Error::Io)?;
    }
    Ok(database)
}

/// Makes redb check both of its commit slots after a crash.
///
/// redb normally trusts a header bit, which has no checksum, to select the latest commit. If the
/// other slot is newer, this function clears the two-phase flag. redb then uses the newer commit if
/// all its pages are intact (it was unacknowledged, or the bit was corrupted), and otherwise the
/// older one (the crash interrupted the newer commit).
fn prefer_newer_commit(path: &Path) -> std::io::Result<()> {
    const FLAGS: usize = 9;
    const PRIMARY: u8 = 1;
    const RECOVERY: u8 = 2;
    const TWO_PHASE: u8 = 4;
    const SLOT: usize = 64;
    const SLOT_BYTES: usize = 128;
    const TRANSACTION: usize = 104;
    let mut file = std::fs::File::options().read(true).write(true).open(path)?;
    if file.try_lock().is_err() {
        // Another process holds the file. redb reports that when it opens the file.
        return Ok(());
    }
    let mut header = [0; SLOT + 2 * SLOT_BYTES];
    if file.read_exact(&mut header).is_err() {
        return Ok(());
    }
    let commit = |slot: usize| {
        let at = SLOT + slot * SLOT_BYTES + TRANSACTION;
        header[at..at + 8].try_into().map_or(0, u64::from_le_bytes)
    };
    let flags = header[FLAGS];
    let primary = usize::from(flags & PRIMARY != 0);
    let unsure = flags & (RECOVERY | TWO_PHASE) == RECOVERY | TWO_PHASE;
    if unsure && commit(primary ^ 1) > commit(primary) {
        file.seek(std::io::SeekFrom::Start(FLAGS as u64))?;
        file.write_all(&[flags & !TWO_PHASE])?;
        file.sync_data()?;
    }
    Ok(())
}

impl RedbFile {
    pub(crate) fn open(
        path: &Path,
        cache_bytes: usize,
        fatal_error: FatalDiskError,
        io_hooks: &IoHooks,
    ) -> Result<RedbFile, DiskError> {
        let mut builder = Database::builder();
        builder.set_cache_size(cache_bytes);
        // Verify every page on every open, so that corrupt data is never used later.
        builder.set_check_integrity_on_open(true);
        let opened = catch_panic(|| match &io_hooks.open_file {
            Some(open) => Ok(open(path, &builder)?),
            None if path.exists() => {
                prefer_newer_commit(path).map_err(redb::Error::Io)?;
                Ok(builder.open(path)?)
            }
            None => create_atomically(&builder, path),
        });
        let database = opened.map_err(|error| error.in_file(path))?;
        // This fails only for a file of another owner, or on a file system without permissions.
        let _ = std::fs::set_permissions(path, PermissionsExt::from_mode(0o600));
        Ok(RedbFile {
            path: path.to_owned(),
            database: RwLock::new(Some(database)),
            fatal_error,
            io_hooks: io_hooks.clone(),
            fsyncs: FsyncStats::default(),
        })
    }

    /// Runs a read transaction. Blocks the thread, so call it through [`run_blocking`].
    pub(crate) fn read<T>(
        &self,
        read: impl FnOnce(&ReadTransaction) -> Result<T, DiskError>,
    ) -> Result<T, DiskError> {
        let done = catch_panic(|| self.try_read(read)).map_err(|error| error.in_file(&self.path));
        if let Err(error) = &done {
            self.fatal_error.set(error);
        }
        done
    }

    fn try_read<T>(
        &self,
        read: impl FnOnce(&ReadTransaction) -> Result<T, DiskError>,
    ) -> Result<T, DiskError> {
        let guard = self.database.read().unwrap_or_else(PoisonError::into_inner);
        let database = guard.as_ref().ok_or(DiskError::Closed)?;
        read(&database.begin_read()?)
    }

    /// Runs a write transaction, which is durable on return. Blocks the thread, so call it through
    /// [`run_blocking`].
    pub(crate) fn write<T>(
        &self,
        write: impl FnOnce(&WriteTransaction) -> Result<T, DiskError>,
    ) -> Result<T, DiskError> {
        if let Some(error) = self.fatal_error.get() {
            return Err(error.clone());
        }
        let done = catch_panic(|| self.try_write(write)).map_err(|error| error.in_file(&self.path));
        if let Err(error) = &done {
            self.fatal_error.set(error);
        }
        done
    }

    fn try_write<T>(
        &self,
        write: impl FnOnce(&WriteTransaction) -> Result<T, DiskError>,
    ) -> Result<T, DiskError> {
        let guard = self.database.read().unwrap_or_else(PoisonError::into_inner);
        let database = guard.as_ref().ok_or(DiskError::Closed)?;
        let mut transaction = database.begin_write()?;
        transaction.set_durability(Durability::Immediate)?;
        // Use a second fsync. With only one, redb cannot distinguish a torn commit from later
        // corruption. It would fall back to the previous commit and silently lose a vote or an
        // acknowledged entry.
        transaction.set_two_phase_commit(true);
        let value = write(&transaction)?;
        let started = Instant::now();
        transaction.commit()?;
        self.fsyncs.record(started.elapsed());
        Ok(value)
    }

    /// Returns the disk error that stopped this coordinator, if any.
    pub(crate) fn failure(&self) -> Option<DiskError> {
        self.fatal_error.get().cloned()
    }

    /// Runs a fault point for this file. An injected lost response counts as a disk failure,
    /// because the caller cannot know what was written.
    pub(crate) async fn inject_fault(&self, fault: Fault) -> Result<(), DiskError> {
        if !self.io_hooks.inject_fault(fault).await {
            return Ok(());
        }
        let lost = DiskError::Io(format!(
            "the result of a disk write was lost (fault point {fault})"
        ));
        self.fatal_error.set(&lost);
        Err(lost)
    }

    /// Returns the file path for error messages.
    pub(crate) fn display_path(&self) -> std::path::Display<'_> {
        self.path.display()
    }

    /// Returns the file's inode number and creation time, which change when it is copied or unpacked.
    pub(crate) fn identity(&self) -> Option<String> {
        let metadata = std::fs::metadata(&self.path).ok()?;
        let created = metadata
            .created()
            .ok()
            .and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
        Some(format!(
            "{}:{}",
            metadata.ino(),
            created.unwrap_or_default().as_nanos()
        ))
    }

    /// Returns the file size in bytes.
    pub(crate) fn file_bytes(&self) -> u64 {
        std::fs::metadata(&self.path).map_or(0, |meta| meta.len())
    }

    /// Waits for running operations, then closes the file and releases its lock.
    pub(crate) fn close(&self) {
        let mut guard = self
            .database
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        drop(guard.take());
    }
}

/// Converts a panic into a corruption error. redb panics on some corruption that its integrity
/// check misses.
fn catch_panic<T>(work: impl FnOnce() -> Result<T, DiskError>) -> Result<T, DiskError> {
    let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
    done.unwrap_or_else(|panic| {
        let what = panic.downcast_ref::<String>().map(String::as_str);
        let what = what.or(panic.downcast_ref::<&str>().copied());
        Err(DiskError::Damaged(format!(
            "the storage engine panicked: {}",
            what.unwrap_or("no reason given")
        )))
    })
}

/// Runs disk I/O on the blocking thread pool.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, DiskError> + Send + 'static,
) -> Result<T, DiskError> {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => Err(DiskError::Io(format!(
            "the disk I/O thread failed: {error}"
        ))),
    }
}

/// Returns `body` prefixed with its checksum.
pub(crate) fn add_checksum(body: &[u8]) -> Vec<u8> {
    let mut record = Vec::with_capacity(body.len() + 8);
    record.extend_from_slice(&xxh3_64(body).to_le_bytes());
    record.extend_from_slice(body);
    record
}

/// Verifies a record's checksum and returns its body. `what` names the record in the error message.
pub(crate) fn verify_checksum<'a>(what: &str, record: &'a [u8]) -> Result<&'a [u8], DiskError> {
    match record.split_first_chunk::<8>() {
        Some((sum, body)) if u64::from_le_bytes(*sum) == xxh3_64(body) => Ok(body),
        _ => Err(DiskError::Damaged(format!(
            "{what} does not match its checksum"
        ))),
    }
}
