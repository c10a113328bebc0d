//! Writes one partition to a backup. File names include the epoch, and the files are ignored until
//! the job records show that epoch as committed. Encoding and uploading run concurrently with
//! reading the source.

use std::sync::Arc;

use async_trait::async_trait;
use common::archive::DataObject;
use common::base::error_code::Code;
use common::base::fault_injection::Fault;
use common::plan::{LoadSummary, TablePlan};
use common::protocol::lease::{Epoch, TxnId};
use common::row::batch::{DigestColumn, RowBatch};
use common::row::digest::{Digest, RowHasher};
use common::schema::{CanonicalType, CellForm, Column, Engine, SchemaObject};
use connector_base::shared::fault_injection;
use connector_base::shared::read::batch_channel;
use connector_base::{Error, RecoveryOutcome, Result, TargetWriter};
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

use super::schema_cache;
use super::two_phase_commit_records::{BackupJobRecords, PartitionFilesRecord, data_path_prefix};
use crate::parquet_file::encode;
use crate::parquet_file::schema_and_writer_settings::{CHANGE_COLUMNS, ParquetLayout};
use crate::store::schema_file;

/// The state of a partition writer in the two-phase commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ArchiveWriterState {
    /// The writer has not started.
    Idle,
    Loading,
    Prepared,
    Committed,
    /// An operation failed. Only `rollback` is allowed.
    Poisoned,
}

/// The [`TargetWriter`] that writes one partition as Parquet files.
pub(crate) struct ArchivePartitionWriter {
    records: BackupJobRecords,
    txn: TxnId,
    plan: TablePlan,
    engine: Engine,
    /// The table's folder.
    table_folder: String,
    stage: ArchiveWriterState,
    /// Whether all earlier epochs have been ended, which is required before this epoch can be
    /// aborted.
    begun: bool,
    batches: Option<batch_channel::BatchSender>,
    encoding: Option<AbortOnDropHandle<Result<Vec<DataObject>>>>,
    snapshot: Option<String>,
}

/// The file layout and digest columns needed to encode a table's rows.
pub(crate) struct ParquetEncoding {
    pub layout: Arc<ParquetLayout>,
    /// Digest settings per column, the same as for the partition digest.
    pub digest: Vec<DigestColumn>,
}

impl ParquetEncoding {
    /// Builds the encoding for the data files of `table`, using the schema of the backup in
    /// progress.
    pub(crate) async fn for_table(
        records: &BackupJobRecords,
        table: &TablePlan,
        engine: Engine,
    ) -> Result<ParquetEncoding> {
        let schema = schema_cache::in_progress_schema(&records.0).await?;
        let objects = schema.as_ref().map_or(&[][..], |schema| &schema.objects);
        ParquetEncoding::new(table, engine, objects)
    }

    /// Builds the encoding for the data files of `table`. `objects` holds the schema objects of its
    /// database.
    fn new(table: &TablePlan, engine: Engine, objects: &[SchemaObject]) -> Result<ParquetEncoding> {
        let rows = table.rows().copied_columns();
        let digested = |column: &Column| DigestColumn::new(&column.canonical, table.form);
        Ok(ParquetEncoding {
            digest: rows.map(digested).collect(),
            layout: Arc::new(ParquetLayout::new(
                &table.target,
                table.form,
                engine,
                objects,
            )?),
        })
    }
}

impl ParquetEncoding {
    /// Builds the encoding for the change files of `table`.
    pub(crate) async fn for_changes(
        records: &BackupJobRecords,
        table: &TablePlan,
        engine: Engine,
    ) -> Result<ParquetEncoding> {
        let schema = schema_cache::in_progress_schema(&records.0).await?;
        let objects = schema.as_ref().map_or(&[][..], |schema| &schema.objects);
        let layout = ParquetLayout::for_changes(&table.target, table.form, engine, objects)?;
        let rows = table.rows().copied_columns();
        let digested = |column: &Column| DigestColumn::new(&column.canonical, table.form);
        let mut digest = text_digest_columns(CHANGE_COLUMNS);
        digest.extend(rows.map(digested));
        Ok(ParquetEncoding {
            layout: Arc::new(layout),
            digest,
        })
    }

