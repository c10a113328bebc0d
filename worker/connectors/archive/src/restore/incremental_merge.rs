//! Reads a table as of the end of a backup chain. The files of the full backup are read first, with
//! deleted and replaced rows removed and partial updates applied. Inserted rows follow, in slices
//! of the key hash space, so that the table can be split into partitions like any other.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use common::archive::DataObject;
use common::row::batch::RowBatch;
use connector_base::Result;
use tokio::sync::OnceCell;
use tokio_util::task::AbortOnDropHandle;

use super::decoded_batch_channel::{DecodedBatchSink, run_blocking};
use super::stored_layout::StoredLayout;
use crate::backup::change_compaction::{RowKeyHasher, iter_rows};
use crate::incremental::net_changes::{
    ArchivedRowIdentity, BaseRowAction, CellOverride, ChainNetChanges, ChainNetChangesBuilder,
    KeylessDeleteCounter,
};
use crate::parquet_file::decode::{self, ParquetProjection};
use crate::parquet_file::schema_and_writer_settings::{CHANGE_COLUMNS, ParquetLayout};
use crate::store::object_operations::StoreFolder;
use crate::store::schema_file::{ArchivedTable, BackupSchema};
use crate::store::schema_timeline::EarlierDefinition;

/// Stored size of change files per slice of the key hash space.
const SLICE_BYTES: u64 = 4 << 20;
/// Maximum number of tables whose net changes this process caches. All partitions of a table share
/// them.
const CACHED_TABLES_MAX: usize = 16;
/// Idle time after which the cache of net changes is cleared.
const CACHE_IDLE_TIMEOUT: Duration = Duration::from_secs(300);

type NetChangesCacheEntry = Arc<OnceCell<Arc<ChainNetChanges>>>;
static NET_CHANGES_CACHE: Mutex<BTreeMap<String, NetChangesCacheEntry>> =
    Mutex::new(BTreeMap::new());
static CACHE_EXPIRY_TASK: Mutex<Option<AbortOnDropHandle<()>>> = Mutex::new(None);

/// A table's changes since the full backup.
#[derive(Clone)]
pub(crate) struct IncrementalChanges {
    /// Cache key that identifies the archive, backup and table.
    pub cache_key: String,
    pub schema: Arc<BackupSchema>,
    pub table: ArchivedTable,
    /// The change files in apply order, each with the table's later alterations, newest first.
    pub files: Vec<(ChainChangeFile, Arc<[EarlierDefinition]>)>,
    /// Numbers of the key hash slices to read.
    pub slices: Vec<u32>,
}

/// One change file of an incremental backup.
#[derive(Clone)]
pub(crate) struct ChainChangeFile {
    pub folder: StoreFolder,
    pub object: DataObject,
    pub transaction_limit: Option<u64>,
}

/// Returns the number of key hash slices for these change files.
pub(crate) fn slice_count(files: &[(ChainChangeFile, Arc<[EarlierDefinition]>)]) -> u32 {
    let bytes: u64 = files.iter().map(|(file, _)| file.object.stored.bytes).sum();
    u32::try_from(1 + bytes / SLICE_BYTES).unwrap_or(u32::MAX)
}

fn lock_cache() -> MutexGuard<'static, BTreeMap<String, NetChangesCacheEntry>> {
    NET_CHANGES_CACHE
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
}

impl IncrementalChanges {
    /// Returns whether files and slices can be read independently. A keyless table needs a single
    /// reader, because separate readers could not agree on which duplicate rows to drop.
    pub(crate) fn is_splittable(&self) -> bool {
        !ArchivedRowIdentity::new(&self.table.schema, self.table.form).keyless
    }

