//! What makes a database a source that is followed: a log of changes that is kept for a job.

use async_trait::async_trait;
use common::change::{LogFacts, LogOrder, LogState, Position, Secured};
use common::code::Code;
use common::id::{JobUid, TableNo};
use common::job::JobSpec;
use common::plan::TablePlan;
use common::schema::TableSchema;
use common::value::RowBatch;

use super::changes::{ChangeStream, FetchRequest, Origin, SecureWork, StreamRequest};
use super::end::Kept;
use super::error::{Error, Result};
use super::read::{ReadRequest, SourceReader};

/// An endpoint whose changes can be followed.
#[async_trait]
pub trait Followable: Send + Sync {
    /// Whether the log can be followed for `tables`: settings, rights, what of the tables isn't in
    /// it and can't be made up for by this job. Changes nothing.
    async fn log_facts(&self, tables: &[TableSchema], spec: &JobSpec) -> Result<LogFacts>;

    /// Whether the log has the rows that foreign keys change by themselves; else see [`common::change::cascade`].
    async fn logs_cascades(&self) -> Result<bool> {
        Ok(true)
    }

    /// Reads the rows that have one of the `values` in these columns now, compared as the source does. Asked only
    /// where the log has no cascades.
    async fn having(
        &self,
        request: ReadRequest,
        columns: &[String],
        values: &RowBatch,
    ) -> Result<Box<dyn SourceReader>> {
        let _ = (request, columns, values);
        Err(Error::permanent(
            Code::NotBuilt,
            "this source does not support searching rows by column value",
        ))
    }

    /// Makes the source keep its log from now on (slot, publication, triggers, under names made of
    /// the job's), then waits until every transaction that was open has ended, with a deadline and an
    /// error that names what is in the way. Repeatable while nothing was copied.
    async fn secure(&self, work: SecureWork) -> Result<Secured>;

    /// Has the log of a job that follows hold these tables too, where the source must be told; before
    /// their rows are read. `sets`: see [`SecureWork::sets_identity`].
    async fn publish(&self, job: &JobUid, tables: &[TablePlan], sets: bool) -> Result<()> {
        let _ = (job, tables, sets);
        Ok(())
    }

    /// The same where the log knows tables by their numbers: `tables` are all of the job's, without
    /// those that are left out. Of those that were `copied` again, changes that come after it are logged.
    async fn watch(
        &self,
        job: &JobUid,
        tables: &[Option<TablePlan>],
        copied: &[TableNo],
    ) -> Result<()> {
        let _ = (job, tables, copied);
        Ok(())
    }

    /// Removes what `secure` made; Ok if there is nothing. Ends a session that uses it.
    async fn release(&self, job: &JobUid) -> Result<()>;

    /// Where the log ends now.
    async fn log_end(&self) -> Result<Position>;

    /// How far `position` is from the log's end and from its beginning.
    async fn log_state(&self, job: &JobUid, position: &Position) -> Result<LogState>;

    /// A [`Position`] from what a user wrote (`--from`), with this server's identity.
    async fn log_position(&self, text: &str) -> Result<Secured>;

    async fn changes(&self, request: StreamRequest) -> Result<Box<dyn ChangeStream>>;

    /// Whether the rows that were read in `snapshot` (see [`super::SourceReader::snapshot`]) hold what a
    /// transaction of the stream did.
    fn is_in(&self, origin: &Origin, snapshot: &str) -> Result<bool>;

    /// `position` moved back to the transaction boundary `order`, keeping what it records about the catalog. None if
    /// this engine's streams lose nothing by starting from an older position instead.
    fn rewind(&self, _position: &Position, _order: LogOrder) -> Option<Position> {
        None
    }

    /// Keeps every row as it is now, until it is dropped. None = the log of this engine has whole
    /// rows, and nobody will ask.
    async fn hold(&self) -> Result<Option<Held>> {
        Ok(None)
    }

    /// Shows at this source that the job is at work, until it is dropped, where [`Followable::kept`] would
    /// tell; ends before that only with an error.
    async fn attend(&self, job: &JobUid) -> Result<()> {
        let _ = job;
        Ok(())
    }

    /// Of tables without a key, which would refuse updates once the log is asked for them: it has whole rows
    /// of them from now on.
    async fn identify(&self, tables: &[TableSchema]) -> Result<()> {
        let _ = tables;
        Ok(())
    }

    /// What following jobs, of this cluster or another, has made here and not removed.
    async fn kept(&self) -> Result<Vec<Kept>> {
        Ok(Vec::new())
    }
}

/// The source as it was at one moment, for rows that the log doesn't hold whole. Kept until it is dropped.
pub struct Held {
    /// Which transactions it holds, see [`Followable::is_in`].
    pub snapshot: String,
    /// The log has all of them before here.
    pub end: LogOrder,
    pub past: Box<dyn Past>,
}

impl Held {
    /// The rows that had these keys, in no order, those that were there.
    pub async fn fetch(&mut self, request: FetchRequest) -> Result<RowBatch> {
        self.past.fetch(request).await
    }
}

/// Rows as they were.
#[async_trait]
pub trait Past: Send {
    /// See [`Held::fetch`].
    async fn fetch(&mut self, request: FetchRequest) -> Result<RowBatch>;
}
