//! The sessions of a snapshot. A broken session cannot be replaced, so the pool only shrinks.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::api::error::Result;
use crate::api::snapshot::snapshot_lost_error;

const ALL_ENDED: &str = "all sessions that held the snapshot were terminated";

/// A pool of sessions that share one snapshot.
pub struct SnapshotPool<S> {
    sessions: Mutex<PoolState<S>>,
    /// A permit for each idle session; closed when the last session breaks.
    available: Semaphore,
    is_intact: fn(&S) -> bool,
}

struct PoolState<S> {
    idle: VecDeque<S>,
    /// Number of usable sessions, whether idle or borrowed.
    intact: u32,
}

/// A session that returns to its pool when dropped, if it is intact.
pub struct BorrowedSession<S> {
    session: Option<S>,
    pool: Arc<SnapshotPool<S>>,
}

impl<S> SnapshotPool<S> {
    /// Creates a pool from `sessions`, which must not be empty.
    pub fn new(sessions: Vec<S>, is_intact: fn(&S) -> bool) -> Arc<SnapshotPool<S>> {
        Arc::new(SnapshotPool {
            available: Semaphore::new(sessions.len()),
            sessions: Mutex::new(PoolState {
                intact: sessions.len() as u32,
                idle: sessions.into(),
            }),
            is_intact,
        })
    }

    pub fn size(&self) -> u32 {
        self.sessions().intact
    }

    /// Fails if no session is left.
    pub fn check(&self) -> Result<()> {
        if self.available.is_closed() {
            return Err(snapshot_lost_error(ALL_ENDED));
        }
        Ok(())
    }

    /// Waits for a session.
    pub async fn borrow(self: &Arc<Self>) -> Result<BorrowedSession<S>> {
        let permit = self.available.acquire().await;
        Ok(self.lend(permit.map_err(|_| snapshot_lost_error(ALL_ENDED))?))
    }

    /// Borrows all sessions that are currently idle.
    pub fn borrow_idle(self: &Arc<Self>) -> Vec<BorrowedSession<S>> {
        std::iter::from_fn(|| Some(self.lend(self.available.try_acquire().ok()?))).collect()
    }

    fn lend(self: &Arc<Self>, permit: SemaphorePermit<'_>) -> BorrowedSession<S> {
        permit.forget();
        BorrowedSession {
            session: self.sessions().idle.pop_front(),
            pool: Arc::clone(self),
        }
    }

    fn sessions(&self) -> MutexGuard<'_, PoolState<S>> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<S> Deref for BorrowedSession<S> {
    type Target = S;

    fn deref(&self) -> &S {
        self.session
            .as_ref()
            .expect("each permit stands for an idle session")
    }
}

impl<S> DerefMut for BorrowedSession<S> {
    fn deref_mut(&mut self) -> &mut S {
        self.session
            .as_mut()
            .expect("each permit stands for an idle session")
    }
}

impl<S> Drop for BorrowedSession<S> {
    fn drop(&mut self) {
        let mut sessions = self.pool.sessions();
        if let Some(session) = self.session.take().filter(self.pool.is_intact) {
            sessions.idle.push_back(session);
            self.pool.available.add_permits(1);
            return;
        }
        sessions.intact -= 1;
        if sessions.intact == 0 {
            self.pool.available.close();
        }
    }
}
