//! The threads that encode, one for each processor. More would take memory alone, of which the system's
//! allocator keeps a part for every thread that ever needed much: a worker that encoded on whatever thread
//! was free took 315 MB for rows that it copies to a file in 96 (measured).

use std::num::NonZero;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, Sender, channel, sync_channel};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

type Work = Box<dyn FnOnce() + Send>;

/// Does the work on one of them and waits for it; None = it broke down. Each caller has one piece of work
/// at a time, so that few can wait.
pub fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let (done, result) = sync_channel(1);
    let work = Box::new(move || {
        // Whoever asked waits for it.
        let _ = done.send(work());
    });
    threads().send(work).ok()?;
    result.recv().ok()
}

fn threads() -> &'static Sender<Work> {
    static THREADS: OnceLock<Sender<Work>> = OnceLock::new();
    THREADS.get_or_init(|| {
        let (sender, waiting) = channel();
        let waiting = Arc::new(Mutex::new(waiting));
        let count = std::thread::available_parallelism().map_or(1, NonZero::get);
        for no in 0..count {
            let waiting = Arc::clone(&waiting);
            let thread = std::thread::Builder::new().name(format!("encoder-{no}"));
            if let Err(error) = thread.spawn(move || work_on(&waiting)) {
                tracing::warn!(%error, "cannot start a Parquet encoder thread; continuing with fewer threads");
            }
        }
        sender
    })
}

fn work_on(waiting: &Mutex<Receiver<Work>>) {
    loop {
        let next = waiting
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .recv();
        let Ok(work) = next else { return };
        // Whoever waits learns of a panic by the end of his channel.
        let _ = catch_unwind(AssertUnwindSafe(work));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_that_breaks_down_costs_nobody_else() {
        for _ in 0..20 {
            assert_eq!(run(|| panic!("on purpose")).map(|()| 0), None);
        }
        assert_eq!(run(|| 7), Some(7));
    }
}
