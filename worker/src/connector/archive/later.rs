//! The rows of a full backup as they are at the end of the chain that follows it: its files without the rows that
//! went or changed, and then, slice by slice, those that came. Slices are parts of all keys, so that a table is
//! read in partitions as any other.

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

/// Changes, as they are stored, whose rows are read at once.
const SLICE_BYTES: u64 = 4 << 20;
/// Tables whose changes are gathered in this process: every partition needs them ...
const REMEMBERED_MAX: usize = 16;
/// ... until nobody has asked for so long.
const REMEMBERED: Duration = Duration::from_secs(300);

type Gathered = Arc<OnceCell<Arc<Upshot>>>;
static GATHERED: Mutex<BTreeMap<String, Gathered>> = Mutex::new(BTreeMap::new());
static FORGETTING: Mutex<Option<AbortOnDropHandle<()>>> = Mutex::new(None);

/// A table's changes since the full backup.
#[derive(Clone)]
pub struct Later {
    /// Where they are from, and which table.
    pub name: String,
    pub schema: Arc<Schema>,
    pub table: Table,
    /// In their order; of the last backup the first transactions alone.
    pub files: Vec<File>,
    /// Which parts of the keys are read.
    pub slices: Vec<u32>,
}

/// Changes of one backup.
#[derive(Clone)]
pub struct File {
    pub folder: Bucket,
    pub object: DataObject,
    pub until: Option<u64>,
}

/// How many slices there are.
pub fn slices(files: &[File]) -> u32 {
    let bytes: u64 = files.iter().map(|file| file.object.stored.bytes).sum();
    u32::try_from(1 + bytes / SLICE_BYTES).unwrap_or(u32::MAX)
}

fn gathered() -> MutexGuard<'static, BTreeMap<String, Gathered>> {
    GATHERED.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Later {
    /// Whether files and slices can be read apart: of equal rows it isn't known which went.
    pub fn can_be_cut(&self) -> bool {
        !Rows::new(&self.table.schema, self.table.form).keyless
    }

    /// What they come to.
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

/// What becomes of the rows of a file, by their places in it. All of them may go.
#[derive(Default)]
struct Fates {
    goes: Vec<bool>,
    changes: BTreeMap<usize, Vec<Known>>,
}

/// One reading of such rows.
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

    /// Nothing of the full backup is left.
    pub fn is_emptied(&self) -> bool {
        self.upshot.emptied
    }

    /// Hands on what is left of a file. Returns how many rows it had.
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

    /// What becomes of a file's rows.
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

    /// Hands on the rows of a slice that are there besides.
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

    /// After everything was read.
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

/// Adds a row whose cells, as they are kept, are known; of others those that it had, as they are wanted.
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
