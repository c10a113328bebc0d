//! Stores the rows of extension tables in a backup, and reads them back.
//!
//! Every backup has all rows, as one JSON file per page, followed by an index file. The manifest lists
//! them under `transactions`, its list of files that belong to no table.

use std::collections::VecDeque;

use async_trait::async_trait;
use bytes::Bytes;
use common::archive::{DataObject, StoredObject};
use common::base::error_code::Code;
use common::engine::archive::BackupRef;
use common::row::digest::Digest;
use connector_base::api::database_identity::random_lock_id;
use connector_base::api::extension_data::{
    ExtensionReader, ExtensionTable, ExtensionWriter, OwnerTags, RowPage, TableMerge,
};
use connector_base::{Error, Result};
use serde::{Deserialize, Serialize};

use super::backup_catalog::{ChainLink, load_chain};
use super::two_phase_commit_records::BackupJobRecords;
use crate::store::object_operations::StoreFolder;

const FOLDER: &str = "data/extension-data/";
/// Path of the job record that lists the files.
pub(crate) const RECORD_PATH: &str = "job/extension-data";

#[derive(Serialize, Deserialize)]
struct IndexEntry {
    table: ExtensionTable,
    /// The SHA-256 of each page before encryption. The files are listed in the same order.
    pages: Vec<String>,
}

/// A table with the files of its pages.
struct StoredTable {
    entry: IndexEntry,
    files: VecDeque<(StoreFolder, StoredObject)>,
}

pub(crate) fn is_extension_file(file: &DataObject) -> bool {
    file.stored.path.starts_with(FOLDER)
}

fn damaged() -> Error {
    Error::permanent(
        Code::ArchiveDamaged,
        "the backup's extension data is incomplete or invalid",
    )
}

async fn read_index(link: Option<&ChainLink>) -> Result<Vec<StoredTable>> {
    let Some(link) = link else {
        return Ok(Vec::new());
    };
    let mut files = link.manifest.transactions.clone();
    files.retain(is_extension_file);
    let Some(index) = files.pop() else {
        return Ok(Vec::new());
    };
    let text = link.folder.read(&index.stored).await?;
    let entries: Vec<IndexEntry> = serde_json::from_slice(&text).map_err(|_| damaged())?;
    if entries.iter().map(|entry| entry.pages.len()).sum::<usize>() != files.len() {
        return Err(damaged());
    }
    let mut files = files
        .into_iter()
        .map(|file| (link.folder.clone(), file.stored));
    Ok(Vec::from_iter(entries.into_iter().map(|entry| {
        StoredTable {
            files: files.by_ref().take(entry.pages.len()).collect(),
            entry,
        }
    })))
}

pub(crate) struct ArchivedExtensionData {
    tables: Vec<StoredTable>,
    unread: VecDeque<(StoreFolder, StoredObject)>,
}

impl ArchivedExtensionData {
    /// A point within an incremental backup gets that backup's rows, or the previous rows of a table
    /// that was emptied.
    pub(crate) async fn load(archive: &StoreFolder, name: &str) -> Result<ArchivedExtensionData> {
        let BackupRef { backup, part } = BackupRef::parse(name);
        let chain = Box::pin(load_chain(archive, backup)).await?;
        let mut tables = read_index(chain.last()).await?;
        if part.is_some() {
            let mut earlier = read_index(chain.iter().nth_back(1)).await?;
            for StoredTable { entry, .. } in &mut tables {
                let at = earlier
                    .iter()
                    .position(|stored| stored.entry.table.name == entry.table.name);
                entry.table.is_undated =
                    at.is_none_or(|at| earlier.remove(at).entry.pages != entry.pages);
            }
            for mut emptied in earlier {
                emptied.entry.table.is_undated = true;
                tables.push(emptied);
            }
        }
        Ok(ArchivedExtensionData {
            tables,
            unread: VecDeque::new(),
        })
    }
}

#[async_trait]
impl ExtensionReader for ArchivedExtensionData {
    fn tables(&self) -> Vec<ExtensionTable> {
        Vec::from_iter(self.tables.iter().map(|stored| stored.entry.table.clone()))
    }

    /// Reads all rows, so that the trial before a restore finds a damaged file.
    async fn open(&mut self, table: &ExtensionTable, _: Option<u32>) -> Result<()> {
        let stored = self
            .tables
            .iter()
            .find(|stored| stored.entry.table.name == table.name);
        self.unread = stored
            .map(|stored| stored.files.clone())
            .unwrap_or_default();
        Ok(())
    }

    async fn next_page(&mut self) -> Result<RowPage> {
        let Some((folder, file)) = self.unread.pop_front() else {
            return Ok(RowPage::new());
        };
        serde_json::from_slice(&folder.read(&file).await?).map_err(|_| damaged())
    }
}

/// Writes the files of one attempt. The first attempt that commits counts.
pub(crate) struct ExtensionDataArchiver {
    records: BackupJobRecords,
    index: Vec<IndexEntry>,
    files: Vec<DataObject>,
}

impl ExtensionDataArchiver {
    pub(crate) fn new(records: BackupJobRecords) -> ExtensionDataArchiver {
        ExtensionDataArchiver {
            records,
            index: Vec::new(),
            files: Vec::new(),
        }
    }

    /// Writes the next file, and returns the checksum of its contents.
    async fn write(&mut self, json: serde_json::Result<Vec<u8>>) -> Result<String> {
        let data = Bytes::from(json.map_err(|_| damaged())?);
        let path = format!(
            "{FOLDER}part-{}-{}.json",
            self.files.len(),
            random_lock_id()
        );
        let checksum = StoredObject::of("", &data).sha256;
        let stored = self.records.0.write(&path, data).await?;
        self.files.push(DataObject {
            stored,
            rows: 0,
            digest: Digest::default(),
            exact: 0,
        });
        Ok(checksum)
    }
}

#[async_trait]
impl ExtensionWriter for ExtensionDataArchiver {
    async fn stage(
        &mut self,
        merge: &TableMerge,
        reader: &mut dyn ExtensionReader,
    ) -> Result<OwnerTags> {
        let mut pages = Vec::new();
        loop {
            let page = reader.next_page().await?;
            if page.is_empty() {
                self.index.push(IndexEntry {
                    table: merge.table.clone(),
                    pages,
                });
                return Ok(OwnerTags::new());
            }
            pages.push(self.write(serde_json::to_vec(&page)).await?);
        }
    }

    async fn merge(&mut self) -> Result<bool> {
        if !self.index.is_empty() {
            let index = serde_json::to_vec(&self.index);
            self.write(index).await?;
        }
        for file in &self.files {
            // Reading verifies the checksum.
            self.records.0.read_raw(&file.stored).await?;
        }
        Ok(!self.files.is_empty())
    }

    async fn commit(&mut self) -> Result<()> {
        self.records.require_in_progress().await?;
        self.records
            .put_if_absent(RECORD_PATH, &self.files)
            .await
            .map(drop)
    }
}
