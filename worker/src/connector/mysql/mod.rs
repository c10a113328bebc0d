//! The MySQL and MariaDB connector.
//!
//! It implements the connector traits for schema inspection, reading, bulk loading, change data
//! capture (CDC) and cutover. Both flavors share one implementation, which detects their
//! differences at run time.

mod accounts;
mod apply;
pub mod binlog;
mod carry;
mod check;
mod columns;
mod connect;
mod ddl;
mod define;
mod definition;
mod discard;
mod error;
mod evidence;
mod fence;
mod fold;
mod follow;
mod galera;
mod garbled;
mod gate;
mod gauge;
mod grants;
mod guard;
#[doc(hidden)]
pub mod infile;
mod inspect;
mod load;
mod objects;
mod own_name;
mod packet;
mod pinned;
mod quote;
mod reader;
mod rehearsal;
mod replica;
mod rows;
mod sample;
mod service;
mod session;
mod snapshot;
mod spelling;
mod target;
mod tls;
mod transactions;
mod types;
mod variables;
mod visibility;
mod waits;
mod writer;
mod xa;

use crate::connector::probe::Unknown;
use crate::connector::spelling::Archived;
use crate::connector::{
    ApplyWork, ChangeStream, CheckRequest, Machine, Origin, SecureWork, StreamRequest,
    TargetApplier, Waiting,
};
use async_trait::async_trait;
use common::change::{LogFacts, LogState, Mark, Position, Secured};
use common::check::Check;
use common::digest::Digest;
use common::epoch::TxnId;
use common::id::JobUid;
use common::job::{Endpoint, JobSpec};
use common::plan::{Plan, TablePlan};
use common::schema::SchemaObject;
use common::schema::{Engine, InspectedTable, KeySample, SourceMark, TableRef, TableSchema};
use common::snapshot::Outdated;
use common::value::RowBatch;

use self::session::{Duty, Host};
use super::snapshot::{Snapshot, SnapshotRequest};
use super::{
    Connector, DefineWork, Followable, Gauge, Guardable, Inspection, Kind, Occupied, ReadRequest,
    ResolveWork, Result, Role, Sign, Signs, SourceReader, TargetWriter, Writable, recovery,
};
use crate::secret::Secrets;

/// A connector for one MySQL or MariaDB database.
#[derive(Clone)]
pub struct Mysql {
    host: Host,
}

impl Mysql {
    pub fn new(endpoint: &Endpoint, secrets: &Secrets) -> Result<Mysql> {
        Ok(Mysql {
            host: Host::new(endpoint, secrets.password(endpoint)?)?,
        })
    }
}

/// The warning for point-in-time restores of MariaDB backups. MariaDB logs only the time of a
/// transaction's last statement, whereas MySQL also logs the commit time.
const MOMENTS: &str = "MariaDB's binlog records when a transaction's last statement started, not when it \
     committed: transactions still running at the requested time may be included; use \
     --to-position for an exact result";

pub(super) const KIND: Kind = Kind {
    open: |endpoint, secrets| Ok(Box::new(Mysql::new(endpoint, secrets)?)),
    beside: apply::beside,
    archived: Archived {
        spelling: spelling::spelling,
        dynamic: None,
        order: binlog::position::order_of,
        moments: |version| version.contains("MariaDB").then_some(MOMENTS),
    },
};

#[async_trait]
impl Connector for Mysql {
    async fn inspect(&self, role: Role, spec: &JobSpec) -> Result<Inspection> {
        inspect::inspect(&self.host, role, spec).await
    }

    async fn sample(&self, table: TableSchema, buckets: u32) -> Result<InspectedTable> {
        inspect::refuse_unsupported(&table)?;
        let mut session = self.host.open(Role::Source, Duty::Read).await?;
        let key = sample::sample(&mut session, &self.host.database, &table, buckets).await?;
        Ok(InspectedTable { schema: table, key })
    }

    async fn sample_target(&self, table: TableSchema, parts: u32) -> Result<KeySample> {
        let mut session = self.host.open(Role::Target, Duty::Read).await?;
        sample::sample(&mut session, &self.host.database, &table, parts).await
    }

