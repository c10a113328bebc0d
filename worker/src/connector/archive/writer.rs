//! Writes one partition to a backup. File names include the epoch, and the files are ignored until
//! the job records show that epoch as committed. Encoding and uploading run concurrently with
//! reading the source.

use std::sync::Arc;

use async_trait::async_trait;
use common::archive::DataObject;
use common::code::Code;
use common::digest::{Digest, RowHasher};
use common::epoch::{Epoch, TxnId};
use common::fault::Fault;
use common::plan::{Loaded, TablePlan};
use common::schema::{CanonicalType, CellForm, Column, Engine, SchemaObject};
use common::value::{DigestColumn, RowBatch};
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

use super::books::{Books, Record, data};
use super::encode;
use super::kept;
use super::layout::{CHANGE_COLUMNS, Layout};
use super::noted;
use crate::connector::{Error, Recovered, Result, TargetWriter, ahead};
use crate::faults;

/// The state of a partition writer in the two-phase commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The writer has not started.
    Idle,
    Loading,
    Prepared,
    Committed,
    /// An operation failed. Only `rollback` is allowed.
    Poisoned,
}

/// The [`TargetWriter`] that writes one partition as Parquet files.
pub struct Writer {
    books: Books,
    txn: TxnId,
    plan: TablePlan,
    engine: Engine,
    /// The table's folder.
    table: String,
    stage: Stage,
    /// Whether all earlier epochs have been ended, which is required before this epoch can be
    /// aborted.
    begun: bool,
    batches: Option<ahead::Sender>,
    encoding: Option<AbortOnDropHandle<Result<Vec<DataObject>>>>,
    snapshot: Option<String>,
}

/// The file layout and digest columns needed to encode a table's rows.
pub struct Work {
    pub layout: Arc<Layout>,
    /// Digest settings per column, the same as for the partition digest.
    pub digest: Vec<DigestColumn>,
}

impl Work {
    /// Builds the encoding for the data files of `table`, using the schema of the backup in
    /// progress.
    pub async fn of(books: &Books, table: &TablePlan, engine: Engine) -> Result<Work> {
        let schema = noted::schema(&books.0).await?;
        let objects = schema.as_ref().map_or(&[][..], |schema| &schema.objects);
        Work::new(table, engine, objects)
    }

    /// Builds the encoding for the data files of `table`. `objects` holds the schema objects of its
    /// database.
    fn new(table: &TablePlan, engine: Engine, objects: &[SchemaObject]) -> Result<Work> {
        let rows = table.rows().copied_columns();
        let digested = |column: &Column| DigestColumn::new(&column.canonical, table.form);
        Ok(Work {
            digest: rows.map(digested).collect(),
            layout: Arc::new(Layout::new(&table.target, table.form, engine, objects)?),
        })
    }
}

impl Work {
    /// Builds the encoding for the change files of `table`.
    pub async fn of_changes(books: &Books, table: &TablePlan, engine: Engine) -> Result<Work> {
        let schema = noted::schema(&books.0).await?;
        let objects = schema.as_ref().map_or(&[][..], |schema| &schema.objects);
        let layout = Layout::of_changes(&table.target, table.form, engine, objects)?;
        let rows = table.rows().copied_columns();
        let digested = |column: &Column| DigestColumn::new(&column.canonical, table.form);
        let mut digest = plain(CHANGE_COLUMNS);
        digest.extend(rows.map(digested));
        Ok(Work {
            layout: Arc::new(layout),
            digest,
        })
    }

    /// Builds the encoding for the transaction list of an incremental backup.
    pub fn of_transactions() -> Result<Work> {
        let layout = Layout::of_transactions()?;
        Ok(Work {
            digest: plain(layout.columns.len()),
            layout: Arc::new(layout),
        })
    }
}

