//! Swaps the staging tables of a reload in for the live tables. Both jobs pause briefly: the
//! staging tables catch up to the end of the change log, the tables are swapped, and the checkpoint
//! records the position from which the main job replicates them.
//!
//! The checkpoint is written before and after the swap, so a retry knows which steps remain. The
//! task first raises the main job's CDC fence, so no other task can write that checkpoint.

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
    // Finish a swap that a previous owner of this task started.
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
    // The list is empty if an earlier attempt completed the swap but its result was lost.
    if !joining.tables.is_empty() {
        faults::point(Fault::JoinBeforeExchange).await?;
        let exchanges = exchanges(&job, &joining, &buffer.suspended_targets())?;
        if let Err(error) = buffer.table_editor().swap(&exchanges).await {
            // After a permanent error no table was changed, so cancel the swap.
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

/// Assigns each reloaded table its number in the main job: its existing number, or the next free
/// one for a new table.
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

/// Returns the tables that the job will replicate after the swap, indexed by table number, with
/// `None` for suspended tables.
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

/// Applies changes to the staging tables up to the current end of the change log, under the reload
/// job's fence. Returns that position, which is past the checkpoint of the paused main job.
async fn replay(ctx: &TaskContext, join: &Join, job: &Arc<JobContext>) -> Result<Position> {
    let Unit::Task(own) = ctx.lease.unit else {
        return Err(Error::permanent(Code::Internal, "a table swap requires a task lease, but the work unit is a partition"));
    };
    let copy = TaskContext {
        lease: Lease {
            job: join.job,
            // This number exceeds that of every earlier task of the reload, including earlier
            // swaps.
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

/// Advances the main job's tables to the position of the staging tables, so that readers see whole
/// transactions before and after the swap. An error does not prevent the swap; the main job
/// encounters it again when it resumes.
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
