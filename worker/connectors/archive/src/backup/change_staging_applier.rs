//! Stores CDC changes in a backup that is in progress.
//!
//! Archive files are immutable, so a full backup stages changes in separate objects and merges them
//! into the data files after CDC ends. An incremental backup writes them to its permanent change
//! files through [`ChangeFileWriter`].
//!
//! `job/changes/000017` is commit record 17: a checkpoint and the list of objects that hold the
//! changes. A worker writes each record with a conditional create, using the number after the last
//! record that it read. Commit numbers therefore have no gaps, and a commit based on stale state
//! fails because its number is taken.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use bytes::Bytes;
use common::archive::StoredObject;
use common::base::error_code::Code;
use common::base::fault_injection::Fault;
use common::base::id::{Millis, TableNo};
use common::cdc::net_changes::{NetChanges, TableChanges};
use common::cdc::{Checkpoint, Position};
use common::plan::TablePlan;
use common::plan::scope::RowPredicate;
use common::protocol::lease::Epoch;
use common::row::batch::RowBatch;
use common::schema::Engine;
use connector_base::api::change_stream_and_applier::{
    ApplierDdl, BatchError, BatchResult, MissingRows, SpoolStore, StoredCheckpoints, SwapGuard,
    TableSwap, parse_checkpoint,
};
use connector_base::api::foreign_key_row_search::RowSearch;
use connector_base::api::table_alteration::SchemaAlteration;
use connector_base::shared::fault_injection;
use connector_base::{ApplierRequest, Error, Result, TargetApplier};
use serde::{Deserialize, Serialize};

use super::staged_change_encoding;
use super::two_phase_commit_records::BackupJobRecords;
use crate::incremental::change_file_writer::{ChangeFileSet, ChangeFileWriter};
use crate::store::object_operations::ObjectCreateOutcome;
use crate::store::schema_timeline::{SchemaTimeline, TIMELINE_LANE};

const COMMITS_PREFIX: &str = "job/changes";
const STAGED_CHANGES_PREFIX: &str = "job/rows";
/// Size at which buffered changes are written to a staging object.
const STAGED_OBJECT_BYTES: usize = 8 << 20;

/// The stored record of one committed CDC apply transaction.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ApplyCommitRecord {
    /// Fencing epoch of the applier that wrote the record.
    by: Epoch,
    /// The serialized checkpoint, or empty if no changes had been applied yet.
    mark: String,
    #[serde(rename = "pieces")]
    objects: Vec<StagedChangeObject>,
    #[serde(default)]
    journaled: ChangeFileSet,
    /// The object that holds the [`SchemaTimeline`] at the checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    timeline: Option<StoredObject>,
}

/// A staging object that holds changes in apply order, and the tables that they affect.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct StagedChangeObject {
    stored: StoredObject,
    tables: BTreeSet<TableNo>,
}

/// The [`TargetApplier`] that stores CDC changes in an archive.
pub(crate) struct ArchiveApplier {
    records: BackupJobRecords,
    work: ApplierRequest,
    /// Engine of the source database.
    engine: Engine,
    /// Writer of change files. Present only for an incremental backup.
    change_writer: Option<ChangeFileWriter>,
    /// The number of the next commit.
    next_commit: u32,
    /// Number of staging objects written under this fencing epoch.
    objects_written: u32,
    buffer: Vec<u8>,
    buffered_tables: BTreeSet<TableNo>,
    staged_objects: Vec<StagedChangeObject>,
    timeline: Option<StoredObject>,
}

fn commit_path(no: u32) -> String {
    format!("{COMMITS_PREFIX}/{no:06}")
}

async fn read_commit(records: &BackupJobRecords, no: u32) -> Result<Option<ApplyCommitRecord>> {
    records.get(&commit_path(no)).await
}

