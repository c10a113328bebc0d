//! Traces a job's tables from their plans to the current catalog, by replaying the DDL in the binlog.
//!
//! The catalog has no snapshot, so the binlog's end is read before and after each inspection. An
//! inspected definition is used only if no statement on its table lies between the two positions.
//! Statement-based DML and unknown statements are left to the change stream.

mod backfill;
mod column_replay;
pub(crate) mod ddl_log;
pub(crate) mod ddl_scan;
mod table_replay;

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use common::base::id::TableNo;
use common::cdc::foreign_key_cascade::cascading_clause;
use common::cdc::{LogOrder, Position};
use common::schema::difference::{Backfill, ColumnOrigin};
use common::schema::history::{SchemaHistory, SchemaTrace, TableHistory, TableTrace};
use common::schema::{CellForm, TableRef, TableSchema};
use common::spec::job::JobSpec;
use connector_base::api::change_stream_and_applier::SKIP_ALL_CHANGES;
use connector_base::{Inspection, Result, Role, StreamRequest};

use self::ddl_scan::{DdlScan, ParentChange, SourceSettings};
use self::table_replay::{REASON_CASCADES, TableReplay};
use super::binlog::gtid_lookup::generation;
use super::binlog::position::{BinlogCoordinates, BinlogPosition};
use super::binlog::server_status::require_binlog_status;
use super::ddl_parser::TableOperation;
use super::statement_classifier::TableResolver;
use super::{confirm_table_dropped, find_position};
use crate::catalog::inspection::inspect;
use crate::connection::session::{MysqlHost, SessionUse};

/// The amount of binlog after which a scan ends if nothing suggests a schema change.
const IDLE_SCAN_BYTES_MAX: usize = 64 << 20;
/// The number of inspections after which a contradiction between the binlog and the catalog counts
/// as real. MySQL logs DDL shortly before its catalog shows the result.
const INSPECTIONS_MAX: u32 = 3;
/// The time for which a trace waits for a pause in the DDL of the table that the reader needs next.
const BUSY_TABLE_WAIT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Traces schemas, and remembers the scanned part of the binlog between calls.
#[derive(Clone, Default)]
pub(crate) struct SchemaTracer(Arc<Mutex<DdlScan>>);

impl SchemaTracer {
    pub(crate) async fn trace(
        &self,
        host: &MysqlHost,
        request: &StreamRequest,
        history: &SchemaHistory,
        spec: &JobSpec,
    ) -> Result<(SchemaTrace, Inspection)> {
        let (source, after) =
            Box::pin(locate_reader(host, &request.after, &request.identity)).await?;
        let names = TableResolver::new(
            &request.tables,
            &host.database,
            source.ignores_case,
            Some(spec.clone()),
        );
        let mut scan = self.replace_scan(DdlScan::default());
        scan.start_at(source, &after);
        let trace = TraceRequest {
            host,
            request,
            history,
            spec,
            names,
            after,
        };
        let traced = Box::pin(trace.run(&mut scan)).await?;
        self.replace_scan(scan);
        Ok(traced)
    }

    fn replace_scan(&self, scan: DdlScan) -> DdlScan {
        let mut stored = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut *stored, scan)
    }
}

/// Returns the settings of the connected server, and a reader's position in its binlog.
async fn locate_reader(
    host: &MysqlHost,
    position: &Position,
    identity: &str,
) -> Result<(SourceSettings, BinlogPosition)> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    let mut after = BinlogPosition::parse(&position.text)?;
    // The change stream compares the GTIDs, for which MariaDB reads the whole binlog file.
    if after.generation == generation(host) && after.skip.is_empty() {
        after.executed = None;
    }
    let after = find_position(host, &mut session, after, identity).await?;
    let source = SourceSettings::read(host, &mut session).await?;
    Ok((source, after))
}

pub(crate) async fn binlog_end(host: &MysqlHost) -> Result<BinlogCoordinates> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    Ok(require_binlog_status(&mut session).await?.end)
}

struct TraceRequest<'a> {
    host: &'a MysqlHost,
    request: &'a StreamRequest,
    history: &'a SchemaHistory,
    spec: &'a JobSpec,
    names: TableResolver,
    after: BinlogPosition,
}

struct ChangedTable<'a> {
    no: TableNo,
    replay: TableReplay<'a>,
    /// The inspected table that continues the planned one.
    current: Option<&'a TableSchema>,
    /// The table's name according to the binlog, if the catalog does not list it.
    unlisted_name: Option<&'a str>,
}

