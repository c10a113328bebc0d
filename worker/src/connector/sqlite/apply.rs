//! Applies CDC changes to a SQLite target. Rows and checkpoints are written in one fenced
//! transaction, which SQLite rolls back if the process dies. The session disables foreign keys and
//! triggers.

mod alter;
mod exchange;
mod search;
mod shape;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use common::change::net::{NetChanges, Patch};
use common::code::Code;
use common::fault::Fault;
use common::limits;
use common::plan::TablePlan;
use common::value::RowBatch;

pub use self::exchange::{beside, discard};
use self::shape::Shape;
use super::fence;
use super::gate;
use super::session::{Access, Session, args};
use super::triggers;
use crate::connector::changes::Marks;
use crate::connector::search::Search;
use crate::connector::{ApplyWork, Error, Exchange, Result, Role, TargetApplier};
use crate::faults;

/// Opens an applier session without modifying the database.
pub async fn open(path: &Path, work: ApplyWork) -> Result<Box<dyn TargetApplier>> {
    let mut session = Session::open(path, Role::Target, Access::Write, 2).await?;
    let tables = work.tables.iter().map(|plan| plan.target.name.as_str());
    triggers::quiet(&mut session, &tables.collect::<Vec<_>>()).await?;
    let shapes = work.tables.iter().map(Shape::new).collect();
    Ok(Box::new(Applier {
        path: path.to_owned(),
        work,
        shapes,
        session,
        passes: false,
        is_open: false,
        has_failed: false,
    }))
}

/// The [`TargetApplier`] for SQLite. Dropping it closes the connection and rolls back the open
/// transaction.
struct Applier {
    path: PathBuf,
    work: ApplyWork,
    shapes: Vec<Shape>,
    session: Session,
    /// Whether the open transaction bypasses a write block.
    passes: bool,
    /// Whether a write transaction is open.
    is_open: bool,
    /// Whether an operation failed. Further writes are rejected because they would skip the
    /// rolled-back changes.
    has_failed: bool,
}

impl Applier {
    async fn begin_write(&mut self) -> Result<()> {
        if self.has_failed {
            let (lane, job) = (self.work.lane, &self.work.job);
            let what = format!("apply lane {lane} of job {job} cannot continue after an earlier error");
            return Err(Error::transient(Code::Internal, what));
        }
        if !self.is_open {
            let wait = limits::BEGIN_DEADLINE_MS;
            self.session.begin_write(wait).await?;
            self.is_open = true;
            // A write block may have been installed since the last transaction.
            self.passes = gate::pass(&mut self.session).await?;
        }
        Ok(())
    }

    async fn end(&mut self) -> Result<()> {
        if self.passes {
            gate::stop_again(&mut self.session).await?;
        }
        self.session.commit().await?;
        self.is_open = false;
        Ok(())
    }

    /// Raises the fence and returns the stored checkpoints. The caller holds the write lock, so no
    /// older applier has an open transaction, and the fence rejects its later ones.
    async fn register(&mut self) -> Result<Marks> {
        let job = &self.work.job;
        let known =
            fence::exists(&mut self.session).await? && fence::knows(&mut self.session, job).await?;
        if !known {
            let what = format!(
                "{}: the job's fence entry no longer exists, which means that the job has \
                 already ended on this target",
                self.path.display()
            );
            return Err(Error::permanent(Code::TargetRejected, what));
        }
        faults::point(Fault::TargetBeforeFence).await?;
        let (unit, epoch) = (self.work.unit(), self.work.fence());
        fence::raise(&mut self.session, job, &unit, epoch).await?;
        // A target set up by an older Sterna version may lack some metadata tables.
        fence::create(&mut self.session).await?;
        fence::marks(&mut self.session, job).await
    }

    /// Rolls back and releases the write lock if `done` is an error. Returns `done`.
    async fn or_end<T>(&mut self, done: Result<T>) -> Result<T> {
        if done.is_err() {
            // Ignore a failure here, because closing the connection also rolls back.
            let _ = self.session.rollback().await;
            self.is_open = false;
            self.has_failed = true;
        }
        done
    }

    async fn try_commit(&mut self, marks: &[(u32, String)]) -> Result<()> {
        faults::point(Fault::TargetBeforeBooks).await?;
        let job = &self.work.job;
        for (lane, mark) in marks {
            fence::note(&mut self.session, job, *lane, mark).await?;
        }
        let (unit, epoch) = (self.work.unit(), self.work.fence());
        fence::count(&mut self.session, job, &unit, epoch).await?;
        faults::point(Fault::TargetAfterBooks).await?;
        self.end().await
    }

    async fn try_apply(&mut self, changes: NetChanges) -> Result<Vec<Vec<Vec<u8>>>> {
        let NetChanges {
            table,
            truncate,
            deletes,
            inserts,
            patches,
            strict,
        } = changes;
        let Some(shape) = self.shapes.get(table.0 as usize) else {
            let what = format!("received changes for table number {}, which is not in the plan", table.0);
            return Err(Error::permanent(Code::Internal, what));
        };
        let session = &mut self.session;
        if truncate {
            session.run(&shape.truncation(), args([])).await?;
        }
        shape.delete(session, &deletes, strict).await?;
        if !strict && shape.has_key() {
            let keys = shape.keys_of(&inserts)?;
            shape.delete(session, &keys, false).await?;
        }
        insert(shape, session, inserts, strict).await?;
        let mut missing = Vec::new();
        for patch in patches {
            if !self.patch(table.0 as usize, &patch, strict).await? {
                missing.push(patch.key);
            }
        }
        Ok(missing)
    }