/// Reads commit record `no`, and reports a damaged archive if it is missing.
async fn require_commit(records: &BackupJobRecords, no: u32) -> Result<ApplyCommitRecord> {
    read_commit(records, no).await?.ok_or_else(|| {
        let what = format!(
            "commit record {}/{} is missing",
            records.0.url(),
            commit_path(no)
        );
        Error::permanent(Code::ArchiveDamaged, what)
    })
}

/// Returns all committed change files of an incremental backup.
pub(crate) async fn committed_change_files(records: &BackupJobRecords) -> Result<ChangeFileSet> {
    let mut all = ChangeFileSet::default();
    for no in 0..count_commits(records).await? {
        all.extend(require_commit(records, no).await?.journaled);
    }
    Ok(all)
}

/// Returns the timeline at the last checkpoint, if one was committed.
pub(crate) async fn read_timeline(records: &BackupJobRecords) -> Result<Option<SchemaTimeline>> {
    let Some(last) = count_commits(records).await?.checked_sub(1) else {
        return Ok(None);
    };
    match require_commit(records, last).await?.timeline {
        Some(stored) => SchemaTimeline::parse(&records.0.read(&stored).await?).map(Some),
        None => Ok(None),
    }
}

/// Records in `timeline` how many change files each altered table had before the commit that altered
/// it. `tables` holds the final names by table number.
pub(crate) async fn count_earlier_files(
    records: &BackupJobRecords,
    tables: &[String],
    timeline: &mut SchemaTimeline,
) -> Result<()> {
    let (mut stored, mut then) = (None, SchemaTimeline::default());
    for no in 0..count_commits(records).await? {
        if then.altered.len() == timeline.altered.len() {
            break;
        }
        let commit = require_commit(records, no).await?;
        for (table, files) in &commit.journaled.tables {
            let name = tables
                .get(table.0 as usize)
                .filter(|name| !then.altered.contains_key(*name));
            if let Some(earlier) = name.and_then(|name| timeline.altered.get_mut(name)) {
                earlier.files += files.len();
            }
        }
        if let Some(object) = commit
            .timeline
            .filter(|object| stored.as_ref() != Some(object))
        {
            then = SchemaTimeline::parse(&records.0.read(&object).await?)?;
            stored = Some(object);
        }
    }
    Ok(())
}

/// Returns the number of commit records.
async fn count_commits(records: &BackupJobRecords) -> Result<u32> {
    Ok(u32::try_from(records.0.list(COMMITS_PREFIX).await?.len()).unwrap_or(u32::MAX))
}

/// Returns the last committed checkpoint, or `None` if no changes have been applied.
pub(crate) async fn read_checkpoint(records: &BackupJobRecords) -> Result<Option<Checkpoint>> {
    let last = match count_commits(records).await?.checked_sub(1) {
        Some(last) => read_commit(records, last).await?,
        None => None,
    };
    let record = last.filter(|last| !last.mark.is_empty());
    record.map(|last| parse_checkpoint(&last.mark)).transpose()
}

/// Calls `take` with each staged change set of `table`, in apply order.
pub(crate) async fn for_each_staged_change(
    records: &BackupJobRecords,
    table: TableNo,
    mut take: impl FnMut(NetChanges) + Send,
) -> Result<()> {
    for no in 0..count_commits(records).await? {
        let found = require_commit(records, no).await?;
        let objects = found.objects.iter();
        for object in objects.filter(|object| object.tables.contains(&table)) {
            let data = records.0.read(&object.stored).await?;
            let mut rest = &data[..];
            while !rest.is_empty() {
                let found = staged_change_encoding::decode_changes(&mut rest).ok_or_else(|| {
                    let what =
                        format!("cannot decode the staged changes in {}", object.stored.path);
                    Error::permanent(Code::ArchiveDamaged, what)
                })?;
                if found.table == table {
                    take(found);
                }
            }
        }
    }
    Ok(())
}