impl ChangedTable<'_> {
    fn is_altered_after(&self, position: LogOrder) -> bool {
        self.replay
            .statements
            .last()
            .is_some_and(|statement| statement.position > position)
    }

    fn contradicts_catalog(&self) -> bool {
        self.unlisted_name.is_some()
            || self
                .current
                .is_some_and(|table| self.replay.contradicts(table))
    }
}

impl TraceRequest<'_> {
    async fn run(&self, scan: &mut DdlScan) -> Result<(SchemaTrace, Inspection)> {
        let (mut inspections, mut contradictions, mut waiting_since) = (0, 0, None);
        loop {
            let start = binlog_end(self.host).await?.order_in(self.after.generation);
            let catalog = Box::pin(inspect(self.host, Role::Source, self.spec)).await?;
            let end = binlog_end(self.host).await?;
            if !scan.extend(self.host, &end, IDLE_SCAN_BYTES_MAX).await?
                && !self.changed_tables(scan, &catalog.tables).is_empty()
            {
                scan.extend(self.host, &end, usize::MAX).await?;
            }
            let tables = self.changed_tables(scan, &catalog.tables);
            let (busy, settled): (Vec<_>, Vec<_>) = tables
                .into_iter()
                .partition(|table| table.is_altered_after(start));
            let has_contradiction = settled.iter().any(ChangedTable::contradicts_catalog);
            inspections += 1;
            contradictions += u32::from(has_contradiction);
            let waits = !busy.is_empty()
                && (inspections < INSPECTIONS_MAX || first_change(&busy) <= first_change(&settled))
                && waiting_since.get_or_insert_with(Instant::now).elapsed() < BUSY_TABLE_WAIT;
            if waits || (has_contradiction && contradictions < INSPECTIONS_MAX) {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
            let mut trace = self.finish(settled, scan.end()).await?;
            busy.into_iter()
                .for_each(|table| self.postpone(table.no, &mut trace));
            trace.objects.clone_from(&catalog.objects);
            return Ok((trace, catalog));
        }
    }

    /// Replays the scanned DDL, and returns the tables that it affects or that differ from their plans.
    fn changed_tables<'a>(
        &'a self,
        scan: &'a DdlScan,
        catalog: &'a [TableSchema],
    ) -> Vec<ChangedTable<'a>> {
        let key = |schema: Option<&String>, name: &str| {
            [schema.map_or("", String::as_str), name].map(|part| self.names.normalize_case(part))
        };
        let by_name: HashMap<_, _> = catalog
            .iter()
            .map(|table| (key(table.schema.as_ref(), &table.name), table))
            .collect();
        let (no_history, mut changed) = (TableHistory::default(), Vec::new());
        for (no, plan) in (0..).map(TableNo).zip(&self.request.tables) {
            let since = self.request.since.get(&no).copied().unwrap_or_default();
            if since == SKIP_ALL_CHANGES
                || plan.source.schema.is_some() != self.host.selection.is_some()
            {
                continue;
            }
            let listed =
                |schema: Option<&String>, name: &str| by_name.get(&key(schema, name)).copied();
            let history = self.history.get(&no).unwrap_or(&no_history);
            let after = since.max(self.request.after.order);
            let mut replay = TableReplay::new(&scan.source, self.spec, plan, history, after);
            for statement in &scan.statements {
                if statement.position > after.max(history.traced_to)
                    && !statement.is_passed(&self.after)
                {
                    replay.apply(statement);
                }
            }
            let database = replay.schema.unwrap_or(&self.host.database);
            let new_name = replay.name.filter(|name| self.names.is_new(database, name));
            let current = listed(plan.source.schema.as_ref(), &plan.source.name)
                .or_else(|| listed(replay.schema, new_name?));
            let expected = new_name.or(replay.name.filter(|_| replay.is_followed(&plan.source)));
            if current.is_some_and(|table| self.may_cascade_early(scan, &replay, table, catalog)) {
                replay.unlogged_rows = Some(REASON_CASCADES);
            }
            if !current.is_some_and(|current| replay.is_unchanged(current)) {
                let unlisted_name = expected.filter(|_| current.is_none());
                changed.push(ChangedTable {
                    no,
                    replay,
                    current,
                    unlisted_name,
                });
            }
        }
        changed
    }

    /// Returns whether a reader that applies a table's new cascades at once may trigger one with a
    /// change that precedes the foreign key, or miss one because it skips an ancestor's changes.
    fn may_cascade_early(
        &self,
        scan: &DdlScan,
        replay: &TableReplay<'_>,
        current: &TableSchema,
        catalog: &[TableSchema],
    ) -> bool {
        let Some(last) = replay.added_cascades.last() else {
            return false;
        };
        let mut keys = Vec::from_iter(&current.foreign_keys);
        keys.retain(|key| !replay.planned.foreign_keys.contains(key));
        let follows_updates = keys
            .iter()
            .any(|key| key.on_update == "CASCADE" || key.on_update.starts_with("SET"));
        let mut ancestors = BTreeSet::new();
        while let Some(key) = keys.pop() {
            let parent = key.references_table.as_str();
            if cascading_clause(key).is_some()
                && ancestors.insert((key.references_schema.as_ref(), parent))
            {
                let tables = self
                    .request
                    .tables
                    .iter()
                    .map(|plan| &plan.source)
                    .chain(catalog);
                let definitions = tables.filter(|table| {
                    table.schema == key.references_schema
                        && scan.source.is_same_name(&table.name, parent)
                });
                keys.extend(definitions.flat_map(|table| &table.foreign_keys));
            }
        }
        let is_unsafe = |(schema, name): (Option<&String>, &str)| {
            let source = scan.source.within(schema);
            let (no, table) = (
                self.names.find(&source.database, name),
                (source.database.as_str(), name),
            );
            let since = no.map(|no| self.request.since.get(&no).copied().unwrap_or_default());
            let mut operations = scan
                .statements
                .iter()
                .flat_map(|statement| &statement.operations);
            since.is_none_or(|since| since > self.request.after.order)
                || operations.any(|operation| {
                    !matches!(operation, TableOperation::Alter(..))
                        && source.affects(operation, Some(name))
                })
                || scan.has_change_before(table, ParentChange::Delete, last)
                || (follows_updates && scan.has_change_before(table, ParentChange::Update, last))
        };
        // The rows of a prepared XA transaction precede the scan.
        self.after.from.is_some() || ancestors.into_iter().any(is_unsafe)
    }

    async fn finish(&self, tables: Vec<ChangedTable<'_>>, end: LogOrder) -> Result<SchemaTrace> {
        let reread_from = self.after.start().order_in(self.after.generation);
        let oldest = self
            .request
            .kept_from
            .map_or(reread_from, |position| position.min(reread_from));
        let mut trace = SchemaTrace::default();
        for table in tables {
            if table.current.is_none() {
                let name = match table.unlisted_name {
                    Some(name) => TableRef {
                        schema: table.replay.schema.cloned(),
                        name: name.to_owned(),
                    },
                    None => table.replay.planned.place(),
                };
                Box::pin(confirm_table_dropped(self.host, &name)).await?;
            }
            if let Some(mut traced) = table.replay.finish(table.current, end) {
                traced
                    .history
                    .layouts
                    .retain(|layout| layout.until > oldest);
                let form = self.request.tables[table.no.0 as usize].form;
                if form == CellForm::Native && !self.spec.target.is_archive() {
                    omit_generated_backfills(&mut traced);
                }
                trace.changed.insert(table.no, traced);
            } else {
                self.postpone(table.no, &mut trace);
            }
        }
        Ok(trace)
    }

    /// Lists a table as unchanged, so that the caller does not adopt its definition by name.
    fn postpone(&self, no: TableNo, trace: &mut SchemaTrace) {
        trace
            .unchanged
            .insert(no, self.history.get(&no).cloned().unwrap_or_default());
    }
}

/// Returns the position of the first statement on any of the tables, or the highest position.
fn first_change(tables: &[ChangedTable<'_>]) -> LogOrder {
    let firsts = tables
        .iter()
        .filter_map(|table| table.replay.statements.first());
    firsts
        .map(|statement| statement.position)
        .min()
        .unwrap_or(SKIP_ALL_CHANGES)
}

/// Marks added generated columns as needing no values, for a target that computes them.
fn omit_generated_backfills(trace: &mut TableTrace) {
    let columns = trace.definition.iter().flat_map(|table| &table.columns);
    for column in columns.filter(|column| column.generated.is_some()) {
        if let Some(ColumnOrigin::Added(backfill)) = trace.origins.get_mut(&column.name) {
            *backfill = Backfill::Null;
        }
    }
}