    /// Builds the encoding for the transaction list of an incremental backup.
    pub(crate) fn for_transactions() -> Result<ParquetEncoding> {
        let layout = ParquetLayout::for_transactions()?;
        Ok(ParquetEncoding {
            digest: text_digest_columns(layout.columns.len()),
            layout: Arc::new(layout),
        })
    }
}

/// Returns digest settings for `count` metadata columns, which are hashed as text.
fn text_digest_columns(count: usize) -> Vec<DigestColumn> {
    let text = CanonicalType::Text { max_chars: None };
    vec![DigestColumn::new(&text, CellForm::Canonical); count]
}

impl ArchivePartitionWriter {
    /// Creates a writer for one partition without accessing the store.
    pub(crate) fn new(
        records: BackupJobRecords,
        txn: TxnId,
        plan: TablePlan,
        engine: Engine,
    ) -> ArchivePartitionWriter {
        ArchivePartitionWriter {
            records,
            txn,
            table_folder: schema_file::table_folder_name(&plan.target.full_name()),
            plan,
            engine,
            stage: ArchiveWriterState::Idle,
            begun: false,
            batches: None,
            encoding: None,
            snapshot: None,
        }
    }

    fn expect_stage(&self, stage: ArchiveWriterState, call: &str) -> Result<()> {
        if self.stage == stage {
            return Ok(());
        }
        let what = format!(
            "{}: {call} is not allowed in writer state {:?}",
            self.txn, self.stage
        );
        Err(Error::permanent(Code::Internal, what))
    }

    fn start_encoder(&mut self, work: ParquetEncoding) {
        let (sender, mut batches) = batch_channel::channel();
        let (partition, epoch) = (self.txn.partition, self.txn.epoch);
        let mut storing = FileUploader::new(
            &self.records,
            data_path_prefix(&self.table_folder, partition, epoch),
        );
        storing.skip_first_digest = true;
        let encoding = tokio::task::spawn_blocking(move || {
            encode_and_store(&work, &storing, || batches.blocking_recv())
        });
        self.batches = Some(sender);
        self.encoding = Some(AbortOnDropHandle::new(encoding));
    }

    /// Closes the encoder's input, waits for it to finish and returns the files that it wrote.
    async fn finish_encoding(&mut self) -> Result<Vec<DataObject>> {
        self.batches = None;
        match self.encoding.take() {
            Some(encoding) => encoding.await.map_err(|error| {
                let what = format!("the Parquet encoding task failed: {error}");
                Error::transient(Code::Internal, what)
            })?,
            None => Err(Error::permanent(
                Code::Internal,
                "the Parquet encoder is not running",
            )),
        }
    }

    async fn try_prepare(&mut self, loaded: LoadSummary) -> Result<()> {
        let mut objects = self.finish_encoding().await?;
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
                .fold(Digest::default(), |sum, file| sum + file.digest);
            first.digest = loaded.digest - others;
        }
        let record = PartitionFilesRecord {
            table: self.table_folder.clone(),
            loaded,
            objects,
            snapshot: self.snapshot.clone(),
        };
        fault_injection::point(Fault::TargetBeforeBooks).await?;
        let (partition, epoch) = (self.txn.partition, self.txn.epoch);
        self.records.prepare(partition, epoch, &record).await?;
        fault_injection::point(Fault::TargetAfterBooks).await
    }
}

#[async_trait]
impl TargetWriter for ArchivePartitionWriter {
    async fn begin(&mut self, decided: Option<Epoch>) -> Result<RecoveryOutcome> {
        self.expect_stage(ArchiveWriterState::Idle, "begin")?;
        let opened = self.records.require_in_progress().await?;
        fault_injection::point(Fault::TargetBeforeFence).await?;
        let (partition, epoch) = (self.txn.partition, self.txn.epoch);
        let closing = self.records.end_epochs_before(partition, epoch, decided);
        if let Some(committed) = closing.await? {
            return Ok(RecoveryOutcome::Committed(committed));
        }
        fault_injection::point(Fault::TargetAfterFence).await?;
        self.begun = true;
        let schema = schema_cache::load_schema(&self.records.0, opened).await?;
        let work = ParquetEncoding::new(&self.plan, self.engine, &schema.objects)?;
        self.start_encoder(work);
        self.stage = ArchiveWriterState::Loading;
        Ok(RecoveryOutcome::Absent)
    }

