//! Reads a table as of the end of a backup chain. The files of the full backup are read first, with
//! deleted and replaced rows removed and partial updates applied. Inserted rows follow, in slices
//! of the key hash space, so that the table can be split into partitions like any other.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use common::archive::DataObject;
use common::value::RowBatch;
use tokio::sync::OnceCell;
use tokio_util::task::AbortOnDropHandle;

use super::bucket::Bucket;
use super::decode::{self, Wanted};
use super::fold::{Hashes, rows};
use super::gone::Gone;
use super::kept::{Schema, Table};
use super::layout::Layout;
use super::sink::{Sink, blocking};
use super::upshot::{Fate, Known, Making, Rows, Upshot};
use crate::connector::Result;

/// Stored size of change files per slice of the key hash space.
const SLICE_BYTES: u64 = 4 << 20;
/// Maximum number of tables whose net changes this process caches. All partitions of a table share
/// them.
const REMEMBERED_MAX: usize = 16;
/// Idle time after which the cache of net changes is cleared.
const REMEMBERED: Duration = Duration::from_secs(300);

type Gathered = Arc<OnceCell<Arc<Upshot>>>;
static GATHERED: Mutex<BTreeMap<String, Gathered>> = Mutex::new(BTreeMap::new());
static FORGETTING: Mutex<Option<AbortOnDropHandle<()>>> = Mutex::new(None);

/// A table's changes since the full backup.
#[derive(Clone)]
pub struct Later {
    /// Cache key that identifies the archive, backup and table.
    pub name: String,
    pub schema: Arc<Schema>,
    pub table: Table,
    /// The change files in apply order. Files of the last backup may have a transaction limit.
    pub files: Vec<File>,
    /// Numbers of the key hash slices to read.
    pub slices: Vec<u32>,
}

/// One change file of an incremental backup.
#[derive(Clone)]
pub struct File {
    pub folder: Bucket,
    pub object: DataObject,
    pub until: Option<u64>,
}

/// Returns the number of key hash slices for these change files.
pub fn slices(files: &[File]) -> u32 {
    let bytes: u64 = files.iter().map(|file| file.object.stored.bytes).sum();
    u32::try_from(1 + bytes / SLICE_BYTES).unwrap_or(u32::MAX)
}

fn gathered() -> MutexGuard<'static, BTreeMap<String, Gathered>> {
    GATHERED.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Later {
    /// Returns whether files and slices can be read independently. A keyless table needs a single
    /// reader, because separate readers could not agree on which duplicate rows to drop.
    pub fn can_be_cut(&self) -> bool {
        !Rows::new(&self.table.schema, self.table.form).keyless
    }

    /// Returns the net effect of the changes, computing and caching it on first use.
    pub async fn upshot(&self) -> Result<Arc<Upshot>> {
        let cell = {
            let mut gathered = gathered();
            if gathered.len() >= REMEMBERED_MAX && !gathered.contains_key(&self.name) {
                gathered.clear();
            }
            Arc::clone(gathered.entry(self.name.clone()).or_default())
        };
        let forgetting = tokio::spawn(async {
            tokio::time::sleep(REMEMBERED).await;
            gathered().clear();
        });
        let forgetting = Some(AbortOnDropHandle::new(forgetting));
        *FORGETTING.lock().unwrap_or_else(PoisonError::into_inner) = forgetting;
        cell.get_or_try_init(|| self.gather()).await.cloned()
    }

    async fn gather(&self) -> Result<Arc<Upshot>> {
        let Table { form, schema, .. } = &self.table;
        let (engine, objects) = (self.schema.engine, &self.schema.objects);
        let layout = Arc::new(Layout::of_changes(schema, *form, engine, objects)?);
        let changes = self.files.iter().map(|file| file.object.rows).sum();
        let mut making = Making::new(schema, *form, changes)?;
        for file in &self.files {
            let data = file.folder.read(&file.object.stored).await?;
            let (layout, path) = (Arc::clone(&layout), file.object.stored.path.clone());
            let until = file.until;
            making = blocking(move || {
                let wanted = Wanted {
                    form: layout.form,
                    columns: (0..layout.columns.len()).collect(),
                };
                let mut taken = Ok(true);
                decode::rows(&layout, &wanted, &path, data, &mut |batch| {
                    taken = making.take(&batch, until);
                    matches!(taken, Ok(true))
                })?;
                taken.map(|_| making)
            })
            .await?;
        }
        blocking(move || making.finish().map(Arc::new)).await
    }
}

/// The deletes and updates that apply to one data file, by row index. Any number of rows may be
/// deleted.
#[derive(Default)]
struct Fates {
    goes: Vec<bool>,
    changes: BTreeMap<usize, Vec<Known>>,
}

/// The state of one scan that merges a full backup with its incremental changes.
pub struct Merging {
    upshot: Arc<Upshot>,
    hashes: Hashes,
    gone: Gone,
    slices: u32,
}

