//! The SQLite connector, for sources and targets.
//!
//! A database has a single writer, so partitions are written one at a time, each in a transaction
//! that stays open until the commit decision. Open transactions do not survive a process crash, so
//! recovery relies only on the ledger.

mod apply;
mod archived;
mod cells;
mod check;
mod clauses;
mod ddl;
pub mod demo;
mod discard;
mod error;
mod evidence;
mod fence;
mod follow;
mod forms;
mod gate;
mod insert;
mod inspect;
mod layout;
mod objects;
mod reader;
mod resolve;
mod row;
mod rowid;
mod sample;
mod session;
mod shapes;
mod snapshot;
mod spelling;
mod survey;
mod triggers;
mod types;
mod virtuals;
mod waits;
mod writer;

use std::path::{Path, PathBuf};

use crate::connector::spelling::{Archived, Dynamic};
use crate::connector::{ApplyWork, ChangeStream, Origin, SecureWork, StreamRequest, TargetApplier};
use async_trait::async_trait;
use common::change::{LogFacts, LogState, Mark, Position, Secured};
use common::check::Check;
use common::code::Code;
use common::epoch::TxnId;
use common::fault::Fault;
use common::id::{JobUid, TableNo};
use common::job::{Endpoint, JobSpec};
use common::plan::{Plan, TablePlan};
use common::schema::SchemaObject;
use common::schema::{
    EndpointFacts, Engine, InspectedTable, KeySample, SourceMark, TableRef, TableSchema,
};
use common::snapshot::Outdated;
use common::task::TaskKind;

use self::session::{Access, Session, args, cell, quote};
use super::snapshot::{Snapshot, SnapshotRequest};
use super::{
    CheckRequest, Connector, DefineWork, Error, Followable, Guardable, Inspection, Kind, Occupied,
    ReadRequest, ResolveWork, Result, Role, Sign, Signs, SourceReader, TargetWriter, Waiting,
    Writable,
};
use crate::faults;

/// The connector for one SQLite database file.
#[derive(Clone, Debug)]
pub struct Sqlite {
    path: PathBuf,
}

impl Sqlite {
    /// Creates a connector for `sqlite:PATH` or `sqlite://PATH`. The path is used verbatim, without
    /// URL decoding.
    pub fn new(endpoint: &Endpoint) -> Result<Sqlite> {
        let rest = endpoint.url.strip_prefix("sqlite:").unwrap_or_default();
        let path = rest.strip_prefix("//").unwrap_or(rest);
        if path.is_empty() || path.contains(":memory:") || path.contains('\0') {
            let what = format!("{}: a SQLite URL must specify a database file, for example sqlite:shop.db", endpoint.url);
            return Err(Error::permanent(Code::Usage, what));
        }
        // Use an absolute path so that SQLite never interprets it as a `file:` URI.
        match std::path::absolute(path) {
            Ok(path) => Ok(Sqlite { path }),
            Err(error) => Err(Error::permanent(Code::Usage, format!("cannot resolve path {path}: {error}"))),
        }
    }

    fn refuse(&self, code: Code, why: &str) -> Error {
        Error::permanent(code, format!("{} {why}", self.path.display()))
    }

    /// Returns whether the database file exists. Fails if the path is a directory.
    async fn exists(&self) -> Result<bool> {
        match tokio::fs::metadata(&self.path).await {
            Ok(found) if found.is_dir() => Err(self.refuse(Code::NoSuchDatabase, "is a directory, not a database file")),
            Ok(_) => Ok(true),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(self.refuse(Code::Unreachable, &format!("cannot be accessed: {error}"))),
        }
    }

    async fn open(&self, role: Role, access: Access) -> Result<Session> {
        Session::open(&self.path, role, access, 64).await
    }

    async fn open_source(&self) -> Result<Session> {
        if !self.exists().await? {
            return Err(self.refuse(Code::NoSuchDatabase, "does not exist"));
        }
        self.open(Role::Source, Access::Read).await
    }

