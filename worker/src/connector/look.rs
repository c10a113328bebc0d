//! An endpoint as every engine has it: looked at, checked, read.

use async_trait::async_trait;
use common::check::Check;
use common::code::Code;
use common::digest::Digest;
use common::job::{JobSpec, Purpose, TargetMode};
use common::plan::Plan;
use common::schema::{
    EndpointFacts, Engine, InspectedTable, KeySample, SchemaObject, SourceMark, TableRef,
    TableSchema,
};

use super::end::{Machine, Role, Waiting};
use super::error::{Error, Result};
use super::follow::Followable;
use super::gauge::Gauge;
use super::guard::Guardable;
use super::identity::{Sign, Signs};
use super::instance::InstancePin;
use super::pieces::{Piece, Read};
use super::probe::Unknown;
use super::read::{ReadRequest, SourceReader};
use super::row_count::Coverage;
use super::snapshot::{Snapshot, SnapshotRequest};
use super::write::Writable;

/// What `inspect` found at one end.
#[derive(Debug)]
pub struct Inspection {
    pub facts: EndpointFacts,
    /// Every base table, whole; for the target only what is needed to compare names.
    pub tables: Vec<TableSchema>,
    /// Where the endpoint stands now; None = it keeps no usable mark.
    pub mark: Option<SourceMark>,
    /// Views, triggers, types, …: see [`SchemaObject`].
    pub objects: Vec<SchemaObject>,
    /// What exists and can't even be carried on the same engine, a line each.
    pub notes: Vec<String>,
}

/// An endpoint that can be reached. Cheap to clone, opens a connection per reader and writer.
#[async_trait]
pub trait Connector: Send + Sync {
    /// Connects, checks that the endpoint can play `role`, and reads its catalogue. Changes nothing
    /// (a target's writability is asked for, not tried, where trying would leave a trace).
    async fn inspect(&self, role: Role, spec: &JobSpec) -> Result<Inspection>;

    /// Cuts `table` into about `buckets` buckets by sampling its key; an empty sample = it can't.
    async fn sample(&self, table: TableSchema, buckets: u32) -> Result<InspectedTable>;

    /// The same for a table that is written to while its buckets are read: a key stays in its bucket, whatever
    /// becomes of its row.
    async fn sample_living(&self, table: TableSchema, buckets: u32) -> Result<InspectedTable> {
        self.sample(table, buckets).await
    }

    /// Cuts a table that a job has made and filled, and that nobody writes to, into about so many parts to read it
    /// back; an empty sample = it can't.
    async fn sample_target(&self, table: TableSchema, parts: u32) -> Result<KeySample> {
        let _ = (table, parts);
        Ok(KeySample::default())
    }

    /// Of a table that [`Connector::inspect`] doesn't list at the source: there is none. An error says that it may
    /// be there, and isn't shown to the user.
    async fn confirm_gone(&self, table: &TableRef) -> Result<()> {
        let _ = table;
        Ok(())
    }

    /// Where the endpoint stands now.
    async fn mark(&self) -> Result<Option<SourceMark>>;

    /// How many rows a table of the target holds; it counts no further than `most`.
    async fn count(&self, table: &TableRef, most: u64) -> Result<u64>;

    /// `COUNT(*)` over the ranges of `request`, computed by the server. None for an archive.
    async fn count_rows(&self, request: ReadRequest) -> Result<Option<u64>> {
        let _ = request;
        Ok(None)
    }

    /// Counts the whole table and the ranges of `request` in one statement. None for an archive.
    async fn count_coverage(&self, request: ReadRequest) -> Result<Option<Coverage>> {
        let _ = request;
        Ok(None)
    }

