//! The PostgreSQL change stream: turns `pgoutput` messages from a replication slot into row changes
//! of the job's tables, and reports schema changes and unexpected tables.
//!
//! The server sends complete transactions in commit order, and prepared transactions only after
//! COMMIT PREPARED. Positions always lie between transactions.

pub mod catalog;
pub mod cell;
mod computed;
pub mod end;
pub mod facts;
mod feed;
pub mod fetch;
mod gather;
mod gone;
mod looks;
mod message;
mod names;
pub mod passage;
pub mod place;
pub mod slot;
pub mod table;
pub mod whole;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use async_trait::async_trait;
use common::change::{ChangeBatch, LogOrder, Position};
use common::code::Code;
use common::id::{Millis, TableNo};
use common::limits;
use common::plan::TablePlan;
use common::schema::{CellForm, Member};
use pgwire_replication::client::ReplicationEvent;
use tokio::time::Instant;

use self::catalog::{Catalog, Name};
use self::computed::{Computed, Generated};
use self::feed::{Feed, Start};
use self::gather::Gather;
use self::looks::Looks;
use self::message::{Message, Relation};
use self::place::Identity;
use self::table::{Mismatch, Table};
pub use self::whole::publish;
use super::session::Host;
use crate::connector::changes::{ALWAYS, Drift, Effect, Event, passes};
use crate::connector::{ChangeStream, Error, Origin, Result, StreamRequest};

/// PostgreSQL's timestamp epoch, 2000-01-01, in Unix milliseconds.
const EPOCH_MS: i64 = 946_684_800_000;
/// Interval between idle events while no changes arrive.
const QUIET: Duration = Duration::from_secs(1);
/// Time to wait for more data before reporting that the stream has caught up.
const AT_END: Duration = Duration::from_millis(2);
/// Time without any message after which the stream checks that its replication slot is still
/// active.
const SILENCE: Duration = Duration::from_secs(30);

/// The [`ChangeStream`] for PostgreSQL logical replication.
pub struct Stream {
    feed: Feed,
    catalog: Catalog,
    looks: Looks,
    default_schema: String,
    tables: Vec<TablePlan>,
    since: BTreeMap<TableNo, LogOrder>,
    strangers: BTreeSet<String>,
    slot: String,
    /// True for an incremental backup, which must be able to restore every point in time.
    keeps_moments: bool,
    money_digits: u8,
    relations: BTreeMap<u32, Known>,
    computed: BTreeMap<TableNo, Computed>,
    open: Option<Open>,
    gather: Gather,
    ready: VecDeque<Event>,
    /// The LSN up to which all changes have been delivered or skipped.
    position: u64,
    /// True if the position has advanced since it was last reported.
    is_news: bool,
    after: u64,
    heard: Instant,
    /// The time at which the last event was returned to the consumer.
    told: Instant,
}

/// The way in which a replicated relation maps to the job's tables.
#[derive(Debug)]
enum Known {
    Table(Box<Table>),
    /// The relation does not match the plan, so its rows cannot be delivered.
    Drifted {
        table: Option<TableNo>,
        name: String,
        statement: String,
    },
    Refused(Error),
    /// The relation has since been dropped, and its rows are skipped.
    Gone,
}

/// The source transaction whose messages are being received.
#[derive(Debug)]
struct Open {
    origin: Origin,
    /// True if the transaction precedes the start position and is already applied to the target.
    is_old: bool,
    /// True once the Begin event has been queued for the consumer.
    is_begun: bool,
}

