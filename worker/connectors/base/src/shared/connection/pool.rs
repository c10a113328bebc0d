//! The idle connections of this process, for all engines and kinds of client. A new connection
//! costs up to ten round trips, and on PostgreSQL a process with a cold catalog cache (35 ms).
//!
//! A connector pools a connection only if it is outside a transaction, holds no lock and has had no
//! error. A task owns each pooled connection until it is taken or expires. Per endpoint, a process
//! holds at most [`UNSUITABLE_MAX`] connections more than it has used at once.

use std::any::{Any, TypeId};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use common::base::id::JobUid;
use common::row::digest::RowHasher;
use common::spec::job::Endpoint;
use secrecy::{ExposeSecret, SecretString};
use tokio::runtime::{Handle, Id};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::connection_limit;
use super::server_instance_pin::{InstanceObservation, InstancePin};
use crate::api::error::Error;

/// Time that an idle connection stays in the pool, long enough to bridge the steps of a job.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The idle timeout while connections are scarce, which only bridges consecutive work units.
const SCARCE_IDLE_TIMEOUT: Duration = Duration::from_millis(250);
/// Maximum age of a reused connection, because changed accounts and server defaults affect only new
/// sessions.
const AGE_MAX: Duration = Duration::from_secs(10);
/// Number of idle connections of other kinds that are kept when a new one must be opened.
const UNSUITABLE_MAX: usize = 4;
/// Timeout for resetting or reusing a pooled connection. A slower connection has no advantage over
/// a new one.
pub const REUSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for which a job uses an unchanged session again without a round trip.
const SETUP_VALID_FOR: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(100);

static IDLE: Mutex<Vec<IdleConnection>> = Mutex::new(Vec::new());

struct IdleConnection {
    ticket: PoolTicket,
    kind: TypeId,
    /// Makes `owner` return the connection. Dropping it makes `owner` close the connection.
    wake: oneshot::Sender<()>,
    owner: AbortOnDropHandle<Option<Box<dyn Any + Send>>>,
}

/// Returns the connections that have not expired, longest idle first.
fn idle_connections() -> MutexGuard<'static, Vec<IdleConnection>> {
    let mut idle = IDLE.lock().unwrap_or_else(PoisonError::into_inner);
    idle.retain(|entry| !entry.owner.is_finished() && entry.ticket.opened.elapsed() < AGE_MAX);
    idle
}

/// The job whose fence records a session. That job can terminate the session at any time, so no
/// other job may reuse it. The two uses are not interchangeable, because a resolve task, even a
/// stale one, terminates the sessions of all tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reservation {
    Partitions(JobUid),
    Tasks(JobUid),
}

/// The pooled connections with one URL and password.
#[derive(Clone, PartialEq, Eq)]
pub struct ConnectionPool {
    url: Arc<str>,
    password_hash: u128,
}

/// The permission of a connection to enter the pool.
pub struct PoolTicket {
    pool: ConnectionPool,
    /// The Tokio runtime to which the connection is bound.
    runtime: Id,
    opened: Instant,
    pub reservation: Option<Reservation>,
}

impl ConnectionPool {
    pub fn new(endpoint: &Endpoint, password: Option<&SecretString>) -> ConnectionPool {
        let mut hasher = RowHasher::default();
        match password {
            Some(password) => hasher.cell(1, password.expose_secret().as_bytes()),
            None => hasher.null(),
        }
        ConnectionPool {
            url: endpoint.url.as_str().into(),
            password_hash: hasher.finish(),
        }
    }

    /// Returns the ticket of a newly opened connection.
    pub fn new_ticket(&self) -> PoolTicket {
        PoolTicket {
            pool: self.clone(),
            runtime: Handle::current().id(),
            opened: Instant::now(),
            reservation: None,
        }
    }

    /// Takes a connection with this reservation, or else an unreserved one. The server may have
    /// closed it in the meantime. `None` means that the caller must connect.
    pub async fn take<C: Any>(&self, reservation: Option<&Reservation>) -> Option<(C, PoolTicket)> {
        let entry = self.remove_entry(TypeId::of::<C>(), reservation)?;
        entry.wake.send(()).ok()?;
        let connection = entry.owner.await.ok()??.downcast().ok()?;
        Some((*connection, entry.ticket))
    }

    fn remove_entry(
        &self,
        kind: TypeId,
        reservation: Option<&Reservation>,
    ) -> Option<IdleConnection> {
        let runtime = Handle::current().id();
        let mut idle = idle_connections();
        let is_own = |entry: &IdleConnection| entry.ticket.pool == *self;
        let find = |reservation: Option<&Reservation>| {
            idle.iter().rposition(|entry| {
                is_own(entry)
                    && (entry.kind, entry.ticket.runtime) == (kind, runtime)
                    && entry.ticket.reservation.as_ref() == reservation
            })
        };
        if let Some(at) = find(reservation).or_else(|| find(None)) {
            return Some(idle.remove(at));
        }
        // The caller's new connection replaces the longest idle one.
        let unsuitable = idle.iter().filter(|entry| is_own(entry)).count();
        if unsuitable > UNSUITABLE_MAX || self.lacks_room() {
            let longest_idle = idle.iter().position(is_own)?;
            idle.remove(longest_idle);
        }
        None
    }

    fn lacks_room(&self) -> bool {
        connection_limit::is_scarce(&self.url) || connection_limit::sharing(&self.url).is_crowded
    }

