//! Stores CDC changes in a backup that is in progress.
//!
//! Archive files are immutable, so a full backup stages changes in separate objects and merges them
//! into the data files after CDC ends. An incremental backup writes them to its permanent change
//! files through [`Journal`].
//!
//! `job/changes/000017` is commit record 17: a checkpoint and the list of objects that hold the
//! changes. A worker writes each record with a conditional create, using the number after the last
//! record that it read. Commit numbers therefore have no gaps, and a commit based on stale state
//! fails because its number is taken.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use bytes::Bytes;
use common::archive::Stored;
use common::change::net::NetChanges;
use common::change::{Mark, Position};
use common::code::Code;
use common::epoch::Epoch;
use common::fault::Fault;
use common::id::{Millis, TableNo};
use common::plan::TablePlan;
use common::schema::Engine;
use serde::{Deserialize, Serialize};

use super::books::Books;
use super::bucket::Created;
use super::changes;
use super::journal::{Journal, Journaled};
use crate::connector::changes::{Exchange, Marks, mark_of};
use crate::connector::{ApplyWork, Error, Result, TargetApplier};
use crate::faults;

const COMMITS: &str = "job/changes";
const ROWS: &str = "job/rows";
/// Size at which buffered changes are written to a staging object.
const PIECE_BYTES: usize = 8 << 20;

/// The stored record of one committed CDC apply transaction.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Commit {
    /// Fencing epoch of the applier that wrote the record.
    by: Epoch,
    /// The serialized checkpoint, or empty if no changes had been applied yet.
    mark: String,
    pieces: Vec<Piece>,
    #[serde(default)]
    journaled: Journaled,
}

/// A staging object that holds changes in apply order, and the tables that they affect.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Piece {
    stored: Stored,
    tables: BTreeSet<TableNo>,
}

/// The [`TargetApplier`] that stores CDC changes in an archive.
pub struct Applier {
    books: Books,
    work: ApplyWork,
    /// Engine of the source database.
    engine: Engine,
    /// Writer of change files. Present only for an incremental backup.
    journal: Option<Journal>,
    /// The number of the next commit.
    next: u32,
    /// Number of staging objects written under this fencing epoch.
    written: u32,
    gathered: Vec<u8>,
    tables: BTreeSet<TableNo>,
    pieces: Vec<Piece>,
}

fn commit_no(no: u32) -> String {
    format!("{COMMITS}/{no:06}")
}

async fn commit(books: &Books, no: u32) -> Result<Option<Commit>> {
    books.get(&commit_no(no)).await
}

/// Reads commit record `no`, and reports a damaged archive if it is missing.
async fn known(books: &Books, no: u32) -> Result<Commit> {
    commit(books, no).await?.ok_or_else(|| {
        let what = format!("commit record {}/{} is missing", books.0.url(), commit_no(no));
        Error::permanent(Code::ArchiveDamaged, what)
    })
}

/// Returns all committed change files of an incremental backup.
pub async fn journaled(books: &Books) -> Result<Journaled> {
    let mut all = Journaled::default();
    for no in 0..commits(books).await? {
        all.extend(known(books, no).await?.journaled);
    }
    Ok(all)
}

/// Returns the number of commit records.
async fn commits(books: &Books) -> Result<u32> {
    Ok(u32::try_from(books.0.list(COMMITS).await?.len()).unwrap_or(u32::MAX))
}

/// Returns the last committed checkpoint, or `None` if no changes have been applied.
pub async fn mark(books: &Books) -> Result<Option<Mark>> {
    let last = match commits(books).await?.checked_sub(1) {
        Some(last) => commit(books, last).await?,
        None => None,
    };
    let marked = last.filter(|last| !last.mark.is_empty());
    marked.map(|last| mark_of(&last.mark)).transpose()
}

/// Calls `take` with each staged change set of `table`, in apply order.
pub async fn each(
    books: &Books,
    table: TableNo,
    mut take: impl FnMut(NetChanges) + Send,
) -> Result<()> {
    for no in 0..commits(books).await? {
        let found = known(books, no).await?;
        let pieces = found.pieces.iter();
        for piece in pieces.filter(|piece| piece.tables.contains(&table)) {
            let data = books.0.read(&piece.stored).await?;
            let mut rest = &data[..];
            while !rest.is_empty() {
                let found = changes::read(&mut rest).ok_or_else(|| {
                    let what = format!("cannot decode the staged changes in {}", piece.stored.path);
                    Error::permanent(Code::ArchiveDamaged, what)
                })?;
                if found.table == table {
                    take(found);
                }
            }
        }
    }
    Ok(())
}