/// Verifies the server, replication slot and publication, and starts streaming after the requested
/// position. Implements `Followable::changes`.
pub async fn open(host: &Host, request: StreamRequest) -> Result<Box<dyn ChangeStream>> {
    let wanted = Identity::parse(&request.identity)?;
    let mut session = catalog::open(host).await?;
    let found = slot::identity(&mut session, host, &wanted.slot).await?;
    wanted.check(&found, &host.name)?;
    let LogOrder(_, after) = request.after.order;
    slot::check(&mut session, &wanted.slot, after).await?;
    let numbered = (0u32..).map(TableNo).zip(&request.tables);
    let followed = numbered.filter(|(no, _)| request.since.get(no) != Some(&ALWAYS));
    let names = followed.map(|(_, plan)| {
        let schema = host.schema_of(plan.source.schema.as_deref());
        super::quote::qualified(schema, &plan.source.name)
    });
    let names: Vec<String> = names.collect();
    // The job's own publication tracks tables by OID, and schema polling checks its membership.
    let is_own = wanted.slot == slot::name(&request.job);
    let names: &[String] = if is_own { &[] } else { &names };
    slot::check_publication(&mut session, &wanted.slot, names).await?;
    let publication = is_own.then(|| wanted.slot.clone());
    let mut looks = Looks::new(host, publication, &request.after).without(&request.since);
    let native = |plan: &TablePlan| plan.form == CellForm::Native;
    let start = Start {
        host,
        identity: &wanted,
        publication: &wanted.slot,
        from: after,
        kept_from: request.kept_from.map(|LogOrder(_, lsn)| lsn),
    };
    let feed = Feed::open(start, &mut session).await?;
    let mut catalog = Catalog::new(host, session);
    let money_digits = if request.tables.iter().all(native) {
        2
    } else {
        catalog.money_digits().await?
    };
    looks.look(&mut catalog, &request.tables).await?;
    Ok(Box::new(Stream {
        feed,
        catalog,
        looks,
        default_schema: host.schema.clone(),
        tables: request.tables,
        since: request.since,
        strangers: request.strangers,
        slot: wanted.slot,
        keeps_moments: request.kept_from.is_some(),
        money_digits,
        relations: BTreeMap::new(),
        computed: BTreeMap::new(),
        open: None,
        gather: Gather::default(),
        ready: VecDeque::new(),
        position: after,
        is_news: false,
        after,
        heard: Instant::now(),
        told: Instant::now(),
    }))
}

#[async_trait]
impl ChangeStream for Stream {
    async fn next(&mut self) -> Result<Event> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                self.told = Instant::now();
                return Ok(event);
            }
            if self.open.is_none() {
                if self.looks.is_due() {
                    self.looks.look(&mut self.catalog, &self.tables).await?;
                }
                if let Some(drift) = self.looks.told(self.position, self.position) {
                    return Ok(Event::Drift(drift));
                }
            }
            // Frequent keepalives can prevent the timeout below, so the idle interval is also
            // checked here.
            if self.open.is_none() && self.told.elapsed() >= QUIET {
                return Ok(self.idle());
            }
            let wait = if self.is_news && self.open.is_none() {
                AT_END
            } else {
                QUIET
            };
            match self.feed.next(wait).await? {
                Some(event) => {
                    self.heard = Instant::now();
                    self.take(event).await?;
                }
                None => {
                    self.is_there().await?;
                    if self.open.is_none() {
                        return Ok(self.idle());
                    }
                }
            }
        }
    }

    async fn confirm(&mut self, position: &Position) -> Result<()> {
        self.feed.confirm(position.order.1);
        Ok(())
    }
}

impl Stream {
    async fn take(&mut self, event: ReplicationEvent) -> Result<()> {
        match event {
            ReplicationEvent::Begin { final_lsn, xid, .. } => {
                let commit = final_lsn.as_u64();
                let drift = self.looks.told(commit, self.position);
                self.ready.extend(drift.map(Event::Drift));
                self.open = Some(Open {
                    origin: Origin {
                        xid: u64::from(xid),
                        // Positions lie between transactions, so a transaction sorts after the LSN
                        // at which its commit record starts.
                        order: LogOrder(0, commit + 1),
                    },
                    // An applied transaction's commit record starts before the stored position,
                    // which is the end of a commit.
                    is_old: commit < self.after,
                    is_begun: false,
                });
            }
            ReplicationEvent::XLogData { data, .. } => self.change(&data).await?,
            ReplicationEvent::Commit {
                end_lsn,
                commit_time_micros,
                ..
            } => self.commit(end_lsn.as_u64(), commit_time_micros).await?,
            // Ignore keepalives within a transaction, where the LSN can be ahead of undelivered
            // changes.
            ReplicationEvent::KeepAlive { wal_end, .. } if self.open.is_none() => {
                self.moved(wal_end.as_u64());
            }
            _ => {}
        }
        Ok(())
    }

    fn idle(&mut self) -> Event {
        self.is_news = false;
        self.told = Instant::now();
        let position = self.looks.position(self.position);
        Event::Idle { position }
    }