    async fn confirm_gone(&self, table: &TableRef) -> Result<()> {
        follow::confirm_gone(&self.host, table).await
    }

    async fn mark(&self) -> Result<Option<SourceMark>> {
        let mut session = self.host.open(Role::Source, Duty::Read).await?;
        evidence::mark(&mut session).await
    }

    async fn count(&self, table: &TableRef, most: u64) -> Result<u64> {
        let mut session = self.host.open(Role::Target, Duty::Read).await?;
        let database = table.schema.as_deref().unwrap_or(&self.host.database);
        let name = format!("{}.{}", quote::ident(database), quote::ident(&table.name));
        let sql = format!("SELECT COUNT(*) FROM (SELECT 1 FROM {name} LIMIT {most}) AS rows_of_it");
        let rows = session.cell(&sql).await?;
        Ok(rows.and_then(|rows| rows.parse().ok()).unwrap_or(0))
    }

    async fn count_rows(&self, request: ReadRequest) -> Result<Option<u64>> {
        let mut session = self.host.open(Role::Source, Duty::Read).await?;
        reader::count::on_session(&mut session, &self.host, &request)
            .await
            .map(Some)
    }

    async fn count_coverage(&self, request: ReadRequest) -> Result<Option<super::Coverage>> {
        reader::count::coverage(&self.host, &request)
            .await
            .map(Some)
    }

