//! Makes Sterna give up a lock for which another session waits.
//!
//! Work runs under a [`LockOwner`], and every session that the work opens has a [`SessionWatch`].
//! One monitor per endpoint asks the engine's [`LockProbe`] about the sessions that have been active
//! for a while. If one keeps blocking, the monitor tells its owner to yield and ends the session.
//!
//! Invariants:
//!
//! - A session that was opened outside an owner's scope never yields.
//! - An owner is told before its session is interrupted, so it can attribute the resulting error.

mod monitor;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use async_trait::async_trait;
use common::base::limits;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;

use self::monitor::Monitor;
use crate::api::error::Result;

tokio::task_local! {
    static OWNER: Arc<LockOwner>;
}

/// A connection that finds and interrupts Sterna's blocking sessions.
#[async_trait]
pub trait LockProbe: Send {
    /// Fills in the [`ActiveSession::status`] of each session.
    async fn inspect(&mut self, sessions: &mut [ActiveSession]) -> Result<()>;

    /// Cancels the session's statement, but keeps its transaction.
    async fn cancel(&mut self, session: u64) -> Result<()>;

    /// Ends the session. A server does not notice a closed socket during a statement.
    async fn terminate(&mut self, session: u64) -> Result<()>;
}

/// Opens the [`LockProbe`] of an endpoint.
#[async_trait]
pub trait LockEndpoint: Send + Sync {
    /// Returns a name that differs between servers, databases and accounts.
    fn key(&self) -> String;

    /// Returns whether the server has just refused a connection. The probe's is then left to work.
    fn is_full(&self) -> bool;

    async fn open_probe(&self) -> Result<Box<dyn LockProbe>>;
}

/// A session that is in a statement or a transaction.
pub struct ActiveSession {
    /// The server's identifier of the session.
    pub id: u64,
    /// The names that were passed to [`SessionWatch::add_table`].
    pub tables: Arc<BTreeSet<String>>,
    /// Whether [`SessionWatch::set_writing`] was called.
    pub is_writing: bool,
    pub status: LockStatus,
}

/// A session's part in the server's lock waits.
#[derive(Clone, Debug, Default)]
pub struct LockStatus {
    /// Whether another program waits behind a lock that the session holds or has requested.
    pub is_blocking: bool,
    /// Whether the session itself waits for a lock.
    pub is_waiting: bool,
    /// The full name of the contended table, if the engine knows it.
    pub table: Option<String>,
}

/// Work that can give up its sessions and start again.
#[derive(Default)]
pub struct LockOwner {
    /// Whether only lock requests yield, and granted locks do not.
    builds_new_table: bool,
    yielded: watch::Sender<Option<LockStatus>>,
    waited_at: Mutex<Option<Instant>>,
}

impl LockOwner {
    /// Creates the owner of an index build on a table that did not exist before the job. No
    /// application depends on that table, so a monitoring query does not restart hours of work.
    pub fn for_new_table() -> Arc<LockOwner> {
        Arc::new(LockOwner {
            builds_new_table: true,
            ..LockOwner::default()
        })
    }

    /// Returns the owner in whose scope the caller runs.
    pub fn current() -> Option<Arc<LockOwner>> {
        OWNER.try_with(Arc::clone).ok()
    }

    /// Runs `work`, whose sessions belong to this owner. A task that `work` spawns needs a scope
    /// of its own.
    pub fn scope<F: Future>(self: Arc<Self>, work: F) -> impl Future<Output = F::Output> {
        OWNER.scope(self, work)
    }

    /// Like [`LockOwner::scope`], but drops `work` and returns `None` if the owner must yield.
    pub async fn run<T>(self: Arc<Self>, work: BoxFuture<'_, T>) -> Option<T> {
        let mut yielded = self.yielded.subscribe();
        tokio::select! {
            biased;
            _ = yielded.wait_for(Option::is_some) => None,
            // The work may have taken an interrupted statement for a result.
            result = Arc::clone(&self).scope(work) => self.yielded().is_none().then_some(result),
        }
    }

    /// Makes the owner yield because of DDL that has already run on `table`.
    pub fn yield_for_table(&self, table: String) {
        self.yielded.send_replace(Some(LockStatus {
            table: Some(table),
            ..LockStatus::default()
        }));
    }

    /// Returns the status of the session because of which the owner must yield.
    pub fn yielded(&self) -> Option<LockStatus> {
        self.yielded.borrow().clone()
    }

    /// Returns whether a session was waiting for a lock a moment ago.
    pub fn was_waiting(&self) -> bool {
        let recently = Duration::from_millis(2 * limits::LOCK_GRACE_MS);
        lock(&self.waited_at).is_some_and(|at| at.elapsed() < recently)
    }
}

/// Reports one session's activity to the monitor. The default does nothing.
#[derive(Default)]
pub struct SessionWatch(Option<Arc<WatchedSession>>);

struct WatchedSession {
    id: u64,
    owner: Arc<LockOwner>,
    endpoint: Box<dyn LockEndpoint>,
    activity: Mutex<Activity>,
    _monitor: Arc<Monitor>,
}

#[derive(Default)]
struct Activity {
    /// The time since which the session may hold locks.
    since: Option<Instant>,
    tables: Arc<BTreeSet<String>>,
    is_writing: bool,
    /// The work that last used a session of another owner, as reads do with a snapshot's.
    borrower: Weak<LockOwner>,
}

impl SessionWatch {
    /// Watches the session `id` for the current owner, if there is one.
    pub fn new(endpoint: &(impl LockEndpoint + Clone + 'static), id: u64) -> SessionWatch {
        SessionWatch(LockOwner::current().map(|owner| {
            let monitor = Monitor::for_endpoint(endpoint.key());
            let session = Arc::new(WatchedSession {
                id,
                owner,
                endpoint: Box::new(endpoint.clone()),
                activity: Mutex::default(),
                _monitor: Arc::clone(&monitor),
            });
            monitor.add(&session);
            session
        }))
    }

    /// Records the start of a statement.
    pub fn set_active(&self) {
        let Some(session) = &self.0 else { return };
        let borrower = LockOwner::current().filter(|user| !Arc::ptr_eq(user, &session.owner));
        let mut activity = lock(&session.activity);
        activity.since.get_or_insert_with(Instant::now);
        activity.borrower = borrower.as_ref().map(Arc::downgrade).unwrap_or_default();
    }

    /// Records a table that the session may lock, for engines that do not reveal lock holders.
    pub fn add_table(&self, name: &str) {
        let Some(session) = &self.0 else { return };
        let tables = &mut lock(&session.activity).tables;
        if !tables.contains(name) {
            Arc::make_mut(tables).insert(name.to_owned());
        }
    }

    /// Records that the session's locks may also conflict with read locks.
    pub fn set_writing(&self) {
        if let Some(session) = &self.0 {
            lock(&session.activity).is_writing = true;
        }
    }

    /// Records that the session holds no locks.
    pub fn set_idle(&self) {
        if let Some(session) = &self.0 {
            *lock(&session.activity) = Activity::default();
        }
    }
}

impl Drop for SessionWatch {
    fn drop(&mut self) {
        self.set_idle();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
