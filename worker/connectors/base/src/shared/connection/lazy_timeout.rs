//! A timeout without overhead for futures that are already complete, as they are for most rows of a
//! stream.

use std::future::Future;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use tokio::time::error::Elapsed;
use tokio::time::timeout;

/// Like [`timeout`], but reads the clock only if the future is not immediately ready.
pub async fn with_lazy_timeout<F: Future>(
    deadline: Duration,
    answer: F,
) -> Result<F::Output, Elapsed> {
    let mut answer = pin!(answer);
    match futures::poll!(answer.as_mut()) {
        Poll::Ready(answer) => Ok(answer),
        Poll::Pending => timeout(deadline, answer).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_late_futures_time_out() {
        let deadline = Duration::from_millis(1);
        assert_eq!(with_lazy_timeout(deadline, async { 1 }).await, Ok(1));
        let soon = async {
            tokio::task::yield_now().await;
            2
        };
        assert_eq!(
            with_lazy_timeout(Duration::from_secs(60), soon).await,
            Ok(2)
        );
        let never = std::future::pending::<()>();
        assert!(with_lazy_timeout(deadline, never).await.is_err());
    }
}
