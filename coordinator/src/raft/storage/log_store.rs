//! Durable storage for the Raft log, the vote and node metadata.
//!
//! Votes and entries are synced to disk before they are acknowledged. The commit index is written
//! only with the next append, which saves an fsync; entries beyond the stored index are committed
//! again after a restart.

use std::fmt::Debug;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use common::base::fault_injection::Fault;
use common::base::limits::SNAPSHOT_CHUNK_BYTES;
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use redb::{ReadableTable, ReadableTableMetadata, TableDefinition, WriteTransaction};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use super::format_marker::{meta_table, read_format};
use super::log_cache::LogCache;
use super::redb_file::{
    DiskError, FatalDiskError, RedbFile, add_checksum, run_blocking, verify_checksum,
};
use crate::raft::injectable_io::IoHooks;
use crate::raft::types_and_encoding::{
    LogEntry, LogId, Result, StorageError, TypeConfig, Vote, decode, encode,
};

const LOG: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
pub(crate) const VOTE_KEY: &str = "vote";
const COMMITTED_KEY: &str = "committed";
const PURGED_KEY: &str = "purged";
/// Metadata key for the ID of the cluster to which this directory belongs.
pub(crate) const CLUSTER_KEY: &str = "cluster";
/// Metadata key that is set while a member that started with an empty directory catches up. The
/// member must not vote during that time.
pub(crate) const REJOINING_KEY: &str = "rejoining";
/// Metadata key for the identity of the log file, which a copy of the file does not share.
pub(crate) const FILE_IDENTITY_KEY: &str = "file_identity";
/// Interval between checks for a disk failure while waiting for a snapshot to be written.
const SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_millis(200);
const CACHE_BYTES: usize = 16 << 20;

/// Handle to the Raft log file. Clones share the same file.
#[derive(Clone)]
pub(crate) struct LogStore {
    shared: Arc<LogStoreInner>,
}

struct LogStoreInner {
    disk: RedbFile,
    /// The last entry known to be committed. It is written to disk with the next append.
    committed: Mutex<Option<LogId>>,
    cache: Mutex<LogCache>,
    entry_count: AtomicU64,
    /// Index of the last entry in the snapshot on disk. If unset, purging does not wait for a
    /// snapshot.
    snapshot_index: OnceLock<watch::Receiver<u64>>,
    /// Bytes appended since the last purge. Triggers compaction of a log that has few but large
    /// entries.
    appended_bytes: AtomicU64,
}

impl LogStore {
    /// Opens or creates the log file. Blocks the thread, so it is used only during startup.
    pub(crate) fn open(
        path: &Path,
        fatal_error: FatalDiskError,
        io_hooks: &IoHooks,
    ) -> Result<LogStore, DiskError> {
        let disk = RedbFile::open(path, CACHE_BYTES, fatal_error, io_hooks)?;
        let entries = disk.write(|transaction| {
            transaction.open_table(meta_table(transaction.list_tables()?))?;
            Ok(transaction.open_table(LOG)?.len()?)
        })?;
        let store = LogStore {
            shared: Arc::new(LogStoreInner {
                disk,
                committed: Mutex::new(None),
                cache: Mutex::default(),
                entry_count: AtomicU64::new(entries),
                snapshot_index: OnceLock::new(),
                appended_bytes: AtomicU64::new(0),
            }),
        };
        read_format(&store)?;
        *store.committed() = store.meta(COMMITTED_KEY)?;
        Ok(store)
    }

    /// Makes later purges wait until a snapshot on disk covers the purged entries.
    pub(crate) fn keep_until_covered(&self, covered: watch::Receiver<u64>) {
        self.shared.snapshot_index.get_or_init(|| covered);
    }

