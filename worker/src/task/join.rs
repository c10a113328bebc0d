//! Puts tables that another job has copied again in the place of the old ones. Both jobs stand still
//! meanwhile, so it is over in a moment: the copy is brought to the log's end, the tables are exchanged,
//! and the mark says from where on the job follows them.
//!
//! The mark names the tables before they are exchanged and again after it, so that whoever repeats this
//! knows what is left to do. It begins by raising the job's follow fence: nobody else writes its mark.

mod foreign_keys;

use std::collections::BTreeMap;
use std::sync::Arc;

use common::change::{Apart, Joining, Position};
use common::code::{Code, ErrorClass};
use common::directive::JobContext;
use common::epoch::{Lease, Unit};
use common::fault::Fault;
use common::id::{TableNo, TaskNo};
use common::partition::Split;
use common::plan::{Plan, TablePlan};
use common::schema::TableSchema;
use common::task::{FollowTo, Join, TaskResult};

use super::follow::{self, ApplyBuffer};
use crate::connector::{self, Error, Exchange, Result};
use crate::faults;
use crate::meter::Meter;
use crate::unit::TaskContext;

pub async fn run(ctx: &TaskContext, join: Join) -> Result<TaskResult> {
    let contexts = &ctx.shared.contexts;
    let job = contexts.get(join.job, &join.uid, (0, true)).await?;
    let mut buffer = ApplyBuffer::open(ctx, true, &join.from, &join.apart).await?;
    // What another owner of this task has begun is ended.
    let known =
        { buffer.checkpoint().joining.as_deref() }.filter(|joining| joining.job == join.uid);
    let joining = match known.cloned() {
        Some(known) => known,
        None => {
            let tables = placed(&buffer.plans(), planned(&job)?);
            let watched = watched(&buffer, &tables);
            let copied: Vec<TableNo> = tables.keys().copied().collect();
            ctx.source()?
                .followable()?
                .watch(&ctx.job.uid, &watched, &copied)
                .await?;
            faults::point(Fault::JoinBeforeReplay).await?;
            let foreign_keys = foreign_keys::at_risk(ctx, &buffer.existing_plans(), &job).await?;
            let at = replay(ctx, &join, &job).await?;
            faults::point(Fault::JoinAfterReplay).await?;
            drop(buffer);
            meet(ctx, &join, at.clone()).await;
            buffer = ApplyBuffer::open(ctx, true, &join.from, &join.apart).await?;
            let joining = Joining {
                job: join.uid.clone(),
                at: at.order,
                foreign_keys,
                tables,
            };
            buffer.table_editor().begin_swap(joining.clone()).await?;
            joining
        }
    };
    // None are left where all was done before, and the answer was lost.
    if !joining.tables.is_empty() {
        faults::point(Fault::JoinBeforeExchange).await?;
        let exchanges = exchanges(&job, &joining, &buffer.suspended_targets())?;
        if let Err(error) = buffer.table_editor().swap(&exchanges).await {
            // For good: something is in the way, and nothing was changed.
            if error.class == ErrorClass::Permanent {
                drop(buffer);
                let mut buffer = ApplyBuffer::open(ctx, true, &join.from, &join.apart).await?;
                buffer.table_editor().abort_swap().await?;
            }
            return Err(error);
        }
        faults::point(Fault::JoinAfterExchange).await?;
        let dropped = foreign_keys::dropped(ctx, joining.foreign_keys).await?;
        buffer.table_editor().finish_swap(ctx, dropped).await?;
    }
    Ok(TaskResult::Followed(Box::new(buffer.checkpoint().clone())))
}

fn planned(job: &JobContext) -> Result<&Plan> {
    let missing = || Error::transient(Code::Internal, "the reload job has no plan");
    job.plan.as_ref().ok_or_else(missing)
}

