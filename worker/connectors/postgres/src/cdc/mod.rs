//! The PostgreSQL change stream: turns `pgoutput` messages from a replication slot into row changes
//! of the job's tables, and reports schema changes and unexpected tables.
//!
//! The server sends complete transactions in commit order, and prepared transactions only after
//! COMMIT PREPARED. Positions always lie between transactions.

pub(crate) mod catalog_lookup;
pub(crate) mod continuity;
pub(crate) mod ddl_log;
mod decode;
mod external_publication;
pub(crate) mod failover;
pub(crate) mod failover_slots;
pub(crate) mod output_plugin;
pub(crate) mod position;
pub(crate) mod prerequisites;
mod relation_mapping;
mod replayable_events;
pub(crate) mod replica_identity;
mod schema_history;
mod schema_poll;
pub(crate) mod schema_trace;
pub(crate) mod shared_connection;
pub(crate) mod slot_and_publication;
mod slot_receiver;
pub(crate) mod source_operations;
pub(crate) mod standby;
pub(crate) mod timeline;
pub(crate) mod toast_fetch;
pub(crate) mod wal_end;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::id::{Millis, TableNo};
use common::base::limits;
use common::cdc::{ChangeBatch, LogOrder, Position};
use common::plan::TablePlan;
use common::schema::CellForm;
use common::schema::history::SchemaHistory;
use common::spec::job::JobSpec;
use connector_base::api::change_stream_and_applier::{
    ChangeEvent, DdlEffect, DdlEvidence, SKIP_ALL_CHANGES, SchemaChangeEvent, is_change_skipped,
};
use connector_base::{ChangeStream, Error, Result, SourceTransaction, StreamRequest};
use pgwire_replication::client::ReplicationEvent;
use tokio::time::Instant;

use self::catalog_lookup::{RelationName, StreamCatalog};
use self::continuity::promoted_standby::{PromotionWatch, ensure_not_superseded};
use self::continuity::reverted_wal::prove_history;
use self::decode::batching::PgChangeBatcher;
use self::decode::generated_columns::GeneratedColumns;
use self::decode::pgoutput::{self, PgOutputMessage};
use self::decode::tuple_decoder::TupleDecoder;
use self::position::SlotIdentity;
use self::relation_mapping::LayoutEvidence;
pub(crate) use self::replica_identity::add_to_publication;
use self::schema_poll::SchemaPoller;
use self::shared_connection::SharedConnection;
use self::slot_receiver::ReplicationStart;
use crate::connection::session::{PgEndpoint, PgSession};

/// PostgreSQL's timestamp epoch, 2000-01-01, in Unix milliseconds.
const PG_EPOCH_MS: i64 = 946_684_800_000;
/// Interval between idle events while no changes arrive.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Time to wait for more data before reporting that the stream has caught up.
const CAUGHT_UP_WAIT: Duration = Duration::from_millis(2);
/// Time without any message after which the stream checks that its replication slot is still
/// active.
const LIVENESS_CHECK_AFTER: Duration = Duration::from_secs(30);

/// The [`ChangeStream`] for PostgreSQL logical replication.
pub(crate) struct PgChangeStream {
    connection: SharedConnection,
    catalog: StreamCatalog,
    poller: SchemaPoller,
    promotions: PromotionWatch,
    layouts: LayoutEvidence,
    tables: Vec<TablePlan>,
    /// The index of each table in `tables`.
    table_indexes: BTreeMap<RelationName, usize>,
    since: BTreeMap<TableNo, LogOrder>,
    ignored_tables: BTreeSet<String>,
    /// See [`StreamRequest::choice`].
    choice: Option<Box<JobSpec>>,
    /// The OIDs of the job's tables if the publication is a DBA's, whose other tables are skipped.
    job_table_oids: Option<BTreeSet<u32>>,
    host: PgEndpoint,
    identity: SlotIdentity,
    /// True if the stream was opened on a standby, where it continues onto a new timeline.
    is_standby: bool,
    /// True for an incremental backup, which must be able to restore every point in time.
    keeps_history: bool,
    money_digits: u8,
    relations: BTreeMap<u32, RelationMapping>,
    generated: BTreeMap<TableNo, GeneratedColumns>,
    transaction: Option<StreamedTransaction>,
    /// The commit time of the transaction that began last.
    committed_at: Millis,
    batcher: PgChangeBatcher,
    ready: VecDeque<ChangeEvent>,
    /// The LSN up to which all changes have been delivered or skipped.
    position: u64,
    /// True if the position has advanced since it was last reported.
    has_advanced: bool,
    /// The LSN of the last commit or idle event.
    reported_lsn: u64,
    start_lsn: u64,
    last_received: Instant,
    /// The time at which the last event was returned to the consumer.
    last_emitted: Instant,
}