    /// Waits until the snapshot on disk covers entry `upto`. openraft purges the log while a
    /// leader's snapshot is still being installed, so a crash could otherwise lose both the entries
    /// and the snapshot.
    async fn wait_for_snapshot(&self, upto: u64) -> Result<(), DiskError> {
        let Some(mut covered) = self.shared.snapshot_index.get().cloned() else {
            return Ok(());
        };
        loop {
            if *covered.borrow_and_update() >= upto {
                return Ok(());
            }
            if let Some(error) = self.disk().failure() {
                return Err(error);
            }
            let changed = tokio::time::timeout(SNAPSHOT_POLL_INTERVAL, covered.changed()).await;
            if let Ok(Err(_)) = changed {
                return Err(DiskError::Closed);
            }
        }
    }

    pub(crate) fn disk(&self) -> &RedbFile {
        &self.shared.disk
    }

    pub(crate) fn entry_count(&self) -> u64 {
        self.shared.entry_count.load(Ordering::Relaxed)
    }

    pub(crate) fn appended_bytes(&self) -> u64 {
        self.shared.appended_bytes.load(Ordering::Relaxed)
    }

    /// Resets the count of appended bytes after a compaction has been requested.
    pub(crate) fn reset_appended_bytes(&self) {
        self.shared.appended_bytes.store(0, Ordering::Relaxed);
    }

    /// Returns the ID of the last entry, even if it was purged. Blocks the thread.
    pub(crate) fn last_log_id(&self) -> Result<Option<LogId>, DiskError> {
        Ok(self.log_state()?.last_log_id)
    }

    pub(crate) fn commit_index(&self) -> u64 {
        self.committed().map_or(0, |id| id.index)
    }

    fn committed(&self) -> std::sync::MutexGuard<'_, Option<LogId>> {
        self.shared
            .committed
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn cache(&self) -> std::sync::MutexGuard<'_, LogCache> {
        self.shared
            .cache
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads a value from the metadata table. Blocks the thread.
    pub(crate) fn meta<T: DeserializeOwned>(
        &self,
        key: &'static str,
    ) -> Result<Option<T>, DiskError> {
        self.shared.disk.read(|transaction| {
            let table = transaction.open_table(meta_table(transaction.list_tables()?))?;
            let Some(record) = table.get(key)? else {
                return Ok(None);
            };
            let body = verify_checksum(key, record.value())?;
            decode(body).map(Some).map_err(DiskError::damaged)
        })
    }

    /// Durably writes a value to the metadata table.
    pub(crate) async fn set_meta<T: Serialize>(
        &self,
        key: &'static str,
        value: &T,
    ) -> Result<(), DiskError> {
        let (shared, body) = (self.shared.clone(), encode(value));
        run_blocking(move || {
            shared
                .disk
                .write(|transaction| put_meta(transaction, key, &body))
        })
        .await
    }

