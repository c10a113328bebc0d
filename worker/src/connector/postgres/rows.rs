//! A minimal protocol client for bulk reads. It parses COPY TO STDOUT data in the socket buffer
//! ([`Wire`]) without allocating a message per row, and can fetch a SELECT in portions through a
//! [`Portal`].
//!
//! It supports only session settings and sequential reads. If [`Rows::open`] fails, the caller
//! opens a driver session, which reports the error.

use std::io;
use std::time::Duration;

use common::limits;
use pgwire_replication::protocol::framing;
use tokio::time::{Instant, timeout};

use super::connect::Protocol;
use super::error::{Failed, classify_response};
use super::portal::{self, Portal};
use super::session::instance::SIGHTING;
use super::session::pooler;
use super::session::resting::{self, READERS, Ticket};
use super::session::{Duty, Host};
use super::settings::{OWN_PATH, pinned, pinned_of};
use crate::connector::instance::Sighting;
use crate::connector::wire::Wire;
use crate::connector::{Result, Role, Room, own};

/// Size of a protocol message header: one type byte and a four-byte length.
const HEADER: usize = 5;
/// Number of round trips used to measure network latency. The fastest one counts.
const ANSWERS: u32 = 3;

/// A connection for bulk reads that bypasses the SQL driver.
pub struct Rows {
    wire: Wire,
    name: String,
    role: Role,
    portal: Option<Portal>,
    /// The network round-trip time, once it has been measured.
    way: Option<Duration>,
    ticket: Ticket,
    /// The SET statements that depend on the server's version and encoding.
    pins: String,
}

/// The reason why [`Rows::fill`] returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Filled {
    /// The consumer has enough data; more rows may follow.
    Enough,
    /// The portal is suspended until more rows are requested.
    Paused,
    /// The statement has completed.
    Ended,
}

impl Rows {
    /// Takes a pooled connection or opens a new one, with the session settings of [`Duty::Read`].
    /// Returns `None` if the caller must use the SQL driver instead.
    pub async fn open(host: &Host, role: Role) -> Option<Rows> {
        // Settings must not leak to other clients of a transaction pooler, so the driver must first
        // rule out such a pooler.
        if !pooler::is_known(&host.name) {
            return None;
        }
        if let Some(((wire, pins), ticket)) = READERS.take(host.whose, None) {
            let woken = Rows::new(host, role, wire, pins, ticket).pinned(host);
            if let Ok(Some(rows)) = timeout(resting::ANSWER_WAIT, woken).await {
                return Some(rows);
            }
            // If one pooled connection is dead, the others probably are too.
            resting::close(host.whose);
        }
        let deadline = Duration::from_millis(limits::CONNECT_DEADLINE_MS);
        let connecting = Box::pin(host.link.connect(Protocol::Sql));
        let established = timeout(deadline, connecting).await.ok()?.ok()?;
        let mut server = Server::default();
        established.parameters().for_each(|body| server.note(body));
        let wire = established.wire;
        // The server counts session startup as a transaction.
        own::count(&host.name);
        let mut more = pinned_of(server.version_num, &server.encoding);
        more.push(OWN_PATH);
        let rows = Rows::new(host, role, wire, more.join("; "), Ticket::new(host.whose));
        rows.pinned(host).await
    }

    fn new(host: &Host, role: Role, wire: Wire, pins: String, ticket: Ticket) -> Rows {
        Rows {
            wire,
            name: host.name.clone(),
            role,
            portal: None,
            way: None,
            ticket,
            pins,
        }
    }

    async fn pinned(mut self, host: &Host) -> Option<Rows> {
        self.run(&pinned(Duty::Read, Role::Source)).await.ok()?;
        self.confirm_instance(host).await?;
        let pins = self.pins.clone();
        self.run(&pins).await.ok().map(|()| self)
    }

    /// Sets the memory budget from which large rows reserve space before they are read.
    pub fn within(mut self, room: Room) -> Rows {
        self.wire.room = room;
        self
    }

    /// Runs statements and discards their results.
    pub async fn run(&mut self, sql: &str) -> Result<()> {
        self.ask(sql).await?;
        self.end().await
    }

    /// Returns `None` unless this connection reached the server instance that the job is pinned to.
    async fn confirm_instance(&mut self, host: &Host) -> Option<()> {
        let Some(pin) = host.instance.as_ref().filter(|pin| !pin.is_unidentified()) else {
            return Some(());
        };
        let row = self
            .row_within(SIGHTING, limits::STATEMENT_DEADLINE_MS)
            .await
            .ok()?;
        pin.recognizes(&Sighting::parse(&row)).then_some(())
    }

