//! A session at the target that may write changes, and what the target knows by then.

use common::change::{FollowMode, Mark, Secured};
use common::code::Code;
use common::epoch::Unit;
use common::plan::TablePlan;

use super::as_altered;
use crate::connector::changes::{Marks, WATCHED, mark_of};
use crate::connector::{ApplyWork, Error, Result, TargetApplier, WatchWork};
use crate::unit::TaskContext;

/// Takes the fence of following: whoever followed before commits nothing any more. What the target
/// stands for by then; None = nothing was applied yet.
pub async fn take_over(ctx: &TaskContext) -> Result<Option<Mark>> {
    // Of no table: nothing is written, and to ask about a thousand takes as long as writes may stand.
    let (_, marks) = begin(ctx, &[]).await?;
    marks.lanes.get(&0).map(|text| mark_of(text)).transpose()
}

fn work(ctx: &TaskContext, plans: &[TablePlan]) -> Result<ApplyWork> {
    let Unit::Task(task) = ctx.lease.unit else {
        let what = "following is a task";
        return Err(Error::permanent(Code::Internal, what));
    };
    Ok(ApplyWork {
        job: ctx.job.uid.clone(),
        task,
        epoch: ctx.lease.epoch,
        lane: 0,
        tables: plans.to_vec(),
        current: ctx.shared.fresh.of(ctx.word.clone()),
    })
}

pub async fn begin(
    ctx: &TaskContext,
    plans: &[TablePlan],
) -> Result<(Box<dyn TargetApplier>, Marks)> {
    let work = work(ctx, plans)?;
    let mut applier = ctx.target()?.writable()?.applier(work).await?;
    let marks = applier.begin().await?;
    Ok((applier, marks))
}

/// A session for the tables as they are where the target stands, which is at `from` until something was applied.
pub async fn at_mark(
    ctx: &TaskContext,
    from: &Secured,
) -> Result<(Box<dyn TargetApplier>, Marks, Mark, Vec<TablePlan>)> {
    let mut plans = ctx.plan()?.tables.clone();
    let (mut applier, mut marks) = begin(ctx, &plans).await?;
    let mark = match marks.lanes.get(&0) {
        Some(text) => mark_of(text)?,
        None => Mark {
            position: from.position.clone(),
            ..Mark::default()
        },
    };
    if !mark.altered.is_empty() {
        as_altered(&mut plans, &mark);
        drop(applier);
        (applier, marks) = begin(ctx, &plans).await?;
    }
    Ok((applier, marks, mark, plans))
}

/// From where on the target tells who else writes to it, if that is to be noted anew: whoever cuts the job
/// over asks. A way back needs none, its target's gate is closed.
pub async fn watch(
    ctx: &TaskContext,
    strict: bool,
    plans: &[TablePlan],
    marks: &Marks,
) -> Option<String> {
    let spec = &ctx.job.spec;
    let is_live = ctx.plan().is_ok_and(|plan| plan.follow == FollowMode::Live);
    if !strict || !is_live || spec.reverse.is_some() || spec.reload.is_some() {
        return None;
    }
    let noted = marks.lanes.get(&WATCHED).map(String::as_str);
    let asked: Result<Option<String>> = async {
        let target = ctx.target()?;
        let Ok(guard) = target.guardable() else {
            return Ok(None);
        };
        let work = WatchWork {
            job: ctx.job.uid.clone(),
            unit: work(ctx, &[])?.unit(),
            tables: plans.iter().map(|plan| plan.target.clone()).collect(),
        };
        guard.watch(&work, noted).await
    }
    .await;
    // Following is worth more.
    asked.unwrap_or_else(|error| {
        tracing::info!(lease = %ctx.lease, %error, "who else writes to the target isn't noted");
        None
    })
}
