//! Batches between a thread and a task that work side by side: one waits while the next is made. Not so after a long
//! row, for which there is [room](super::Room) once.

use common::limits;
use common::value::RowBatch;
use tokio::sync::mpsc;

/// Gaps that follow a long row. The first takes the one place when the row was received, and is itself received only
/// by who asks for the next batch: then the second can be sent.
const GAPS: usize = 2;

/// See the module.
pub fn channel() -> (Sender, Receiver) {
    let (batches, received) = mpsc::channel(1);
    (Sender { batches, gaps: 0 }, Receiver(received))
}

/// Its methods say false when nobody receives any more.
pub struct Sender {
    batches: mpsc::Sender<Option<RowBatch>>,
    /// That are yet to be sent.
    gaps: usize,
}

pub struct Receiver(mpsc::Receiver<Option<RowBatch>>);

fn gaps_after(batch: &RowBatch) -> usize {
    if batch.bytes() > limits::LONG_ROW_BYTES {
        GAPS
    } else {
        0
    }
}

impl Sender {
    /// Returns when the next batch may be made.
    pub async fn send(&self, batch: RowBatch) -> bool {
        let gaps = (0..gaps_after(&batch)).map(|_| None);
        for next in [Some(batch)].into_iter().chain(gaps) {
            if self.batches.send(next).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Off the async threads; [`Sender::blocking_wait`] comes before the next batch is made.
    pub fn blocking_send(&mut self, batch: RowBatch) -> bool {
        self.gaps = gaps_after(&batch);
        self.batches.blocking_send(Some(batch)).is_ok()
    }

    /// Returns when the next batch may be made.
    pub fn blocking_wait(&mut self) -> bool {
        (0..std::mem::take(&mut self.gaps)).all(|_| self.batches.blocking_send(None).is_ok())
    }
}

impl Receiver {
    /// None = the end. Whoever asks is done with the batch before.
    pub async fn recv(&mut self) -> Option<RowBatch> {
        loop {
            if let Some(batch) = self.0.recv().await? {
                return Some(batch);
            }
        }
    }

    /// The same off the async threads.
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
    async fn after_a_long_row_nothing_is_made_before_it_is_asked_for() {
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