/// The way in which a replicated relation maps to the job's tables.
#[derive(Debug)]
enum RelationMapping {
    Table(Box<TupleDecoder>),
    /// The relation does not match the plan, so its rows cannot be delivered.
    Drifted {
        table: Option<TableNo>,
        name: String,
        statement: String,
        effect: DdlEffect,
    },
    Unsupported(Error),
    /// The relation has since been dropped, or is published only for other subscribers.
    Skipped,
}

/// The source transaction whose messages are being received.
#[derive(Debug)]
struct StreamedTransaction {
    origin: SourceTransaction,
    /// True if the transaction precedes the start position and is already applied to the target.
    is_applied: bool,
    /// True once the Begin event has been queued for the consumer.
    begin_emitted: bool,
}

/// Verifies the server, replication slot and publication, and starts streaming after the requested
/// position. Implements `CdcSource::projected_changes`.
pub(crate) async fn open_stream(
    host: &PgEndpoint,
    request: StreamRequest,
    history: &SchemaHistory,
) -> Result<Box<dyn ChangeStream>> {
    let expected = SlotIdentity::parse(&request.identity)?;
    let LogOrder(_, after) = request.after.order;
    let mut session = Box::pin(open_checked_session(host, &expected, after)).await?;
    let names = followed_table_names(host, &request);
    let mut poller = SchemaPoller::for_request(host, &request, history)?;
    let unpolled = if poller.polls_publication() {
        &[][..]
    } else {
        &names[..]
    };
    slot_and_publication::check_publication(&mut session, expected.publication_name(), unpolled)
        .await?;
    poller.mark = Some(prove_history(host, &mut session, &expected, &request.after).await?);
    let start = ReplicationStart {
        host,
        identity: &expected,
        publication: expected.publication_name(),
        from: after,
        retain_from: request.kept_from.map(|LogOrder(_, lsn)| lsn),
    };
    let connection = Box::pin(SharedConnection::open(start, &mut session)).await?;
    let is_standby = session.server.in_recovery;
    let mut catalog = StreamCatalog::new(host, session);
    let money_digits = money_digits(&mut catalog, &request.tables).await?;
    let job_table_oids = match expected.publication {
        Some(_) => Some(catalog.table_oids(&names).await?),
        None => None,
    };
    poller.poll(&mut catalog, &request.tables).await?;
    Ok(Box::new(PgChangeStream {
        connection,
        catalog,
        layouts: LayoutEvidence::new(&poller.versions),
        poller,
        promotions: PromotionWatch::start(host),
        table_indexes: index_by_name(host, &request.tables),
        tables: request.tables,
        since: request.since,
        ignored_tables: request.strangers,
        choice: request.choice.map(Box::new),
        job_table_oids,
        host: host.clone(),
        identity: expected,
        is_standby,
        keeps_history: request.kept_from.is_some(),
        money_digits,
        relations: BTreeMap::new(),
        generated: BTreeMap::new(),
        transaction: None,
        committed_at: Millis::default(),
        batcher: PgChangeBatcher::default(),
        ready: VecDeque::new(),
        position: after,
        has_advanced: false,
        reported_lsn: after,
        start_lsn: after,
        last_received: Instant::now(),
        last_emitted: Instant::now(),
    }))
}

/// Opens a catalog session, if the server is the expected one and its slot can stream from `after`.
async fn open_checked_session(
    host: &PgEndpoint,
    expected: &SlotIdentity,
    after: u64,
) -> Result<PgSession> {
    let mut session = catalog_lookup::open_catalog_session(host).await?;
    let external = expected.publication.as_deref();
    let found =
        slot_and_publication::read_identity(&mut session, host, &expected.slot, external).await?;
    expected.ensure_same_server(&found, &host.name)?;
    failover_slots::ensure_slot_can_stream(host, &mut session, &expected.slot).await?;
    slot_and_publication::check_slot(&mut session, &expected.slot, after).await?;
    ensure_not_superseded(host).await?;
    Ok(session)
}

/// Returns the scale of `money`, which only the canonical form needs.
async fn money_digits(catalog: &mut StreamCatalog, plans: &[TablePlan]) -> Result<u8> {
    if plans.iter().all(|plan| plan.form == CellForm::Native) {
        return Ok(2);
    }
    catalog.money_digits().await
}