    /// A stream over the rows of `request`, one pass, in no particular order.
    async fn read(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>>;

    /// Opens a consistent snapshot, which needs no privilege beyond reading the tables.
    async fn snapshot(&self, _: &SnapshotRequest) -> Result<Box<dyn Snapshot>> {
        Err(Error::permanent(
            Code::NotBuilt,
            "this engine does not support snapshots",
        ))
    }

    /// What isn't in the log, as it is now, in place of that in `objects`: values of sequences, labels of
    /// enum types.
    async fn refresh(&self, objects: &mut Vec<SchemaObject>, spec: &JobSpec) -> Result<()>;

    /// The next pieces of what is kept beside tables; none = that was all.
    async fn pieces(&self, read: Read) -> Result<Vec<Piece>> {
        let _ = read;
        Ok(Vec::new())
    }

    /// What the column of `table` that counts by itself would give next; None = it has none, has
    /// given nothing yet, or the table is gone: that is for whoever follows it to find.
    async fn next_value(&self, table: &TableSchema) -> Result<Option<u64>>;

    /// The accounts that have rights in this database, as statements that make them at another server of
    /// the engine, with what they may do there. Never kept: they hold hashes of passwords.
    async fn accounts(&self, plan: &Plan, spec: &JobSpec) -> Result<Vec<SchemaObject>> {
        let _ = (plan, spec);
        Ok(Vec::new())
    }

    /// Named checks of this end, all of them, whatever fails: what can't be asked is a failed check
    /// itself. Leaves nothing behind: rights are tried where that leaves no trace.
    async fn check(&self, request: CheckRequest) -> Vec<Check> {
        let _ = request;
        Vec::new()
    }

    /// What may exist although [`Connector::inspect`] does not list it. `tables` are those that the
    /// job selected from the listed ones.
    async fn hidden(&self, spec: &JobSpec, tables: &[TableSchema]) -> Result<Vec<Unknown>> {
        let _ = (spec, tables);
        Ok(Vec::new())
    }

    /// Checks that read the rows of a source's `tables`, for some seconds: whether they break their constraints, and
    /// fit the indexes of a target of the engine `to`. None where nobody answers, which other checks tell.
    async fn check_rows(&self, tables: Vec<TableSchema>, to: Engine) -> Vec<Check> {
        let _ = (tables, to);
        Vec::new()
    }

    /// Makes every later connection confirm that it reached the pinned server. Files and archives have no server.
    fn pin_instance(&mut self, pin: InstancePin) {
        let _ = pin;
    }

    /// Reads every stored file that the job needs and compares it with its checksum. Only archives have any.
    async fn verify_checksums(&self, spec: &JobSpec) -> Result<()> {
        let _ = spec;
        Ok(())
    }

    /// By what this database is recognized.
    async fn signs(&self) -> Result<Signs>;

    /// Whether a sign of the other end, of the same engine, is here too.
    async fn sees(&self, sign: &Sign) -> Result<bool>;

    /// Whom sessions of ours wait for at this end, by name; None = nobody, or it can't be told.
    async fn waits_for(&self, waiting: Waiting) -> Result<Option<String>> {
        let _ = waiting;
        Ok(None)
    }

    /// What tells how busy its server is, by a session of its own.
    async fn gauge(&self) -> Result<Box<dyn Gauge>> {
        let what = "this engine has no server whose load can be measured";
        Err(Error::permanent(Code::NotBuilt, what))
    }

    /// What surrounds the server, as far as it tells; the default is a database of this process.
    async fn machine(&self) -> Result<Machine> {
        Ok(Machine::default())
    }

    /// The digest of the rows of `request` as this server folds them itself; comparable with that
    /// of another server of the same engine, and with nothing else. None = it can't, or not as
    /// strongly as [`common::digest::Digest`].
    async fn fold(&self, request: ReadRequest) -> Result<Option<Digest>> {
        let _ = request;
        Ok(None)
    }

    /// What writes to it; an engine that is only read has no such part.
    fn writable(&self) -> Result<&dyn Writable> {
        let what = "this engine cannot be used as a target";
        Err(Error::permanent(Code::NotBuilt, what))
    }

    /// What follows its changes; an engine that keeps no log has no such part.
    fn followable(&self) -> Result<&dyn Followable> {
        let what = "this engine has no change log, so it does not support CDC";
        Err(Error::permanent(Code::NotBuilt, what))
    }

    /// What stops its writers; an engine that nobody can be kept out of has no such part.
    fn guardable(&self) -> Result<&dyn Guardable> {
        let what = "this engine does not support blocking writes for a cutover";
        Err(Error::permanent(Code::NotBuilt, what))
    }
}

/// What [`Connector::check`] is asked.
#[derive(Clone, Debug)]
pub struct CheckRequest {
    pub role: Role,
    pub spec: JobSpec,
    /// At the source the chosen tables; at the target those that are to be made, by the source's
    /// schema. Empty where the source couldn't be read.
    pub tables: Vec<TableSchema>,
    /// What is to be made beside them, as the source has it.
    pub objects: Vec<SchemaObject>,
    /// The other end, if it could be reached.
    pub other: Option<EndpointFacts>,
}

impl CheckRequest {
    /// Whether the job writes to its target.
    pub fn writes(&self) -> bool {
        match &self.spec.purpose {
            Purpose::Migrate => true,
            Purpose::Verify(_) => false,
            Purpose::Repair(options) => !options.dry_run,
        }
    }

    /// Rows are written to tables that are there already.
    pub fn fills(&self) -> bool {
        match &self.spec.purpose {
            Purpose::Migrate => {
                matches!(
                    self.spec.target_mode,
                    TargetMode::Append | TargetMode::Truncate
                )
            }
            Purpose::Verify(_) => false,
            Purpose::Repair(options) => !options.dry_run,
        }
    }

    /// Tables that are there are dropped, with all that belongs to them.
    pub fn replaces(&self) -> bool {
        self.spec.purpose.is_migration() && self.spec.target_mode == TargetMode::Recreate
    }
}