    async fn inspect_source(&self, spec: &JobSpec) -> Result<Inspection> {
        let mut session = self.open_source().await?;
        let mark = evidence::mark(&self.path).await?;
        let facts = facts(&mut session).await?;
        let mut tables = inspect::catalogue(&mut session).await?;
        let bytes = file_bytes(&mut session).await?;
        // Skip excluded tables, which may be unreadable because of an application-defined
        // collation.
        let chosen = |table: &&mut TableSchema| !spec.select(&[&table.name]).0.is_empty();
        for table in tables.iter_mut().filter(chosen) {
            let (rows, bytes) = sample::estimate(&mut session, table, bytes).await?;
            table.rows_estimate = rows;
            table.bytes_estimate = bytes;
        }
        let mut notes = forms::fit(&mut session, &mut tables, spec).await?;
        let names: Vec<&str> = tables.iter().map(|table| table.name.as_str()).collect();
        let (chosen, _) = spec.select(&names);
        let (objects, not_carried) = objects::objects(&mut session, &chosen).await?;
        notes.extend(not_carried);
        if session.is_wide().await? {
            notes.push("the source text encoding is UTF-16; a new target database uses UTF-8".to_owned());
        }
        session.close().await;
        Ok(Inspection {
            facts,
            tables,
            mark: Some(mark),
            objects,
            notes,
        })
    }

    async fn inspect_target(&self) -> Result<Inspection> {
        if !self.exists().await? {
            self.check_directory().await?;
            let mut session =
                Session::open(Path::new(":memory:"), Role::Target, Access::Create, 2).await?;
            let facts = facts(&mut session).await?;
            session.close().await;
            return Ok(Inspection {
                facts,
                tables: Vec::new(),
                mark: None,
                objects: Vec::new(),
                notes: Vec::new(),
            });
        }
        self.check_permission(&self.path).await?;
        let mut session = self.open(Role::Target, Access::Write).await?;
        let facts = facts(&mut session).await?;
        // Test write access by acquiring and releasing the write lock. A lock held by another
        // process is not an error.
        match session.begin_write(0).await {
            Ok(()) => session.rollback().await?,
            Err(error) if error.class == common::code::ErrorClass::Transient => {}
            Err(error) => return Err(error),
        }
        let tables = inspect::catalogue(&mut session).await?;
        session.close().await;
        Ok(Inspection {
            facts,
            tables,
            mark: None,
            objects: Vec::new(),
            notes: Vec::new(),
        })
    }

    /// Fails if `path` has no write permission. SQLite would silently open such a file read-only.
    /// The check also applies to root, to respect the owner's intent.
    async fn check_permission(&self, path: &Path) -> Result<()> {
        match tokio::fs::metadata(path).await {
            Ok(found) if found.permissions().readonly() => {
                let what = format!("{} is read-only", path.display());
                Err(Error::permanent(Code::TargetReadOnly, what))
            }
            Ok(_) => Ok(()),
            Err(error) => {
                let what = format!("cannot access {}: {error}", path.display());
                Err(Error::permanent(Code::NoSuchDatabase, what))
            }
        }
    }

    /// Checks that files can be created in the database's directory.
    async fn check_directory(&self) -> Result<()> {
        let directory = self.path.parent().unwrap_or(Path::new("/"));
        self.check_permission(directory).await?;
        let mut probe = self.path.clone().into_os_string();
        probe.push(".sterna-check");
        let made = tokio::fs::File::create_new(&probe).await;
        match made {
            Ok(_) => {
                // A failure only leaves an empty file with a recognizable name.
                let _ = tokio::fs::remove_file(&probe).await;
                Ok(())
            }
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => Ok(()),
            Err(error) => {
                let what = format!(
                    "cannot create a file in directory {}: {error}",
                    directory.display()
                );
                Err(Error::permanent(Code::TargetReadOnly, what))
            }
        }
    }
}

async fn facts(session: &mut Session) -> Result<EndpointFacts> {
    let row = session.row("SELECT sqlite_version()", args([])).await?;
    let version = row.map(|row| cell(&row, 0)).transpose()?;
    Ok(EndpointFacts {
        archive: None,
        folds_names: true,
        engine: Engine::Sqlite,
        version: version.unwrap_or_default(),
        durable_prepare: false,
        writers_max: 1,
        schema: None,
    })
}

async fn file_bytes(session: &mut Session) -> Result<u64> {
    let pages = session.number("PRAGMA page_count", args([])).await?;
    let size = session.number("PRAGMA page_size", args([])).await?;
    Ok(pages.unwrap_or(0).unsigned_abs() * size.unwrap_or(0).unsigned_abs())
}

pub(super) const KIND: Kind = Kind {
    open: |endpoint, _| Ok(Box::new(Sqlite::new(endpoint)?)),
    beside: apply::beside,
    archived: Archived {
        spelling: spelling::spelling,
        dynamic: Some(Dynamic {
            survey: archived::survey,
            canonical: archived::canonical,
        }),
        order: follow::order_of,
        moments: |_| None,
    },
};

