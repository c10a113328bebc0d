//! The Raft state machine: the replicated state in memory, and its snapshots on disk.
//!
//! Applying an entry writes nothing to disk. After a restart, the latest snapshot is loaded and the
//! log is replayed from there. A snapshot is stored with its log position and membership in one
//! redb transaction.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, Weak};

use common::base::fault_injection::Fault;
use common::base::limits::SNAPSHOT_CHUNK_BYTES;
use control::state::State;
use openraft::storage::RaftStateMachine;
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use redb::{ReadableTable, TableDefinition};
use serde::{Deserialize, Serialize};
use store::{Draft, PreparedChange, Replica};
use tokio::sync::watch;

use super::redb_file::{
    DiskError, FatalDiskError, RedbFile, add_checksum, run_blocking, verify_checksum,
};
use crate::raft::injectable_io::IoHooks;
use crate::raft::types_and_encoding::{
    LogEntry, LogId, Result, Snapshot, SnapshotMeta, StoredMembership, TypeConfig, decode, encode,
};

/// The snapshot table. Row 0 is the header, and the other rows are chunks of the serialized state.
const SNAPSHOT: TableDefinition<u64, &[u8]> = TableDefinition::new("snapshot");
const CACHE_BYTES: usize = 4 << 20;

#[derive(Serialize, Deserialize)]
struct SnapshotHeader {
    meta: SnapshotMeta,
    bytes: u64,
}

/// The replicated state, with the last applied entry and the current membership.
#[derive(Default)]
struct AppliedState {
    replica: Replica,
    /// The change that this member is appending as the leader.
    own_change: Weak<PreparedChange>,
    last_applied: Option<LogId>,
    membership: StoredMembership,
}

/// Handle to the replicated state and its snapshot file. Clones share the same state.
#[derive(Clone)]
pub(crate) struct StateMachine {
    shared: Arc<StateMachineInner>,
}

struct StateMachineInner {
    /// The applied state. This lock is never held across an await.
    current: RwLock<AppliedState>,
    applied: watch::Sender<u64>,
    /// Index of the last entry that the snapshot on disk covers.
    snapshot_index: watch::Sender<u64>,
    disk: RedbFile,
    fatal_error: FatalDiskError,
    snapshot_bytes: AtomicU64,
}

impl StateMachine {
    /// Opens the snapshot file and loads the latest snapshot. Blocks the thread, so it is used only
    /// during startup.
    pub(crate) fn open(
        path: &Path,
        fatal_error: FatalDiskError,
        io_hooks: &IoHooks,
    ) -> Result<StateMachine, DiskError> {
        let disk = RedbFile::open(path, CACHE_BYTES, fatal_error.clone(), io_hooks)?;
        disk.write(|transaction| {
            transaction.open_table(SNAPSHOT)?;
            Ok(())
        })?;
        let machine = StateMachine {
            shared: Arc::new(StateMachineInner {
                current: RwLock::default(),
                applied: watch::Sender::new(0),
                snapshot_index: watch::Sender::new(0),
                disk,
                fatal_error,
                snapshot_bytes: AtomicU64::new(0),
            }),
        };
        if let Some((meta, data)) = machine.load()? {
            machine
                .shared
                .snapshot_bytes
                .store(data.len() as u64, Ordering::Relaxed);
            machine.advance_snapshot_index(&meta);
            let state = Replica::from_snapshot(&data)
                .map_err(|error| DiskError::from(error).in_file(path))?;
            machine.replace_state(&meta, state);
        }
        Ok(machine)
    }

    pub(crate) fn disk(&self) -> &RedbFile {
        &self.shared.disk
    }

    pub(crate) fn snapshot_bytes(&self) -> u64 {
        self.shared.snapshot_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.shared.applied.subscribe()
    }

    fn read(&self) -> RwLockReadGuard<'_, AppliedState> {
        self.shared
            .current
            .read()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, AppliedState> {
        self.shared
            .current
            .write()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Stops the coordinator, because its stored state cannot be read.
    fn fail(&self, error: store::StoreError) -> DiskError {
        let error = DiskError::from(error);
        self.shared.fatal_error.set(&error);
        error
    }

    /// Returns the last applied index and a digest of the state. Members at the same index have the
    /// same digest.
    pub(crate) fn digest(&self) -> (u64, u64) {
        let image = self.read();
        let index = image.last_applied.map_or(0, |id| id.index);
        (
            index,
            xxhash_rust::xxh3::xxh3_64(&image.replica.to_snapshot()),
        )
    }

    /// Runs `read` on the applied state. If that is unreadable, the coordinator stops, and readers see
    /// an empty state meanwhile.
    pub(crate) fn with_state<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        match self
            .read()
            .replica
            .state()
            .map_err(|error| self.fail(error))
        {
            Ok(state) => read(state),
            Err(_) => read(&State::default()),
        }
    }

