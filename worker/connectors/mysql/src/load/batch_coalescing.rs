//! Joins batches for a distant server.
//!
//! The driver cannot pipeline statements, so the server idles for a round trip after each one. At
//! 20 ms that is about as long as loading a batch takes. Nearby servers and throttled jobs keep the
//! normal batches, which need less memory and delay other queries less.

use std::time::{Duration, Instant};

use common::base::limits;
use common::row::batch::RowBatch;
use connector_base::{BatchSize, Result};

use super::{INSERT_BATCH_BYTES_MAX, MysqlTableLoader};
use crate::connection::session::MysqlSession;

/// The round-trip time from which batches are joined.
const DISTANT: Duration = Duration::from_millis(5);
/// A joined batch is loaded once it has this many bytes, which the reader can read ahead.
pub(crate) const JOINED_BYTES: usize = limits::BATCHES_IN_FLIGHT * limits::BATCH_BYTES;
/// A joined batch is also loaded at this many cells, which limits the driver's memory.
const JOINED_CELLS: usize = 96 << 10;
/// Rows are not held back if the first full batch takes this long to arrive, and this many round
/// trips. Joining would save little, and leave the server idle for seconds in each partition.
const SLOW_BATCH: Duration = Duration::from_millis(750);
const SLOW_BATCH_ROUND_TRIPS: u32 = 20;

/// The rows of one table that are held back for a larger statement.
#[derive(Default)]
pub(super) struct BatchCoalescer {
    batch_size: BatchSize,
    read_started: Option<Instant>,
    is_read_slow: bool,
    /// `None` until a full batch justifies the measurement.
    is_distant: Option<bool>,
    held: Option<RowBatch>,
}

impl BatchCoalescer {
    /// Called when the read of the source starts.
    pub(super) fn start(&mut self, batch_size: BatchSize) {
        self.batch_size = batch_size;
        self.read_started = Some(Instant::now());
    }

    pub(super) fn is_active(&self) -> bool {
        self.is_distant == Some(true) && !self.batch_size.is_small()
    }

    /// Adds a batch and returns the batches that must be loaded now.
    pub(super) async fn push(
        &mut self,
        session: &mut MysqlSession,
        loader: &MysqlTableLoader,
        batch: RowBatch,
    ) -> Result<Vec<RowBatch>> {
        if self.is_distant.is_none() && batch.is_full() && !self.batch_size.is_small() {
            let has_room = session.info.max_allowed_packet >= 4 * JOINED_BYTES;
            let waited = self.read_started.map_or(Duration::ZERO, |at| at.elapsed());
            let mut round_trip = measure_round_trip(session).await?;
            if round_trip >= DISTANT {
                // One slow response may come from a busy machine.
                round_trip = round_trip.min(measure_round_trip(session).await?);
            }
            self.is_distant = Some(has_room && round_trip >= DISTANT);
            self.is_read_slow = is_slow_batch(waited, round_trip);
        }
        // Each invalid ENUM value causes a warning, and the server counts only 65,535 of them.
        let can_join = self.is_active()
            && !self.is_read_slow
            && batch.bytes() < INSERT_BATCH_BYTES_MAX
            && batch.columns() == loader.fields.len()
            && loader.count_invalid_enums(&batch, 0, batch.rows()) == 0;
        if !can_join {
            return Ok(self.take().into_iter().chain([batch]).collect());
        }
        match &mut self.held {
            Some(held) => held.append(&batch),
            None => self.held = Some(batch),
        }
        let full = self.held.take_if(|held| {
            held.bytes() >= JOINED_BYTES || held.rows() * held.columns() >= JOINED_CELLS
        });
        Ok(full.into_iter().collect())
    }

    /// Returns the rows that are held back. They must be loaded before the table is completed.
    pub(super) fn take(&mut self) -> Option<RowBatch> {
        self.held.take()
    }
}

async fn measure_round_trip(session: &mut MysqlSession) -> Result<Duration> {
    let started = Instant::now();
    session.run("DO 0").await?;
    Ok(started.elapsed())
}

fn is_slow_batch(waited: Duration, round_trip: Duration) -> bool {
    waited >= SLOW_BATCH.max(round_trip * SLOW_BATCH_ROUND_TRIPS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_slow_only_if_round_trips_hardly_matter() {
        let ms = Duration::from_millis;
        assert!(is_slow_batch(ms(1_000), ms(20)));
        assert!(!is_slow_batch(ms(1_000), ms(100)));
        assert!(!is_slow_batch(ms(300), ms(5)));
    }
}
