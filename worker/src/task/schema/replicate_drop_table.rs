//! Drops a target table that was dropped on the source during CDC, or only its foreign keys.
//!
//! If the table cannot be dropped, the job does not fail: all other tables are verified by then,
//! and the report names the table.

use common::base::error_code::{Code, ErrorClass};
use common::base::id::TableNo;
use common::cdc::UnreplicatedTables;
use common::cutover::schema_changes::unlinks_dropped_table;
use common::plan::TablePlan;
use common::protocol::task::{TaskKind, TaskResult};
use common::schema::TableSchema;
use connector_base::{Error, Result, Role};

use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::row_scope;

pub(crate) async fn run(ctx: &TaskContext, table: TableNo) -> Result<TaskResult> {
    let plan = ctx.plan()?.tables.get(table.0 as usize);
    let missing = || {
        Error::permanent(
            Code::Internal,
            format!("table {table} is not in the job's plan"),
        )
    };
    let plan = plan.ok_or_else(missing)?;
    let planned = &plan.source;
    let name = planned.full_name();
    let source = ctx.source()?;
    let inspecting = source.inspect(Role::Source, &ctx.job.spec);
    let seen = ctx.meter.timed(WaitOn::Source, inspecting).await?;
    let stays = |why: &str| {
        let note =
            format!("table {name} was dropped on the source but is kept on the target: {why}");
        Ok(TaskResult::Noted(vec![note]))
    };
    if seen.tables.iter().any(|table| table.full_name() == name) {
        return stays("a table with this name exists on the source again");
    }
    let table_ref = planned.place();
    let query = source.privileges().confirm_gone(&table_ref);
    match ctx.meter.timed(WaitOn::Source, query).await {
        Err(error) if error.class == ErrorClass::Permanent => return stays(&error.failure.what),
        confirmed => confirmed?,
    }
    // Another writer could add a row between a search for such rows and the drop.
    if !row_scope::deletable_rows(ctx, plan)?.is_all() {
        return stays("it may hold rows that the job does not own");
    }
    match ctx.run_ddl(TaskKind::Drop { table }).await {
        Err(error) if error.class == ErrorClass::Permanent => stays(&error.failure.what),
        dropped => dropped,
    }
}

/// Drops the foreign keys from and to the old copies of dropped and renamed tables, which would
/// reject writes that the source accepts.
pub(crate) async fn unlink_old_copies(
    ctx: &TaskContext,
    tables: &[TablePlan],
    unreplicated: &UnreplicatedTables,
) -> Result<()> {
    if unreplicated.aside.is_empty() {
        return Ok(());
    }
    let (target, facts) = (ctx.target()?, &ctx.plan()?.target);
    let (mut obsolete, mut current) = (Vec::<TableSchema>::new(), Vec::<TableSchema>::new());
    for (no, table) in (0u32..).zip(tables) {
        let is_gone = unreplicated
            .aside
            .get(&TableNo(no))
            .is_some_and(|entry| entry.is_gone());
        if !is_gone || unreplicated.newcomers.contains(&table.source.full_name()) {
            current.push(table.target.clone());
        } else if unlinks_dropped_table(&ctx.job.spec, table) {
            let scope = row_scope::table_scope(ctx, table)?;
            if !row_scope::may_hold_foreign_rows(&*target, table, &scope.target).await? {
                obsolete.push(table.target.clone());
            }
        }
    }
    // A new table may have taken the name of an old copy.
    obsolete.retain(|old| {
        let names = &facts.engine.facts().names;
        !current.iter().any(|new| {
            new.schema == old.schema && names.alike_tables(&new.name, &old.name, facts.folds_names)
        })
    });
    if obsolete.is_empty() {
        return Ok(());
    }
    let work = ctx.ddl_request(TaskKind::Objects, Vec::new(), Vec::new())?;
    let mut editor = target.writable()?.schema().object_editor(work).await?;
    editor.unlink_tables(&obsolete, &current).await
}
