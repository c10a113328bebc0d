//! Traces the job's tables from their plans to the current catalog.
//!
//! All evidence comes from one schema poll, and so from one snapshot. The definitions are inspected
//! afterwards, and are used only if they still match it.

use std::collections::{BTreeMap, BTreeSet};

use common::base::id::TableNo;
use common::cdc::{DriftMode, LogOrder};
use common::plan::TablePlan;
use common::plan::mapping::prepare_canonical_read;
use common::row::batch::RowBatch;
use common::schema::difference::{Backfill, ColumnOrigin, TableDifference, origins_by_name};
use common::schema::history::{SchemaHistory, SchemaTrace, TableHistory, TableTrace};
use common::schema::{CellForm, Column, Engine, TableSchema};
use common::spec::job::JobSpec;
use connector_base::api::change_stream_and_applier::SKIP_ALL_CHANGES;
use connector_base::{Inspection, Result, Role, StreamRequest};

use super::catalog_lookup::{StreamCatalog, open_catalog_session};
use super::decode::pgoutput::RelationColumn;
use super::position::SlotIdentity;
use super::schema_history::{Attribute, TableVersion, TableVersions};
use super::schema_poll::{ExaminedTable, SchemaPoller};
use super::slot_and_publication::read_identity;
use super::wal_end::current_wal_end;
use crate::catalog::inspection::inspect;
use crate::catalog::value_format::pgoutput_text_conversion::{push_converted, select_conversion};
use crate::connection::copy_format::text_copy::decode_bytea;
use crate::connection::session::PgEndpoint;

/// Number of inspections after which a table that keeps changing is left to the next trace.
const INSPECTIONS_MAX: u32 = 8;

/// Implements `SchemaTracing::identify_tables`.
pub(crate) async fn identify_tables(
    host: &PgEndpoint,
    request: &StreamRequest,
    history: &SchemaHistory,
) -> Result<SchemaHistory> {
    let poller = SchemaPoller::for_request(host, request, history)?;
    let mut numbers = (0..request.tables.len() as u32).map(TableNo);
    let mut identified = SchemaHistory::new();
    if numbers.all(|no| {
        poller.versions.contains_key(&no) || request.since.get(&no) == Some(&SKIP_ALL_CHANGES)
    }) {
        return Ok(identified);
    }
    let known = Vec::from_iter(poller.versions.keys().copied());
    let mut tracer = Box::pin(SchemaTracer::open(host, request, poller.skip(known))).await?;
    for table in Box::pin(tracer.examine()).await? {
        if let Some(mut now) = table.current.clone().filter(|_| table.change().is_none()) {
            if table.has_altered_columns() {
                // The plan may lack a default or NOT NULL, which the next poll must report.
                now.definition_hash = 0;
            }
            let versions = tracer.extended_versions(&table, now);
            identified.insert(table.no, encode_history(versions, request.after.order));
        }
    }
    Ok(identified)
}

/// Implements `SchemaTracing::trace_schema`.
pub(crate) async fn trace_schema(
    host: &PgEndpoint,
    request: &StreamRequest,
    history: &SchemaHistory,
    spec: &JobSpec,
) -> Result<(SchemaTrace, Inspection)> {
    let poller = SchemaPoller::for_request(host, request, history)?;
    let mut tracer = Box::pin(SchemaTracer::open(host, request, poller)).await?;
    let mut inspections = 0;
    loop {
        let tables = Box::pin(tracer.examine()).await?;
        let inspection = Box::pin(inspect(host, Role::Source, spec)).await?;
        inspections += 1;
        let matched = match_definitions(host, &tables, &inspection.tables);
        if matched.len() < tables.len() && inspections < INSPECTIONS_MAX {
            continue;
        }
        let settled = BTreeSet::from_iter(matched.iter().map(|(table, _)| table.no));
        let mut trace = Box::pin(tracer.build_trace(matched, history, spec)).await?;
        for table in tables.iter().filter(|table| !settled.contains(&table.no)) {
            let stored = history.get(&table.no).cloned();
            trace.unchanged.insert(table.no, stored.unwrap_or_default());
        }
        trace.objects.clone_from(&inspection.objects);
        return Ok((trace, inspection));
    }
}

/// A polled table with its definition, which is `None` if the table was dropped.
type DefinedTable<'a> = (&'a ExaminedTable, Option<&'a TableSchema>);

