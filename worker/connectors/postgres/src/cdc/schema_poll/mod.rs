//! Polls the source catalog for schema changes to the job's tables. Logical decoding reveals a
//! change only with the table's next row, and many changes not at all: ALTER TYPE … USING, a
//! re-added column, a changed key, a dropped partition or a renamed enum value.
//!
//! A catalog row is new if its `xmin` is not visible in the previous poll's snapshot. That snapshot
//! is stored in the stream's positions, so changes made while CDC is stopped are also found.
//!
//! A change is reported at the end of the WAL as of the poll, which is certain to follow the DDL.
//! Changes that affect neither rows nor their meaning are ignored: defaults, NOT NULL, statistics,
//! other indexes, privileges, VACUUM FULL, CLUSTER, new empty partitions and added enum values.
//! PostgreSQL 10 does not publish TRUNCATE, so there every new table file counts as a change.

mod query;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::base::id::{Millis, TableNo};
use common::cdc::{LogOrder, Position};
use common::plan::TablePlan;
use common::schema::log_gap::LogGap;
use common::schema::{CanonicalType, CellForm, Engine, PartitionRole};
use connector_base::Result;
use connector_base::api::change_stream_and_applier::{DdlEffect, DdlEvidence, SchemaChangeEvent};
use serde::Deserialize;
use tokio::time::Instant;

use super::catalog_lookup::StreamCatalog;
use super::decode::tuple_decoder::describe_columns;
use super::external_publication::ExternalPublication;
use super::position::{self, PolledCatalogState};
use super::prerequisites::is_logged;
use super::standby;
use super::wal_end::current_wal_end;
use crate::catalog::table_queries::query_as;
use crate::connection::session::PgEndpoint;
use crate::connection::version::Feature;

/// Minimum interval between polls. The interval is also at least [`POLL_DURATION_FACTOR`] times the
/// duration of the last poll.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const POLL_DURATION_FACTOR: u32 = 30;
/// Replaces [`POLL_INTERVAL`] where a cutover waits for the next poll.
const ROW_CHANGE_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Number of rows among which one that predates a table rewrite is sought.
const SAMPLED_ROWS: u32 = 1_000;

/// The publication whose coverage of the job's tables is polled.
pub enum PolledPublication {
    /// The publication of a replication slot that the user manages is checked only when the stream
    /// opens.
    Unpolled,
    /// The job's own publication. Membership is by OID, so it identifies a table across renames.
    Own(String),
    /// A publication that a DBA created, and may alter at any time.
    External(String),
}

/// The state of schema change polling for one change stream.
pub struct SchemaPoller {
    host: PgEndpoint,
    publication: PolledPublication,
    /// Suspended tables, which are not polled because they will be reloaded.
    suspended: BTreeSet<TableNo>,
    state: PolledCatalogState,
    next_poll: Instant,
    pending: Option<PendingSchemaChanges>,
    /// True if the server omits some row changes from the stream, so that only a poll reveals them.
    finds_row_changes: bool,
    /// The LSN before which polls have found no change.
    polled_lsn: u64,
    /// The transaction of the last TRUNCATE that the stream has delivered for each table.
    truncated_by: BTreeMap<TableNo, u64>,
}

struct PendingSchemaChanges {
    /// The end of the WAL after the poll.
    lsn: u64,
    state: PolledCatalogState,
    changes: Vec<DetectedTableChange>,
}

/// A schema change detected on one table.
struct DetectedTableChange {
    no: TableNo,
    name: String,
    effect: DdlEffect,
    statement: String,
    reason: &'static str,
    /// True if the definition is known to be unchanged, so that a table sync suffices.
    only_lost_rows: bool,
    rewrites: Vec<RewrittenRelation>,
}

#[derive(Debug, Deserialize)]
struct SchemaPollRow {
    seen: String,
    objects: String,
    tables: Vec<PolledTable>,
}