    /// Runs a SELECT of one row whose values need no escaping in COPY's text format.
    pub async fn row_within(
        &mut self,
        select: &str,
        deadline_ms: u64,
    ) -> Result<Vec<Option<String>>> {
        let usual_ms = std::mem::replace(&mut self.wire.read_deadline_ms, deadline_ms);
        self.ask(&format!("COPY ({select}) TO STDOUT")).await?;
        let mut line = Vec::new();
        let reading = self.fill(|piece| {
            line.extend_from_slice(piece);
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

    async fn end(&mut self) -> Result<()> {
        while self.fill(|_| Ok(false)).await? != Filled::Ended {}
        Ok(())
    }

    /// Sends a query, usually COPY TO STDOUT, whose rows are then read with [`Rows::fill`].
    pub async fn ask(&mut self, sql: &str) -> Result<()> {
        own::count(&self.name);
        let mut query = Vec::with_capacity(sql.len() + 16);
        let sent = async {
            framing::write_query(&mut query, sql).await.map_err(other)?;
            self.wire.send(&query).await
        };
        Ok(sent.await.map_err(|error| self.broken(&error))?)
    }

    /// Opens a portal for a SELECT. [`Rows::more`] requests its rows, and [`Rows::fill`] returns
    /// them in the COPY format.
    pub async fn open_portal(&mut self, select: &str, binary: bool) -> Result<()> {
        if self.way.is_none() {
            for _ in 0..ANSWERS {
                let asked = Instant::now();
                self.send(&portal::SYNC).await?;
                self.end().await?;
                let way = self.way.unwrap_or(Duration::MAX);
                self.way = Some(way.min(asked.elapsed()));
            }
        }
        own::count(&self.name);
        self.portal = Some(Portal::new(binary));
        self.send(&portal::open(select, binary)).await
    }

    /// Requests the next `rows` rows from the portal, or all remaining rows for 0.
    pub async fn more(&mut self, rows: u32) -> Result<()> {
        self.send(&portal::more(rows)).await
    }

    /// Returns the measured network round-trip time.
    pub fn way(&self) -> Duration {
        self.way.unwrap_or_default()
    }

    async fn send(&mut self, message: &[u8]) -> Result<()> {
        let sent = self.wire.send(message).await;
        Ok(sent.map_err(|error| self.broken(&error))?)
    }

    /// Passes chunks of row data to the callback until it returns `true`, the portal is suspended
    /// or the statement ends.
    pub async fn fill(&mut self, mut take: impl FnMut(&[u8]) -> Result<bool>) -> Result<Filled> {
        let mut copied = Vec::new();
        loop {
            let (mut taken, mut enough, mut is_over) = (0, false, false);
            let mut came = None;
            while let Some((kind, body)) = message(&self.wire.arrived()[taken..]) {
                taken += HEADER + body.len();
                match (kind, &mut self.portal) {
                    (b'd', _) => enough = take(body)?,
                    (b'D', Some(portal)) => {
                        if portal.copied(body, &mut copied) == body.len()
                            && portal.is_between_rows()
                        {
                            enough = take(&copied)?;
                        } else {
                            came = Some(Err(self.broken(&out_of_turn())));
                        }
                    }
                    (b's', _) => came = Some(Ok(Filled::Paused)),
                    (b'C', Some(_)) => is_over = true,
                    (b'E', _) => came = Some(Err(self.refused(body))),
                    (b'Z', _) => came = Some(Ok(Filled::Ended)),
                    // Ignore notices and other messages without row data.
                    _ => {}
                }
                if enough || is_over || came.is_some() {
                    break;
                }
            }
            self.wire.took(taken);
            if let Some(came) = came {
                return Ok(came?);
            }
            if enough {
                return Ok(Filled::Enough);
            }
            if is_over && let Some(portal) = self.portal.take() {
                take(&portal.end())?;
                self.send(&portal::SYNC).await?;
            }
            if taken > 0 {
                continue;
            }
            if self.wait(&mut take).await? {
                return Ok(Filled::Enough);
            }
        }
    }

    /// Waits for a complete message. A large row is instead streamed to the callback as it arrives,
    /// so that it is not buffered twice. Returns `true` if the callback has enough data.
    async fn wait(&mut self, take: &mut impl FnMut(&[u8]) -> Result<bool>) -> Result<bool> {
        let waited = self.wire.wait_for(HEADER).await;
        waited.map_err(|error| self.broken(&error))?;
        let header = self.wire.arrived();
        let is_long_row =
            |length: &usize| matches!(header[0], b'd' | b'D') && *length > limits::LONG_ROW_BYTES;
        let Some(mut left) = length_of(header).filter(is_long_row) else {
            let waited = wait_for_message(&mut self.wire).await;
            waited.map_err(|error| self.broken(&error))?;
            return Ok(false);
        };
        self.wire.room.make(HEADER + left).await;
        self.wire.took(HEADER);
        let mut copied = Vec::new();
        loop {
            let waited = self.wire.wait_for(left.min(portal::NUMBER_BYTES)).await;
            waited.map_err(|error| self.broken(&error))?;
            let piece = &self.wire.arrived()[..left.min(self.wire.arrived().len())];
            let (taken, enough) = match &mut self.portal {
                Some(portal) => (portal.copied(piece, &mut copied), take(&copied)?),
                None => (piece.len(), take(piece)?),
            };
            self.wire.took(taken);
            left -= taken;
            if left == 0 && self.portal.as_ref().is_none_or(Portal::is_between_rows) {
                return Ok(enough);
            }
            if left == 0 || taken == 0 {
                return Err(self.broken(&out_of_turn()).into());
            }
        }
    }

    /// Returns the connection to the pool. Every statement must have been read to its end.
    pub fn rest(mut self) {
        self.wire.room = Room::default();
        READERS.keep((self.wire, self.pins), self.ticket);
    }

    fn refused(&self, body: &[u8]) -> Failed {
        classify_response(body, &self.name, self.role)
    }

    fn broken(&self, error: &io::Error) -> Failed {
        Failed::unreachable(format!("{}: {error}", self.name))
    }
}

/// The parameters that the server reports during connection startup.
#[derive(Default)]
struct Server {
    /// The major version in `server_version_num` format, such as 150000 for 15.20.
    version_num: u32,
    encoding: String,
}

impl Server {
    /// Records a ParameterStatus message, whose body is a NUL-terminated name and value.
    fn note(&mut self, body: &[u8]) {
        let text = String::from_utf8_lossy(body);
        let mut parts = text.split('\0');
        let (name, value) = (parts.next(), parts.next().unwrap_or_default());
        match name {
            Some("server_version") => {
                let major = value.split(|c: char| !c.is_ascii_digit()).next();
                self.version_num = major.unwrap_or_default().parse().unwrap_or(0) * 10_000;
            }
            Some("server_encoding") => value.clone_into(&mut self.encoding),
            _ => {}
        }
    }
}

async fn wait_for_message(wire: &mut Wire) -> io::Result<()> {
    wire.wait_for(HEADER).await?;
    let length = length_of(wire.arrived()).ok_or_else(out_of_turn)?;
    wire.wait_for(HEADER + length).await
}

/// Returns the type and body of the first message in `bytes`, if it is complete.
fn message(bytes: &[u8]) -> Option<(u8, &[u8])> {
    let length = length_of(bytes.get(..HEADER)?)?;
    Some((bytes[0], bytes.get(HEADER..HEADER + length)?))
}

/// Returns the length of a message body. The length field in the header includes its own four
/// bytes.
fn length_of(header: &[u8]) -> Option<usize> {
    let length = u32::from_be_bytes([header[1], header[2], header[3], header[4]]);
    (length as usize).checked_sub(4)
}

fn out_of_turn() -> io::Error {
    io::ErrorKind::InvalidData.into()
}

fn other(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::other(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_messages_are_taken() {
        let bytes = [b'd', 0, 0, 0, 6, b'a', b'\n', b'd'];
        assert_eq!(message(&bytes), Some((b'd', &b"a\n"[..])));
        assert_eq!(message(&bytes[..6]), None);
        assert_eq!(message(&bytes[7..]), None);
        assert_eq!(message(&[b'd', 0, 0, 0, 3, 0]), None, "a length field below 4 is invalid");
    }

    #[test]
    fn a_server_is_known_by_what_it_says() {
        let mut server = Server::default();
        server.note(b"server_version\x0017.2 (Debian 17.2-1)\0");
        server.note(b"server_encoding\0SQL_ASCII\0");
        assert_eq!(server.version_num, 170_000);
        assert_eq!(server.encoding, "SQL_ASCII");
    }
}
