//! Writes the contents of an incremental backup: per-table Parquet files with the changes of each
//! source transaction, and a list of the transactions. [`Layout`] defines both formats.
//!
//! A file becomes part of the backup only when a commit record lists it. A transaction that exceeds
//! the buffer continues in the next file.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use common::archive::{DataObject, Moment};
use common::change::Position;
use common::change::net::NetChanges;
use common::code::Code;
use common::id::{Millis, TableNo};
use common::plan::TablePlan;
use common::schema::Engine;
use common::value::RowBatch;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use super::books::Books;
use super::fold::rows;
use super::kept;
use super::writer::{Storing, Work, encode_all};
use crate::connector::{ApplyWork, Error, Result};

/// Folder within a backup that holds the change files.
pub const CHANGES: &str = "changes";
/// Subfolder for the transaction list. It cannot collide with a table's folder, whose name ends
/// with a hash.
const LIST: &str = "transactions";
/// Size at which buffered changes are written to files.
const HELD_BYTES: usize = 16 << 20;

/// The change files and transaction list files written for an incremental backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journaled {
    pub tables: BTreeMap<TableNo, Vec<DataObject>>,
    pub transactions: Vec<DataObject>,
    /// Number of transactions so far, which is also the number of the next one.
    pub next: u64,
}

impl Journaled {
    /// Appends the files of a later commit.
    pub fn extend(&mut self, later: Journaled) {
        for (no, objects) in later.tables {
            self.tables.entry(no).or_default().extend(objects);
        }
        self.transactions.extend(later.transactions);
        self.next = later.next;
    }
}

/// Buffers source transactions and writes them to the change files of an incremental backup.
pub struct Journal {
    books: Books,
    engine: Engine,
    plans: Vec<TablePlan>,
    /// File name prefix: the fencing epoch of this writer.
    owner: String,
    written: usize,
    tables: BTreeMap<TableNo, Table>,
    list: Gathered,
    bytes: usize,
    /// Number of the current transaction.
    no: u64,
    is_begun: bool,
    /// Files written since the last commit.
    stored: Journaled,
    committed: u64,
}

struct Table {
    folder: String,
    work: Arc<Work>,
    /// Column names in row order.
    columns: Vec<String>,
    key: Vec<usize>,
    gathered: Gathered,
}

/// Rows that have not been written to a file yet.
struct Gathered {
    columns: usize,
    batches: Vec<RowBatch>,
}

impl Gathered {
    fn new(columns: usize) -> Gathered {
        Gathered {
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

impl Table {
    /// Buffers the changes of transaction `no` in apply order and returns their size in bytes.
    fn take(&mut self, no: &str, net: &NetChanges) -> usize {
        let mut bytes = 0;
        if net.truncate {
            bytes += self.row((no, "t", None), &vec![None; self.columns.len()]);
        }
        // An insert replaces any row with the same key, so a delete of that key is redundant.
        let coming = rows(&net.inserts).filter(|_| !self.key.is_empty());
        let coming = coming.map(|row| self.key.iter().map(|place| row[*place]).collect());
        let replaced: BTreeSet<Vec<Option<&[u8]>>> = coming.collect();
        for gone in rows(&net.deletes) {
            if replaced.contains(&gone) {
                continue;
            }
            let gone = if self.key.is_empty() {
                gone
            } else {
                self.spread(gone.into_iter())
            };
            bytes += self.row((no, "d", None), &gone);
        }
        for row in rows(&net.inserts) {
            bytes += self.row((no, "i", None), &row);
        }
        for patch in &net.patches {
            let key = self.spread(patch.key.iter().map(|cell| Some(cell.as_slice())));
            bytes += self.row((no, "k", None), &key);
            let mut row = vec![None; self.columns.len()];
            let mut same: Vec<&str> = self.columns.iter().map(String::as_str).collect();
            for (column, cell) in &patch.cells {
                row[*column as usize] = cell.as_deref();
                same.retain(|name| *name != self.columns[*column as usize]);
            }
            let same = serde_json::Value::from(same).to_string();
            bytes += self.row((no, "p", Some(same.as_str())), &row);
        }
        bytes
    }

    /// Expands key cells to a full row with NULL in all other columns.
    fn spread<'c>(&self, key: impl Iterator<Item = Option<&'c [u8]>>) -> Vec<Option<&'c [u8]>> {
        let mut row = vec![None; self.columns.len()];
        for (place, cell) in self.key.iter().zip(key) {
            row[*place] = cell;
        }
        row
    }

    fn row(&mut self, (no, op, same): (&str, &str, Option<&str>), row: &[Option<&[u8]>]) -> usize {
        let about = [Some(no), Some(op), same].into_iter();
        let about = about.map(|cell| cell.map(str::as_bytes));
        self.gathered.push(about.chain(row.iter().copied()))
    }
}

impl Journal {
    /// Opens a writer that continues after the committed transactions, at number `next`.
    pub async fn open(
        books: &Books,
        engine: Engine,
        work: &ApplyWork,
        next: u64,
    ) -> Result<Journal> {
        let owner = work.fence().0.to_string();
        // An interrupted attempt under the same epoch may have left files.
        let written = books.0.list(CHANGES).await?.into_iter().filter(|entry| {
            let name = entry.path.rsplit('/').next().unwrap_or_default();
            name.split('-').next() == Some(owner.as_str())
        });
        Ok(Journal {
            books: books.clone(),
            engine,
            plans: work.tables.clone(),
            written: written.count(),
            owner,
            tables: BTreeMap::new(),
            list: Gathered::new(Work::of_transactions()?.layout.columns.len()),
            bytes: 0,
            no: next,
            is_begun: false,
            stored: Journaled::default(),
            committed: next,
        })
    }

