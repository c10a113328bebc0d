//! Sessions that have only looked at a source, kept for a moment for whoever looks next: a new one costs the server a
//! process, which learns its catalogue anew with the first questions (measured: 8 ms, and 0.1 s for a whole look).
//!
//! Each is held by a task that lets go of it after a while, or with its runtime.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use common::digest::RowHasher;
use common::job::Endpoint;
use secrecy::{ExposeSecret, SecretString};
use tokio::runtime::{Handle, Id};
use tokio_util::task::AbortOnDropHandle;

use super::super::error::Failed;
use super::{Duty, Host, Session};
use crate::connector::Role;

/// A small job's first look and its last are no further apart.
const KEPT: Duration = Duration::from_secs(2);

static RESTING: Mutex<Vec<Resting>> = Mutex::new(Vec::new());

type Place = Mutex<Option<Session>>;

struct Resting {
    whose: u128,
    /// Its connection lives by this one.
    runtime: Id,
    place: Weak<Place>,
    _holder: AbortOnDropHandle<()>,
}

fn locked<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What only those have in common who may use each other's sessions.
pub fn whose(endpoint: &Endpoint, password: Option<&SecretString>) -> u128 {
    let mut hasher = RowHasher::default();
    hasher.cell(1, endpoint.url.as_bytes());
    match password {
        Some(password) => hasher.cell(1, password.expose_secret().as_bytes()),
        None => hasher.null(),
    }
    hasher.finish()
}

/// A session that looks at the source: one that rests, or a new one.
pub async fn open(host: &Host) -> Result<Session, Failed> {
    if let Some(mut session) = take(host)
        && session.ask_facts().await.is_ok()
    {
        return Ok(session);
    }
    host.open(Role::Source, Duty::Read).await
}

fn take(host: &Host) -> Option<Session> {
    let here = Handle::try_current().ok()?.id();
    let mut resting = locked(&RESTING);
    resting.retain(|one| one.place.strong_count() > 0);
    let ours = |one: &Resting| one.whose == host.whose && one.runtime == here;
    let at = resting.iter().position(ours)?;
    let place = resting[at].place.upgrade();
    resting.swap_remove(at);
    locked(&*place?).take()
}

/// For a session of [`open`] that is in no transaction, and whose settings say nothing to whoever takes it.
pub fn rest(host: &Host, session: Session) {
    let Ok(runtime) = Handle::try_current() else {
        return;
    };
    if !session.is_alive() {
        return;
    }
    let place = Arc::new(Mutex::new(Some(session)));
    let known = Arc::downgrade(&place);
    let holder = runtime.spawn(async move {
        tokio::time::sleep(KEPT).await;
        drop(place);
    });
    locked(&RESTING).push(Resting {
        whose: host.whose,
        runtime: runtime.id(),
        place: known,
        _holder: AbortOnDropHandle::new(holder),
    });
}
