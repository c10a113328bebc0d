//! Stores PostgreSQL large objects in a backup, and reads them back.
//!
//! Content files hold chunks back to back. Index files list every object of the database with the
//! places of its chunks, which for an unchanged object are in an earlier backup of the chain. The
//! manifest lists both under `transactions`, its list of files that belong to no table.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::RangeInclusive;

use async_trait::async_trait;
use bytes::Bytes;
use common::archive::{DataObject, StoredObject};
use common::base::error_code::Code;
use common::engine::archive::BackupRef;
use common::row::digest::Digest;
use connector_base::api::database_identity::random_lock_id;
use connector_base::api::large_objects::{
    LISTED_MAX, LargeObject, LargeObjectChunk, LargeObjectCursor, LargeObjectWriter,
};
use connector_base::{DdlRequest, Error, Result};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::backup_catalog::{ChainLink, load_chain};
use super::two_phase_commit_records::BackupJobRecords;
use crate::store::object_operations::StoreFolder;

const FOLDER: &str = "data/large-objects/";
const INDEX_PREFIX: &str = "data/large-objects/index-";
/// The folder of the job records that list the files of each finished attempt.
const RECORDS_FOLDER: &str = "job/large-objects";
const FILE_BYTES: usize = 8 << 20;
const INDEX_FILE_OBJECTS: usize = 20_000;
const CACHED_FILES_MAX: usize = 4;
const READ_BYTES: usize = 2 << 20;

/// The place of a chunk.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Extent {
    /// The position of the backup in its chain, and of the file among its large object files.
    backup: usize,
    file: usize,
    start: usize,
    end: usize,
}

#[derive(Serialize, Deserialize)]
struct IndexEntry {
    object: LargeObject,
    chunks: Vec<Extent>,
}

type Index = BTreeMap<u32, IndexEntry>;

pub(crate) fn is_large_object_file(file: &DataObject) -> bool {
    file.stored.path.starts_with(FOLDER)
}

pub(crate) fn files_of(link: &ChainLink) -> impl Iterator<Item = &StoredObject> {
    let files = link.manifest.transactions.iter();
    files
        .filter(|file| is_large_object_file(file))
        .map(|file| &file.stored)
}

fn damaged(what: &str) -> Error {
    Error::permanent(
        Code::ArchiveDamaged,
        format!("the backup's index of large objects {what}"),
    )
}

async fn read_index(link: Option<&ChainLink>) -> Result<Index> {
    let mut index = Index::new();
    let Some(link) = link else {
        return Ok(index);
    };
    for file in &link.manifest.transactions {
        if file.stored.path.starts_with(INDEX_PREFIX) {
            let entries: Vec<IndexEntry> =
                serde_json::from_slice(&link.folder.read(&file.stored).await?)
                    .map_err(|_| damaged("cannot be parsed"))?;
            index.extend(
                entries
                    .into_iter()
                    .map(|entry| (entry.object.number, entry)),
            );
        }
    }
    Ok(index)
}

fn list(index: &Index, range: RangeInclusive<u32>) -> Vec<LargeObject> {
    Vec::from_iter(
        index
            .range(range)
            .take(LISTED_MAX)
            .map(|(_, entry)| entry.object.clone()),
    )
}

/// Returns the files of the job's last attempt, which read the newest snapshot.
pub(crate) async fn finished_files(records: &BackupJobRecords) -> Result<Vec<DataObject>> {
    let last = records.0.list(RECORDS_FOLDER).await?.pop();
    let path = last.ok_or_else(|| damaged("is missing"))?.path;
    records
        .get(&path)
        .await?
        .ok_or_else(|| damaged("is missing"))
}

/// The large objects of a complete backup.
pub(crate) struct ArchivedLargeObjects {
    pub chain: Vec<ChainLink>,
    /// Whether the recovery point lies between two backups that have different objects. The index
    /// then has those of both, in the later version.
    pub is_undetermined: bool,
    index: Index,
    files: Mutex<BTreeMap<(usize, usize), Bytes>>,
}

impl ArchivedLargeObjects {
    pub(crate) async fn open(archive: &StoreFolder, name: &str) -> Result<ArchivedLargeObjects> {
        let BackupRef { backup, part } = BackupRef::parse(name);
        let chain = Box::pin(load_chain(archive, backup)).await?;
        let (mut index, mut is_undetermined) = (read_index(chain.last()).await?, false);
        if let (Some(_), [.., parent, _]) = (part, chain.as_slice()) {
            let mut earlier = read_index(Some(parent)).await?;
            is_undetermined = !earlier
                .values()
                .map(|entry| &entry.object)
                .eq(index.values().map(|entry| &entry.object));
            earlier.append(&mut index);
            index = earlier;
        }
        Ok(ArchivedLargeObjects {
            chain,
            is_undetermined,
            index,
            files: Mutex::default(),
        })
    }

    pub(crate) fn list(&self, range: RangeInclusive<u32>) -> Vec<LargeObject> {
        list(&self.index, range)
    }

