//! Reads what the databases record about a job that was restored from a cluster snapshot. It changes nothing.

use common::base::id::TaskNo;
use common::cdc::FollowMode;
use common::cutover::{Side, WriteBlockMethod};
use common::protocol::job_records::{JobRecords, WriteBlockState};
use common::protocol::task::TaskResult;
use connector_base::api::write_block::WriteBlockListing;
use connector_base::{Error, Result, Role, WriteBlockRequest};

use crate::runtime::work_unit_context::TaskContext;

pub(crate) async fn run(ctx: &TaskContext) -> Result<TaskResult> {
    let (spec, target) = (&ctx.job.spec, ctx.target()?);
    let mut records = target.writable()?.job_records(&ctx.job.uid).await?;
    for txn in target.writable()?.prepared().await? {
        if txn.job == ctx.job.uid {
            records.add_partition(txn.partition, txn.epoch);
        }
    }
    if spec.follow == FollowMode::Live
        && !spec.is_reverse()
        && !spec.source.is_archive()
        && !spec.target.is_archive()
    {
        add_write_block(ctx, Side::Source, &mut records).await?;
        add_write_block(ctx, Side::Target, &mut records).await?;
    }
    Ok(TaskResult::Reconciled(Box::new(records)))
}

async fn add_write_block(ctx: &TaskContext, side: Side, records: &mut JobRecords) -> Result<()> {
    let (connector, role) = match side {
        Side::Source => (ctx.source()?, Role::Source),
        Side::Target => (ctx.target()?, Role::Target),
    };
    let blocks = match connector.write_blocker()?.gates(role).await? {
        WriteBlockListing::Known(blocks) => blocks,
        WriteBlockListing::Unknown(failure) => return Err(Error::refused(failure)),
    };
    let Some(block) = blocks.iter().find(|block| block.job == ctx.job.uid.0) else {
        return Ok(());
    };
    records.write_blocks.push(WriteBlockState {
        side,
        is_enabled: !block.is_open,
    });
    let request = WriteBlockRequest {
        job: ctx.job.uid.clone(),
        name: ctx.job.spec.name.clone(),
        end: side.end(),
        turn: 0,
        tables: Vec::new(),
        stop: WriteBlockMethod::Triggers,
        active_rows: Default::default(),
        current: ctx.lease_check(),
    };
    if let Some(token) = connector.write_blocker()?.fencing_token(&request).await? {
        records.add_task(TaskNo((token >> u32::BITS) as u32));
    }
    Ok(())
}
