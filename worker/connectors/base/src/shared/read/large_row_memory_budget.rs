//! The memory budget for large rows, shared by all work units of a process.
//!
//! A row exists in about three copies during transfer, so the total size of large rows in flight is
//! limited to [`LONG_ROWS_BYTES`].

use std::sync::Arc;
use std::time::Duration;

use common::base::limits;
use common::schema::TableSchema;
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::time::timeout;

/// The process-wide budget for large rows, with one permit per byte.
static BUDGET: Semaphore = Semaphore::const_new(limits::LONG_ROWS_BYTES);
const MAX_WAIT: Duration = Duration::from_millis(limits::LONG_ROW_WAIT_MS);

/// A memory reservation for the largest row of one read. It is held until the last clone is
/// dropped, because drivers retain their buffers.
///
/// The default value reserves nothing and never waits. CDC uses it for the few rows that it reads.
#[derive(Clone, Debug, Default)]
pub struct MemoryReservation {
    state: Option<Arc<Mutex<ReservationState>>>,
    /// Estimated size of an average row in bytes.
    average_row_bytes: usize,
}

#[derive(Debug)]
struct ReservationState {
    budget: &'static Semaphore,
    max_wait: Duration,
    bytes: usize,
    /// The reserved bytes, or `None` if all rows were small or the wait timed out.
    permit: Option<SemaphorePermit<'static>>,
}

impl MemoryReservation {
    /// Creates an empty reservation for rows of the source table `table`, whether they are read
    /// from the source or the target.
    pub fn for_rows_of(table: &TableSchema) -> MemoryReservation {
        let average = table.bytes_estimate / table.rows_estimate.max(1);
        MemoryReservation::with_budget(
            &BUDGET,
            MAX_WAIT,
            usize::try_from(average).unwrap_or(usize::MAX),
        )
    }

    fn with_budget(
        budget: &'static Semaphore,
        max_wait: Duration,
        estimated: usize,
    ) -> MemoryReservation {
        let state = ReservationState {
            budget,
            max_wait,
            bytes: limits::LONG_ROW_BYTES,
            permit: None,
        };
        let state = Some(Arc::new(Mutex::new(state)));
        MemoryReservation {
            state,
            average_row_bytes: estimated,
        }
    }

    /// Reserves memory for a row of average size. Used by readers that learn a row's size only
    /// after reading it.
    pub async fn make_as_estimated(&self) {
        self.make(self.average_row_bytes).await;
    }

    /// Waits until memory for a row of `bytes` bytes is available. A row larger than the budget
    /// reserves the whole budget.
    ///
    /// Proceeds without a reservation after [`LONG_ROW_WAIT_MS`], because the current
    /// holder may be waiting for one of the caller's database locks.
    pub async fn make(&self, bytes: usize) {
        let bytes = bytes.min(limits::LONG_ROWS_BYTES);
        let Some(taken) = self
            .state
            .as_ref()
            .filter(|_| bytes > limits::LONG_ROW_BYTES)
        else {
            return;
        };
        let mut taken = taken.lock().await;
        if bytes <= taken.bytes {
            return;
        }
        // Release first: two readers that each hold part of the budget and need more would
        // deadlock.
        taken.permit = None;
        let permit = timeout(taken.max_wait, taken.budget.acquire_many(bytes as u32)).await;
        taken.permit = permit.ok().and_then(Result::ok);
        taken.bytes = match taken.permit {
            Some(_) => bytes,
            None => {
                tracing::warn!(
                    bytes,
                    "timed out waiting for memory; reading a large row in excess of the \
                     memory budget"
                );
                limits::LONG_ROWS_BYTES
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    const HALF: usize = limits::LONG_ROWS_BYTES / 2;

    #[tokio::test]
    async fn large_rows_wait_for_the_budget_and_small_rows_do_not() {
        static TEST_BUDGET: Semaphore = Semaphore::const_new(limits::LONG_ROWS_BYTES);
        let [one, two, three] =
            [(); 3].map(|()| MemoryReservation::with_budget(&TEST_BUDGET, MAX_WAIT, 0));
        assert!(poll!(pin!(one.make(HALF))).is_ready());
        assert!(poll!(pin!(two.make(HALF))).is_ready());
        assert!(poll!(pin!(three.make(limits::LONG_ROW_BYTES))).is_ready());
        // Both readers hold half of the budget and request more.
        let mut first = pin!(one.make(HALF + 1));
        {
            let mut second = pin!(two.make(usize::MAX));
            assert!(poll!(&mut second).is_pending());
            assert!(poll!(&mut first).is_pending());
            assert!(poll!(&mut second).is_ready());
        }
        assert!(poll!(&mut first).is_pending());
        drop(two);
        assert!(poll!(&mut first).is_ready());
    }

    #[tokio::test]
    async fn reader_stops_waiting_after_one_timeout() {
        static EMPTY_BUDGET: Semaphore = Semaphore::const_new(0);
        let reservation =
            MemoryReservation::with_budget(&EMPTY_BUDGET, Duration::from_millis(20), HALF);
        reservation.make_as_estimated().await;
        assert!(poll!(pin!(reservation.make(usize::MAX))).is_ready());
    }
}
