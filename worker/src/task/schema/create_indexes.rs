//! Creates the primary keys, indexes and statistics of tables, and sets their next auto-increment
//! value.
//!
//! With CDC or a snapshot, that value is read from the source again. The source may have generated
//! more values since planning, even for rows that no longer exist, and the change log does not
//! record that.

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::cdc::FollowMode;
use common::plan::TablePlan;
use common::protocol::task::TaskKind;
use common::schema::{SchemaObject, TableSchema};
use connector_base::{Error, Result};

use super::{counters, table_ddl, target_only};
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::inspect::schema_drift;

/// Runs a primary key, index or `ANALYZE` task, or a batch of them.
pub(crate) async fn run(ctx: &TaskContext, kind: &TaskKind) -> Result<()> {
    let plan = ctx.plan()?;
    let (mut tables, mut objects) = (table_ddl::member_tables(ctx, kind)?, Vec::new());
    for (member, table) in kind.members().iter().zip(&mut tables) {
        if let TaskKind::EarlyIndexes { indexes, .. } = member {
            let planned = &mut table.target.indexes;
            planned.retain(|index| indexes.contains(&index.name));
        }
    }
    if matches!(kind.first_member(), TaskKind::Index { .. }) {
        if plan.follow != FollowMode::Off || plan.snapshot {
            refresh_auto_increment(ctx, &mut tables).await?;
        }
        let dialect = plan.target.engine.dialect();
        if tables
            .iter()
            .any(|table| dialect.is_partitioned(&table.target))
        {
            tables.extend(table_partitions(ctx, kind).await?);
        }
        objects = index_objects(ctx).await?;
    }
    let values = Vec::from_iter(tables.iter().map(|table| table.target.auto_increment));
    match (table_ddl::run(ctx, kind, tables, objects).await, kind) {
        // The source's primary key may have changed during the copy.
        (Err(error), TaskKind::Key { table }) => {
            Err(schema_drift::explain_table_error(ctx, &ctx.table(*table)?, error, false).await)
        }
        (Err(error), TaskKind::Index { table }) => Err(add_reload_remedy(ctx, *table, error)),
        (Ok(()), _) if matches!(kind.first_member(), TaskKind::Index { .. }) => {
            let tables = table_ddl::member_tables(ctx, kind)?;
            Box::pin(counters::advance_loaded(ctx, &tables, &values)).await?;
            Box::pin(target_only::keep(ctx, kind, &tables)).await
        }
        (result, _) => result,
    }
}

/// Returns the direct partitions of the task's tables, whose indexes it may have to attach.
async fn table_partitions(ctx: &TaskContext, kind: &TaskKind) -> Result<Vec<TablePlan>> {
    let plan = ctx.plan()?;
    if plan.target.archive.is_some() || !ctx.job.spec.migrates_objects() {
        return Ok(Vec::new());
    }
    let plan = ctx.whole_plan().await?;
    let targets: Vec<&TableSchema> = plan.tables.iter().map(|table| &table.target).collect();
    let parents = plan.target.engine.dialect().parents(&targets);
    let is_member = |at: usize| {
        let table = TableNo(at as u32);
        kind.members().contains(&TaskKind::Index { table })
    };
    let tables = plan.tables.iter().zip(parents);
    let partitions = tables.filter(|(_, parent)| parent.is_some_and(is_member));
    Ok(partitions.map(|(table, _)| table.clone()).collect())
}

/// Returns the objects that an index task consults: those added since planning, on which an index
/// may depend.
pub(super) async fn index_objects(ctx: &TaskContext) -> Result<Vec<SchemaObject>> {
    if ctx.plan()?.former.is_none() && ctx.job.spec.makes_tables() {
        return Ok(Vec::new());
    }
    Ok(ctx
        .whole_plan()
        .await?
        .objects
        .iter()
        .filter(|object| object.optional)
        .cloned()
        .collect())
}

/// Adds the reload remedy if a unique index may have been rejected. If the source has the same key,
/// duplicates come from unlogged changes, and a retry cannot help.
fn add_reload_remedy(ctx: &TaskContext, table: TableNo, mut error: Error) -> Error {
    let (spec, code) = (&ctx.job.spec, error.failure.code);
    let (Ok(plan), Ok(table)) = (ctx.plan(), ctx.table(table)) else {
        return error;
    };
    let can_reload = plan.follow != FollowMode::Off && spec.makes_tables() && !spec.is_reload();
    let has_unique = table.target.indexes.iter().any(|index| index.unique);
    if code == Code::TargetRejected && can_reload && has_unique && error.failure.fixes.is_empty() {
        let reload = spec
            .reload_remedy(&table.source.full_name())
            .effect("copies this table again, which helps if the source has no duplicates");
        error.failure.add_remedies([code.remedy(), reload]);
    }
    error
}

async fn refresh_auto_increment(ctx: &TaskContext, tables: &mut [TablePlan]) -> Result<()> {
    let (mut sources, mut targets) = (Vec::new(), Vec::new());
    for TablePlan { source, target, .. } in tables {
        if !ctx.job.spec.migrates_objects() {
            // The rows and indexes were loaded by another tool, so only the auto-increment value is
            // updated.
            target.indexes.clear();
            target.native_ddl = None;
        }
        let mut columns = target.columns.iter().chain(&source.columns);
        if columns.any(|column| column.auto_increment) {
            sources.push(&*source);
            targets.push(target);
        }
    }
    if sources.is_empty() {
        return Ok(());
    }
    let source = ctx.source()?;
    let query = source.next_values(&sources);
    let values = ctx.meter.timed(WaitOn::Source, query).await?;
    for (target, next) in targets.into_iter().zip(values) {
        target.auto_increment = target.auto_increment.max(next);
    }
    Ok(())
}
