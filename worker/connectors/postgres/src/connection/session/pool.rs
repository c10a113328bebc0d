//! A short-lived pool of idle connections. Each new connection costs the server a process with a
//! cold catalog cache (measured: 35 ms, and a job with three tables opens 60 sessions).
//!
//! A connection is pooled only if it is idle, outside a transaction and has had no error. It keeps
//! no locks, settings or unflushed statistics. A timer task owns each pooled connection and closes
//! it after the idle timeout or when the runtime shuts down.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use common::base::id::JobUid;
use common::row::digest::RowHasher;
use common::spec::job::Endpoint;
use connector_base::shared::connection::buffered_socket::BufferedSocket;
use connector_base::shared::connection::own_statement_counts;
use secrecy::{ExposeSecret, SecretString};
use sqlx::PgConnection;
use tokio::runtime::{Handle, Id};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::{PgPurpose, to_text_row, trusted_sql};
use crate::connection::startup::DriverConnection;

/// Time that an idle connection stays in the pool, long enough to bridge consecutive steps of a
/// job.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum age of a reused connection, because ALTER ROLE and ALTER DATABASE affect only new
/// sessions.
const AGE_MAX: Duration = Duration::from_secs(10);
/// Maximum number of idle connections per endpoint and pool. It is below the number of connections
/// that a job reserves for other applications.
const IDLE_MAX: usize = 4;
/// Timeout for resetting or reusing a pooled connection. A slower connection has no advantage over
/// a new one.
pub const REUSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The pool of SQL driver connections.
pub static DRIVER_POOL: IdlePool<DriverConnection> = IdlePool::new();
/// The pool of bulk read connections, each with its server-specific SET statements.
pub static BULK_POOL: IdlePool<(BufferedSocket, String)> = IdlePool::new();

/// The conditions under which a pooled connection can be reused.
#[derive(Clone)]
pub struct PoolTicket {
    pool_key: u128,
    /// The Tokio runtime to which the connection is bound.
    runtime: Id,
    opened: Instant,
    /// The job whose fence records this session, and the session's purpose. That job can terminate
    /// the session at any time, so no other job may reuse it. DDL and load sessions are not
    /// interchangeable, because a resolve task, even a stale one, terminates all DDL sessions.
    pub job: Option<(JobUid, PgPurpose)>,
}

impl PoolTicket {
    /// Creates the ticket of a newly opened connection with the given pool key.
    pub fn new(pool_key: u128) -> PoolTicket {
        PoolTicket {
            pool_key,
            runtime: Handle::current().id(),
            opened: Instant::now(),
            job: None,
        }
    }

    fn is_compatible(&self, other: &PoolTicket) -> bool {
        (self.pool_key, self.runtime) == (other.pool_key, other.runtime)
    }
}

type ConnectionSlot<C> = Mutex<Option<C>>;

struct IdleConnection<C> {
    ticket: PoolTicket,
    slot: Weak<ConnectionSlot<C>>,
    _expiry_task: AbortOnDropHandle<()>,
}

fn lock_ignoring_poison<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A pool of idle connections of one type.
pub struct IdlePool<C>(Mutex<Vec<IdleConnection<C>>>);

