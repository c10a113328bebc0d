//! What makes a database a target: tables are defined in it, partitions are written to it by two-phase
//! commit, changes are applied to it.

use async_trait::async_trait;
use common::change::Mark;
use common::code::Code;
use common::epoch::{Epoch, TxnId};
use common::id::{JobUid, TaskNo};
use common::job::JobSpec;
use common::plan::{Loaded, Plan, TablePlan};
use common::schema::{SchemaObject, TableRef, TableSchema};
use common::snapshot::Outdated;
use common::task::{ResolveUnit, TaskKind};
use common::value::RowBatch;

use super::changes::{ApplyWork, TargetApplier};
use super::error::{Error, Result};
use super::pieces::Piece;
use super::read::{Portion, ReadRequest};
use crate::fresh::Current;

/// An endpoint that can be a target.
#[async_trait]
pub trait Writable: Send + Sync {
    /// Whether each of `tables` exists here and holds a row.
    async fn occupied(&self, tables: &[TableRef]) -> Result<Vec<Occupied>>;

    /// What `define` would run for a whole plan on an empty target, without fence and ledger.
    fn ddl(&self, plan: &Plan) -> Vec<String>;

    /// Tries the definitions of a plan, and leaves nothing of them. None = they can't be tried here.
    async fn rehearse(&self, _: &Plan) -> Result<Option<Rehearsed>> {
        Ok(None)
    }

    /// Runs a create, index, foreign-key or objects task at this target. Repeatable. Registers its session in
    /// the fence first and kills those of older epochs, so that a zombie's DDL can't come late.
    async fn define(&self, work: DefineWork) -> Result<()>;

    /// Writes pieces of what is kept beside tables where this target has others; whether it had.
    async fn put_pieces(&self, work: &DefineWork, pieces: &[Piece]) -> Result<bool> {
        let _ = (work, pieces);
        let what = "this target cannot store large objects: omit --large-objects";
        Err(Error::permanent(Code::Usage, what))
    }

    /// Foreign keys of a table that rows of the source break, and what became of each at this target.
    async fn broken_keys(&self, _: &TablePlan) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// The tables that are here, with their keys. An archive enforces none, and has none to show.
    async fn definitions(&self) -> Result<Vec<TableSchema>> {
        Ok(Vec::new())
    }

    /// Opens a target for the partitions of a job; touches nothing.
    async fn writer(&self, txn: TxnId, table: TablePlan) -> Result<Box<dyn TargetWriter>>;

    /// Deletes committed partitions, whose rows are `rows`, together with their ledger rows. Repeatable: it never
    /// deletes a later copy of them.
    async fn discard_partitions(
        &self,
        work: &DefineWork,
        outdated: &Outdated,
        rows: &ReadRequest,
    ) -> Result<()> {
        let _ = (work, outdated, rows);
        Err(Error::permanent(
            Code::NotBuilt,
            "this target does not support deleting copied partitions",
        ))
    }

    /// See [`TaskKind::Resolve`]. Returns (committed, rolled back).
    async fn resolve(&self, work: ResolveWork) -> Result<(u32, u32)>;

    /// Drops what is left of tables beside others, whose place begins with this; see [`super::beside`].
    async fn discard(&self, place: &str) -> Result<()>;

    async fn applier(&self, work: ApplyWork) -> Result<Box<dyn TargetApplier>>;

    /// The number of partitions of a job in the server's ledger. None for a file or an archive, and if the ledger
    /// table is missing, which every write reports.
    async fn ledger_rows(&self, _: &JobUid) -> Result<Option<u64>> {
        Ok(None)
    }

    /// The mark that a job which follows has left at this target: what the target stands for now.
    /// None = no such job's.
    async fn follow_mark(&self, job: &JobUid) -> Result<Option<Mark>>;

    /// Prepared transactions of ours that the server lists now, for `operator txn list` and tests.
    async fn prepared(&self) -> Result<Vec<TxnId>>;
}

