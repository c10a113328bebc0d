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
const GRACE: Duration = Duration::from_millis(limits::LOCK_GRACE_MS);
const PAUSE_AFTER_ERROR: Duration = Duration::from_secs(1);

static MONITORS: Mutex<BTreeMap<String, Weak<Monitor>>> = Mutex::new(BTreeMap::new());

type Sessions = Arc<Mutex<Vec<Weak<WatchedSession>>>>;

pub(super) struct Monitor {
    sessions: Sessions,
    _polling: AbortOnDropHandle<()>,
}

impl Monitor {
    pub(super) fn for_endpoint(key: String) -> Arc<Monitor> {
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

    pub(super) fn add(&self, session: &Arc<WatchedSession>) {
        let mut sessions = lock(&self.sessions);
        sessions.retain(|session| session.strong_count() > 0);
        sessions.push(Arc::downgrade(session));
    }
}

async fn run(sessions: Sessions) {
    let (mut probe, mut uncontended_at) = (None, Instant::now());
    loop {
        sleep(POLL_INTERVAL).await;
        // These references keep the monitor running until it has ended the sessions of an owner
        // that has already dropped them.
        let mut active = Vec::from_iter(lock(&sessions).iter().filter_map(Weak::upgrade));
        active.retain(|session| {
            let since = lock(&session.activity).since;
            since.is_some_and(|since| since.elapsed() >= POLL_INTERVAL)
        });
        match poll(probe.take(), active, &mut uncontended_at).await {
            Ok(kept) => probe = kept,
            Err(error) => {
                tracing::debug!(%error, "cannot look for sessions that wait for Sterna's locks");
                sleep(PAUSE_AFTER_ERROR).await;
            }
        }
    }
}

/// Inspects the sessions once, and returns the probe if it is still needed.
///
/// `uncontended_at` is the start of the last poll in which no session was blocking. All sessions
/// share it, because one statement may wait for several of them in turn.
async fn poll(
    probe: Option<Box<dyn LockProbe>>,
    sessions: Vec<Arc<WatchedSession>>,
    uncontended_at: &mut Instant,
) -> Result<Option<Box<dyn LockProbe>>> {
    let started = Instant::now();
    let Some(newest) = sessions.last() else {
        *uncontended_at = started;
        return Ok(None);
    };
    let mut probe = match probe {
        Some(probe) => probe,
        None if newest.endpoint.is_full() => return Ok(None),
        None => newest.endpoint.open_probe().await?,
    };
    let mut inspected = Vec::from_iter(sessions.iter().map(|session| {
        let activity = lock(&session.activity);
        ActiveSession {
            id: session.id,
            tables: Arc::clone(&activity.tables),
            is_writing: activity.is_writing,
            status: LockStatus::default(),
        }
    }));
    probe.inspect(&mut inspected).await?;
    let mut is_contended = false;
    for (session, ActiveSession { mut status, .. }) in sessions.iter().zip(inspected) {
        status.is_blocking &= status.is_waiting || !session.owner.builds_new_table;
        is_contended |= status.is_blocking;
        let interrupted = match session.record(status, *uncontended_at) {
            Some(Interruption::Cancel) => probe.cancel(session.id).await,
            Some(Interruption::Terminate) => probe.terminate(session.id).await,
            None => Ok(()),
        };
        if let Err(error) = interrupted {
            tracing::debug!(%error, "cannot interrupt a session, which may have ended");
        }
    }
    if !is_contended {
        *uncontended_at = started;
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
    fn record(&self, status: LockStatus, uncontended_at: Instant) -> Option<Interruption> {
        let activity = lock(&self.activity);
        let borrower = activity.borrower.upgrade();
        let user = borrower.as_ref().unwrap_or(&self.owner);
        if status.is_waiting {
            *lock(&user.waited_at) = Some(Instant::now());
        }
        let since = activity
            .since
            .filter(|_| status.is_blocking)?
            .max(uncontended_at);
        if since.elapsed() >= GRACE {
            user.yielded.send_replace(Some(status.clone()));
            self.owner.yielded.send_replace(Some(status));
            return Some(Interruption::Terminate);
        }
        let borrower = borrower.filter(|_| since.elapsed() >= GRACE / 2)?;
        let earlier = borrower.yielded.send_replace(Some(status));
        earlier.is_none().then_some(Interruption::Cancel)
    }
}