    /// Returns the net effect of the changes, computing and caching it on first use.
    pub(crate) async fn net_changes(&self) -> Result<Arc<ChainNetChanges>> {
        let cell = {
            let mut gathered = lock_cache();
            if gathered.len() >= CACHED_TABLES_MAX && !gathered.contains_key(&self.cache_key) {
                gathered.clear();
            }
            Arc::clone(gathered.entry(self.cache_key.clone()).or_default())
        };
        let forgetting = tokio::spawn(async {
            tokio::time::sleep(CACHE_IDLE_TIMEOUT).await;
            lock_cache().clear();
        });
        let forgetting = Some(AbortOnDropHandle::new(forgetting));
        *CACHE_EXPIRY_TASK
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = forgetting;
        cell.get_or_try_init(|| self.load_net_changes())
            .await
            .cloned()
    }

    async fn load_net_changes(&self) -> Result<Arc<ChainNetChanges>> {
        let ArchivedTable { form, schema, .. } = &self.table;
        let changes = self.files.iter().map(|(file, _)| file.object.rows).sum();
        let mut builder = ChainNetChangesBuilder::new(schema, *form, changes)?;
        for (file, alterations) in &self.files {
            let data = file.folder.read(&file.object.stored).await?;
            let layout = StoredLayout::new(
                &self.schema,
                &self.table,
                alterations,
                ParquetLayout::for_changes,
            )?;
            let (path, until) = (file.object.stored.path.clone(), file.transaction_limit);
            builder.column_names = layout.stored_names().split_off(CHANGE_COLUMNS);
            builder = run_blocking(move || {
                let projection = ParquetProjection {
                    form: layout.restored.form,
                    columns: (0..layout.restored.columns.len()).collect(),
                };
                let mut taken = Ok(true);
                layout.decode(&projection, &path, data, &mut |batch| {
                    taken = builder.add_batch(&batch, until);
                    matches!(taken, Ok(true))
                })?;
                taken.map(|_| builder)
            })
            .await?;
        }
        run_blocking(move || builder.finish().map(Arc::new)).await
    }
}

/// The deletes and updates that apply to one data file, by row index. Any number of rows may be
/// deleted.
#[derive(Default)]
struct FileRowActions {
    deleted: Vec<bool>,
    updates: BTreeMap<usize, Vec<CellOverride>>,
}

/// The state of one scan that merges a full backup with its incremental changes.
pub(super) struct ChainMerger {
    net_changes: Arc<ChainNetChanges>,
    hasher: RowKeyHasher,
    deleted: KeylessDeleteCounter,
    slice_count: u32,
}

impl ChainMerger {
    pub(super) async fn begin(changes: &IncrementalChanges) -> Result<ChainMerger> {
        let net_changes = changes.net_changes().await?;
        Ok(ChainMerger {
            hasher: net_changes.identity.hasher(),
            net_changes,
            deleted: KeylessDeleteCounter::default(),
            slice_count: slice_count(&changes.files),
        })
    }

    /// Returns whether the table was truncated, so that no row of the full backup remains.
    pub(crate) fn is_truncated(&self) -> bool {
        self.net_changes.truncated
    }

    /// Sends the surviving rows of a full backup file to `sink`, with updates applied. Returns the
    /// number of rows read from the file.
    pub(crate) fn merge_file(
        &mut self,
        (layout, projection): (&StoredLayout, &ParquetProjection),
        path: &str,
        data: Bytes,
        sink: &mut DecodedBatchSink,
    ) -> Result<u64> {
        let FileRowActions {
            deleted,
            updates: changes,
        } = self.row_actions(layout, path, data.clone())?;
        let (mut at, mut refused) = (0, None);
        let read = layout.decode(projection, path, data, &mut |batch| {
            let range = at..at + batch.rows();
            at = range.end;
            let is_changed = changes.range(range.clone()).next().is_some();
            if !is_changed && !deleted[range.clone()].contains(&true) {
                return sink.send(batch);
            }
            let mut left = RowBatch::new(batch.columns());
            for (no, row) in range.zip(iter_rows(&batch)) {
                match changes.get(&no) {
                    _ if deleted[no] => {}
                    None => push_row(&mut left, row.into_iter()),
                    Some(cells) => {
                        let changed = push_updated_row(
                            &layout.restored,
                            projection,
                            (&row, cells),
                            &mut left,
                        );
                        refused = refused.take().or(changed.err());
                    }
                }
            }
            refused.is_none() && sink.send(left)
        })?;
        refused.map_or(Ok(read), Err)
    }

