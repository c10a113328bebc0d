//! Polls the source catalog for schema changes to the job's tables. Logical decoding reveals a
//! change only with the table's next row, and many changes not at all: ALTER TYPE … USING, a
//! re-added column, a changed key, a dropped partition or a renamed enum value.
//!
//! A catalog row is new if its `xmin` is not visible in the previous poll's snapshot. That snapshot
//! is stored in the stream's positions, so changes made while CDC is stopped are also found. A
//! table's schema history may have a later snapshot, which then takes its place.
//!
//! A change is reported at the end of the WAL as of the poll, which is certain to follow the DDL.
//! Changes of defaults, NOT NULL, constraints, indexes and owned sequences, and added enum values, are
//! reported only to a job that applies them. VACUUM FULL, CLUSTER and new empty partitions are ignored.
//! PostgreSQL 10 does not publish TRUNCATE, so there every new table file counts as a change.

mod query;
mod table_changes;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::base::id::{Millis, TableNo};
use common::cdc::{DriftMode, Position};
use common::plan::TablePlan;
use common::schema::history::SchemaHistory;
use common::schema::{CellForm, PartitionRole};
use connector_base::api::change_stream_and_applier::{
    DdlEffect, DdlEvidence, SKIP_ALL_CHANGES, SchemaChangeEvent,
};
use connector_base::{Result, SourceTransaction, StreamRequest};
use serde::Deserialize;
use tokio::time::Instant;

pub(super) use self::table_changes::ExaminedTable;
use self::table_changes::PolledTable;
use super::catalog_lookup::StreamCatalog;
use super::external_publication::ExternalPublication;
use super::position::{self, HistoryMark, PolledCatalogState, SlotIdentity};
use super::schema_history::{VersionsByTable, decode_versions};
use super::standby;
use super::wal_end::current_wal_end;
use crate::catalog::table_queries::query_as;
use crate::connection::md5_hash::short_md5_hex;
use crate::connection::session::PgEndpoint;
use crate::connection::version::Feature;

/// Minimum interval between polls. The interval is also at least [`POLL_DURATION_FACTOR`] times the
/// duration of the last poll.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const POLL_DURATION_FACTOR: u32 = 30;
/// Replaces [`POLL_INTERVAL`] where a cutover waits for the next poll.
const ROW_CHANGE_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The publication whose coverage of the job's tables is polled.
pub(super) enum PolledPublication {
    /// The publication of a replication slot that the user manages is checked only when the stream
    /// opens.
    Unpolled,
    /// The job's own publication. Membership is by OID, so it identifies a table across renames.
    Own(String),
    /// A publication that a DBA created, and may alter at any time.
    External(String),
}

/// The state of schema change polling for one change stream.
pub(super) struct SchemaPoller {
    host: PgEndpoint,
    publication: PolledPublication,
    /// Suspended tables, which are not polled because they will be reloaded.
    suspended: BTreeSet<TableNo>,
    state: PolledCatalogState,
    /// Stored in positions together with `state`.
    pub mark: Option<HistoryMark>,
    pub versions: VersionsByTable,
    /// True if changes that affect no rows are reported too.
    reports_metadata: bool,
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
    changes: Vec<ExaminedTable>,
}

#[derive(Debug, Deserialize)]
struct SchemaPollRow {
    seen: String,
    /// The lists of the tables' OIDs and files, of which positions store the hashes.
    objects: Vec<String>,
    metadata: u64,
    tables: Vec<PolledTable>,
}

impl SchemaPoller {
    pub(super) fn new(
        host: &PgEndpoint,
        publication: PolledPublication,
        after: &Position,
    ) -> SchemaPoller {
        SchemaPoller {
            host: host.clone(),
            publication,
            suspended: BTreeSet::new(),
            state: position::parse_catalog_state(&after.text),
            mark: None,
            versions: VersionsByTable::new(),
            reports_metadata: false,
            next_poll: Instant::now(),
            pending: None,
            finds_row_changes: false,
            polled_lsn: 0,
            truncated_by: BTreeMap::new(),
        }
    }