impl Applier {
    pub fn new(books: Books, work: ApplyWork, engine: Engine) -> Applier {
        Applier {
            books,
            work,
            engine,
            journal: None,
            next: 0,
            written: 0,
            gathered: Vec::new(),
            tables: BTreeSet::new(),
            pieces: Vec::new(),
        }
    }

    /// Writes the buffered changes to a staging object. The object is ignored until a commit record
    /// lists it.
    async fn store(&mut self) -> Result<()> {
        if self.gathered.is_empty() {
            return Ok(());
        }
        let path = format!("{ROWS}/{}-{:06}", self.work.fence().0, self.written);
        let data = Bytes::from(std::mem::take(&mut self.gathered));
        self.written += 1;
        self.pieces.push(Piece {
            stored: self.books.0.write(&path, data).await?,
            tables: std::mem::take(&mut self.tables),
        });
        Ok(())
    }

    /// Claims the next commit number so that an applier with an older epoch can no longer commit.
    /// That applier may have read past the end position that a newer one reports. Returns the
    /// current checkpoint.
    async fn take_over(&mut self, last: Option<Commit>) -> Result<String> {
        let own = self.work.fence();
        let next = last.as_ref().map_or(0, |last| last.journaled.next);
        let (by, mark) = match last {
            Some(last) if last.by > own => return Err(Error::fenced(last.by, own)),
            Some(last) => (Some(last.by), last.mark),
            None => (None, String::new()),
        };
        if by != Some(own) {
            let taken = Commit {
                by: own,
                mark: mark.clone(),
                pieces: Vec::new(),
                journaled: Journaled {
                    next,
                    ..Journaled::default()
                },
            };
            self.append(&taken).await?;
        }
        Ok(mark)
    }

    /// Creates the next commit record. Fails if another applier has already used its number.
    async fn append(&mut self, own: &Commit) -> Result<()> {
        if self.books.put(&commit_no(self.next), own).await? == Created::New {
            self.next += 1;
            return Ok(());
        }
        let other = commit(&self.books, self.next).await?;
        if let Some(other) = other.filter(|other| other.by > own.by) {
            return Err(Error::fenced(other.by, own.by));
        }
        // An applier with an older epoch resumed and committed. Its commit is valid, and the retry
        // continues from it.
        let what = "another worker committed changes to the backup concurrently";
        Err(Error::transient(Code::TargetRejected, what))
    }

    fn forget(&mut self) {
        self.gathered.clear();
        self.tables.clear();
        self.pieces.clear();
    }

    /// Returns the source snapshot in which each partition of a keyless table was read, so that CDC
    /// can skip changes that the copy already contains.
    async fn snapshots(&self) -> Result<BTreeMap<common::id::PartitionNo, String>> {
        let has_none = |table: &TablePlan| table.change_key().is_empty();
        if !self.work.tables.iter().any(has_none) {
            return Ok(BTreeMap::new());
        }
        let records = self.books.committed().await?.into_iter();
        Ok(records
            .filter_map(|(no, record)| Some((no, record.snapshot?)))
            .collect())
    }
}

#[async_trait]
impl TargetApplier for Applier {
    async fn begin(&mut self) -> Result<Marks> {
        let opened = self.books.at_work().await?;
        faults::point(Fault::TargetBeforeFence).await?;
        self.forget();
        self.next = commits(&self.books).await?;
        let fence = self.work.fence();
        let own = format!("{ROWS}/{}-", fence.0);
        let written = self.books.0.list(ROWS).await?;
        // An interrupted attempt under the same epoch may have left staging objects.
        let written = written.iter().filter(|entry| entry.path.starts_with(&own));
        self.written = u32::try_from(written.count()).unwrap_or(u32::MAX);
        let mut marks = Marks {
            lanes: BTreeMap::new(),
            snapshots: self.snapshots().await?,
        };
        let last = match self.next.checked_sub(1) {
            Some(last) => commit(&self.books, last).await?,
            None => None,
        };
        if opened.parent.is_some() {
            let next = last.as_ref().map_or(0, |last| last.journaled.next);
            let opening = Journal::open(&self.books, self.engine, &self.work, next);
            self.journal = Some(opening.await?);
        }
        let mark = self.take_over(last).await?;
        if !mark.is_empty() {
            marks.lanes.insert(0, mark);
        }
        Ok(marks)
    }