    /// Returns a working copy of the state, and the index of the last entry that it includes.
    pub(crate) fn draft(&self) -> Result<(Draft, u64), DiskError> {
        let image = self.read();
        let draft = image.replica.draft().map_err(|error| self.fail(error))?;
        Ok((draft, image.last_applied.map_or(0, |id| id.index)))
    }

    /// Announces the change that this member appends next, so that it need not be decoded.
    pub(crate) fn expect(&self, change: &Arc<PreparedChange>) {
        self.write().own_change = Arc::downgrade(change);
    }

    /// Applies entries, and returns whether each took effect.
    pub(crate) fn apply_all(&self, entries: Vec<LogEntry>) -> Result<Vec<bool>, DiskError> {
        let mut image = self.write();
        let own_change = image.own_change.upgrade();
        let mut answers = Vec::with_capacity(entries.len());
        for entry in entries {
            image.last_applied = Some(entry.log_id);
            answers.push(match entry.payload {
                EntryPayload::Blank => true,
                EntryPayload::Normal(record) => {
                    let applied =
                        image
                            .replica
                            .apply(entry.log_id.index, record, own_change.as_deref());
                    applied.map_err(|error| self.fail(error))?
                }
                EntryPayload::Membership(membership) => {
                    image.membership = StoredMembership::new(Some(entry.log_id), membership);
                    true
                }
            });
        }
        let last_applied = image.last_applied;
        drop(image);
        self.publish_applied(last_applied);
        Ok(answers)
    }

    /// Replaces the applied state with the contents of a snapshot.
    fn replace_state(&self, meta: &SnapshotMeta, replica: Replica) {
        let mut image = self.write();
        *image = AppliedState {
            replica,
            own_change: Weak::new(),
            last_applied: meta.last_log_id,
            membership: meta.last_membership.clone(),
        };
        drop(image);
        self.publish_applied(meta.last_log_id);
    }

    /// Returns the ID of the last entry that the in-memory state includes.
    pub(crate) fn last_applied(&self) -> Option<LogId> {
        let image = self.read();
        image.last_applied
    }

    pub(crate) fn snapshot_index(&self) -> watch::Receiver<u64> {
        self.shared.snapshot_index.subscribe()
    }

    fn advance_snapshot_index(&self, meta: &SnapshotMeta) {
        let index = meta.last_log_id.map_or(0, |id| id.index);
        self.shared.snapshot_index.send_if_modified(|covered| {
            let more = index > *covered;
            *covered = index.max(*covered);
            more
        });
    }

    fn publish_applied(&self, last_applied: Option<LogId>) {
        if let Some(id) = last_applied {
            self.shared.applied.send_replace(id.index);
        }
    }

    /// Serializes the applied state and saves it as a snapshot. It serializes a clone, which
    /// shares the plans, so that entries can be applied meanwhile.
    fn take_snapshot(&self) -> Result<(SnapshotMeta, Vec<u8>), DiskError> {
        let image = self.read();
        let state = image.replica.clone();
        let (last_log_id, last_membership) = (image.last_applied, image.membership.clone());
        drop(image);
        let data = state.to_snapshot();
        drop(state);
        let index = last_log_id.map_or(0, |id| id.index);
        let meta = SnapshotMeta {
            last_log_id,
            last_membership,
            snapshot_id: format!("{index}-{}", uuid::Uuid::now_v7().simple()),
        };
        self.save(&meta, &data)?;
        Ok((meta, data))
    }

