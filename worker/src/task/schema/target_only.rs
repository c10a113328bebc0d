//! Keeps what exists only on the target when a reload replaces a table. The reload fails before it
//! copies a row if that is impossible, and builds such indexes while its parent job still replicates.

use common::plan::TablePlan;
use common::protocol::task::TaskKind;
use connector_base::Result;

use crate::runtime::loaded_job::PlanScope;
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;

/// Completes the create or index task `kind` for its tables, if they are staging tables.
pub(super) async fn keep(ctx: &TaskContext, kind: &TaskKind, tables: &[TablePlan]) -> Result<()> {
    let Some(reload) = ctx.job.spec.staging() else {
        return Ok(());
    };
    let (contexts, target) = (&ctx.shared.contexts, ctx.target()?);
    let parent = contexts
        .get(reload.of, &reload.uid, 0, &PlanScope::Whole)
        .await?;
    let checkpoint = target.writable()?.checkpoint(&reload.uid).await?;
    let altered = checkpoint.unwrap_or_default().altered;
    let Some(plan) = parent.with_altered(&altered).plan else {
        return Ok(());
    };
    let mut work = ctx.ddl_request(kind.clone(), tables.to_vec(), Vec::new())?;
    for table in &mut work.tables {
        plan.add_retired_items(&parent.spec, &altered, table);
    }
    let keeping = target
        .writable()?
        .schema()
        .keep_target_only(work, &plan.tables);
    ctx.meter.timed(WaitOn::Target, keeping).await
}