/// Returns the quoted names of the logged tables that are not suspended.
fn followed_table_names(host: &PgEndpoint, request: &StreamRequest) -> Vec<String> {
    let numbered = (0u32..).map(TableNo).zip(&request.tables);
    let followed = numbered.filter(|(no, plan)| {
        request.since.get(no) != Some(&SKIP_ALL_CHANGES) && prerequisites::is_logged(&plan.source)
    });
    let names = followed.map(|(_, plan)| {
        let schema = host.schema_of(plan.source.schema.as_deref());
        crate::connection::quote::qualified(schema, &plan.source.name)
    });
    names.collect()
}

fn unix_time(pg_micros: i64) -> Millis {
    let ms = pg_micros.div_euclid(1_000).saturating_add(PG_EPOCH_MS);
    Millis(u64::try_from(ms).unwrap_or(0))
}

/// Maps source table names to indexes in `tables`. The first of equal names wins.
fn index_by_name(host: &PgEndpoint, tables: &[TablePlan]) -> BTreeMap<RelationName, usize> {
    let mut indexes = BTreeMap::new();
    for (at, plan) in tables.iter().enumerate() {
        let name = RelationName {
            schema: host.schema_of(plan.source.schema.as_deref()).to_owned(),
            name: plan.source.name.clone(),
        };
        indexes.entry(name).or_insert(at);
    }
    indexes
}

#[async_trait]
impl ChangeStream for PgChangeStream {
    // This future is allocated for every event. Boxing the steps that query the source keeps it small.
    async fn next(&mut self) -> Result<ChangeEvent> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                self.last_emitted = Instant::now();
                if matches!(event, ChangeEvent::Drift(_)) {
                    shared_connection::record_schema_change(&self.identity.slot);
                }
                return Ok(event);
            }
            if self.transaction.is_none() {
                if self.connection.receiver().is_flush_due() {
                    Box::pin(self.advance_slot()).await?;
                }
                if self.poller.is_due() {
                    Box::pin(self.poll_source()).await?;
                }
                if let Some(drift) = self.poller.due_drift(self.position, self.position) {
                    self.ready.push_back(ChangeEvent::Drift(drift));
                    continue;
                }
            }
            // Frequent keepalives can prevent the timeout below, so the idle interval is also
            // checked here.
            if self.transaction.is_none() && self.last_emitted.elapsed() >= IDLE_INTERVAL {
                return Ok(self.idle_event());
            }
            let wait = if self.has_advanced && self.transaction.is_none() {
                CAUGHT_UP_WAIT
            } else {
                IDLE_INTERVAL.min(self.poller.interval())
            };
            match self.connection.next(wait).await? {
                Some(event) => {
                    self.last_received = Instant::now();
                    self.handle_event(event).await?;
                }
                None => {
                    Box::pin(self.check_liveness()).await?;
                    if self.transaction.is_none() {
                        return Ok(self.idle_event());
                    }
                }
            }
        }
    }

    async fn confirm(&mut self, position: &Position) -> Result<()> {
        self.connection.confirm(position.order.1);
        Ok(())
    }
}

impl PgChangeStream {
    /// Checks for a failover and for schema changes. No transaction may be open.
    async fn poll_source(&mut self) -> Result<()> {
        self.promotions.check()?;
        if self.is_standby {
            let session = self.catalog.session().await?;
            timeline::ensure_unchanged(session, &self.host, &self.identity).await?;
        }
        self.poller.poll(&mut self.catalog, &self.tables).await?;
        self.poller.record_polled_lsn(self.position);
        self.has_advanced |= self.poller.checked_lsn(self.position) > self.reported_lsn;
        Ok(())
    }

    /// Lets the server remove the WAL that has been confirmed. No transaction may be open.
    async fn advance_slot(&mut self) -> Result<()> {
        let session = self.catalog.session().await?;
        self.connection.receiver().flush(session).await?;
        if self.connection.receiver().is_reopen_due() {
            self.connection.forget_events();
            self.connection
                .receiver()
                .reopen(&self.host, &self.identity, self.position, session)
                .await?;
            self.start_lsn = self.position;
        }
        Ok(())
    }

