//! Writes the contents of an incremental backup: per-table Parquet files with the changes of each
//! source transaction, and a list of the transactions. [`ParquetLayout`] defines both formats.
//!
//! A file becomes part of the backup only when a commit record lists it. A transaction that exceeds
//! the buffer continues in the next file.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use common::archive::{ArchiveTimestamp, DataObject};
use common::base::error_code::Code;
use common::base::id::{Millis, TableNo};
use common::cdc::Position;
use common::cdc::net_changes::NetChanges;
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::schema::Engine;
use connector_base::{ApplierRequest, Error, Result};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use crate::backup::change_compaction::iter_rows;
use crate::backup::partition_writer::{FileUploader, ParquetEncoding, encode_and_store};
use crate::backup::two_phase_commit_records::BackupJobRecords;
use crate::store::schema_file;

/// Folder within a backup that holds the change files.
pub(crate) const CHANGES_PREFIX: &str = "changes";
/// Subfolder for the transaction list. It cannot collide with a table's folder, whose name ends
/// with a hash.
const TRANSACTIONS_FOLDER: &str = "transactions";
/// Size at which buffered changes are written to files.
const FLUSH_BYTES: usize = 16 << 20;

/// The change files and transaction list files written for an incremental backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChangeFileSet {
    pub tables: BTreeMap<TableNo, Vec<DataObject>>,
    pub transactions: Vec<DataObject>,
    /// Number of transactions so far, which is also the number of the next one.
    pub next: u64,
}

impl ChangeFileSet {
    /// Appends the files of a later commit.
    pub(crate) fn extend(&mut self, later: ChangeFileSet) {
        for (no, objects) in later.tables {
            self.tables.entry(no).or_default().extend(objects);
        }
        self.transactions.extend(later.transactions);
        self.next = later.next;
    }
}

/// Buffers source transactions and writes them to the change files of an incremental backup.
pub(crate) struct ChangeFileWriter {
    records: BackupJobRecords,
    engine: Engine,
    plans: Vec<TablePlan>,
    /// File name prefix: the fencing epoch of this writer.
    file_prefix: String,
    files_written: usize,
    tables: BTreeMap<TableNo, ChangeFileTable>,
    transactions: UnflushedRows,
    buffered_bytes: usize,
    /// Number of the current transaction.
    transaction_no: u64,
    has_changes: bool,
    /// Files written since the last commit.
    uncommitted_files: ChangeFileSet,
    committed_count: u64,
}

struct ChangeFileTable {
    folder: String,
    encoding: Arc<ParquetEncoding>,
    /// Column names in row order.
    columns: Vec<String>,
    key: Vec<usize>,
    buffer: UnflushedRows,
}

/// Rows that have not been written to a file yet.
struct UnflushedRows {
    columns: usize,
    batches: Vec<RowBatch>,
}

impl UnflushedRows {
    fn new(columns: usize) -> UnflushedRows {
        UnflushedRows {
            columns,
            batches: Vec::new(),
        }
    }

    /// Appends a row and returns its approximate size in bytes.
    fn push<'c>(&mut self, cells: impl Iterator<Item = Option<&'c [u8]>>) -> usize {
        if self.batches.last().is_none_or(RowBatch::is_full) {
            self.batches.push(RowBatch::new(self.columns));
        }
        let Some(batch) = self.batches.last_mut() else {
            return 0;
        };
        let before = batch.bytes();
        for cell in cells {
            match cell {
                Some(cell) => batch.push(cell),
                None => batch.push_null(),
            }
        }
        batch.bytes() - before + 4 * self.columns
    }
}

