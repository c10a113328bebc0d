//! A short-lived pool of idle connections. Each new connection costs the server a process with a
//! cold catalog cache (measured: 35 ms, and a job with three tables opens 60 sessions).
//!
//! A connection is pooled only if it is idle, outside a transaction and has had no error. It keeps
//! no locks, settings or unflushed statistics. A timer task owns each pooled connection and closes
//! it after the idle timeout or when the runtime shuts down.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use common::digest::RowHasher;
use common::id::JobUid;
use common::job::Endpoint;
use secrecy::{ExposeSecret, SecretString};
use sqlx::PgConnection;
use tokio::runtime::{Handle, Id};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::super::connect::Connection;
use super::{Duty, texts, vouched};
use crate::connector::own;
use crate::connector::wire::Wire;

/// Time that an idle connection stays in the pool, long enough to bridge consecutive steps of a
/// job.
const KEPT: Duration = Duration::from_secs(2);
/// Maximum age of a reused connection, because ALTER ROLE and ALTER DATABASE affect only new
/// sessions.
const AGE_MAX: Duration = Duration::from_secs(10);
/// Maximum number of idle connections per endpoint and pool. It is below the number of connections
/// that a job reserves for other applications.
const RESTING_MAX: usize = 4;
/// Timeout for resetting or reusing a pooled connection. A slower connection has no advantage over
/// a new one.
pub const ANSWER_WAIT: Duration = Duration::from_secs(2);

/// The pool of SQL driver connections.
pub static SESSIONS: Shelf<Connection> = Shelf::new();
/// The pool of bulk read connections, each with its server-specific SET statements.
pub static READERS: Shelf<(Wire, String)> = Shelf::new();

/// The conditions under which a pooled connection can be reused.
#[derive(Clone)]
pub struct Ticket {
    whose: u128,
    /// The Tokio runtime to which the connection is bound.
    runtime: Id,
    opened: Instant,
    /// The job whose fence records this session, and the session's purpose. That job can terminate
    /// the session at any time, so no other job may reuse it. DDL and load sessions are not
    /// interchangeable, because a resolve task, even a stale one, terminates all DDL sessions.
    pub job: Option<(JobUid, Duty)>,
}

impl Ticket {
    /// Creates the ticket of a newly opened connection with the given pool key.
    pub fn new(whose: u128) -> Ticket {
        Ticket {
            whose,
            runtime: Handle::current().id(),
            opened: Instant::now(),
            job: None,
        }
    }

    fn is_beside(&self, other: &Ticket) -> bool {
        (self.whose, self.runtime) == (other.whose, other.runtime)
    }
}

type Place<C> = Mutex<Option<C>>;

struct Resting<C> {
    ticket: Ticket,
    place: Weak<Place<C>>,
    _holder: AbortOnDropHandle<()>,
}

fn locked<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A pool of idle connections of one type.
pub struct Shelf<C>(Mutex<Vec<Resting<C>>>);

impl<C: Send + 'static> Shelf<C> {
    const fn new() -> Shelf<C> {
        Shelf(Mutex::new(Vec::new()))
    }

    /// Removes expired entries and returns the rest, longest idle first.
    fn resting(&self) -> MutexGuard<'_, Vec<Resting<C>>> {
        let mut resting = locked(&self.0);
        resting.retain(|one| one.place.strong_count() > 0 && one.ticket.opened.elapsed() < AGE_MAX);
        resting
    }

    /// Takes a connection reserved for `job`, or else an unreserved one. The server may have closed
    /// it in the meantime.
    pub fn take(&self, whose: u128, job: Option<&(JobUid, Duty)>) -> Option<(C, Ticket)> {
        let wanted = Ticket::new(whose);
        let mut resting = self.resting();
        let of = |job: Option<&(JobUid, Duty)>| {
            let fits =
                |one: &Resting<C>| one.ticket.is_beside(&wanted) && one.ticket.job.as_ref() == job;
            resting.iter().rposition(fits)
        };
        let at = of(job).or_else(|| of(None))?;
        let place = resting[at].place.upgrade();
        let ticket = resting.remove(at).ticket;
        let conn = locked(&*place?).take()?;
        Some((conn, ticket))
    }

    /// Adds a clean connection to the pool, evicting the longest idle one if the pool is full.
    pub fn keep(&self, conn: C, ticket: Ticket) {
        if ticket.opened.elapsed() >= AGE_MAX {
            return;
        }
        let place = Arc::new(Mutex::new(Some(conn)));
        let known = Arc::downgrade(&place);
        let holder = tokio::spawn(async move {
            sleep(KEPT).await;
            drop(place);
        });
        let mut resting = self.resting();
        let beside = |one: &Resting<C>| one.ticket.is_beside(&ticket);
        if resting.iter().filter(|one| beside(one)).count() >= RESTING_MAX
            && let Some(longest) = resting.iter().position(beside)
        {
            resting.remove(longest);
        }
        resting.push(Resting {
            ticket,
            place: known,
            _holder: AbortOnDropHandle::new(holder),
        });
    }

    fn close(&self, whose: u128) -> bool {
        let mut resting = self.resting();
        let count = resting.len();
        resting.retain(|one| one.ticket.whose != whose);
        resting.len() < count
    }
}

/// Returns the pool key, a hash of the URL and password. Connections are reused only under an equal
/// key.
pub fn whose(endpoint: &Endpoint, password: Option<&SecretString>) -> u128 {
    let mut hasher = RowHasher::default();
    hasher.cell(1, endpoint.url.as_bytes());
    match password {
        Some(password) => hasher.cell(1, password.expose_secret().as_bytes()),
        None => hasher.null(),
    }
    hasher.finish()
}

/// Closes all pooled connections of an endpoint, and returns whether there were any.
pub fn close(whose: u128) -> bool {
    SESSIONS.close(whose) | READERS.close(whose)
}

/// Resets a driver connection in the background and returns it to the pool, or closes it if it
/// cannot be reused.
pub fn give(mut conn: Connection, ticket: Ticket, name: String, version_num: u32) {
    let runtime = Handle::try_current().ok();
    let Some(runtime) = runtime.filter(|runtime| runtime.id() == ticket.runtime) else {
        return;
    };
    if ticket.opened.elapsed() >= AGE_MAX {
        return;
    }
    runtime.spawn(async move {
        if let Ok(Ok(true)) = timeout(ANSWER_WAIT, clear(&mut conn, &name, version_num)).await {
            SESSIONS.keep(conn, ticket);
        }
    });
}

/// Resets the session state, and returns whether the connection can be reused.
async fn clear(conn: &mut PgConnection, name: &str, version_num: u32) -> sqlx::Result<bool> {
    own::count(name);
    // DISCARD ALL fails inside a transaction, which prevents reuse.
    vouched("DISCARD ALL").execute(&mut *conn).await?;
    // Flush the statistics as a disconnect would, because write detection on the target relies on
    // them.
    let counts = match version_num {
        150_000.. => ", pg_catalog.pg_stat_force_next_flush()",
        _ => "",
    };
    // A session that started in a read-only database stays read-only after the database setting is
    // reset.
    let sql = format!("SELECT pg_catalog.current_setting('default_transaction_read_only'){counts}");
    own::count(name);
    let row = vouched(&sql).fetch_one(conn).await?;
    Ok(texts(&row).into_iter().next().flatten().as_deref() == Some("off"))
}