    async fn read(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(reader::Reader::open(&self.host, &request).await?))
    }

    async fn check(&self, request: CheckRequest) -> Vec<Check> {
        check::run(&self.host, &request).await
    }

    async fn hidden(&self, _: &JobSpec, tables: &[TableSchema]) -> Result<Vec<Unknown>> {
        visibility::hidden(&self.host, tables).await
    }

    async fn check_rows(&self, tables: Vec<TableSchema>, to: Engine) -> Vec<Check> {
        check::rows::run(&self.host, tables, to).await
    }

    async fn fold(&self, request: ReadRequest) -> Result<Option<Digest>> {
        fold::run(&self.host, &request).await
    }

    async fn machine(&self) -> Result<Machine> {
        follow::machine(&self.host).await
    }

    async fn snapshot(&self, request: &SnapshotRequest) -> Result<Box<dyn Snapshot>> {
        Ok(Box::new(snapshot::open(&self.host, request).await?))
    }

    async fn refresh(&self, objects: &mut Vec<SchemaObject>, _: &JobSpec) -> Result<()> {
        follow::refresh(&self.host, objects).await
    }

    async fn accounts(&self, plan: &Plan, _: &JobSpec) -> Result<Vec<SchemaObject>> {
        accounts::read(&self.host, plan).await
    }

    async fn waits_for(&self, waiting: Waiting) -> Result<Option<String>> {
        waits::waits_for(&self.host, waiting).await
    }

    async fn gauge(&self) -> Result<Box<dyn Gauge>> {
        Ok(Box::new(gauge::open(&self.host).await?))
    }

    async fn next_value(&self, table: &TableSchema) -> Result<Option<u64>> {
        follow::next_value(&self.host, table).await
    }

    fn pin_instance(&mut self, pin: super::InstancePin) {
        self.host.instance = Some(pin);
    }

    async fn signs(&self) -> Result<Signs> {
        check::identity::signs(&self.host).await
    }

    async fn sees(&self, sign: &Sign) -> Result<bool> {
        check::identity::sees(&self.host, sign).await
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
impl Writable for Mysql {
    async fn occupied(&self, tables: &[TableRef]) -> Result<Vec<Occupied>> {
        let mut session = self.host.open(Role::Target, Duty::Read).await?;
        let mut found = Vec::with_capacity(tables.len());
        for table in tables {
            let database = table.schema.as_deref().unwrap_or(&self.host.database);
            found.push(define::occupied(&mut session, database, &table.name).await?);
        }
        Ok(found)
    }

    async fn definitions(&self) -> Result<Vec<TableSchema>> {
        let mut session = self.host.open(Role::Target, Duty::Read).await?;
        let database = inspect::called(&mut session, &self.host.database).await?;
        inspect::tables(&mut session, &database, None, &mut Vec::new()).await
    }

    fn ddl(&self, plan: &Plan) -> Vec<String> {
        ddl::all(&self.host.database, plan)
    }

    async fn rehearse(&self, plan: &Plan) -> Result<Option<super::Rehearsed>> {
        rehearsal::run(&self.host, plan).await.map(Some)
    }

    async fn define(&self, work: DefineWork) -> Result<()> {
        define::run(&self.host, work).await
    }

    async fn writer(&self, txn: TxnId, table: TablePlan) -> Result<Box<dyn TargetWriter>> {
        Ok(Box::new(writer::open(&self.host, txn, &table)))
    }

    async fn discard_partitions(
        &self,
        work: &DefineWork,
        outdated: &Outdated,
        rows: &ReadRequest,
    ) -> Result<()> {
        discard::run(&self.host, work, outdated, rows).await
    }

    async fn resolve(&self, work: ResolveWork) -> Result<(u32, u32)> {
        let mut session = self.host.open(Role::Target, Duty::Load).await?;
        // First kill any create task, which may be about to create the metadata tables.
        recovery::turn::evict(&mut session, &work.job).await?;
        let books = fence::find(&mut session, &self.host.database).await?;
        recovery::resolve::run(session, books, work).await
    }

    async fn discard(&self, place: &str) -> Result<()> {
        let mut session = self.host.open(Role::Target, Duty::Define).await?;
        apply::discard(&mut session, place).await
    }

    async fn applier(&self, work: ApplyWork) -> Result<Box<dyn TargetApplier>> {
        apply::open(&self.host, work)
    }

    async fn ledger_rows(&self, job: &JobUid) -> Result<Option<u64>> {
        let mut session = self.host.open(Role::Target, Duty::Load).await?;
        match fence::find(&mut session, &self.host.database).await? {
            Some(books) => books.ledger_rows(&mut session, job).await,
            None => Ok(None),
        }
    }

    async fn follow_mark(&self, job: &JobUid) -> Result<Option<Mark>> {
        let mut session = self.host.open(Role::Target, Duty::Load).await?;
        match fence::find(&mut session, &self.host.database).await? {
            Some(books) => books.mark(&mut session, job).await,
            None => Ok(None),
        }
    }

    async fn prepared(&self) -> Result<Vec<TxnId>> {
        let mut session = self.host.open(Role::Target, Duty::Load).await?;
        Ok(xa::list(&mut session).await?)
    }
}

#[async_trait]
impl Followable for Mysql {
    async fn log_facts(&self, tables: &[TableSchema], spec: &JobSpec) -> Result<LogFacts> {
        follow::log_facts(&self.host, tables, spec).await
    }

    async fn logs_cascades(&self) -> Result<bool> {
        follow::logs_cascades(&self.host).await
    }

    async fn having(
        &self,
        request: ReadRequest,
        columns: &[String],
        values: &RowBatch,
    ) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(
            apply::at_source(&self.host, &request, columns, values).await?,
        ))
    }

    async fn secure(&self, work: SecureWork) -> Result<Secured> {
        follow::secure(&self.host, work).await
    }

    async fn release(&self, job: &JobUid) -> Result<()> {
        follow::release(&self.host, job).await
    }

    async fn log_end(&self) -> Result<Position> {
        follow::log_end(&self.host).await
    }

    async fn log_state(&self, job: &JobUid, position: &Position) -> Result<LogState> {
        follow::log_state(&self.host, job, position).await
    }

    async fn log_position(&self, text: &str) -> Result<Secured> {
        follow::log_position(&self.host, text).await
    }

    async fn changes(&self, request: StreamRequest) -> Result<Box<dyn ChangeStream>> {
        follow::changes(&self.host, request).await
    }

    fn is_in(&self, origin: &Origin, snapshot: &str) -> Result<bool> {
        follow::is_in(origin, snapshot)
    }
}
