//! Copies PostgreSQL large objects. The change log omits them, so they are copied last, in repeated
//! passes until one finds no difference. That last pass also serves as verification.

use common::base::error_code::Code;
use common::protocol::task::{TaskKind, TaskResult};
use common::throttle::MonitoredSide;
use connector_base::api::large_objects::LargeObjectCursor;
use connector_base::{Error, Result};
use tokio::time::Instant;

use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::throttle::rate_limiter::UnitThrottle;

/// Maximum number of passes before the task fails because large objects keep changing.
const PASSES_MAX: usize = 5;

/// Copies the large objects once or, if `last` is true, until a pass finds no difference.
pub async fn run(ctx: &TaskContext, last: bool) -> Result<TaskResult> {
    // A task that is released at each throttle pause would start over and might never finish.
    let unit_throttle =
        UnitThrottle::without_pause_limit(ctx.shared.throttles.for_job(ctx.lease.job));
    for _ in 0..PASSES_MAX {
        if !copy_pass(ctx, &unit_throttle).await? || !last {
            return Ok(TaskResult::Done);
        }
    }
    let what = format!(
        "large objects on the source kept changing during all {PASSES_MAX} attempts to copy them; \
         stop the applications that write them"
    );
    Err(Error::permanent(Code::SourceChanged, what))
}

/// Reads all large objects and writes those that differ on the target. Returns whether any
/// differed.
async fn copy_pass(ctx: &TaskContext, unit_throttle: &UnitThrottle) -> Result<bool> {
    let (source, snapshot, target) = (ctx.source()?, ctx.snapshot()?, ctx.target()?);
    let work = ctx.ddl_request(TaskKind::Objects, Vec::new(), Vec::new())?;
    let (mut read, mut changed) = (LargeObjectCursor::default(), false);
    loop {
        let started = Instant::now();
        let reading = snapshot
            .as_ref()
            .map_or_else(|| source.pieces(read), |snapshot| snapshot.pieces(read));
        let chunks = ctx.meter.timed(WaitOn::Source, reading).await?;
        let Some(last) = chunks.last() else {
            return Ok(changed);
        };
        read = last.read();
        let bytes: u64 = chunks.iter().map(|chunk| chunk.bytes.len() as u64).sum();
        let writing = target.writable()?.put_pieces(&work, &chunks);
        changed |= ctx.meter.timed(WaitOn::Target, writing).await?;
        ctx.meter.add_rows(0, bytes);
        // Count each chunk as one row. No transaction is open during the wait.
        let (worked, size) = (started.elapsed(), (chunks.len() as u64, bytes));
        unit_throttle
            .wait(
                &ctx.shared.lease_validity,
                worked,
                &MonitoredSide::ALL,
                size,
            )
            .await;
    }
}