impl Merging {
    pub async fn begin(later: &Later) -> Result<Merging> {
        let upshot = later.upshot().await?;
        Ok(Merging {
            hashes: upshot.rows.hashes(),
            upshot,
            gone: Gone::default(),
            slices: slices(&later.files),
        })
    }

    /// Returns whether the table was truncated, so that no row of the full backup remains.
    pub fn is_emptied(&self) -> bool {
        self.upshot.emptied
    }

    /// Sends the surviving rows of a full backup file to `sink`, with updates applied. Returns the
    /// number of rows read from the file.
    pub fn file(
        &mut self,
        (layout, wanted): (&Layout, &Wanted),
        path: &str,
        data: Bytes,
        sink: &mut Sink,
    ) -> Result<u64> {
        let Fates { goes, changes } = self.fates(layout, path, data.clone())?;
        let (mut at, mut refused) = (0, None);
        let read = decode::rows(layout, wanted, path, data, &mut |batch| {
            let these = at..at + batch.rows();
            at = these.end;
            let is_changed = changes.range(these.clone()).next().is_some();
            if !is_changed && !goes[these.clone()].contains(&true) {
                return sink.take(batch);
            }
            let mut left = RowBatch::new(batch.columns());
            for (no, row) in these.zip(rows(&batch)) {
                match changes.get(&no) {
                    _ if goes[no] => {}
                    None => push(&mut left, row.into_iter()),
                    Some(cells) => {
                        let changed = changed(layout, wanted, (&row, cells), &mut left);
                        refused = refused.take().or(changed.err());
                    }
                }
            }
            refused.is_none() && sink.take(left)
        })?;
        refused.map_or(Ok(read), Err)
    }

    /// Reads the keys of a file and determines which rows are deleted or updated.
    fn fates(&mut self, layout: &Layout, path: &str, data: Bytes) -> Result<Fates> {
        let keys = Wanted {
            form: layout.form,
            columns: self.upshot.rows.key.clone(),
        };
        let (mut fates, mut asked) = (Fates::default(), Ok(()));
        decode::rows(layout, &keys, path, data, &mut |batch| {
            let hashes = rows(&batch).map(|key| self.hashes.of(key.into_iter()));
            let hashes: Vec<u128> = hashes.collect();
            let first = fates.goes.len();
            fates.goes.resize(first + hashes.len(), false);
            match self.upshot.fates(&hashes, &mut self.gone) {
                Err(error) => asked = Err(error),
                Ok(found) => {
                    for (no, fate) in found {
                        match fate {
                            Fate::Goes => fates.goes[first + no] = true,
                            Fate::Changes(cells) => drop(fates.changes.insert(first + no, cells)),
                        }
                    }
                }
            }
            asked.is_ok()
        })?;
        asked.map(|()| fates)
    }

    /// Sends the inserted rows of key hash slice `no` to `sink`.
    pub fn slice(
        &self,
        no: u32,
        (layout, wanted): (&Layout, &Wanted),
        sink: &mut Sink,
    ) -> Result<()> {
        let width = u128::MAX / u128::from(self.slices);
        let mut next = Some(width * u128::from(no));
        let last = if no + 1 == self.slices {
            u128::MAX
        } else {
            width * u128::from(no + 1) - 1
        };
        while let Some(from) = next {
            let (found, after) = self.upshot.come(from, last)?;
            next = after;
            let mut batch = RowBatch::new(wanted.columns.len());
            for (copies, cells) in found {
                for _ in 0..copies {
                    changed(layout, wanted, (&[], &cells), &mut batch)?;
                    if batch.is_full() {
                        let empty = RowBatch::new(wanted.columns.len());
                        if !sink.take(std::mem::replace(&mut batch, empty)) {
                            return Ok(());
                        }
                    }
                }
            }
            if !sink.take(batch) {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Checks, after the scan, that every delete in a keyless table matched a row.
    pub fn end(&self) -> Result<()> {
        self.upshot.check(&self.gone)
    }
}

fn push<'a>(batch: &mut RowBatch, cells: impl Iterator<Item = Option<&'a [u8]>>) {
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
fn changed(
    layout: &Layout,
    wanted: &Wanted,
    (row, cells): (&[Option<&[u8]>], &[Known]),
    batch: &mut RowBatch,
) -> Result<()> {
    let mut made: Vec<Option<Vec<u8>>> = Vec::with_capacity(wanted.columns.len());
    for (at, place) in wanted.columns.iter().enumerate() {
        made.push(match cells.get(*place) {
            Some(Some(Some(cell))) => Some(decode::cell(layout, (*place, wanted.form), cell)?),
            Some(Some(None)) => None,
            _ => row.get(at).copied().flatten().map(<[u8]>::to_vec),
        });
    }
    push(batch, made.iter().map(Option::as_deref));
    Ok(())
}
