//! Tests of Raft storage: openraft's conformance suite, corruption and disk failures.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use common::base::id::{JobId, Millis, PartitionNo};
use common::plan::LoadSummary;
use common::protocol::lease::{Epoch, Lease, WorkUnit};
use common::row::digest::Digest;
use control::state::{Command, Entry, State};
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use openraft::testing::{StoreBuilder, Suite};
use redb::backends::FileBackend;
use redb::{Database, ReadableTable, StorageBackend, TableDefinition};
use tempfile::TempDir;

use super::{log_file, start_cluster, submit_command, wait_for_leader, wait_until};
use crate::raft::storage::log_store::LogStore;
use crate::raft::storage::redb_file::{DiskError, FatalDiskError, RedbFile};
use crate::raft::storage::state_machine::StateMachine;
use crate::raft::types_and_encoding::{
    LogId, SnapshotMeta, StorageError, TypeConfig, decode, encode,
};
use crate::raft::{Consensus, IoHooks, RaftConfig, StartError};

struct TempStoreBuilder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for TempStoreBuilder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError> {
        let dir = TempDir::new().expect("temp dir");
        let (log, machine) = stores(&dir);
        Ok((dir, log, machine))
    }
}

fn stores(dir: &TempDir) -> (LogStore, StateMachine) {
    let (fatal_error, io_hooks) = (FatalDiskError::default(), IoHooks::default());
    let log = LogStore::open(&log_file(dir.path()), fatal_error.clone(), &io_hooks).expect("log");
    let machine = StateMachine::open(&dir.path().join("snapshot.redb"), fatal_error, &io_hooks);
    (log, machine.expect("snapshot"))
}

#[test]
fn openraft_storage_suite_passes() {
    Suite::test_all(TempStoreBuilder).expect("the suite");
}

#[test]
fn state_and_entries_round_trip() {
    let mut state = State::default();
    let entry = Entry {
        at: Millis(7),
        commands: vec![submit_command("shop"), super::register_command(1)],
    };
    let written: Entry = decode(&encode(&entry)).expect("entry");
    assert_eq!(written, entry);
    for answer in state.apply_entry(entry) {
        answer.expect("accepted");
    }
    let mut read: State = decode(&encode(&state)).expect("state");
    read.reindex();
    assert_eq!(read, state);

    let lease = Lease {
        job: JobId(1),
        unit: WorkUnit::Partition(PartitionNo(3)),
        epoch: Epoch(2),
    };
    let digest = Digest {
        rows: 9,
        sum: u128::MAX - 5,
    };
    let command = Command::prepared(lease, LoadSummary { bytes: 1, digest });
    let written: Command = decode(&encode(&command)).expect("command");
    assert_eq!(written, command);
}