    /// Returns the number of the server's free connections that the leader has reserved.
    pub fn reserved_connections(&self) -> u32 {
        connection_limit::sharing(&self.url).reserved
    }

    /// Closes the endpoint's idle connections.
    pub fn close_idle(&self) {
        idle_connections().retain(|entry| entry.ticket.pool != *self);
    }

    /// Records that the server had no slot for a connection or a prepared transaction.
    pub fn record_refusal(&self, error: &Error) {
        connection_limit::record_refusal(&self.url, &error.failure);
    }

    /// Returns whether a refusal was recorded within the last seconds.
    pub fn was_just_refused(&self) -> bool {
        connection_limit::was_just_refused(&self.url)
    }

    /// Handles a "too many connections" error, and returns whether to connect again. Retries last
    /// until the idle connections of other workers have expired.
    pub async fn wait_for_free_slot(&self, error: &Error, first_attempt: Instant) -> bool {
        self.record_refusal(error);
        // Any endpoint may be on the same server.
        idle_connections().clear();
        let waited = first_attempt.elapsed();
        if waited < IDLE_TIMEOUT {
            sleep(RETRY_DELAY + waited / 2).await;
        }
        waited < IDLE_TIMEOUT
    }
}

impl PoolTicket {
    /// Adds the connection that `cleanup` returns to the pool. `cleanup` runs in the background.
    pub fn put<C: Any + Send>(self, cleanup: impl Future<Output = Option<C>> + Send + 'static) {
        let is_own_runtime =
            Handle::try_current().is_ok_and(|runtime| runtime.id() == self.runtime);
        if !is_own_runtime || self.opened.elapsed() >= AGE_MAX {
            return;
        }
        let idle_timeout = if self.pool.lacks_room() {
            SCARCE_IDLE_TIMEOUT
        } else {
            IDLE_TIMEOUT
        };
        let (wake, woken) = oneshot::channel::<()>();
        let owner = tokio::spawn(async move {
            let connection = timeout(REUSE_TIMEOUT, cleanup).await.ok()??;
            timeout(idle_timeout, woken).await.ok()?.ok()?;
            Some(Box::new(connection) as Box<dyn Any + Send>)
        });
        idle_connections().push(IdleConnection {
            ticket: self,
            kind: TypeId::of::<C>(),
            wake,
            owner: AbortOnDropHandle::new(owner),
        });
    }
}

/// The time at which a session was set up, and the server that it reached.
pub struct RecentSetup(Instant, InstanceObservation);

impl RecentSetup {
    pub fn new(instance: InstanceObservation) -> RecentSetup {
        RecentSetup(Instant::now(), instance)
    }

    /// Returns whether the setup need not be repeated. That requires a job, which retries its work
    /// if the connection has just been lost.
    pub fn is_valid_for(&self, pin: Option<&InstancePin>) -> bool {
        self.0.elapsed() < SETUP_VALID_FOR && pin.is_some_and(|pin| pin.recognizes(&self.1))
    }
}

/// Closes the connection to `url` that was last returned to the pool.
pub async fn close_newest(url: &str) {
    let owner = {
        let mut idle = idle_connections();
        let newest = idle
            .iter()
            .rposition(|entry| *entry.ticket.pool.url == *url);
        newest.map(|at| idle.remove(at).owner)
    };
    if let Some(owner) = owner {
        let _ = timeout(RETRY_DELAY, owner).await;
    }
}

/// Closes all idle connections before the process exits, so that servers log no aborted connections.
pub async fn close_all() {
    let idle = std::mem::take(&mut *idle_connections());
    let owners: Vec<_> = idle.into_iter().map(|entry| entry.owner).collect();
    let _ = timeout(RETRY_DELAY, futures::future::join_all(owners)).await;
}

/// Returns whether generated SQL may change the session beyond the current transaction. A match
/// inside a literal only causes a needless reset.
pub fn changes_session(sql: &str) -> bool {
    let changes = |statement: &str| {
        let mut words = statement.split_whitespace();
        match (words.next(), words.next()) {
            (Some("SET"), Some("LOCAL" | "TRANSACTION")) => false,
            (first, _) => matches!(first, Some("SET" | "RESET" | "CREATE" | "PREPARE" | "USE")),
        }
    };
    sql.split(';').any(changes) || sql.contains("set_config(")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connections_are_reused_only_with_the_same_kind_and_reservation() {
        let pool = ConnectionPool::new(&Endpoint::new("test://reuse"), None);
        let job = JobUid::parse("0123456789abcdef0123456789abcdef").expect("32 hex digits");
        let (tasks, partitions) = (
            Reservation::Tasks(job.clone()),
            Reservation::Partitions(job),
        );
        let mut ticket = pool.new_ticket();
        ticket.reservation = Some(tasks.clone());
        ticket.put(async { Some(7_u8) });
        assert!(pool.take::<u8>(None).await.is_none());
        assert!(pool.take::<u8>(Some(&partitions)).await.is_none());
        assert!(pool.take::<u16>(Some(&tasks)).await.is_none());
        assert!(matches!(pool.take::<u8>(Some(&tasks)).await, Some((7, _))));
    }

    #[test]
    fn settings_of_one_transaction_need_no_reset() {
        assert!(!changes_session(
            "BEGIN; SET TRANSACTION SNAPSHOT 'x'; SET LOCAL a = 1"
        ));
        assert!(changes_session("SELECT 1; RESET lc_monetary"));
        assert!(changes_session("SET SESSION TRANSACTION READ ONLY"));
    }
}