    /// Implements `LargeObjectSource::read_chunks`.
    pub(crate) async fn read(&self, from: LargeObjectCursor) -> Result<Vec<LargeObjectChunk>> {
        let (mut chunks, mut size) = (Vec::new(), 0);
        for (&number, entry) in self.index.range(from.number..) {
            let mut end = 0u64;
            for (position, extent) in entry.chunks.iter().enumerate() {
                let offset = end;
                end = end.saturating_add(extent.end.saturating_sub(extent.start) as u64);
                if number == from.number && (from.bytes == 0 || offset < from.bytes) {
                    continue;
                }
                let bytes = self.read_extent(*extent).await?;
                size += bytes.len();
                chunks.push(LargeObjectChunk {
                    number,
                    offset,
                    bytes,
                    last: position + 1 == entry.chunks.len(),
                });
                if size >= READ_BYTES || chunks.len() >= LISTED_MAX {
                    return Ok(chunks);
                }
            }
        }
        Ok(chunks)
    }

    async fn read_extent(&self, extent: Extent) -> Result<Vec<u8>> {
        let invalid = || damaged("refers to data that the backup lacks");
        let mut files = self.files.lock().await;
        if files.len() > CACHED_FILES_MAX {
            files.clear();
        }
        let data = match files.entry((extent.backup, extent.file)) {
            Entry::Occupied(cached) => cached.into_mut(),
            Entry::Vacant(slot) => {
                let link = self.chain.get(extent.backup).ok_or_else(invalid)?;
                let file = files_of(link).nth(extent.file).ok_or_else(invalid)?;
                slot.insert(link.folder.read(file).await?)
            }
        };
        Ok(data
            .get(extent.start..extent.end)
            .ok_or_else(invalid)?
            .to_vec())
    }
}

/// Writes the objects that differ from the parent backup's. Each attempt has its own files.
pub(crate) struct LargeObjectArchiver {
    records: BackupJobRecords,
    record_path: String,
    chain_position: usize,
    index: Index,
    files: Vec<DataObject>,
    buffer: Vec<u8>,
}

impl LargeObjectArchiver {
    pub(crate) async fn open(
        archive: &StoreFolder,
        records: BackupJobRecords,
        work: &DdlRequest,
    ) -> Result<LargeObjectArchiver> {
        let chain = match records.require_in_progress().await?.parent {
            Some(parent) => Box::pin(load_chain(archive, &parent)).await?,
            None => Vec::new(),
        };
        Ok(LargeObjectArchiver {
            records,
            record_path: format!("{RECORDS_FOLDER}/{:010}-{:010}", work.task.0, work.epoch.0),
            chain_position: chain.len(),
            index: read_index(chain.last()).await?,
            files: Vec::new(),
            buffer: Vec::new(),
        })
    }

    /// Writes the buffer as the next file, and reads it back.
    async fn flush(&mut self, prefix: &str, extension: &str) -> Result<()> {
        let path = format!(
            "{prefix}{}-{}.{extension}",
            self.files.len(),
            random_lock_id()
        );
        let data = Bytes::from(std::mem::take(&mut self.buffer));
        let stored = self.records.0.write(&path, data).await?;
        self.records.0.read_raw(&stored).await?;
        self.files.push(DataObject {
            stored,
            rows: 0,
            digest: Digest::default(),
            exact: 0,
        });
        Ok(())
    }
}

#[async_trait]
impl LargeObjectWriter for LargeObjectArchiver {
    async fn list(&mut self, range: RangeInclusive<u32>) -> Result<Vec<LargeObject>> {
        Ok(list(&self.index, range))
    }

    async fn write(
        &mut self,
        chunks: &[LargeObjectChunk],
        objects: &BTreeMap<u32, LargeObject>,
    ) -> Result<()> {
        for chunk in chunks {
            if let Some(object) = objects.get(&chunk.number).filter(|_| chunk.offset == 0) {
                let entry = IndexEntry {
                    object: object.clone(),
                    chunks: Vec::new(),
                };
                self.index.insert(chunk.number, entry);
            }
            let start = self.buffer.len();
            self.buffer.extend_from_slice(&chunk.bytes);
            if let Some(entry) = self.index.get_mut(&chunk.number) {
                entry.chunks.push(Extent {
                    backup: self.chain_position,
                    file: self.files.len(),
                    start,
                    end: self.buffer.len(),
                });
            }
            if self.buffer.len() >= FILE_BYTES {
                self.flush(FOLDER, "bin").await?;
            }
        }
        Ok(())
    }

    async fn update(&mut self, changed: &[LargeObject], deleted: &[u32]) -> Result<()> {
        for object in changed {
            if let Some(entry) = self.index.get_mut(&object.number) {
                let digest = entry.object.digest.take();
                entry.object.clone_from(object);
                entry.object.digest = digest;
            }
        }
        for number in deleted {
            self.index.remove(number);
        }
        Ok(())
    }

    async fn finish(&mut self) -> Result<()> {
        self.flush(FOLDER, "bin").await?;
        let entries = Vec::from_iter(std::mem::take(&mut self.index).into_values());
        for part in entries.chunks(INDEX_FILE_OBJECTS) {
            self.buffer = serde_json::to_vec(part).map_err(|_| damaged("cannot be written"))?;
            self.flush(INDEX_PREFIX, "json").await?;
        }
        self.records.require_in_progress().await?;
        self.records
            .put_if_absent(&self.record_path, &self.files)
            .await
            .map(drop)
    }
}