/// Which numbers the copied tables have in the job: those they had, or the next ones.
fn placed(plans: &[TablePlan], copied: &Plan) -> BTreeMap<TableNo, TablePlan> {
    let mut next = plans.len() as u32;
    let mut placed = BTreeMap::new();
    for table in &copied.tables {
        let name = table.source.full_name();
        let known = plans
            .iter()
            .position(|plan| plan.source.full_name() == name);
        let no = known.map_or(next, |known| known as u32);
        next += u32::from(known.is_none());
        let table = TablePlan {
            split: Split::Elsewhere,
            ..table.clone()
        };
        placed.insert(TableNo(no), table);
    }
    placed
}

/// All tables that the job will follow, by their numbers.
fn watched(
    buffer: &ApplyBuffer<'_>,
    joined: &BTreeMap<TableNo, TablePlan>,
) -> Vec<Option<TablePlan>> {
    let aside = &buffer.checkpoint().apart.aside;
    let numbered = (0u32..).map(TableNo).zip(buffer.plans());
    let mut tables: Vec<Option<TablePlan>> = numbered
        .map(|(no, table)| (!aside.contains_key(&no)).then_some(table))
        .collect();
    for (no, table) in joined {
        match tables.get_mut(no.0 as usize) {
            Some(place) => *place = Some(table.clone()),
            None => tables.push(Some(table.clone())),
        }
    }
    tables
}

/// Brings the copy to where the log ends now, under the fence of its own job. That is beyond the mark
/// of the job it is for, which nobody moves any more.
async fn replay(ctx: &TaskContext, join: &Join, job: &Arc<JobContext>) -> Result<Position> {
    let Unit::Task(own) = ctx.lease.unit else {
        return Err(Error::permanent(Code::Internal, "a table swap requires a task lease, but the work unit is a partition"));
    };
    let copy = TaskContext {
        lease: Lease {
            job: join.job,
            // Higher than that of any task before, also of an earlier one like this.
            unit: Unit::Task(TaskNo(join.tasks + own.0)),
            epoch: ctx.lease.epoch,
        },
        job: super::beside(Arc::clone(job)),
        shared: Arc::clone(&ctx.shared),
        meter: Arc::new(Meter::default()),
        word: ctx.word.clone(),
        prepared: ctx.prepared.clone(),
        pace: Arc::clone(&ctx.pace),
        pins: ctx.pins.clone(),
    };
    let from = join.secured.clone();
    let replaying = follow::run(&copy, from, FollowTo::Now, Apart::default(), false);
    match replaying.await? {
        TaskResult::Followed(mark) => Ok(mark.position),
        other => {
            let what = format!("CDC for the staging tables returned an unexpected result: {other:?}");
            Err(Error::permanent(Code::Internal, what))
        }
    }
}

/// Brings everything else to the same place, so that whoever reads the target sees whole transactions
/// before the exchange and after it. What is in the way of that is the job's own business, and met again
/// when it goes on: the copy is taken in all the same.
async fn meet(ctx: &TaskContext, join: &Join, at: Position) {
    let met = follow::up_to(ctx, join.from.clone(), join.apart.clone(), at);
    if let Err(error) = met.await {
        tracing::warn!(lease = %ctx.lease, %error, "the other tables could not catch up before the swap, so the reloaded tables are \
             temporarily ahead of them");
    }
}

fn exchanges(
    job: &JobContext,
    joining: &Joining,
    left: &Arc<[TableSchema]>,
) -> Result<Vec<Exchange>> {
    let missing = || Error::permanent(Code::Internal, "the reload job has no staging table for a table to be swapped");
    let reload = job.spec.reload.as_ref().ok_or_else(missing)?;
    let aside = connector::beside(planned(job)?, reload);
    let pair = |table: &TablePlan| {
        let name = table.source.full_name();
        let beside = { aside.tables.iter() }.find(|beside| beside.source.full_name() == name);
        Some(Exchange {
            beside: beside?.clone(),
            table: table.clone(),
            left: Arc::clone(left),
        })
    };
    let pairs: Option<Vec<Exchange>> = joining.tables.values().map(pair).collect();
    pairs.ok_or_else(missing)
}
