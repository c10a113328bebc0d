//! Compares one range of a table between source and target, row by row. The number of reads does
//! not depend on the number of differences.
//!
//! 1. Both sides are read once. Their row hashes are summed in buckets by key hash, and spooled.
//! 2. The spooled hashes of differing buckets are sorted and matched.
//! 3. Unmatched rows are rechecked, because either side may have been modified meanwhile. The same
//!    read collects a sample of them for the report.

use std::collections::HashSet;

use common::base::error_code::Code;
use common::base::limits::DIFFERENCES_PER_RANGE;
use common::plan::PartitionSpec;
use common::protocol::task::TaskResult;
use common::row::digest::Digest;
use common::spec::job::JobPurpose;
use common::throttle::MonitoredSide;
use common::verify::RangeResult;
use common::verify::checksum::{BUCKETS_MAX, RangeChecksums, RowHashes};
use connector_base::{Error, Result};

use super::assessment::value_scan;
use super::hash_spool::HashSpool;
use super::mismatch_list::MismatchList;
use super::range_hashing::RangeReader;
use super::recheck::key_lookup::{DifferingKeys, KeySpool};
use super::row_samples::RowSamples;
use super::{range_coverage, recheck, table_split};
use crate::runtime::work_unit_context::TaskContext;

pub(crate) async fn run(
    ctx: &TaskContext,
    spec: Option<PartitionSpec>,
    rows_per_second: Option<u64>,
) -> Result<TaskResult> {
    let Some(spec) = spec else {
        let what = "the range comparison task has no key range";
        return Err(Error::permanent(Code::Internal, what));
    };
    let table = ctx.table(spec.table)?;
    if ctx.job.spec.purpose == JobPurpose::Assess {
        return Box::pin(value_scan::run(ctx, &table, spec)).await;
    }
    if spec.key.columns.is_empty()
        && let Some(split) = table_split::split_large_table(ctx, &table).await?
    {
        return Ok(TaskResult::Cut(split));
    }
    let range = RangeReader::new(ctx, table, spec.key, spec.ranges, rows_per_second)?;
    Box::pin(range.check_placement()).await?;
    // A repair cannot write generated columns.
    let is_verification = matches!(ctx.job.spec.purpose, JobPurpose::Verify(_));
    let widened = range
        .with_generated_values(false)
        .filter(|_| is_verification);
    let (examined, _) = compare_range(widened.as_deref().unwrap_or(&range)).await?;
    Ok(TaskResult::Examined(Box::new(examined)))
}

/// Compares the range. Returns the result for the report, and all rechecked differences in the
/// order of their key hashes.
pub(super) async fn compare_range(range: &RangeReader<'_>) -> Result<(RangeResult, MismatchList)> {
    let mut first_read = Box::new(range.clone());
    first_read.counts_target &= !(range.is_partial_key_range()
        && range_coverage::replaces_target_counts(range.ctx, &range.table));
    let first = FirstPass::run(&first_read).await?;
    let mut samples = RowSamples::new(&first.mismatches.first(DIFFERENCES_PER_RANGE).await?);
    let rechecking = recheck::recheck_rows(
        range,
        first.mismatches,
        first.source_rows,
        first.lookup,
        &mut samples,
    );
    let mismatches = Box::pin(rechecking).await?;
    let mismatches = range.without_foreign_rows(mismatches).await?;
    let listed = mismatches.first(DIFFERENCES_PER_RANGE).await?;
    let result = RangeResult {
        at_source: first.at_source,
        at_target: first.at_target,
        counts: mismatches.counts,
        listed: samples.describe(range, &listed).await?,
        problems: Vec::new(),
    };
    Ok((result, mismatches))
}

/// The result of reading each side of a range once.
#[derive(Default)]
pub(super) struct FirstPass {
    pub at_source: Digest,
    pub at_target: Digest,
    /// The rows that did not match, before any recheck.
    pub mismatches: MismatchList,
    /// The sorted hashes of the source rows in differing buckets.
    source_rows: HashSpool,
    pub target_rows: HashSpool,
    /// Set if the mismatches can be read by key.
    pub lookup: Option<DifferingKeys>,
}

impl FirstPass {
    /// Compares server-side checksums if the job uses them, and reads the rows unless they match.
    pub(super) async fn run(range: &RangeReader<'_>) -> Result<FirstPass> {
        match range.matching_server_checksum().await? {
            Some(checksum) => Ok(FirstPass {
                at_source: checksum,
                at_target: checksum,
                ..FirstPass::default()
            }),
            None => FirstPass::read_rows(range).await,
        }
    }

    pub(super) async fn read_rows(range: &RangeReader<'_>) -> Result<FirstPass> {
        let [mut source_keys, mut target_keys] =
            [range; 2].map(|range| Box::new(KeySpool::new(range)));
        let ((source_sums, source_rows), (target_sums, target_rows)) = tokio::try_join!(
            Box::pin(hash_rows(
                range,
                MonitoredSide::Source,
                Some(&mut source_keys)
            )),
            Box::pin(hash_rows(
                range,
                MonitoredSide::Target,
                Some(&mut target_keys)
            ))
        )?;
        let mut pass = FirstPass {
            at_source: source_sums.digest(),
            at_target: target_sums.digest(),
            ..FirstPass::default()
        };
        let buckets: HashSet<usize> = { source_sums.differing(&target_sums).into_iter() }
            .map(|(bucket, _)| bucket)
            .collect();
        if !buckets.is_empty() {
            let differs = |key: u128| buckets.contains(&source_sums.place(key));
            pass.source_rows = source_rows.into_sorted(differs).await?;
            pass.target_rows = target_rows.into_sorted(differs).await?;
            let found = MismatchList::from_row_hashes(&pass.source_rows, &pass.target_rows).await?;
            pass.mismatches = range.without_foreign_rows(found).await?;
            let keys = [&*source_keys, &*target_keys];
            // If the keys did not fit on the disk, the range is read again.
            let lookup = Box::pin(DifferingKeys::new(range, keys, &pass.mismatches)).await;
            pass.lookup = lookup.unwrap_or_default();
        }
        Ok(pass)
    }
}

pub(super) async fn hash_side(
    range: &RangeReader<'_>,
    side: MonitoredSide,
) -> Result<(RangeChecksums, HashSpool)> {
    Box::pin(hash_rows(range, side, None)).await
}

async fn hash_rows(
    range: &RangeReader<'_>,
    side: MonitoredSide,
    mut keys: Option<&mut KeySpool>,
) -> Result<(RangeChecksums, HashSpool)> {
    let (mut sums, mut rows) = (
        RangeChecksums::new(BUCKETS_MAX as usize),
        HashSpool::default(),
    );
    let add = |row: RowHashes, cells: &[Option<&[u8]>]| {
        if let Some(keys) = &mut keys {
            keys.add(row.key, cells);
        }
        sums.add(row);
        rows.push([row.key, row.row, row.raw]);
    };
    range.for_each_row(side, add).await?;
    Ok((sums, rows))
}
