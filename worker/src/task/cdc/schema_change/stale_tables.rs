//! Recovers from the errors of one table. A schema change may explain the error. Otherwise the table
//! may become stale: CDC then skips it, and the job syncs it in place.

use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::TableNo;
use common::cdc::foreign_key_cascade::cascading_clause;
use common::cdc::{DriftMode, Position, StaleCause, TableSuspension, refresh_planned_objects};
use common::plan::{Plan, TablePlan};
use common::protocol::task::TaskKind;
use common::schema::difference::TableDifference;
use common::schema::{CanonicalType, SchemaObject};
use connector_base::api::change_stream_and_applier::{DdlEffect, DdlEvidence, SchemaChangeEvent};
use connector_base::api::table_alteration::{SchemaAlteration, TableAlteration};
use connector_base::{Error, Result};

use super::reconcile::Progress;
use super::target_fit;
use super::trace::Trigger;
use crate::runtime::work_unit_context::TaskContext;
use crate::stored_tables::TargetTables;
use crate::task::cdc::CdcTask;
use crate::task::cdc::apply::buffer::ApplyBuffer;
use crate::task::cdc::apply::missed_cascades;
use crate::task::inspect::schema_drift;

const DEFERRAL: &str =
    "after its sync, this table and its descendants are outdated until writes stop";

/// Returns the user-defined types that the job created on the target.
pub(crate) fn planned_types(ctx: &TaskContext) -> Vec<SchemaObject> {
    let objects = ctx
        .job
        .plan
        .iter()
        .flat_map(|plan| refresh_planned_objects::former_objects(plan));
    objects
        .filter(|object| object.kind == "type")
        .cloned()
        .collect()
}

impl CdcTask<'_> {
    /// Alters or suspends the table that caused a permanent error, so that CDC can continue. Returns
    /// the error if that is not possible, or if it may show another writer on the target.
    pub(crate) async fn recover_table(&mut self, error: Error) -> Result<()> {
        let ctx = self.ctx;
        if error.failure.table.is_none() || error.class != ErrorClass::Permanent {
            return Err(error);
        }
        self.spool_end = None;
        let opening = ApplyBuffer::open(ctx, self.strict(), &self.from, &self.suspended);
        let Ok(mut buffer) = opening.await else {
            return Err(error);
        };
        let Some(no) = buffer.failed_table(&error) else {
            return Err(error);
        };
        if Box::pin(self.follow_schema_change(&mut buffer, no)).await? {
            return Ok(());
        }
        Box::pin(self.suspend_failed_table(&mut buffer, no, error)).await
    }

    /// Looks on both sides for a schema change that explains a table's error. Returns whether to retry.
    async fn follow_schema_change(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        no: TableNo,
    ) -> Result<bool> {
        let (ctx, spec) = (self.ctx, &self.ctx.job.spec);
        if self.applies_drift()
            && self.reconcile(buffer, Trigger::Rejection(no)).await?.0 != Progress::Unchanged
        {
            return Ok(true);
        }
        if self.applies_drift() && !ctx.plan()?.may_rebuild(spec, no) {
            let stored = TargetTables::read(&*ctx.target()?, spec).await?;
            let (table, (from, to)) = (buffer.job_plan().table(no), self.side_names());
            if let Some(change) = target_fit::find_early_change(table, &stored) {
                let what = format!(
                    "table {}: {change} on {to}; make the same change on {from}, or undo it",
                    table.source.full_name()
                );
                return self.await_ddl(what).await.map(|()| true);
            }
        }
        Ok(self.add_enum_values().await.unwrap_or_else(|error| {
 tracing::warn!(lease = %ctx.lease, %error, "cannot add the source's new enum values to the target");
 false
}))
    }

    /// Adds the new enum values that no table definition shows, such as those in arrays and composite
    /// types. Returns false if there are none.
    async fn add_enum_values(&mut self) -> Result<bool> {
        let (spec, mut types) = (&self.ctx.job.spec, self.types.clone());
        if spec.drift == DriftMode::Apply
            && self
                .ctx
                .plan()?
                .source
                .engine
                .facts()
                .objects
                .get_labels_unseen
        {
            self.source.refresh_objects(&mut types, spec).await?;
        }
        if types == self.types {
            return Ok(false);
        }
        self.ctx
            .run_ddl_with(TaskKind::Objects, Vec::new(), types.clone())
            .await?;
        tracing::info!(lease = %self.ctx.lease, "added new enum values to the target's types");
        self.types = types;
        Ok(true)
    }

    async fn suspend_failed_table(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        no: TableNo,
        error: Error,
    ) -> Result<()> {
        let (ctx, table, failure) = (
            self.ctx,
            buffer.job_plan().table(no).clone(),
            &error.failure,
        );
        let position = buffer.checkpoint().position.clone();
        let is_conflict = ctx.target()?.queries().is_unique_conflict(&error);
        let sync = ctx.job.sync.as_ref();
        let is_rewritten = !self.strict() && sync.is_none_or(|sync| sync.cause(no).is_some());
        let is_untraced = ctx.plan()?.final_sync_tables().contains(&no);
        // The row may be older than the table's definition.
        let is_older = buffer.checkpoints.schema().is_ahead(no, position.order)
            || (self.applies_drift() && may_have_former_label(ctx.plan()?, &table, &error));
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
            Code::ReplayMismatch if may_miss_cascades(ctx.plan()?, buffer, no) => {
                StaleCause::Mismatch
            }
            // The source may have replaced the placeholders of a new column during the sync.
            _ if is_rewritten
                && failure.names_a_value()
                && sync.is_some_and(|sync| sync.cause(no) == Some(StaleCause::SchemaChange)) =>
            {
                StaleCause::SchemaChange
            }
            _ if is_older => StaleCause::SchemaChange,
            _ if is_unfit_row(ctx, &table, failure, is_conflict)? => StaleCause::UnfitValue,
            _ if is_conflict && ctx.plan()?.merges_shard(&ctx.job.spec) => {
                StaleCause::UniqueConflict
            }
            _ => return Err(error),
        };
        if cause == StaleCause::FailedReread && is_altered(ctx, &table).await {
            let drift = failed_reread_event(no, &table, position);
            return Box::pin(self.handle_schema_change(buffer, &drift)).await;
        }
        if !ctx.plan()?.syncs_when_stale(&ctx.job.spec, &table) {
            return Err(error);
        }
        if cause == StaleCause::UntracedCascade {
            Box::pin(drop_violated_keys(ctx, buffer, &table)).await?;
        }
        let detail = stale_detail(cause, failure);
        tracing::warn!(lease = %ctx.lease, table = %table.source.full_name(), cause = cause.name(), detail, "a table is stale and will be synced");
        let suspended = &mut buffer.checkpoints.pending.apart.aside;
        suspended.insert(no, TableSuspension::stale(cause, &detail));
        buffer.table_editor().commit().await
    }
}

