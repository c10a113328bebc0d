//! Rows of a SELECT, taken out of the text protocol where they lie ([`Wire`]): a row costs the bytes
//! of its cells, no allocation and no value of each.
//!
//! Only what a bulk read needs: signing in, settings, one statement after another. What packets mean
//! is `mysql_common`'s business, as it is the driver's. [`Rows::open`] gives None wherever more
//! would be needed (another way to sign in, a refusal that has to be explained): then the driver
//! reads, or says what is wrong.

use std::io;
use std::time::Duration;

use common::limits;
use common::value::RowBatch;
use mysql_async::Opts;
use mysql_async::consts::CapabilityFlags;
use mysql_common::io::ParseBuf;
use mysql_common::packets::{
    AuthPlugin, AuthSwitchRequest, ErrPacket, HandshakePacket, HandshakeResponse, SslRequest,
};
use mysql_common::proto::MySerialize;
use tokio::time::timeout;

use super::error::{Failed, classify};
use super::session::member;
use super::session::{Duty, Host, pinned};
use crate::connector::wire::Wire;
use crate::connector::{Result, Role, Room, own};

const COM_QUIT: u8 = 1;
const COM_QUERY: u8 = 3;
/// A packet of this length is followed by the rest of its payload in the next one.
pub const PACKET_MAX: usize = 0xff_ffff;
pub const HEADER: usize = 4;
/// First bytes of packets that aren't rows, and of NULL.
pub const OK: u8 = 0x00;
const MORE_TO_SIGN_IN: u8 = 0x01;
const NULL: u8 = 0xfb;
pub const END: u8 = 0xfe;
pub const ERROR: u8 = 0xff;
/// What we would take, and the number of the characters we speak.
const PACKETS_MAX: u32 = 1 << 30;
const UTF8MB4: u8 = 45;

const WANTED: CapabilityFlags = CapabilityFlags::CLIENT_PROTOCOL_41
    .union(CapabilityFlags::CLIENT_SECURE_CONNECTION)
    .union(CapabilityFlags::CLIENT_LONG_PASSWORD)
    .union(CapabilityFlags::CLIENT_TRANSACTIONS)
    .union(CapabilityFlags::CLIENT_PLUGIN_AUTH)
    .union(CapabilityFlags::CLIENT_CONNECT_WITH_DB);

/// See the module.
pub struct Rows {
    wire: Wire,
    capabilities: CapabilityFlags,
    name: String,
    role: Role,
}

impl Rows {
    /// Connects and pins the session as for [`Duty::Read`]; None = the driver must.
    pub async fn open(host: &Host, role: Role) -> Option<Rows> {
        let deadline = Duration::from_millis(limits::CONNECT_DEADLINE_MS);
        let opening = timeout(deadline, sign_in(host, role));
        let (mut rows, version) = opening.await.ok()?.ok()??;
        let mariadb = version.contains("MariaDB");
        for sql in pinned(mariadb, &version, Duty::Read, "READ COMMITTED") {
            rows.start(&sql).await.ok()?;
        }
        if member::may_be(&version) {
            // Refused where there are no clusters; a broken connection says so at the next statement.
            let _ = rows.start(member::IN_TIME).await;
        }
        Some(rows)
    }

    /// Long rows wait for this `room`.
    pub fn within(mut self, room: Room) -> Rows {
        self.wire.room = room;
        self
    }

    /// Sends a statement and reads its answer up to the first row.
    pub async fn start(&mut self, sql: &str) -> std::result::Result<(), Failed> {
        own::count(&self.name);
        let mut command = Vec::with_capacity(sql.len() + 1);
        command.push(COM_QUERY);
        command.extend_from_slice(sql.as_bytes());
        let started = async {
            send(&mut self.wire, 0, &command).await?;
            let first = packet(&mut self.wire).await?;
            match first.first() {
                Some(&OK) => return Ok(()),
                Some(&ERROR) => return Err(self.refused(&first)),
                _ => {}
            }
            // The columns' definitions: we know them.
            while !is_end(&packet(&mut self.wire).await?) {}
            Ok(())
        };
        started.await.map_err(|error| self.failed(&error))
    }