    pub(crate) fn for_request(
        host: &PgEndpoint,
        request: &StreamRequest,
        history: &SchemaHistory,
    ) -> Result<SchemaPoller> {
        let server = SlotIdentity::parse(&request.identity)?;
        let versions = decode_versions(request, history, &server);
        let publication = match server.publication {
            Some(name) => PolledPublication::External(name),
            None if server.slot == position::slot_name(&request.job) => {
                PolledPublication::Own(server.slot)
            }
            None => PolledPublication::Unpolled,
        };
        let poller = SchemaPoller {
            versions,
            reports_metadata: request
                .choice
                .as_ref()
                .is_some_and(|choice| choice.drift == DriftMode::Apply),
            ..SchemaPoller::new(host, publication, &request.after)
        };
        let suspended = request
            .since
            .iter()
            .filter(|skip| *skip.1 == SKIP_ALL_CHANGES);
        Ok(poller.skip(suspended.map(|(no, _)| *no)))
    }

    pub(super) fn skip(mut self, tables: impl IntoIterator<Item = TableNo>) -> SchemaPoller {
        self.suspended.extend(tables);
        self
    }

    pub(crate) fn polls_publication(&self) -> bool {
        !matches!(self.publication, PolledPublication::Unpolled)
    }

    /// Returns the position for `lsn`, including the catalog state of the last poll.
    pub(super) fn position(&self, lsn: u64) -> Position {
        position::with_mark(position::with_catalog_state(lsn, &self.state), self.mark)
    }

    /// Returns how far an idle stream that has read to `lsn` may claim to be complete. A cutover must not
    /// pass a change that only the next poll reveals.
    pub(crate) fn checked_lsn(&self, lsn: u64) -> u64 {
        if self.finds_row_changes {
            lsn.min(self.polled_lsn)
        } else {
            lsn
        }
    }

    /// Records that the stream had read to `lsn` before the last poll.
    pub(crate) fn record_polled_lsn(&mut self, lsn: u64) {
        if self.pending.is_none() {
            self.polled_lsn = lsn;
        }
    }

