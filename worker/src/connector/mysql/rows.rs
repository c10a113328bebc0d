//! A minimal text protocol client for bulk reads. It copies values straight from the socket buffer
//! into row batches, without allocating per row or value.
//!
//! It supports only session setup and sequential statements, and shares `mysql_common` with the
//! driver. If anything more is needed, such as another authentication method, [`Rows::open`]
//! returns `None`, and the driver reads the rows or reports the error.

use std::io;
use std::time::Duration;

use common::limits;
use common::value::RowBatch;
use mysql_async::consts::CapabilityFlags;
use tokio::time::timeout;

use super::connect::Established;
use super::error::{Failed, classify};
use super::packet::{END, ERROR, HEADER, OK, PACKET_MAX, length_of, packet, refusal, send};
use super::session::instance::{GALERA_SIGHTING, SIGHTING};
use super::session::member;
use super::session::{Duty, Host, pinned};
use crate::connector::instance::Sighting;
use crate::connector::wire::Wire;
use crate::connector::{Result, Role, Room, own};

const COM_QUIT: u8 = 1;
const COM_QUERY: u8 = 3;
/// The first byte of a NULL value.
const NULL: u8 = 0xfb;

/// A connection that reads query results directly into row batches, bypassing the driver.
pub struct Rows {
    wire: Wire,
    capabilities: CapabilityFlags,
    name: String,
    role: Role,
}

impl Rows {
    /// Connects and applies the session settings for [`Duty::Read`]. Returns `None` if the caller
    /// must fall back to the driver.
    pub async fn open(host: &Host, role: Role) -> Option<Rows> {
        let deadline = Duration::from_millis(limits::CONNECT_DEADLINE_MS);
        let opening = timeout(deadline, host.link.connect());
        let Established {
            wire,
            capabilities,
            version,
        } = opening.await.ok()?.ok()?;
        let mut rows = Rows {
            wire,
            capabilities,
            name: host.name.clone(),
            role,
        };
        let mariadb = version.contains("MariaDB");
        for sql in pinned(mariadb, &version, Duty::Read, "READ COMMITTED") {
            rows.start(&sql).await.ok()?;
        }
        if member::may_be(&version) {
            // Servers without Galera reject this. A connection error shows up on the next
            // statement.
            let _ = rows.start(member::IN_TIME).await;
        }
        rows.confirm_instance(host).await?;
        Some(rows)
    }

    /// Sets the memory budget from which long rows reserve space.
    pub fn within(mut self, room: Room) -> Rows {
        self.wire.room = room;
        self
    }

    /// Sends a statement and reads the response up to the first row.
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
            // Skip the column definitions, which are already known.
            while !is_end(&packet(&mut self.wire).await?) {}
            Ok(())
        };
        started.await.map_err(|error| self.failed(&error))
    }

    /// Returns `None` if the connection reached a different server instance than the job expects.
    async fn confirm_instance(&mut self, host: &Host) -> Option<()> {
        let Some(pin) = &host.instance else {
            return Some(());
        };
        for sql in [SIGHTING, GALERA_SIGHTING] {
            let row = self
                .row_within(sql, 2, limits::STATEMENT_DEADLINE_MS)
                .await
                .ok()?;
            if pin.recognizes(&Sighting::parse(&row)) {
                return Some(());
            }
        }
        None
    }

    /// Runs a query that returns one row of `columns` values, with the given timeout.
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

    /// Appends rows to `batch` until it is full, and returns true if the result has ended. `look`
    /// validates each value, given its column index and bytes.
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

    /// Waits until a complete packet is buffered. A row that spans several packets is read and
    /// appended here.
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
            // The row's total length is unknown until its last packet, so reserve the maximum.
            self.wire.room.make(usize::MAX).await;
            packet(&mut self.wire).await.map(Some)
        };
        let waited = waited.await;
        match waited.map_err(|error: io::Error| self.failed(&error.into()))? {
            Some(row) => take_row(&row, batch, look),
            None => Ok(()),
        }
    }

    /// Sends `COM_QUIT` so that the server does not log an aborted connection.
    pub async fn close(mut self) {
        // The server counts COM_QUIT in `Questions`.
        own::count(&self.name);
        // The connection closes even if the send fails.
        let _ = send(&mut self.wire, 0, &[COM_QUIT]).await;
    }

    /// Returns the underlying connection, for commands such as a binlog dump.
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

/// Returns the payload of the first packet in `bytes` if it is complete and does not continue in
/// another packet.
fn next_packet(bytes: &[u8]) -> Option<&[u8]> {
    let length = length_of(bytes.get(..HEADER)?);
    if length < PACKET_MAX {
        bytes.get(HEADER..HEADER + length)
    } else {
        None
    }
}

/// Returns whether a packet is an EOF packet. A row can start with the same byte only if its first
/// value has at least 16 MiB.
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
        let what = "the server sent a malformed row packet that does not match the result's columns";
        crate::connector::Error::transient(common::code::Code::Unreachable, what)
    };
    for at in 0..batch.columns() {
        let (first, after) = row.split_first().ok_or_else(broken)?;
        // The first byte of a length-encoded integer determines how many length bytes follow.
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
