//! Marks a table as stale if its changes cannot be applied although its definition is unchanged.
//! CDC then skips the table, and the job syncs it in place.

use common::base::error_code::{Code, ErrorClass};
use common::base::id::TableNo;
use common::cdc::foreign_key_cascade::{cascades_differ, cascading_clause};
use common::cdc::{StaleCause, TableSuspension, UnreplicatedTables};
use common::cutover::schema_changes::joins_other_tenants;
use common::plan::{Plan, TablePlan};
use common::schema::{ForeignKey, TableSchema};
use connector_base::api::change_stream_and_applier::{DdlEffect, DdlEvidence, SchemaChangeEvent};
use connector_base::{Error, Result};

use super::ddl_events::{self, STATEMENT_CHARS_MAX, SchemaChangeOutcome};
use super::indexes_and_constraints::{
    self, dropped_unique_key, has_same_definition, has_same_row_layout, replan_table, with_keys,
};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::CdcTask;
use crate::task::cdc::apply::buffer::ApplyBuffer;
use crate::task::cdc::apply::missed_cascades;
use crate::task::inspect::schema_drift;

const DEFERRAL: &str =
    "after its sync, this table and its descendants are outdated until writes stop";

impl CdcTask<'_> {
    /// Suspends the table that caused a permanent error, so that CDC can continue. Returns the
    /// error if that is not possible, or if it may show another writer on the target.
    pub(crate) async fn suspend_failed_table(&mut self, error: Error) -> Result<()> {
        let ctx = self.ctx;
        let name = error.failure.table.clone();
        if name.is_none() || error.class != ErrorClass::Permanent || error.failure.names_a_value() {
            return Err(error);
        }
        let opening = ApplyBuffer::open(ctx, self.strict(), &self.from, &self.suspended);
        let Ok(mut buffer) = opening.await else {
            return Err(error);
        };
        let found = (0u32..)
            .map(TableNo)
            .zip(buffer.plans())
            .find(|(no, table)| {
                Some(table.source.full_name()) == name
                    && !buffer.pending().apart.aside.contains_key(no)
            });
        let Some((no, table)) = found.map(|(no, table)| (no, table.clone())) else {
            return Err(error);
        };
        let failure = &error.failure;
        let is_conflict = ctx.target()?.is_unique_conflict(&error);
        let sync = ctx.job.extension.sync.as_ref();
        let is_rewritten = !self.strict() && sync.is_none_or(|it| it.cause(no).is_some());
        let is_untraced = ctx.plan()?.final_sync_tables().contains(&no);
        let cause = match failure.code {
            Code::ReplayMismatch if is_untraced => StaleCause::CascadeConflict,
            Code::TargetRejected if is_untraced && is_conflict => StaleCause::CascadeConflict,
            Code::SourceChanged if buffer.cascades.text_keys.contains_key(&no) => {
                StaleCause::UntracedCascade
            }
            Code::LogUnusable => StaleCause::UnusableEvent,
            Code::SourceFailed | Code::Privileges | Code::NoSuchDatabase | Code::SchemaDrift => {
                StaleCause::FailedReread
            }
            // The rows of a table that was just copied or synced are from different times.
            Code::TargetRejected if is_rewritten && is_conflict => StaleCause::UniqueConflict,
            Code::ReplayMismatch if may_miss_cascades(ctx.plan()?, &buffer, no) => {
                StaleCause::Mismatch
            }
            _ => return Err(error),
        };
        if cause == StaleCause::FailedReread && is_altered(ctx, &table).await {
            let what = "the table was dropped or renamed, or its columns changed";
            let why = "values that the change log omits can no longer be read from the table";
            let drift = ddl_events::unlogged_change_event(&buffer, no, &table, what, why);
            return self.handle_schema_change(&mut buffer, &drift).await;
        }
        if !ctx.plan()?.syncs_when_stale(&ctx.job.spec, &table) {
            return Err(error);
        }
        if cause == StaleCause::UntracedCascade {
            Box::pin(drop_violated_keys(ctx, &mut buffer, &table)).await?;
        }
        let detail = match failure.fixes.first() {
            Some(fix) if cause == StaleCause::UnusableEvent => format!("{}; {fix}", failure.what),
            _ if cause == StaleCause::CascadeConflict => format!("{}; {DEFERRAL}", failure.what),
            _ => failure.what.clone(),
        };
        let position = buffer.checkpoint().position.clone();
        buffer
            .commit_ddl(&position, stale(ctx, &[no], cause, &detail))
            .await
    }
}

/// Drops the cascading keys of a table that is about to receive a row without a parent. They are
/// created again after the final sync, which reports such rows.
async fn drop_violated_keys(
    ctx: &TaskContext,
    buffer: &mut ApplyBuffer<'_>,
    table: &TablePlan,
) -> Result<()> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    if plan.target.engine.facts().keys.are_checked && spec.makes_tables() && spec.migrates_objects()
    {
        let mut unlinked = table.without_bounds();
        unlinked
            .target
            .foreign_keys
            .retain(|key| cascading_clause(key).is_none());
        buffer
            .table_editor()
            .try_alter(ctx, table, &unlinked)
            .await?;
    }
    Ok(())
}