#[async_trait]
impl Connector for Sqlite {
    async fn inspect(&self, role: Role, spec: &JobSpec) -> Result<Inspection> {
        match role {
            Role::Source => self.inspect_source(spec).await,
            Role::Target => self.inspect_target().await,
        }
    }

    async fn sample(&self, table: TableSchema, buckets: u32) -> Result<InspectedTable> {
        let rowid = rowid::rowid_name(&table);
        sample::sample(self.open_source().await?, table, rowid, buckets).await
    }

    async fn sample_living(&self, table: TableSchema, buckets: u32) -> Result<InspectedTable> {
        let rowid = rowid::lasting_rowid(&table);
        sample::sample(self.open_source().await?, table, rowid, buckets).await
    }

    async fn sample_target(&self, table: TableSchema, parts: u32) -> Result<KeySample> {
        let (session, rowid) = (
            self.open(Role::Target, Access::Read).await?,
            rowid::rowid_name(&table),
        );
        Ok(sample::sample(session, table, rowid, parts).await?.key)
    }

    async fn mark(&self) -> Result<Option<SourceMark>> {
        evidence::mark(&self.path).await.map(Some)
    }

    async fn count(&self, table: &TableRef, most: u64) -> Result<u64> {
        let mut session = self.open(Role::Target, Access::Read).await?;
        let name = quote(&table.name);
        let sql = format!("SELECT count(*) FROM (SELECT 1 FROM {name} LIMIT {most})");
        let rows = session.number(&sql, args([])).await?;
        session.close().await;
        Ok(rows.map_or(0, i64::unsigned_abs))
    }

    async fn count_rows(&self, request: ReadRequest) -> Result<Option<u64>> {
        let mut session = self.open(Role::Source, Access::Read).await?;
        let count = reader::count::on_session(&mut session, &request).await?;
        session.close().await;
        Ok(Some(count))
    }

    async fn count_coverage(&self, request: ReadRequest) -> Result<Option<super::Coverage>> {
        let session = self.open(Role::Source, Access::Read).await?;
        reader::count::coverage(session, &request).await.map(Some)
    }

    async fn read(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>> {
        if !self.exists().await? {
            return Err(self.refuse(Code::NoSuchDatabase, "does not exist"));
        }
        let mut session = self.open(Role::Source, Access::Read).await?;
        let wide = session.is_wide().await?;
        Ok(Box::new(
            reader::Reader::start(session, request, wide).await?,
        ))
    }

    async fn snapshot(&self, request: &SnapshotRequest) -> Result<Box<dyn Snapshot>> {
        Ok(Box::new(snapshot::open(&self.path, request).await?))
    }

    async fn refresh(&self, objects: &mut Vec<SchemaObject>, _: &JobSpec) -> Result<()> {
        follow::refresh(&self.path, objects).await
    }

    async fn next_value(&self, table: &TableSchema) -> Result<Option<u64>> {
        follow::next_value(&self.path, table).await
    }

    async fn check(&self, request: CheckRequest) -> Vec<Check> {
        check::run(self, &request).await
    }

    async fn check_rows(&self, tables: Vec<TableSchema>, to: Engine) -> Vec<Check> {
        check::rows::run(self, &tables, to).await
    }

    async fn signs(&self) -> Result<Signs> {
        Ok(Signs {
            own: vec![Sign::of_file(&self.path)],
            upstream: Vec::new(),
            folds_names: true,
            held: None,
        })
    }

    async fn sees(&self, sign: &Sign) -> Result<bool> {
        Ok(Sign::of_file(&self.path).is_file_of(sign))
    }

    async fn waits_for(&self, _: Waiting) -> Result<Option<String>> {
        Ok(waits::waits_for(&self.path).await)
    }

    fn writable(&self) -> Result<&dyn Writable> {
        Ok(self)
    }

    fn followable(&self) -> Result<&dyn Followable> {
        Ok(self)
    }

    fn guardable(&self) -> Result<&dyn Guardable> {
        Ok(self)
    }
}

#[async_trait]
impl Writable for Sqlite {
    async fn occupied(&self, tables: &[TableRef]) -> Result<Vec<Occupied>> {
        if !self.exists().await? {
            return Ok(vec![Occupied::Absent; tables.len()]);
        }
        let mut session = self.open(Role::Target, Access::Read).await?;
        let mut found = Vec::with_capacity(tables.len());
        for table in tables {
            found.push(occupied(&mut session, &table.name).await?);
        }
        session.close().await;
        Ok(found)
    }

