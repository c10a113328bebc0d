//! Receives raw events from a replication slot and acknowledges positions. The connection has the
//! same value format settings as the table reader. This module does not interpret the events.
//!
//! While `synchronous_standby_names` matches Sterna, the slot advances only when a connection starts,
//! so the receiver asks to be reopened from time to time. See [`FlushReport`].

use std::time::Duration;

use common::base::error_code::Code;
use common::base::limits;
use connector_base::shared::connection::server_instance_pin::InstanceObservation;
use connector_base::shared::connection::socket_relay::Relay;
use connector_base::{Error, Result};
use futures::FutureExt;
use pgwire_replication::client::{ReplicationClient, ReplicationEvent};
use pgwire_replication::config::ReplicationConfig;
use pgwire_replication::error::PgWireError;
use pgwire_replication::lsn::Lsn;
use tokio::time::{Instant, sleep, timeout};

use super::position::SlotIdentity;
use super::slot_and_publication;
use crate::connection::copy_format::column_codec::VALUE_FORMAT_SETTINGS;
use crate::connection::quote::{ident, quote_literal};
use crate::connection::replication;
use crate::connection::session::instance_identity::RUNTIME_ID_QUERY;
use crate::connection::session::{PgEndpoint, PgSession};
use crate::connection::session_settings::SERVER_SPECIFIC_SETTINGS;
use crate::connection::startup::replication_relay::FlushReport;
use crate::connection::version::Feature;

/// Interval between standby status updates to the server. Keepalive requests are answered
/// immediately.
const STATUS_INTERVAL: Duration = Duration::from_millis(500);
/// Capacity of the queue between the connection and the decoder. It is small because a message
/// holds a row of any size, but large enough to amortize task wakeups.
const MESSAGES_MAX: usize = 32;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time to wait before terminating another session that uses the replication slot. A dead worker's
/// session ends immediately, and a short lookup by another task finishes within this time.
const SLOT_GRACE_PERIOD: Duration = Duration::from_secs(3);
/// Minimum interval between flush reports, each of which costs a query.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);
/// A new connection decodes the WAL of all open transactions again. It is kept for this multiple of
/// the time until its first change, within the following bounds.
const REOPEN_FACTOR: u32 = 10;
const REOPEN_AFTER_MIN: Duration = Duration::from_secs(10);
const REOPEN_AFTER_MAX: Duration = Duration::from_secs(300);
const MAY_BE_SYNCHRONOUS: &str = "(pg_catalog.current_setting('synchronous_standby_names') \
    ~* '[*]|[[:<:]]sterna[[:>:]]')::text";

/// An active logical replication connection.
pub(super) struct SlotReceiver {
    client: ReplicationClient,
    name: String,
    slot: String,
    retains_wal: bool,
    flush: FlushReport,
    /// The LSN up to which the slot may advance, and the last one that was reported as flushed.
    confirmed: u64,
    flushed: u64,
    /// The time and the result of the last check of `synchronous_standby_names`.
    checked_at: Option<Instant>,
    may_be_synchronous: bool,
    opened_at: Instant,
    /// The LSN from which a new connection would decode, as of the last flush.
    pub restart_lsn: Option<u64>,
    start_lsn: u64,
    /// The time that the server took to decode beyond `start_lsn`.
    startup_time: Option<Duration>,
    _relay: Relay,
}

/// The server, replication slot, publication and LSN from which streaming starts.
pub(super) struct ReplicationStart<'a> {
    pub host: &'a PgEndpoint,
    pub identity: &'a SlotIdentity,
    pub publication: &'a str,
    pub from: u64,
    /// If set, the replication slot is never advanced past this LSN.
    pub retain_from: Option<u64>,
}

