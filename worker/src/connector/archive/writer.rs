//! One partition on its way into an archive: files under names of its epoch, which count for nothing until
//! the books say that the epoch is committed. Encoding and storing happen beside the reading of what
//! comes next.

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

/// How far the partition is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// This writer has begun nothing.
    Idle,
    Loading,
    Prepared,
    Committed,
    /// An error came; only `rollback` may follow.
    Poisoned,
}

/// See [`TargetWriter`].
pub struct Writer {
    books: Books,
    txn: TxnId,
    plan: TablePlan,
    engine: Engine,
    /// The table's folder.
    table: String,
    stage: Stage,
    /// It has ended the epochs before its own, so that it may end that.
    begun: bool,
    batches: Option<ahead::Sender>,
    encoding: Option<AbortOnDropHandle<Result<Vec<DataObject>>>>,
    snapshot: Option<String>,
}

/// What the encoder works with.
pub struct Work {
    pub layout: Arc<Layout>,
    /// How rows are digested, as for the whole partition.
    pub digest: Vec<DigestColumn>,
}

impl Work {
    /// Of a table of `engine` that a job is copying.
    pub async fn of(books: &Books, table: &TablePlan, engine: Engine) -> Result<Work> {
        let schema = noted::schema(&books.0).await?;
        let objects = schema.as_ref().map_or(&[][..], |schema| &schema.objects);
        Work::new(table, engine, objects)
    }

    /// `objects` are those of the database.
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
    /// Of the changes of a table.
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

    /// Of the list of transactions.
    pub fn of_transactions() -> Result<Work> {
        let layout = Layout::of_transactions()?;
        Ok(Work {
            digest: plain(layout.columns.len()),
            layout: Arc::new(layout),
        })
    }
}

/// Columns of our own, whose cells are texts.
fn plain(count: usize) -> Vec<DigestColumn> {
    let text = CanonicalType::Text { max_chars: None };
    vec![DigestColumn::new(&text, CellForm::Canonical); count]
}

impl Writer {
    /// Of a partition of a table of `engine`; touches nothing.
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

    /// What the encoder came to.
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
        // The first one is what the others leave of the partition.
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
        // It ends before its rows do only with an error.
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
        // What is being stored is stored, and removed with the rest.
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

/// Where files go.
pub struct Storing {
    books: Books,
    /// How their paths begin.
    path: String,
    /// The caller knows the digest of all rows, so that the first file's isn't needed: most partitions have no
    /// other.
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

/// Encodes and stores the batches that `more` gives, until it says None.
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