fn is_unfit_row(
    ctx: &TaskContext,
    table: &TablePlan,
    failure: &Failure,
    is_conflict: bool,
) -> Result<bool> {
    let spec = &ctx.job.spec;
    // Unless merged values can explain it, a mismatch shows another writer.
    let may_collide =
        table.may_merge_keys(spec) || table.target.indexes.iter().any(|index| index.unique);
    let is_explained = failure.code != Code::ReplayMismatch
        || (is_conflict && may_collide)
        || table
            .change_key()
            .iter()
            .any(|name| table.rounds_column(name));
    Ok(is_explained && ctx.plan()?.awaits_correction(spec, table, failure))
}

fn stale_detail(cause: StaleCause, failure: &Failure) -> String {
    match failure.fixes.first() {
        Some(fix) if cause == StaleCause::UnusableEvent => format!("{}; {fix}", failure.what),
        _ if cause == StaleCause::CascadeConflict => format!("{}; {DEFERRAL}", failure.what),
        _ => failure.what.clone(),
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
        let difference =
            TableDifference::by_name(plan.target.engine, &table.target, &unlinked.target);
        let mut request = SchemaAlteration::default();
        request.tables.push(TableAlteration::new(
            table.definitions(),
            unlinked,
            difference,
        ));
        buffer.table_editor().alter_tables(ctx, &request).await?;
    }
    Ok(())
}

/// Returns whether a rejected row may have an enum value that was renamed and then renamed back, which
/// no catalog shows.
fn may_have_former_label(plan: &Plan, table: &TablePlan, error: &Error) -> bool {
    error.failure.names_a_value()
        && plan.source.engine == plan.target.engine
        && plan.source.engine.facts().objects.get_labels_unseen
        && table
            .written()
            .any(|column| matches!(column.canonical, CanonicalType::Enum { .. }))
}

fn may_miss_cascades(plan: &Plan, buffer: &ApplyBuffer<'_>, no: TableNo) -> bool {
    let suspended = buffer.pending().apart.aside.keys().copied();
    let cascades = &buffer.cascades.foreign_keys;
    missed_cascades::exposed_tables(plan, buffer.plans(), cascades, suspended).contains(&no)
}

/// Returns whether the source, which is ahead of the change stream, has dropped or altered the table.
async fn is_altered(ctx: &TaskContext, table: &TablePlan) -> bool {
    let error = Error::permanent(Code::SourceFailed, "a row cannot be read again");
    let explained = schema_drift::explain_table_error(ctx, table, error, false).await;
    explained.failure.code == Code::SchemaDrift
}

fn failed_reread_event(no: TableNo, table: &TablePlan, position: Position) -> SchemaChangeEvent {
    SchemaChangeEvent {
        evidence: DdlEvidence::Catalog,
        position,
        tables: vec![no],
        new: Vec::new(),
        effect: DdlEffect::Rows,
        added: None,
        name: table.source.full_name(),
        statement: "the table was dropped or renamed, or its columns changed".to_owned(),
        why: "values that the change log omits can no longer be read from the table".to_owned(),
    }
}
