//! Reads rows into an unnamed temporary file at full speed, so that the table's lock is not held
//! while the job waits for its throttle or its target.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::limits;
use common::row::batch::RowBatch;
use connector_base::{BatchSize, Error, MemoryReservation, Result, SourceReader};

use crate::runtime::work_unit_context::TaskContext;
use crate::task::cell_codec::{read_row, write_cells};

/// A temporary file with the batches of any number of reads. It stops growing after
/// [`limits::READ_AHEAD_BYTES_MAX`].
pub(crate) struct ReadAheadFile {
    file: Arc<File>,
    bytes: u64,
}

/// The stored part of one read.
#[derive(Clone)]
pub(crate) struct StoredRead {
    file: Arc<File>,
    batches: Vec<StoredBatch>,
    server_count: Option<u64>,
    snapshot: Option<String>,
    pub is_complete: bool,
}

#[derive(Clone)]
struct StoredBatch {
    bytes: Range<u64>,
    columns: usize,
    rows: usize,
}

/// Returns the batch size for a reader that is passed to [`after_yield`].
pub(crate) fn batch_size(ctx: &TaskContext) -> BatchSize {
    if ctx.shared.lock_yields.has_yielded(ctx.lease) {
        BatchSize::default()
    } else {
        ctx.throttle.batch_size.clone()
    }
}

/// Opens a reader, and reads it ahead if an earlier run of the work unit has yielded.
pub(crate) fn after_yield<F>(
    ctx: &TaskContext,
    opening: F,
) -> impl Future<Output = Result<Box<dyn SourceReader>>> + use<F>
where
    F: Future<Output = Result<Box<dyn SourceReader>>>,
{
    let has_yielded = ctx.shared.lock_yields.has_yielded(ctx.lease);
    let (size, opening) = (ctx.throttle.batch_size.clone(), Box::pin(opening));
    async move {
        let mut reader = opening.await?;
        if has_yielded {
            let stored = ReadAheadFile::create()?.store(&mut *reader).await?;
            let rest = (!stored.is_complete).then_some(reader);
            reader = Box::new(StoredReader {
                rest,
                ..stored.reader(size, MemoryReservation::default())
            });
        }
        Ok(reader)
    }
}

impl ReadAheadFile {
    pub(crate) fn create() -> Result<ReadAheadFile> {
        let file = Arc::new(tempfile::tempfile().map_err(file_error)?);
        Ok(ReadAheadFile { file, bytes: 0 })
    }

    /// Stores the reader's batches until it ends or the file is full.
    pub(crate) async fn store(&mut self, reader: &mut dyn SourceReader) -> Result<StoredRead> {
        let mut batches = Vec::new();
        while self.bytes < limits::READ_AHEAD_BYTES_MAX
            && let Some(batch) = reader.next().await?
        {
            let (columns, rows, start) = (batch.columns(), batch.rows(), self.bytes);
            let file = Arc::clone(&self.file);
            self.bytes += blocking(move || append(&file, &batch)).await?;
            batches.push(StoredBatch {
                bytes: start..self.bytes,
                columns,
                rows,
            });
        }
        Ok(StoredRead {
            file: Arc::clone(&self.file),
            batches,
            server_count: reader.server_count(),
            snapshot: reader.snapshot(),
            is_complete: self.bytes < limits::READ_AHEAD_BYTES_MAX,
        })
    }
}

impl StoredRead {
    /// Returns a reader that divides the stored batches to fit `size`.
    pub(crate) fn reader(mut self, size: BatchSize, memory: MemoryReservation) -> StoredReader {
        self.batches.reverse();
        StoredReader {
            stored: self,
            decoded: Vec::new(),
            size,
            memory,
            rest: None,
        }
    }
}

/// A reader of a [`StoredRead`]. Its lists of batches are in reverse order.
pub(crate) struct StoredReader {
    stored: StoredRead,
    decoded: Vec<RowBatch>,
    size: BatchSize,
    memory: MemoryReservation,
    /// The reader of the rows that did not fit into the file.
    rest: Option<Box<dyn SourceReader>>,
}

#[async_trait]
impl SourceReader for StoredReader {
    async fn next(&mut self) -> Result<Option<RowBatch>> {
        if self.decoded.is_empty()
            && let Some(batch) = self.stored.batches.pop()
        {
            let length = (batch.bytes.end - batch.bytes.start) as usize;
            self.memory.make(length).await;
            let (file, size) = (Arc::clone(&self.stored.file), self.size.bytes());
            self.decoded = blocking(move || {
                let mut bytes = vec![0; length];
                file.read_exact_at(&mut bytes, batch.bytes.start)?;
                decode(&bytes, &batch, size)
            })
            .await?;
        }
        match (self.decoded.pop(), &mut self.rest) {
            (None, Some(rest)) => rest.next().await,
            (batch, _) => Ok(batch),
        }
    }

    fn server_count(&self) -> Option<u64> {
        self.stored.server_count
    }

    fn snapshot(&self) -> Option<String> {
        self.stored.snapshot.clone()
    }
}

/// Returns the number of bytes written.
fn append(file: &File, batch: &RowBatch) -> io::Result<u64> {
    let mut writer = BufWriter::with_capacity(limits::BATCH_BYTES, file);
    let written = write_cells(&mut writer, batch.cells())?;
    writer.flush()?;
    Ok(written)
}

/// Returns at least one batch, with the last rows first.
fn decode(mut bytes: &[u8], stored: &StoredBatch, size: usize) -> io::Result<Vec<RowBatch>> {
    let empty = || RowBatch::up_to(stored.columns, size);
    let (mut batches, mut batch) = (Vec::new(), empty());
    for _ in 0..stored.rows {
        if batch.is_full() {
            batches.push(std::mem::replace(&mut batch, empty()));
        }
        read_row(&mut bytes, &mut batch)?;
    }
    batches.push(batch);
    batches.reverse();
    Ok(batches)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(file_error)?.map_err(file_error)
}

fn file_error(error: impl std::fmt::Display) -> Error {
    let what = format!("cannot buffer rows in a temporary file (TMPDIR): {error}");
    Error::transient(Code::SourceFailed, what)
}
