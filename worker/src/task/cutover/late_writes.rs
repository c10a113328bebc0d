//! Detects writes that bypassed the write block during a cutover, by scanning the source's change
//! log after the target's checkpoint. Changes to rows outside the job's filters do not count.

use std::collections::BTreeSet;
use std::collections::btree_map::Entry;
use std::time::Duration;

use common::base::error_code::{Code, Failure};
use common::base::id::TableNo;
use common::base::limits::WRITE_BLOCK_WAIT_MS;
use common::cdc::{ChangeBatch, ChangeCounts, ChangeOp, Checkpoint, StartPosition};
use common::plan::{Plan, TablePlan};
use connector_base::api::change_stream_and_applier::{ChangeEvent, SKIP_ALL_CHANGES};
use connector_base::{Error, ReadRequest, Result, StreamRequest};
use tokio::time::timeout;

use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::row_transform::{ReplicatedTable, ReplicatedTables};

/// Fails, naming the table, if the source's change log has a row change or DDL for the job after
/// the checkpoint.
pub(crate) async fn ensure_no_late_writes(
    ctx: &TaskContext,
    from: &StartPosition,
    checkpoint: &Checkpoint,
) -> Result<()> {
    let source = ctx.source()?;
    let log = source.change_log()?;
    let end = log.log_end().await?.order;
    if end <= checkpoint.position.order {
        return Ok(());
    }
    let plan = ctx.altered_plan(&checkpoint.altered).await?;
    let tables = &plan.tables;
    let mut since = checkpoint.since.clone();
    since.extend(
        checkpoint
            .apart
            .aside
            .keys()
            .map(|no| (*no, SKIP_ALL_CHANGES)),
    );
    let request = StreamRequest {
        job: ctx.job.keeper().clone(),
        tables: tables.iter().map(TablePlan::source_side).collect(),
        after: checkpoint.position.clone(),
        identity: from.identity.clone(),
        since,
        choice: Some(ctx.job.spec.clone()),
        strangers: checkpoint.apart.newcomers.clone(),
        kept_from: None,
    };
    let mut stream = log.changes(request).await?;
    stream.tell_at(end);
    let wait_limit = Duration::from_millis(WRITE_BLOCK_WAIT_MS);
    let mut changes = LateChanges::default();
    loop {
        let event = timeout(wait_limit, stream.next()).await;
        let event = event.map_err(|_| {
            let what = "timed out scanning the old side's change log for writes that bypassed the \
                 write block";
            Error::transient(Code::SourceFailed, what)
        })??;
        match event {
            ChangeEvent::Rows(batch) => changes.ensure_out_of_scope(ctx, &plan, &batch)?,
            ChangeEvent::Drift(drift) => return Err(late_write_error(&drift.name)),
            ChangeEvent::Commit { position, .. } | ChangeEvent::Idle { position }
                if position.order >= end =>
            {
                return Box::pin(changes.ensure_no_row_left(ctx, &plan)).await;
            }
            ChangeEvent::Begin(_) | ChangeEvent::Commit { .. } | ChangeEvent::Idle { .. } => {}
        }
    }
}

/// Tells the changes to the job's rows from those of other tenants.
#[derive(Default)]
struct LateChanges {
    tables: ReplicatedTables,
    /// The tables with a change that logged only the old key, which may have been the job's.
    undecided: BTreeSet<TableNo>,
}

impl LateChanges {
    fn ensure_out_of_scope(
        &mut self,
        ctx: &TaskContext,
        plan: &Plan,
        batch: &ChangeBatch,
    ) -> Result<()> {
        let planned = plan.table(batch.table);
        let late_write = || Err(late_write_error(&planned.source.full_name()));
        if !planned.has_filter() || ctx.job.spec.is_sharded() || plan.skips_reference_rows(planned)
        {
            return late_write();
        }
        let table = match self.tables.entry(batch.table) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert(ReplicatedTable::new(ctx, planned.clone(), batch.table)?)
            }
        };
        for change in table.row_changes(batch, &mut ChangeCounts::default())? {
            if change.op != ChangeOp::Delete || !batch.old_is_key {
                return late_write();
            }
            self.undecided.insert(batch.table);
        }
        Ok(())
    }

    /// No row has entered the scope, so equal row counts prove that none has left it.
    async fn ensure_no_row_left(self, ctx: &TaskContext, plan: &Plan) -> Result<()> {
        for no in self.undecided {
            let table = plan.table(no);
            let scope = plan.scope(&ctx.job.spec, table);
            let (Some(from), Some(to)) = (scope.source.predicate(), scope.target.predicate())
            else {
                let name = table.source.full_name();
                let what = format!(
                    "table {name} was modified on the old side after writes were blocked, and the \
                     change log does not show whether the row was the job's"
                );
                let fix =
                    format!("if other tenants write to {name}, set its REPLICA IDENTITY to FULL");
                return Err(Error::refused(
                    Failure::new(Code::CutoverAborted, what).fix(fix),
                ));
            };
            let (source, target) = (ctx.source()?, ctx.target()?);
            let from = ReadRequest::whole_source(table).matching(Some(from.sql(None)));
            let to = ReadRequest::target(table).matching(Some(to.sql(None)));
            let (at_source, at_target) = tokio::try_join!(
                source.queries().count_rows(from),
                target.queries().count_rows(to)
            )?;
            if at_source != at_target {
                return Err(late_write_error(&table.source.full_name()));
            }
        }
        Ok(())
    }
}

fn late_write_error(table: &str) -> Error {
    let what = format!(
        "table {table} was modified on the old side after writes were blocked: a client \
         bypassed the write block"
    );
    Error::permanent(Code::CutoverAborted, what)
}