    /// Reads the keys of a file and determines which rows are deleted or updated.
    fn row_actions(
        &mut self,
        layout: &StoredLayout,
        path: &str,
        data: Bytes,
    ) -> Result<FileRowActions> {
        let keys = ParquetProjection {
            form: layout.restored.form,
            columns: self.net_changes.identity.key.clone(),
        };
        let (mut actions, mut result) = (FileRowActions::default(), Ok(()));
        layout.decode(&keys, path, data, &mut |batch| {
            let hashes = iter_rows(&batch).map(|key| self.hasher.hash_key(key.into_iter()));
            let hashes: Vec<u128> = hashes.collect();
            let first = actions.deleted.len();
            actions.deleted.resize(first + hashes.len(), false);
            match self.net_changes.row_actions(&hashes, &mut self.deleted) {
                Err(error) => result = Err(error),
                Ok(found) => {
                    for (no, action) in found {
                        match action {
                            BaseRowAction::Delete => actions.deleted[first + no] = true,
                            BaseRowAction::Update(cells) => {
                                drop(actions.updates.insert(first + no, cells))
                            }
                        }
                    }
                }
            }
            result.is_ok()
        })?;
        result.map(|()| actions)
    }

    /// Sends the inserted rows of key hash slice `no` to `sink`.
    pub(crate) fn send_inserted_rows(
        &self,
        no: u32,
        (layout, projection): (&ParquetLayout, &ParquetProjection),
        sink: &mut DecodedBatchSink,
    ) -> Result<()> {
        let width = u128::MAX / u128::from(self.slice_count);
        let mut next = Some(width * u128::from(no));
        let last = if no + 1 == self.slice_count {
            u128::MAX
        } else {
            width * u128::from(no + 1) - 1
        };
        while let Some(from) = next {
            let (found, after) = self.net_changes.inserted_rows(from, last)?;
            next = after;
            let mut batch = RowBatch::new(projection.columns.len());
            for (copies, cells) in found {
                for _ in 0..copies {
                    push_updated_row(layout, projection, (&[], &cells), &mut batch)?;
                    if batch.is_full() {
                        let empty = RowBatch::new(projection.columns.len());
                        if !sink.send(std::mem::replace(&mut batch, empty)) {
                            return Ok(());
                        }
                    }
                }
            }
            if !sink.send(batch) {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Checks, after the scan, that every delete in a keyless table matched a row.
    pub(super) fn finish(&self) -> Result<()> {
        self.net_changes.check_deletes_matched(&self.deleted)
    }
}

fn push_row<'a>(batch: &mut RowBatch, cells: impl Iterator<Item = Option<&'a [u8]>>) {
    for cell in cells {
        match cell {
            Some(cell) => batch.push(cell),
            None => batch.push_null(),
        }
    }
    if batch.columns() == 0 {
        batch.push_bare_row();
    }
}

/// Appends a row that takes its new values from `cells`, converted from the stored form, and its
/// unchanged values from `row`.
fn push_updated_row(
    layout: &ParquetLayout,
    projection: &ParquetProjection,
    (row, cells): (&[Option<&[u8]>], &[CellOverride]),
    batch: &mut RowBatch,
) -> Result<()> {
    let mut updated: Vec<Option<Vec<u8>>> = Vec::with_capacity(projection.columns.len());
    for (at, index) in projection.columns.iter().enumerate() {
        updated.push(match cells.get(*index) {
            Some(Some(Some(cell))) => Some(decode::convert_cell(
                layout,
                (*index, projection.form),
                cell,
            )?),
            Some(Some(None)) => None,
            _ => row.get(at).copied().flatten().map(<[u8]>::to_vec),
        });
    }
    push_row(batch, updated.iter().map(Option::as_deref));
    Ok(())
}
