//! The engine-independent part of applying CDC changes: fencing, call order and checkpoints. Each
//! connector supplies the statements that write rows.
//!
//! Changes are applied exactly once. Rows and checkpoints commit in one transaction, which also
//! updates the fence row and requires it to still hold this applier's epoch **and** session. If a
//! commit is in doubt, the caller opens a new applier. Its `begin` raises the fence and waits for
//! the previous session to end before reading the checkpoints, so they reflect every transaction
//! that can ever commit.

use async_trait::async_trait;
use common::code::Code;
use common::fault::Fault;
use common::id::PartitionNo;
use common::plan::TablePlan;
use common::value::RowBatch;

use super::books::{Books, Claim, Raised, gone};
use super::{Answer, Refusal, Server, deadline, kill, look_again};
use crate::connector::changes::{ApplyWork, Exchange, Marks, TargetApplier};
use crate::connector::search::Search;
use crate::connector::{Error, Result};
use crate::faults;
use common::change::net::NetChanges;

/// The key values of rows that partial updates did not find.
pub type Keys = Vec<Vec<Vec<u8>>>;

/// The engine-specific operations for applying changes.
#[async_trait]
pub trait Engine: Send + Sync {
    type Session: Server;

    /// The statement that starts a transaction. It must also work at the start of a multi-statement
    /// query.
    const BEGIN: &'static str;

    /// Opens a session and locates the metadata tables, if they exist.
    async fn connect(&self) -> Result<(Self::Session, Option<Books>)>;

    /// Configures the session for writing, after it has acquired the fence.
    async fn settle(&mut self, session: &mut Self::Session) -> Result<()>;

    /// Applies the changes in the current transaction. The SQL text `begin` must be sent before the
    /// first statement.
    async fn apply(
        &mut self,
        session: &mut Self::Session,
        begin: &str,
        changes: NetChanges,
    ) -> Result<Keys>;

    /// Returns the matching target rows. See [`TargetApplier::search`].
    async fn search(&self, session: &mut Self::Session, search: &Search) -> Result<RowBatch>;

    /// Returns the SQL expression added to the fence row's counter at commit. It must be positive
    /// on servers that skip updates which leave a row unchanged.
    fn counted(&mut self, session: &Self::Session) -> String {
        let _ = session;
        "1".to_owned()
    }

    /// Runs several statements in one round trip and returns the number of rows that each matched
    /// or inserted.
    async fn run_all(&self, session: &mut Self::Session, sql: &str) -> Answer<Vec<u64>>;

    /// Alters a target table and returns the session. See [`TargetApplier::alter`].
    async fn alter(
        &mut self,
        session: Self::Session,
        before: Option<&TablePlan>,
        table: &TablePlan,
    ) -> Result<Self::Session>;

    /// Swaps in staging tables and returns the session. See [`TargetApplier::exchange`].
    async fn exchange(
        &mut self,
        session: Self::Session,
        tables: &[Exchange],
    ) -> Result<Self::Session>;

    /// Detaches a table partition. See [`TargetApplier::detach`].
    async fn detach(&mut self, session: &mut Self::Session, partition: &TablePlan) -> Result<()> {
        let _ = (session, partition);
        Ok(())
    }
}

/// The state of an applier's session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The applier has not connected yet.
    Fresh,
    Ready,
    /// A transaction is open.
    Open,
    /// An operation failed or was cancelled, so the applier is unusable.
    Poisoned,
}

/// A [`TargetApplier`] that adds fencing and checkpoints to an engine's apply operations.
pub struct Applier<E: Engine> {
    engine: E,
    work: ApplyWork,
    stage: Stage,
    /// The session, the metadata tables, and the claim recorded in the fence row.
    at: Option<(E::Session, Books, Claim)>,
}

impl<E: Engine> Applier<E> {
    pub fn new(engine: E, work: ApplyWork) -> Applier<E> {
        Applier {
            engine,
            work,
            stage: Stage::Fresh,
            at: None,
        }
    }

