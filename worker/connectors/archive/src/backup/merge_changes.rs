//! Merges staged CDC changes into the data files of a full backup after CDC ends. Files with
//! deleted or updated rows are rewritten and inserted rows are appended, so a complete full backup
//! contains only rows.
//!
//! The merge is idempotent. New files have unique names and take effect only when the table's file
//! list is recorded in `job/merged/…`. The first writer wins, which is safe because all attempts
//! produce the same rows.

use std::sync::Arc;

use bytes::Bytes;
use common::archive::DataObject;
use common::base::error_code::Code;
use common::base::fault_injection::Fault;
use common::base::id::TableNo;
use common::row::batch::RowBatch;
use common::schema::Engine;
use connector_base::shared::fault_injection;
use connector_base::{DdlRequest, Error, Result};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::change_compaction::{ChangeCompactor, CopiedRowAction, KeyShard, iter_rows};
use super::change_staging_applier;
use super::partition_writer::{FileUploader, ParquetEncoding, encode_and_store};
use super::two_phase_commit_records::BackupJobRecords;
use crate::parquet_file::decode::{self, ParquetProjection};
use crate::parquet_file::schema_and_writer_settings::ParquetLayout;
use crate::store::schema_file;

/// Memory limit for the changes of one table. Larger change sets are merged in several passes.
const SHARD_BYTES_MAX: usize = 48 << 20;
const SHARDS_MAX: u32 = 1 << 16;

/// Merges the staged changes of one table into its data files.
struct DataFileMerger {
    records: BackupJobRecords,
    table: TableNo,
    /// Qualified table name for messages.
    table_name: String,
    /// The table's folder.
    folder: String,
    encoding: Arc<ParquetEncoding>,
    /// Indexes of the key columns, or empty for a keyless table.
    key: Vec<usize>,
    /// Name prefix of new files, built from the task and epoch, such as `m12-e1`.
    file_prefix: String,
}

/// Records the table's current auto-increment value and merges its staged changes, unless there are
/// none or they are already merged.
pub(crate) async fn merge_table(
    records: BackupJobRecords,
    engine: Engine,
    no: TableNo,
    work: &DdlRequest,
) -> Result<()> {
    let table = work.table(no)?;
    let folder = schema_file::table_folder_name(&table.target.full_name());
    fault_injection::point(Fault::IndexMidway).await?;
    if let Some(next) = table.target.auto_increment {
        records.record_next_value(&folder, next).await?;
    }
    let is_touched = { change_staging_applier::read_checkpoint(&records).await? }
        .is_some_and(|checkpoint| checkpoint.touched.contains(&no));
    if !is_touched || records.merged_files(&folder).await?.is_some() {
        return Ok(());
    }
    let rows = table.rows().copied_columns();
    let names: Vec<&str> = rows.map(|column| column.name.as_str()).collect();
    let index_of = |name: &String| names.iter().position(|known| known == name);
    let merger = DataFileMerger {
        encoding: Arc::new(ParquetEncoding::for_table(&records, table, engine).await?),
        key: table.change_key().iter().filter_map(index_of).collect(),
        file_prefix: format!("m{}-e{}", work.task.0, work.epoch.0),
        table: no,
        table_name: table.source.full_name(),
        records,
        folder,
    };
    merger.run().await
}

impl DataFileMerger {
    async fn run(&self) -> Result<()> {
        let first = self.compact_first_shard().await?;
        let count = first.shard().count;
        let records = self.records.committed_for_table(&self.folder).await?;
        let records = records.into_iter().flat_map(|(_, record)| record.objects);
        let mut objects: Vec<DataObject> = records.collect();
        if first.is_empty() && count == 1 {
            // Record the unchanged file list too, because a missing record is treated as damage.
            return self
                .records
                .record_merged_files(&self.folder, &objects)
                .await;
        }
        objects = self.merge_shard(objects, first, 0).await?;
        for no in 1..count {
            let compactor = self.compact_shard(KeyShard { index: no, count }).await?;
            objects = self.merge_shard(objects, compactor, no).await?;
        }
        self.records
            .record_merged_files(&self.folder, &objects)
            .await
    }

    /// Compacts the first key shard, doubling the shard count until a shard fits in memory.
    async fn compact_first_shard(&self) -> Result<ChangeCompactor> {
        let mut compactor = ChangeCompactor::new(
            self.encoding.digest.clone(),
            self.key.clone(),
            KeyShard::ALL,
        );
        change_staging_applier::for_each_staged_change(&self.records, self.table, |net| {
            compactor.add_changes(&net);
            let can_split = compactor.is_shardable() && compactor.shard().count < SHARDS_MAX;
            if can_split && compactor.bytes() > SHARD_BYTES_MAX {
                compactor.halve_shard();
            }
        })
        .await?;
        if compactor.shard() == KeyShard::ALL || compactor.is_shardable() {
            Ok(compactor)
        } else {
            self.compact_shard(KeyShard::ALL).await
        }
    }

    async fn compact_shard(&self, shard: KeyShard) -> Result<ChangeCompactor> {
        let mut compactor =
            ChangeCompactor::new(self.encoding.digest.clone(), self.key.clone(), shard);
        change_staging_applier::for_each_staged_change(&self.records, self.table, |net| {
            compactor.add_changes(&net)
        })
        .await?;
        Ok(compactor)
    }

