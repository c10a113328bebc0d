//! Simulates a crash at any await point by dropping a future after a given number of polls.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

/// Polls `work` at most `polls` times. Returns `None` if it was dropped before finishing.
pub async fn poll_at_most<F: Future>(polls: usize, work: F) -> Option<F::Output> {
    let mut work = pin!(work);
    let mut left = polls;
    poll_fn(|context| match work.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending if left <= 1 => Poll::Ready(None),
        Poll::Pending => {
            left -= 1;
            Poll::Pending
        }
    })
    .await
}
