//! Detects writes that bypassed the write block during a cutover, by scanning the source's change
//! log after the target's checkpoint.

use std::time::Duration;

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::base::limits::WRITE_BLOCK_WAIT_MS;
use common::cdc::{Checkpoint, StartPosition};
use common::plan::TablePlan;
use connector_base::api::change_stream_and_applier::{ChangeEvent, SKIP_ALL_CHANGES};
use connector_base::{Error, Result, StreamRequest};
use tokio::time::timeout;

use crate::runtime::work_unit_context::TaskContext;

/// Fails, naming the table, if the source's change log has a row change or DDL for the job after
/// the checkpoint.
pub async fn ensure_no_late_writes(
    ctx: &TaskContext,
    from: &StartPosition,
    checkpoint: &Checkpoint,
) -> Result<()> {
    let source = ctx.source()?;
    let log = source.followable()?;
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
    let name = |no: TableNo| {
        let table = tables.get(no.0 as usize);
        table.map_or_else(|| no.to_string(), |table| table.source.full_name())
    };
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
    loop {
        let event = timeout(wait_limit, stream.next()).await;
        let event = event.map_err(|_| {
            let what = "timed out scanning the old side's change log for writes that bypassed the \
                 write block";
            Error::transient(Code::SourceFailed, what)
        })??;
        match event {
            ChangeEvent::Rows(batch) => return Err(late_write_error(&name(batch.table))),
            ChangeEvent::Drift(drift) => return Err(late_write_error(&drift.name)),
            ChangeEvent::Commit { position, .. } | ChangeEvent::Idle { position }
                if position.order >= end =>
            {
                return Ok(());
            }
            ChangeEvent::Begin(_) | ChangeEvent::Commit { .. } | ChangeEvent::Idle { .. } => {}
        }
    }
}

fn late_write_error(table: &str) -> Error {
    let what = format!(
        "table {table} was modified on the old side after writes were blocked: a client \
         bypassed the write block"
    );
    Error::permanent(Code::CutoverAborted, what)
}
