//! Checks that the target's ledger has every partition that the job recorded as committed.
//!
//! A ledger row commits together with its partition's rows. A target that lost transactions in a failover, a restore or
//! a crash has therefore lost ledger rows, which shows without verification.

use common::base::error_code::Code;
use common::protocol::snapshot_task::SnapshotTask;
use common::protocol::task::TaskKind;
use connector_base::{Error, Result};

use crate::runtime::work_unit_context::TaskContext;

/// Checks the target's ledger for lost commits if `task` ends the copy, starts CDC or completes the
/// job.
pub(crate) async fn check_before(ctx: &TaskContext, task: &TaskKind) -> Result<()> {
    let spec = &ctx.job.spec;
    let is_due = match task {
        TaskKind::Settle { .. }
        | TaskKind::Follow { .. }
        | TaskKind::Resolve {
            completes: true, ..
        } => true,
        TaskKind::Snapshot(task) => matches!(**task, SnapshotTask::Probe { .. }),
        // A job that accepted a new target may resume after the copy.
        TaskKind::Index { .. } | TaskKind::ForeignKeys { .. } | TaskKind::Objects => ctx
            .job
            .servers
            .as_ref()
            .is_some_and(|servers| servers.target.is_none()),
        _ => false,
    };
    if !is_due || !spec.moves_rows() || spec.has_rows() || spec.target.is_archive() {
        return Ok(());
    }
    let Some(found) = ctx.target()?.writable()?.ledger_rows(&ctx.job.uid).await? else {
        return Ok(());
    };
    let committed = match task {
        // An earlier attempt of this task may have deleted the job's ledger rows.
        TaskKind::Resolve { partitions, .. } => (found > 0).then_some(*partitions),
        _ => {
            ctx.shared
                .contexts
                .committed_partitions(ctx.lease.job, &ctx.job)
                .await?
        }
    };
    match committed {
        Some(committed) if found < u64::from(committed) => {
            let what = format!(
                "{committed} partitions were committed, but the target's ledger has {found}: the target lost \
                 transactions in a failover, a restore or a crash"
            );
            Err(Error::permanent(Code::TargetOther, what))
        }
        _ => Ok(()),
    }
}
