//! Receives raw events from a replication slot and acknowledges positions. The connection has the
//! same value format settings as the table reader. This module does not interpret the events.

use std::time::Duration;

use common::code::Code;
use common::limits;
use futures::FutureExt;
use pgwire_replication::client::{ReplicationClient, ReplicationEvent};
use pgwire_replication::config::ReplicationConfig;
use pgwire_replication::error::PgWireError;
use pgwire_replication::lsn::Lsn;
use tokio::time::{Instant, sleep, timeout};

use super::super::session::instance::SIGHTING;
use super::super::session::{Host, Session};
use super::super::types::VALUES_PINNED;
use super::place::Identity;
use super::{passage, slot};
use crate::connector::instance::Sighting;
use crate::connector::relay::Relay;
use crate::connector::{Error, Result};

/// Interval between standby status updates to the server. Keepalive requests are answered
/// immediately.
const STATUS_INTERVAL: Duration = Duration::from_millis(500);
/// Capacity of the queue between the connection and the decoder. It is small because a message
/// holds a row of any size, but large enough to amortize task wakeups.
const MESSAGES_MAX: usize = 32;
const LOOK_AGAIN: Duration = Duration::from_millis(50);
/// Time to wait before terminating another session that uses the replication slot. A dead worker's
/// session ends immediately, and a short lookup by another task finishes within this time.
const OTHERS_TURN: Duration = Duration::from_secs(3);

/// An active logical replication connection.
pub struct Feed {
    client: ReplicationClient,
    name: String,
    stays: bool,
    _relay: Relay,
}

/// The server, replication slot, publication and LSN from which streaming starts.
pub struct Start<'a> {
    pub host: &'a Host,
    pub identity: &'a Identity,
    pub publication: &'a str,
    pub from: u64,
    /// If set, the replication slot is never advanced past this LSN.
    pub kept_from: Option<u64>,
}

impl Feed {
    /// Starts streaming from the replication slot. A session that still uses the slot after the
    /// grace period belongs to a previous owner of the task, and is terminated.
    pub async fn open(start: Start<'_>, session: &mut Session) -> Result<Feed> {
        let began = Instant::now();
        let deadline = began + Duration::from_millis(limits::BEGIN_DEADLINE_MS);
        let slot = &start.identity.slot;
        loop {
            let mut ending = false;
            while slot::is_in_use(session, slot).await? && Instant::now() < deadline {
                if !ending && began.elapsed() >= OTHERS_TURN {
                    slot::end_user(session, slot).await?;
                    ending = true;
                }
                sleep(LOOK_AGAIN).await;
            }
            let within = Duration::from_millis(limits::STATEMENT_DEADLINE_MS);
            let error = match timeout(within, try_open(&start, session)).await {
                Ok(Ok(feed)) => return Ok(feed),
                Ok(Err(Refused::InUse(error))) => error,
                Ok(Err(Refused::Other(error))) => return Err(error),
                Err(_) => {
                    let name = &start.host.name;
                    let what = format!("{name}: timed out waiting for a response to START_REPLICATION");
                    return Err(Error::transient(Code::Unreachable, what));
                }
            };
            if Instant::now() >= deadline {
                return Err(error);
            }
            sleep(LOOK_AGAIN).await;
        }
    }

    /// Returns the next event, or `None` if none arrives within `wait`.
    pub async fn next(&mut self, wait: Duration) -> Result<Option<ReplicationEvent>> {
        let received = match self.client.recv().now_or_never() {
            Some(received) => received,
            None => match timeout(wait, self.client.recv()).await {
                Ok(received) => received,
                Err(_) => return Ok(None),
            },
        };
        match received {
            Ok(Some(event)) => Ok(Some(event)),
            Ok(None) => {
                let what = format!("{}: the replication stream ended unexpectedly", self.name);
                Err(Error::transient(Code::Unreachable, what))
            }
            Err(error) => Err(classify(&error, &self.name)),
        }
    }

    /// Acknowledges `lsn`, so that the server can remove older WAL. Does nothing if the slot must
    /// not advance.
    pub fn confirm(&self, lsn: u64) {
        if !self.stays {
            self.client.update_applied_lsn(Lsn::from_u64(lsn));
        }
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        // Abort without waiting for the server, so that the slot is free for the next reader.
        self.client.abort();
    }
}

enum Refused {
    InUse(Error),
    Other(Error),
}

impl From<Error> for Refused {
    fn from(error: Error) -> Refused {
        Refused::Other(error)
    }
}

async fn try_open(start: &Start<'_>, session: &Session) -> std::result::Result<Feed, Refused> {
    let name = start.host.name.clone();
    let named = |error: PgWireError| classify(&error, &name);
    let (mut client, relay) = passage::connect(start.host, config(start))
        .await
        .map_err(Error::from)?;
    client.simple_query(VALUES_PINNED).await.map_err(named)?;
    if session.facts.server_encoding == "SQL_ASCII" {
        let sql = "SET client_encoding = 'SQL_ASCII'";
        client.simple_query(sql).await.map_err(named)?;
    }
    let system = client.identify_system().await.map_err(named)?;
    let found = Identity {
        system: system.system_id,
        timeline: system.timeline.to_string(),
        slot: start.identity.slot.clone(),
        database: system.dbname.unwrap_or_default(),
    };
    start.identity.check(&found, &name)?;
    confirm_instance(start.host, &mut client).await?;
    client.start().await.map_err(named)?;
    match client.wait_started().await {
        Ok(()) => Ok(Feed {
            client: *client,
            name,
            stays: start.kept_from.is_some(),
            _relay: relay,
        }),
        Err(PgWireError::Server(said)) if said.contains("55006") => {
            let what = format!("{name}: {said}");
            Err(Refused::InUse(Error::transient(Code::SourceFailed, what)))
        }
        Err(error) => Err(Refused::Other(classify(&error, &name))),
    }
}

fn config(start: &Start<'_>) -> ReplicationConfig {
    passage::config(start.host, &start.identity.slot, start.publication)
        .with_start_lsn(Lsn::from_u64(start.from))
        .with_ack_lsn(Lsn::from_u64(start.kept_from.unwrap_or(start.from)))
        .with_status_interval(STATUS_INTERVAL)
        .with_wakeup_interval(STATUS_INTERVAL)
        .with_buffer_size(MESSAGES_MAX)
}

/// Fails if the replication connection reached a different server than the job's other connections.
/// The error is transient, because the next attempt starts with a driver session, which recognizes
/// a restart.
async fn confirm_instance(host: &Host, client: &mut ReplicationClient) -> Result<()> {
    let Some(pin) = host.instance.as_ref().filter(|pin| !pin.is_unidentified()) else {
        return Ok(());
    };
    let result = client.simple_query(SIGHTING).await;
    let row = result
        .map_err(|error| classify(&error, &host.name))?
        .concat();
    let texts = row
        .iter()
        .map(|cell| Some(String::from_utf8_lossy(cell.as_ref()?).into_owned()));
    let sighting = Sighting::parse(&texts.collect::<Vec<_>>());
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
fn classify(error: &PgWireError, name: &str) -> Error {
    let what = format!("{name}: {error}");
    let PgWireError::Server(said) = error else {
        return match error {
            PgWireError::MessageTooLarge { .. } => Error::permanent(Code::UnsupportedType, what),
            PgWireError::Protocol(_) => Error::permanent(Code::SourceFailed, what),
            _ => Error::transient(Code::Unreachable, what),
        };
    };
    let is = |states: &[&str]| states.iter().any(|state| said.contains(state));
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
