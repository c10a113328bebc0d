//! The connector for PostgreSQL 14 and newer, as source and target.
//!
//! Rows are read and loaded with COPY, partitions are committed with prepared transactions, and CDC
//! uses logical replication with `pgoutput`. This file implements the connector traits by
//! delegating to the submodules.

mod accounts;
mod activity;
mod apply;
mod beside;
mod blobs;
mod check;
mod connect;
mod copybinary;
mod copyin;
#[doc(hidden)]
pub mod copytext;
mod ddl;
mod define;
mod discard;
mod error;
mod evidence;
mod fence;
mod fold;
mod follow;
mod gate;
mod gauge;
mod inspect;
mod inspect_native;
mod inspect_rows;
mod inspect_sql;
mod inspect_tables;
mod inspect_types;
mod labels;
mod objects;
mod objects_after;
mod objects_operators;
mod objects_sql;
mod packed;
mod portal;
mod prepared;
mod quote;
mod reader;
mod rows;
mod sample;
mod sequence_advance;
mod sequences;
mod service;
mod session;
mod settings;
mod snapshot;
mod spelling;
mod stream;
mod tls;
#[doc(hidden)]
pub mod types;
mod unlogged;
mod waits;
mod wanting;
mod writer;

use crate::connector::probe::Unknown;
use crate::connector::spelling::Archived;
use crate::connector::{
    ApplyWork, ChangeStream, Kept, Machine, Origin, SecureWork, StreamRequest, TargetApplier,
    Waiting,
};
use async_trait::async_trait;
use common::change::{LogFacts, LogOrder, LogState, Mark, Position, Secured};
use common::check::Check;
use common::digest::Digest;
use common::epoch::TxnId;
use common::id::JobUid;
use common::job::{Endpoint, JobSpec};
use common::plan::{Plan, TablePlan};
use common::schema::SchemaObject;
use common::schema::{Engine, InspectedTable, KeySample, SourceMark, TableRef, TableSchema};
use common::snapshot::Outdated;

use self::session::{Duty, Host};
use super::pieces::{Piece, Read};
use super::snapshot::{Snapshot, SnapshotRequest};
use super::{
    CheckRequest, Connector, DefineWork, Followable, Gauge, Guardable, Held, Inspection, Kind,
    Occupied, ReadRequest, ResolveWork, Result, Role, Sign, Signs, SourceReader, TargetWriter,
    Writable, recovery,
};
use crate::secret::Secrets;

/// The connector for one PostgreSQL database.
#[derive(Clone)]
pub struct Postgres {
    host: Host,
}

impl Postgres {
    pub fn new(endpoint: &Endpoint, secrets: &Secrets) -> Result<Postgres> {
        Ok(Postgres {
            host: Host::new(endpoint, secrets.password(endpoint)?)?,
        })
    }
}

pub(super) const KIND: Kind = Kind {
    open: |endpoint, secrets| Ok(Box::new(Postgres::new(endpoint, secrets)?)),
    beside: beside::beside,
    archived: Archived {
        spelling: spelling::spelling,
        dynamic: None,
        order: stream::place::order_of,
        moments: |_| None,
    },
};

#[async_trait]
impl Connector for Postgres {
    async fn inspect(&self, role: Role, spec: &JobSpec) -> Result<Inspection> {
        inspect::inspect(&self.host, role, spec).await
    }

    async fn sample(&self, table: TableSchema, buckets: u32) -> Result<InspectedTable> {
        let mut session = self.host.open(Role::Source, Duty::Read).await?;
        let key = sample::sample(&mut session, &self.host, &table, buckets).await?;
        Ok(InspectedTable { schema: table, key })
    }

    async fn sample_target(&self, table: TableSchema, parts: u32) -> Result<KeySample> {
        let mut session = self.host.open(Role::Target, Duty::Read).await?;
        sample::pages(&mut session, &self.host, &table, parts).await
    }

    async fn mark(&self) -> Result<Option<SourceMark>> {
        let mut session = self.host.open(Role::Source, Duty::Read).await?;
        Ok(evidence::mark(&mut session).await?)
    }

