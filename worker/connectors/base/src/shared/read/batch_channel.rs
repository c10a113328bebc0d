//! A channel that passes row batches between a blocking thread and an async task, with one batch of
//! read-ahead.
//!
//! There is no read-ahead after a large row, because the memory budget (`MemoryReservation`) is
//! reserved for only one such row.

use common::base::limits;
use common::row::batch::RowBatch;
use tokio::sync::mpsc;

/// Number of empty messages that follow a large row to stop read-ahead. The first fills the
/// channel's only slot once the row is received, so the second cannot be sent until the consumer
/// requests the next batch.
const PADDING_MESSAGES: usize = 2;

/// Creates a channel that buffers one row batch.
pub fn channel() -> (BatchSender, BatchReceiver) {
    let (batches, received) = mpsc::channel(1);
    (
        BatchSender {
            batches,
            pending_padding: 0,
        },
        BatchReceiver(received),
    )
}

/// The sending half of a batch channel. Its methods return false once the receiver has been
/// dropped.
pub struct BatchSender {
    batches: mpsc::Sender<Option<RowBatch>>,
    /// Number of empty messages that must still be sent before the next batch is produced.
    pending_padding: usize,
}

pub struct BatchReceiver(mpsc::Receiver<Option<RowBatch>>);

fn padding_after(batch: &RowBatch) -> usize {
    if batch.bytes() > limits::LONG_ROW_BYTES {
        PADDING_MESSAGES
    } else {
        0
    }
}

impl BatchSender {
    /// Sends a batch and waits until the next one may be produced.
    pub async fn send(&self, batch: RowBatch) -> bool {
        let gaps = (0..padding_after(&batch)).map(|_| None);
        for next in [Some(batch)].into_iter().chain(gaps) {
            if self.batches.send(next).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Sends a batch from a blocking thread. Call [`BatchSender::blocking_wait`] before producing
    /// the next batch.
    pub fn blocking_send(&mut self, batch: RowBatch) -> bool {
        self.pending_padding = padding_after(&batch);
        self.batches.blocking_send(Some(batch)).is_ok()
    }

    /// Blocks until the next batch may be produced.
    pub fn blocking_wait(&mut self) -> bool {
        (0..std::mem::take(&mut self.pending_padding))
            .all(|_| self.batches.blocking_send(None).is_ok())
    }
}

impl BatchReceiver {
    /// Receives the next batch, or `None` at the end. The caller must have finished with the
    /// previous batch.
    pub async fn recv(&mut self) -> Option<RowBatch> {
        loop {
            if let Some(batch) = self.0.recv().await? {
                return Some(batch);
            }
        }
    }

    /// Receives the next batch on a blocking thread, or `None` at the end.
    pub fn blocking_recv(&mut self) -> Option<RowBatch> {
        std::iter::from_fn(|| self.0.blocking_recv()).find_map(|batch| batch)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    fn row(bytes: usize) -> RowBatch {
        let mut batch = RowBatch::new(1);
        batch.push_with(|cell| cell.resize(cell.len() + bytes, 0));
        batch
    }

    #[tokio::test]
    async fn large_row_suspends_read_ahead() {
        let (sender, mut receiver) = channel();
        assert!(sender.send(row(1)).await);
        assert!(receiver.recv().await.is_some());
        let mut sending = pin!(sender.send(row(limits::LONG_ROW_BYTES + 1)));
        assert!(poll!(&mut sending).is_pending());
        assert!(receiver.recv().await.is_some());
        assert!(poll!(&mut sending).is_pending(), "the row is still in use");
        assert!(poll!(pin!(receiver.recv())).is_pending());
        assert!(sending.await);
    }
}
