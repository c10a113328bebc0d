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
use common::code::Code;
use common::fault::Fault;
use common::id::TableNo;
use common::schema::Engine;
use common::value::RowBatch;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::apply;
use super::books::Books;
use super::decode::{self, Wanted};
use super::fold::{Fate, Fold, Share, rows};
use super::kept;
use super::layout::Layout;
use super::writer::{Storing, Work, encode_all};
use crate::connector::{DefineWork, Error, Result};
use crate::faults;

/// Memory limit for the changes of one table. Larger change sets are merged in several passes.
const HELD_BYTES_MAX: usize = 48 << 20;
const SHARES_MAX: u32 = 1 << 16;

/// Merges the staged changes of one table into its data files.
struct Merging {
    books: Books,
    table: TableNo,
    /// Qualified table name for messages.
    title: String,
    /// The table's folder.
    folder: String,
    work: Arc<Work>,
    /// Indexes of the key columns, or empty for a keyless table.
    key: Vec<usize>,
    /// Name prefix of new files, built from the task and epoch, such as `m12-e1`.
    owner: String,
}

/// Records the table's current auto-increment value and merges its staged changes, unless there are
/// none or they are already merged.
pub async fn run(books: Books, engine: Engine, no: TableNo, work: &DefineWork) -> Result<()> {
    let missing = || Error::permanent(Code::Internal, format!("table {no} is not in the plan"));
    let table = work.tables.get(no.0 as usize).ok_or_else(missing)?;
    let folder = kept::folder(&table.target.full_name());
    faults::point(Fault::IndexMidway).await?;
    if let Some(next) = table.target.auto_increment {
        books.note_next(&folder, next).await?;
    }
    let is_touched = { apply::mark(&books).await? }.is_some_and(|mark| mark.touched.contains(&no));
    if !is_touched || books.merged(&folder).await?.is_some() {
        return Ok(());
    }
    let rows = table.rows().copied_columns();
    let names: Vec<&str> = rows.map(|column| column.name.as_str()).collect();
    let place = |name: &String| names.iter().position(|known| known == name);
    let merging = Merging {
        work: Arc::new(Work::of(&books, table, engine).await?),
        key: table.change_key().iter().filter_map(place).collect(),
        owner: format!("m{}-e{}", work.task.0, work.epoch.0),
        table: no,
        title: table.source.full_name(),
        books,
        folder,
    };
    merging.run().await
}

impl Merging {
    async fn run(&self) -> Result<()> {
        let first = self.first().await?;
        let of = first.share().of;
        let records = self.books.committed_of(&self.folder).await?;
        let records = records.into_iter().flat_map(|(_, record)| record.objects);
        let mut objects: Vec<DataObject> = records.collect();
        if first.is_empty() && of == 1 {
            // Record the unchanged file list too, because a missing record is treated as damage.
            return self.books.note_merged(&self.folder, &objects).await;
        }
        objects = self.pass(objects, first, 0).await?;
        for no in 1..of {
            let fold = self.fold(Share { no, of }).await?;
            objects = self.pass(objects, fold, no).await?;
        }
        self.books.note_merged(&self.folder, &objects).await
    }

    /// Compacts the first key shard, doubling the shard count until a shard fits in memory.
    async fn first(&self) -> Result<Fold> {
        let mut fold = Fold::new(self.work.digest.clone(), self.key.clone(), Share::ALL);
        apply::each(&self.books, self.table, |net| {
            fold.take(&net);
            let can_be_less = fold.can_be_shared() && fold.share().of < SHARES_MAX;
            if can_be_less && fold.bytes() > HELD_BYTES_MAX {
                fold.halve();
            }
        })
        .await?;
        if fold.share() == Share::ALL || fold.can_be_shared() {
            Ok(fold)
        } else {
            self.fold(Share::ALL).await
        }
    }

    async fn fold(&self, share: Share) -> Result<Fold> {
        let mut fold = Fold::new(self.work.digest.clone(), self.key.clone(), share);
        apply::each(&self.books, self.table, |net| fold.take(&net)).await?;
        Ok(fold)
    }

