//! Searches the target's keys for values that only the source equates with others. The preflight check
//! has seen only the first rows, and none that arrived during CDC.

use common::base::id::TableNo;
use common::plan::mapping::key_collation;
use common::row::column_search::{ColumnSearch, ColumnTest};
use common::schema::TableSchema;
use common::schema::inventory::Item;
use common::schema::table_index::TableIndex;
use common::throttle::MonitoredSide;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Connector, ReadRequest, Result};

use super::throttled_range_reader::RangeScan;
use crate::preflight::key_collation::read_locales;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::copy::read_ahead;

/// Returns the item for the columns that hold such a value. Reads no row if the job has accepted it.
pub(crate) async fn review(ctx: &TaskContext) -> Result<Option<Item>> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    if plan.source.engine == plan.target.engine || !key_collation::needs_review(spec) {
        return Ok(None);
    }
    let (source, target) = (ctx.source()?, ctx.target()?);
    let locales = read_locales(&*source, &*target, spec).await;
    let has_tests = |table| !key_collation::target_tests(plan, table, locales).is_empty();
    if !plan.tables.iter().any(has_tests) {
        return Ok(None);
    }
    // The source may have dropped a table, or be altering it.
    let definitions = target.writable()?.schema().definitions().await?;
    let existing = TableIndex::new(&definitions);
    let mut names = Vec::new();
    for (no, table) in (0..).map(TableNo).zip(&plan.tables) {
        // A deferred table's rows arrive only after the checks of a cutover.
        let (side, searched, tests) = if plan.is_deferred(no) {
            let tests = key_collation::column_tests(plan, table, locales);
            ((MonitoredSide::Source, &*source), &table.source, tests)
        } else {
            let mut tests = key_collation::target_tests(plan, table, locales);
            let found = existing.find(&table.target, str::eq_ignore_ascii_case);
            tests.retain(|(column, _)| {
                found.is_some_and(|table| table.column(&column.name).is_some())
            });
            ((MonitoredSide::Target, &*target), &table.target, tests)
        };
        if !tests.is_empty() {
            let failed = Box::pin(search(ctx, side, searched, tests)).await?;
            let table = searched.full_name();
            names.extend(failed.iter().map(|column| format!("{table}.{column}")));
        }
    }
    Ok((!names.is_empty()).then(|| key_collation::item(&format_name_list(&names))))
}

async fn search(
    ctx: &TaskContext,
    (side, database): (MonitoredSide, &dyn Connector),
    table: &TableSchema,
    tests: Vec<ColumnTest>,
) -> Result<Vec<String>> {
    let mut search = ColumnSearch::new(table, tests);
    let request = ReadRequest {
        portion: read_ahead::batch_size(ctx),
        ..ReadRequest::all_rows(&search.table)
    };
    let mut scan = RangeScan::open(ctx, side, None, database.read(request)).await?;
    while let Some(batch) = scan.next_batch().await? {
        search.observe(&batch);
        let (rows, bytes) = (batch.rows() as u64, batch.bytes() as u64);
        scan.throttle(rows, bytes).await;
        ctx.meter.add_rows(rows, bytes);
    }
    Ok(search.failed_columns())
}