    /// Starts an operation if the applier is in one of the states `from`, and returns that state.
    /// The applier stays poisoned until the operation succeeds, which also covers a dropped future.
    fn step(&mut self, from: &[Stage]) -> Result<Stage> {
        let stage = std::mem::replace(&mut self.stage, Stage::Poisoned);
        if from.contains(&stage) {
            return Ok(stage);
        }
        let what = format!(
            "apply lane {} of job {} is unusable because an earlier operation failed",
            self.work.lane, self.work.job
        );
        Err(Error::transient(Code::Internal, what))
    }
}

/// Takes ownership of an apply lane. If the previous session has locked the fence row, its
/// transaction is about to commit or is hung; that session is terminated and the claim is retried.
async fn enroll<S: Server>(server: &mut S, books: &Books, work: &ApplyWork) -> Result<Claim> {
    let (deadline, unit) = (deadline(), work.unit());
    let claim = Claim {
        epoch: work.fence(),
        session: server.id().await?,
    };
    loop {
        let before = books.holder(server, &work.job, &unit).await?;
        if let Some(held) = before.filter(|held| held.epoch > claim.epoch) {
            return Err(Error::fenced(held.epoch, claim.epoch));
        }
        let raised = books.raise(server, &work.job, &unit, claim, false).await?;
        if let Some(before) = before {
            kill(server, before.session, deadline).await?;
        }
        match raised {
            Raised::Done => return Ok(claim),
            Raised::Higher(held) => return Err(Error::fenced(held, claim.epoch)),
            Raised::Gone => return Err(gone()),
            Raised::Waits => {
                look_again(deadline, || format!("timed out waiting for the lock on the target's fence row of work unit \
                     {unit}")).await?;
            }
        }
    }
}

async fn read_marks<S: Server>(server: &mut S, books: &Books, work: &ApplyWork) -> Answer<Marks> {
    let (job, mut marks) = (&work.job, Marks::default());
    let lanes = format!(
        "SELECT lane, mark FROM {} WHERE job = '{job}'",
        books.follow
    );
    for row in server.query(&lanes).await? {
        if let [Some(lane), Some(mark)] = row.as_slice() {
            let lane = lane.parse().unwrap_or_default();
            marks.lanes.insert(lane, mark.clone());
        }
    }
    let snapshots = format!(
        "SELECT part, snapshot FROM {} WHERE job = '{job}' AND snapshot IS NOT NULL",
        books.ledger
    );
    for row in server.query(&snapshots).await? {
        if let [Some(part), Some(snapshot)] = row.as_slice() {
            let part = PartitionNo(part.parse().unwrap_or_default());
            marks.snapshots.insert(part, snapshot.clone());
        }
    }
    Ok(marks)
}

#[async_trait]
impl<E: Engine> TargetApplier for Applier<E> {
    async fn begin(&mut self) -> Result<Marks> {
        self.step(&[Stage::Fresh, Stage::Ready])?;
        let (mut session, books) = self.engine.connect().await?;
        let books = books.ok_or_else(gone)?;
        let claim = enroll(&mut session, &books, &self.work).await?;
        let marks = match read_marks(&mut session, &books, &self.work).await {
            Err(failed) if failed.refusal == Some(Refusal::NoSuchTable) => return Err(gone()),
            marks => marks?,
        };
        self.engine.settle(&mut session).await?;
        self.at = Some((session, books, claim));
        self.stage = Stage::Ready;
        Ok(marks)
    }

    async fn apply(&mut self, changes: NetChanges) -> Result<Keys> {
        let begin = match self.step(&[Stage::Ready, Stage::Open])? {
            Stage::Open => String::new(),
            _ => format!("{}; ", E::BEGIN),
        };
        let Some((session, ..)) = &mut self.at else {
            return Err(gone());
        };
        let missed = self.engine.apply(session, &begin, changes).await?;
        self.stage = Stage::Open;
        Ok(missed)
    }

    async fn search(&mut self, search: &Search) -> Result<RowBatch> {
        let stage = self.step(&[Stage::Ready, Stage::Open])?;
        let (session, ..) = self.at.as_mut().ok_or_else(gone)?;
        let found = self.engine.search(session, search).await?;
        self.stage = stage;
        Ok(found)
    }

