//! Rechecks differing rows, because either side may have been modified between the two reads.
//!
//! A row that now matches is equal. A row that is unchanged on both sides since the previous read
//! is a real difference. A row that keeps changing is in flight and remains unverified.
//!
//! While CDC is running, each round reads the source, waits for the target to reach the source's
//! current log position, reads the target, and reads the source again. A row is equal if the target
//! matches either source read. It differs only if both source reads agree and two consecutive
//! rounds give the same result. The difference then holds as of that log position.

use std::collections::BTreeMap;
use std::time::Duration;

use common::base::id::JobUid;
use common::base::limits::{POSITION_WAIT_MS, RECHECK_DELAY_MS, RECHECK_ROUNDS};
use common::spec::job::JobPurpose;
use common::throttle::MonitoredSide;
use common::verify::DifferenceKind;
use common::verify::row_diff::{RowMismatch, RowMultiset, classify_key, key_fingerprint};
use connector_base::Result;
use tokio::time::{Instant, sleep};

use super::range_hashing::RangeReader;

/// Rechecks the rows and returns the confirmed differences and the rows that are still in flight.
pub async fn recheck_rows(
    range: &RangeReader<'_>,
    mismatches: Vec<RowMismatch>,
) -> Result<Vec<RowMismatch>> {
    let representation = |mismatch: &&RowMismatch| mismatch.class == DifferenceKind::Representation;
    let mut settled: Vec<RowMismatch> = mismatches.iter().filter(representation).copied().collect();
    let following = match &range.ctx.job.spec.purpose {
        JobPurpose::Verify(options) => options.following.clone(),
        _ => None,
    };
    // Each row's state at the previous read. With CDC, the first read does not count, because the
    // target may have lagged.
    let mut open: BTreeMap<u128, Option<u128>> = { mismatches.iter() }
        .filter(|mismatch| !representation(mismatch))
        .map(|mismatch| (mismatch.key, following.is_none().then_some(mismatch.state)))
        .collect();
    for round in 0..RECHECK_ROUNDS {
        if open.is_empty() {
            break;
        }
        if round > 0 {
            sleep(Duration::from_millis(RECHECK_DELAY_MS)).await;
        }
        // The target lags too far behind for a meaningful comparison.
        let Some(seen) = read_both_sides(range, following.as_ref(), &open).await? else {
            break;
        };
        open.retain(|key, last| {
            let [before, target, after] = [0, 1, 2].map(|at| seen.rows(at, *key));
            if before == target || target == after {
                return false;
            }
            let now = key_fingerprint(&before, &target);
            if before == after && *last == Some(now) {
                settled.extend(classify_key(*key, &before, &target));
                return false;
            }
            *last = Some(now);
            true
        });
    }
    settled.extend(open.keys().map(|key| RowMismatch {
        class: DifferenceKind::InFlight,
        key: *key,
        copies: 1,
        state: 0,
    }));
    Ok(settled)
}

/// Sorted (key hash, row hash) pairs from the reads of one round: source, target, and source again.
/// Without CDC, the first read also serves as the third.
struct RecheckReads(Vec<Vec<(u128, u128)>>);

impl RecheckReads {
    fn rows(&self, at: usize, key: u128) -> RowMultiset {
        let rows = self.0.get(at).unwrap_or(&self.0[0]);
        let first = rows.partition_point(|row| row.0 < key);
        let mut found = RowMultiset::new();
        for (_, row) in rows[first..].iter().take_while(|row| row.0 == key) {
            *found.entry(*row).or_default() += 1;
        }
        found
    }
}

/// Reads the unresolved rows from both sides. Returns `None` if the target did not catch up in
/// time.
async fn read_both_sides(
    range: &RangeReader<'_>,
    following: Option<&JobUid>,
    open: &BTreeMap<u128, Option<u128>>,
) -> Result<Option<RecheckReads>> {
    let Some(job) = following else {
        let (source, target) = tokio::try_join!(
            read_row_hashes(range, MonitoredSide::Source, open),
            read_row_hashes(range, MonitoredSide::Target, open)
        )?;
        return Ok(Some(RecheckReads(vec![source, target])));
    };
    let before = read_row_hashes(range, MonitoredSide::Source, open).await?;
    if !wait_for_catch_up(range, job).await? {
        return Ok(None);
    }
    let target = read_row_hashes(range, MonitoredSide::Target, open).await?;
    let after = read_row_hashes(range, MonitoredSide::Source, open).await?;
    Ok(Some(RecheckReads(vec![before, target, after])))
}

async fn read_row_hashes(
    range: &RangeReader<'_>,
    end: MonitoredSide,
    open: &BTreeMap<u128, Option<u128>>,
) -> Result<Vec<(u128, u128)>> {
    let mut found = Vec::new();
    let keep = |row: common::verify::checksum::RowHashes| {
        if open.contains_key(&row.key) {
            found.push((row.key, row.row));
        }
    };
    range.for_each_hash(end, keep).await?;
    found.sort_unstable();
    Ok(found)
}

/// Waits until the target's checkpoint reaches the current end of the source's change log. Returns
/// false on timeout.
async fn wait_for_catch_up(range: &RangeReader<'_>, job: &JobUid) -> Result<bool> {
    let end = range.ctx.source()?.followable()?.log_end().await?;
    let target = range.ctx.target()?;
    let deadline = Instant::now() + Duration::from_millis(POSITION_WAIT_MS);
    while Instant::now() < deadline {
        let checkpoint = target.writable()?.follow_mark(job).await?;
        if checkpoint.is_some_and(|checkpoint| checkpoint.position.order >= end.order) {
            return Ok(true);
        }
        sleep(Duration::from_millis(50)).await;
    }
    tracing::info!(
        position = end.text,
        "timed out waiting for the CDC job to reach the source's position"
    );
    Ok(false)
}