    /// Applies the changes of one key shard and returns the table's new file list.
    async fn pass(
        &self,
        objects: Vec<DataObject>,
        mut fold: Fold,
        no: u32,
    ) -> Result<Vec<DataObject>> {
        let (sender, mut batches) = mpsc::channel(1);
        let storing = Storing::new(
            &self.books,
            format!("data/{}/{}-{no}", self.folder, self.owner),
        );
        let work = Arc::clone(&self.work);
        let encoding =
            spawn_blocking(move || encode_all(&work, &storing, || batches.blocking_recv()));
        let mut stay = Vec::new();
        for object in objects {
            let data = self.books.0.read(&object.stored).await?;
            let (work, path) = (Arc::clone(&self.work), object.stored.path.clone());
            let (key, sender) = (self.key.clone(), sender.clone());
            let merging = spawn_blocking(move || {
                let merged = merge(&work.layout, &key, &path, data, &mut fold, &sender);
                merged.map(|merged| (fold, merged))
            });
            let merged = merging.await.map_err(cut_short)??;
            fold = merged.0;
            match merged.1 {
                Merged::AsItWas => stay.push(object),
                Merged::Anew => {}
                // The encoder stops early only on an error, which is returned below.
                Merged::Unheard => break,
            }
        }
        let columns = self.work.layout.columns.len();
        let coming = spawn_blocking(move || {
            let missing = fold.missing();
            let mut rows = Rows::new(columns, &sender);
            let all = fold
                .come()
                .all(|row| rows.push(row.iter().map(|cell| cell.as_deref())));
            if all {
                rows.end();
            }
            missing
        });
        let missing = coming.await.map_err(cut_short)?;
        stay.extend(encoding.await.map_err(cut_short)??);
        match missing {
            0 => Ok(stay),
            _ => Err(self.mismatch(missing)),
        }
    }

    /// Builds the error for changes that refer to rows missing from the copy.
    fn mismatch(&self, missing: u64) -> Error {
        let what = format!(
            "table {}: {missing} rows that were deleted or updated on the source are missing \
             from the backup's initial copy",
            self.title
        );
        let mut error = Error::permanent(Code::ReplayMismatch, what);
        error.failure = error.failure.fix("cancel this job and create a new backup");
        error
    }
}

fn cut_short(error: tokio::task::JoinError) -> Error {
    Error::transient(Code::Internal, format!("the task that merges changes into the backup failed: {error}"))
}

/// The result of merging changes into one data file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Merged {
    AsItWas,
    /// The surviving rows were sent to the encoder for a new file.
    Anew,
    /// The encoder stopped accepting rows.
    Unheard,
}

fn merge(
    layout: &Layout,
    key: &[usize],
    path: &str,
    data: Bytes,
    fold: &mut Fold,
    sender: &mpsc::Sender<RowBatch>,
) -> Result<Merged> {
    let all: Vec<usize> = (0..layout.columns.len()).collect();
    let wanted = |columns: &[usize]| Wanted {
        form: layout.form,
        columns: columns.to_vec(),
    };
    let keys = wanted(if key.is_empty() { &all } else { key });
    let mut touched = false;
    decode::rows(layout, &keys, path, data.clone(), &mut |batch| {
        touched = rows(&batch).any(|row| fold.touches_key(&row));
        !touched
    })?;
    if !touched {
        return Ok(Merged::AsItWas);
    }
    let mut kept = Rows::new(all.len(), sender);
    let mut is_heard = true;
    decode::rows(layout, &wanted(&all), path, data, &mut |batch| {
        is_heard = rows(&batch).all(|row| match fold.fate(&row) {
            Fate::Goes => true,
            Fate::Stays => kept.push(row.into_iter()),
            Fate::Changes(cells) => {
                let mut row = row;
                for (column, cell) in &cells {
                    row[*column as usize] = cell.as_deref();
                }
                kept.push(row.into_iter())
            }
        });
        is_heard
    })?;
    Ok(if is_heard && kept.end() {
        Merged::Anew
    } else {
        Merged::Unheard
    })
}

/// Batches rows and sends them to the encoder. Its methods return `false` once the encoder has
/// stopped.
struct Rows<'a> {
    batch: RowBatch,
    sender: &'a mpsc::Sender<RowBatch>,
}

impl Rows<'_> {
    fn new(columns: usize, sender: &mpsc::Sender<RowBatch>) -> Rows<'_> {
        Rows {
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
        !self.batch.is_full() || self.end()
    }

    fn end(&mut self) -> bool {
        let empty = RowBatch::new(self.batch.columns());
        let batch = std::mem::replace(&mut self.batch, empty);
        batch.is_empty() || self.sender.blocking_send(batch).is_ok()
    }
}