impl ArchiveApplier {
    pub(crate) fn new(
        records: BackupJobRecords,
        work: ApplierRequest,
        engine: Engine,
    ) -> ArchiveApplier {
        ArchiveApplier {
            records,
            work,
            engine,
            change_writer: None,
            next_commit: 0,
            objects_written: 0,
            buffer: Vec::new(),
            buffered_tables: BTreeSet::new(),
            staged_objects: Vec::new(),
            timeline: None,
        }
    }

    /// Writes the buffered changes to a staging object. The object is ignored until a commit record
    /// lists it.
    async fn flush(&mut self) -> Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let data = Bytes::from(std::mem::take(&mut self.buffer));
        let stored = self.stage(data).await?;
        self.staged_objects.push(StagedChangeObject {
            stored,
            tables: std::mem::take(&mut self.buffered_tables),
        });
        Ok(())
    }

    async fn stage(&mut self, data: Bytes) -> Result<StoredObject> {
        let path = format!(
            "{STAGED_CHANGES_PREFIX}/{}-{:06}",
            self.work.fence().0,
            self.objects_written
        );
        self.objects_written += 1;
        self.records.0.write(&path, data).await
    }

    /// Claims the next commit number so that an applier with an older epoch can no longer commit.
    /// That applier may have read past the end position that a newer one reports. Returns the
    /// current checkpoint.
    async fn fence_older_appliers(&mut self, last: Option<ApplyCommitRecord>) -> Result<String> {
        let fence = self.work.fence();
        let next = last.as_ref().map_or(0, |last| last.journaled.next);
        let (owner, checkpoint) = match last {
            Some(last) if last.by > fence => return Err(Error::fenced(last.by, fence)),
            Some(last) => (Some(last.by), last.mark),
            None => (None, String::new()),
        };
        if owner != Some(fence) {
            let record = ApplyCommitRecord {
                by: fence,
                mark: checkpoint.clone(),
                objects: Vec::new(),
                timeline: self.timeline.clone(),
                journaled: ChangeFileSet {
                    next,
                    ..ChangeFileSet::default()
                },
            };
            self.append_commit(&record).await?;
        }
        Ok(checkpoint)
    }

    /// Creates the next commit record. Fails if another applier has already used its number.
    async fn append_commit(&mut self, own: &ApplyCommitRecord) -> Result<()> {
        if self
            .records
            .put_if_absent(&commit_path(self.next_commit), own)
            .await?
            == ObjectCreateOutcome::New
        {
            self.next_commit += 1;
            return Ok(());
        }
        let other = read_commit(&self.records, self.next_commit).await?;
        if let Some(other) = other.filter(|other| other.by > own.by) {
            return Err(Error::fenced(other.by, own.by));
        }
        // An applier with an older epoch resumed and committed. Its commit is valid, and the retry
        // continues from it.
        let what = "another worker committed changes to the backup concurrently";
        Err(Error::transient(Code::TargetRejected, what))
    }

    fn clear_buffers(&mut self) {
        self.buffer.clear();
        self.buffered_tables.clear();
        self.staged_objects.clear();
    }

    /// Returns the source snapshot in which each partition of a keyless table was read, so that CDC
    /// can skip changes that the copy already contains.
    async fn partition_snapshots(&self) -> Result<BTreeMap<common::base::id::PartitionNo, String>> {
        let has_none = |table: &TablePlan| table.change_key().is_empty();
        if !self.work.tables.iter().any(has_none) {
            return Ok(BTreeMap::new());
        }
        let records = self.records.committed_partitions().await?.into_iter();
        Ok(records
            .filter_map(|(no, record)| Some((no, record.snapshot?)))
            .collect())
    }

    /// Buffers the changes of one table. Returns the keys of the rows that must be read again.
    async fn stage_changes(&mut self, mut net: NetChanges) -> Result<Vec<Vec<Vec<u8>>>> {
        // A row whose key changed is always reported as missing, without a lookup in the copy.
        // Re-reading it from the source is safe because a full backup stores only the final state;
        // see [`NetChanges`].
        let mut missing = Vec::new();
        if !net.strict {
            let (moved, patches) = net.patches.into_iter().partition(|patch| patch.came);
            net.patches = patches;
            let moved: Vec<common::cdc::net_changes::RowPatch> = moved;
            missing.extend(moved.into_iter().map(|patch| patch.key));
        }
        if let Some(writer) = &mut self.change_writer {
            writer.push_changes(&net).await?;
            return Ok(missing);
        }
        self.buffered_tables.insert(net.table);
        staged_change_encoding::encode_changes(&net, &mut self.buffer);
        if self.buffer.len() >= STAGED_OBJECT_BYTES {
            self.flush().await?;
        }
        Ok(missing)
    }
}

