//! Stops a job whose changes are outdated, because a later job has made the target the active side for
//! the same rows. The job's preflight checks have seen the records of earlier jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::plan::scope::RowOverlap;
use common::plan::{Plan, TablePlan};
use common::schema::TableRef;
use connector_base::api::write_block::{InstalledWriteBlock, WriteBlockListing};
use connector_base::{Connector, Result, Role};
use tokio::time::Instant;

use crate::preflight::{self, overwrite_after_cutover};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::row_scope::has_target_rows;

/// The time for which a running job relies on its last check.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The interval is at least this multiple of a check's duration, which limits its share of the time.
const INTERVAL_PER_DURATION: u32 = 20;

/// Repeats the check for a task that keeps applying changes.
pub(crate) struct ActiveSideWatch {
    next_check: Instant,
    /// The later jobs whose rows are not this job's.
    unrelated_jobs: BTreeSet<String>,
}

impl ActiveSideWatch {
    /// Starts watching after [`check_before_task`].
    pub(crate) fn start() -> ActiveSideWatch {
        ActiveSideWatch {
            next_check: Instant::now() + CHECK_INTERVAL,
            unrelated_jobs: BTreeSet::new(),
        }
    }

    pub(crate) fn is_due(&self) -> bool {
        Instant::now() >= self.next_check
    }

    /// Ignores write blocks without recorded rows, because a switch in progress has those too.
    pub(crate) async fn check(&mut self, ctx: &TaskContext) -> Result<()> {
        let started = Instant::now();
        check(ctx, false, &mut self.unrelated_jobs).await?;
        let interval = CHECK_INTERVAL.max(started.elapsed() * INTERVAL_PER_DURATION);
        self.next_check = Instant::now() + interval;
        Ok(())
    }
}

/// Fails if a later job has made the target active for any of this job's rows, or if that is unknown.
pub(crate) async fn check_before_task(ctx: &TaskContext) -> Result<()> {
    // Without recorded rows, a write block may be that of another tenant or member of the group.
    let is_exclusive = !ctx.job.spec.shares_tables() && !ctx.job.spec.moves_server();
    check(ctx, is_exclusive, &mut BTreeSet::new()).await
}

/// Like [`ActiveSideWatch::check`], with one interval for all of a job's partitions on this worker.
pub(crate) async fn check_before_partition(ctx: &TaskContext) -> Result<()> {
    let (checks, job) = (&ctx.shared.active_side_checks, ctx.lease.job);
    let is_due = {
        let mut checks = checks.lock().await;
        checks.retain(|_, next_check| *next_check > Instant::now());
        !checks.contains_key(&job)
    };
    if is_due {
        let mut watch = ActiveSideWatch::start();
        watch.check(ctx).await?;
        checks.lock().await.insert(job, watch.next_check);
    }
    Ok(())
}

/// With `assumes_all_rows`, a write block without recorded rows covers its whole tables.
async fn check(
    ctx: &TaskContext,
    assumes_all_rows: bool,
    unrelated_jobs: &mut BTreeSet<String>,
) -> Result<()> {
    let spec = &ctx.job.spec;
    if !spec.loads_live_database() || spec.overwrite_active_target {
        return Ok(());
    }
    let target = ctx.target()?;
    let mut blocks = match target.write_blocker()?.covering_gates(Role::Target).await? {
        WriteBlockListing::Known(blocks) => blocks,
        // Sterna 0.2 did not require the privilege.
        _ if !ctx.plan()?.strategy.gates_every_harm => return Ok(()),
        unknown => {
            let tables = Vec::from_iter(ctx.whole_plan().await?.tables.iter().map(names));
            return refuse_if_active(ctx, &*target, unknown, &tables).await;
        }
    };
    // A job's UID starts with the time of its submission.
    blocks.retain(|block| block.is_open && block.job > ctx.job.uid.0);
    blocks.retain(|block| assumes_all_rows || !block.active_rows.is_empty());
    blocks.retain(|block| !unrelated_jobs.contains(&block.job));
    for block in blocks {
        let plan = ctx.whole_plan().await?;
        let tables = overlapping_tables(ctx, &*target, &plan, &block).await?;
        if tables.is_empty() {
            unrelated_jobs.insert(block.job);
        } else {
            let listing = WriteBlockListing::Known(vec![block]);
            refuse_if_active(ctx, &*target, listing, &tables).await?;
        }
    }
    Ok(())
}

fn names(table: &TablePlan) -> (TableRef, TableRef) {
    (table.source.place(), table.target.place())
}

/// Returns the tables in which the job may have rows that `block` records as active.
async fn overlapping_tables(
    ctx: &TaskContext,
    target: &dyn Connector,
    plan: &Plan,
    block: &InstalledWriteBlock,
) -> Result<Vec<(TableRef, TableRef)>> {
    if block.active_rows.is_empty() {
        return Ok(plan.tables.iter().map(names).collect());
    }
    let key = overwrite_after_cutover::table_key(&ctx.job.spec.target);
    let mut recorded = BTreeMap::new();
    for (table, rows) in &block.active_rows {
        recorded.insert(key(table), rows);
    }
    let mut overlapping = Vec::new();
    for table in &plan.tables {
        let Some(active) = recorded.get(&key(&table.target.place())) else {
            continue;
        };
        let own = plan.active_target_rows(&ctx.job.spec, table);
        let overlaps = match own.overlap(active, &table.target, plan.target.engine) {
            RowOverlap::No => false,
            RowOverlap::Yes => true,
            RowOverlap::IfAnyRow(condition) => {
                Box::pin(has_target_rows(target, table, Some(condition))).await?
            }
        };
        overlapping.extend(overlaps.then(|| names(table)));
    }
    Ok(overlapping)
}

async fn refuse_if_active(
    ctx: &TaskContext,
    target: &dyn Connector,
    listing: WriteBlockListing,
    tables: &[(TableRef, TableRef)],
) -> Result<()> {
    let spec = &ctx.job.spec;
    let found = overwrite_after_cutover::find_target_cutover(target, spec, listing, tables).await?;
    preflight::blocking_error(found.as_slice()).map_or(Ok(()), Err)
}
