//! Reads a range of rows from the source or the target for verification, with throttling and metrics.

use std::time::Duration;

use common::base::fault_injection::Fault;
use common::row::batch::RowBatch;
use common::throttle::MonitoredSide;
use connector_base::shared::fault_injection;
use connector_base::{Result, SourceReader};
use tokio::time::{Instant, sleep_until};

use crate::runtime::metrics::RowStage;
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::copy::read_ahead;

/// Longest pause for the rate limit. A server disconnects a stalled reader after about 60 seconds.
const PAUSE_MAX: Duration = Duration::from_secs(20);

/// A throttled read of one range from one database.
pub(super) struct RangeScan<'a> {
    ctx: &'a TaskContext,
    end: MonitoredSide,
    wait: WaitOn,
    reader: Box<dyn SourceReader>,
    /// Rate limit for the source and the target together; each gets half.
    rows_per_second: Option<u64>,
    rows_read: u64,
    started: Instant,
    batch_started: Instant,
}

impl<'a> RangeScan<'a> {
    /// Starts a scan with the reader that `opening` returns.
    pub(super) async fn open(
        ctx: &'a TaskContext,
        end: MonitoredSide,
        rows_per_second: Option<u64>,
        opening: impl Future<Output = Result<Box<dyn SourceReader>>>,
    ) -> Result<Self> {
        let wait = match end {
            MonitoredSide::Source => WaitOn::Source,
            MonitoredSide::Target => WaitOn::Target,
        };
        let opening = read_ahead::after_yield(ctx, opening);
        let reader = ctx.meter.timed(wait, opening).await?;
        let started = Instant::now();
        Ok(Self {
            ctx,
            end,
            wait,
            reader,
            rows_per_second,
            rows_read: 0,
            started,
            batch_started: started,
        })
    }

    /// Returns the next batch. Call [`Self::record`] and [`Self::throttle`] after processing it.
    pub(crate) async fn next_batch(&mut self) -> Result<Option<RowBatch>> {
        self.ctx.meter.timed(self.wait, self.reader.next()).await
    }

    /// Counts a processed batch.
    pub(super) async fn record(&mut self, rows: u64, bytes: u64) -> Result<()> {
        self.rows_read += rows;
        self.ctx
            .shared
            .metrics
            .add_rows(RowStage::Read, rows, bytes);
        fault_injection::point(Fault::VerifyMidway).await
    }

    /// Waits after a batch as long as throttling and the rate limit require.
    pub(super) async fn throttle(&mut self, rows: u64, bytes: u64) {
        let worked = self
            .ctx
            .throttle
            .batch_size
            .worked(self.batch_started.elapsed());
        self.ctx
            .wait_for_throttle(worked, &[self.end], (rows, bytes))
            .await;
        if let Some(limit) = self.rows_per_second {
            let due = Duration::from_secs_f64(self.rows_read as f64 * 2.0 / limit.max(1) as f64);
            sleep_until((self.started + due).min(Instant::now() + PAUSE_MAX)).await;
        }
        self.batch_started = Instant::now();
    }

    pub(crate) fn rows_read(&self) -> u64 {
        self.rows_read
    }

    /// See [`SourceReader::snapshot`].
    pub(super) fn snapshot(&self) -> Option<String> {
        self.reader.snapshot()
    }

    /// Returns the server's own row count for the range, if the reader requested one.
    pub(crate) fn server_count(&self) -> Option<u64> {
        self.reader.server_count()
    }
}