impl ChangeFileTable {
    /// Buffers the changes of transaction `no` in apply order and returns their size in bytes.
    fn push_changes(&mut self, no: &str, net: &NetChanges) -> usize {
        let mut bytes = 0;
        if net.truncate {
            bytes += self.push_row((no, "t", None), &vec![None; self.columns.len()]);
        }
        // An insert replaces any row with the same key, so a delete of that key is redundant.
        let inserted = iter_rows(&net.inserts).filter(|_| !self.key.is_empty());
        let inserted = inserted.map(|row| self.key.iter().map(|index| row[*index]).collect());
        let replaced: BTreeSet<Vec<Option<&[u8]>>> = inserted.collect();
        for deleted in iter_rows(&net.deletes) {
            if replaced.contains(&deleted) {
                continue;
            }
            let deleted = if self.key.is_empty() {
                deleted
            } else {
                self.key_to_row(deleted.into_iter())
            };
            bytes += self.push_row((no, "d", None), &deleted);
        }
        for row in iter_rows(&net.inserts) {
            bytes += self.push_row((no, "i", None), &row);
        }
        for patch in &net.patches {
            let key = self.key_to_row(patch.key.iter().map(|cell| Some(cell.as_slice())));
            bytes += self.push_row((no, "k", None), &key);
            let mut row = vec![None; self.columns.len()];
            let mut unchanged: Vec<&str> = self.columns.iter().map(String::as_str).collect();
            for (column, cell) in &patch.cells {
                row[*column as usize] = cell.as_deref();
                unchanged.retain(|name| *name != self.columns[*column as usize]);
            }
            let unchanged = serde_json::Value::from(unchanged).to_string();
            bytes += self.push_row((no, "p", Some(unchanged.as_str())), &row);
        }
        bytes
    }

    /// Expands key cells to a full row with NULL in all other columns.
    fn key_to_row<'c>(&self, key: impl Iterator<Item = Option<&'c [u8]>>) -> Vec<Option<&'c [u8]>> {
        let mut row = vec![None; self.columns.len()];
        for (index, cell) in self.key.iter().zip(key) {
            row[*index] = cell;
        }
        row
    }

    fn push_row(
        &mut self,
        (no, op, same): (&str, &str, Option<&str>),
        row: &[Option<&[u8]>],
    ) -> usize {
        let about = [Some(no), Some(op), same].into_iter();
        let about = about.map(|cell| cell.map(str::as_bytes));
        self.buffer.push(about.chain(row.iter().copied()))
    }
}

impl ChangeFileWriter {
    /// Opens a writer that continues after the committed transactions, at number `next`.
    pub(crate) async fn open(
        records: &BackupJobRecords,
        engine: Engine,
        work: &ApplierRequest,
        next: u64,
    ) -> Result<ChangeFileWriter> {
        let owner = work.fence().0.to_string();
        // An interrupted attempt under the same epoch may have left files.
        let written = records
            .0
            .list(CHANGES_PREFIX)
            .await?
            .into_iter()
            .filter(|entry| {
                let name = entry.path.rsplit('/').next().unwrap_or_default();
                name.split('-').next() == Some(owner.as_str())
            });
        Ok(ChangeFileWriter {
            records: records.clone(),
            engine,
            plans: work.tables.clone(),
            files_written: written.count(),
            file_prefix: owner,
            tables: BTreeMap::new(),
            transactions: UnflushedRows::new(
                ParquetEncoding::for_transactions()?.layout.columns.len(),
            ),
            buffered_bytes: 0,
            transaction_no: next,
            has_changes: false,
            uncommitted_files: ChangeFileSet::default(),
            committed_count: next,
        })
    }

    async fn open_table(&self, no: TableNo) -> Result<ChangeFileTable> {
        let missing = || Error::permanent(Code::Internal, format!("table {no} is not in the plan"));
        let plan = self.plans.get(no.0 as usize).ok_or_else(missing)?;
        let encoding = ParquetEncoding::for_changes(&self.records, plan, self.engine).await?;
        let names = plan.rows().copied_columns();
        let columns: Vec<String> = names.map(|column| column.name.clone()).collect();
        let key = plan.change_key();
        let index_of = |name: &String| columns.iter().position(|known| known == name);
        Ok(ChangeFileTable {
            folder: schema_file::table_folder_name(&plan.target.full_name()),
            key: key.iter().filter_map(index_of).collect(),
            buffer: UnflushedRows::new(encoding.layout.columns.len()),
            encoding: Arc::new(encoding),
            columns,
        })
    }

    /// Adds changes to the current transaction, and flushes if the buffer is full.
    pub(crate) async fn push_changes(&mut self, net: &NetChanges) -> Result<()> {
        if net.is_empty() {
            return Ok(());
        }
        if !self.tables.contains_key(&net.table) {
            let table = self.open_table(net.table).await?;
            self.tables.insert(net.table, table);
        }
        if let Some(table) = self.tables.get_mut(&net.table) {
            self.buffered_bytes += table.push_changes(&self.transaction_no.to_string(), net);
        }
        self.has_changes = true;
        if self.buffered_bytes >= FLUSH_BYTES {
            self.flush().await
        } else {
            Ok(())
        }
    }