fn may_miss_cascades(plan: &Plan, buffer: &ApplyBuffer<'_>, no: TableNo) -> bool {
    let suspended = buffer.pending().apart.aside.keys().copied();
    let cascades = &buffer.cascades.foreign_keys;
    missed_cascades::exposed_tables(plan, buffer.plans(), cascades, suspended).contains(&no)
}

/// Adopts a definition that differs only in its keys, if their unlogged cascades have changed. The
/// catalog does not show when, so the table becomes stale.
pub async fn after_changed_cascades(
    ctx: &TaskContext,
    buffer: &mut ApplyBuffer<'_>,
    drift: &SchemaChangeEvent,
    no: TableNo,
    present: &TableSchema,
) -> Result<Option<SchemaChangeOutcome>> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    let is_altered = matches!(
        drift.evidence,
        DdlEvidence::Statement {
            removes_tables: false,
            ..
        }
    ) && drift.new.is_empty();
    let before = buffer.plan(no).filter(|it| {
        is_altered
            && cascades_differ(&it.source, present)
            && plan.syncs_when_stale(spec, it)
            && (spec.reverse.is_none() || it.is_replaceable(spec))
    });
    let Some(before) = before.map(TablePlan::without_bounds) else {
        return Ok(None);
    };
    let Ok(now) = replan_table(ctx, buffer, &before, present) else {
        return Ok(None);
    };
    let is_external =
        |key: &ForeignKey| cascading_clause(key).is_some() && !spec.chooses(&key.references_table);
    let cause =
        if present.foreign_keys.iter().any(is_external) && !plan.untraced_tables().contains(&no) {
            StaleCause::UntracedCascade
        } else if cascades_differ(&before.source, &now.source) {
            StaleCause::ChangedCascade
        } else {
            return Ok(None);
        };
    let mut adopted = with_keys(before.clone(), now.clone());
    if !has_same_row_layout(&before.source, &now.source)
        || !has_same_definition(&adopted.source, &now.source)
        || before.source.native_options != now.source.native_options
        || before.source.non_transactional != now.source.non_transactional
        || dropped_unique_key(&before.source, &now.source)
        || joins_other_tenants(spec)
        || ctx.source()?.followable()?.logs_cascades().await?
    {
        return Ok(None);
    }
    if indexes_and_constraints::is_enabled(ctx)? {
        if !indexes_and_constraints::alter_in_place(ctx, buffer, no, &before, &now).await? {
            return Ok(None);
        }
        adopted = now;
    }
    let pending = &mut buffer.checkpoints.pending;
    pending.altered.insert(no, adopted);
    // The outcome has the more specific cause.
    pending.apart.aside.remove(&no);
    let statement: String = drift.statement.chars().take(STATEMENT_CHARS_MAX).collect();
    Ok(Some(stale(ctx, &[no], cause, &statement)))
}

/// Returns whether the source, which is ahead of the change stream, has dropped or altered the table.
async fn is_altered(ctx: &TaskContext, table: &TablePlan) -> bool {
    let error = Error::permanent(Code::SourceFailed, "a row cannot be read again");
    let explained = schema_drift::explain_table_error(ctx, table, error, false).await;
    explained.failure.code == Code::SchemaDrift
}

/// Returns the outcome of an event that changed rows without logging them, if the `affected` tables
/// still have their planned definitions.
pub fn after_unlogged_rows(
    ctx: &TaskContext,
    buffer: &ApplyBuffer<'_>,
    drift: &SchemaChangeEvent,
    affected: &[(TableNo, Option<TableSchema>)],
) -> Option<SchemaChangeOutcome> {
    let (plan, spec) = (ctx.plan().ok()?, &ctx.job.spec);
    if drift.effect != DdlEffect::Rows || !drift.new.is_empty() {
        return None;
    }
    // Without the statement, the change may be one that a definition does not show.
    let is_known = matches!(
        drift.evidence,
        DdlEvidence::Statement {
            removes_tables: false,
            ..
        }
    );
    for (no, present) in affected {
        let table = buffer
            .plan(*no)
            .filter(|it| plan.syncs_when_stale(spec, it))?;
        let now = replan_table(ctx, buffer, table, present.as_ref()?)
            .ok()?
            .source;
        let before = &table.source;
        let is_unchanged = has_same_row_layout(before, &now)
            && has_same_definition(before, &now)
            && before.native_options == now.native_options
            && before.native_ddl == now.native_ddl
            && before.non_transactional == now.non_transactional;
        if !is_unchanged || (!is_known && table.is_replaceable(spec)) {
            return None;
        }
    }
    let statement: String = drift.statement.chars().take(STATEMENT_CHARS_MAX).collect();
    let detail = format!("{statement}; {}", drift.why);
    Some(stale(
        ctx,
        &drift.tables,
        StaleCause::UnusableEvent,
        &detail,
    ))
}

fn stale(
    ctx: &TaskContext,
    tables: &[TableNo],
    cause: StaleCause,
    detail: &str,
) -> SchemaChangeOutcome {
    tracing::warn!(lease = %ctx.lease, cause = cause.name(), detail, "a table is stale and will be synced");
    let suspensions = tables
        .iter()
        .map(|no| (*no, TableSuspension::stale(cause, detail)));
    SchemaChangeOutcome::Suspended(UnreplicatedTables {
        aside: suspensions.collect(),
        ..UnreplicatedTables::default()
    })
}