    async fn apply(&mut self, net: NetChanges) -> Result<Vec<Vec<Vec<u8>>>> {
        // A row whose key changed is always reported as missing, without a lookup in the copy.
        // Re-reading it from the source is safe because a full backup stores only the final state;
        // see [`NetChanges`].
        let mut net = net;
        let mut missing = Vec::new();
        if !net.strict {
            let (came, patches) = net.patches.into_iter().partition(|patch| patch.came);
            net.patches = patches;
            let came: Vec<common::change::net::Patch> = came;
            missing.extend(came.into_iter().map(|patch| patch.key));
        }
        if let Some(journal) = &mut self.journal {
            journal.take(&net).await?;
            return Ok(missing);
        }
        self.tables.insert(net.table);
        changes::write(&net, &mut self.gathered);
        if self.gathered.len() >= PIECE_BYTES {
            self.store().await?;
        }
        Ok(missing)
    }

    async fn ended(&mut self, position: &Position, at: Millis) -> Result<()> {
        if let Some(journal) = &mut self.journal {
            journal.ended(position, at);
        }
        Ok(())
    }

    async fn commit(&mut self, marks: &[(u32, String)]) -> Result<()> {
        self.store().await?;
        let journaled = match &mut self.journal {
            Some(journal) => journal.commit().await?,
            None => Journaled::default(),
        };
        faults::point(Fault::TargetBeforeBooks).await?;
        let Some((_, mark)) = marks.first() else {
            return Err(Error::permanent(Code::Internal, "cannot commit changes without a checkpoint"));
        };
        let own = Commit {
            by: self.work.fence(),
            mark: mark.clone(),
            pieces: std::mem::take(&mut self.pieces),
            journaled,
        };
        self.append(&own).await?;
        faults::point(Fault::TargetAfterBooks).await
    }

    async fn rollback(&mut self) -> Result<()> {
        if let Some(journal) = &mut self.journal {
            journal.rollback();
        }
        self.forget();
        Ok(())
    }

    async fn alter(&mut self, _: Option<&TablePlan>, table: &TablePlan) -> Result<()> {
        let table = table.source.full_name();
        let what = format!("table {table} was altered on the source during the backup");
        let mut error = Error::permanent(Code::SchemaDrift, what);
        error.failure = error.failure.fix("create a new backup");
        Err(error)
    }

    async fn exchange(&mut self, _: &[Exchange]) -> Result<()> {
        let what = "table swaps are not supported in an archive";
        Err(Error::permanent(Code::NotBuilt, what))
    }
}

#[cfg(test)]
mod tests {
    use common::archive::Moment;
    use common::code::ErrorClass;
    use common::id::{JobUid, TaskNo};

    use super::super::books::Opened;
    use super::super::bucket::Bucket;
    use super::*;
    use crate::connector::Current;

    fn applier(books: &Books, epoch: u32) -> Applier {
        let work = ApplyWork {
            job: JobUid("1".to_owned()),
            task: TaskNo(1),
            epoch: Epoch(epoch),
            lane: 0,
            tables: Vec::new(),
            current: Current::always(),
        };
        Applier::new(books.clone(), work, Engine::Sqlite)
    }

    #[tokio::test]
    async fn who_was_replaced_commits_nothing_more() {
        let place = tempfile::tempdir().expect("a folder");
        let books = Books(Bucket::in_folder(place.path()));
        let opened = Opened {
            schema: Stored::of("schema.json", b""),
            began: Moment::default(),
            parent: None,
            database: None,
            scope: None,
        };
        books.open(&opened).await.expect("noted");
        let (mut old, mut new) = (applier(&books, 1), applier(&books, 2));
        let marks = old.begin().await.expect("the first applier starts");
        assert!(marks.lanes.is_empty());
        assert!(mark(&books).await.expect("read").is_none());
        let text = serde_json::to_string(&Mark::default()).expect("a text");
        let marked = [(0, text.clone())];
        old.commit(&marked).await.expect("committed");
        let marks = new.begin().await.expect("the newer applier takes over");
        assert_eq!(marks.lanes.get(&0), Some(&text));
        // The old applier resumes before the new one has committed any changes.
        let late = old.commit(&marked).await.expect_err("the old applier is fenced");
        assert_eq!(late.class, ErrorClass::Fenced);
    }

    #[test]
    fn serialized_format_matches_golden_files() {
        test_support::golden::GoldenFiles::default()
            .json::<Commit>("archive/incremental_commit")
            .verify();
    }
}