    /// Applies the changes of one key shard and returns the table's new file list.
    async fn merge_shard(
        &self,
        objects: Vec<DataObject>,
        mut compactor: ChangeCompactor,
        no: u32,
    ) -> Result<Vec<DataObject>> {
        let (sender, mut batches) = mpsc::channel(1);
        let uploader = FileUploader::new(
            &self.records,
            format!("data/{}/{}-{no}", self.folder, self.file_prefix),
        );
        let work = Arc::clone(&self.encoding);
        let encoding =
            spawn_blocking(move || encode_and_store(&work, &uploader, || batches.blocking_recv()));
        let mut files = Vec::new();
        for object in objects {
            let data = self.records.0.read(&object.stored).await?;
            let (work, path) = (Arc::clone(&self.encoding), object.stored.path.clone());
            let (key, sender) = (self.key.clone(), sender.clone());
            let merging = spawn_blocking(move || {
                let merged = merge_file(&work.layout, &key, &path, data, &mut compactor, &sender);
                merged.map(|merged| (compactor, merged))
            });
            let merged = merging.await.map_err(join_error)??;
            compactor = merged.0;
            match merged.1 {
                FileMergeOutcome::Unchanged => files.push(object),
                FileMergeOutcome::Rewritten => {}
                // The encoder stops early only on an error, which is returned below.
                FileMergeOutcome::EncoderClosed => break,
            }
        }
        let columns = self.encoding.layout.columns.len();
        let inserting = spawn_blocking(move || {
            let missing = compactor.unmatched_deletes();
            let mut rows = EncoderFeed::new(columns, &sender);
            let all = compactor
                .into_inserted_rows()
                .all(|row| rows.push(row.iter().map(|cell| cell.as_deref())));
            if all {
                rows.flush();
            }
            missing
        });
        let missing = inserting.await.map_err(join_error)?;
        files.extend(encoding.await.map_err(join_error)??);
        match missing {
            0 => Ok(files),
            _ => Err(self.missing_rows_error(missing)),
        }
    }

    /// Builds the error for changes that refer to rows missing from the copy.
    fn missing_rows_error(&self, missing: u64) -> Error {
        let what = format!(
            "table {}: the backup's initial copy lacks {missing} of the rows that were \
             deleted or updated on the source",
            self.table_name
        );
        let mut error = Error::permanent(Code::ReplayMismatch, what);
        error.failure = error.failure.fix("cancel this job and create a new backup");
        error
    }
}

fn join_error(error: tokio::task::JoinError) -> Error {
    Error::transient(
        Code::Internal,
        format!("the task that merges changes into the backup failed: {error}"),
    )
}

/// The result of merging changes into one data file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FileMergeOutcome {
    Unchanged,
    /// The surviving rows were sent to the encoder for a new file.
    Rewritten,
    /// The encoder stopped accepting rows.
    EncoderClosed,
}

fn merge_file(
    layout: &ParquetLayout,
    key: &[usize],
    path: &str,
    data: Bytes,
    compactor: &mut ChangeCompactor,
    sender: &mpsc::Sender<RowBatch>,
) -> Result<FileMergeOutcome> {
    let all: Vec<usize> = (0..layout.columns.len()).collect();
    let projection = |columns: &[usize]| ParquetProjection {
        form: layout.form,
        columns: columns.to_vec(),
    };
    let keys = projection(if key.is_empty() { &all } else { key });
    let mut touched = false;
    decode::decode_file(layout, &keys, path, data.clone(), &mut |batch| {
        touched = iter_rows(&batch).any(|row| compactor.affects_key(&row));
        !touched
    })?;
    if !touched {
        return Ok(FileMergeOutcome::Unchanged);
    }
    let mut feed = EncoderFeed::new(all.len(), sender);
    let mut is_open = true;
    decode::decode_file(layout, &projection(&all), path, data, &mut |batch| {
        is_open = iter_rows(&batch).all(|row| match compactor.action_for(&row) {
            CopiedRowAction::Delete => true,
            CopiedRowAction::Keep => feed.push(row.into_iter()),
            CopiedRowAction::Update(cells) => {
                let mut row = row;
                for (column, cell) in &cells {
                    row[*column as usize] = cell.as_deref();
                }
                feed.push(row.into_iter())
            }
        });
        is_open
    })?;
    Ok(if is_open && feed.flush() {
        FileMergeOutcome::Rewritten
    } else {
        FileMergeOutcome::EncoderClosed
    })
}

/// Batches rows and sends them to the encoder. Its methods return `false` once the encoder has
/// stopped.
struct EncoderFeed<'a> {
    batch: RowBatch,
    sender: &'a mpsc::Sender<RowBatch>,
}

impl EncoderFeed<'_> {
    fn new(columns: usize, sender: &mpsc::Sender<RowBatch>) -> EncoderFeed<'_> {
        EncoderFeed {
            batch: RowBatch::new(columns),
            sender,
        }
    }

    fn push<'c>(&mut self, cells: impl Iterator<Item = Option<&'c [u8]>>) -> bool {
        for cell in cells {
            match cell {
                Some(cell) => self.batch.push(cell),
                None => self.batch.push_null(),
            }
        }
        if self.batch.columns() == 0 {
            self.batch.push_bare_row();
        }
        !self.batch.is_full() || self.flush()
    }

    fn flush(&mut self) -> bool {
        let empty = RowBatch::new(self.batch.columns());
        let batch = std::mem::replace(&mut self.batch, empty);
        batch.is_empty() || self.sender.blocking_send(batch).is_ok()
    }
}
