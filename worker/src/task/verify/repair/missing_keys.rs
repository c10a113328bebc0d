//! Runs the `Finish` step of a table sync for `repair --schema`, once the rows are repaired.

use std::collections::BTreeSet;
use std::sync::Arc;

use common::base::error_code::{Code, Failure};
use common::base::id::TableNo;
use common::plan::Plan;
use common::protocol::task::TaskResult;
use common::verify::SchemaDifference;
use connector_base::{Error, Result, Role};

use crate::runtime::work_unit_context::TaskContext;
use crate::task::schema::sync_definitions;
use crate::task::verify::schema_check;

/// Creates the keys and indexes that the target's tables lack. Fails if any remains missing.
pub(crate) async fn create(ctx: &TaskContext) -> Result<TaskResult> {
    // A repair's plan has the target's definitions instead of those that a migration creates.
    let mut header = ctx.plan()?.clone();
    let existing = std::mem::take(&mut header.tables);
    let existing = BTreeSet::from_iter(existing.into_iter().map(|table| table.source.full_name()));
    let seen = ctx.source()?.inspect(Role::Source, &ctx.job.spec).await?;
    let (mut plan, _) = schema_check::replan(&with_plan(ctx, header), seen)?;
    plan.objects.clear();
    plan.tables
        .retain(|table| existing.contains(&table.source.full_name()));
    let tables = BTreeSet::from_iter((0..plan.tables.len() as u32).map(TableNo));
    let ctx = &with_plan(ctx, plan);
    Box::pin(sync_definitions::finish(ctx, &tables)).await?;
    let left = sync_definitions::compare_with_target(ctx, &Vec::from_iter(tables)).await?;
    let mut left = left.iter().flat_map(|(_, found)| found);
    let Some(key) = left.find_map(SchemaDifference::describe_missing_key) else {
        return Ok(TaskResult::Done);
    };
    let what = format!("the rows were repaired, but {key} cannot be added to the existing table");
    let failure = Failure::new(Code::SchemaDiffers, what)
        .fix("alter the table on the target, or copy it again");
    Err(Error::refused(failure))
}

fn with_plan(ctx: &TaskContext, plan: Plan) -> TaskContext {
    TaskContext {
        job: Arc::new(ctx.job.with_whole_plan(Arc::new(plan))),
        ..ctx.clone()
    }
}