    pub(crate) fn record_truncate(&mut self, table: TableNo, xid: u64) {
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
            !change.only_lost_rows
                || xid.is_none()
                || rewrites.any(|rewrite| rewrite.1.map(u64::from) != xid)
        });
        if let Some(pending) = self.pending.take_if(|pending| pending.changes.is_empty()) {
            self.state = pending.state;
        }
    }

    /// Returns the minimum interval between polls.
    pub(super) fn interval(&self) -> Duration {
        if self.finds_row_changes {
            ROW_CHANGE_POLL_INTERVAL
        } else {
            POLL_INTERVAL
        }
    }

    pub(super) fn is_due(&self) -> bool {
        self.pending.is_none() && Instant::now() >= self.next_poll
    }

    async fn query(
        &self,
        catalog: &mut StreamCatalog,
        plans: &[TablePlan],
        all: bool,
    ) -> Result<Vec<SchemaPollRow>> {
        let mut rows = Vec::new();
        for (no, plan) in (0u32..).map(TableNo).zip(plans) {
            if !self.suspended.contains(&no) {
                let known = self.versions.get(&no).map(|versions| &versions.planned);
                rows.push(query::planned_row(
                    &self.host,
                    no,
                    plan,
                    known,
                    &self.state.snapshot,
                ));
            }
        }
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
            &rows,
            &self.state.snapshot,
            (&published, &rewrites),
            all,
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

    /// Returns the current catalog state, and the tables that may have changed or `all` tables.
    pub(crate) async fn examine(
        &self,
        catalog: &mut StreamCatalog,
        plans: &[TablePlan],
        all: bool,
    ) -> Result<(PolledCatalogState, Vec<ExaminedTable>)> {
        let (mut known, mut tables) = (PolledCatalogState::default(), Vec::new());
        for answer in self.query(catalog, plans, all).await? {
            known.snapshot = answer.seen;
            known.tables_hash = String::from_iter(
                answer
                    .objects
                    .iter()
                    .map(|list| short_md5_hex(list.as_bytes())),
            );
            known.metadata_hash = answer.metadata;
            known.lsn = if known.snapshot == self.state.snapshot && !all {
                self.state.lsn
            } else {
                standby::wal_end_lsn(catalog.session().await?).await?
            };
            for mut seen in answer.tables {
                seen.hash_partitions();
                tables.push(Box::pin(self.examine_table(catalog, plans, seen, &mut known)).await?);
            }
        }
        tables.sort_by_key(|table| table.no);
        Ok((known, tables))
    }

    pub(super) async fn poll(
        &mut self,
        catalog: &mut StreamCatalog,
        plans: &[TablePlan],
    ) -> Result<()> {
        let started = Instant::now();
        let (mut known, mut detected) = Box::pin(self.examine(catalog, plans, false)).await?;
        let server = &catalog.session().await?.server;
        self.finds_row_changes = !server.has(Feature::PublishedTruncate)
            || (!server.has(Feature::PublishedPartitionedTables)
                && plans.iter().any(includes_partitions));
        // An event has one effect for all its tables, so metadata changes wait for their own.
        if !self.reports_metadata || detected.iter().any(|table| table.change().is_some()) {
            known.metadata_hash = self.state.metadata_hash;
        }
        let is_unreported = known.metadata_hash != self.state.metadata_hash;
        detected
            .retain(|table| table.change().is_some() || (is_unreported && table.has_new_metadata));
        self.pending = None;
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
    pub(crate) async fn first_changed_table(
        &mut self,
        catalog: &mut StreamCatalog,
        plans: &[TablePlan],
        only_partitioned: bool,
    ) -> Result<Option<(TableNo, String, String)>> {
        self.poll(catalog, plans).await?;
        let mut changes = self.pending_changes();
        let change = changes
            .find(|change| !only_partitioned || includes_partitions(&plans[change.no.0 as usize]));
        Ok(change.map(|change| (change.no, change.name.clone(), change.statement())))
    }

    /// Returns the tables with an unreported change of their columns or rows.
    pub(crate) fn pending_changes(&self) -> impl Iterator<Item = &ExaminedTable> {
        let tables = self.pending.iter().flat_map(|found| &found.changes);
        tables.filter(|table| table.change().is_some())
    }

    /// Returns whether a change that is still unreported may precede the transaction.
    pub(crate) fn may_follow_change(&self, origin: &SourceTransaction) -> bool {
        !position::snapshot_contains(origin, &self.state.snapshot).unwrap_or(false)
    }

    /// Polls if the last poll may have missed a change of relation `oid` before the transaction.
    pub(crate) async fn poll_up_to(
        &mut self,
        catalog: &mut StreamCatalog,
        plans: &[TablePlan],
        oid: u32,
        origin: &SourceTransaction,
    ) -> Result<()> {
        let last = self
            .pending
            .as_ref()
            .map_or(&self.state, |pending| &pending.state);
        if position::snapshot_contains(origin, &last.snapshot)? {
            return Ok(());
        }
        if catalog.may_be_altered(oid, &last.snapshot, origin).await? || self.finds_row_changes {
            self.poll(catalog, plans).await?;
        }
        Ok(())
    }

    /// Returns whether the stream may omit row changes of the table. The server describes a table
    /// again before its first row after a TRUNCATE, and that row must not reach a target that still
    /// has the old ones.
    pub(crate) fn omits_rows_of(&self, table: &ExaminedTable) -> bool {
        self.finds_row_changes && table.effect() == DdlEffect::Rows
    }

    /// Returns the detected schema changes once the stream has reached their LSN. `lsn` is the
    /// stream's current LSN, and `position` is the end of the changes delivered so far.
    pub(crate) fn due_drift(&self, lsn: u64, position: u64) -> Option<SchemaChangeEvent> {
        let found = self.pending.as_ref().filter(|found| lsn >= found.lsn)?;
        let all = |part: fn(&ExaminedTable) -> String| {
            let mut parts: Vec<String> = found.changes.iter().map(part).collect();
            let mut seen = std::collections::BTreeSet::new();
            parts.retain(|part| seen.insert(part.clone()));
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
            position: position::with_mark(
                position::with_catalog_state(position.max(found.lsn), &found.state),
                self.mark,
            ),
            tables: found.changes.iter().map(|change| change.no).collect(),
            new: Vec::new(),
            effect: found.changes.iter().map(ExaminedTable::effect).max()?,
            added: None,
            name: all(|change| change.name.clone()),
            statement: all(ExaminedTable::statement),
            why: all(|change| change.reason().to_owned()),
        })
    }
}

/// Returns whether a partitioned table is copied as one table, so that its partitions are not
/// separate job tables.
pub(crate) fn includes_partitions(plan: &TablePlan) -> bool {
    plan.form == CellForm::Canonical && plan.source.member == Some(PartitionRole::Root)
}
