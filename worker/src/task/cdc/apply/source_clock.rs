//! The source server's clock, which dates the transactions in an archive.

use common::base::id::Millis;
use connector_base::Result;
use connector_base::shared::clock::now_ms;

use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;

/// Tolerance for logs with one-second resolution, whose timestamps are the end of the second.
const TOLERANCE_MS: u64 = 1_000;

/// One reading of the source's clock and its offset from the local clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct SourceClock {
    /// The source's time when the clock was read.
    pub sampled_at: Millis,
    /// Upper bound on how far the source's clock is ahead of the local clock.
    offset_ms: i64,
}

impl SourceClock {
    /// Reads the source's clock, or the local clock if the source has no server.
    pub(super) async fn sample(ctx: &TaskContext) -> Result<SourceClock> {
        // Read before the query, so that no committed transaction appears to be in the future.
        let local_ms = now_ms();
        let source = ctx.source()?;
        let machine = ctx
            .meter
            .timed(WaitOn::Source, source.monitor().host_info())
            .await?;
        let remote = machine.clock_us.map(|us| us / 1_000);
        let remote = remote.map_or(local_ms, |ms| u64::try_from(ms).unwrap_or_default());
        Ok(SourceClock {
            sampled_at: Millis(remote),
            offset_ms: (remote + 1)
                .cast_signed()
                .saturating_sub(local_ms.cast_signed()),
        })
    }

    /// Returns the commit time of a transaction that has the timestamp `logged` and was read at local
    /// time `now`. A session can set an arbitrary timestamp in some logs, so a timestamp in the future
    /// is replaced by the `previous` commit time.
    pub(crate) fn commit_time(&self, logged: Millis, previous: Millis, now: u64) -> Millis {
        let now = now.saturating_add_signed(self.offset_ms);
        if logged.0 > now.saturating_add(TOLERANCE_MS) {
            previous
        } else {
            logged.min(Millis(now))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_time_is_never_in_the_future() {
        // The source is one hour ahead of the local clock.
        let clock = SourceClock {
            sampled_at: Millis(3_600_000),
            offset_ms: 3_600_000,
        };
        let previous = Millis(3_500_000);
        for (logged, expected) in [
            (3_600_900, 3_600_900),
            (3_601_500, 3_601_000),
            (9_999_999, 3_500_000),
        ] {
            let commit_time = clock.commit_time(Millis(logged), previous, 1_000);
            assert_eq!(commit_time, Millis(expected), "{logged}");
        }
    }
}