    /// Runs a SELECT of one row with so many columns.
    pub async fn row_within(
        &mut self,
        select: &str,
        columns: usize,
        deadline_ms: u64,
    ) -> Result<Vec<Option<String>>> {
        let usual_ms = std::mem::replace(&mut self.wire.read_deadline_ms, deadline_ms);
        self.start(select).await?;
        let mut row = RowBatch::new(columns);
        self.fill(&mut row, |_, _| Ok(())).await?;
        self.wire.read_deadline_ms = usual_ms;
        let text = |cell: &[u8]| String::from_utf8_lossy(cell).into_owned();
        Ok(row.cells().map(|cell| cell.map(text)).collect())
    }

    /// Appends rows to `batch` until it is full; true = the statement has no more. `look` sees each
    /// cell's column and bytes before.
    pub async fn fill(
        &mut self,
        batch: &mut RowBatch,
        look: impl Fn(usize, &[u8]) -> Result<()>,
    ) -> Result<bool> {
        while !batch.is_full() {
            let mut taken = 0;
            let mut ended = None;
            while let Some(row) = next_packet(&self.wire.arrived()[taken..]) {
                match row.first() {
                    Some(&END) if is_end(row) => ended = Some(Ok(())),
                    Some(&ERROR) => ended = Some(Err(self.refused(row))),
                    _ => take_row(row, batch, &look)?,
                }
                taken += HEADER + row.len();
                if ended.is_some() || batch.is_full() {
                    break;
                }
            }
            self.wire.took(taken);
            match ended {
                Some(Ok(())) => return Ok(true),
                Some(Err(error)) => return Err(self.failed(&error).into()),
                None if taken > 0 => {}
                None => self.wait(batch, &look).await?,
            }
        }
        Ok(false)
    }