    async fn commit(&mut self, marks: &[(u32, String)]) -> Result<()> {
        let begin = match self.step(&[Stage::Ready, Stage::Open])? {
            Stage::Open => String::new(),
            _ => format!("{}; ", E::BEGIN),
        };
        let Some((session, books, claim)) = &mut self.at else {
            return Err(gone());
        };
        faults::point(Fault::TargetBeforeBooks).await?;
        let (job, unit) = (&self.work.job, self.work.unit());
        let counted = self.engine.counted(session);
        let mut sql = format!(
            "{begin}UPDATE {} SET n = n + {counted} WHERE job = '{job}' AND unit = '{unit}' AND \
             epoch = {} AND session = {} AND session_start = {}",
            books.fence, claim.epoch.0, claim.session.number, claim.session.started
        );
        for (lane, mark) in marks {
            sql.push_str(&format!(
                "; UPDATE {} SET mark = {} WHERE job = '{job}' AND lane = {lane}",
                books.follow,
                E::Session::text(mark)
            ));
        }
        let counts = match self.engine.run_all(session, &sql).await {
            Err(failed) if failed.refusal == Some(Refusal::NoSuchTable) => return Err(gone()),
            counts => counts?,
        };
        let counts = counts.get(usize::from(!begin.is_empty())..).unwrap_or(&[]);
        if counts.first() != Some(&1) {
            let held = books.holder(session, job, &unit).await?.ok_or_else(gone)?;
            if held.epoch > claim.epoch {
                return Err(Error::fenced(held.epoch, claim.epoch));
            }
            let what = format!("another session has taken over work unit {unit} of job {job}");
            return Err(Error::transient(Code::InDoubt, what));
        }
        for (at, (lane, mark)) in marks.iter().enumerate() {
            if counts.get(at + 1) == Some(&1) {
                continue;
            }
            let insert = format!(
                "INSERT INTO {} (job, lane, mark) VALUES ('{job}', {lane}, {})",
                books.follow,
                E::Session::text(mark)
            );
            if session.execute(&insert).await? != 1 {
                let what = format!("the target did not store the CDC checkpoint of work unit {unit} of job \
                     {job}");
                return Err(Error::permanent(Code::TargetRejected, what));
            }
        }
        faults::point(Fault::TargetAfterBooks).await?;
        session.execute("COMMIT").await?;
        faults::point(Fault::TargetInDoubt).await?;
        self.stage = Stage::Ready;
        Ok(())
    }

    async fn rollback(&mut self) -> Result<()> {
        if let (Stage::Open, Some((session, ..))) =
            (self.step(&[Stage::Ready, Stage::Open])?, &mut self.at)
        {
            session.execute("ROLLBACK").await?;
        }
        self.stage = Stage::Ready;
        Ok(())
    }

    async fn alter(&mut self, before: Option<&TablePlan>, table: &TablePlan) -> Result<()> {
        self.step(&[Stage::Ready])?;
        let Some((session, books, claim)) = self.at.take() else {
            return Err(gone());
        };
        self.work.current.still_ours().await?;
        let session = self.engine.alter(session, before, table).await?;
        self.at = Some((session, books, claim));
        self.stage = Stage::Ready;
        Ok(())
    }

    async fn exchange(&mut self, tables: &[Exchange]) -> Result<()> {
        self.step(&[Stage::Ready])?;
        let Some((session, books, claim)) = self.at.take() else {
            return Err(gone());
        };
        self.work.current.still_ours().await?;
        let session = self.engine.exchange(session, tables).await?;
        self.at = Some((session, books, claim));
        self.stage = Stage::Ready;
        Ok(())
    }

    async fn detach(&mut self, partition: &TablePlan) -> Result<()> {
        self.step(&[Stage::Ready])?;
        let (session, ..) = self.at.as_mut().ok_or_else(gone)?;
        self.work.current.still_ours().await?;
        self.engine.detach(session, partition).await?;
        self.stage = Stage::Ready;
        Ok(())
    }
}