    async fn definitions(&self) -> Result<Vec<TableSchema>> {
        let mut session = self.open(Role::Target, Access::Read).await?;
        let tables = inspect::catalogue(&mut session).await?;
        session.close().await;
        Ok(tables)
    }

    fn ddl(&self, plan: &Plan) -> Vec<String> {
        ddl::statements(plan)
    }

    async fn define(&self, work: DefineWork) -> Result<()> {
        if matches!(work.kind, TaskKind::Create) {
            faults::point(Fault::CreateBeforeBooks).await?;
        }
        // Check the lease first, because opening the database creates the file.
        work.current.still_ours().await?;
        let mut session = self.open(Role::Target, Access::Create).await?;
        let defined = ddl::define(&mut session, &work).await;
        session.close().await;
        defined
    }

    async fn writer(&self, txn: TxnId, table: TablePlan) -> Result<Box<dyn TargetWriter>> {
        let writer = writer::Writer::new(self.path.clone(), txn, &table);
        Ok(Box::new(writer))
    }

    async fn discard_partitions(
        &self,
        work: &DefineWork,
        outdated: &Outdated,
        rows: &ReadRequest,
    ) -> Result<()> {
        discard::run(
            self.open(Role::Target, Access::Write).await?,
            &work.job,
            outdated,
            rows,
        )
        .await
    }

    async fn resolve(&self, work: ResolveWork) -> Result<(u32, u32)> {
        if !self.exists().await? {
            return Ok((0, 0));
        }
        resolve::run(&self.path, &work).await
    }

    async fn discard(&self, place: &str) -> Result<()> {
        if !self.exists().await? {
            return Ok(());
        }
        let mut session = self.open(Role::Target, Access::Write).await?;
        let discarded = apply::discard(&mut session, place).await;
        session.close().await;
        discarded
    }

    async fn applier(&self, work: ApplyWork) -> Result<Box<dyn TargetApplier>> {
        apply::open(&self.path, work).await
    }

    async fn follow_mark(&self, job: &JobUid) -> Result<Option<Mark>> {
        if !self.exists().await? {
            return Ok(None);
        }
        let mut session = self.open(Role::Target, Access::Read).await?;
        let mark = fence::mark(&mut session, job).await;
        session.close().await;
        mark
    }

    async fn prepared(&self) -> Result<Vec<TxnId>> {
        // SQLite has no prepared transactions. An open transaction is visible only to its own
        // process.
        Ok(Vec::new())
    }
}

#[async_trait]
impl Followable for Sqlite {
    async fn log_facts(&self, tables: &[TableSchema], _: &JobSpec) -> Result<LogFacts> {
        follow::log_facts(&self.path, tables).await
    }

    async fn secure(&self, work: SecureWork) -> Result<Secured> {
        follow::secure(&self.path, work).await
    }

    async fn watch(
        &self,
        job: &JobUid,
        tables: &[Option<TablePlan>],
        copied: &[TableNo],
    ) -> Result<()> {
        follow::watch(&self.path, job, tables, copied).await
    }

    async fn release(&self, job: &JobUid) -> Result<()> {
        follow::release(&self.path, job).await
    }

    async fn log_end(&self) -> Result<Position> {
        follow::log_end(&self.path).await
    }

    async fn log_state(&self, job: &JobUid, position: &Position) -> Result<LogState> {
        follow::log_state(&self.path, job, position).await
    }

    async fn log_position(&self, text: &str) -> Result<Secured> {
        follow::log_position(&self.path, text).await
    }

    async fn changes(&self, request: StreamRequest) -> Result<Box<dyn ChangeStream>> {
        follow::changes(&self.path, request).await
    }

    fn is_in(&self, origin: &Origin, snapshot: &str) -> Result<bool> {
        follow::is_in(origin, snapshot)
    }
}

async fn occupied(session: &mut Session, table: &str) -> Result<Occupied> {
    let sql = "SELECT count(*) FROM sqlite_master WHERE type IN ('table', 'view') \
               AND name = ? COLLATE NOCASE";
    if session.number(sql, args([table])).await? != Some(1) {
        return Ok(Occupied::Absent);
    }
    let sql = format!("SELECT 1 FROM {} LIMIT 1", quote(table));
    Ok(match session.row(&sql, args([])).await? {
        Some(_) => Occupied::HoldsRows,
        None => Occupied::Empty,
    })
}
