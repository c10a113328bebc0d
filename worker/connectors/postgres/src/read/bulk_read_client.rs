//! A minimal protocol client for bulk reads. It parses COPY TO STDOUT data in the socket buffer
//! ([`BufferedSocket`]) without allocating a message per row, and can fetch a SELECT through a
//! [`Portal`].
//!
//! It supports only session settings and sequential reads. If [`PgBulkConnection::open`] fails, the
//! caller opens a driver session, which reports the error.

use std::io;
use std::time::Duration;

use common::base::limits;
use connector_base::shared::connection::buffered_socket::BufferedSocket;
use connector_base::shared::connection::own_statement_counts;
use connector_base::shared::connection::pool::{self, PoolTicket};
use connector_base::shared::connection::server_instance_pin::{InstanceObservation, number_column};
use connector_base::shared::lock_yield::SessionWatch;
use connector_base::{MemoryReservation, Result, Role};
use pgwire_replication::protocol::framing;
use tokio::time::{Instant, timeout};

use super::portal_fetch::{self, Portal};
use crate::connection::session::instance_identity::RUNTIME_ID_QUERY;
use crate::connection::session::{PgEndpoint, PgPurpose, pooler_detection};
use crate::connection::session_settings::{RESTORE_SEARCH_PATH, session_settings};
use crate::connection::startup::Protocol;
use crate::connection::version::ServerVersion;
use crate::error::{PgError, classify_response};

/// Size of a protocol message header: one type byte and a four-byte length.
const HEADER_BYTES: usize = 5;
/// Number of round trips used to measure network latency. The fastest one counts.
const LATENCY_SAMPLES: u32 = 3;

/// A connection for bulk reads that bypasses the SQL driver.
pub(crate) struct PgBulkConnection {
    pub version: ServerVersion,
    wire: BufferedSocket,
    name: String,
    role: Role,
    portal: Option<Portal>,
    /// The network round-trip time, once it has been measured.
    round_trip: Option<Duration>,
    ticket: Option<PoolTicket>,
    /// The server that this connection reached, if a job has asked.
    instance: Option<InstanceObservation>,
    /// Whether a statement has changed the session's settings.
    is_modified: bool,
    /// Statements to send with the next query, each followed by a semicolon.
    deferred: String,
    /// The backend's process ID.
    pid: u64,
    watch: SessionWatch,
}

/// The reason why [`PgBulkConnection::fill`] returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FillStatus {
    /// The consumer has enough data; more rows may follow.
    Enough,
    /// The portal is suspended until more rows are requested.
    Suspended,
    /// The statement has completed.
    Ended,
}

impl PgBulkConnection {
    /// Takes a pooled connection or opens a new one, with the session settings of
    /// [`PgPurpose::Read`]. Returns `None` if the caller must use the SQL driver instead.
    pub(crate) async fn open(host: &PgEndpoint, role: Role) -> Option<PgBulkConnection> {
        let options = host.options.chosen()?;
        // Settings must not leak to other clients of a transaction pooler, so the driver must first
        // rule out such a pooler.
        if !pooler_detection::has_dedicated_sessions(&options.name()) {
            return None;
        }
        if let Some((mut rows, ticket)) = host.pool.take::<PgBulkConnection>(None).await {
            (rows.role, rows.ticket) = (role, Some(ticket));
            if rows.wire.is_idle()
                && let Ok(Some(rows)) = timeout(pool::REUSE_TIMEOUT, rows.configure(host)).await
            {
                return Some(rows);
            }
            // If one pooled connection is dead, the others probably are too.
            host.pool.close_idle();
        }
        let deadline = Duration::from_millis(limits::CONNECT_DEADLINE_MS);
        let connecting = Box::pin(options.connect(Protocol::Sql));
        let established = timeout(deadline, connecting).await.ok()?.ok()?;
        // The server counts session startup as a transaction.
        own_statement_counts::record_statement(&host.name);
        let rows = PgBulkConnection {
            version: established.version(),
            wire: established.wire,
            name: host.name.clone(),
            role,
            portal: None,
            round_trip: None,
            ticket: Some(host.pool.new_ticket()),
            instance: None,
            is_modified: true,
            deferred: String::new(),
            pid: 0,
            watch: SessionWatch::default(),
        };
        rows.configure(host).await
    }