    async fn table(&self, no: TableNo) -> Result<Table> {
        let missing = || Error::permanent(Code::Internal, format!("table {no} is not in the plan"));
        let plan = self.plans.get(no.0 as usize).ok_or_else(missing)?;
        let work = Work::of_changes(&self.books, plan, self.engine).await?;
        let names = plan.rows().copied_columns();
        let columns: Vec<String> = names.map(|column| column.name.clone()).collect();
        let key = plan.change_key();
        let place = |name: &String| columns.iter().position(|known| known == name);
        Ok(Table {
            folder: kept::folder(&plan.target.full_name()),
            key: key.iter().filter_map(place).collect(),
            gathered: Gathered::new(work.layout.columns.len()),
            work: Arc::new(work),
            columns,
        })
    }

    /// Adds changes to the current transaction, and flushes if the buffer is full.
    pub async fn take(&mut self, net: &NetChanges) -> Result<()> {
        if net.is_empty() {
            return Ok(());
        }
        if !self.tables.contains_key(&net.table) {
            let table = self.table(net.table).await?;
            self.tables.insert(net.table, table);
        }
        if let Some(table) = self.tables.get_mut(&net.table) {
            self.bytes += table.take(&self.no.to_string(), net);
        }
        self.is_begun = true;
        if self.bytes >= HELD_BYTES {
            self.store().await
        } else {
            Ok(())
        }
    }

    /// Ends the current transaction and adds it to the transaction list, unless it had no changes.
    pub fn ended(&mut self, position: &Position, at: Millis) {
        if !std::mem::take(&mut self.is_begun) {
            return;
        }
        // Use the canonical timestamp format.
        let at = Moment(at).to_string().replace('T', " ").replace('Z', "");
        let (file, offset) = (position.order.0.to_string(), position.order.1.to_string());
        let no = self.no.to_string();
        let cells = [&no, &at, position.shown(), &file, &offset];
        self.bytes += self
            .list
            .push(cells.into_iter().map(|cell| Some(cell.as_bytes())));
        self.no += 1;
    }

    /// Writes all buffered changes and transaction list entries to files.
    async fn store(&mut self) -> Result<()> {
        for (no, table) in &mut self.tables {
            let batches = std::mem::take(&mut table.gathered.batches);
            if batches.is_empty() {
                continue;
            }
            let path = format!(
                "{CHANGES}/{}/{}-{:06}",
                table.folder, self.owner, self.written
            );
            self.written += 1;
            let objects = encode(&self.books, &table.work, path, batches).await?;
            self.stored.tables.entry(*no).or_default().extend(objects);
        }
        let batches = std::mem::take(&mut self.list.batches);
        if !batches.is_empty() {
            let path = format!("{CHANGES}/{LIST}/{}-{:06}", self.owner, self.written);
            self.written += 1;
            let work = Arc::new(Work::of_transactions()?);
            let objects = encode(&self.books, &work, path, batches).await?;
            self.stored.transactions.extend(objects);
        }
        self.bytes = 0;
        Ok(())
    }

    /// Flushes the buffers and returns the files written since the last commit.
    pub async fn commit(&mut self) -> Result<Journaled> {
        self.store().await?;
        let mut stored = std::mem::take(&mut self.stored);
        (stored.next, self.committed) = (self.no, self.no);
        Ok(stored)
    }