    async fn get_meta<T: DeserializeOwned + Send + 'static>(
        &self,
        key: &'static str,
    ) -> Result<Option<T>> {
        let store = self.clone();
        run_blocking(move || store.meta(key))
            .await
            .map_err(|error| error.into_storage_error(false))
    }

    fn append_all(&self, entries: Vec<LogEntry>) -> Result<(), DiskError> {
        let committed = *self.committed();
        let records = entries.iter().map(encode).collect::<Vec<_>>();
        self.shared.disk.write(|transaction| {
            let mut table = transaction.open_table(LOG)?;
            for (entry, body) in entries.iter().zip(&records) {
                table.insert(entry.log_id.index, add_checksum(body).as_slice())?;
            }
            self.shared
                .entry_count
                .store(table.len()?, Ordering::Relaxed);
            drop(table);
            match committed {
                Some(committed) => put_meta(transaction, COMMITTED_KEY, &encode(&committed)),
                None => Ok(()),
            }
        })?;
        let bytes: usize = records.iter().map(Vec::len).sum();
        self.shared
            .appended_bytes
            .fetch_add(bytes as u64, Ordering::Relaxed);
        let mut recent = self.cache();
        for (entry, record) in entries.into_iter().zip(&records) {
            recent.push(entry, record.len());
        }
        Ok(())
    }

    /// Removes a range of entries and, if `purged` is given, records it as the last purged entry.
    fn remove(&self, range: impl RangeBounds<u64>, purged: Option<LogId>) -> Result<(), DiskError> {
        self.cache().clear();
        self.shared.disk.write(|transaction| {
            let mut table = transaction.open_table(LOG)?;
            table.retain_in(range, |_, _| false)?;
            self.shared
                .entry_count
                .store(table.len()?, Ordering::Relaxed);
            drop(table);
            match purged {
                Some(purged) => put_meta(transaction, PURGED_KEY, &encode(&purged)),
                None => Ok(()),
            }
        })
    }

    /// Returns the entries in `range` in order, stopping once their size reaches `bytes_max`.
    pub(crate) fn entries_in(
        &self,
        range: (Bound<u64>, Bound<u64>),
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, DiskError> {
        if let Some(entries) = self.cache().get(range, bytes_max) {
            return Ok(entries);
        }
        self.shared.disk.read(|transaction| {
            let table = transaction.open_table(LOG)?;
            let (mut entries, mut bytes) = (Vec::new(), 0);
            for row in table.range(range)? {
                let (index, record) = row?;
                entries.push(decode_entry(index.value(), record.value())?);
                bytes += record.value().len();
                if bytes >= bytes_max {
                    break;
                }
            }
            Ok(entries)
        })
    }

    fn log_state(&self) -> Result<LogState<TypeConfig>, DiskError> {
        let last = self.shared.disk.read(|transaction| {
            let table = transaction.open_table(LOG)?;
            let Some((index, record)) = table.last()? else {
                return Ok(None);
            };
            Ok(Some(decode_entry(index.value(), record.value())?.log_id))
        })?;
        let last_purged_log_id: Option<LogId> = self.meta(PURGED_KEY)?;
        Ok(LogState {
            last_purged_log_id,
            last_log_id: last.or(last_purged_log_id),
        })
    }
}

pub(super) fn put_meta(
    transaction: &WriteTransaction,
    key: &str,
    body: &[u8],
) -> Result<(), DiskError> {
    transaction
        .open_table(meta_table(transaction.list_tables()?))?
        .insert(key, add_checksum(body).as_slice())?;
    Ok(())
}

fn decode_entry(index: u64, record: &[u8]) -> Result<LogEntry, DiskError> {
    let body = verify_checksum(&format!("Raft log entry {index}"), record)?;
    let entry: LogEntry = decode(body)
        .map_err(|error| DiskError::Damaged(format!("Raft log entry {index}: {error}")))?;
    if entry.log_id.index == index {
        Ok(entry)
    } else {
        Err(DiskError::Damaged(format!(
            "found Raft log entry {} where entry {index} was expected",
            entry.log_id.index
        )))
    }
}

