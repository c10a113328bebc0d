//! Scans one range of a source table for values that the target could not store.

use common::assessment::scanner::{ScanContext, Scanner};
use common::plan::{PartitionSpec, TablePlan};
use common::protocol::task::TaskResult;
use common::schema::CellForm;
use common::throttle::MonitoredSide;
use common::verify::RangeResult;
use connector_base::{Error, MemoryReservation, ReadRequest, Result};

use crate::connector;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::copy::read_ahead;
use crate::task::copy::transforming_reader::resolve_salts;
use crate::task::verify::throttled_range_reader::RangeScan;

pub(crate) async fn run(
    ctx: &TaskContext,
    table: &TablePlan,
    range: PartitionSpec,
) -> Result<TaskResult> {
    let (spec, plan, source) = (&ctx.job.spec, ctx.plan()?, ctx.source()?);
    let decoders = connector::cell_decoders(plan.source.engine);
    let salts = table
        .rule
        .as_ref()
        .map(|rule| resolve_salts(rule, &ctx.shared))
        .transpose()?;
    let mut scanner = Scanner::new(
        ScanContext {
            spec,
            plan,
            table,
            decoders,
        },
        &salts.unwrap_or_default(),
    )
    .map_err(Error::refused)?;
    let reservation = MemoryReservation::for_rows_of(&table.source);
    let request = ReadRequest {
        // The reader of a dynamically typed table would stop at the first value of another type.
        form: decoders.map_or(table.form, |_| CellForm::Native),
        portion: read_ahead::batch_size(ctx),
        room: reservation.clone(),
        ..ReadRequest::source(table, range.key, range.ranges)
    };
    let mut scan = RangeScan::open(ctx, MonitoredSide::Source, None, source.read(request)).await?;
    while let Some(batch) = scan.next_batch().await? {
        let (rows, bytes) = (batch.rows() as u64, batch.bytes() as u64);
        scanner.scan(&batch);
        ctx.meter.add_rows(rows, bytes);
        scan.record(rows, bytes).await?;
        scan.throttle(rows, bytes).await;
    }
    let mut result = RangeResult {
        problems: scanner.finish(),
        ..RangeResult::default()
    };
    result.at_source.rows = scan.rows_read();
    Ok(TaskResult::Examined(Box::new(result)))
}