/// Omits the tables that were altered between the poll and the inspection.
fn match_definitions<'a>(
    host: &PgEndpoint,
    tables: &'a [ExaminedTable],
    definitions: &'a [TableSchema],
) -> Vec<DefinedTable<'a>> {
    let named = definitions.iter().map(|table| {
        (
            (host.schema_of(table.schema.as_deref()), table.name.as_str()),
            table,
        )
    });
    let named = BTreeMap::from_iter(named);
    let matched = tables.iter().filter_map(|table| {
        let Some(now) = &table.current else {
            return Some((table, None));
        };
        let definition = *named.get(&(now.schema.as_str(), now.name.as_str()))?;
        (now.describes(definition) && table.is_in_snapshot).then_some((table, Some(definition)))
    });
    matched.collect()
}

struct SchemaTracer<'a> {
    host: &'a PgEndpoint,
    request: &'a StreamRequest,
    server: SlotIdentity,
    poller: SchemaPoller,
    catalog: StreamCatalog,
}

impl<'a> SchemaTracer<'a> {
    async fn open(
        host: &'a PgEndpoint,
        request: &'a StreamRequest,
        poller: SchemaPoller,
    ) -> Result<SchemaTracer<'a>> {
        let server = SlotIdentity::parse(&request.identity)?;
        let mut session = open_catalog_session(host).await?;
        let found = read_identity(
            &mut session,
            host,
            &server.slot,
            server.publication.as_deref(),
        )
        .await?;
        server.ensure_same_server(&found, &host.name)?;
        let catalog = StreamCatalog::new(host, session);
        Ok(SchemaTracer {
            host,
            request,
            server,
            poller,
            catalog,
        })
    }

    async fn examine(&mut self) -> Result<Vec<ExaminedTable>> {
        let examined = self
            .poller
            .examine(&mut self.catalog, &self.request.tables, true);
        Ok(examined.await?.1)
    }

    /// Returns the table's known versions followed by `now`.
    fn extended_versions(&self, table: &ExaminedTable, now: TableVersion) -> TableVersions {
        let mut versions = TableVersions::default();
        let request = self.request;
        let lsn = request
            .kept_from
            .map_or(request.after.order, |kept_from| {
                kept_from.min(request.after.order)
            })
            .1;
        match (&table.planned, self.poller.versions.get(&table.no)) {
            (Some(_), Some(stored)) => {
                versions.clone_from(stored);
                versions.push(now, lsn);
            }
            (Some(inferred), None) if table.has_altered_columns() => {
                versions.planned.clone_from(inferred);
                versions.push(now, lsn);
            }
            _ => versions.planned = now,
        }
        (versions.system, versions.timeline) = (self.server.system.clone(), self.server.timeline);
        versions
    }

    async fn build_trace(
        &mut self,
        tables: Vec<DefinedTable<'_>>,
        history: &SchemaHistory,
        spec: &JobSpec,
    ) -> Result<SchemaTrace> {
        let (mut trace, request) = (SchemaTrace::default(), self.request);
        // Read after the inspection, whose constraints may be newer than the poll.
        let end = Box::pin(current_wal_end(self.host)).await?.order;
        for (table, definition) in tables {
            let plan = &request.tables[table.no.0 as usize];
            let mut traced = TableTrace {
                statement: table.statement(),
                ..TableTrace::default()
            };
            traced.history.traced_to = end;
            let (Some(now), Some(definition)) = (&table.current, definition) else {
                trace.changed.insert(table.no, traced);
                continue;
            };
            let as_read = definition_as_read(plan, definition, spec);
            let stored = self
                .poller
                .versions
                .get(&table.no)
                .map(|versions| &versions.planned);
            let is_altered =
                table.change().is_some() || table.has_altered_columns() || table.has_new_metadata;
            if !is_altered
                && TableDifference::by_name(Engine::Postgres, &plan.source, &as_read).is_empty()
            {
                if stored.is_none_or(|version| version.files != now.files) {
                    let known = history.get(&table.no);
                    let traced_to = known.map_or(request.after.order, |known| known.traced_to);
                    let versions = self.extended_versions(table, now.clone());
                    trace
                        .unchanged
                        .insert(table.no, encode_history(versions, traced_to.min(end)));
                }
                continue;
            }
            // An equal history tells the caller that the trace explains no event of the stream.
            let unaltered = history
                .get(&table.no)
                .filter(|_| stored.is_some() && !is_altered);
            let mut versions = self.extended_versions(table, now.clone());
            traced.origins = origins_by_name(&plan.source, definition);
            if let Some(planned) = &table.planned {
                for (attribute, column) in Vec::from_iter(now.columns().zip(&as_read.columns)) {
                    let origin = match planned.column(attribute.number) {
                        Some(old) => ColumnOrigin::Kept(old.name.clone()),
                        None => {
                            let value = self.backfill(table, attribute, column, plan.form).await?;
                            versions.backfills.insert(attribute.number, value.clone());
                            ColumnOrigin::Added(value)
                        }
                    };
                    traced.origins.insert(column.name.clone(), origin);
                }
            }
            traced.unlogged_rows = unlogged_rows(table, request);
            trace_renamed_types(&mut traced, table, plan, spec);
            traced.history = unaltered
                .cloned()
                .unwrap_or_else(|| encode_history(versions, end));
            traced.definition = Some(definition.clone());
            trace.changed.insert(table.no, traced);
        }
        Ok(trace)
    }

    /// Returns the value of an added column in older rows, converted like a logged value.
    async fn backfill(
        &mut self,
        table: &ExaminedTable,
        attribute: &Attribute,
        column: &Column,
        form: CellForm,
    ) -> Result<Backfill> {
        let values = table
            .missing_values
            .get(&attribute.number)
            .filter(|_| !attribute.is_generated);
        let mut text = Vec::new();
        match values.and_then(Option::as_deref) {
            // The target computes a generated column that is not copied.
            _ if column.generated.is_some() => return Ok(Backfill::Null),
            Some([None]) => return Ok(Backfill::Null),
            Some([Some(hex)]) if decode_bytea(hex.as_bytes(), &mut text).is_some() => {}
            _ => return Ok(Backfill::Unknown),
        }
        let logged = [RelationColumn::from(attribute)];
        let types = self.catalog.column_types(&logged).await?;
        let base = types
            .first()
            .and_then(|column_type| column_type.base.as_deref());
        let digits = match base {
            Some("money") => self.catalog.money_digits().await?,
            _ => 0,
        };
        let Ok(conversion) = select_conversion(column, &column.canonical, form, base, digits)
        else {
            return Ok(Backfill::Unknown);
        };
        let text = self
            .catalog
            .float_columns(&logged)
            .await?
            .rewrite(0, &text, false);
        let mut row = RowBatch::new(1);
        if push_converted(&table.name, &column.name, conversion, &text, &mut row).is_err() {
            return Ok(Backfill::Unknown);
        }
        let cell = row.cells().next().flatten();
        Ok(cell.map_or(Backfill::Unknown, |bytes| Backfill::Value(bytes.to_vec())))
    }
}

