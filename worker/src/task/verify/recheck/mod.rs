//! Rechecks differing rows, because either side may have been modified between the two reads.
//!
//! A row that now matches is equal. A row that is unchanged on both sides since the previous read
//! is a real difference. A row that keeps changing is in flight and remains unverified.
//!
//! While CDC is running, each round reads the source, waits for the target to reach the source's
//! current log position, reads the target, and reads the source again. A row is equal if the target
//! matches either source read. It differs only if both source reads agree and two consecutive
//! rounds give the same result. The difference then holds as of that log position.

pub(super) mod key_lookup;

use std::time::Duration;

use common::base::id::JobUid;
use common::base::limits::{POSITION_WAIT_MS, RECHECK_DELAY_MS, RECHECK_ROUNDS};
use common::spec::job::JobPurpose;
use common::verify::DifferenceKind;
use common::verify::checksum::RowHashes;
use common::verify::row_diff::{RowMismatch, classify_key, key_fingerprint};
use connector_base::Result;
use tokio::time::{Instant, sleep};

use self::key_lookup::DifferingKeys;
use super::hash_spool::HashSpool;
use super::mismatch_list::{MismatchList, rows_with_key};
use super::range_hashing::RangeReader;
use super::row_samples::{RowSamples, SideSample};

/// The fingerprint of a row for which no earlier read counts.
const NO_FINGERPRINT: u128 = 0;

/// The progress of a recheck.
#[derive(Default)]
struct Recheck {
    /// The key hash of each undecided row, in order, with its fingerprint at the previous read.
    open: HashSpool,
    settled: MismatchList,
    lookup: Option<DifferingKeys>,
}

/// Rechecks the rows and returns the confirmed differences and the rows that are still in flight.
/// `source_rows` are the sorted hashes from the read that found the mismatches.
pub(super) async fn recheck_rows(
    range: &RangeReader<'_>,
    mismatches: MismatchList,
    source_rows: HashSpool,
    lookup: Option<DifferingKeys>,
    samples: &mut RowSamples,
) -> Result<MismatchList> {
    let following = match &range.ctx.job.spec.purpose {
        JobPurpose::Verify(options) => options.following.as_ref(),
        _ => range.ctx.job.spec.streaming_job(),
    };
    let mut recheck = Recheck::new(mismatches, following.is_some()).await?;
    recheck.lookup = lookup;
    let delay = Duration::from_millis(RECHECK_DELAY_MS);
    let mut latest_source = following.map(|_| source_rows);
    for round in 0..RECHECK_ROUNDS {
        if recheck.open.is_empty() {
            break;
        }
        if round > 0 {
            sleep(delay).await;
        }
        let Some(job) = following else {
            let (source, target) = tokio::try_join!(
                recheck.read(range, &mut samples.source),
                recheck.read(range, &mut samples.target)
            )?;
            recheck.decide([&source, &target, &source]).await?;
            continue;
        };
        let before = match latest_source.take() {
            Some(rows) => rows,
            None => recheck.read(range, &mut samples.source).await?,
        };
        if !wait_for_catch_up(range, job).await? {
            // The target lags too far behind for a meaningful comparison.
            break;
        }
        let target = recheck.read(range, &mut samples.target).await?;
        if recheck.all_match(&before, &target).await? {
            return recheck.settled.into_sorted().await;
        }
        let started = Instant::now();
        let after = recheck.read(range, &mut samples.source).await?;
        recheck.decide([&before, &target, &after]).await?;
        // A read that takes longer than the delay is not worth repeating after it.
        latest_source = (started.elapsed() > delay).then_some(after);
    }
    let mut open = recheck.open.cursor();
    while let Some([key, ..]) = open.next().await? {
        recheck.settled.extend([RowMismatch {
            class: DifferenceKind::InFlight,
            key,
            copies: 1,
            state: 0,
        }]);
    }
    recheck.settled.into_sorted().await
}

