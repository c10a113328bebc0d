//! Memory for long rows, which all slots of a process share. A row is held about three times on its way, so the long
//! ones that are under way at once are together no longer than [`limits::LONG_ROWS_BYTES`].

use std::sync::Arc;
use std::time::Duration;

use common::limits;
use common::schema::TableSchema;
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::time::timeout;

/// A permit for each byte.
static ALL: Semaphore = Semaphore::const_new(limits::LONG_ROWS_BYTES);
const PATIENCE: Duration = Duration::from_millis(limits::LONG_ROW_WAIT_MS);

/// Room for the longest row of one read. It is kept until the last clone is dropped, as drivers keep their buffers.
/// The default one never waits and takes nothing: that is for the few rows which following reads.
#[derive(Clone, Debug, Default)]
pub struct Room {
    taken: Option<Arc<Mutex<Taken>>>,
    /// Bytes of an average row.
    estimated: usize,
}

#[derive(Debug)]
struct Taken {
    of: &'static Semaphore,
    patience: Duration,
    bytes: usize,
    /// None = the rows are short, or patience has ended.
    permit: Option<SemaphorePermit<'static>>,
}

impl Room {
    /// For the rows of a source's `table`, at whichever end they are read. Nothing is taken yet.
    pub fn for_rows_of(table: &TableSchema) -> Room {
        let average = table.bytes_estimate / table.rows_estimate.max(1);
        Room::among(
            &ALL,
            PATIENCE,
            usize::try_from(average).unwrap_or(usize::MAX),
        )
    }

    fn among(of: &'static Semaphore, patience: Duration, estimated: usize) -> Room {
        let taken = Taken {
            of,
            patience,
            bytes: limits::LONG_ROW_BYTES,
            permit: None,
        };
        let taken = Some(Arc::new(Mutex::new(taken)));
        Room { taken, estimated }
    }

    /// For a reader that knows a row's length only when it has the row.
    pub async fn make_as_estimated(&self) {
        self.make(self.estimated).await;
    }

    /// Waits until there is room for a row of so many `bytes`, at most [`limits::LONG_ROW_WAIT_MS`]: whoever has the
    /// room may wait for a lock of ours. A row that is longer than all room is under way alone.
    pub async fn make(&self, bytes: usize) {
        let bytes = bytes.min(limits::LONG_ROWS_BYTES);
        let Some(taken) = self
            .taken
            .as_ref()
            .filter(|_| bytes > limits::LONG_ROW_BYTES)
        else {
            return;
        };
        let mut taken = taken.lock().await;
        if bytes <= taken.bytes {
            return;
        }
        // Two that have a part and want more would wait for each other.
        taken.permit = None;
        let permit = timeout(taken.patience, taken.of.acquire_many(bytes as u32)).await;
        taken.permit = permit.ok().and_then(Result::ok);
        taken.bytes = match taken.permit {
            Some(_) => bytes,
            None => {
                tracing::warn!(bytes, "timed out waiting for memory; reading a large row in excess of the \
                     memory budget");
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
    async fn long_rows_take_turns_and_short_ones_pass() {
        static OURS: Semaphore = Semaphore::const_new(limits::LONG_ROWS_BYTES);
        let [one, two, three] = [(); 3].map(|()| Room::among(&OURS, PATIENCE, 0));
        assert!(poll!(pin!(one.make(HALF))).is_ready());
        assert!(poll!(pin!(two.make(HALF))).is_ready());
        assert!(poll!(pin!(three.make(limits::LONG_ROW_BYTES))).is_ready());
        // Each has a part, and both want more.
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
    async fn who_has_waited_in_vain_goes_on_and_waits_no_more() {
        static NONE: Semaphore = Semaphore::const_new(0);
        let room = Room::among(&NONE, Duration::from_millis(20), HALF);
        room.make_as_estimated().await;
        assert!(poll!(pin!(room.make(usize::MAX))).is_ready());
    }
}