/// The name of a relation and the transaction that left it empty, as far as they are known.
type RewrittenRelation = (Option<String>, Option<u32>);

/// The poll result for a table that may have changed.
#[derive(Debug, Deserialize)]
struct PolledTable {
    no: u32,
    found: bool,
    /// True if the table's `pg_class` row has changed for any reason.
    is_touched: bool,
    is_renamed: bool,
    is_made: bool,
    is_partition: bool,
    is_published: bool,
    /// True if any relation that stores the table's rows is unlogged.
    is_unlogged: bool,
    /// True if the table may have been truncated on a server that does not publish TRUNCATE.
    may_have_new_file: bool,
    /// See [`query::rewritten_relations`].
    rewrites: Option<Vec<RewrittenRelation>>,
    /// False if different rows may have shared a value of the planned change key.
    has_key: bool,
    /// True if a column was added after another was dropped. Like the next field, which reports a
    /// table rewrite, it is `None` unless column entries have changed.
    made_again: Option<bool>,
    rewritten: Option<bool>,
    /// The current columns as (name, type, is generated).
    columns: Option<Vec<(String, String, bool)>>,
    /// The user-defined column types whose catalog entries have changed.
    types: Option<Vec<PolledType>>,
    /// Hash of the leaf partitions that already existed at the previous poll. The next field is the
    /// hash of all current ones.
    before: Option<String>,
    now: Option<String>,
    came: Option<Vec<AttachedPartition>>,
}

#[derive(Debug, Deserialize)]
struct PolledType {
    name: String,
    /// The enum values, or `None` for a composite type.
    labels: Option<Vec<String>>,
    /// True if an existing enum value was renamed. A rename of the newest value cannot be
    /// distinguished from an addition.
    is_renamed: bool,
}

/// A newly attached table partition, with the transaction and command that attached it.
#[derive(Debug, Deserialize)]
struct AttachedPartition {
    name: String,
    xid: String,
    command: i64,
}

impl SchemaPoller {
    pub fn new(
        host: &PgEndpoint,
        publication: PolledPublication,
        after: &Position,
    ) -> SchemaPoller {
        SchemaPoller {
            host: host.clone(),
            publication,
            suspended: BTreeSet::new(),
            state: position::parse_catalog_state(&after.text),
            next_poll: Instant::now(),
            pending: None,
            finds_row_changes: false,
            polled_lsn: 0,
            truncated_by: BTreeMap::new(),
        }
    }

    pub fn skip(self, suspended: BTreeSet<TableNo>) -> SchemaPoller {
        SchemaPoller { suspended, ..self }
    }

    pub fn skip_suspended(self, since: &BTreeMap<TableNo, LogOrder>) -> SchemaPoller {
        let always = since.iter().filter(|(_, order)| order.0 == u64::MAX);
        self.skip(always.map(|(no, _)| *no).collect())
    }

    /// Returns the position for `lsn`, including the catalog state of the last poll.
    pub fn position(&self, lsn: u64) -> Position {
        position::with_catalog_state(lsn, &self.state)
    }

    /// Returns how far an idle stream that has read to `lsn` may claim to be complete. A cutover must not
    /// pass a change that only the next poll reveals.
    pub fn checked_lsn(&self, lsn: u64) -> u64 {
        if self.finds_row_changes {
            lsn.min(self.polled_lsn)
        } else {
            lsn
        }
    }

    /// Records that the stream had read to `lsn` before the last poll.
    pub fn record_polled_lsn(&mut self, lsn: u64) {
        if self.pending.is_none() {
            self.polled_lsn = lsn;
        }
    }

    pub fn record_truncate(&mut self, table: TableNo, xid: u64) {
        self.truncated_by.insert(table, xid);
        self.dismiss_truncations();
    }

