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

use common::id::JobUid;
use common::job::Purpose;
use common::limits::{LOOK_AGAIN_MS, LOOK_AGAIN_ROUNDS, POSITION_WAIT_MS};
use common::throttle::End;
use common::verify::Class;
use common::verify::pair::{Rows, Suspect, classes, state};
use tokio::time::{Instant, sleep};

use super::range::Range;
use crate::connector::Result;

/// Rechecks the rows and returns the confirmed differences and the rows that are still in flight.
pub async fn look(range: &Range<'_>, suspects: Vec<Suspect>) -> Result<Vec<Suspect>> {
    let representation = |suspect: &&Suspect| suspect.class == Class::Representation;
    let mut settled: Vec<Suspect> = suspects.iter().filter(representation).copied().collect();
    let following = match &range.ctx.job.spec.purpose {
        Purpose::Verify(options) => options.following.clone(),
        _ => None,
    };
    // Each row's state at the previous read. With CDC, the first read does not count, because the
    // target may have lagged.
    let mut open: BTreeMap<u128, Option<u128>> = { suspects.iter() }
        .filter(|suspect| !representation(suspect))
        .map(|suspect| (suspect.key, following.is_none().then_some(suspect.state)))
        .collect();
    for round in 0..LOOK_AGAIN_ROUNDS {
        if open.is_empty() {
            break;
        }
        if round > 0 {
            sleep(Duration::from_millis(LOOK_AGAIN_MS)).await;
        }
        // The target lags too far behind for a meaningful comparison.
        let Some(seen) = read(range, following.as_ref(), &open).await? else {
            break;
        };
        open.retain(|key, last| {
            let [one, two, three] = [0, 1, 2].map(|at| seen.rows(at, *key));
            if one == two || two == three {
                return false;
            }
            let now = state(&one, &two);
            if one == three && *last == Some(now) {
                settled.extend(classes(*key, &one, &two));
                return false;
            }
            *last = Some(now);
            true
        });
    }
    settled.extend(open.keys().map(|key| Suspect {
        class: Class::InFlight,
        key: *key,
        copies: 1,
        state: 0,
    }));
    Ok(settled)
}

/// Sorted (key hash, row hash) pairs from the reads of one round: source, target, and source again.
/// Without CDC, the first read also serves as the third.
struct Seen(Vec<Vec<(u128, u128)>>);

impl Seen {
    fn rows(&self, at: usize, key: u128) -> Rows {
        let rows = self.0.get(at).unwrap_or(&self.0[0]);
        let first = rows.partition_point(|row| row.0 < key);
        let mut found = Rows::new();
        for (_, row) in rows[first..].iter().take_while(|row| row.0 == key) {
            *found.entry(*row).or_default() += 1;
        }
        found
    }
}

/// Reads the unresolved rows from both sides. Returns `None` if the target did not catch up in
/// time.
async fn read(
    range: &Range<'_>,
    following: Option<&JobUid>,
    open: &BTreeMap<u128, Option<u128>>,
) -> Result<Option<Seen>> {
    let Some(job) = following else {
        let (source, target) = tokio::try_join!(
            rows_of(range, End::Source, open),
            rows_of(range, End::Target, open)
        )?;
        return Ok(Some(Seen(vec![source, target])));
    };
    let before = rows_of(range, End::Source, open).await?;
    if !is_at_target(range, job).await? {
        return Ok(None);
    }
    let target = rows_of(range, End::Target, open).await?;
    let after = rows_of(range, End::Source, open).await?;
    Ok(Some(Seen(vec![before, target, after])))
}

async fn rows_of(
    range: &Range<'_>,
    end: End,
    open: &BTreeMap<u128, Option<u128>>,
) -> Result<Vec<(u128, u128)>> {
    let mut found = Vec::new();
    let keep = |row: common::verify::fold::Hashes| {
        if open.contains_key(&row.key) {
            found.push((row.key, row.row));
        }
    };
    range.hashes(end, keep).await?;
    found.sort_unstable();
    Ok(found)
}

/// Waits until the target's checkpoint reaches the current end of the source's change log. Returns
/// false on timeout.
async fn is_at_target(range: &Range<'_>, job: &JobUid) -> Result<bool> {
    let end = range.ctx.source()?.followable()?.log_end().await?;
    let target = range.ctx.target()?;
    let deadline = Instant::now() + Duration::from_millis(POSITION_WAIT_MS);
    while Instant::now() < deadline {
        let mark = target.writable()?.follow_mark(job).await?;
        if mark.is_some_and(|mark| mark.position.order >= end.order) {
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
