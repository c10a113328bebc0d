//! Obtains the trace of the source's schema changes, and completes it by comparing names.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::plan::TablePlan;
use common::schema::TableSchema;
use common::schema::difference::{ChangeAction, TableChange, origins_by_name};
use common::schema::history::{SchemaTrace, TableTrace};
use common::schema::table_index::TableIndex;
use connector_base::api::change_stream_and_applier::{DdlEffect, SchemaChangeEvent};
use connector_base::{Inspection, Result, Role};

use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::{ApplyBuffer, CdcTask, spool};
use crate::task::inspect::schema_drift::difference_from_plan;
use crate::task::inspect::table_selection::ensure_partitions_included;

/// The reason for looking at the source's schema.
#[derive(Clone, Copy)]
pub(crate) enum Trigger<'t> {
    Poll,
    Event(&'t SchemaChangeEvent),
    /// An event that no trace explains, so the rows of its tables are unknown.
    Unexplained(&'t SchemaChangeEvent),
    Spooled(&'t SchemaTrace),
    /// A change of this table could not be applied.
    Rejection(TableNo),
}

impl<'t> Trigger<'t> {
    /// Returns the stream's event, if it concerns the table.
    pub(crate) fn event_of(self, no: TableNo) -> Option<&'t SchemaChangeEvent> {
        match self {
            Self::Event(event) | Self::Unexplained(event) if event.tables.contains(&no) => {
                Some(event)
            }
            _ => None,
        }
    }

    /// Returns whether the table's rows cannot be applied until its change is handled.
    pub(crate) fn blocks(self, no: TableNo) -> bool {
        matches!(self, Self::Rejection(rejected) if rejected == no)
            || self
                .event_of(no)
                .is_some_and(|event| event.effect != DdlEffect::Beside)
    }
}

/// The changes to decide on.
pub(crate) struct Observed {
    pub trace: SchemaTrace,
    /// The source's catalog, unless the trace comes from the spool.
    pub catalog: Option<Inspection>,
    /// False if the source has no evidence other than names.
    pub is_traced: bool,
    /// The new names of renamed tables, which are not new tables.
    pub new_names: BTreeSet<String>,
}

impl CdcTask<'_> {
    /// Fails if an excluded table partition was attached, because a table sync would copy its rows.
    pub(super) async fn observe(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        trigger: Trigger<'_>,
    ) -> Result<Observed> {
        if let Trigger::Spooled(trace) = trigger {
            return Ok(Observed {
                trace: trace.clone(),
                catalog: None,
                is_traced: true,
                new_names: BTreeSet::new(),
            });
        }
        let (ctx, stale) = (self.ctx, self.alterable_stale_tables(buffer));
        let mut request =
            buffer
                .checkpoints
                .stream_request(ctx, &self.from.identity, buffer.plans());
        request.since.retain(|no, _| !stale.contains(no));
        for (no, since) in &buffer.checkpoint().since {
            // The plan includes the changes before an unfinished sync.
            request.since.entry(*no).or_insert(*since);
        }
        let is_spooled = spool::is_open(buffer.spool_head.as_ref())?;
        let needs_trace = !is_spooled || !stale.is_empty() || !matches!(trigger, Trigger::Poll);
        let (mut found, mut lost_log) = (None, None);
        if needs_trace && !ctx.job.spec.target.is_archive() {
            let history = &buffer.checkpoints.schema().history;
            let tracer = self.source.change_log()?.schema_tracing();
            let tracing = tracer.trace_schema(&request, history, &ctx.job.spec);
            found = match ctx.meter.timed(WaitOn::Source, tracing).await {
                // The source need not retain the log that the spool holds.
                Err(error) if is_spooled && error.failure.code == Code::LogLost => {
                    lost_log = Some(error);
                    None
                }
                found => found?,
            };
        }
        let is_traced = found.is_some();
        let (mut trace, catalog) = match found {
            Some(found) => found,
            None => (SchemaTrace::default(), self.inspect_source().await?),
        };
        if let Some(error) = lost_log.filter(|_| may_reveal_data(buffer, &stale, &catalog)) {
            return Err(error);
        }
        ensure_partitions_included(&ctx.job.spec, ctx.plan()?, &catalog.tables)?;
        trace.objects.clone_from(&catalog.objects);
        let current = trace.changed.iter().filter_map(|(no, traced)| {
            let name = traced.definition.as_ref()?.full_name();
            (name != buffer.plan(*no)?.source.full_name()).then_some(name)
        });
        let new_names = current.collect();
        if is_spooled {
            // The spool has its own traces, which match its rows.
            trace.unchanged.clear();
            trace
                .changed
                .retain(|no, _| stale.contains(no) || trigger.blocks(*no));
        }
        let mut observed = Observed {
            trace,
            catalog: Some(catalog),
            is_traced,
            new_names,
        };
        observed.complete_by_name(ctx, buffer, trigger, &stale)?;
        Ok(observed)
    }

    pub(super) async fn inspect_source(&self) -> Result<Inspection> {
        let inspecting = self.source.inspect(Role::Source, &self.ctx.job.spec);
        self.ctx.meter.timed(WaitOn::Source, inspecting).await
    }

    /// Returns the stale tables that must have the source's definition before their sync.
    pub(super) fn alterable_stale_tables(&self, buffer: &ApplyBuffer<'_>) -> BTreeSet<TableNo> {
        let suspended = buffer.pending().apart.aside.iter();
        let stale = suspended
            .filter(|(_, suspension)| self.applies_drift() && suspension.stale_cause().is_some());
        stale.map(|(no, _)| *no).collect()
    }
}

