//! Splits the comparison of a large table for which the plan has no key ranges that apply to both
//! sides. It collects the facts from which `common::verify::split` decides.

use common::base::error_code::ErrorClass;
use common::base::limits;
use common::plan::TablePlan;
use common::schema::KeySample;
use common::spec::job::JobPurpose;
use common::verify::planner::part_count;
use common::verify::split::ComparisonSplitter;
use connector_base::{Error, Result};

use crate::runtime::work_unit_context::TaskContext;

/// Returns the key ranges or hash slices in which to compare `table`, or `None` to compare it whole.
pub(crate) async fn split_large_table(
    ctx: &TaskContext,
    table: &TablePlan,
) -> Result<Option<KeySample>> {
    let parts = part_count(ctx.plan()?, &ctx.job.spec, table);
    if parts < 2 {
        return Ok(None);
    }
    match Box::pin(split(ctx, table, parts)).await {
        // If the table was altered or dropped, the comparison gives the better explanation.
        Err(error) if error.class == ErrorClass::Permanent => {
            tracing::warn!(%error, "cannot split the table; comparing it in one task");
            Ok(None)
        }
        result => result,
    }
}

async fn split(ctx: &TaskContext, table: &TablePlan, parts: u32) -> Result<Option<KeySample>> {
    let (source, target) = (ctx.source()?, ctx.target()?);
    let (at_source, at_target) = tokio::join!(
        source.queries().key_properties(&table.source),
        target.queries().key_properties(&table.target)
    );
    let splitter = ComparisonSplitter {
        plan: ctx.plan()?,
        spec: &ctx.job.spec,
        table,
        source: at_source?,
        target: at_target.map_err(Error::of_target)?,
    };
    let slices = splitter.hash_slices(parts);
    // A sample should read little, and a recheck during CDC must be faster than a row changes.
    let needs_short_reads = matches!(&ctx.job.spec.purpose, JobPurpose::Verify(options)
        if options.following.is_some() || options.sample_permille.is_some());
    let prefers_slices = slices.is_some() && splitter.is_key_scattered() && !needs_short_reads;
    if prefers_slices || !splitter.has_common_key_order() {
        return Ok(slices);
    }
    let mut sample = source.sample_busy(table.source.clone(), parts).await?.key;
    limit_bounds(&mut sample);
    Ok(splitter.key_ranges(sample).or(slices))
}

/// Limits the number and size of sampled bounds, because they are stored in the Raft log.
pub(crate) fn limit_bounds(sample: &mut KeySample) {
    while sample.bounds.len() >= limits::VERIFY_PARTS_MAX as usize
        || sample.bounds.bytes() > limits::VERIFY_BOUNDS_BYTES_MAX
    {
        sample.bounds.halve();
    }
}
