//! Checks that the key ranges in which a table was compared cover all its rows.
//!
//! On a quiet table, one `COUNT(*)` equals the rows that were read. Otherwise concurrent writes or the job's filter may
//! be the cause, so the table and its ranges are counted in one snapshot, and only that result can fail the job.

use common::code::Code;
use common::task::{CountRows, TaskResult};
use common::throttle::End;
use tokio::time::Instant;

use crate::connector::{Error, ReadRequest, Result};
use crate::meter::Wait;
use crate::task::examine::range::at_target;
use crate::unit::TaskContext;

pub async fn run(ctx: &TaskContext, count: CountRows) -> Result<TaskResult> {
    let Some(spec) = count.spec else {
        return Err(Error::permanent(
            Code::Internal,
            "the row count task has no key ranges",
        ));
    };
    let table = ctx.table(count.table)?;
    let request = ReadRequest::source(&table, spec.columns.clone(), spec.ranges.clone());
    let source = check(ctx, End::Source, request, count.source_rows);
    let target = async {
        let Some(rows_read) = count.target_rows else {
            return Ok(());
        };
        let request = at_target(ctx, &table, &spec.columns, &spec.ranges);
        check(ctx, End::Target, request, rows_read)
            .await
            .map_err(Error::of_target)
    };
    tokio::try_join!(source, target)?;
    Ok(TaskResult::Done)
}

async fn check(ctx: &TaskContext, end: End, request: ReadRequest, rows_read: u64) -> Result<()> {
    let (connector, wait, side) = match end {
        End::Source => (ctx.source()?, Wait::Source, "source"),
        End::Target => (ctx.target()?, Wait::Target, "target"),
    };
    let (name, began) = (request.table.full_name(), Instant::now());
    let whole = ReadRequest {
        ranges: Vec::new(),
        ..request.clone()
    };
    let counted = ctx.meter.timed(wait, connector.count_rows(whole)).await?;
    if counted.is_some_and(|rows| rows != rows_read)
        && let Some(coverage) = ctx
            .meter
            .timed(wait, connector.count_coverage(request))
            .await?
        && coverage.table_rows != coverage.range_rows
    {
        let what = format!(
            "table {name}: the {side} counts {} rows, but {} in the key ranges that were compared",
            coverage.table_rows, coverage.range_rows
        );
        return Err(Error::permanent(Code::RowCountMismatch, what));
    }
    ctx.pass(began.elapsed(), &[end], (0, 0)).await;
    Ok(())
}