    async fn handle_event(&mut self, event: ReplicationEvent) -> Result<()> {
        match event {
            ReplicationEvent::Begin {
                final_lsn,
                xid,
                commit_time_micros,
            } => {
                self.committed_at = unix_time(commit_time_micros);
                let commit = final_lsn.as_u64();
                let drift = self.poller.due_drift(commit, self.position);
                self.ready.extend(drift.map(ChangeEvent::Drift));
                self.transaction = Some(StreamedTransaction {
                    origin: SourceTransaction {
                        xid: u64::from(xid),
                        // Positions lie between transactions, so a transaction sorts after the LSN
                        // at which its commit record starts.
                        order: LogOrder(0, commit + 1),
                    },
                    // An applied transaction's commit record starts before the stored position,
                    // which is the end of a commit.
                    is_applied: commit < self.start_lsn,
                    begin_emitted: false,
                });
            }
            ReplicationEvent::XLogData { data, .. } => self.handle_message(&data).await?,
            ReplicationEvent::Commit {
                lsn,
                end_lsn,
                commit_time_micros,
                ..
            } => {
                let lsn = lsn.as_u64();
                if let Some(mark) = self.poller.mark.as_mut().filter(|mark| mark.lsn <= lsn) {
                    (mark.lsn, mark.commit_time_us) = (lsn, commit_time_micros);
                }
                self.commit(end_lsn.as_u64(), commit_time_micros).await?;
            }
            // Ignore keepalives within a transaction, where the LSN can be ahead of undelivered
            // changes.
            ReplicationEvent::KeepAlive { wal_end, .. } if self.transaction.is_none() => {
                self.advance_to(wal_end.as_u64());
            }
            _ => {}
        }
        Ok(())
    }

    fn idle_event(&mut self) -> ChangeEvent {
        self.has_advanced = false;
        self.last_emitted = Instant::now();
        self.reported_lsn = self
            .reported_lsn
            .max(self.poller.checked_lsn(self.position));
        let position = self.poller.position(self.reported_lsn);
        ChangeEvent::Idle { position }
    }

    fn advance_to(&mut self, to: u64) {
        if to > self.position {
            self.position = to;
            self.has_advanced = true;
        }
    }

    async fn commit(&mut self, end: u64, micros: i64) -> Result<()> {
        let Some(open) = self.transaction.take() else {
            return Ok(());
        };
        self.layouts.record_commit(open.origin.xid as u32);
        let batches = self.batcher.finish();
        self.emit_batches(batches).await?;
        self.advance_to(end);
        if open.begin_emitted {
            self.reported_lsn = end;
            self.ready.push_back(ChangeEvent::Commit {
                position: self.poller.position(end),
                at: unix_time(micros),
            });
            self.has_advanced = false;
        }
        Ok(())
    }

    async fn handle_message(&mut self, data: &[u8]) -> Result<()> {
        let oid = match pgoutput::parse(data)? {
            // A Relation message is sent only once, so it must be processed even in a skipped
            // transaction.
            PgOutputMessage::Relation(relation) => {
                let known = Box::pin(self.resolve_relation(&relation)).await?;
                self.relations.insert(relation.oid, known);
                return Ok(());
            }
            PgOutputMessage::Type(oid, logged) => {
                self.layouts.types.insert(oid, logged);
                return Ok(());
            }
            PgOutputMessage::Other => return Ok(()),
            PgOutputMessage::Insert { relation, .. }
            | PgOutputMessage::Update { relation, .. }
            | PgOutputMessage::Delete { relation, .. } => relation,
            PgOutputMessage::Truncate { relations } => {
                return Box::pin(self.truncate(&relations)).await;
            }
        };
        if self
            .transaction
            .as_ref()
            .is_some_and(|open| open.is_applied)
            || self.is_skipped(oid)
        {
            return Ok(());
        }
        self.begin_change(oid)?;
        let Some(RelationMapping::Table(table)) = self.relations.get_mut(&oid) else {
            return Ok(());
        };
        table.xid = self
            .transaction
            .as_ref()
            .map_or(0, |transaction| transaction.origin.xid as u32);
        match pgoutput::parse(data)? {
            PgOutputMessage::Insert { new, .. } => self.batcher.insert(table, new)?,
            PgOutputMessage::Update { old, tuples, .. } => {
                self.batcher.update(table, old, tuples)?
            }
            PgOutputMessage::Delete { old, tuple, .. } => self.batcher.delete(table, old, tuple)?,
            _ => {}
        }
        let full: Vec<ChangeBatch> = self.batcher.drain_full().collect();
        self.emit_batches(full).await
    }

    /// Returns whether the current transaction's changes to a relation are skipped, because it is
    /// dropped, outside the job, suspended or already reloaded past this point.
    fn is_skipped(&self, oid: u32) -> bool {
        let table = match self.relations.get(&oid) {
            Some(RelationMapping::Skipped) => return true,
            Some(RelationMapping::Table(table)) => Some(table.no),
            Some(RelationMapping::Drifted { table, name, .. }) => {
                if table.is_none() && self.is_outside_job(name) {
                    return true;
                }
                *table
            }
            _ => None,
        };
        let order = self
            .transaction
            .as_ref()
            .map_or(LogOrder::default(), |open| open.origin.order);
        table.is_some_and(|no| is_change_skipped(&self.since, no, order))
    }

