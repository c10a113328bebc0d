//! Polls one endpoint for lock waits. The watched sessions own the monitor, which has a connection
//! only while one of them is in a long statement or transaction.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use common::base::limits;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::{ActiveSession, LockProbe, LockStatus, WatchedSession, lock};
use crate::api::error::Result;

const POLL_INTERVAL: Duration = Duration::from_millis(limits::LOCK_POLL_MS);
const PAUSE_AFTER_ERROR: Duration = Duration::from_secs(1);

static MONITORS: Mutex<BTreeMap<String, Weak<Monitor>>> = Mutex::new(BTreeMap::new());

type Sessions = Arc<Mutex<Vec<Weak<WatchedSession>>>>;

pub(super) struct Monitor {
    sessions: Sessions,
    _polling: AbortOnDropHandle<()>,
}

impl Monitor {
    pub fn for_endpoint(key: String) -> Arc<Monitor> {
        let mut monitors = lock(&MONITORS);
        if let Some(running) = monitors.get(&key).and_then(Weak::upgrade) {
            return running;
        }
        monitors.retain(|_, monitor| monitor.strong_count() > 0);
        let sessions = Sessions::default();
        let monitor = Arc::new(Monitor {
            _polling: AbortOnDropHandle::new(tokio::spawn(run(Arc::clone(&sessions)))),
            sessions,
        });
        monitors.insert(key, Arc::downgrade(&monitor));
        monitor
    }

    pub fn add(&self, session: &Arc<WatchedSession>) {
        let mut sessions = lock(&self.sessions);
        sessions.retain(|session| session.strong_count() > 0);
        sessions.push(Arc::downgrade(session));
    }
}

async fn run(sessions: Sessions) {
    let mut probe = None;
    loop {
        sleep(POLL_INTERVAL).await;
        // These references keep the monitor running until it has ended the sessions of an owner
        // that has already dropped them.
        let mut active = Vec::from_iter(lock(&sessions).iter().filter_map(Weak::upgrade));
        active.retain(|session| {
            let since = lock(&session.activity).since;
            since.is_some_and(|since| since.elapsed() >= POLL_INTERVAL)
        });
        match poll(probe.take(), active).await {
            Ok(kept) => probe = kept,
            Err(error) => {
                tracing::debug!(%error, "cannot look for sessions that wait for Sterna's locks");
                sleep(PAUSE_AFTER_ERROR).await;
            }
        }
    }
}

/// Inspects the sessions once, and returns the probe if it is still needed.
async fn poll(
    probe: Option<Box<dyn LockProbe>>,
    sessions: Vec<Arc<WatchedSession>>,
) -> Result<Option<Box<dyn LockProbe>>> {
    let Some(newest) = sessions.last() else {
        return Ok(None);
    };
    let mut probe = match probe {
        Some(probe) => probe,
        None if newest.endpoint.is_full() => return Ok(None),
        None => newest.endpoint.open_probe().await?,
    };
    let mut inspected = Vec::from_iter(sessions.iter().map(|session| ActiveSession {
        id: session.id,
        tables: Arc::clone(&lock(&session.activity).tables),
        status: LockStatus::default(),
    }));
    probe.inspect(&mut inspected).await?;
    let is_contended = inspected.iter().any(|session| session.status.is_blocking);
    for (session, found) in sessions.iter().zip(inspected) {
        let interrupted = match session.record(found.status) {
            Some(Interruption::Cancel) => probe.cancel(session.id).await,
            Some(Interruption::Terminate) => probe.terminate(session.id).await,
            None => Ok(()),
        };
        if let Err(error) = interrupted {
            tracing::debug!(%error, "cannot interrupt a session, which may have ended");
        }
    }
    Ok((is_contended || !newest.endpoint.is_full()).then_some(probe))
}

enum Interruption {
    Cancel,
    Terminate,
}

impl WatchedSession {
    /// Records the result of a poll, and tells the borrower or the owner if it must yield. A borrower
    /// yields earlier, which usually saves the owner's snapshot.
    fn record(&self, mut status: LockStatus) -> Option<Interruption> {
        let mut activity = lock(&self.activity);
        status.active_since = activity.since;
        let borrower = activity.borrower.upgrade();
        let user = borrower.as_ref().unwrap_or(&self.owner);
        if status.is_waiting {
            *lock(&user.waited_at) = Some(Instant::now());
        }
        if !status.is_blocking || activity.since.is_none() {
            activity.blocking_since = None;
            return None;
        }
        let since = *activity.blocking_since.get_or_insert_with(Instant::now);
        let grace = if status.is_waiting {
            Duration::from_millis(limits::LOCK_GRACE_MS)
        } else {
            self.owner.grace().max(user.grace())
        };
        if since.elapsed() >= grace {
            user.yielded.send_replace(Some(status.clone()));
            self.owner.yielded.send_replace(Some(status));
            return Some(Interruption::Terminate);
        }
        let borrower = borrower.filter(|_| since.elapsed() >= grace / 2)?;
        let earlier = borrower.yielded.send_replace(Some(status));
        earlier.is_none().then_some(Interruption::Cancel)
    }
}
