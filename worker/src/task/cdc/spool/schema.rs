//! The table definitions at the spool's end, which may be ahead of those at the checkpoint.
//!
//! At a schema change, the writer traces the source's tables and continues with their new plans. It
//! omits a table whose rows it can no longer decode, so that the other tables are still spooled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use common::base::id::TableNo;
use common::cdc::{LogOrder, Position};
use common::plan::{Plan, TablePlan};
use common::schema::difference::{Backfill, ColumnOrigin};
use common::schema::history::{SchemaHistory, SchemaTrace, TableHistory, TableTrace};
use connector_base::api::change_stream_and_applier::{
    SKIP_ALL_CHANGES, SchemaChangeEvent, is_change_skipped,
};
use connector_base::{CdcSource, ChangeStream, Result, StreamRequest};
use serde::{Deserialize, Serialize};

use super::frame::{FrameSchema, SpooledTrace, layout_hash};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::schema_change::planning::plan_trace;

/// How each table at the spool's end differs from the checkpoint. It is stored with the spool's head.
pub(super) type TablesAhead = BTreeMap<TableNo, TableAhead>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct TableAhead {
    /// The position in the spool from which the entry applies.
    from: LogOrder,
    /// `None` if the plan is unchanged.
    plan: Option<TablePlan>,
    /// `None` if the spool omits the table.
    history: Option<TableHistory>,
}

impl TableAhead {
    /// Returns whether the plan may include schema changes after `position`.
    pub(crate) fn is_ahead_of(&self, position: LogOrder) -> bool {
        self.plan.is_some()
            && self
                .history
                .as_ref()
                .is_none_or(|history| history.traced_to > position)
    }
}

/// The plans and the schema history with which the writer reads the source.
#[derive(Clone)]
pub(crate) struct SpoolSchema {
    pub plan: Arc<Plan>,
    pub(super) ahead: TablesAhead,
    pub(super) request: StreamRequest,
    history: SchemaHistory,
}

/// Returns whether the target already reflects a trace of table `no` up to `traced_to`, because CDC
/// has adopted it or a later one, or because the table is suspended or was copied afterwards.
pub(crate) fn is_superseded(
    since: &BTreeMap<TableNo, LogOrder>,
    history: &SchemaHistory,
    no: TableNo,
    traced_to: LogOrder,
) -> bool {
    is_change_skipped(since, no, traced_to)
        || history
            .get(&no)
            .is_some_and(|history| history.traced_to >= traced_to)
}

impl SpoolSchema {
    /// Starts with the definitions at the checkpoint.
    pub(crate) fn new(plan: Arc<Plan>, request: StreamRequest, history: SchemaHistory) -> Self {
        Self {
            plan,
            ahead: TablesAhead::new(),
            request,
            history,
        }
    }

    /// Applies the `stored` entries of an earlier writer that the checkpoint has not overtaken.
    pub(super) fn resume(&mut self, stored: TablesAhead) {
        for (no, table) in stored {
            let since = &self.request.since;
            let is_obsolete = match &table.history {
                Some(history) => is_superseded(since, &self.history, no, history.traced_to),
                None => is_change_skipped(since, no, table.from),
            };
            if !is_obsolete && table.from >= self.request.after.order {
                self.set(no, table);
            }
        }
    }

    fn set(&mut self, no: TableNo, mut table: TableAhead) {
        if let Some(plan) = &table.plan {
            self.request.tables[no.0 as usize] = plan.source_side();
            Arc::make_mut(&mut self.plan).tables[no.0 as usize].clone_from(plan);
        }
        if let Some(history) = &table.history {
            self.history.insert(no, history.clone());
        } else {
            self.request.since.insert(no, SKIP_ALL_CHANGES);
        }
        table.plan = table.plan.or_else(|| self.ahead.remove(&no)?.plan);
        self.ahead.insert(no, table);
    }

    pub(super) async fn changes(
        &mut self,
        source: &dyn CdcSource,
        after: &Position,
    ) -> Result<Box<dyn ChangeStream>> {
        self.request.after.clone_from(after);
        source
            .projected_changes(self.request.clone(), &self.history)
            .await
    }

    /// Describes a frame with rows of `tables`.
    pub(super) fn describe(&self, tables: BTreeSet<TableNo>) -> FrameSchema {
        let omitted = self
            .request
            .since
            .iter()
            .filter(|(_, since)| **since == SKIP_ALL_CHANGES);
        FrameSchema {
            table_count: self.plan.tables.len() as u32,
            omitted: omitted.map(|(no, _)| *no).collect(),
            layouts: tables
                .into_iter()
                .map(|no| (no, layout_hash(self.plan.table(no))))
                .collect(),
            trace: None,
        }
    }