/// What came of [`Writable::rehearse`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Rehearsed {
    pub refused: Vec<Refused>,
    /// Why there may be more.
    pub untried: Option<&'static str>,
}

/// A definition that the target doesn't take.
#[derive(Debug, PartialEq, Eq)]
pub struct Refused {
    /// By which a job leaves it out: its table's, or an object's title.
    pub name: String,
    /// Which part it is, and what the server said.
    pub what: String,
    pub fixes: Vec<String>,
}

impl Refused {
    /// Without the server's address, which would stand before each of many, and in one line.
    pub(super) fn new(name: String, part: &str, error: Error) -> Refused {
        let failure = error.failure;
        let said = failure
            .server_error()
            .map_or(&failure.what, |server| &server.message);
        let said = Vec::from_iter(said.split_whitespace()).join(" ");
        Refused {
            name,
            what: format!("{part}: {said}"),
            fixes: failure.fixes,
        }
    }
}

/// A table of the target before the job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occupied {
    Absent,
    Empty,
    HoldsRows,
}

/// DDL work at the target.
#[derive(Clone, Debug)]
pub struct DefineWork {
    pub job: JobUid,
    pub task: TaskNo,
    pub epoch: Epoch,
    pub kind: TaskKind,
    pub spec: JobSpec,
    pub tables: Vec<TablePlan>,
    pub objects: Vec<SchemaObject>,
    /// Asked right before every statement that makes or destroys something.
    pub current: Current,
}

/// The end of a job at the target.
#[derive(Clone, Debug)]
pub struct ResolveWork {
    pub job: JobUid,
    pub task: TaskNo,
    pub epoch: Epoch,
    pub units: Vec<ResolveUnit>,
    pub drop_bookkeeping: bool,
    /// See [`TaskKind::Resolve`].
    pub completes: bool,
    /// 0 = it isn't known: the job was begun by an older version.
    pub partitions: u32,
}

/// What `begin` found out about older epochs of the partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recovered {
    /// The ledger has the row of this epoch: nothing to copy.
    Committed(Epoch),
    /// Nothing of an older epoch is left and none can come: copy.
    Absent,
}

/// One partition's transaction T in the target. The caller's order is
/// `begin, load*, prepare, commit | rollback`; any error poisons it and only `rollback` may follow.
#[async_trait]
pub trait TargetWriter: Send {
    /// In this order: read what older epochs left, kill their recorded sessions, commit (the one
    /// epoch that was decided) or roll back their prepared transactions, only then raise the fence
    /// to T's epoch, look at the ledger again, and open T. Every wait has a short lock timeout and
    /// the whole a deadline.
    async fn begin(&mut self, decided: Option<Epoch>) -> Result<Recovered>;

    /// While this is small the server is to be spared: `load` leaves it no work for later, when nobody would
    /// rest for it. Most never do.
    fn keep_to(&mut self, _portion: Portion) {}

    /// Appends rows to T. All or an error, here or at `prepare`; a row the server would change or skip
    /// is an error.
    async fn load(&mut self, batch: RowBatch) -> Result<()>;

    /// Whether `load` was refused for a unique key, beside the primary one, that the table has from its first row on.
    /// Most engines get theirs last.
    fn met_duplicate(&self, _refused: &Error) -> bool {
        false
    }

    /// The snapshot the rows were read in, for the ledger row; before `prepare`.
    fn note_snapshot(&mut self, snapshot: String);

    /// Compares what the server says it loaded with `loaded`, then, as the last statements of T,
    /// updates the fence row (must affect 1) and inserts the ledger row, then prepares.
    async fn prepare(&mut self, loaded: Loaded) -> Result<()>;

    /// Ok when the ledger row of T is there for good, however the answer of COMMIT got lost.
    /// Works on a writer that has not seen `begin`: then it finishes what an earlier one prepared.
    async fn commit(&mut self) -> Result<()>;

    /// Ends T without a trace; Ok if there is none. Never undoes a committed T.
    async fn rollback(&mut self) -> Result<()>;
}
