//! Rows of a COPY TO STDOUT, taken out of the protocol where they lie ([`Wire`]), instead of as a
//! message each; or of a SELECT, only as many at a time as are asked for ([`portal`]).
//!
//! Only what a bulk read needs: settings, and one COPY after another. If [`Rows::open`] fails, the caller opens a
//! driver session, which reports the error.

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

/// Kind and length of a message.
const HEADER: usize = 5;
/// The quickest of so many answers tells how far the server is.
const ANSWERS: u32 = 3;

/// See the module.
pub struct Rows {
    wire: Wire,
    name: String,
    role: Role,
    portal: Option<Portal>,
    /// What an answer takes for which the server has nothing to do, once that was asked.
    way: Option<Duration>,
    ticket: Ticket,
    /// The statements that pin what depends on the server.
    pins: String,
}

/// How far [`Rows::fill`] came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Filled {
    /// There are more rows, or will be.
    Enough,
    /// The server waits until more are asked for.
    Paused,
    /// The statement has no more.
    Ended,
}

impl Rows {
    /// A session that [rests](resting), or a new one, pinned as for [`Duty::Read`]; None = the driver must.
    pub async fn open(host: &Host, role: Role) -> Option<Rows> {
        // Nothing is set on a session that may be somebody else's next: the driver looks first.
        if !pooler::is_known(&host.name) {
            return None;
        }
        if let Some(((wire, pins), ticket)) = READERS.take(host.whose, None) {
            let woken = Rows::new(host, role, wire, pins, ticket).pinned(host);
            if let Ok(Some(rows)) = timeout(resting::ANSWER_WAIT, woken).await {
                return Some(rows);
            }
            // What has ended one has likely ended all.
            resting::close(host.whose);
        }
        let deadline = Duration::from_millis(limits::CONNECT_DEADLINE_MS);
        let connecting = Box::pin(host.link.connect(Protocol::Sql));
        let established = timeout(deadline, connecting).await.ok()?.ok()?;
        let mut server = Server::default();
        established.parameters().for_each(|body| server.note(body));
        let wire = established.wire;
        // The server begins each session with a transaction.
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

    /// Long rows wait for this `room`.
    pub fn within(mut self, room: Room) -> Rows {
        self.wire.room = room;
        self
    }

    /// Runs statements whose answers don't matter.
    pub async fn run(&mut self, sql: &str) -> Result<()> {
        self.ask(sql).await?;
        self.end().await
    }

    /// None unless this connection reached the job's server.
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

    /// Sends a COPY TO STDOUT; [`Rows::fill`] gives its rows.
    pub async fn ask(&mut self, sql: &str) -> Result<()> {
        own::count(&self.name);
        let mut query = Vec::with_capacity(sql.len() + 16);
        let sent = async {
            framing::write_query(&mut query, sql).await.map_err(other)?;
            self.wire.send(&query).await
        };
        Ok(sent.await.map_err(|error| self.broken(&error))?)
    }

    /// Begins a SELECT whose rows [`Rows::fill`] gives as those of a COPY, as many as [`Rows::more`] asks for.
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

    /// Asks for so many rows of the SELECT; 0 = for all.
    pub async fn more(&mut self, rows: u32) -> Result<()> {
        self.send(&portal::more(rows)).await
    }

    /// What an answer takes for which the server has nothing to do.
    pub fn way(&self) -> Duration {
        self.way.unwrap_or_default()
    }

    async fn send(&mut self, message: &[u8]) -> Result<()> {
        let sent = self.wire.send(message).await;
        Ok(sent.map_err(|error| self.broken(&error))?)
    }

    /// Gives `take` pieces of rows, until it says that it has enough.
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
                    // What is told beside the rows.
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

    /// Waits for a whole message, but gives `take` a long row as it arrives, so that it isn't held here too. True =
    /// `take` has enough.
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

    /// For when every statement was read to its end.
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

/// What the server says of itself while one signs in.
#[derive(Default)]
struct Server {
    /// 150000 for 15.20.
    version_num: u32,
    encoding: String,
}

impl Server {
    /// A parameter's name and value, each ended by a NUL.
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

/// Kind and body of the first message in `bytes`, if it is there whole.
fn message(bytes: &[u8]) -> Option<(u8, &[u8])> {
    let length = length_of(bytes.get(..HEADER)?)?;
    Some((bytes[0], bytes.get(HEADER..HEADER + length)?))
}

/// Of a message's body: the number in its header counts its own four bytes.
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