    fn save(&self, meta: &SnapshotMeta, data: &[u8]) -> Result<(), DiskError> {
        let bytes = data.len() as u64;
        let header = SnapshotHeader {
            meta: meta.clone(),
            bytes,
        };
        self.shared.disk.write(|transaction| {
            let mut table = transaction.open_table(SNAPSHOT)?;
            // A newer snapshot may have arrived from the leader while this one was being built.
            let held = table
                .get(0)?
                .map(|header| read_header(header.value()))
                .transpose()?;
            if held.is_some_and(|held| held.meta.last_log_id > meta.last_log_id) {
                return Ok(());
            }
            table.retain(|_, _| false)?;
            table.insert(0, add_checksum(&encode(&header)).as_slice())?;
            for (no, chunk) in (1u64..).zip(data.chunks(SNAPSHOT_CHUNK_BYTES)) {
                table.insert(no, add_checksum(chunk).as_slice())?;
            }
            Ok(())
        })?;
        self.shared.snapshot_bytes.store(bytes, Ordering::Relaxed);
        self.advance_snapshot_index(meta);
        Ok(())
    }

    fn load(&self) -> Result<Option<(SnapshotMeta, Vec<u8>)>, DiskError> {
        self.shared.disk.read(|transaction| {
            let table = transaction.open_table(SNAPSHOT)?;
            let Some(header) = table.get(0)? else {
                return Ok(None);
            };
            let header = read_header(header.value())?;
            let mut data = Vec::with_capacity(usize::try_from(header.bytes).unwrap_or(0));
            for row in table.range(1..)? {
                let (no, chunk) = row?;
                let what = format!("Raft snapshot chunk {}", no.value());
                data.extend_from_slice(verify_checksum(&what, chunk.value())?);
            }
            if data.len() as u64 != header.bytes {
                return Err(DiskError::damaged("the Raft snapshot is incomplete"));
            }
            Ok(Some((header.meta, data)))
        })
    }
}

fn read_header(record: &[u8]) -> Result<SnapshotHeader, DiskError> {
    let body = verify_checksum("the Raft snapshot header", record)?;
    decode(body).map_err(|error| {
        DiskError::Damaged(format!("cannot decode the Raft snapshot header: {error}"))
    })
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotBuilder = StateMachine;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership)> {
        let image = self.read();
        Ok((image.last_applied, image.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<bool>>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let (machine, entries): (_, Vec<_>) = (self.clone(), entries.into_iter().collect());
        let applied = async {
            self.disk().inject_fault(Fault::RaftBeforeApply).await?;
            run_blocking(move || machine.apply_all(entries)).await
        };
        applied
            .await
            .map_err(|error| error.into_storage_error(true))
    }

    async fn get_snapshot_builder(&mut self) -> StateMachine {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Vec<u8>>> {
        Ok(Box::default())
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: Box<Vec<u8>>) -> Result<()> {
        let (machine, meta) = (self.clone(), meta.clone());
        let installed = async {
            self.disk().inject_fault(Fault::RaftBeforeInstall).await?;
            let installed = run_blocking(move || {
                let state = Replica::from_snapshot(&data)?;
                machine.save(&meta, &data)?;
                machine.replace_state(&meta, state);
                Ok(())
            });
            installed.await?;
            self.disk().inject_fault(Fault::RaftAfterInstall).await
        };
        installed
            .await
            .map_err(|error| error.into_storage_error(true))
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>> {
        let machine = self.clone();
        let loaded = run_blocking(move || machine.load()).await;
        let loaded = loaded.map_err(|error| error.into_storage_error(false))?;
        Ok(loaded.map(|(meta, data)| Snapshot {
            meta,
            snapshot: Box::new(data),
        }))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    async fn build_snapshot(&mut self) -> Result<Snapshot> {
        let machine = self.clone();
        let built = async {
            self.disk().inject_fault(Fault::RaftBeforeSnapshot).await?;
            let built = run_blocking(move || machine.take_snapshot()).await?;
            self.disk().inject_fault(Fault::RaftAfterSnapshot).await?;
            Ok(built)
        };
        let (meta, data) = built
            .await
            .map_err(|error: DiskError| error.into_storage_error(true))?;
        Ok(Snapshot {
            meta,
            snapshot: Box::new(data),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types_and_encoding::Vote;

    #[test]
    fn serialized_format_matches_golden_files() {
        test_support::golden::GoldenFiles::default()
            .message_pack::<SnapshotHeader>("raft/snapshot_header")
            .message_pack::<LogEntry>("raft/log_entry")
            .message_pack::<control::record::Change>("raft/change")
            .message_pack::<Vote>("raft/vote")
            .verify();
    }
}