    fn moved(&mut self, to: u64) {
        if to > self.position {
            self.position = to;
            self.is_news = true;
        }
    }

    async fn commit(&mut self, end: u64, micros: i64) -> Result<()> {
        let Some(open) = self.open.take() else {
            return Ok(());
        };
        let batches = self.gather.finish();
        self.hand_on(batches).await?;
        self.moved(end);
        if open.is_begun {
            let ms = micros.div_euclid(1_000).saturating_add(EPOCH_MS);
            self.ready.push_back(Event::Commit {
                position: self.looks.position(end),
                at: Millis(u64::try_from(ms).unwrap_or(0)),
            });
            self.is_news = false;
        }
        Ok(())
    }

    async fn change(&mut self, data: &[u8]) -> Result<()> {
        let oid = match message::parse(data)? {
            // A Relation message is sent only once, so it must be processed even in a skipped
            // transaction.
            Message::Relation(relation) => {
                let known = self.know(&relation).await?;
                self.relations.insert(relation.oid, known);
                return Ok(());
            }
            Message::Other => return Ok(()),
            Message::Insert { relation, .. }
            | Message::Update { relation, .. }
            | Message::Delete { relation, .. } => relation,
            Message::Truncate { relations } => return self.truncate(&relations).await,
        };
        if self.open.as_ref().is_some_and(|open| open.is_old) || self.is_passed(oid) {
            return Ok(());
        }
        self.begin(oid)?;
        let Some(Known::Table(table)) = self.relations.get(&oid) else {
            return Ok(());
        };
        match message::parse(data)? {
            Message::Insert { new, .. } => self.gather.insert(table, new)?,
            Message::Update { old, tuples, .. } => self.gather.update(table, old, tuples)?,
            Message::Delete { old, tuple, .. } => self.gather.delete(table, old, tuple)?,
            _ => {}
        }
        let full: Vec<ChangeBatch> = self.gather.full().collect();
        self.hand_on(full).await
    }

    /// Returns whether the current transaction's changes to a relation are skipped, because it is
    /// dropped, outside the job, suspended or already reloaded past this point.
    fn is_passed(&self, oid: u32) -> bool {
        let table = match self.relations.get(&oid) {
            Some(Known::Gone) => return true,
            Some(Known::Table(table)) => Some(table.no),
            Some(Known::Drifted { table, name, .. }) => {
                if table.is_none() && self.is_stranger(name) {
                    return true;
                }
                *table
            }
            _ => None,
        };
        let order = self
            .open
            .as_ref()
            .map_or(LogOrder::default(), |open| open.origin.order);
        table.is_some_and(|no| passes(&self.since, no, order))
    }

    /// Queues the Begin event before the transaction's first deliverable change, or a schema change
    /// event if the relation does not match the plan.
    fn begin(&mut self, oid: u32) -> Result<()> {
        let Some(open) = &mut self.open else {
            let what = "the replication stream sent a row change outside a transaction";
            return Err(Error::permanent(Code::SourceFailed, what));
        };
        match self.relations.get(&oid) {
            Some(Known::Table(_) | Known::Gone) => {}
            Some(Known::Refused(error)) => return Err(error.clone()),
            // This can be reported within a transaction, because the consumer rolls back to its
            // start.
            Some(Known::Drifted {
                table,
                name,
                statement,
            }) => self.ready.push_back(Event::Drift(Drift {
                position: self.looks.position(self.position),
                tables: table.iter().copied().collect(),
                new: Vec::new(),
                effect: Effect::Columns,
                added: None,
                name: name.clone(),
                statement: statement.clone(),
                why: "the table's current definition does not match the job's plan".to_owned(),
            })),
            None => {
                let what = format!("the replication stream sent a change for relation OID {oid} without a \
                     preceding Relation message");
                return Err(Error::permanent(Code::SourceFailed, what));
            }
        }
        if !open.is_begun && matches!(self.relations.get(&oid), Some(Known::Table(_))) {
            open.is_begun = true;
            self.ready.push_back(Event::Begin(open.origin.clone()));
        }
        Ok(())
    }

