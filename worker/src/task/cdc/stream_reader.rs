//! Reads a change stream in a background task, so that the log is decoded while the target applies
//! changes.

use std::sync::Arc;

use common::base::error_code::Code;
use common::base::limits;
use common::cdc::Position;
use connector_base::api::change_stream_and_applier::ChangeEvent;
use connector_base::{ChangeStream, Error, Result};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};

/// An event with its share of the read-ahead memory budget, which is released when the event is
/// received.
type QueuedEvent = (ChangeEvent, OwnedSemaphorePermit);

/// A handle to the background reader of a change stream. It receives events and sends back
/// confirmed positions.
pub(super) struct BackgroundReader {
    events: mpsc::Receiver<QueuedEvent>,
    confirmed: watch::Sender<Option<Position>>,
    task: JoinSet<Result<()>>,
    /// Closes the stream while the reader is borrowed.
    pub abort_handle: AbortHandle,
}

impl BackgroundReader {
    pub(super) fn start(stream: Box<dyn ChangeStream>) -> BackgroundReader {
        let (sender, events) = mpsc::channel(limits::FOLLOW_EVENTS_QUEUE);
        let (confirmed, confirmations) = watch::channel(None);
        let mut task = JoinSet::new();
        let abort_handle = task.spawn(forward_events(stream, sender, confirmations));
        BackgroundReader {
            events,
            confirmed,
            task,
            abort_handle,
        }
    }

    /// Waits for the next event; an error ends the stream.
    pub(super) async fn next(&mut self) -> Result<ChangeEvent> {
        if let Some(event) = self.recv().await {
            return Ok(event);
        }
        let ended = || Error::transient(Code::Internal, "the change stream ended unexpectedly");
        match self.task.join_next().await {
            Some(Ok(Err(error))) => Err(error),
            // The error is permanent, because the same log position would cause the same panic.
            Some(Err(end)) if end.is_panic() => {
                Err(Error::permanent(Code::Internal, end.to_string()))
            }
            _ => Err(ended()),
        }
    }

    /// Waits for the next event. Returns `None` if the stream has ended. Cancel safe.
    pub(super) async fn recv(&mut self) -> Option<ChangeEvent> {
        self.events.recv().await.map(|(event, _)| event)
    }

    /// Returns the next event if one is queued, without waiting.
    pub(crate) fn try_recv(&mut self) -> Option<ChangeEvent> {
        self.events.try_recv().ok().map(|(event, _)| event)
    }

    pub(super) fn confirm(&self, position: &Position) {
        // Sending fails only if the stream has already ended.
        let _ = self.confirmed.send(Some(position.clone()));
    }

    /// Returns whether [`Self::next`] has returned an error.
    pub(super) fn has_failed(&self) -> bool {
        self.task.is_empty()
    }

    /// Stops the background task and closes the stream.
    pub(super) async fn close(mut self) {
        self.task.shutdown().await;
    }
}

async fn forward_events(
    mut stream: Box<dyn ChangeStream>,
    events: mpsc::Sender<QueuedEvent>,
    mut confirmed: watch::Receiver<Option<Position>>,
) -> Result<()> {
    let budget = Arc::new(Semaphore::new(limits::FOLLOW_AHEAD_BYTES));
    loop {
        let event = stream.next().await?;
        let weight = match &event {
            ChangeEvent::Rows(batch) => batch.rows.bytes().clamp(1, limits::FOLLOW_AHEAD_BYTES),
            _ => 1,
        };
        let permit = Arc::clone(&budget).acquire_many_owned(weight as u32).await;
        let Ok(permit) = permit else {
            return Ok(());
        };
        if events.send((event, permit)).await.is_err() {
            return Ok(());
        }
        if confirmed.has_changed().unwrap_or(false) {
            let position = confirmed.borrow_and_update().clone();
            if let Some(position) = position {
                stream.confirm(&position).await?;
            }
        }
    }
}