    /// Forgets the pending rewrites that the stream has shown to be a TRUNCATE.
    fn dismiss_truncations(&mut self) {
        let Some(pending) = &mut self.pending else {
            return;
        };
        pending.changes.retain(|change| {
            let xid = self.truncated_by.get(&change.no).copied();
            let mut rewrites = change.rewrites.iter();
            !change.only_lost_rows || xid.is_none() || rewrites.any(|it| it.1.map(u64::from) != xid)
        });
        if let Some(pending) = self.pending.take_if(|it| it.changes.is_empty()) {
            self.state = pending.state;
        }
    }

    /// Returns the minimum interval between polls.
    pub fn interval(&self) -> Duration {
        if self.finds_row_changes {
            ROW_CHANGE_POLL_INTERVAL
        } else {
            POLL_INTERVAL
        }
    }

    pub fn is_due(&self) -> bool {
        self.pending.is_none() && Instant::now() >= self.next_poll
    }

    async fn query(
        &self,
        catalog: &mut StreamCatalog,
        plans: &[TablePlan],
    ) -> Result<Vec<SchemaPollRow>> {
        let followed = (0u32..).zip(plans);
        let followed = followed.filter(|(no, _)| !self.suspended.contains(&TableNo(*no)));
        let session = catalog.session().await?;
        let version = session.server.version_num;
        // Other publications list every table, but not the partitions that are read through one.
        let rewrites = match &self.publication {
            PolledPublication::External(_) => query::rewritten_relations(),
            _ if plans.iter().any(includes_partitions) => {
                format!(
                    "CASE WHEN t.whole THEN {} END",
                    query::rewritten_relations()
                )
            }
            _ => "NULL::json".to_owned(),
        };
        let published = match &self.publication {
            PolledPublication::Unpolled => "true".to_owned(),
            PolledPublication::Own(name) => query::in_own_publication(name, version),
            PolledPublication::External(name) => {
                query::in_external_publication(ExternalPublication::new(name, session), version)
            }
        };
        let sql = query::poll_query(
            &self.host,
            followed,
            &self.state,
            (&published, &rewrites),
            version,
        );
        if !session.server.in_recovery {
            return query_as(session, &sql).await;
        }
        // With this slightly older snapshot, a change may be reported twice but is never missed.
        let seen = standby::lower_bound_snapshot(session, &self.state.snapshot).await?;
        let mut answers: Vec<SchemaPollRow> = query_as(session, &sql).await?;
        for answer in &mut answers {
            answer.seen.clone_from(&seen);
        }
        Ok(answers)
    }

    /// Returns a change if a DBA's publication may have omitted changes of the table.
    fn detect_publication_gap(&self, seen: &PolledTable) -> ChangeVerdict {
        let PolledPublication::External(name) = &self.publication else {
            return None;
        };
        (seen.found && !seen.is_made && !seen.is_unlogged && !seen.is_published).then(|| {
            let statement =
                format!("publication {name} was altered or stopped including the table");
            let reason = "changes of the table may be missing from the replication stream";
            (DdlEffect::Rows, statement, reason)
        })
    }