    async fn load(&mut self, batch: RowBatch) -> Result<()> {
        self.expect_stage(ArchiveWriterState::Loading, "load")?;
        let sent = match &self.batches {
            Some(batches) => batches.send(batch).await,
            None => false,
        };
        if sent {
            return Ok(());
        }
        // The encoder stops early only on an error.
        self.stage = ArchiveWriterState::Poisoned;
        let ended = self.finish_encoding().await.map(drop);
        ended.and(Err(Error::transient(
            Code::Internal,
            "the Parquet encoder stopped before all rows were written",
        )))
    }

    fn note_snapshot(&mut self, snapshot: String) {
        self.snapshot = Some(snapshot);
    }

    async fn prepare(&mut self, loaded: LoadSummary) -> Result<()> {
        self.expect_stage(ArchiveWriterState::Loading, "prepare")?;
        self.stage = ArchiveWriterState::Poisoned;
        self.try_prepare(loaded).await?;
        self.stage = ArchiveWriterState::Prepared;
        Ok(())
    }

    async fn commit(&mut self) -> Result<()> {
        match self.stage {
            ArchiveWriterState::Committed => return Ok(()),
            ArchiveWriterState::Idle | ArchiveWriterState::Prepared => {}
            ArchiveWriterState::Loading | ArchiveWriterState::Poisoned => {
                self.expect_stage(ArchiveWriterState::Prepared, "commit")?
            }
        }
        let (partition, epoch) = (self.txn.partition, self.txn.epoch);
        self.records.commit(partition, epoch).await?;
        fault_injection::point(Fault::TargetInDoubt).await?;
        self.stage = ArchiveWriterState::Committed;
        Ok(())
    }

    async fn rollback(&mut self) -> Result<()> {
        self.batches = None;
        // Wait for uploads in flight, so that their files are deleted with the others.
        if let Some(encoding) = self.encoding.take() {
            let _ = encoding.await;
        }
        if self.stage == ArchiveWriterState::Committed || !self.begun {
            return Ok(());
        }
        self.stage = ArchiveWriterState::Poisoned;
        let (partition, epoch) = (self.txn.partition, self.txn.epoch);
        if self.records.abort(partition, epoch).await? {
            self.records
                .delete_aborted_files(&self.table_folder, partition, epoch)
                .await?;
        }
        Ok(())
    }
}

/// Stores encoded files under a common path prefix.
pub(crate) struct FileUploader {
    records: BackupJobRecords,
    /// Path prefix, to which the file number is appended.
    path_prefix: String,
    /// Whether the caller derives the first file's digest from the total. This avoids hashing rows
    /// twice, because most partitions have only one file.
    skip_first_digest: bool,
    runtime: Handle,
}

impl FileUploader {
    pub(crate) fn new(records: &BackupJobRecords, path: String) -> FileUploader {
        FileUploader {
            records: records.clone(),
            path_prefix: path,
            skip_first_digest: false,
            runtime: Handle::current(),
        }
    }

    fn store(&self, no: u32, file: encode::EncodedFile, digest: Digest) -> Result<DataObject> {
        let path = format!("{}-{no}.parquet", self.path_prefix);
        let (rows, exact) = (file.rows, file.exact_cells);
        let stored = self
            .runtime
            .block_on(self.records.0.write(&path, file.data))?;
        Ok(DataObject {
            stored,
            rows,
            digest,
            exact,
        })
    }
}

/// Encodes and stores batches until `more` returns `None`. Returns the files written.
pub(crate) fn encode_and_store(
    encoding: &ParquetEncoding,
    uploader: &FileUploader,
    mut more: impl FnMut() -> Option<RowBatch>,
) -> Result<Vec<DataObject>> {
    let mut objects = Vec::new();
    let mut hasher = RowHasher::default();
    let mut next = more();
    while let Some(first) = next.take() {
        let mut digest = Digest::default();
        let is_digested = !objects.is_empty() || !uploader.skip_first_digest;
        let mut add_digest = |batch: &RowBatch| {
            if is_digested {
                batch.digest_into(&encoding.digest, &mut hasher, &mut digest);
            }
        };
        add_digest(&first);
        let file = encode::encode_file(&encoding.layout, first, &mut || {
            let batch = more()?;
            add_digest(&batch);
            Some(batch)
        })?;
        objects.push(uploader.store(objects.len() as u32, file, digest)?);
        next = more();
    }
    Ok(objects)
}