    /// Applies the session settings in one round trip, unless they are still in effect. Returns
    /// `None` unless this connection reached the server instance that the job is pinned to.
    async fn configure(mut self, host: &PgEndpoint) -> Option<PgBulkConnection> {
        let pin = host.instance.as_ref().filter(|pin| !pin.is_unidentified());
        if self.is_modified || (pin.is_some() && self.instance.is_none()) {
            let settings = session_settings(PgPurpose::Read, Role::Source);
            let identity = pin.map_or("SELECT NULL, NULL", |_| RUNTIME_ID_QUERY);
            let sql = format!(
                "RESET ALL; {settings}; {RESTORE_SEARCH_PATH}; COPY ({identity}, \
                 pg_catalog.pg_backend_pid()) TO STDOUT"
            );
            let row = self
                .copied_row(&sql, limits::STATEMENT_DEADLINE_MS)
                .await
                .ok()?;
            self.instance = pin.map(|_| InstanceObservation::parse(&row));
            self.pid = number_column(&row, 2);
            self.is_modified = false;
        }
        self.watch = SessionWatch::new(host, self.pid);
        self.watch.set_active();
        match pin {
            Some(pin) if !pin.recognizes(self.instance.as_ref()?) => None,
            _ => Some(self),
        }
    }

    /// Sets the time for which the server may send nothing.
    pub(crate) fn set_read_deadline(&mut self, deadline_ms: u64) {
        self.wire.read_deadline_ms = deadline_ms;
    }

    /// Sets the memory budget from which large rows reserve space before they are read.
    pub(crate) fn with_memory_budget(mut self, reservation: MemoryReservation) -> PgBulkConnection {
        self.wire.reservation = reservation;
        self
    }

    /// Runs statements that return no rows in the round trip of the next query, which fails if they do.
    pub(crate) fn defer(&mut self, sql: &str) {
        self.deferred.extend([sql, "; "]);
    }

    /// Runs statements and discards their results.
    pub(crate) async fn run(&mut self, sql: &str) -> Result<()> {
        self.send_query(sql).await?;
        self.drain().await
    }

    /// Runs a SELECT of one row whose values need no escaping in COPY's text format.
    pub(crate) async fn row_within(
        &mut self,
        select: &str,
        deadline_ms: u64,
    ) -> Result<Vec<Option<String>>> {
        self.copied_row(&format!("COPY ({select}) TO STDOUT"), deadline_ms)
            .await
    }

    /// Runs statements of which at most one is a COPY of one row, and returns that row.
    async fn copied_row(&mut self, sql: &str, deadline_ms: u64) -> Result<Vec<Option<String>>> {
        let usual_ms = std::mem::replace(&mut self.wire.read_deadline_ms, deadline_ms);
        self.send_query(sql).await?;
        let mut line = Vec::new();
        let reading = self.fill(|chunk| {
            line.extend_from_slice(chunk);
            Ok(false)
        });
        reading.await?;
        self.wire.read_deadline_ms = usual_ms;
        let line = String::from_utf8_lossy(line.trim_ascii_end());
        Ok(line
            .split('\t')
            .map(|cell| (cell != "\\N").then(|| cell.to_owned()))
            .collect())
    }

    async fn drain(&mut self) -> Result<()> {
        while self.fill(|_| Ok(false)).await? != FillStatus::Ended {}
        Ok(())
    }

    /// Sends a query, usually COPY TO STDOUT, whose rows are then read with
    /// [`PgBulkConnection::fill`].
    pub(crate) async fn send_query(&mut self, sql: &str) -> Result<()> {
        let sql = &(std::mem::take(&mut self.deferred) + sql);
        own_statement_counts::record_statement(&self.name);
        self.is_modified |= pool::changes_session(sql);
        let mut query = Vec::with_capacity(sql.len() + 16);
        let sent = async {
            framing::write_query(&mut query, sql)
                .await
                .map_err(to_io_error)?;
            self.wire.send(&query).await
        };
        Ok(sent.await.map_err(|error| self.io_error(&error))?)
    }