    pub async fn poll(&mut self, catalog: &mut StreamCatalog, plans: &[TablePlan]) -> Result<()> {
        let started = Instant::now();
        let answers = self.query(catalog, plans).await?;
        let server = &catalog.session().await?.server;
        self.finds_row_changes = !server.has(Feature::PublishedTruncate)
            || (!server.has(Feature::PublishedPartitionedTables)
                && plans.iter().any(includes_partitions));
        let mut known = PolledCatalogState::default();
        let mut detected = Vec::new();
        for answer in answers {
            let tables_changed =
                ![String::new(), answer.objects.clone()].contains(&self.state.tables_hash);
            (known.snapshot, known.tables_hash) = (answer.seen, answer.objects);
            for mut seen in answer.tables {
                let Some(plan) = plans.get(seen.no as usize) else {
                    continue;
                };
                if !is_logged(&plan.source) {
                    // Only the definition matters, because the rows are synced when writes stop.
                    (seen.is_published, seen.rewrites) = (true, None);
                    (seen.may_have_new_file, seen.came, seen.now) = (false, None, None);
                }
                let before = self.state.partitions.get(&seen.no);
                let mut found = self
                    .detect_publication_gap(&seen)
                    .or_else(|| detect_table_change(plan, &seen, tables_changed, before))
                    .or_else(|| detect_type_change(plans, &seen));
                if found.is_none() {
                    found = detect_attached_rows(catalog, &seen).await?;
                }
                let only_lost_rows = found.is_none();
                if only_lost_rows {
                    found = detect_unlogged_period(catalog, &seen, &self.state.snapshot).await?;
                }
                detected.extend(found.map(|(effect, statement, why)| DetectedTableChange {
                    no: TableNo(seen.no),
                    name: plan.source.full_name(),
                    effect,
                    statement,
                    reason: why,
                    only_lost_rows,
                    rewrites: seen.rewrites.take().unwrap_or_default(),
                }));
                known.partitions.extend(seen.now.map(|now| (seen.no, now)));
            }
        }
        known.lsn = if known.snapshot == self.state.snapshot {
            self.state.lsn
        } else {
            standby::wal_end_lsn(catalog.session().await?).await?
        };
        detected.sort_by_key(|detected| detected.no);
        if detected.is_empty() {
            self.state = known;
        } else {
            let at = current_wal_end(&self.host).await?.order.1;
            self.pending = Some(PendingSchemaChanges {
                lsn: at,
                state: known,
                changes: detected,
            });
            self.dismiss_truncations();
        }
        self.next_poll = Instant::now()
            + self
                .interval()
                .max(started.elapsed() * POLL_DURATION_FACTOR);
        Ok(())
    }

    /// Polls immediately, and returns the number and name of the first changed table with a
    /// description of the change. With `only_partitioned`, other tables are reported as usual, at the
    /// end of the WAL, so that none of their earlier changes is skipped.
    pub async fn first_changed_table(
        &mut self,
        catalog: &mut StreamCatalog,
        plans: &[TablePlan],
        only_partitioned: bool,
    ) -> Result<Option<(TableNo, String, String)>> {
        self.pending = None;
        self.poll(catalog, plans).await?;
        let mut changes = self.pending.iter().flat_map(|found| &found.changes);
        let change = changes
            .find(|change| !only_partitioned || includes_partitions(&plans[change.no.0 as usize]));
        Ok(change.map(|change| (change.no, change.name.clone(), change.statement.clone())))
    }

    /// Describes a change of table `no` that the stream omits and that may precede the transaction at
    /// `lsn`. The server describes a table again before its first row after a TRUNCATE, and that row
    /// must not reach a target that still has the old ones.
    pub async fn omitted_change(
        &mut self,
        catalog: &mut StreamCatalog,
        plans: &[TablePlan],
        no: TableNo,
        lsn: u64,
    ) -> Result<Option<String>> {
        if !self.finds_row_changes {
            return Ok(None);
        }
        if lsn
            > self
                .pending
                .as_ref()
                .map_or(self.state.lsn, |found| found.lsn)
        {
            self.pending = None;
            self.poll(catalog, plans).await?;
        }
        let mut changes = self.pending.iter().flat_map(|found| &found.changes);
        let change = changes.find(|change| change.no == no && change.effect == DdlEffect::Rows);
        Ok(change.map(|change| change.statement.clone()))
    }