    /// Adopts the source's current definitions from position `end` on. Returns `None` if the source
    /// has no traces.
    pub(super) async fn trace(
        &mut self,
        ctx: &TaskContext,
        source: &dyn CdcSource,
        end: &Position,
    ) -> Result<Option<SpooledTrace>> {
        self.request.after.clone_from(end);
        let traced = source
            .schema_tracing()
            .trace_schema(&self.request, &self.history, &ctx.job.spec)
            .await?;
        traced
            .map(|(trace, _)| self.adopt(ctx, trace, end.order))
            .transpose()
    }

    fn adopt(
        &mut self,
        ctx: &TaskContext,
        mut trace: SchemaTrace,
        from: LogOrder,
    ) -> Result<SpooledTrace> {
        let mut plans = plan_trace(ctx, &self.plan.tables, &trace)?;
        let mut spooled = SpooledTrace::default();
        for (no, mut history) in std::mem::take(&mut trace.unchanged) {
            hide_backfills(self.plan.table(no), &mut history);
            self.set(
                no,
                TableAhead {
                    from,
                    plan: None,
                    history: Some(history),
                },
            );
        }
        for (no, mut table) in std::mem::take(&mut trace.changed) {
            let (before, plan) = (self.plan.table(no), plans.remove(&no));
            let hides_data = plan.iter().chain([before]).any(TablePlan::hides_data);
            if hides_data && !redact(plan.as_ref(), &mut table) {
                self.omit(&[no], from);
                continue;
            }
            let layout = layout_hash(before);
            let is_same = |plan: &TablePlan| {
                layout_hash(plan) == layout && plan.source.place() == before.source.place()
            };
            let has_other_rows = table.unlogged_rows.is_some()
                || !table.dropped_partitions.is_empty()
                || !table.renamed_labels.is_empty()
                || table
                    .origins
                    .values()
                    .any(|origin| matches!(origin, ColumnOrigin::Added(_)));
            if has_other_rows || !plan.as_ref().is_some_and(is_same) {
                spooled.reshaped.insert(no);
            }
            spooled.layouts.insert(no, layout);
            let history = plan.is_some().then(|| table.history.clone());
            self.set(
                no,
                TableAhead {
                    from,
                    plan,
                    history,
                },
            );
            trace.changed.insert(no, table);
        }
        spooled.trace = trace;
        Ok(spooled)
    }

    /// Omits the changes of `tables` from position `from` on. Returns whether that is new.
    pub(super) fn omit(&mut self, tables: &[TableNo], from: LogOrder) -> bool {
        let mut is_new = false;
        for no in tables {
            if self.request.since.get(no) != Some(&SKIP_ALL_CHANGES) {
                self.set(
                    *no,
                    TableAhead {
                        from,
                        ..TableAhead::default()
                    },
                );
                is_new = true;
            }
        }
        is_new
    }

    /// Ignores the unplanned tables of `change`, which CDC finds in the catalog. Returns whether that
    /// is new.
    pub(crate) fn ignore_unplanned(&mut self, change: &SchemaChangeEvent) -> bool {
        let ignored = &mut self.request.strangers;
        let known = ignored.len();
        ignored.extend(change.new.iter().cloned());
        if change.tables.is_empty() {
            ignored.insert(change.name.clone());
        }
        ignored.len() > known
    }
}

/// Removes hidden values from the trace of a table whose rule hides data. Returns false if that is
/// impossible, because no new `plan` tells which columns are hidden.
fn redact(plan: Option<&TablePlan>, table: &mut TableTrace) -> bool {
    // A statement may contain row values.
    "its definition changed".clone_into(&mut table.statement);
    if let Some(reason) = &mut table.unlogged_rows {
        "its rows may have changed without being logged".clone_into(reason);
    }
    let Some(plan) = plan else {
        table.history.backfills.clear();
        return table.definition.is_none();
    };
    hide_backfills(plan, &mut table.history);
    for rule in plan.rule.iter().flat_map(|rule| &rule.columns) {
        if let Some(ColumnOrigin::Added(backfill @ Backfill::Value(_))) =
            table.origins.get_mut(&rule.column)
        {
            *backfill = Backfill::Unknown;
        }
    }
    true
}

fn hide_backfills(plan: &TablePlan, history: &mut TableHistory) {
    let rules = plan.rule.iter().filter(|_| plan.hides_data());
    for rule in rules.flat_map(|rule| &rule.columns) {
        let id = history.column_ids.get(&rule.column);
        if let Some(backfill @ Backfill::Value(_)) = id.and_then(|id| history.backfills.get_mut(id))
        {
            *backfill = Backfill::Unknown;
        }
    }
}