    /// Starts a SELECT whose rows [`PgBulkConnection::fill`] returns in the binary COPY format. With
    /// `commits`, the same round trip ends the transaction.
    pub(crate) async fn send_select(
        &mut self,
        select: &str,
        formats: &[u16],
        commits: bool,
    ) -> Result<()> {
        if !self.deferred.is_empty() {
            self.run("").await?;
        }
        own_statement_counts::record_statement(&self.name);
        let mut messages = portal_fetch::parse_and_execute(select, formats);
        if commits {
            messages.extend(portal_fetch::parse_and_execute("COMMIT", &[]));
        }
        messages.extend(portal_fetch::SYNC);
        self.portal.insert(Portal::new(true)).needs_sync = false;
        self.send(&messages).await
    }

    /// Opens a portal for a SELECT. [`PgBulkConnection::request_rows`] requests its rows, and
    /// [`PgBulkConnection::fill`] returns them in the COPY format, which is binary with `formats`.
    pub(crate) async fn open_portal(
        &mut self,
        select: &str,
        formats: Option<&[u16]>,
    ) -> Result<()> {
        if !self.deferred.is_empty() {
            self.run("").await?;
        }
        if self.round_trip.is_none() {
            for _ in 0..LATENCY_SAMPLES {
                let sent_at = Instant::now();
                self.send(&portal_fetch::SYNC).await?;
                self.drain().await?;
                let fastest = self.round_trip.unwrap_or(Duration::MAX);
                self.round_trip = Some(fastest.min(sent_at.elapsed()));
            }
        }
        own_statement_counts::record_statement(&self.name);
        self.portal = Some(Portal::new(formats.is_some()));
        let formats = formats.unwrap_or_default();
        self.send(&portal_fetch::parse_and_bind(select, formats))
            .await
    }

    /// Requests the next `rows` rows from the portal, or all remaining rows for 0.
    pub(crate) async fn request_rows(&mut self, rows: u32) -> Result<()> {
        self.send(&portal_fetch::execute_and_flush(rows)).await
    }

    /// Returns the measured network round-trip time.
    pub(crate) fn round_trip(&self) -> Duration {
        self.round_trip.unwrap_or_default()
    }

    async fn send(&mut self, message: &[u8]) -> Result<()> {
        let sent = self.wire.send(message).await;
        Ok(sent.map_err(|error| self.io_error(&error))?)
    }

    /// Passes chunks of row data to the callback until it returns `true`, the portal is suspended
    /// or the statement ends.
    pub(crate) async fn fill(
        &mut self,
        mut take: impl FnMut(&[u8]) -> Result<bool>,
    ) -> Result<FillStatus> {
        let mut copied = Vec::new();
        loop {
            let (mut taken, mut enough, mut is_over) = (0, false, false);
            let mut outcome = None;
            while let Some((kind, body)) = parse_message(&self.wire.buffered()[taken..]) {
                taken += HEADER_BYTES + body.len();
                match (kind, &mut self.portal) {
                    (b'd', _) => enough = take(body)?,
                    (b'D', Some(portal)) if portal.has_copy_format() => enough = take(body)?,
                    (b'D', Some(portal)) => {
                        if portal.convert_row(body, &mut copied) == body.len()
                            && portal.is_between_rows()
                        {
                            enough = take(&copied)?;
                        } else {
                            outcome = Some(Err(self.io_error(&protocol_error())));
                        }
                    }
                    (b's', _) => outcome = Some(Ok(FillStatus::Suspended)),
                    (b'C', Some(_)) => is_over = true,
                    (b'E', _) => outcome = Some(Err(self.server_error(body))),
                    (b'Z', _) => outcome = Some(Ok(FillStatus::Ended)),
                    (b'N', _) if reports_corruption(body) => {
                        outcome = Some(Err(self.server_error(body)))
                    }
                    // Ignore other notices and messages without row data.
                    _ => {}
                }
                if enough || is_over || outcome.is_some() {
                    break;
                }
            }
            self.wire.consume(taken);
            if let Some(outcome) = outcome {
                return Ok(outcome?);
            }
            if enough {
                return Ok(FillStatus::Enough);
            }
            if is_over && let Some(portal) = self.portal.take() {
                if portal.needs_sync {
                    self.send(&portal_fetch::SYNC).await?;
                }
                take(&portal.into_trailer())?;
            }
            if taken > 0 {
                continue;
            }
            if self.wait_for_data(&mut take).await? {
                return Ok(FillStatus::Enough);
            }
        }
    }

