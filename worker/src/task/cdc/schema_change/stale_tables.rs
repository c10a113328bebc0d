//! Marks a table as stale if its changes cannot be applied although its definition is unchanged.
//! CDC then skips the table, and the job syncs it in place.

use common::base::error_code::{Code, ErrorClass};
use common::base::id::TableNo;
use common::cdc::{StaleCause, TableSuspension, UnreplicatedTables};
use common::plan::TablePlan;
use common::schema::TableSchema;
use connector_base::api::change_stream_and_applier::{DdlEffect, DdlEvidence, SchemaChangeEvent};
use connector_base::{Error, Result};

use super::ddl_events::{self, STATEMENT_CHARS_MAX, SchemaChangeOutcome};
use super::indexes_and_constraints::{has_same_definition, has_same_row_layout, replan_table};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::CdcTask;
use crate::task::cdc::apply::buffer::ApplyBuffer;
use crate::task::cdc::apply::missed_cascades;
use crate::task::inspect::schema_drift;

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
        let cause = match failure.code {
            Code::LogUnusable => StaleCause::UnusableEvent,
            Code::SourceFailed | Code::Privileges | Code::NoSuchDatabase | Code::SchemaDrift => {
                StaleCause::FailedReread
            }
            // The rows of a table that was just copied or synced are from different times.
            Code::TargetRejected if is_rewritten && is_conflict => StaleCause::UniqueConflict,
            Code::ReplayMismatch => {
                let suspended = buffer.pending().apart.aside.keys().copied();
                let cascades = &buffer.cascades.foreign_keys;
                if !missed_cascades::exposed_tables(
                    ctx.plan()?,
                    buffer.plans(),
                    cascades,
                    suspended,
                )
                .contains(&no)
                {
                    return Err(error);
                }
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
        let detail = match failure.fixes.first() {
            Some(fix) if cause == StaleCause::UnusableEvent => format!("{}; {fix}", failure.what),
            _ => failure.what.clone(),
        };
        let position = buffer.checkpoint().position.clone();
        buffer
            .commit_ddl(&position, stale(ctx, &[no], cause, &detail))
            .await
    }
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
