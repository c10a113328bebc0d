//! Checks that the key ranges in which a table was compared cover all its rows.
//!
//! On a quiet table, one `COUNT(*)` equals the rows that were read. Otherwise concurrent writes or the job's filter may
//! be the cause, so the table and its ranges are counted in one snapshot, and only that result can fail the job.

use common::base::error_code::Code;
use common::plan::TablePlan;
use common::protocol::task::{CountRows, TaskResult};
use common::schema::CellForm;
use common::spec::job::JobPurpose;
use common::throttle::MonitoredSide;
use connector_base::{Error, ReadRequest, Result};
use tokio::time::Instant;

use super::range_hashing::{RangeReader, target_read_request};
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;

/// Returns whether the count of the whole target table can be expected to equal the rows read, so
/// that the first read of each key range needs no count of its own. Rechecks are always counted.
pub(super) fn replaces_target_counts(ctx: &TaskContext, table: &TablePlan) -> bool {
    let spec = &ctx.job.spec;
    let is_at_rest = matches!(&spec.purpose, JobPurpose::Verify(options)
        if options.following.is_none() && options.sample_permille.is_none());
    is_at_rest
        && table.form == CellForm::Native
        && !table.has_filter()
        && !spec.shares_tables()
        && ctx.plan().is_ok_and(|plan| plan.strategy.checks_columns)
}

pub(crate) async fn run(ctx: &TaskContext, count: CountRows) -> Result<TaskResult> {
    let Some(spec) = count.spec else {
        return Err(Error::permanent(
            Code::Internal,
            "the row count task has no key ranges",
        ));
    };
    let table = ctx.table(count.table)?;
    let request = ReadRequest::source(&table, spec.key.clone(), spec.ranges.clone());
    let source = check(ctx, MonitoredSide::Source, request, count.source_rows);
    let target = async {
        let Some(rows_read) = count.target_rows else {
            return Ok(true);
        };
        let request = target_read_request(ctx, &table, &spec.key, &spec.ranges);
        check(ctx, MonitoredSide::Target, request, rows_read)
            .await
            .map_err(Error::of_target)
    };
    let (_, has_all_rows) = tokio::try_join!(source, target)?;
    if !has_all_rows && replaces_target_counts(ctx, &table) {
        // Only a counted read tells a concurrent write from a lost row.
        for range in spec.ranges {
            let key = spec.key.clone();
            let reader = Box::new(RangeReader::new(
                ctx,
                table.clone(),
                key,
                vec![range],
                None,
            )?);
            Box::pin(reader.for_each_row(MonitoredSide::Target, |_, _| {})).await?;
        }
    }
    Ok(TaskResult::Done)
}

/// Returns whether the table has `rows_read` rows.
async fn check(
    ctx: &TaskContext,
    end: MonitoredSide,
    request: ReadRequest,
    rows_read: u64,
) -> Result<bool> {
    let (connector, wait, side) = match end {
        MonitoredSide::Source => (ctx.source()?, WaitOn::Source, "source"),
        MonitoredSide::Target => (ctx.target()?, WaitOn::Target, "target"),
    };
    let (name, started) = (request.table.full_name(), Instant::now());
    let counted = ctx
        .meter
        .timed(wait, connector.queries().count_table(request.clone()))
        .await?;
    if counted.is_some_and(|rows| rows != rows_read)
        && let Some(coverage) = ctx
            .meter
            .timed(wait, connector.queries().count_coverage(request))
            .await?
        && coverage.table_rows != coverage.range_rows
    {
        let what = format!(
            "table {name}: the {side} counts {} rows, but {} in the key ranges that were compared",
            coverage.table_rows, coverage.range_rows
        );
        return Err(Error::permanent(Code::RowCountMismatch, what));
    }
    ctx.wait_for_throttle(started.elapsed(), &[end], (0, 0))
        .await;
    Ok(counted.is_none_or(|rows| rows == rows_read))
}