    /// Waits for a complete message. A large row is instead streamed to the callback as it arrives,
    /// so that it is not buffered twice. Returns `true` if the callback has enough data.
    async fn wait_for_data(
        &mut self,
        take: &mut impl FnMut(&[u8]) -> Result<bool>,
    ) -> Result<bool> {
        let waited = self.wire.fill_to(HEADER_BYTES).await;
        waited.map_err(|error| self.io_error(&error))?;
        let header = self.wire.buffered();
        let is_long_row =
            |length: &usize| matches!(header[0], b'd' | b'D') && *length > limits::LONG_ROW_BYTES;
        let Some(mut left) = body_length(header).filter(is_long_row) else {
            let waited = wait_for_message(&mut self.wire).await;
            waited.map_err(|error| self.io_error(&error))?;
            return Ok(false);
        };
        self.wire.reservation.make(HEADER_BYTES + left).await;
        self.wire.consume(HEADER_BYTES);
        let mut copied = Vec::new();
        loop {
            let waited = self
                .wire
                .fill_to(left.min(portal_fetch::LENGTH_FIELD_BYTES))
                .await;
            waited.map_err(|error| self.io_error(&error))?;
            let chunk = &self.wire.buffered()[..left.min(self.wire.buffered().len())];
            let (taken, enough) = match &mut self.portal {
                Some(portal) => (portal.convert_row(chunk, &mut copied), take(&copied)?),
                None => (chunk.len(), take(chunk)?),
            };
            self.wire.consume(taken);
            left -= taken;
            if left == 0 && self.portal.as_ref().is_none_or(Portal::is_between_rows) {
                return Ok(enough);
            }
            if left == 0 || taken == 0 {
                return Err(self.io_error(&protocol_error()).into());
            }
        }
    }

    /// Returns the connection to the pool. Every statement must have been read to its end.
    pub(crate) fn return_to_pool(mut self) {
        self.watch = SessionWatch::default();
        self.deferred.clear();
        self.set_read_deadline(limits::TRANSFER_DEADLINE_MS);
        self.wire.reservation = MemoryReservation::default();
        if let Some(ticket) = self.ticket.take() {
            ticket.put(async { Some(self) });
        }
    }

    fn server_error(&self, body: &[u8]) -> PgError {
        classify_response(body, &self.name, self.role)
    }

    fn io_error(&self, error: &io::Error) -> PgError {
        PgError::unreachable(format!("{}: {error}", self.name))
    }
}

async fn wait_for_message(wire: &mut BufferedSocket) -> io::Result<()> {
    wire.fill_to(HEADER_BYTES).await?;
    let length = body_length(wire.buffered()).ok_or_else(protocol_error)?;
    wire.fill_to(HEADER_BYTES + length).await
}

/// Returns the type and body of the first message in `bytes`, if it is complete.
fn parse_message(bytes: &[u8]) -> Option<(u8, &[u8])> {
    let length = body_length(bytes.get(..HEADER_BYTES)?)?;
    Some((bytes[0], bytes.get(HEADER_BYTES..HEADER_BYTES + length)?))
}

/// Returns the length of a message body. The length field in the header includes its own four
/// bytes.
fn body_length(header: &[u8]) -> Option<usize> {
    let length = u32::from_be_bytes([header[1], header[2], header[3], header[4]]);
    (length as usize).checked_sub(4)
}

/// Returns whether a notice has an SQLSTATE of class XX. With `zero_damaged_pages` or
/// `ignore_checksum_failure`, the server only warns about the rows that it skips or cannot trust.
fn reports_corruption(notice: &[u8]) -> bool {
    notice
        .split(|byte| *byte == 0)
        .any(|field| field.starts_with(b"CXX"))
}

fn protocol_error() -> io::Error {
    io::ErrorKind::InvalidData.into()
}

fn to_io_error(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::other(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_complete_messages() {
        let bytes = [b'd', 0, 0, 0, 6, b'a', b'\n', b'd'];
        assert_eq!(parse_message(&bytes), Some((b'd', &b"a\n"[..])));
        assert_eq!(parse_message(&bytes[..6]), None);
        assert_eq!(parse_message(&bytes[7..]), None);
        assert_eq!(
            parse_message(&[b'd', 0, 0, 0, 3, 0]),
            None,
            "a length field below 4 is invalid"
        );
    }
}
