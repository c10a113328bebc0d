//! Databases whose writers can be stopped, all but Sterna's own, for the moment in which the authority
//! over the data moves, and at the side that has lost it for as long as it is fed.
//!
//! Every table gets a **guard**, a trigger that asks the database's **gate**. Making guards takes a lock
//! on each table and, with many, minutes: that is done while the applications work on. Closing the gate
//! takes milliseconds and outlives every crash. Each engine's part is in its `gate`.
//!
//! What no guard sees: DDL, tables that are made meanwhile, TRUNCATE where an engine has no trigger for
//! it. Whoever reads the source's log to its end finds them, or [`Guardable::columns`] does.

use async_trait::async_trait;
use common::check::{Check, End};
use common::code::{Code, ErrorClass, Failure};
use common::cutover::{Number, Stop};
use common::id::JobUid;
use common::schema::{TableRef, TableSchema};

use super::end::Role;
use super::error::{Error, Result};
use super::others::Others;
use crate::fresh::Current;

/// A table whose rows are also rows of its parent table.
#[derive(Clone, Debug)]
pub struct ChildTable {
    pub table: TableRef,
    /// False for an inheritance child.
    pub is_partition: bool,
    /// The statement that separates the table from its parent.
    pub detach_sql: String,
}

/// Begins the names of all guards. Nobody carries, compares or counts them.
pub const GUARDS: &str = "sterna_guard_";

/// An endpoint whose writers can be stopped. Every method can be called again, by another worker too,
/// wherever the first call got to.
#[async_trait]
pub trait Guardable: Send + Sync {
    /// What would be in the way of stopping writers here, or of what comes after it, each with its
    /// figure. Changes nothing; what can't be asked is a failed check itself.
    async fn findings(&self, work: &GuardWork, place: Place) -> Vec<Check>;

    /// The gates that cutovers of any job have left in this database. Changes nothing.
    async fn gates(&self, role: Role) -> Result<Gates> {
        let _ = role;
        let what = "this engine cannot list its cutover write blocks";
        Ok(Gates::Unknown(Failure::new(Code::NotBuilt, what)))
    }

    /// Makes the gate, and the guards that are missing: of the tables, and of others by which their rows
    /// are written. Nobody waits behind it for longer than a moment. A gate that stands is only moved.
    async fn arm(&self, work: &GuardWork, closed: bool) -> Result<()>;

    /// Fails where a guard is missing, past which applications would write unseen. Asked right before anybody
    /// is stopped or held, since it may take seconds; whoever knows at once looks in [`Guardable::close`].
    async fn still_guarded(&self, work: &GuardWork) -> Result<()> {
        let _ = work;
        Ok(())
    }

    /// Closes the gate; returns when whoever had written before has ended and nobody can write any more.
    /// [`super::Followable::log_end`], asked after it, is beyond everything that applications wrote. Where others
    /// stop the writers ([`GuardWork::stop`]) it waits for those who had written, and that is all.
    async fn close(&self, work: &GuardWork) -> Result<()>;

    /// The names of the columns of every table, the job's or not, where the log doesn't tell when one comes; else
    /// none. One quick question: writers stand meanwhile.
    async fn columns(&self, work: &GuardWork) -> Result<Vec<(TableRef, String)>> {
        let _ = work;
        Ok(Vec::new())
    }

    /// Partitions and inheritance children of the job's tables that are not among the job's tables themselves.
    /// Empty where the engine has neither. One quick query, because it also runs while writes are stopped.
    async fn unlisted_children(&self, _work: &GuardWork) -> Result<Vec<ChildTable>> {
        Ok(Vec::new())
    }

    /// Lets writers go on; Ok if there is no gate.
    async fn open(&self, work: &GuardWork) -> Result<()>;

    /// Opens the gate and removes all that [`Guardable::arm`] made; Ok if there is nothing.
    async fn disarm(&self, work: &GuardWork) -> Result<()>;

    /// What every counter would give next, whatever became of the rows that had its values.
    async fn numbers(&self, work: &GuardWork) -> Result<Vec<Number>>;

    /// Moves the counters on to these numbers, and beyond the rows that are there; never back.
    async fn raise(&self, work: &GuardWork, numbers: &[Number]) -> Result<()>;

    /// Like [`Guardable::raise`], for numbers from a server of the same engine. An engine whose counters are
    /// independent of the rows continues exactly there.
    async fn continue_counters(&self, work: &GuardWork, numbers: &[Number]) -> Result<()> {
        self.raise(work, numbers).await
    }