#[async_trait]
impl TargetApplier for ArchiveApplier {
    async fn begin(&mut self) -> Result<StoredCheckpoints> {
        let start = self.records.require_in_progress().await?;
        fault_injection::point(Fault::TargetBeforeFence).await?;
        self.clear_buffers();
        self.next_commit = count_commits(&self.records).await?;
        let fence = self.work.fence();
        let prefix = format!("{STAGED_CHANGES_PREFIX}/{}-", fence.0);
        let written = self.records.0.list(STAGED_CHANGES_PREFIX).await?;
        // An interrupted attempt under the same epoch may have left staging objects.
        let written = written
            .iter()
            .filter(|entry| entry.path.starts_with(&prefix));
        self.objects_written = u32::try_from(written.count()).unwrap_or(u32::MAX);
        let mut checkpoints = StoredCheckpoints {
            lanes: BTreeMap::new(),
            snapshots: self.partition_snapshots().await?,
        };
        let last = match self.next_commit.checked_sub(1) {
            Some(last) => read_commit(&self.records, last).await?,
            None => None,
        };
        self.timeline = last.as_ref().and_then(|last| last.timeline.clone());
        if start.parent.is_some() {
            let next = last.as_ref().map_or(0, |last| last.journaled.next);
            let opening = ChangeFileWriter::open(&self.records, self.engine, &self.work, next);
            self.change_writer = Some(opening.await?);
        }
        let checkpoint = self.fence_older_appliers(last).await?;
        if !checkpoint.is_empty() {
            checkpoints.lanes.insert(0, checkpoint);
        }
        Ok(checkpoints)
    }

    async fn apply_changes(
        &mut self,
        batch: Vec<TableChanges>,
        _: Option<&[(u32, String)]>,
    ) -> BatchResult<MissingRows> {
        let mut missing = MissingRows::new();
        for net in batch.into_iter().map(TableChanges::into_net) {
            let table = net.table;
            let staged = self.stage_changes(net).await;
            for key in staged.map_err(|error| BatchError::in_table(table, error))? {
                missing.entry(table).or_default().push(key);
            }
        }
        Ok(missing)
    }

    fn has_postponed_rows(&self) -> bool {
        false
    }

    /// A backup has no rows of other writers.
    fn restrict(&mut self, _: TableNo, _: RowPredicate) {}

    async fn search(&mut self, _: &RowSearch) -> Result<RowBatch> {
        Err(unsupported("search rows by column value"))
    }

    fn end_source_transaction(&mut self, position: &Position, at: Millis) {
        if let Some(journal) = &mut self.change_writer {
            journal.end_transaction(position, at);
        }
    }

    async fn commit(&mut self, checkpoints: &[(u32, String)]) -> Result<()> {
        self.flush().await?;
        let journaled = match &mut self.change_writer {
            Some(writer) => writer.commit().await?,
            None => ChangeFileSet::default(),
        };
        fault_injection::point(Fault::TargetBeforeBooks).await?;
        let Some((_, checkpoint)) = checkpoints.first() else {
            return Err(Error::permanent(
                Code::Internal,
                "cannot commit changes without a checkpoint",
            ));
        };
        if let Some((_, text)) = checkpoints.iter().find(|(lane, _)| *lane == TIMELINE_LANE) {
            self.timeline = Some(self.stage(Bytes::from(text.clone())).await?);
        }
        let record = ApplyCommitRecord {
            timeline: self.timeline.clone(),
            by: self.work.fence(),
            mark: checkpoint.clone(),
            objects: std::mem::take(&mut self.staged_objects),
            journaled,
        };
        self.append_commit(&record).await?;
        fault_injection::point(Fault::TargetAfterBooks).await
    }