impl SlotReceiver {
    /// Starts streaming from the replication slot. A session that still uses the slot after the
    /// grace period belongs to a previous owner of the task, and is terminated.
    pub(super) async fn open(
        start: ReplicationStart<'_>,
        session: &mut PgSession,
    ) -> Result<SlotReceiver> {
        let started = Instant::now();
        let deadline = started + Duration::from_millis(limits::BEGIN_DEADLINE_MS);
        let slot = &start.identity.slot;
        loop {
            let mut terminating = false;
            while slot_and_publication::is_slot_active(session, slot).await?
                && Instant::now() < deadline
            {
                if !terminating && started.elapsed() >= SLOT_GRACE_PERIOD {
                    slot_and_publication::terminate_slot_user(session, slot).await?;
                    terminating = true;
                }
                sleep(POLL_INTERVAL).await;
            }
            let within = Duration::from_millis(limits::STATEMENT_DEADLINE_MS);
            let error = match timeout(within, try_open(&start, session)).await {
                Ok(Ok(receiver)) => return Ok(receiver),
                Ok(Err(StartReplicationError::SlotInUse(error))) => error,
                Ok(Err(StartReplicationError::Other(error))) => return Err(error),
                Err(_) => {
                    let name = &start.host.name;
                    let what =
                        format!("{name}: timed out waiting for a response to START_REPLICATION");
                    return Err(Error::transient(Code::Unreachable, what));
                }
            };
            if Instant::now() >= deadline {
                return Err(error);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the next event, or `None` if none arrives within `wait`.
    pub(super) async fn next(&mut self, wait: Duration) -> Result<Option<ReplicationEvent>> {
        let received = match self.client.recv().now_or_never() {
            Some(received) => received,
            None => match timeout(wait, self.client.recv()).await {
                Ok(received) => received,
                Err(_) => return Ok(None),
            },
        };
        match received {
            Ok(Some(event)) => {
                let is_old = matches!(&event, ReplicationEvent::KeepAlive { wal_end, .. }
                    if wal_end.as_u64() <= self.start_lsn);
                if self.startup_time.is_none() && !is_old {
                    self.startup_time = Some(self.opened_at.elapsed());
                }
                Ok(Some(event))
            }
            Ok(None) => {
                let what = format!("{}: the replication stream ended unexpectedly", self.name);
                Err(Error::transient(Code::Unreachable, what))
            }
            Err(error) => Err(classify_stream_error(&error, &self.name)),
        }
    }

    /// Acknowledges `lsn`, so that the server can remove older WAL. Does nothing if the slot must
    /// not advance.
    pub(super) fn confirm(&mut self, lsn: u64) {
        if !self.retains_wal {
            self.confirmed = self.confirmed.max(lsn);
            self.client.update_applied_lsn(Lsn::from_u64(lsn));
        }
    }

    pub(crate) fn is_flush_due(&self) -> bool {
        self.confirmed > self.flushed
            && self
                .checked_at
                .is_none_or(|at| at.elapsed() >= FLUSH_INTERVAL)
    }

    /// Advances the slot to the confirmed LSN, unless a commit could take that for a standby's
    /// acknowledgement. The setting is read after those commits, so a later change cannot affect them.
    pub(super) async fn flush(&mut self, session: &mut PgSession) -> Result<()> {
        let sql = format!(
            "SELECT {MAY_BE_SYNCHRONOUS}, (SELECT (restart_lsn - '0/0')::text \
             FROM pg_catalog.pg_replication_slots WHERE slot_name = {})",
            quote_literal(&self.slot)
        );
        let mut cells = session.row(&sql).await?.into_iter().flatten();
        self.may_be_synchronous = cells.next().flatten().as_deref() != Some("false");
        self.restart_lsn = cells.next().flatten().and_then(|lsn| lsn.parse().ok());
        self.checked_at = Some(Instant::now());
        if !self.may_be_synchronous {
            self.flush.request(self.confirmed);
            self.flushed = self.confirmed;
        }
        Ok(())
    }

    pub(crate) fn is_reopen_due(&self) -> bool {
        let lifetime = self.startup_time.unwrap_or_default() * REOPEN_FACTOR;
        self.may_be_synchronous
            && self.opened_at.elapsed() >= lifetime.clamp(REOPEN_AFTER_MIN, REOPEN_AFTER_MAX)
    }

    /// Advances the slot through a new connection. `from` must lie between transactions.
    pub(super) async fn reopen(
        &mut self,
        host: &PgEndpoint,
        identity: &SlotIdentity,
        from: u64,
        session: &mut PgSession,
    ) -> Result<()> {
        self.client.abort();
        let start = ReplicationStart {
            host,
            identity,
            publication: identity.publication_name(),
            from,
            retain_from: Some(self.confirmed),
        };
        *self = Box::pin(SlotReceiver::open(start, session)).await?;
        self.retains_wal = false;
        Ok(())
    }
}

impl Drop for SlotReceiver {
    fn drop(&mut self) {
        // Abort without waiting for the server, so that the slot is free for the next reader.
        self.client.abort();
    }
}

enum StartReplicationError {
    SlotInUse(Error),
    Other(Error),
}

impl From<Error> for StartReplicationError {
    fn from(error: Error) -> StartReplicationError {
        StartReplicationError::Other(error)
    }
}

async fn try_open(
    start: &ReplicationStart<'_>,
    session: &PgSession,
) -> std::result::Result<SlotReceiver, StartReplicationError> {
    let name = start.host.name.clone();
    let named = |error: PgWireError| classify_stream_error(&error, &name);
    let (flush, confirmed) = (
        FlushReport::default(),
        start.retain_from.unwrap_or(start.from),
    );
    flush.request(confirmed);
    let (mut client, relay) =
        replication::connect_replication(start.host, streaming_config(start), flush.clone())
            .await
            .map_err(Error::from)?;
    let settings = format!("{VALUE_FORMAT_SETTINGS}; {SERVER_SPECIFIC_SETTINGS}");
    let requests = if session.server.has(Feature::ReplicationScripts) {
        vec![settings.as_str()]
    } else {
        settings.split("; ").collect()
    };
    for sql in requests {
        client.simple_query(sql).await.map_err(named)?;
    }
    let system = client.identify_system().await.map_err(named)?;
    let found = SlotIdentity {
        system: system.system_id,
        timeline: system.timeline,
        database: system.dbname.unwrap_or_default(),
        ..start.identity.clone()
    };
    start.identity.ensure_same_server(&found, &name)?;
    confirm_instance(start.host, &mut client).await?;
    client.start().await.map_err(named)?;
    match client.wait_started().await {
        Ok(()) => Ok(SlotReceiver {
            client: *client,
            name,
            slot: start.identity.slot.clone(),
            retains_wal: start.retain_from.is_some(),
            flush,
            confirmed,
            flushed: confirmed,
            checked_at: None,
            may_be_synchronous: false,
            opened_at: Instant::now(),
            start_lsn: start.from,
            restart_lsn: None,
            startup_time: None,
            _relay: relay,
        }),
        Err(PgWireError::Server(message)) if message.contains("55006") => {
            let what = format!("{name}: {message}");
            Err(StartReplicationError::SlotInUse(Error::transient(
                Code::SourceFailed,
                what,
            )))
        }
        Err(error) => Err(StartReplicationError::Other(classify_stream_error(
            &error, &name,
        ))),
    }
}

fn streaming_config(start: &ReplicationStart<'_>) -> ReplicationConfig {
    // The server folds an unquoted publication name to lower case.
    let publication = ident(start.publication);
    replication::replication_config(start.host, &start.identity.slot, &publication)
        .with_start_lsn(Lsn::from_u64(start.from))
        .with_ack_lsn(Lsn::from_u64(start.retain_from.unwrap_or(start.from)))
        .with_status_interval(STATUS_INTERVAL)
        .with_wakeup_interval(STATUS_INTERVAL)
        .with_buffer_size(MESSAGES_MAX)
}

/// Fails if the replication connection reached a different server than the job's other connections.
/// The error is transient, because the next attempt starts with a driver session, which recognizes
/// a restart.
async fn confirm_instance(host: &PgEndpoint, client: &mut ReplicationClient) -> Result<()> {
    let Some(pin) = host.instance.as_ref().filter(|pin| !pin.is_unidentified()) else {
        return Ok(());
    };
    let result = client.simple_query(RUNTIME_ID_QUERY).await;
    let row = result
        .map_err(|error| classify_stream_error(&error, &host.name))?
        .concat();
    let texts = row
        .iter()
        .map(|cell| Some(String::from_utf8_lossy(cell.as_ref()?).into_owned()));
    let sighting = InstanceObservation::parse(&texts.collect::<Vec<_>>());
    if pin.recognizes(&sighting) {
        return Ok(());
    }
    let what = format!(
        "{}: the replication connection reached a different server ({}) than the job's other connections",
        host.name, sighting.runtime_id
    );
    Err(Error::transient(Code::SourceOther, what))
}

/// Maps a replication client error to a retry class and error code, keeping the server's message.
fn classify_stream_error(error: &PgWireError, name: &str) -> Error {
    let what = format!("{name}: {error}");
    let PgWireError::Server(message) = error else {
        return match error {
            PgWireError::MessageTooLarge { .. } => Error::permanent(Code::UnsupportedType, what),
            PgWireError::Protocol(_) => Error::permanent(Code::SourceFailed, what),
            _ => Error::transient(Code::Unreachable, what),
        };
    };
    let is = |states: &[&str]| states.iter().any(|state| message.contains(state));
    if is(&["SQLSTATE 28"]) {
        Error::permanent(Code::AccessDenied, what)
    } else if is(&["SQLSTATE 42501"]) {
        Error::permanent(Code::Privileges, what)
    } else if is(&["SQLSTATE 42704", "SQLSTATE 58P01", "SQLSTATE 55000"]) {
        // The slot or publication does not exist, required WAL was removed, or the slot was
        // invalidated.
        Error::permanent(Code::LogLost, what)
    } else if is(&["SQLSTATE 57P", "SQLSTATE 08", "SQLSTATE 53"]) {
        Error::transient(Code::Unreachable, what)
    } else {
        Error::transient(Code::SourceFailed, what)
    }
}