/// Verifies that all log entries are intact and contiguous, and consistent with the vote, cluster
/// ID and snapshot. `snapshot` is the last entry in the snapshot on disk. Blocks the thread.
pub(crate) fn check_integrity(log: &LogStore, snapshot: Option<LogId>) -> Result<(), DiskError> {
    let damaged = |what: String| {
        Err(DiskError::Damaged(format!(
            "{}: {what}",
            log.disk().display_path()
        )))
    };
    let (purged, vote): (Option<LogId>, Option<Vote>) =
        (log.meta(PURGED_KEY)?, log.meta(VOTE_KEY)?);
    let mut last = purged;
    log.disk().read(|transaction| {
        for row in transaction.open_table(LOG)?.iter()? {
            let (index, record) = row?;
            let next = last.map_or(0, |last| last.index + 1);
            if index.value() != next {
                return Err(DiskError::Damaged(format!(
                    "Raft log entry {next} is missing"
                )));
            }
            last = Some(decode_entry(index.value(), record.value())?.log_id);
        }
        Ok(())
    })?;
    if purged > snapshot {
        let (from, upto) = (
            purged.map_or(0, |id| id.index),
            snapshot.map_or(0, |id| id.index),
        );
        return damaged(format!(
            "Raft log entries up to {from} were purged, but the snapshot covers only entries \
             up to {upto}"
        ));
    }
    // A rejoining member receives a snapshot before its first entry.
    let is_rejoining = log.meta(REJOINING_KEY)? == Some(true);
    if last.is_none() && snapshot.is_some() && !is_rejoining {
        return damaged("the Raft log is empty although a snapshot exists".to_owned());
    }
    let Some(last) = last else { return Ok(()) };
    let term = vote.map_or(0, |vote| vote.leader_id().get_term());
    if term < last.leader_id.get_term() {
        return damaged(format!(
            "the stored vote (term {term}) is older than Raft log entry {last}"
        ));
    }
    let cluster: Option<String> = log.meta(CLUSTER_KEY)?;
    match cluster {
        Some(_) => Ok(()),
        None => damaged("the Raft log has entries but no cluster ID".to_owned()),
    }
}

/// Copies the bounds of a range, so that they can be sent to another thread.
fn owned_bounds(range: &impl RangeBounds<u64>) -> (Bound<u64>, Bound<u64>) {
    (range.start_bound().cloned(), range.end_bound().cloned())
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<LogEntry>> {
        let (store, range) = (self.clone(), owned_bounds(&range));
        let read = run_blocking(move || store.entries_in(range, usize::MAX)).await;
        read.map_err(|error| error.into_storage_error(false))
    }

    /// Returns the entries for one replication message. Their size is limited to about one snapshot
    /// chunk, so that heartbeats are not delayed.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<LogEntry>> {
        let store = self.clone();
        let read = run_blocking(move || {
            store.entries_in(owned_bounds(&(start..end)), SNAPSHOT_CHUNK_BYTES)
        })
        .await;
        read.map_err(|error| error.into_storage_error(false))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>> {
        let store = self.clone();
        run_blocking(move || store.log_state())
            .await
            .map_err(|error| error.into_storage_error(false))
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<()> {
        let saved = async {
            self.disk().inject_fault(Fault::RaftBeforeVote).await?;
            self.set_meta(VOTE_KEY, vote).await?;
            self.disk().inject_fault(Fault::RaftAfterVote).await
        };
        saved.await.map_err(|error| error.into_storage_error(true))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>> {
        self.get_meta(VOTE_KEY).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<()> {
        *self.committed() = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>> {
        Ok(*self.committed())
    }

    async fn append<I>(&mut self, entries: I, flushed: LogFlushed<TypeConfig>) -> Result<()>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        let store = self.clone();
        let appended = async {
            self.disk().inject_fault(Fault::RaftBeforeAppend).await?;
            run_blocking(move || store.append_all(entries)).await?;
            self.disk().inject_fault(Fault::RaftAfterAppend).await
        };
        appended
            .await
            .map_err(|error| -> StorageError { error.into_storage_error(true) })?;
        flushed.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, from: LogId) -> Result<()> {
        let store = self.clone();
        let done = run_blocking(move || store.remove(from.index.., None)).await;
        done.map_err(|error| error.into_storage_error(true))
    }

    async fn purge(&mut self, upto: LogId) -> Result<()> {
        let store = self.clone();
        let purged = async {
            self.disk().inject_fault(Fault::RaftBeforePurge).await?;
            self.wait_for_snapshot(upto.index).await?;
            run_blocking(move || store.remove(..=upto.index, Some(upto))).await
        };
        purged
            .await
            .map_err(|error| -> StorageError { error.into_storage_error(true) })?;
        self.shared.appended_bytes.store(0, Ordering::Relaxed);
        Ok(())
    }
}