    /// Waits for a whole packet; takes a row that is longer than one.
    async fn wait(
        &mut self,
        batch: &mut RowBatch,
        look: &impl Fn(usize, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let waited = async {
            self.wire.wait_for(HEADER).await?;
            let length = length_of(self.wire.arrived());
            if length < PACKET_MAX {
                self.wire.wait_for(HEADER + length).await?;
                return Ok(None);
            }
            // Its length is known at its end.
            self.wire.room.make(usize::MAX).await;
            packet(&mut self.wire).await.map(Some)
        };
        let waited = waited.await;
        match waited.map_err(|error: io::Error| self.failed(&error.into()))? {
            Some(row) => take_row(&row, batch, look),
            None => Ok(()),
        }
    }

    /// Says goodbye, so that the server logs no abort.
    pub async fn close(mut self) {
        // To the server's count that is a question too.
        own::count(&self.name);
        // It closes the connection either way.
        let _ = send(&mut self.wire, 0, &[COM_QUIT]).await;
    }

    /// The connection, for a command whose answer isn't rows.
    pub fn into_wire(self) -> (Wire, CapabilityFlags) {
        (self.wire, self.capabilities)
    }

    fn refused(&self, packet: &[u8]) -> mysql_async::Error {
        refusal(packet, self.capabilities)
    }

    fn failed(&self, error: &mysql_async::Error) -> Failed {
        classify(error, &self.name, self.role)
    }
}

/// What the server says in a packet that is an error.
pub fn refusal(packet: &[u8], capabilities: CapabilityFlags) -> mysql_async::Error {
    match ParseBuf(packet).parse::<ErrPacket>(capabilities) {
        Ok(ErrPacket::Error(error)) => error.into(),
        _ => io::Error::from(io::ErrorKind::InvalidData).into(),
    }
}

/// Signs in; None = the driver must. With it the server's version.
async fn sign_in(host: &Host, role: Role) -> io::Result<Option<(Rows, String)>> {
    let (first, second) = host.ways();
    for opts in [first].into_iter().chain(second) {
        if let Some((wire, greeting)) = connect(host, opts).await? {
            let version = greeting.server_version_ref();
            let rows = Rows {
                wire,
                capabilities: greeting.capabilities() & WANTED,
                name: host.name.clone(),
                role,
            };
            return Ok(Some((rows, String::from_utf8_lossy(version).into_owned())));
        }
    }
    Ok(None)
}

/// The same in one way.
async fn connect(host: &Host, opts: &Opts) -> io::Result<Option<(Wire, HandshakePacket<'static>)>> {
    let mut wire = match opts.socket() {
        Some(path) => Wire::unix(path).await?,
        None => Wire::tcp(opts.ip_or_hostname(), opts.tcp_port()).await?,
    };
    let greeting = packet(&mut wire).await?;
    let greeting = ParseBuf(&greeting).parse::<HandshakePacket>(())?;
    let greeting = greeting.into_owned();
    let mut capabilities = greeting.capabilities() & WANTED;
    let mut sequence = 1;
    // A socket's file is as safe.
    if opts.ssl_opts().is_some() && opts.socket().is_none() {
        if !greeting
            .capabilities()
            .contains(CapabilityFlags::CLIENT_SSL)
        {
            return Ok(None);
        }
        capabilities |= CapabilityFlags::CLIENT_SSL;
        let mut wish = Vec::new();
        SslRequest::new(capabilities, PACKETS_MAX, UTF8MB4).serialize(&mut wish);
        send(&mut wire, sequence, &wish).await?;
        wire = wire.encrypted(opts.ip_or_hostname(), &host.trusted).await?;
        sequence += 1;
    }
    let nonce = nonce(&greeting);
    let plugin = match greeting.auth_plugin() {
        Some(AuthPlugin::CachingSha2Password) => AuthPlugin::CachingSha2Password,
        _ => AuthPlugin::MysqlNativePassword,
    };
    let proof = plugin.gen_data(opts.pass(), &nonce);
    let response = HandshakeResponse::new(
        proof.as_deref(),
        (5, 5, 5),
        opts.user().map(str::as_bytes),
        opts.db_name().map(str::as_bytes),
        Some(plugin),
        capabilities,
        None,
        PACKETS_MAX,
    );
    let mut answer = Vec::new();
    response.serialize(&mut answer);
    send(&mut wire, sequence, &answer).await?;
    let taken_in = prove(&mut wire, opts, sequence).await?;
    Ok(taken_in.then_some((wire, greeting)))
}

fn nonce(greeting: &HandshakePacket<'_>) -> Vec<u8> {
    let mut nonce = greeting.scramble_1_ref().to_vec();
    nonce.extend_from_slice(greeting.scramble_2_ref().unwrap_or_default());
    nonce.resize(20, 0);
    nonce
}

/// Answers what the server asks after the first packet, whose number was `sequence`, until it takes
/// us in; false = the driver must.
async fn prove(wire: &mut Wire, opts: &Opts, mut sequence: u8) -> io::Result<bool> {
    loop {
        let said = packet(wire).await?;
        sequence += 2;
        match said.as_slice() {
            [OK, ..] => return Ok(true),
            // It knows the password; OK follows.
            [MORE_TO_SIGN_IN, 3] => {}
            // It wants to see it, which nobody else does here.
            [MORE_TO_SIGN_IN, 4] if opts.ssl_opts().is_some() || opts.socket().is_some() => {
                let mut password = opts.pass().unwrap_or_default().as_bytes().to_vec();
                password.push(0);
                send(wire, sequence, &password).await?;
            }
            [END, _, ..] => {
                let switch = ParseBuf(&said).parse::<AuthSwitchRequest>(())?;
                let plugin = switch.auth_plugin();
                let known = [
                    AuthPlugin::MysqlNativePassword,
                    AuthPlugin::CachingSha2Password,
                    AuthPlugin::Ed25519,
                ];
                if !known.contains(&plugin) {
                    return Ok(false);
                }
                let mut nonce = switch.plugin_data().to_vec();
                if plugin == AuthPlugin::Ed25519 {
                    // Its 32 bytes are random, and a last one that is zero was taken for their end.
                    nonce.resize(32, 0);
                }
                let proof = plugin.gen_data(opts.pass(), &nonce);
                send(wire, sequence, proof.as_deref().unwrap_or_default()).await?;
            }
            _ => return Ok(false),
        }
    }
}

/// Sends one packet, which must be short.
pub async fn send(wire: &mut Wire, sequence: u8, payload: &[u8]) -> io::Result<()> {
    if payload.len() >= PACKET_MAX {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let mut packet = Vec::with_capacity(HEADER + payload.len());
    packet.extend_from_slice(&(payload.len() as u32).to_le_bytes()[..3]);
    packet.push(sequence);
    packet.extend_from_slice(payload);
    wire.send(&packet).await
}

/// The next packet's payload, however many pieces it comes in.
pub async fn packet(wire: &mut Wire) -> io::Result<Vec<u8>> {
    let mut whole = Vec::new();
    loop {
        wire.wait_for(HEADER).await?;
        let length = length_of(wire.arrived());
        wire.took(HEADER);
        whole.reserve_exact(length);
        let mut left = length;
        while left > 0 {
            wire.wait_for(1).await?;
            let piece = left.min(wire.arrived().len());
            whole.extend_from_slice(&wire.arrived()[..piece]);
            wire.took(piece);
            left -= piece;
        }
        if length < PACKET_MAX {
            return Ok(whole);
        }
    }
}

pub fn length_of(header: &[u8]) -> usize {
    usize::from(header[0]) | usize::from(header[1]) << 8 | usize::from(header[2]) << 16
}

/// The payload of the first packet in `bytes`, if it is there whole and isn't continued.
fn next_packet(bytes: &[u8]) -> Option<&[u8]> {
    let length = length_of(bytes.get(..HEADER)?);
    if length < PACKET_MAX {
        bytes.get(HEADER..HEADER + length)
    } else {
        None
    }
}

/// The end of rows, or of columns. A row that begins with the same byte has a cell of 16 MiB.
fn is_end(packet: &[u8]) -> bool {
    packet.first() == Some(&END) && packet.len() < 9
}

/// Appends a row's cells to `batch`.
fn take_row(
    mut row: &[u8],
    batch: &mut RowBatch,
    look: &impl Fn(usize, &[u8]) -> Result<()>,
) -> Result<()> {
    let broken = || {
        let what = "a row of the text protocol doesn't hold what its columns say";
        crate::connector::Error::transient(common::code::Code::Unreachable, what)
    };
    for at in 0..batch.columns() {
        let (first, after) = row.split_first().ok_or_else(broken)?;
        // How many bytes tell the cell's length (protocol: length-encoded integer).
        let digits = match *first {
            NULL => {
                batch.push_null();
                row = after;
                continue;
            }
            0..NULL => 0,
            0xfc => 2,
            0xfd => 3,
            0xfe => 8,
            ERROR => return Err(broken()),
        };
        let (length, after) = after.split_at_checked(digits).ok_or_else(broken)?;
        let length = match digits {
            0 => usize::from(*first),
            _ => length
                .iter()
                .rev()
                .fold(0, |sum, byte| sum << 8 | usize::from(*byte)),
        };
        let (cell, after) = after.split_at_checked(length).ok_or_else(broken)?;
        look(at, cell)?;
        batch.push(cell);
        row = after;
    }
    if row.is_empty() {
        Ok(())
    } else {
        Err(broken())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn taken(row: &[u8], columns: usize) -> Result<RowBatch> {
        let mut batch = RowBatch::new(columns);
        take_row(row, &mut batch, &|_, _| Ok(()))?;
        Ok(batch)
    }

    #[test]
    fn cells_of_every_length_are_taken() {
        let long = vec![b'x'; 70_000];
        let mut row = vec![1, b'a', NULL, 0, 0xfc, 0x2c, 1];
        row.extend_from_slice(&long[..300]);
        row.extend_from_slice(&[0xfd, 0x70, 0x11, 1]);
        row.extend_from_slice(&long);
        let batch = taken(&row, 5).expect("a row");
        let cells: Vec<_> = batch.cells().collect();
        let expected = [
            Some(&b"a"[..]),
            None,
            Some(b""),
            Some(&long[..300]),
            Some(&long),
        ];
        assert_eq!(cells, expected);
    }

    #[test]
    fn a_row_that_is_cut_or_too_long_is_refused() {
        for (row, columns) in [
            (&[1][..], 1),
            (&[2, b'a'][..], 1),
            (&[0xfc, 1][..], 1),
            (&[ERROR, 1][..], 1),
            (&[1, b'a', 0][..], 1),
            (&[1, b'a'][..], 2),
        ] {
            assert!(taken(row, columns).is_err(), "{row:?}");
        }
    }

    #[test]
    fn only_whole_packets_are_taken_where_they_lie() {
        assert_eq!(next_packet(&[2, 0, 0, 7, b'a', b'b', 1]), Some(&b"ab"[..]));
        assert_eq!(next_packet(&[2, 0, 0, 7, b'a']), None);
        assert_eq!(next_packet(&[2, 0]), None);
        assert_eq!(next_packet(&[0xff, 0xff, 0xff, 0, 1]), None, "continued");
    }
}