    /// Applies a partial update and returns whether the row existed.
    async fn patch(&mut self, table: usize, patch: &Patch, strict: bool) -> Result<bool> {
        let shape = &self.shapes[table];
        let changed = if patch.cells.is_empty() {
            u64::from(shape.is_there(&mut self.session, &patch.key).await?)
        } else {
            let (sql, arguments) = shape.patch(patch)?;
            self.session.run(&sql, arguments).await?
        };
        match changed {
            1 => Ok(true),
            0 if !strict => Ok(false),
            _ => Err(shape.mismatch(&patch.key, "cannot be updated because it does not exist on the target")),
        }
    }
}

async fn insert(shape: &Shape, session: &mut Session, rows: RowBatch, strict: bool) -> Result<()> {
    let wanted = rows.rows() as u64;
    if wanted == 0 {
        return Ok(());
    }
    let rows = Arc::new(rows);
    let inserted = if strict && shape.has_key() {
        session.quick("SAVEPOINT sterna_insert", args([])).await?;
        match shape.insert.run(session, Arc::clone(&rows)).await {
            Ok(inserted) => {
                session.quick("RELEASE sterna_insert", args([])).await?;
                inserted
            }
            Err(error) => {
                session.quick("ROLLBACK TO sterna_insert", args([])).await?;
                let keys = shape.keys_of(&rows)?;
                return match shape.find(session, &keys, true).await? {
                    Some(key) => {
                        Err(shape.mismatch(&key, "cannot be inserted because it already exists on the target"))
                    }
                    None => Err(error),
                };
            }
        }
    } else {
        shape.insert.run(session, rows).await?
    };
    if inserted != wanted {
        let what = format!(
            "table {}: expected to insert {wanted} rows, but SQLite inserted {inserted}",
            shape.insert.table()
        );
        return Err(Error::permanent(Code::ReplayMismatch, what));
    }
    Ok(())
}

#[async_trait]
impl TargetApplier for Applier {
    async fn begin(&mut self) -> Result<Marks> {
        self.begin_write().await?;
        let marks = self.register().await?;
        self.end().await?;
        faults::point(Fault::TargetAfterFence).await?;
        Ok(marks)
    }

    async fn apply(&mut self, changes: NetChanges) -> Result<Vec<Vec<Vec<u8>>>> {
        self.begin_write().await?;
        let applied = self.try_apply(changes).await;
        self.or_end(applied).await
    }

    async fn search(&mut self, search: &Search) -> Result<RowBatch> {
        self.begin_write().await?;
        let found = search::run(&mut self.session, &self.work.tables, search).await;
        self.or_end(found).await
    }

    async fn commit(&mut self, marks: &[(u32, String)]) -> Result<()> {
        self.begin_write().await?;
        let committed = self.try_commit(marks).await;
        self.or_end(committed).await?;
        faults::point(Fault::TargetInDoubt).await
    }

    async fn rollback(&mut self) -> Result<()> {
        if self.is_open {
            self.session.rollback().await?;
            self.is_open = false;
        }
        Ok(())
    }

    async fn alter(&mut self, before: Option<&TablePlan>, table: &TablePlan) -> Result<()> {
        self.rollback().await?;
        self.begin_write().await?;
        let altered = async {
            // The fence prevents a stalled worker with an old epoch from running the DDL.
            let (unit, epoch) = (self.work.unit(), self.work.fence());
            fence::count(&mut self.session, &self.work.job, &unit, epoch).await?;
            self.work.current.still_ours().await?;
            alter::alter(&mut self.session, before, table).await
        };
        if let Err(error) = altered.await {
            self.rollback().await?;
            return Err(error);
        }
        self.end().await?;
        let same = |other: &TablePlan| other.source.name == table.source.name;
        match self.work.tables.iter().position(same) {
            Some(place) => {
                self.work.tables[place] = table.clone();
                self.shapes[place] = Shape::new(table);
            }
            None => {
                self.work.tables.push(table.clone());
                self.shapes.push(Shape::new(table));
            }
        }
        Ok(())
    }

    async fn exchange(&mut self, tables: &[Exchange]) -> Result<()> {
        self.rollback().await?;
        self.begin_write().await?;
        let exchanged = async {
            let (unit, epoch) = (self.work.unit(), self.work.fence());
            fence::count(&mut self.session, &self.work.job, &unit, epoch).await?;
            faults::point(Fault::JoinMidway).await?;
            self.work.current.still_ours().await?;
            exchange::run(&mut self.session, tables).await
        };
        match exchanged.await {
            Ok(()) => self.end().await,
            Err(error) => {
                self.rollback().await?;
                Err(error)
            }
        }
    }
}
