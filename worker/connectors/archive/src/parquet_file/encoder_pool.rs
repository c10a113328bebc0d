//! A fixed pool of Parquet encoder threads, one per CPU. More threads would only add memory,
//! because the system allocator retains memory per thread. Encoding on arbitrary blocking threads
//! was measured at 315 MB, against 96 MB for copying the same rows to a database file.

use std::num::NonZero;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, Sender, channel, sync_channel};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

type EncoderTask = Box<dyn FnOnce() + Send>;

/// Runs `work` on the pool and blocks until it finishes. Returns `None` if it panicked. Each caller
/// submits one task at a time, which bounds the queue.
pub(crate) fn run_on_pool<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (done, result) = sync_channel(1);
    let work = Box::new(move || {
        // The send cannot fail, because the caller is waiting for the result.
        let _ = done.send(work());
    });
    pool_sender().send(work).ok()?;
    result.recv().ok()
}

fn pool_sender() -> &'static Sender<EncoderTask> {
    static POOL: OnceLock<Sender<EncoderTask>> = OnceLock::new();
    POOL.get_or_init(|| {
        let (sender, waiting) = channel();
        let waiting = Arc::new(Mutex::new(waiting));
        let count = std::thread::available_parallelism().map_or(1, NonZero::get);
        for no in 0..count {
            let waiting = Arc::clone(&waiting);
            let thread = std::thread::Builder::new().name(format!("encoder-{no}"));
            if let Err(error) = thread.spawn(move || run_tasks(&waiting)) {
                tracing::warn!(%error, "cannot start a Parquet encoder thread; continuing with fewer threads");
            }
        }
        sender
    })
}

fn run_tasks(waiting: &Mutex<Receiver<EncoderTask>>) {
    loop {
        let next = waiting
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .recv();
        let Ok(work) = next else { return };
        // The caller detects a panic through its closed result channel.
        let _ = catch_unwind(AssertUnwindSafe(work));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panicking_task_does_not_affect_later_tasks() {
        for _ in 0..20 {
            assert_eq!(run_on_pool(|| panic!("on purpose")).map(|()| 0), None);
        }
        assert_eq!(run_on_pool(|| 7), Some(7));
    }
}
