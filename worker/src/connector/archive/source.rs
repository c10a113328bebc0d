//! Streams rows from a backup, one file at a time. Each file is downloaded in full and verified
//! before any of its rows is returned.

use std::sync::Arc;

use async_trait::async_trait;
use common::archive::DataObject;
use common::code::Code;
use common::value::RowBatch;
use tokio_util::task::AbortOnDropHandle;

use super::bucket::Bucket;
use super::decode::{self, Wanted};
use super::later::{Later, Merging};
use super::layout::Layout;
use super::sink::{Sink, blocking};
use crate::connector::spelling::Reshape;
use crate::connector::{Error, Result, Room, SourceReader, ahead};

/// The backup files to read for one table, with their layout and the requested columns.
pub struct Files {
    pub layout: Arc<Layout>,
    pub wanted: Arc<Wanted>,
    pub objects: Vec<DataObject>,
    /// Changes from incremental backups to merge into the rows.
    pub later: Option<Later>,
}

impl Files {
    /// Returns the number of parts to read: data files plus slices of inserted rows.
    pub fn parts(&self) -> usize {
        let slices = self.later.as_ref().map_or(0, |later| later.slices.len());
        self.objects.len() + slices
    }

    /// Returns whether the files and slices can be read independently.
    pub fn can_be_cut(&self) -> bool {
        self.later.as_ref().is_none_or(Later::can_be_cut)
    }
}

/// The [`SourceReader`] for a backup. Dropping it aborts its background task.
pub struct Reader {
    batches: ahead::Receiver,
    task: Option<AbortOnDropHandle<Result<()>>>,
}

impl Reader {
    /// Starts a task that reads `files` in order and applies the given conversion, if any, to every
    /// batch.
    pub fn start(
        backup: Bucket,
        files: Vec<Files>,
        reshape: Option<Reshape>,
        room: Room,
    ) -> Reader {
        let (sender, batches) = ahead::channel();
        let sink = Sink::new(sender, reshape);
        let task = tokio::spawn(read(backup, files, sink, room));
        Reader {
            batches,
            task: Some(AbortOnDropHandle::new(task)),
        }
    }
}

#[async_trait]
impl SourceReader for Reader {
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

async fn read(backup: Bucket, files: Vec<Files>, mut sink: Sink, room: Room) -> Result<()> {
    // Skip tables with nothing to read, such as sibling table partitions, to avoid loading their
    // changes.
    for table in files.into_iter().filter(|table| table.parts() > 0) {
        let mut merging = match &table.later {
            Some(later) => Some(Merging::begin(later).await?),
            None => None,
        };
        let is_emptied = merging.as_ref().is_some_and(Merging::is_emptied);
        for object in table.objects.iter().filter(|_| !is_emptied) {
            // Reserve memory by the compressed size first. Only the file itself gives the
            // uncompressed row size.
            let stored = object.stored.bytes / object.rows.max(1);
            room.make(usize::try_from(stored).unwrap_or(usize::MAX))
                .await;
            let data = backup.read(&object.stored).await?;
            room.make(decode::longest_row(&data)).await;
            let (layout, wanted) = (Arc::clone(&table.layout), Arc::clone(&table.wanted));
            let path = object.stored.path.clone();
            let rows;
            (rows, merging, sink) = blocking(move || {
                let rows = match &mut merging {
                    Some(merging) => merging.file((&layout, &wanted), &path, data, &mut sink),
                    None => {
                        decode::rows(&layout, &wanted, &path, data, &mut |batch| sink.take(batch))
                    }
                };
                Ok((rows?, merging, sink))
            })
            .await?;
            if !sink.checked()? {
                return Ok(());
            }
            if rows != object.rows {
                let path = &object.stored.path;
                let what = format!("backup file {path} has {rows} rows, expected {}", object.rows);
                return Err(Error::permanent(Code::ArchiveDamaged, what));
            }
        }
        let (Some(merging), Some(later)) = (merging, table.later) else {
            continue;
        };
        sink = blocking(move || {
            for no in later.slices {
                merging.slice(no, (&table.layout, &table.wanted), &mut sink)?;
                if !sink.is_open() {
                    return Ok(sink);
                }
            }
            merging.end().map(|()| sink)
        })
        .await?;
        if !sink.checked()? {
            return Ok(());
        }
    }
    Ok(())
}