    /// Ends the current transaction and adds it to the transaction list, unless it had no changes.
    pub(crate) fn end_transaction(&mut self, position: &Position, at: Millis) {
        if !std::mem::take(&mut self.has_changes) {
            return;
        }
        // Use the canonical timestamp format.
        let at = ArchiveTimestamp(at)
            .to_string()
            .replace('T', " ")
            .replace('Z', "");
        let (file, offset) = (position.order.0.to_string(), position.order.1.to_string());
        let no = self.transaction_no.to_string();
        let cells = [&no, &at, position.shown(), &file, &offset];
        self.buffered_bytes += self
            .transactions
            .push(cells.into_iter().map(|cell| Some(cell.as_bytes())));
        self.transaction_no += 1;
    }

    /// Writes all buffered changes and transaction list entries to files.
    async fn flush(&mut self) -> Result<()> {
        for (no, table) in &mut self.tables {
            let batches = std::mem::take(&mut table.buffer.batches);
            if batches.is_empty() {
                continue;
            }
            let path = format!(
                "{CHANGES_PREFIX}/{}/{}-{:06}",
                table.folder, self.file_prefix, self.files_written
            );
            self.files_written += 1;
            let objects = write_batches(&self.records, &table.encoding, path, batches).await?;
            self.uncommitted_files
                .tables
                .entry(*no)
                .or_default()
                .extend(objects);
        }
        let batches = std::mem::take(&mut self.transactions.batches);
        if !batches.is_empty() {
            let path = format!(
                "{CHANGES_PREFIX}/{TRANSACTIONS_FOLDER}/{}-{:06}",
                self.file_prefix, self.files_written
            );
            self.files_written += 1;
            let work = Arc::new(ParquetEncoding::for_transactions()?);
            let objects = write_batches(&self.records, &work, path, batches).await?;
            self.uncommitted_files.transactions.extend(objects);
        }
        self.buffered_bytes = 0;
        Ok(())
    }

    /// Flushes the buffers and returns the files written since the last commit.
    pub(crate) async fn commit(&mut self) -> Result<ChangeFileSet> {
        self.flush().await?;
        let mut stored = std::mem::take(&mut self.uncommitted_files);
        (stored.next, self.committed_count) = (self.transaction_no, self.transaction_no);
        Ok(stored)
    }

    /// Discards everything added since the last commit.
    pub(crate) fn rollback(&mut self) {
        for table in self.tables.values_mut() {
            table.buffer.batches.clear();
        }
        self.transactions.batches.clear();
        self.uncommitted_files = ChangeFileSet::default();
        (self.transaction_no, self.buffered_bytes, self.has_changes) =
            (self.committed_count, 0, false);
    }
}

async fn write_batches(
    records: &BackupJobRecords,
    work: &Arc<ParquetEncoding>,
    path: String,
    batches: Vec<RowBatch>,
) -> Result<Vec<DataObject>> {
    let broken = |what: String| Error::transient(Code::Internal, format!("{path}: {what}"));
    let mut batches = batches.into_iter();
    let (work, uploader) = (Arc::clone(work), FileUploader::new(records, path.clone()));
    let encoding = spawn_blocking(move || encode_and_store(&work, &uploader, || batches.next()));
    encoding.await.map_err(|error| broken(error.to_string()))?
}

#[cfg(test)]
mod tests {
    use common::cdc::LogOrder;
    use common::cdc::net_changes::RowPatch;
    use common::schema::{CanonicalType, CellForm, Column, TableSchema};

    use super::*;
    use crate::parquet_file::decode::{self, ParquetProjection};
    use crate::parquet_file::schema_and_writer_settings::{CHANGE_COLUMNS, ParquetLayout};
    use crate::store::object_operations::StoreFolder;

    fn column(name: &str) -> Column {
        Column {
            always_has_fraction: false,
            is_implicit: false,
            name: name.to_owned(),
            native_type: "text".to_owned(),
            canonical: CanonicalType::Text { max_chars: None },
            nullable: true,
            default: None,
            auto_increment: false,
            charset: None,
            collation: None,
            updates_itself: false,
            stored_as: None,
            generated: None,
            comment: String::new(),
        }
    }