    /// Returns the detected schema changes once the stream has reached their LSN. `lsn` is the
    /// stream's current LSN, and `position` is the end of the changes delivered so far.
    pub fn due_drift(&self, lsn: u64, position: u64) -> Option<SchemaChangeEvent> {
        let found = self.pending.as_ref().filter(|found| lsn >= found.lsn)?;
        let all = |part: fn(&DetectedTableChange) -> &str| {
            let mut parts: Vec<&str> = found.changes.iter().map(part).collect();
            let mut seen = std::collections::BTreeSet::new();
            parts.retain(|part| seen.insert(*part));
            parts.join(", ")
        };
        // Only incremental backups use the time, and their publication lists every relation.
        let evidence = if found.changes.iter().all(|change| change.only_lost_rows) {
            DdlEvidence::Statement {
                at: Millis::default(),
                removes_tables: false,
            }
        } else {
            DdlEvidence::Catalog
        };
        Some(SchemaChangeEvent {
            evidence,
            position: position::with_catalog_state(position.max(found.lsn), &found.state),
            tables: found.changes.iter().map(|change| change.no).collect(),
            new: Vec::new(),
            effect: found.changes.iter().map(|change| change.effect).max()?,
            added: None,
            name: all(|change| &change.name),
            statement: all(|change| &change.statement),
            why: all(|change| change.reason),
        })
    }
}