    /// From where on this database tells who writes to a target's tables besides the job that follows into it,
    /// for [`Guardable::others`]. `noted` = what is kept of it; None = that holds, or nothing here tells.
    async fn watch(&self, work: &WatchWork, noted: Option<&str>) -> Result<Option<String>> {
        let _ = (work, noted);
        Ok(None)
    }

    /// Who has written to the tables since then, before their gate was closed.
    async fn others(&self, work: &GuardWork) -> Result<Others> {
        let _ = work;
        Ok(Others::Unknown("this engine cannot detect writes by other clients".to_owned()))
    }
}

/// The result of [`Guardable::gates`].
#[derive(Clone, Debug)]
pub enum Gates {
    Known(Vec<Gate>),
    /// The account cannot tell whether there are any.
    Unknown(Failure),
}

/// One job's gate, as the database records it.
#[derive(Clone, Debug)]
pub struct Gate {
    /// The job's unique id.
    pub job: String,
    /// Applications can write here.
    pub is_open: bool,
    /// The guarded tables. Empty if no guard is visible; the gate then stands for the whole database.
    pub tables: Vec<TableRef>,
}

/// What is watched, see [`Guardable::watch`].
#[derive(Clone, Debug)]
pub struct WatchWork {
    pub job: JobUid,
    /// The fence's unit under which following writes.
    pub unit: String,
    /// All tables of the job, by their numbers.
    pub tables: Vec<TableSchema>,
}

/// What is guarded, and by whom.
#[derive(Clone, Debug)]
pub struct GuardWork {
    /// Names the gate, at both ends alike.
    pub job: JobUid,
    /// The job's name, for the error that applications get.
    pub name: String,
    /// Which end of the job it is.
    pub end: End,
    /// Grows with everything that is done to the job's gates. A gate keeps the highest it was moved by and
    /// refuses lower ones: a worker that slept can't open it any more.
    pub turn: u64,
    /// All tables of the job as they are at this end, by their numbers.
    pub tables: Vec<TableSchema>,
    /// How writers are stopped here.
    pub stop: Stop,
    /// Asked right before every statement that makes, moves or removes something.
    pub current: Current,
}

/// What becomes of an end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// Its writers are stopped, and the other side's changes applied to it afterwards.
    Old,
    /// Closed already, until it gets the authority.
    New,
}

impl GuardWork {
    /// What an application is told that wants to write: at most 128 characters, which is what MySQL shows.
    pub fn refusal(&self) -> String {
        let said = format!(
            "read-only: Sterna moves this database to another server (job {})",
            self.name
        );
        said.chars().take(128).collect()
    }

    /// What gets past that which stops writers here: `triggers`, or where it is `read_only`.
    pub fn gaps(&self, triggers: &str, read_only: &str) -> String {
        let past = match self.stop {
            Stop::Triggers => triggers,
            Stop::ReadOnly => read_only,
            Stop::ByHand | Stop::Hook(_) => "clients that your hook or manual procedure does not stop",
        };
        format!("only {past} can bypass the write block; such writes are detected in the change log")
    }

    /// This kind of database can't be closed as a whole.
    pub fn never_read_only(&self, why: &str, means: &str) -> Check {
        let fix = "set stop = \"triggers\", or configure a hook, under [cutover] in the job file; \
             then apply the file with `sterna apply -f`";
        Check::failed("write-stop-rights", self.end, Code::CutoverRefused, why)
            .means(format!("with stop = \"read-only\", {means}"))
            .fix(fix)
    }

    /// The gate was moved by a later turn.
    pub fn passed(&self, held: &str) -> Error {
        let what = format!(
            "a newer cutover step changed the write block of job {}: its fencing token is \
             {held}, but this worker has {}",
            self.name, self.turn
        );
        Error {
            class: ErrorClass::Fenced,
            failure: Failure::new(Code::Internal, what),
        }
    }

    /// Something was removed that must stand.
    pub fn unguarded(&self) -> Error {
        let what = format!(
            "the write block of job {} is missing on the {}: it was removed outside this job",
            self.name,
            self.end.word()
        );
        Error::permanent(Code::CheckFound, what)
    }

    /// Nobody was in time; `who` = as far as it is known, what is in the way.
    pub fn in_the_way(&self, doing: &str, who: &[String]) -> Error {
        let who = if who.is_empty() {
            "write transactions that the server does not identify".to_owned()
        } else {
            super::answers::listed(who)
        };
        let what = format!("{doing} on the {} timed out waiting for {who}", self.end.word());
        Error::transient(Code::OpenTransaction, what)
    }
}