    async fn truncate(&mut self, oids: &[u32]) -> Result<()> {
        if self.open.as_ref().is_some_and(|open| open.is_old) {
            return Ok(());
        }
        let mut roots = BTreeSet::new();
        for oid in oids
            .iter()
            .filter(|oid| !self.is_passed(**oid))
            .collect::<Vec<_>>()
        {
            self.begin(*oid)?;
            match self.relations.get(oid) {
                Some(Known::Table(table)) if table.is_part => {
                    roots.insert((table.no, table.columns()));
                }
                Some(Known::Table(table)) => self.gather.truncate(table.no, table.columns()),
                _ => {}
            }
        }
        for (no, columns) in roots {
            let Some(plan) = self.tables.get(no.0 as usize) else {
                continue;
            };
            let root = Name {
                schema: (plan.source.schema.clone()).unwrap_or(self.default_schema.clone()),
                name: plan.source.name.clone(),
            };
            let leaves = self.catalog.leaves(&root).await?;
            if !leaves.iter().all(|leaf| oids.contains(leaf)) {
                self.ready.push_back(Event::Drift(Drift {
                    position: self.looks.position(self.position),
                    tables: vec![no],
                    new: Vec::new(),
                    effect: Effect::Rows,
                    added: None,
                    name: plan.source.full_name(),
                    statement: "some, but not all, of its table partitions were truncated".to_owned(),
                    why: "the WAL does not record which rows were removed".to_owned(),
                }));
                return Ok(());
            }
            self.gather.truncate(no, columns);
        }
        Ok(())
    }

    /// Maps a Relation message to a job table, and checks its columns against the plan.
    async fn know(&mut self, relation: &Relation) -> Result<Known> {
        let mut is_part = false;
        let mut at = table::by_name(&self.tables, &self.default_schema, relation);
        if at.is_none() {
            let above = self.catalog.roots(relation.oid).await?;
            at = self.root(&above);
            is_part = at.is_some();
        }
        let Some((at, plan)) = at.and_then(|at| Some((at, self.tables.get(at)?))) else {
            return self.unplanned(relation).await;
        };
        let name = plan.source.full_name();
        let mut generated = Vec::new();
        if relation.columns.len() != plan.source.copied_columns().count() {
            generated = self.catalog.generated(relation.oid).await?;
        }
        let mut columns = relation.columns.clone();
        columns.extend(generated.iter().map(Generated::column));
        let types = self.catalog.types(&columns).await?;
        let (no, digits) = (TableNo(at as u32), self.money_digits);
        let facts = (&types[..], &generated[..]);
        let statement = match Table::new(no, plan, relation, facts, is_part, digits) {
            Ok(table) => {
                let computed = table.computed(generated);
                if self.compute(no, is_part, computed) {
                    return Ok(Known::Table(Box::new(table)));
                }
                "its table partitions use different expressions for generated columns".to_owned()
            }
            Err(Mismatch::Drift(statement)) => statement,
            Err(Mismatch::Refused(error)) => return Ok(Known::Refused(error)),
        };
        Ok(Known::Drifted {
            table: Some(no),
            name,
            statement,
        })
    }

    /// Returns the index of the job table among the ancestors `above` that is copied together with
    /// all its partitions.
    fn root(&self, above: &[Name]) -> Option<usize> {
        self.tables.iter().position(|plan| {
            let schema = plan.source.schema.as_ref();
            let name = Name {
                schema: schema.unwrap_or(&self.default_schema).clone(),
                name: plan.source.name.clone(),
            };
            let whole =
                plan.form == CellForm::Canonical && plan.source.member == Some(Member::Root);
            whole && above.contains(&name)
        })
    }

    /// After a long silence, fails if the replication slot is no longer active or a transaction has
    /// stalled.
    async fn is_there(&mut self) -> Result<()> {
        if self.heard.elapsed() < SILENCE {
            return Ok(());
        }
        let sql = format!(
            "SELECT active::text FROM pg_catalog.pg_replication_slots WHERE slot_name = {}",
            super::quote::text(&self.slot)
        );
        let active = self.catalog.session().await?.cell(&sql).await?;
        if active.as_deref() != Some("true") {
            let what = format!("replication slot {} is no longer active", self.slot);
            return Err(Error::transient(Code::Unreachable, what));
        }
        let within = Duration::from_millis(limits::TRANSFER_DEADLINE_MS);
        if self.open.is_some() && self.heard.elapsed() > within {
            let what = "the source stopped sending replication data in the middle of a transaction";
            return Err(Error::transient(Code::Unreachable, what));
        }
        Ok(())
    }
}
