//! Passes a replication connection from one change stream to the next across a schema change.
//!
//! A new connection decodes the WAL again from the slot's restart LSN. After a table rewrite that is all
//! of the rewrite's WAL, and no change arrives meanwhile. A stream that ends soon after a schema
//! change therefore leaves its connection open for a successor in the same process.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use connector_base::Result;
use pgwire_replication::client::ReplicationEvent;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use super::position::SlotIdentity;
use super::replayable_events::ReplayableEvents;
use super::slot_receiver::{ReplicationStart, SlotReceiver};
use crate::connection::session::PgSession;

/// The amount of WAL from which decoding it again takes about a second.
const EXPENSIVE_WAL_BYTES: u64 = 128 << 20;
/// The time after a schema change during which streams pass the connection on.
const HANDOVER_PERIOD: Duration = Duration::from_secs(60);
/// The time for which a connection waits for a successor. Another process terminates it sooner.
const IDLE_MAX: Duration = Duration::from_secs(15);

/// The connections that wait for a successor, by slot name, with the time at which they began to.
static IDLE: Mutex<BTreeMap<String, (Instant, Box<Connection>)>> = Mutex::new(BTreeMap::new());

/// The time of the last schema change, by slot name.
static SCHEMA_CHANGES: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Records that a stream or a trace has found a schema change, for which the slot's stream will end.
pub(crate) fn record_schema_change(slot: &str) {
    lock(&SCHEMA_CHANGES).insert(slot.to_owned(), Instant::now());
}

fn has_recent_schema_change(slot: &str) -> bool {
    let mut changes = lock(&SCHEMA_CHANGES);
    changes.retain(|_, at| at.elapsed() < HANDOVER_PERIOD);
    changes.contains_key(slot)
}

struct Connection {
    receiver: SlotReceiver,
    events: ReplayableEvents,
    /// The address and the identity of the server.
    server: (String, SlotIdentity),
}

/// The replication connection of a change stream.
pub(super) struct SharedConnection {
    slot: String,
    /// `None` only while it is being dropped.
    connection: Option<Box<Connection>>,
}

impl SharedConnection {
    /// Takes over the slot's idle connection if it has all events from `start.from` on, or else connects.
    pub(super) async fn open(start: ReplicationStart<'_>, session: &mut PgSession) -> Result<Self> {
        let slot = start.identity.slot.clone();
        let server = (start.host.name.clone(), start.identity.clone());
        let idle = lock(&IDLE).remove(&slot);
        let idle = idle.and_then(|(_, mut connection)| {
            let fits = connection.server == server && start.retain_from.is_none();
            (fits && connection.events.rewind(start.from)).then_some(connection)
        });
        let connection = if let Some(connection) = idle {
            tracing::debug!(
                slot,
                "continuing on the replication connection of the previous stream"
            );
            connection
        } else {
            Box::new(Connection {
                receiver: SlotReceiver::open(start, session).await?,
                events: ReplayableEvents::default(),
                server,
            })
        };
        let connection = Some(connection);
        Ok(Self { slot, connection })
    }

    fn connection(&mut self) -> &mut Connection {
        self.connection.as_mut().expect("only `drop` takes it")
    }

    pub(super) fn receiver(&mut self) -> &mut SlotReceiver {
        &mut self.connection().receiver
    }

    /// See [`SlotReceiver::next`].
    pub(super) async fn next(&mut self, wait: Duration) -> Result<Option<ReplicationEvent>> {
        let connection = self.connection();
        if let Some(event) = connection.events.next() {
            return Ok(Some(event));
        }
        let received = connection.receiver.next(wait).await;
        if let Some(event) =
            received.inspect_err(|_| connection.events = ReplayableEvents::default())?
        {
            let restart = connection.receiver.restart_lsn;
            let is_expensive = |lsn| restart.is_some_and(|from| lsn > from + EXPENSIVE_WAL_BYTES);
            connection.events.push(event, is_expensive);
        }
        Ok(connection.events.next())
    }

    /// See [`SlotReceiver::confirm`].
    pub(super) fn confirm(&mut self, lsn: u64) {
        self.connection().events.discard_before(lsn);
        self.receiver().confirm(lsn);
    }

    /// Forgets the events, because the receiver is about to connect again.
    pub(super) fn forget_events(&mut self) {
        self.connection().events = ReplayableEvents::default();
    }
}

impl Drop for SharedConnection {
    fn drop(&mut self) {
        let connection = self.connection.take_if(|connection| {
            has_recent_schema_change(&self.slot) && connection.events.can_rewind()
        });
        if let Some((connection, runtime)) = connection.zip(Handle::try_current().ok()) {
            lock(&IDLE).insert(self.slot.clone(), (Instant::now(), connection));
            runtime.spawn(async {
                sleep(IDLE_MAX).await;
                lock(&IDLE).retain(|_, (since, _)| since.elapsed() < IDLE_MAX);
            });
        }
    }
}