impl Recheck {
    async fn new(mismatches: MismatchList, has_cdc: bool) -> Result<Recheck> {
        let (mut recheck, mut chunks) = (Recheck::default(), mismatches.chunks());
        while let Some(mut chunk) = chunks.next().await? {
            chunk.dedup_by_key(|mismatch| mismatch.key);
            for mismatch in chunk {
                if mismatch.class == DifferenceKind::Representation {
                    recheck.settled.extend([mismatch]);
                } else {
                    // With CDC, the first read does not count, because the target may have lagged.
                    let state = if has_cdc {
                        NO_FINGERPRINT
                    } else {
                        mismatch.state
                    };
                    recheck.open.push([mismatch.key, state, state]);
                }
            }
        }
        Ok(recheck)
    }

    /// Reads one side and returns the sorted hashes of at least the undecided rows.
    async fn read(&self, range: &RangeReader<'_>, side: &mut SideSample) -> Result<HashSpool> {
        if let Some(lookup) = &self.lookup
            && let Some(rows) = Box::pin(read_by_key(range, lookup, side)).await?
        {
            return Ok(rows);
        }
        let (filter, mut rows) = (self.open.key_filter().await?, HashSpool::default());
        let keep = |row: RowHashes| {
            if filter.may_contain(row.key) {
                rows.push([row.key, row.row, row.row]);
            }
        };
        side.read(range, keep).await?;
        rows.into_sorted(|_| true).await
    }

    async fn all_match(&self, source: &HashSpool, target: &HashSpool) -> Result<bool> {
        let (mut open, mut source, mut target) =
            (self.open.cursor(), source.cursor(), target.cursor());
        while let Some([key, ..]) = open.next().await? {
            if rows_with_key(&mut source, key).await?.0 != rows_with_key(&mut target, key).await?.0
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Decides rows by the reads of one round: source, target, and source again.
    async fn decide(&mut self, reads: [&HashSpool; 3]) -> Result<()> {
        let undecided = std::mem::take(&mut self.open);
        let (mut open, mut reads) = (undecided.cursor(), reads.map(HashSpool::cursor));
        while let Some([key, previous, _]) = open.next().await? {
            let (before, _) = rows_with_key(&mut reads[0], key).await?;
            let (target, _) = rows_with_key(&mut reads[1], key).await?;
            let (after, _) = rows_with_key(&mut reads[2], key).await?;
            if before == target || target == after {
                continue;
            }
            let now = key_fingerprint(&before, &target);
            if before == after && previous == now {
                self.settled.extend(classify_key(key, &before, &target));
            } else {
                self.open.push([key, now, now]);
            }
        }
        Ok(())
    }
}

/// Returns the sorted hashes of the differing rows. Returns `None` if a row of the first read is not
/// found, because only a read of the range tells a deleted row from one that an index hides.
async fn read_by_key(
    range: &RangeReader<'_>,
    lookup: &DifferingKeys,
    sample: &mut SideSample,
) -> Result<Option<HashSpool>> {
    let (mut unseen, mut rows) = (
        lookup.first_read[sample.side as usize].clone(),
        HashSpool::default(),
    );
    let keep = |row: RowHashes| {
        unseen
            .entry(row.key)
            .and_modify(|count| *count = count.saturating_sub(1));
        rows.push([row.key, row.row, row.row]);
    };
    sample
        .read(&range.with_keys(lookup.conditions.clone()), keep)
        .await?;
    if unseen.values().any(|rows| *rows > 0) {
        return Ok(None);
    }
    tracing::debug!(rows = rows.len(), "rechecked by key");
    rows.into_sorted(|_| true).await.map(Some)
}

/// Waits until the target's checkpoint reaches the current end of the source's change log. Returns
/// false on timeout.
async fn wait_for_catch_up(range: &RangeReader<'_>, job: &JobUid) -> Result<bool> {
    let end = range.ctx.source()?.change_log()?.log_end().await?;
    let target = range.ctx.target()?;
    let deadline = Instant::now() + Duration::from_millis(POSITION_WAIT_MS);
    while Instant::now() < deadline {
        let checkpoint = target.writable()?.checkpoint(job).await?;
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
