//! Collects the values of a few differing rows for the report, if possible during a recheck.

use std::collections::{BTreeMap, BTreeSet};

use common::throttle::MonitoredSide;
use common::verify::RowDifference;
use common::verify::checksum::RowHashes;
use common::verify::row_diff::{RowMismatch, RowPreview, describe_mismatch};
use connector_base::Result;

use super::mismatch_list::keys_of;
use super::range_hashing::RangeReader;

/// The sampled rows of both sides.
pub(super) struct RowSamples {
    pub source: SideSample,
    pub target: SideSample,
}

/// The rows with certain keys on one side.
pub(super) struct SideSample {
    pub side: MonitoredSide,
    keys: BTreeSet<u128>,
    /// The rows as of the latest read, if any. Of several rows with one key, the first is kept.
    rows: Option<BTreeMap<u128, RowPreview>>,
}

impl RowSamples {
    pub(super) fn new(mismatches: &[RowMismatch]) -> RowSamples {
        let sample = |side| SideSample {
            side,
            keys: keys_of(mismatches),
            rows: None,
        };
        RowSamples {
            source: sample(MonitoredSide::Source),
            target: sample(MonitoredSide::Target),
        }
    }

    /// Describes the keys, columns and values of the given rows. Reads the range only if some of
    /// them have not been sampled.
    pub(super) async fn describe(
        self,
        range: &RangeReader<'_>,
        mismatches: &[RowMismatch],
    ) -> Result<Vec<RowDifference>> {
        if mismatches.is_empty() {
            return Ok(Vec::new());
        }
        let (source, target) = tokio::try_join!(
            self.source.into_rows(range, keys_of(mismatches)),
            self.target.into_rows(range, keys_of(mismatches))
        )?;
        let hasher = range.hasher();
        let described = mismatches.iter().map(|mismatch| {
            let (source, target) = (source.get(&mismatch.key), target.get(&mismatch.key));
            describe_mismatch(*mismatch, &hasher, range.table.rows(), source, target)
        });
        Ok(described.collect())
    }
}

impl SideSample {
    /// Reads this side, renews the sample and passes the hashes of every row to `visit`.
    pub(super) async fn read(
        &mut self,
        range: &RangeReader<'_>,
        mut visit: impl FnMut(RowHashes),
    ) -> Result<()> {
        let (hasher, mut rows) = (range.hasher(), BTreeMap::new());
        let sample = |row: RowHashes, cells: &[Option<&[u8]>]| {
            if self.keys.contains(&row.key) {
                let preview = || RowPreview::of(&hasher, range.table.rows(), cells);
                rows.entry(row.key).or_insert_with(preview);
            }
            visit(row);
        };
        Box::pin(range.for_each_row(self.side, sample)).await?;
        self.rows = Some(rows);
        Ok(())
    }

    async fn into_rows(
        mut self,
        range: &RangeReader<'_>,
        keys: BTreeSet<u128>,
    ) -> Result<BTreeMap<u128, RowPreview>> {
        if self.rows.is_none() || !keys.is_subset(&self.keys) {
            self.keys = keys;
            self.read(range, |_| ()).await?;
        }
        Ok(self.rows.unwrap_or_default())
    }
}
