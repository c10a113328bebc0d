//! Creates the views, triggers and routines that come from another engine or flavor. An object that
//! the target rejects is reported with the reason, and never fails the job.

use std::collections::BTreeSet;

use common::base::error_code::ErrorClass;
use common::base::fault_injection::Fault;
use common::plan::TablePlan;
use common::plan::objects::{self, PortStep, Porting};
use common::protocol::task::{TaskKind, TaskResult};
use common::schema::ported_object::{ObjectStatus, PortState, TargetObject};
use common::spec::job::VerifyMode;
use connector_base::api::object_editor::{ObjectEditor, Presence};
use connector_base::shared::fault_injection;
use connector_base::{Error, RejectedDefinition, Result};

use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;

/// The start of the report on an object that the target already had.
pub(crate) const KEPT: &str = "the target's own definition is kept";

pub(crate) async fn open_editor(ctx: &TaskContext) -> Result<Box<dyn ObjectEditor>> {
    let mut work = ctx.ddl_request(TaskKind::Objects, Vec::new(), Vec::new())?;
    work.spec = work.spec.reading(&ctx.plan()?.source);
    ctx.target()?.writable()?.schema().object_editor(work).await
}

/// Describes a server's error in one line that starts with `context`.
pub(crate) fn describe_error(context: &str, error: Error) -> String {
    let rejected = RejectedDefinition::new(String::new(), context, error);
    match rejected.fixes.first() {
        Some(fix) => format!("{}; remedy: {fix}", rejected.what),
        None => rejected.what,
    }
}

pub(crate) async fn run(ctx: &TaskContext) -> Result<TaskResult> {
    let porting = objects::port_objects(ctx.plan()?, &ctx.job.spec);
    let editor = &mut *open_editor(ctx).await?;
    let mut statuses: Vec<ObjectStatus> = Vec::new();
    let mut created = 0;
    for (position, step) in porting.steps.iter().enumerate() {
        if position >= created {
            let next = unhindered_objects(&porting, &statuses);
            let creating = editor.create_leading(&next);
            created = position + ctx.meter.timed(WaitOn::Target, creating).await?;
        }
        let status = if position < created {
            created_status(ctx, step)
        } else {
            let creating = run_next_step(ctx, editor, &porting, &statuses);
            ctx.meter.timed(WaitOn::Target, creating).await
        };
        let status = match status {
            Err(error) if error.class == ErrorClass::Permanent => ObjectStatus::omitted(
                &step.object.source,
                &describe_error("the target rejected it", error),
            ),
            status => status?,
        };
        statuses.push(status);
        fault_injection::point(Fault::ObjectsMidway).await?;
    }
    statuses.extend(porting.omitted);
    Ok(TaskResult::Ported(statuses))
}

/// Returns the objects of the steps after those that are `done`, up to one that must not be created.
fn unhindered_objects<'a>(
    porting: &'a Porting<'_>,
    done: &[ObjectStatus],
) -> Vec<&'a TargetObject> {
    let is_omitted = |needed: &usize| {
        done.get(*needed)
            .is_some_and(|status| status.state == PortState::Omitted)
    };
    porting.steps[done.len()..]
        .iter()
        .take_while(|step| step.withheld.is_none() && !step.needs.iter().any(is_omitted))
        .map(|step| &step.target)
        .collect()
}

/// Runs the step that follows those whose results are `done`.
async fn run_next_step(
    ctx: &TaskContext,
    editor: &mut dyn ObjectEditor,
    porting: &Porting<'_>,
    done: &[ObjectStatus],
) -> Result<ObjectStatus> {
    let (steps, position) = (&porting.steps, done.len());
    let step = &steps[position];
    let missing = step
        .needs
        .iter()
        .find(|needed| done[**needed].state == PortState::Omitted);
    let missing = missing.map(|needed| objects::dependency_reason(&steps[*needed].object.source));
    let mut presence = editor.presence(&step.target).await?;
    let withheld = step.withheld.filter(|_| presence == Presence::Absent);
    let obstacle = withheld.or(missing.as_deref());
    if presence == Presence::Outdated && obstacle.is_none() {
        // Later steps create the dependents again.
        let outdated = porting.with_dependents(BTreeSet::from([position]));
        let outdated = Vec::from_iter(outdated.iter().map(|at| &steps[*at].target));
        editor.remove_own(&outdated).await?;
        presence = editor.presence(&step.target).await?;
    }
    let source = &step.object.source;
    match (presence, obstacle) {
        // An outdated object remains if an object of the user depends on it.
        (Presence::Foreign, _) | (Presence::Outdated, None) => {
            return Ok(ObjectStatus::new(source, PortState::Kept, KEPT.to_owned()));
        }
        (Presence::Absent, Some(reason)) => return Ok(ObjectStatus::omitted(source, reason)),
        (Presence::Absent, None) => editor.create(&step.target).await?,
        (Presence::Current | Presence::Outdated, _) => {}
    }
    created_status(ctx, step)
}

fn created_status(ctx: &TaskContext, step: &PortStep<'_>) -> Result<ObjectStatus> {
    let source = &step.object.source;
    let reason = if step.comparison.is_none() {
        return Ok(ObjectStatus::new(source, PortState::Created, String::new()));
    } else if ctx.plan()?.source.archive.is_some() {
        "a backup does not contain the rows of views"
    } else if ctx.job.spec.verify == VerifyMode::None {
        "verification is disabled"
    } else {
        "its rows have not been compared yet"
    };
    Ok(ObjectStatus::unverified(source, reason))
}

/// Drops the translated views and triggers of tables that are about to be altered or reloaded, and
/// whose columns they may not fit. The job creates them again at its end or cutover.
pub(crate) async fn drop_dependents(
    ctx: &TaskContext,
    current: &[TablePlan],
    tables: &[&TablePlan],
) -> Result<()> {
    let plan = ctx.plan()?;
    if !plan.strategy.ports_objects || plan.source.engine == plan.target.engine {
        return Ok(());
    }
    let mut before = plan.header();
    (before.tables, before.ported) = (current.to_vec(), plan.ported.clone());
    let dependents = objects::objects_on_tables(&before, &ctx.job.spec, tables);
    if !dependents.is_empty() {
        // The swap transfers whatever remains, or reports why it cannot.
        open_editor(ctx)
            .await?
            .remove_own(&Vec::from_iter(&dependents))
            .await?;
    }
    Ok(())
}
