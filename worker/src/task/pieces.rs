//! Copies what a server keeps beside its tables. No log tells of it, so it is copied last, and looked at again
//! until a look finds nothing that differs: the last one is the proof.

use common::code::Code;
use common::task::{TaskKind, TaskResult};
use common::throttle::End;
use tokio::time::Instant;

use crate::connector::pieces::Read;
use crate::connector::{Error, Result};
use crate::meter::Wait;
use crate::pace::UnitPace;
use crate::unit::TaskContext;

/// Somebody writes faster than that is looked at.
const LOOKS_MAX: usize = 5;

/// See [`TaskKind::LargeObjects`].
pub async fn run(ctx: &TaskContext, last: bool) -> Result<TaskResult> {
    // Given back it would read all from the beginning, and with a pause now and then it might never end.
    let pace = UnitPace::patient(ctx.shared.paces.of(ctx.lease.job));
    for _ in 0..LOOKS_MAX {
        if !look(ctx, &pace).await? || !last {
            return Ok(TaskResult::Done);
        }
    }
    let what = "large objects on the source kept changing during every attempt to copy them";
    Err(Error::permanent(Code::SourceChanged, what))
}

/// Reads all of them, and writes those that the target has otherwise; whether there were any.
async fn look(ctx: &TaskContext, pace: &UnitPace) -> Result<bool> {
    let (source, snapshot, target) = (ctx.source()?, ctx.snapshot()?, ctx.target()?);
    let work = ctx.work(TaskKind::Objects, Vec::new(), Vec::new())?;
    let (mut read, mut changed) = (Read::default(), false);
    loop {
        let began = Instant::now();
        let reading = snapshot
            .as_ref()
            .map_or_else(|| source.pieces(read), |snapshot| snapshot.pieces(read));
        let pieces = ctx.meter.timed(Wait::Source, reading).await?;
        let Some(last) = pieces.last() else {
            return Ok(changed);
        };
        read = last.read();
        let bytes: u64 = pieces.iter().map(|piece| piece.bytes.len() as u64).sum();
        let putting = target.writable()?.put_pieces(&work, &pieces);
        changed |= ctx.meter.timed(Wait::Target, putting).await?;
        ctx.meter.add_rows(0, bytes);
        // Each is a row to its server. Nothing is open now.
        let (worked, size) = (began.elapsed(), (pieces.len() as u64, bytes));
        pace.pass(&ctx.shared.fresh, worked, &End::ALL, size).await;
    }
}
