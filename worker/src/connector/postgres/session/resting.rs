//! Connections whose work is done, kept for a moment for the next: a new one costs the server a process, which
//! learns its catalogue anew with the first questions (measured: 35 ms, and a job of three tables asks for 60).
//!
//! Only one that was idle, in no transaction and never refused comes to rest, and with nothing of its work left:
//! no lock, no setting, no count that the server hasn't been told. Each is held by a task that lets go of it after
//! a while, or with its runtime.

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

/// The steps of a job are no further apart.
const KEPT: Duration = Duration::from_secs(2);
/// What is altered of a role or a database holds for new sessions only: none is used again that is older.
const AGE_MAX: Duration = Duration::from_secs(10);
/// Of one endpoint and kind; fewer than the connections that a job leaves to others.
const RESTING_MAX: usize = 4;
/// One that takes longer to answer is no better than a new one.
pub const ANSWER_WAIT: Duration = Duration::from_secs(2);

/// Those of the driver.
pub static SESSIONS: Shelf<Connection> = Shelf::new();
/// Those that read in bulk, each with the statements that pin what depends on its server.
pub static READERS: Shelf<(Wire, String)> = Shelf::new();

/// Who may use a connection again.
#[derive(Clone)]
pub struct Ticket {
    whose: u128,
    /// Its connection lives by this one.
    runtime: Id,
    opened: Instant,
    /// Whose fence names the session: that job ends it when it sees fit, so it is no use to others. Nor does
    /// one that has defined load, or the other way: a resolver, also a late one, ends all that have defined.
    pub job: Option<(JobUid, Duty)>,
}

impl Ticket {
    /// Of a connection that was opened just now; see [`whose`].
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

/// Connections of one kind.
pub struct Shelf<C>(Mutex<Vec<Resting<C>>>);

impl<C: Send + 'static> Shelf<C> {
    const fn new() -> Shelf<C> {
        Shelf(Mutex::new(Vec::new()))
    }

    /// Those that are still there, the longest resting first.
    fn resting(&self) -> MutexGuard<'_, Vec<Resting<C>>> {
        let mut resting = locked(&self.0);
        resting.retain(|one| one.place.strong_count() > 0 && one.ticket.opened.elapsed() < AGE_MAX);
        resting
    }

    /// One that is `job`'s, else one that is nobody's. It may have been ended meanwhile.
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

    /// Lets one rest that has nothing of its work left.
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

/// Closes all of an endpoint; whether there were any.
pub fn close(whose: u128) -> bool {
    SESSIONS.close(whose) | READERS.close(whose)
}

/// Clears a connection to the server `name` of that version, and lets it rest; or closes it.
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

/// Whether it is as good as new.
async fn clear(conn: &mut PgConnection, name: &str, version_num: u32) -> sqlx::Result<bool> {
    own::count(name);
    // Refused in a transaction.
    vouched("DISCARD ALL").execute(&mut *conn).await?;
    // Who else has written to a target is told by the server's counts: ours are in them as if the session had ended.
    let counts = match version_num {
        150_000.. => ", pg_catalog.pg_stat_force_next_flush()",
        _ => "",
    };
    // One that began in a read-only database stays so when the database doesn't.
    let sql = format!("SELECT pg_catalog.current_setting('default_transaction_read_only'){counts}");
    own::count(name);
    let row = vouched(&sql).fetch_one(conn).await?;
    Ok(texts(&row).into_iter().next().flatten().as_deref() == Some("off"))
}