/// Returns digest settings for `count` metadata columns, which are hashed as text.
fn plain(count: usize) -> Vec<DigestColumn> {
    let text = CanonicalType::Text { max_chars: None };
    vec![DigestColumn::new(&text, CellForm::Canonical); count]
}

impl Writer {
    /// Creates a writer for one partition without accessing the store.
    pub fn new(books: Books, txn: TxnId, plan: TablePlan, engine: Engine) -> Writer {
        Writer {
            books,
            txn,
            table: kept::folder(&plan.target.full_name()),
            plan,
            engine,
            stage: Stage::Idle,
            begun: false,
            batches: None,
            encoding: None,
            snapshot: None,
        }
    }

    fn expect_stage(&self, stage: Stage, call: &str) -> Result<()> {
        if self.stage == stage {
            return Ok(());
        }
        let what = format!("{}: {call} is not allowed in writer state {:?}", self.txn, self.stage);
        Err(Error::permanent(Code::Internal, what))
    }

    fn start(&mut self, work: Work) {
        let (sender, mut batches) = ahead::channel();
        let (partition, epoch) = (self.txn.partition, self.txn.epoch);
        let mut storing = Storing::new(&self.books, data(&self.table, partition, epoch));
        storing.knows_sum = true;
        let encoding = tokio::task::spawn_blocking(move || {
            encode_all(&work, &storing, || batches.blocking_recv())
        });
        self.batches = Some(sender);
        self.encoding = Some(AbortOnDropHandle::new(encoding));
    }

    /// Closes the encoder's input, waits for it to finish and returns the files that it wrote.
    async fn encoded(&mut self) -> Result<Vec<DataObject>> {
        self.batches = None;
        match self.encoding.take() {
            Some(encoding) => encoding.await.map_err(|error| {
                let what = format!("the Parquet encoding task failed: {error}");
                Error::transient(Code::Internal, what)
            })?,
            None => Err(Error::permanent(Code::Internal, "the Parquet encoder is not running")),
        }
    }

    async fn try_prepare(&mut self, loaded: Loaded) -> Result<()> {
        let mut objects = self.encoded().await?;
        let rows: u64 = objects.iter().map(|object| object.rows).sum();
        if rows != loaded.digest.rows {
            let what = format!(
                "{}: {} rows were read from the source, but {rows} were written to the backup",
                self.txn, loaded.digest.rows
            );
            return Err(Error::permanent(Code::ValueChanged, what));
        }
        // The first file's digest is the partition digest minus the digests of the other files.
        if let Some((first, others)) = objects.split_first_mut() {
            let others = others
                .iter()
                .fold(Digest::default(), |sum, one| sum + one.digest);
            first.digest = loaded.digest - others;
        }
        let record = Record {
            table: self.table.clone(),
            loaded,
            objects,
            snapshot: self.snapshot.clone(),
        };
        faults::point(Fault::TargetBeforeBooks).await?;
        let (partition, epoch) = (self.txn.partition, self.txn.epoch);
        self.books.prepare(partition, epoch, &record).await?;
        faults::point(Fault::TargetAfterBooks).await
    }
}

#[async_trait]
impl TargetWriter for Writer {
    async fn begin(&mut self, decided: Option<Epoch>) -> Result<Recovered> {
        self.expect_stage(Stage::Idle, "begin")?;
        let opened = self.books.at_work().await?;
        faults::point(Fault::TargetBeforeFence).await?;
        let (partition, epoch) = (self.txn.partition, self.txn.epoch);
        let closing = self.books.close_before(partition, epoch, decided);
        if let Some(committed) = closing.await? {
            return Ok(Recovered::Committed(committed));
        }
        faults::point(Fault::TargetAfterFence).await?;
        self.begun = true;
        let schema = noted::schema_of(&self.books.0, opened).await?;
        let work = Work::new(&self.plan, self.engine, &schema.objects)?;
        self.start(work);
        self.stage = Stage::Loading;
        Ok(Recovered::Absent)
    }