/// The stream of a backup reads a replaced last column by its name, so its table needs a copy.
fn unlogged_rows(table: &ExaminedTable, request: &StreamRequest) -> Option<String> {
    let versions = table.planned.as_ref().zip(table.current.as_ref());
    let is_replaced = request.kept_from.is_some()
        && versions.is_some_and(|(planned, now)| planned.has_last_column_replaced_in(now));
    table
        .unlogged_rows()
        .or_else(|| is_replaced.then(|| "the last column was replaced".to_owned()))
}

/// Records the renamed types and enum values. Only a target with the source's types can rename a
/// value in its rows.
fn trace_renamed_types(
    traced: &mut TableTrace,
    table: &ExaminedTable,
    plan: &TablePlan,
    spec: &JobSpec,
) {
    let (Some(planned), Some(now)) = (&table.planned, &table.current) else {
        return;
    };
    let has_source_types =
        plan.form == CellForm::Native && plan.rule.is_none() && !spec.target.is_archive();
    if has_source_types && spec.drift == DriftMode::Apply {
        traced.renamed_labels.clone_from(&table.renamed_labels);
    } else if traced.unlogged_rows.is_none() && !table.renamed_labels.is_empty() {
        traced.unlogged_rows = Some("an enum value was renamed".to_owned());
    }
    let labels = &traced.renamed_labels;
    let renamed = now.columns().filter(|new| {
        planned.column(new.number).is_some_and(|old| {
            (old.type_oid, old.modifier) == (new.type_oid, new.modifier)
                && (old.type_name != new.type_name
                    || labels.iter().any(|label| label.column == old.name))
        })
    });
    traced.renamed_types = renamed.map(|column| column.name.clone()).collect();
}

/// Returns the definition with the types in which the job reads its columns.
fn definition_as_read(plan: &TablePlan, definition: &TableSchema, spec: &JobSpec) -> TableSchema {
    let mut table = definition.clone();
    if let (CellForm::Canonical, Some(target)) = (plan.form, spec.target.engine()) {
        prepare_canonical_read(&mut table, spec, Engine::Postgres, target);
    }
    if spec.target.is_archive() {
        table
            .columns
            .iter_mut()
            .for_each(|column| column.generated = None);
    }
    table
}

fn encode_history(versions: TableVersions, traced_to: LogOrder) -> TableHistory {
    let mut history = TableHistory {
        traced_to,
        table_id: Some(versions.planned.oid.into()),
        ..TableHistory::default()
    };
    for column in versions.planned.columns() {
        history
            .column_ids
            .insert(column.name.clone(), column.number);
    }
    history.native = serde_json::to_string(&versions).unwrap_or_default();
    history.backfills = versions.backfills;
    history
}
