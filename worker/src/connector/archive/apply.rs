//! What is written to a source while it is copied. An archive's files are never changed in place, so the
//! replay's changes are kept beside them, and merged into them once it has ended: see `merge`.
//!
//! `job/changes/000017`: the seventeenth commit of the replay, its mark, and which objects hold its changes. It
//! is created where there is none, with the number after those that its owner has read. So commits follow each
//! other without a gap, whoever writes them: one that was built on an older commit finds its place taken.
//!
//! Of an incremental backup commits name its own files instead, see `journal`.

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
/// Changes in one object.
const PIECE_BYTES: usize = 8 << 20;

/// What a transaction of the replay has brought.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Commit {
    /// Whose: a later owner has a higher number.
    by: Epoch,
    /// Empty = nothing was replayed by then.
    mark: String,
    pieces: Vec<Piece>,
    #[serde(default)]
    journaled: Journaled,
}

/// Changes, in their order.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Piece {
    stored: Stored,
    tables: BTreeSet<TableNo>,
}

/// See [`TargetApplier`].
pub struct Applier {
    books: Books,
    work: ApplyWork,
    /// Whose tables they are.
    engine: Engine,
    /// Of an incremental backup.
    journal: Option<Journal>,
    /// The number of the next commit.
    next: u32,
    /// Objects that this owner has written.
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

/// One that must be there.
async fn known(books: &Books, no: u32) -> Result<Commit> {
    commit(books, no).await?.ok_or_else(|| {
        let what = format!("commit record {}/{} is missing", books.0.url(), commit_no(no));
        Error::permanent(Code::ArchiveDamaged, what)
    })
}

/// All files of an incremental backup.
pub async fn journaled(books: &Books) -> Result<Journaled> {
    let mut all = Journaled::default();
    for no in 0..commits(books).await? {
        all.extend(known(books, no).await?.journaled);
    }
    Ok(all)
}

/// How many there are.
async fn commits(books: &Books) -> Result<u32> {
    Ok(u32::try_from(books.0.list(COMMITS).await?.len()).unwrap_or(u32::MAX))
}

/// What the target stands for; None = nothing was replayed.
pub async fn mark(books: &Books) -> Result<Option<Mark>> {
    let last = match commits(books).await?.checked_sub(1) {
        Some(last) => commit(books, last).await?,
        None => None,
    };
    let marked = last.filter(|last| !last.mark.is_empty());
    marked.map(|last| mark_of(&last.mark)).transpose()
}

/// Hands all changes of a table to `take`, in their order.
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

    /// Stores what is gathered; it counts for nothing before a commit names it.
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

    /// Takes the place where an older owner would commit next, which then commits nothing any more: what it
    /// has read may lie beyond the end that a later one has told. Returns the mark so far.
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

    /// Creates the next commit, unless somebody else did.
    async fn append(&mut self, own: &Commit) -> Result<()> {
        if self.books.put(&commit_no(self.next), own).await? == Created::New {
            self.next += 1;
            return Ok(());
        }
        let other = commit(&self.books, self.next).await?;
        if let Some(other) = other.filter(|other| other.by > own.by) {
            return Err(Error::fenced(other.by, own.by));
        }
        // An older owner was woken. What it has written is right, and is what goes on from.
        let what = "another worker committed changes to the backup concurrently";
        Err(Error::transient(Code::TargetRejected, what))
    }

    fn forget(&mut self) {
        self.gathered.clear();
        self.tables.clear();
        self.pieces.clear();
    }

    /// Whose row of a table without a key was read when: changes that it holds already are left out.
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
        // An attempt of this owner that was cut off has left some.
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
        // Whether the copy has a row that came from another key isn't looked up: as it was at the one
        // moment that is kept it is always right, see `common::change::net`.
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
        // The new one has nothing to commit, and the old one wakes up.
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
