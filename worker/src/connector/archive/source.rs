//! Rows out of an archive, file by file. A file is fetched whole and checked before a row of it is handed on.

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

/// Files of one table, and how they are read.
pub struct Files {
    pub layout: Arc<Layout>,
    pub wanted: Arc<Wanted>,
    pub objects: Vec<DataObject>,
    /// What has changed since.
    pub later: Option<Later>,
}

impl Files {
    /// In how many parts they can be read.
    pub fn parts(&self) -> usize {
        let slices = self.later.as_ref().map_or(0, |later| later.slices.len());
        self.objects.len() + slices
    }

    /// Whether each part can be read alone.
    pub fn can_be_cut(&self) -> bool {
        self.later.as_ref().is_none_or(Later::can_be_cut)
    }
}

/// See [`SourceReader`]. The task dies with it.
pub struct Reader {
    batches: ahead::Receiver,
    task: Option<AbortOnDropHandle<Result<()>>>,
}

impl Reader {
    /// Reads all files of each, one after another. `reshape` is done to every batch.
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
    // What changed in a table isn't gathered for parts of others, such as partitions of one root.
    for table in files.into_iter().filter(|table| table.parts() > 0) {
        let mut merging = match &table.later {
            Some(later) => Some(Merging::begin(later).await?),
            None => None,
        };
        let is_emptied = merging.as_ref().is_some_and(Merging::is_emptied);
        for object in table.objects.iter().filter(|_| !is_emptied) {
            // How long its rows are that were compressed well, only the file itself says.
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