impl Observed {
    /// Adds the tables that differ from their plans but that the source has not traced. A change of
    /// their columns is left to the stream, unless their rows are unknown anyway.
    fn complete_by_name(
        &mut self,
        ctx: &TaskContext,
        buffer: &ApplyBuffer<'_>,
        trigger: Trigger<'_>,
        stale: &BTreeSet<TableNo>,
    ) -> Result<()> {
        let catalog = self.catalog.as_ref();
        let present = TableIndex::new(catalog.map_or(&[][..], |catalog| &catalog.tables));
        let parents = ctx
            .plan()?
            .key_parents(buffer.existing_plans().iter().map(|plan| &plan.source));
        let mut changed = BTreeMap::new();
        for (no, table) in (0u32..).map(TableNo).zip(buffer.plans()) {
            if buffer.pending().apart.aside.contains_key(&no) && !stale.contains(&no) {
                continue;
            }
            let event = trigger.event_of(no);
            let lacks_evidence = !self.is_traced || matches!(trigger, Trigger::Unexplained(_));
            let unexplained = event.filter(|_| lacks_evidence && trigger.blocks(no));
            let mut traced = if let Some(traced) = self.trace.changed.remove(&no) {
                traced
            } else {
                let now = present.get(&table.source.schema, &table.source.name);
                let mut changes = match now {
                    Some(now) => difference_from_plan(ctx, table, now)?.changes,
                    None => vec![TableChange::RenameTable],
                };
                // Planning would omit a foreign key that leaves the job again.
                changes.retain(|change| {
                    !matches!(change, TableChange::AddForeignKey(key) if !parents.has_parent_of(key))
                });
                let is_relevant =
                    if now.is_none() || changes.iter().any(TableChange::changes_layout) {
                        stale.contains(&no) || (lacks_evidence && event.is_some())
                    } else {
                        event.is_some() || !changes.is_empty()
                    };
                // The source may have left the table's change to a later trace.
                let is_repartitioned = changes.contains(&TableChange::Partitioning);
                let is_postponed = (self.trace.unchanged.contains_key(&no)
                    || (is_repartitioned && spool::is_open(buffer.spool_head.as_ref())?))
                    && !trigger.blocks(no)
                    && !stale.contains(&no)
                    && changes
                        .iter()
                        .any(|change| change.action() != ChangeAction::Ignore);
                if !is_relevant || is_postponed {
                    continue;
                }
                let mut traced = trace_by_name(table, now);
                traced.unlogged_rows = (is_repartitioned && trigger.blocks(no))
                    .then(|| "a partition may have been dropped".to_owned());
                traced
            };
            if let Some(event) = unexplained {
                traced
                    .unlogged_rows
                    .get_or_insert_with(|| event.why.clone());
            }
            if traced.statement.is_empty() {
                let statement = event.map_or("its definition changed", |event| &event.statement);
                statement.clone_into(&mut traced.statement);
            }
            changed.insert(no, traced);
        }
        self.trace.changed = changed;
        Ok(())
    }
}

/// Returns whether one of `tables` hides data and may have been renamed, or had a column renamed. Its
/// rules cannot follow that by name.
fn may_reveal_data(
    buffer: &ApplyBuffer<'_>,
    tables: &BTreeSet<TableNo>,
    catalog: &Inspection,
) -> bool {
    let present = TableIndex::new(&catalog.tables[..]);
    let plans = tables.iter().filter_map(|no| buffer.plan(*no));
    plans.filter(|plan| plan.hides_data()).any(|plan| {
        let old = &plan.source;
        present.get(&old.schema, &old.name).is_none_or(|now| {
            let names = now.columns.iter().map(|column| &column.name);
            names
                .take(old.columns.len())
                .ne(old.columns.iter().map(|column| &column.name))
        })
    })
}

/// Returns a trace without a history.
pub(super) fn trace_by_name(table: &TablePlan, now: Option<&TableSchema>) -> TableTrace {
    let mut traced = TableTrace::default();
    if let Some(now) = now {
        traced.origins = origins_by_name(&table.source, now);
        traced.definition = Some(now.clone());
    }
    traced
}
