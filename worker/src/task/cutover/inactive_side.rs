//! Confirms that the inactive side is still blocked before reverse replication applies changes to it.

use common::base::error_code::{Code, Failure};
use connector_base::api::write_block::WriteBlockListing;
use connector_base::{Error, Result, Role};

use crate::runtime::work_unit_context::TaskContext;

/// Fails if the target of a reverse replication job has no enabled write block. A server that lost
/// the block may also lack the last writes before the switch, so a failback to it is unsafe.
pub(crate) async fn require_write_block(ctx: &TaskContext) -> Result<()> {
    let Some(owner) = &ctx.job.blocking_job else {
        return Ok(());
    };
    let target = ctx.target()?;
    let WriteBlockListing::Known(blocks) = target.write_blocker()?.gates(Role::Target).await?
    else {
        return Ok(());
    };
    if blocks
        .iter()
        .any(|block| block.job == owner.0 && !block.is_open)
    {
        return Ok(());
    }
    let what = "the inactive side accepts writes: it was unblocked, or lost its write block in a \
                failover or restore, and may lack the last writes before the switch";
    let failure = Failure::new(Code::WrongState, what)
        .fix_and_resume("if its address leads to the wrong server, correct the address")
        .fix("otherwise keep applications away from it, and complete the job")
        .fix(
            "to be able to switch back, then run `sterna clone ACTIVE INACTIVE --follow --resync`",
        );
    Err(Error::refused(failure))
}