    /// Queues the Begin event before the transaction's first deliverable change, or a schema change
    /// event if the relation does not match the plan.
    fn begin_change(&mut self, oid: u32) -> Result<()> {
        let Some(open) = &mut self.transaction else {
            let what = "the replication stream sent a row change outside a transaction";
            return Err(Error::permanent(Code::SourceFailed, what));
        };
        match self.relations.get(&oid) {
            Some(RelationMapping::Table(_) | RelationMapping::Skipped) => {}
            Some(RelationMapping::Unsupported(error)) => return Err(error.clone()),
            // This can be reported within a transaction, because the consumer rolls back to its
            // start.
            Some(RelationMapping::Drifted {
                table,
                name,
                statement,
                effect,
            }) => self.ready.push_back(ChangeEvent::Drift(SchemaChangeEvent {
                evidence: DdlEvidence::Transaction {
                    at: self.committed_at,
                },
                position: self.poller.position(self.position),
                tables: table.iter().copied().collect(),
                new: Vec::new(),
                effect: *effect,
                added: None,
                name: name.clone(),
                statement: statement.clone(),
                why: "the table's current definition does not match the job's plan".to_owned(),
            })),
            None => {
                let what = format!(
                    "the replication stream sent a change for relation OID {oid} without a \
                     preceding Relation message"
                );
                return Err(Error::permanent(Code::SourceFailed, what));
            }
        }
        if !open.begin_emitted
            && matches!(self.relations.get(&oid), Some(RelationMapping::Table(_)))
        {
            open.begin_emitted = true;
            self.ready
                .push_back(ChangeEvent::Begin(open.origin.clone()));
        }
        Ok(())
    }

    async fn truncate(&mut self, oids: &[u32]) -> Result<()> {
        if self
            .transaction
            .as_ref()
            .is_some_and(|open| open.is_applied)
        {
            return Ok(());
        }
        let mut roots = BTreeSet::new();
        let xid = self.transaction.as_ref().map_or(0, |open| open.origin.xid);
        for oid in oids
            .iter()
            .filter(|oid| !self.is_skipped(**oid))
            .collect::<Vec<_>>()
        {
            self.begin_change(*oid)?;
            match self.relations.get(oid) {
                Some(RelationMapping::Table(table)) if table.is_partition => {
                    roots.insert((table.no, table.column_count()));
                }
                Some(RelationMapping::Table(table)) => {
                    self.poller.record_truncate(table.no, xid);
                    self.batcher.truncate(table.no, table.column_count())
                }
                _ => {}
            }
        }
        for (no, columns) in roots {
            let Some(plan) = self.tables.get(no.0 as usize) else {
                continue;
            };
            let root = RelationName {
                schema: (plan.source.schema.clone()).unwrap_or(self.host.schema.clone()),
                name: plan.source.name.clone(),
            };
            let leaves = self.catalog.leaf_partitions(&root).await?;
            if !leaves.iter().all(|leaf| oids.contains(leaf)) {
                self.ready.push_back(ChangeEvent::Drift(SchemaChangeEvent {
                    evidence: DdlEvidence::Transaction {
                        at: self.committed_at,
                    },
                    position: self.poller.position(self.position),
                    tables: vec![no],
                    new: Vec::new(),
                    effect: DdlEffect::Rows,
                    added: None,
                    name: plan.source.full_name(),
                    statement: "some, but not all, of its table partitions were truncated"
                        .to_owned(),
                    why: "the WAL does not record which rows were removed".to_owned(),
                }));
                return Ok(());
            }
            self.poller.record_truncate(no, xid);
            self.batcher.truncate(no, columns);
        }
        Ok(())
    }

    /// After a long silence, fails if the replication slot is no longer active, the server waits for
    /// an absent standby, or a transaction has stalled.
    async fn check_liveness(&mut self) -> Result<()> {
        if self.last_received.elapsed() < LIVENESS_CHECK_AFTER {
            return Ok(());
        }
        let (session, slot) = (self.catalog.session().await?, &self.identity.slot);
        if !slot_and_publication::is_slot_active(session, slot).await? {
            let what = format!("replication slot {slot} is no longer active");
            return Err(Error::transient(Code::Unreachable, what));
        }
        failover_slots::ensure_slot_can_stream(&self.host, session, slot).await?;
        let within = Duration::from_millis(limits::TRANSFER_DEADLINE_MS);
        if self.transaction.is_some() && self.last_received.elapsed() > within {
            let what = "the source stopped sending replication data in the middle of a transaction";
            return Err(Error::transient(Code::Unreachable, what));
        }
        Ok(())
    }
}