impl<C: Send + 'static> IdlePool<C> {
    const fn new() -> IdlePool<C> {
        IdlePool(Mutex::new(Vec::new()))
    }

    /// Removes expired entries and returns the rest, longest idle first.
    fn live_entries(&self) -> MutexGuard<'_, Vec<IdleConnection<C>>> {
        let mut resting = lock_ignoring_poison(&self.0);
        resting.retain(|one| one.slot.strong_count() > 0 && one.ticket.opened.elapsed() < AGE_MAX);
        resting
    }

    /// Takes a connection reserved for `job`, or else an unreserved one. The server may have closed
    /// it in the meantime.
    pub fn take(
        &self,
        pool_key: u128,
        job: Option<&(JobUid, PgPurpose)>,
    ) -> Option<(C, PoolTicket)> {
        let requested = PoolTicket::new(pool_key);
        let mut idle = self.live_entries();
        let find_for = |job: Option<&(JobUid, PgPurpose)>| {
            let fits = |entry: &IdleConnection<C>| {
                entry.ticket.is_compatible(&requested) && entry.ticket.job.as_ref() == job
            };
            idle.iter().rposition(fits)
        };
        let at = find_for(job).or_else(|| find_for(None))?;
        let slot = idle[at].slot.upgrade();
        let ticket = idle.remove(at).ticket;
        let conn = lock_ignoring_poison(&*slot?).take()?;
        Some((conn, ticket))
    }

    /// Adds a clean connection to the pool, evicting the longest idle one if the pool is full.
    pub fn put(&self, conn: C, ticket: PoolTicket) {
        if ticket.opened.elapsed() >= AGE_MAX {
            return;
        }
        let slot = Arc::new(Mutex::new(Some(conn)));
        let weak_slot = Arc::downgrade(&slot);
        let holder = tokio::spawn(async move {
            sleep(IDLE_TIMEOUT).await;
            drop(slot);
        });
        let mut idle = self.live_entries();
        let is_compatible = |entry: &IdleConnection<C>| entry.ticket.is_compatible(&ticket);
        if idle.iter().filter(|entry| is_compatible(entry)).count() >= IDLE_MAX
            && let Some(longest) = idle.iter().position(is_compatible)
        {
            idle.remove(longest);
        }
        idle.push(IdleConnection {
            ticket,
            slot: weak_slot,
            _expiry_task: AbortOnDropHandle::new(holder),
        });
    }

    fn close(&self, pool_key: u128) -> bool {
        let mut idle = self.live_entries();
        let count = idle.len();
        idle.retain(|entry| entry.ticket.pool_key != pool_key);
        idle.len() < count
    }
}

/// Returns the pool key, a hash of the URL and password. Connections are reused only under an equal
/// key.
pub fn compute_pool_key(endpoint: &Endpoint, password: Option<&SecretString>) -> u128 {
    let mut hasher = RowHasher::default();
    hasher.cell(1, endpoint.url.as_bytes());
    match password {
        Some(password) => hasher.cell(1, password.expose_secret().as_bytes()),
        None => hasher.null(),
    }
    hasher.finish()
}

/// Closes all pooled connections of an endpoint, and returns whether there were any.
pub fn close_idle(pool_key: u128) -> bool {
    DRIVER_POOL.close(pool_key) | BULK_POOL.close(pool_key)
}

/// Resets a driver connection in the background and returns it to the pool, or closes it if it
/// cannot be reused.
pub fn recycle(mut conn: DriverConnection, ticket: PoolTicket, name: String, version_num: u32) {
    let runtime = Handle::try_current().ok();
    let Some(runtime) = runtime.filter(|runtime| runtime.id() == ticket.runtime) else {
        return;
    };
    if ticket.opened.elapsed() >= AGE_MAX {
        return;
    }
    runtime.spawn(async move {
        if let Ok(Ok(true)) = timeout(
            REUSE_TIMEOUT,
            reset_connection(&mut conn, &name, version_num),
        )
        .await
        {
            DRIVER_POOL.put(conn, ticket);
        }
    });
}

/// Resets the session state, and returns whether the connection can be reused.
async fn reset_connection(
    conn: &mut PgConnection,
    name: &str,
    version_num: u32,
) -> sqlx::Result<bool> {
    own_statement_counts::record_statement(name);
    // DISCARD ALL fails inside a transaction, which prevents reuse.
    trusted_sql("DISCARD ALL").execute(&mut *conn).await?;
    // Flush the statistics as a disconnect would, because write detection on the target relies on
    // them.
    let counts = match version_num {
        150_000.. => ", pg_catalog.pg_stat_force_next_flush()",
        _ => "",
    };
    // A session that started in a read-only database stays read-only after the database setting is
    // reset.
    let sql = format!("SELECT pg_catalog.current_setting('default_transaction_read_only'){counts}");
    own_statement_counts::record_statement(name);
    let row = trusted_sql(&sql).fetch_one(conn).await?;
    Ok(to_text_row(&row).into_iter().next().flatten().as_deref() == Some("off"))
}