fn config(dir: &Path) -> RaftConfig {
    RaftConfig {
        name: "c1".to_owned(),
        data_dir: dir.to_owned(),
        advertise: "127.0.0.1:1".to_owned(),
        join: Vec::new(),
        bootstrap_expect: 1,
        snapshot_every: 100,
        ground: IoHooks::default(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn state_directory_is_bound_to_one_process_and_name() {
    let dir = TempDir::new().expect("temp dir");
    let first = Consensus::start(config(dir.path())).await.expect("start");
    let second = Consensus::start(config(dir.path())).await;
    assert!(matches!(second.err(), Some(StartError::DirBusy(_))));
    first.shutdown().await;
    let mut other = config(dir.path());
    other.name = "c2".to_owned();
    match Consensus::start(other).await.err() {
        Some(StartError::Another { owner, .. }) => assert_eq!(owner, "c1"),
        other => panic!("{other:?}"),
    }
    Consensus::start(config(dir.path()))
        .await
        .expect("again")
        .shutdown()
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_record_is_reported() {
    let dir = TempDir::new().expect("temp dir");
    let first = Consensus::start(config(dir.path())).await.expect("start");
    let mut role = first.role();
    role.wait_for(|role| role.leading).await.expect("leads");
    first
        .propose(vec![submit_command("shop")], Millis(1))
        .await
        .expect("proposed")[0]
        .as_ref()
        .expect("submitted");
    first.shutdown().await;
    let table: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
    let database = Database::open(log_file(dir.path())).expect("open");
    let transaction = database.begin_write().expect("begin");
    {
        let mut table = transaction.open_table(table).expect("table");
        let mut record = table
            .get(2)
            .expect("get")
            .expect("entry 2")
            .value()
            .to_vec();
        let last = record.len() - 1;
        record[last] ^= 1;
        table.insert(2, record.as_slice()).expect("insert");
    }
    transaction.commit().expect("commit");
    drop(database);
    match Consensus::start(config(dir.path())).await.err() {
        Some(StartError::Damaged(what)) => assert!(what.contains("log entry 2"), "{what}"),
        other => panic!("{other:?}"),
    }
    std::fs::write(log_file(dir.path()), b"not a database").expect("write");
    assert!(matches!(
        Consensus::start(config(dir.path())).await.err(),
        Some(StartError::Damaged(_))
    ));
}

/// Regression test (turmoil seed 22): openraft purges the entries that a leader's snapshot covers
/// before the snapshot is installed. A crash in between lost both, and the member could not start
/// again.
#[tokio::test(flavor = "multi_thread")]
async fn entries_are_kept_until_the_snapshot_that_covers_them_is_on_disk() {
    let dir = TempDir::new().expect("temp dir");
    let (mut log, mut machine) = stores(&dir);
    log.keep_until_covered(machine.snapshot_index());
    let upto = LogId::new(openraft::CommittedLeaderId::new(1, 1), 7);
    let mut purging = {
        let mut log = log.clone();
        tokio::spawn(async move { log.purge(upto).await })
    };
    let early = tokio::time::timeout(Duration::from_millis(300), &mut purging).await;
    assert!(early.is_err(), "purged without a snapshot");
    let state = log.get_log_state().await.expect("state");
    assert_eq!(state.last_purged_log_id, None);
    let meta = SnapshotMeta {
        last_log_id: Some(upto),
        ..SnapshotMeta::default()
    };
    let data = Box::new(store::Replica::default().to_snapshot());
    let installed = machine.install_snapshot(&meta, data).await;
    installed.expect("installed");
    purging.await.expect("no panic").expect("purged");
    let state = log.get_log_state().await.expect("state");
    assert_eq!(state.last_purged_log_id, Some(upto));
}

/// A storage backend that can simulate a full disk.
#[derive(Debug)]
struct FullDiskBackend(FileBackend, Arc<AtomicBool>);

impl FullDiskBackend {
    fn check(&self) -> std::io::Result<()> {
        if self.1.load(Ordering::Relaxed) {
            Err(std::io::Error::from(std::io::ErrorKind::StorageFull))
        } else {
            Ok(())
        }
    }
}

impl StorageBackend for FullDiskBackend {
    fn len(&self) -> std::io::Result<u64> {
        self.0.len()
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> std::io::Result<()> {
        self.0.read(offset, out)
    }
    fn set_len(&self, len: u64) -> std::io::Result<()> {
        self.check()?;
        self.0.set_len(len)
    }
    fn sync_data(&self) -> std::io::Result<()> {
        self.check()?;
        self.0.sync_data()
    }
    fn write(&self, offset: u64, data: &[u8]) -> std::io::Result<()> {
        self.check()?;
        self.0.write(offset, data)
    }
}

#[test]
fn full_disk_fails_all_later_writes() {
    let dir = TempDir::new().expect("temp dir");
    let path = log_file(dir.path());
    let full = Arc::new(AtomicBool::new(false));
    let flag = full.clone();
    let io_hooks = IoHooks {
        open_file: Some(Arc::new(move |path, builder| {
            let mut options = std::fs::File::options();
            options.read(true).write(true).create(true).truncate(false);
            let backend = FileBackend::new(options.open(path).expect("file"))?;
            builder.create_with_backend(FullDiskBackend(backend, flag.clone()))
        })),
        ..IoHooks::default()
    };
    let fatal_error = FatalDiskError::default();
    let disk = RedbFile::open(&path, 1 << 20, fatal_error.clone(), &io_hooks).expect("opened");
    let table: TableDefinition<u64, u64> = TableDefinition::new("t");
    let write = |value: u64| {
        disk.write(|transaction| {
            transaction.open_table(table)?.insert(value, value)?;
            Ok(())
        })
    };
    write(1).expect("written");
    full.store(true, Ordering::Relaxed);
    assert!(matches!(write(2), Err(DiskError::Full(_))));
    full.store(false, Ordering::Relaxed);
    assert!(
        matches!(write(3), Err(DiskError::Full(_))),
        "writes must keep failing after a failed write"
    );
    assert!(matches!(fatal_error.get(), Some(DiskError::Full(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_disk_ends_the_leadership() {
    let dir = TempDir::new().expect("temp dir");
    let nodes = start_cluster(&dir, 1, 100).await;
    let node = &nodes[wait_for_leader(&nodes).await];
    node.consensus
        .inner
        .fatal_error
        .set(&DiskError::Full("no space".to_owned()));
    let error = node
        .consensus
        .propose(vec![submit_command("shop")], Millis(1))
        .await;
    assert!(
        matches!(error, Err(crate::raft::ProposeError::StorageFull(_))),
        "{error:?}"
    );
    wait_until("the leader has stepped down", async || {
        (!node.is_leader()).then_some(())
    })
    .await;
}