    async fn rollback(&mut self) -> Result<()> {
        if let Some(journal) = &mut self.change_writer {
            journal.rollback();
        }
        self.clear_buffers();
        Ok(())
    }

    async fn check_writable(&mut self) -> Result<()> {
        Ok(())
    }

    fn spool(&mut self) -> Option<&mut dyn SpoolStore> {
        None
    }

    fn ddl(&mut self) -> &mut dyn ApplierDdl {
        self
    }
}

#[async_trait]
impl ApplierDdl for ArchiveApplier {
    async fn alteration_sql(&mut self, _: &SchemaAlteration) -> Result<Vec<String>> {
        Err(unsupported("alter tables in place"))
    }

    async fn alter_tables(&mut self, _: &SchemaAlteration) -> Result<()> {
        Err(unsupported("alter tables in place"))
    }

    async fn swap_tables(&mut self, _: &[TableSwap], _: &dyn SwapGuard) -> Result<()> {
        Err(unsupported("swap tables"))
    }

    async fn detach(&mut self, _: &TablePlan) -> Result<()> {
        Ok(())
    }
}

fn unsupported(action: &str) -> Error {
    Error::permanent(Code::NotBuilt, format!("an archive cannot {action}"))
}

#[cfg(test)]
mod tests {
    use common::archive::ArchiveTimestamp;
    use common::base::error_code::ErrorClass;
    use common::base::id::{JobUid, TaskNo};
    use connector_base::LeaseCheck;

    use super::*;
    use crate::backup::two_phase_commit_records::BackupStartRecord;
    use crate::store::object_operations::StoreFolder;

    fn applier(records: &BackupJobRecords, epoch: u32) -> ArchiveApplier {
        let work = ApplierRequest {
            job: JobUid("1".to_owned()),
            task: TaskNo(1),
            epoch: Epoch(epoch),
            lane: 0,
            tables: Vec::new(),
            current: LeaseCheck::always(),
        };
        ArchiveApplier::new(records.clone(), work, Engine::Sqlite)
    }

    #[tokio::test]
    async fn superseded_applier_cannot_commit() {
        let dir = tempfile::tempdir().expect("a folder");
        let records = BackupJobRecords(StoreFolder::in_folder(dir.path()));
        let start = BackupStartRecord {
            earlier: Default::default(),
            follows: None,
            copy: None,
            superseded_by: None,
            schema: StoredObject::of("schema.json", b""),
            began: ArchiveTimestamp::default(),
            parent: None,
            database: None,
            scope: None,
        };
        records.record_start(&start).await.expect("noted");
        let (mut old, mut new) = (applier(&records, 1), applier(&records, 2));
        let stored = old.begin().await.expect("the first applier starts");
        assert!(stored.lanes.is_empty());
        assert!(read_checkpoint(&records).await.expect("read").is_none());
        let text = serde_json::to_string(&Checkpoint::default()).expect("a text");
        let checkpoints = [(0, text.clone())];
        old.commit(&checkpoints).await.expect("committed");
        let stored = new.begin().await.expect("the newer applier takes over");
        assert_eq!(stored.lanes.get(&0), Some(&text));
        // The old applier resumes before the new one has committed any changes.
        let late = old
            .commit(&checkpoints)
            .await
            .expect_err("the old applier is fenced");
        assert_eq!(late.class, ErrorClass::Fenced);
    }

    #[test]
    fn serialized_format_matches_golden_files() {
        test_support::golden::GoldenFiles::default()
            .json::<ApplyCommitRecord>("archive/incremental_commit")
            .verify();
    }
}