type ChangeVerdict = Option<(DdlEffect, String, &'static str)>;

const NOT_LOGGED: &str =
    "logical replication does not report how this change affected existing rows";

/// Compares a polled table with its plan, and returns the change, if any. `tables_changed` is true if the
/// OID of any job table has changed since the previous poll.
fn detect_table_change(
    plan: &TablePlan,
    seen: &PolledTable,
    tables_changed: bool,
    partitions: Option<&String>,
) -> ChangeVerdict {
    let rows = |statement: &str| Some((DdlEffect::Rows, statement.to_owned(), NOT_LOGGED));
    if !seen.found {
        return rows("the table was dropped or renamed");
    }
    if seen.is_made || (seen.is_renamed && (tables_changed || !seen.is_published)) {
        return rows("the table was replaced by another table with the same name");
    }
    let was_unlogged = Engine::Postgres.dialect().log_gap(&plan.source) == Some(LogGap::Unlogged);
    match (was_unlogged, seen.is_unlogged) {
        (true, false) => return rows("the table is now logged"),
        (false, true) => return rows("the table or one of its table partitions is now unlogged"),
        _ => {}
    }
    if !seen.is_published && seen.came.is_some() {
        return rows("a table partition was added, which this server version does not publish");
    }
    if !seen.is_published {
        return rows("the table was removed from the job's publication");
    }
    if seen.may_have_new_file && tables_changed {
        return rows("the table was truncated or rewritten");
    }
    if let Some(columns) = &seen.columns {
        let planned: Vec<(&str, &str)> = { plan.source.copied_columns() }
            .map(|column| (&*column.name, &*column.native_type))
            .collect();
        // Generated columns count only if they are copied, as they are to another engine.
        let is_named = |name: &str| planned.iter().any(|(known, _)| *known == name);
        let columns =
            { columns.iter() }.filter(|(name, _, is_generated)| !is_generated || is_named(name));
        let columns = Vec::from_iter(columns.map(|(name, native, _)| (&**name, &**native)));
        let retained = Vec::from_iter(columns.iter().copied().filter(|it| planned.contains(it)));
        let now = describe_columns(columns.iter().copied());
        if retained != planned {
            return rows(&now);
        }
        if seen.made_again == Some(true) {
            return rows("a column was dropped and added again");
        }
        if seen.rewritten == Some(true) {
            return rows("the table was rewritten with different values or columns");
        }
        if columns.len() > retained.len() && seen.has_key {
            return Some((DdlEffect::Columns, now, "columns were added"));
        }
    }
    if !seen.has_key {
        let statement = "the key that identifies its rows was dropped or replaced".to_owned();
        let reason = "rows that share the old key cannot be replicated";
        return Some((DdlEffect::Rows, statement, reason));
    }
    let is_leaf = plan.source.member == Some(PartitionRole::Leaf);
    if seen.is_touched && is_leaf != seen.is_partition {
        return rows(if is_leaf {
            "the table was detached from its partitioned table"
        } else {
            "the table was attached as a partition"
        });
    }
    if partitions.is_some_and(|before| seen.before.as_ref() != Some(before)) {
        return rows("a table partition was dropped or detached");
    }
    None
}

/// Returns a change if a column's enum or composite type was altered in a way that affects existing
/// values.
fn detect_type_change(plans: &[TablePlan], seen: &PolledTable) -> ChangeVerdict {
    let now = seen
        .types
        .iter()
        .flatten()
        .find(|now| affects_existing_values(plans, now))?;
    let has = match &now.labels {
        Some(labels) => format!("the enum values {}", labels.join(", ")),
        None => "different attributes".to_owned(),
    };
    let statement = format!("type {} now has {has}", now.name);
    Some((DdlEffect::Columns, statement, NOT_LOGGED))
}

/// Returns whether a type change affects existing rows. Adding enum values does not.
fn affects_existing_values(plans: &[TablePlan], now: &PolledType) -> bool {
    let mut columns = plans.iter().flat_map(|plan| &plan.source.columns);
    let column = columns.find(|column| column.native_type == now.name);
    match (column.map(|column| &column.canonical), &now.labels) {
        (Some(CanonicalType::Enum { values }), Some(labels)) => {
            let mut left = labels.iter();
            !values.iter().all(|value| left.any(|label| label == value))
        }
        (_, Some(_)) => now.is_renamed,
        (_, None) => true,
    }
}

/// Returns a change if a table partition was attached with existing rows, which logical decoding
/// does not deliver.
async fn detect_attached_rows(
    catalog: &mut StreamCatalog,
    seen: &PolledTable,
) -> Result<ChangeVerdict> {
    for partition in seen.came.iter().flatten() {
        let AttachedPartition { name, xid, command } = partition;
        // Command IDs are not replicated to a standby.
        let sql = format!(
            "SELECT 1::text FROM ONLY {name} WHERE age(xmin) > age('{xid}'::xid) OR (xmin = \
             '{xid}'::xid AND (cmin::text::int8 < {command} OR pg_is_in_recovery())) LIMIT 1"
        );
        if catalog.session().await?.scalar(&sql).await?.is_some() {
            let statement =
                format!("table {name} was attached as a partition while it already contained rows");
            return Ok(Some((DdlEffect::Rows, statement, NOT_LOGGED)));
        }
    }
    Ok(None)
}

/// Returns a change if the table may have been unlogged since the poll that took `snapshot`. SET
/// LOGGED rewrites every row, so one older row shows that the rewrite was VACUUM FULL or CLUSTER.
async fn detect_unlogged_period(
    catalog: &mut StreamCatalog,
    seen: &PolledTable,
    snapshot: &str,
) -> Result<ChangeVerdict> {
    let oldest = snapshot.split(':').next().unwrap_or_default();
    let oldest = oldest.parse::<u64>().unwrap_or_default() & 0xffff_ffff;
    for (name, _) in seen.rewrites.iter().flatten() {
        if let Some(name) = name {
            let sql = format!(
                "SELECT 1::text FROM (SELECT age(xmin) FROM ONLY {name} LIMIT {SAMPLED_ROWS}) \
                 r(age) WHERE r.age NOT BETWEEN 0 AND age('{oldest}'::xid) LIMIT 1"
            );
            if catalog.session().await?.scalar(&sql).await?.is_some() {
                continue;
            }
        }
        let statement = "the table was rewritten, as by SET UNLOGGED and SET LOGGED".to_owned();
        let reason = "changes of an unlogged table are missing from the replication stream";
        return Ok(Some((DdlEffect::Rows, statement, reason)));
    }
    Ok(None)
}

/// Returns whether a partitioned table is copied as one table, so that its partitions are not
/// separate job tables.
pub fn includes_partitions(plan: &TablePlan) -> bool {
    plan.form == CellForm::Canonical && plan.source.member == Some(PartitionRole::Root)
}
