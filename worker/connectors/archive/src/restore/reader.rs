//! Streams rows from a backup, one file at a time. Each file is downloaded in full and verified
//! before any of its rows is returned.

use std::sync::Arc;

use async_trait::async_trait;
use common::archive::DataObject;
use common::base::error_code::Code;
use common::row::batch::RowBatch;
use connector_base::api::native_value_conversion::BatchConverter;
use connector_base::shared::read::batch_channel;
use connector_base::{Error, MemoryReservation, Result, SourceReader};
use tokio_util::task::AbortOnDropHandle;

use super::decoded_batch_channel::{DecodedBatchSink, run_blocking};
use super::incremental_merge::{ChainMerger, IncrementalChanges};
use super::stored_layout::StoredLayout;
use crate::parquet_file::decode::{self, ParquetProjection};
use crate::store::object_operations::StoreFolder;

/// The backup files to read for one table, with their layout and the requested columns.
pub(crate) struct TableFileSet {
    /// The folder that holds `objects`.
    pub folder: StoreFolder,
    pub layout: Arc<StoredLayout>,
    pub projection: Arc<ParquetProjection>,
    pub objects: Vec<DataObject>,
    /// Changes from incremental backups to merge into the rows.
    pub changes: Option<IncrementalChanges>,
}

impl TableFileSet {
    /// Returns the number of parts to read: data files plus slices of inserted rows.
    pub(crate) fn part_count(&self) -> usize {
        let slices = self.changes.as_ref().map_or(0, |later| later.slices.len());
        self.objects.len() + slices
    }

    /// Returns whether the files and slices can be read independently.
    pub(crate) fn is_splittable(&self) -> bool {
        self.changes
            .as_ref()
            .is_none_or(IncrementalChanges::is_splittable)
    }
}

/// The [`SourceReader`] for a backup. Dropping it aborts its background task.
pub(crate) struct ArchiveReader {
    batches: batch_channel::BatchReceiver,
    task: Option<AbortOnDropHandle<Result<()>>>,
}

impl ArchiveReader {
    /// Starts a task that reads `files` in order and applies the given conversion, if any, to every
    /// batch.
    pub(crate) fn start(
        files: Vec<TableFileSet>,
        reshape: Option<BatchConverter>,
        reservation: MemoryReservation,
    ) -> ArchiveReader {
        let (sender, batches) = batch_channel::channel();
        let sink = DecodedBatchSink::new(sender, reshape);
        let task = tokio::spawn(read_files(files, sink, reservation));
        ArchiveReader {
            batches,
            task: Some(AbortOnDropHandle::new(task)),
        }
    }
}

#[async_trait]
impl SourceReader for ArchiveReader {
    async fn next(&mut self) -> Result<Option<RowBatch>> {
        if let Some(batch) = self.batches.recv().await {
            return Ok(Some(batch));
        }
        match self.task.take() {
            None => Ok(None),
            Some(task) => match task.await {
                Ok(ended) => ended.map(|()| None),
                Err(error) => {
                    let what = format!("the task that reads the backup failed: {error}");
                    Err(Error::permanent(Code::Internal, what))
                }
            },
        }
    }
}

async fn read_files(
    files: Vec<TableFileSet>,
    mut sink: DecodedBatchSink,
    memory: MemoryReservation,
) -> Result<()> {
    // Skip tables with nothing to read, such as sibling table partitions, to avoid loading their
    // changes.
    for table in files.into_iter().filter(|table| table.part_count() > 0) {
        let mut merger = match &table.changes {
            Some(changes) => Some(ChainMerger::begin(changes).await?),
            None => None,
        };
        let is_emptied = merger.as_ref().is_some_and(ChainMerger::is_truncated);
        for object in table.objects.iter().filter(|_| !is_emptied) {
            // Reserve memory by the compressed size first. Only the file itself gives the
            // uncompressed row size.
            let stored = object.stored.bytes / object.rows.max(1);
            memory
                .make(usize::try_from(stored).unwrap_or(usize::MAX))
                .await;
            let data = table.folder.read(&object.stored).await?;
            memory.make(decode::estimate_largest_row(&data)).await;
            let (layout, projection) = (Arc::clone(&table.layout), Arc::clone(&table.projection));
            let path = object.stored.path.clone();
            let rows;
            (rows, merger, sink) = run_blocking(move || {
                let rows = match &mut merger {
                    Some(merger) => {
                        merger.merge_file((&layout, &projection), &path, data, &mut sink)
                    }
                    None => layout.decode(&projection, &path, data, &mut |batch| sink.send(batch)),
                };
                Ok((rows?, merger, sink))
            })
            .await?;
            if !sink.check_open()? {
                return Ok(());
            }
            if rows != object.rows {
                let path = &object.stored.path;
                let what = format!(
                    "backup file {path} has {rows} rows, expected {}",
                    object.rows
                );
                return Err(Error::permanent(Code::ArchiveDamaged, what));
            }
        }
        let (Some(merger), Some(changes)) = (merger, table.changes) else {
            continue;
        };
        sink = run_blocking(move || {
            for no in changes.slices {
                merger.send_inserted_rows(
                    no,
                    (&table.layout.restored, &table.projection),
                    &mut sink,
                )?;
                if !sink.is_open() {
                    return Ok(sink);
                }
            }
            merger.finish().map(|()| sink)
        })
        .await?;
        if !sink.check_open()? {
            return Ok(());
        }
    }
    Ok(())
}
