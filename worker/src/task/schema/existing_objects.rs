//! Updates the objects that a database had before the job and that depend on its rows: materialized
//! views and sequences. No view is refreshed while writes are stopped, and no refresh blocks the
//! readers of a database that is in use.

use std::sync::Arc;

use common::base::error_code::ErrorClass;
use common::base::limits::CUTOVER_PREPARE_MS;
use common::cutover::{CutoverTask, Side};
use common::plan::{Plan, TablePlan};
use common::schema::inventory::{Item, Reason};
use common::spec::job::FollowMode;
use connector_base::api::object_editor::ViewRefresh;
use connector_base::{Result, Role};

use super::named_sequences;
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;

/// The time for which refreshes may delay a failback, which is often urgent.
const FAILBACK_DELAY_MAX_MS: u64 = 30_000;

/// Updates the target of a job that completes without a cutover, and returns what remains outdated.
/// `altered` is the current plan if CDC has changed it.
pub(crate) async fn update_at_completion(
    ctx: &TaskContext,
    altered: Option<Arc<Plan>>,
) -> Result<Vec<Item>> {
    let spec = &ctx.job.spec;
    // During continuous CDC, users may add objects to the tables that the job has created.
    let may_have_objects =
        !spec.makes_tables() || spec.follow == FollowMode::Live || !spec.sequences.is_empty();
    if !spec.loads_live_database() || !may_have_objects {
        return Ok(Vec::new());
    }
    let current = ctx.shared.contexts.fetch_current(ctx.lease.job, &ctx.job);
    if Box::pin(current).await?.has_switched {
        return Ok(Vec::new());
    }
    let plan = match altered {
        Some(plan) => plan,
        None => ctx.whole_plan().await?,
    };
    let mut outdated = Vec::new();
    match Box::pin(named_sequences::advance(ctx, &plan, Side::Target)).await {
        Err(error) if error.class == ErrorClass::Permanent => {
            let note = format!("sequences were not advanced: {}", error.failure.what);
            outdated.push(
                Item::omitted_definition("sequence values", "", Reason::Rejected).with_note(note),
            );
        }
        advanced => advanced?,
    }
    let mut request = view_refresh(ctx, Side::Target, &plan.tables);
    if spec.creates_objects() {
        request.migrated = migrated_views(&plan);
    }
    outdated.extend(refresh(ctx, request).await?);
    Ok(outdated)
}

/// Refreshes the views of a cutover's new side while applications still use the old one.
pub(crate) async fn refresh_before_switch(
    ctx: &TaskContext,
    step: &CutoverTask,
) -> Result<Vec<Item>> {
    let plan = ctx.plan()?;
    let mut request = view_refresh(ctx, step.to, &plan.tables);
    request.budget_ms = match step.to {
        Side::Source => FAILBACK_DELAY_MAX_MS,
        Side::Target => CUTOVER_PREPARE_MS / 2,
    };
    if step.mirrored || (step.is_first && ctx.job.spec.creates_objects()) {
        request.migrated = migrated_views(plan);
    }
    refresh(ctx, request).await
}

/// Refreshes the active side's views of the tables that were synced while writes were stopped.
/// Completion repeats this, because it cancels the task that follows a switch.
pub(crate) async fn refresh_after_switch(
    ctx: &TaskContext,
    step: &CutoverTask,
    side: Side,
) -> Result<Vec<Item>> {
    let was_aborted = step.drops_only_triggers() && step.to != side;
    if was_aborted {
        return Ok(Vec::new());
    }
    let plan = ctx.plan()?;
    let synced = Vec::from_iter(
        plan.final_sync_tables()
            .into_iter()
            .map(|no| plan.table(no)),
    );
    let mut request = view_refresh(ctx, side, synced);
    // The next switch waits for this task.
    request.budget_ms = FAILBACK_DELAY_MAX_MS;
    (request.is_in_use, request.migrated) = (true, migrated_views(plan));
    refresh(ctx, request).await
}

fn view_refresh<'a>(
    ctx: &TaskContext,
    side: Side,
    tables: impl IntoIterator<Item = &'a TablePlan>,
) -> ViewRefresh {
    let (spec, tables) = (&ctx.job.spec, tables.into_iter());
    let (role, tables) = match side {
        Side::Source => (
            Role::Source,
            Vec::from_iter(tables.map(|table| table.source.place())),
        ),
        Side::Target => (
            Role::Target,
            Vec::from_iter(tables.map(|table| table.target.place())),
        ),
    };
    let mut request = ViewRefresh::new(role, tables, ctx.lease_check());
    request.is_in_use = !spec.include.is_empty()
        || match side {
            Side::Source => spec.has_filters(),
            Side::Target => spec.shares_tables(),
        };
    request.populates = side == Side::Target;
    request
}

fn migrated_views(plan: &Plan) -> Vec<String> {
    let views = plan
        .objects
        .iter()
        .filter(|object| object.kind == "materialized view");
    views.map(|view| view.name.clone()).collect()
}

async fn refresh(ctx: &TaskContext, request: ViewRefresh) -> Result<Vec<Item>> {
    if request.tables.is_empty() {
        return Ok(Vec::new());
    }
    let database = match request.role {
        Role::Source => ctx.source()?,
        Role::Target => ctx.target()?,
    };
    match ctx
        .meter
        .timed(
            WaitOn::Target,
            database.server_objects().refresh_views(request),
        )
        .await
    {
        Err(error) if error.class == ErrorClass::Permanent => {
            let note = format!(
                "materialized views were not refreshed: {}",
                error.failure.what
            );
            Ok(vec![
                Item::omitted_definition("rows of materialized views", "", Reason::Rejected)
                    .with_note(note),
            ])
        }
        refreshed => refreshed,
    }
}