    fn plan() -> TablePlan {
        let schema = TableSchema {
            schema: None,
            member: None,
            name: "t".to_owned(),
            columns: ["id", "body", "_op"].map(column).to_vec(),
            primary_key: vec!["id".to_owned()],
            indexes: Vec::new(),
            foreign_keys: Vec::new(),
            auto_increment: None,
            native_options: String::new(),
            native_ddl: None,
            native_key: None,
            non_transactional: false,
            admits_violations: false,
            sequence_ddl: Vec::new(),
            checks: Vec::new(),
            comment: String::new(),
            rows_estimate: 0,
            bytes_estimate: 0,
        };
        TablePlan {
            source: schema.clone(),
            shaped: None,
            target: schema,
            form: CellForm::Canonical,
            binary: false,
            split: common::plan::partitioner::TableSplit::Whole,
            columns: Vec::new(),
            rule: None,
        }
    }

    fn net_changes() -> NetChanges {
        let mut deletes = RowBatch::new(1);
        deletes.push(b"1");
        deletes.push(b"2");
        let mut inserts = RowBatch::new(3);
        for cell in [&b"2"[..], b"new", b"x"] {
            inserts.push(cell);
        }
        let patch = RowPatch {
            key: vec![b"3".to_vec()],
            cells: vec![(0, Some(b"4".to_vec())), (2, None)],
            came: false,
        };
        NetChanges {
            table: TableNo(0),
            truncate: false,
            deletes,
            inserts,
            patches: vec![patch],
            strict: true,
        }
    }

    async fn read_rows(
        records: &BackupJobRecords,
        layout: &ParquetLayout,
        objects: &[DataObject],
    ) -> Vec<String> {
        let mut found = Vec::new();
        for object in objects {
            let data = records.0.read(&object.stored).await.expect("stored");
            let projection = ParquetProjection {
                form: CellForm::Canonical,
                columns: (0..layout.columns.len()).collect(),
            };
            decode::decode_file(layout, &projection, "a file", data, &mut |batch| {
                for row in iter_rows(&batch) {
                    let cells = row.into_iter().map(|cell| match cell {
                        Some(cell) => String::from_utf8_lossy(cell).into_owned(),
                        None => "-".to_owned(),
                    });
                    found.push(cells.collect::<Vec<_>>().join(" "));
                }
                true
            })
            .expect("readable");
        }
        found
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn transactions_are_stored_with_time_and_position() {
        let dir = tempfile::tempdir().expect("a folder");
        let records = BackupJobRecords(StoreFolder::in_folder(dir.path()));
        let work = ApplierRequest {
            job: common::base::id::JobUid("1".to_owned()),
            task: common::base::id::TaskNo(1),
            epoch: common::protocol::lease::Epoch(1),
            lane: 0,
            tables: vec![plan()],
            current: connector_base::LeaseCheck::always(),
        };
        let opening = ChangeFileWriter::open(&records, Engine::Postgres, &work, 7);
        let mut writer = opening.await.expect("open");
        let position = Position {
            order: LogOrder(3, 4_711),
            text: "bin.000003:4711\tmore".to_owned(),
        };
        writer.push_changes(&net_changes()).await.expect("taken");
        writer.end_transaction(&position, Millis(1_797_613_200_007));
        // A transaction that changed none of the job's tables.
        writer.end_transaction(&position, Millis(1_797_613_200_008));
        let stored = writer.commit().await.expect("stored");
        assert_eq!(stored.next, 8);
        let layout =
            ParquetLayout::for_changes(&plan().target, CellForm::Canonical, Engine::Postgres, &[]);
        let layout = layout.expect("the layout is valid");
        assert_eq!(layout.columns.len(), CHANGE_COLUMNS + 3);
        assert_eq!(
            layout.columns[1].name, "_op_",
            "the table already has a column named _op"
        );
        let changes = read_rows(&records, &layout, &stored.tables[&TableNo(0)]).await;
        let expected = [
            "7 d - 1 - -",
            "7 i - 2 new x",
            "7 k - 3 - -",
            "7 p [\"body\"] 4 - -",
        ];
        assert_eq!(changes, expected);
        let layout = ParquetLayout::for_transactions().expect("the layout is valid");
        let list = read_rows(&records, &layout, &stored.transactions).await;
        assert_eq!(list, ["7 2026-12-18 17:00:00.007 bin.000003:4711 3 4711"]);
        assert!(writer.commit().await.expect("nothing").tables.is_empty());
    }
}