    async fn count(&self, table: &TableRef, most: u64) -> Result<u64> {
        let mut session = self.host.open(Role::Target, Duty::Read).await?;
        let schema = self.host.schema_of(table.schema.as_deref());
        let name = quote::qualified(schema, &table.name);
        let sql =
            format!("SELECT count(*)::text FROM (SELECT 1 FROM {name} LIMIT {most}) AS rows_of_it");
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

    async fn fold(&self, request: ReadRequest) -> Result<Option<Digest>> {
        fold::run(&self.host, &request).await
    }

    async fn machine(&self) -> Result<Machine> {
        follow::machine(&self.host).await
    }

    async fn snapshot(&self, request: &SnapshotRequest) -> Result<Box<dyn Snapshot>> {
        Ok(Box::new(snapshot::open(&self.host, request).await?))
    }

    async fn refresh(&self, objects: &mut Vec<SchemaObject>, spec: &JobSpec) -> Result<()> {
        follow::refresh(&self.host, objects, spec).await
    }

    async fn pieces(&self, read: Read) -> Result<Vec<Piece>> {
        let mut session = self.host.open(Role::Source, Duty::Read).await?;
        blobs::read(&mut session, read).await
    }

    async fn accounts(&self, _: &Plan, spec: &JobSpec) -> Result<Vec<SchemaObject>> {
        accounts::read(&self.host, spec).await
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

    async fn check(&self, request: CheckRequest) -> Vec<Check> {
        check::run(&self.host, &request).await
    }

    async fn hidden(&self, spec: &JobSpec, _: &[TableSchema]) -> Result<Vec<Unknown>> {
        unlogged::hidden(&self.host, spec).await
    }

    async fn check_rows(&self, tables: Vec<TableSchema>, to: Engine) -> Vec<Check> {
        check::rows::run(&self.host, tables, to).await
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
impl Writable for Postgres {
    async fn occupied(&self, tables: &[TableRef]) -> Result<Vec<Occupied>> {
        let mut session = self.host.open(Role::Target, Duty::Read).await?;
        let mut found = Vec::with_capacity(tables.len());
        for table in tables {
            found.push(define::occupied(&mut session, &self.host, table).await?);
        }
        Ok(found)
    }

    async fn definitions(&self) -> Result<Vec<TableSchema>> {
        let mut session = self.host.open(Role::Target, Duty::Read).await?;
        let schema = &self.host.schema;
        session.search_path(&[schema]).await?;
        inspect::there(&mut session, schema).await
    }

    fn ddl(&self, plan: &Plan) -> Vec<String> {
        ddl::plan(plan, &self.host.schema)
    }

    async fn rehearse(&self, plan: &Plan) -> Result<Option<super::Rehearsed>> {
        define::rehearsal::run(&self.host, plan).await
    }

    async fn define(&self, work: DefineWork) -> Result<()> {
        define::run(&self.host, work).await
    }

    async fn put_pieces(&self, work: &DefineWork, pieces: &[Piece]) -> Result<bool> {
        blobs::write(&self.host, work, pieces).await
    }

    async fn broken_keys(&self, table: &TablePlan) -> Result<Vec<String>> {
        define::keys::broken(&self.host, table).await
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
        // Terminate any stale create task first, because it may be about to create the metadata
        // tables.
        recovery::turn::evict(&mut session, &work.job).await?;
        let books = fence::find(&mut session, &self.host).await?;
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
        match fence::find(&mut session, &self.host).await? {
            Some(books) => books.ledger_rows(&mut session, job).await,
            None => Ok(None),
        }
    }

    async fn follow_mark(&self, job: &JobUid) -> Result<Option<Mark>> {
        let mut session = self.host.open(Role::Target, Duty::Load).await?;
        match fence::find(&mut session, &self.host).await? {
            Some(books) => books.mark(&mut session, job).await,
            None => Ok(None),
        }
    }

    async fn prepared(&self) -> Result<Vec<TxnId>> {
        let mut session = self.host.open(Role::Target, Duty::Load).await?;
        Ok(prepared::list(&mut session).await?)
    }
}

#[async_trait]
impl Followable for Postgres {
    async fn log_facts(&self, tables: &[TableSchema], spec: &JobSpec) -> Result<LogFacts> {
        follow::log_facts(&self.host, tables, spec.set_replica_identity).await
    }

    async fn secure(&self, work: SecureWork) -> Result<Secured> {
        follow::secure(&self.host, work).await
    }

    async fn publish(&self, job: &JobUid, tables: &[TablePlan], sets: bool) -> Result<()> {
        stream::publish(&self.host, job, tables, sets).await
    }

    async fn release(&self, job: &JobUid) -> Result<()> {
        follow::release(&self.host, job).await
    }

    async fn log_end(&self) -> Result<Position> {
        stream::end::log_end(&self.host).await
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

    fn rewind(&self, position: &Position, order: LogOrder) -> Option<Position> {
        Some(follow::rewind(position, order.1))
    }

    fn is_in(&self, origin: &Origin, snapshot: &str) -> Result<bool> {
        follow::is_in(origin, snapshot)
    }

    async fn hold(&self) -> Result<Option<Held>> {
        Ok(Some(stream::fetch::hold(&self.host).await?))
    }

    async fn attend(&self, job: &JobUid) -> Result<()> {
        stream::slot::attend(&self.host, job).await
    }

    async fn identify(&self, tables: &[TableSchema]) -> Result<()> {
        gate::identify(&self.host, tables).await
    }

    async fn kept(&self) -> Result<Vec<Kept>> {
        stream::slot::kept(&self.host).await
    }
}