    async fn load(&mut self, batch: RowBatch) -> Result<()> {
        self.expect_stage(Stage::Loading, "load")?;
        let sent = match &self.batches {
            Some(batches) => batches.send(batch).await,
            None => false,
        };
        if sent {
            return Ok(());
        }
        // The encoder stops early only on an error.
        self.stage = Stage::Poisoned;
        let ended = self.encoded().await.map(drop);
        ended.and(Err(Error::transient(
            Code::Internal,
            "the Parquet encoder stopped before all rows were written",
        )))
    }

    fn note_snapshot(&mut self, snapshot: String) {
        self.snapshot = Some(snapshot);
    }

    async fn prepare(&mut self, loaded: Loaded) -> Result<()> {
        self.expect_stage(Stage::Loading, "prepare")?;
        self.stage = Stage::Poisoned;
        self.try_prepare(loaded).await?;
        self.stage = Stage::Prepared;
        Ok(())
    }

    async fn commit(&mut self) -> Result<()> {
        match self.stage {
            Stage::Committed => return Ok(()),
            Stage::Idle | Stage::Prepared => {}
            Stage::Loading | Stage::Poisoned => self.expect_stage(Stage::Prepared, "commit")?,
        }
        let (partition, epoch) = (self.txn.partition, self.txn.epoch);
        self.books.commit(partition, epoch).await?;
        faults::point(Fault::TargetInDoubt).await?;
        self.stage = Stage::Committed;
        Ok(())
    }

    async fn rollback(&mut self) -> Result<()> {
        self.batches = None;
        // Wait for uploads in flight, so that their files are deleted with the others.
        if let Some(encoding) = self.encoding.take() {
            let _ = encoding.await;
        }
        if self.stage == Stage::Committed || !self.begun {
            return Ok(());
        }
        self.stage = Stage::Poisoned;
        let (partition, epoch) = (self.txn.partition, self.txn.epoch);
        if self.books.give_up(partition, epoch).await? {
            self.books.sweep(&self.table, partition, epoch).await?;
        }
        Ok(())
    }
}

/// Stores encoded files under a common path prefix.
pub struct Storing {
    books: Books,
    /// Path prefix, to which the file number is appended.
    path: String,
    /// Whether the caller derives the first file's digest from the total. This avoids hashing rows
    /// twice, because most partitions have only one file.
    knows_sum: bool,
    runtime: Handle,
}

impl Storing {
    pub fn new(books: &Books, path: String) -> Storing {
        Storing {
            books: books.clone(),
            path,
            knows_sum: false,
            runtime: Handle::current(),
        }
    }

    fn store(&self, no: u32, file: encode::File, digest: Digest) -> Result<DataObject> {
        let path = format!("{}-{no}.parquet", self.path);
        let (rows, exact) = (file.rows, file.exact);
        let stored = self
            .runtime
            .block_on(self.books.0.write(&path, file.data))?;
        Ok(DataObject {
            stored,
            rows,
            digest,
            exact,
        })
    }
}

/// Encodes and stores batches until `more` returns `None`. Returns the files written.
pub fn encode_all(
    work: &Work,
    storing: &Storing,
    mut more: impl FnMut() -> Option<RowBatch>,
) -> Result<Vec<DataObject>> {
    let mut objects = Vec::new();
    let mut hasher = RowHasher::default();
    let mut next = more();
    while let Some(first) = next.take() {
        let mut digest = Digest::default();
        let is_digested = !objects.is_empty() || !storing.knows_sum;
        let mut look = |batch: &RowBatch| {
            if is_digested {
                batch.digest_into(&work.digest, &mut hasher, &mut digest);
            }
        };
        look(&first);
        let file = encode::file(&work.layout, first, &mut || {
            let batch = more()?;
            look(&batch);
            Some(batch)
        })?;
        objects.push(storing.store(objects.len() as u32, file, digest)?);
        next = more();
    }
    Ok(objects)
}