    /// Discards everything added since the last commit.
    pub fn rollback(&mut self) {
        for table in self.tables.values_mut() {
            table.gathered.batches.clear();
        }
        self.list.batches.clear();
        self.stored = Journaled::default();
        (self.no, self.bytes, self.is_begun) = (self.committed, 0, false);
    }
}

async fn encode(
    books: &Books,
    work: &Arc<Work>,
    path: String,
    batches: Vec<RowBatch>,
) -> Result<Vec<DataObject>> {
    let broken = |what: String| Error::transient(Code::Internal, format!("{path}: {what}"));
    let mut batches = batches.into_iter();
    let (work, storing) = (Arc::clone(work), Storing::new(books, path.clone()));
    let encoding = spawn_blocking(move || encode_all(&work, &storing, || batches.next()));
    encoding.await.map_err(|error| broken(error.to_string()))?
}

#[cfg(test)]
mod tests {
    use common::change::LogOrder;
    use common::change::net::Patch;
    use common::schema::{CanonicalType, CellForm, Column, TableSchema};

    use super::super::bucket::Bucket;
    use super::super::decode::{self, Wanted};
    use super::super::layout::{CHANGE_COLUMNS, Layout};
    use super::*;

    fn column(name: &str) -> Column {
        Column {
            name: name.to_owned(),
            native_type: "text".to_owned(),
            canonical: CanonicalType::Text { max_chars: None },
            nullable: true,
            default: None,
            auto_increment: false,
            charset: None,
            collation: None,
            updates_itself: false,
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
            split: common::partition::Split::Whole,
            columns: Vec::new(),
            rule: None,
        }
    }

    fn net() -> NetChanges {
        let mut deletes = RowBatch::new(1);
        deletes.push(b"1");
        deletes.push(b"2");
        let mut inserts = RowBatch::new(3);
        for cell in [&b"2"[..], b"new", b"x"] {
            inserts.push(cell);
        }
        let patch = Patch {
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

    async fn read(books: &Books, layout: &Layout, objects: &[DataObject]) -> Vec<String> {
        let mut found = Vec::new();
        for object in objects {
            let data = books.0.read(&object.stored).await.expect("stored");
            let wanted = Wanted {
                form: CellForm::Canonical,
                columns: (0..layout.columns.len()).collect(),
            };
            decode::rows(layout, &wanted, "a file", data, &mut |batch| {
                for row in rows(&batch) {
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
    async fn each_transaction_is_kept_with_its_time_and_place() {
        let place = tempfile::tempdir().expect("a folder");
        let books = Books(Bucket::in_folder(place.path()));
        let work = ApplyWork {
            job: common::id::JobUid("1".to_owned()),
            task: common::id::TaskNo(1),
            epoch: common::epoch::Epoch(1),
            lane: 0,
            tables: vec![plan()],
            current: crate::connector::Current::always(),
        };
        let opening = Journal::open(&books, Engine::Postgres, &work, 7);
        let mut journal = opening.await.expect("open");
        let position = Position {
            order: LogOrder(3, 4_711),
            text: "bin.000003:4711\tmore".to_owned(),
        };
        journal.take(&net()).await.expect("taken");
        journal.ended(&position, Millis(1_797_613_200_007));
        // A transaction that changed none of the job's tables.
        journal.ended(&position, Millis(1_797_613_200_008));
        let stored = journal.commit().await.expect("stored");
        assert_eq!(stored.next, 8);
        let layout = Layout::of_changes(&plan().target, CellForm::Canonical, Engine::Postgres, &[]);
        let layout = layout.expect("the layout is valid");
        assert_eq!(layout.columns.len(), CHANGE_COLUMNS + 3);
        assert_eq!(layout.columns[1].name, "_op_", "the table already has a column named _op");
        let changes = read(&books, &layout, &stored.tables[&TableNo(0)]).await;
        let wanted = [
            "7 d - 1 - -",
            "7 i - 2 new x",
            "7 k - 3 - -",
            "7 p [\"body\"] 4 - -",
        ];
        assert_eq!(changes, wanted);
        let layout = Layout::of_transactions().expect("the layout is valid");
        let list = read(&books, &layout, &stored.transactions).await;
        assert_eq!(list, ["7 2026-12-18 17:00:00.007 bin.000003:4711 3 4711"]);
        assert!(journal.commit().await.expect("nothing").tables.is_empty());
    }
}
