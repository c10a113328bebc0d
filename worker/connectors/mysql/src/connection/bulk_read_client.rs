//! A minimal text protocol client for bulk reads. It copies values straight from the socket buffer
//! into row batches, without allocating per row or value.
//!
//! It supports only session setup and text statements, and shares `mysql_common` with the
//! driver. If anything more is needed, such as compression or another authentication method,
//! [`TextProtocolClient::open`] returns `None`, and the driver reads the rows or reports the error.

use std::io;
use std::time::Duration;

use common::base::limits;
use common::row::batch::RowBatch;
use connector_base::shared::connection::buffered_socket::BufferedSocket;
use connector_base::shared::connection::own_statement_counts;
use connector_base::shared::connection::pool::{self, PoolTicket};
use connector_base::shared::connection::server_instance_pin::{InstanceObservation, number_column};
use connector_base::shared::lock_yield::SessionWatch;
use connector_base::{MemoryReservation, Result, Role};
use futures::FutureExt;
use mysql_async::consts::{CapabilityFlags, StatusFlags};
use tokio::time::timeout;

use super::handshake::AuthenticatedConnection;
use super::packet_framing::{
    END, ERROR, HEADER, OK, PACKET_MAX, frame_packet, parse_error_packet, payload_length,
    read_packet, send_packet,
};
use super::session::instance_identity::{GALERA_INSTANCE_QUERY, INSTANCE_QUERY};
use super::session::{self, MysqlHost, SessionUse, session_setup_sql};
use super::table_tracking::watch_statement;
use crate::error::{MysqlError, classify};

const COM_QUIT: u8 = 1;
const COM_QUERY: u8 = 3;
/// The first byte of a NULL value.
const NULL: u8 = 0xfb;

/// A connection that reads query results directly into row batches, bypassing the driver.
pub struct TextProtocolClient {
    wire: BufferedSocket,
    capabilities: CapabilityFlags,
    name: String,
    role: Role,
    /// The permission to return to the pool, which a change of the session's settings revokes.
    ticket: Option<PoolTicket>,
    /// The server that this connection reached, if a job has asked.
    instance: Option<InstanceObservation>,
    /// The server's status after the last complete result.
    status: StatusFlags,
    /// Whether the last complete set of rows came with warnings.
    pub(crate) has_warnings: bool,
    connection_id: u64,
    pub(crate) watch: SessionWatch,
}

/// A pooled client. Dropping it sends `COM_QUIT`, so that the server logs no aborted connection.
struct IdleClient(Option<TextProtocolClient>);

impl Drop for IdleClient {
    fn drop(&mut self) {
        if let Some(client) = &mut self.0 {
            // The server counts COM_QUIT in `Questions`.
            own_statement_counts::record_statement(&client.name);
            let _ = send_packet(&mut client.wire, 0, &[COM_QUIT]).now_or_never();
        }
    }
}

impl TextProtocolClient {
    /// Returns a pooled or new client with the settings for [`SessionUse::Read`]. Returns `None` if the
    /// caller must fall back to the driver.
    pub async fn open(host: &MysqlHost, role: Role) -> Option<TextProtocolClient> {
        if host.options.compress {
            return None;
        }
        if let Some((mut idle, ticket)) = host.pool.take::<IdleClient>(None).await
            && let Some(mut rows) = idle.0.take()
            && rows.wire.is_idle()
            && rows.confirm_instance(host).await.is_some()
        {
            (rows.role, rows.ticket) = (role, Some(ticket));
            rows.watch = SessionWatch::new(host, rows.connection_id);
            return Some(rows);
        }
        TextProtocolClient::connect(host, role).await
    }

    /// Like [`TextProtocolClient::open`], but always opens a new, uncompressed connection.
    pub async fn connect(host: &MysqlHost, role: Role) -> Option<TextProtocolClient> {
        let deadline = Duration::from_millis(limits::CONNECT_DEADLINE_MS);
        let opening = timeout(deadline, host.options.chosen()?.connect());
        let AuthenticatedConnection {
            wire,
            capabilities,
            version,
        } = opening.await.ok()?.ok()?;
        let mut rows = TextProtocolClient {
            wire,
            capabilities,
            name: host.name.clone(),
            role,
            ticket: None,
            instance: None,
            status: StatusFlags::empty(),
            has_warnings: false,
            connection_id: 0,
            watch: SessionWatch::default(),
        };
        let mariadb = version.contains("MariaDB");
        let settings = session_setup_sql(mariadb, &version, SessionUse::Read, "READ COMMITTED");
        let galera = session::may_be_galera(&version).then_some(session::GALERA_SYNC_WAIT);
        let statements: Vec<&str> = settings.iter().map(String::as_str).chain(galera).collect();
        // A proxy invents the ID in the greeting. LIMIT overrides `sql_select_limit`.
        let sql = format!("SELECT CONNECTION_ID() LIMIT 1; {}", statements.join("; "));
        let id = rows
            .row_with_timeout(&sql, 1, limits::STATEMENT_DEADLINE_MS)
            .await
            .ok()?;
        rows.connection_id = number_column(&id, 0);
        for _ in 0..settings.len() {
            rows.read_response().await.ok()?;
        }
        if galera.is_some() {
            // Servers without Galera reject this. A connection error shows up on the next
            // statement.
            let _ = rows.read_response().await;
        }
        rows.confirm_instance(host).await?;
        rows.watch = SessionWatch::new(host, rows.connection_id);
        rows.ticket = Some(host.pool.new_ticket());
        Some(rows)
    }

    /// Sets the time for which the server may send nothing.
    pub fn set_read_deadline(&mut self, deadline_ms: u64) {
        self.wire.read_deadline_ms = deadline_ms;
    }

    /// Sets the memory budget from which long rows reserve space.
    pub fn with_budget(mut self, reservation: MemoryReservation) -> TextProtocolClient {
        self.wire.reservation = reservation;
        self
    }

    /// Sends a statement and reads the response up to the first row.
    pub async fn start(&mut self, sql: &str) -> std::result::Result<(), MysqlError> {
        watch_statement(&self.watch, sql);
        self.ticket.take_if(|_| pool::changes_session(sql));
        let mut command = Vec::with_capacity(sql.len() + 1);
        command.push(COM_QUERY);
        command.extend_from_slice(sql.as_bytes());
        let sent = send_packet(&mut self.wire, 0, &command).await;
        sent.map_err(|error| self.classify_error(&error.into()))?;
        self.read_response().await
    }

    /// Sends requests that neither return nor change rows in one round trip, and returns the server's
    /// error for each. Fails only on connection errors.
    pub(crate) async fn run_pipelined(
        &mut self,
        requests: &[String],
        deadline_ms: u64,
    ) -> std::result::Result<Vec<Option<MysqlError>>, MysqlError> {
        self.set_read_deadline(deadline_ms);
        self.watch.set_active();
        let exchange = async {
            let mut packets = Vec::new();
            for sql in requests {
                packets.extend(frame_packet(
                    0,
                    &[&[COM_QUERY][..], sql.as_bytes()].concat(),
                )?);
            }
            self.wire.send(&packets).await?;
            let mut errors = Vec::new();
            while errors.len() < requests.len() {
                own_statement_counts::record_statement(&self.name);
                let packet = read_packet(&mut self.wire).await?;
                let has_more =
                    parse_status(&packet).contains(StatusFlags::SERVER_MORE_RESULTS_EXISTS);
                match packet.first() {
                    Some(&OK) if has_more => {}
                    Some(&OK) => errors.push(None),
                    Some(&ERROR) => {
                        errors.push(Some(self.classify_error(&self.server_error(&packet))))
                    }
                    _ => return Err(io::Error::from(io::ErrorKind::InvalidData)),
                }
            }
            Ok(errors)
        };
        let errors = exchange.await;
        self.watch.set_idle();
        errors.map_err(|error: io::Error| self.classify_error(&error.into()))
    }

    /// Ends the session without returning it to the pool.
    pub(crate) fn close(self) {
        drop(IdleClient(Some(self)));
    }

    /// Reads the response to the next of the statements that were sent, up to the first row.
    pub async fn read_response(&mut self) -> std::result::Result<(), MysqlError> {
        own_statement_counts::record_statement(&self.name);
        let started = async {
            let first = read_packet(&mut self.wire).await?;
            match first.first() {
                Some(&OK) => {
                    self.status = parse_status(&first);
                    return Ok(());
                }
                Some(&ERROR) => return Err(self.server_error(&first)),
                _ => {}
            }
            // Skip the column definitions, which are already known.
            while !is_eof(&read_packet(&mut self.wire).await?) {}
            Ok(())
        };
        started.await.map_err(|error| self.classify_error(&error))
    }

    /// Returns `None` if the connection reached a different server instance than the job expects.
    async fn confirm_instance(&mut self, host: &MysqlHost) -> Option<()> {
        let Some(pin) = &host.instance else {
            return Some(());
        };
        if let Some(instance) = &self.instance {
            return pin.recognizes(instance).then_some(());
        }
        for sql in [INSTANCE_QUERY, GALERA_INSTANCE_QUERY] {
            let row = self
                .row_with_timeout(sql, 2, limits::STATEMENT_DEADLINE_MS)
                .await
                .ok()?;
            if pin.recognizes(self.instance.insert(InstanceObservation::parse(&row))) {
                return Some(());
            }
        }
        None
    }

    /// Runs a query that returns one row of `columns` values, with the given timeout.
    pub async fn row_with_timeout(
        &mut self,
        select: &str,
        columns: usize,
        deadline_ms: u64,
    ) -> Result<Vec<Option<String>>> {
        let usual_ms = std::mem::replace(&mut self.wire.read_deadline_ms, deadline_ms);
        self.start(select).await?;
        let cells = self.read_cells(columns).await?;
        self.wire.read_deadline_ms = usual_ms;
        Ok(cells)
    }

    /// Returns the cells of a small result that has started.
    pub async fn read_cells(&mut self, columns: usize) -> Result<Vec<Option<String>>> {
        let mut row = RowBatch::new(columns);
        self.fill(&mut row, |_, _| Ok(())).await?;
        let text = |cell: &[u8]| String::from_utf8_lossy(cell).into_owned();
        Ok(row.cells().map(|cell| cell.map(text)).collect())
    }

    /// Appends rows to `batch` until it is full, and returns true if the result has ended. `validate`
    /// validates each value, given its column index and bytes.
    pub async fn fill(
        &mut self,
        batch: &mut RowBatch,
        validate: impl Fn(usize, &[u8]) -> Result<()>,
    ) -> Result<bool> {
        while !batch.is_full() {
            let mut taken = 0;
            let mut ended = None;
            while let Some(row) = next_packet(&self.wire.buffered()[taken..]) {
                match row.first() {
                    Some(&END) if is_eof(row) => {
                        self.status = parse_status(row);
                        self.has_warnings = matches!(row, [_, low, high, ..] if (low | high) != 0);
                        ended = Some(Ok(()));
                    }
                    Some(&ERROR) => ended = Some(Err(self.server_error(row))),
                    _ => decode_row(row, batch, &validate)?,
                }
                taken += HEADER + row.len();
                if ended.is_some() || batch.is_full() {
                    break;
                }
            }
            self.wire.consume(taken);
            match ended {
                Some(Ok(())) => return Ok(true),
                Some(Err(error)) => return Err(self.classify_error(&error).into()),
                None if taken > 0 => {}
                None => self.wait_for_packet(batch, &validate).await?,
            }
        }
        Ok(false)
    }

    /// Waits until a complete packet is buffered. A row that spans several packets is read and
    /// appended here.
    async fn wait_for_packet(
        &mut self,
        batch: &mut RowBatch,
        validate: &impl Fn(usize, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let waited = async {
            self.wire.fill_to(HEADER).await?;
            let length = payload_length(self.wire.buffered());
            if length < PACKET_MAX {
                self.wire.fill_to(HEADER + length).await?;
                return Ok(None);
            }
            // The row's total length is unknown until its last packet, so reserve the maximum.
            self.wire.reservation.make(usize::MAX).await;
            read_packet(&mut self.wire).await.map(Some)
        };
        let waited = waited.await;
        match waited.map_err(|error: io::Error| self.classify_error(&error.into()))? {
            Some(row) => decode_row(&row, batch, validate),
            None => Ok(()),
        }
    }

    /// Ends any transaction in the background and returns the connection to the pool. The last
    /// result must have been read to its end.
    pub fn return_to_pool(mut self) {
        self.watch = SessionWatch::default();
        self.set_read_deadline(limits::TRANSFER_DEADLINE_MS);
        self.wire.reservation = MemoryReservation::default();
        let ticket = self.ticket.take();
        let mut idle = IdleClient(Some(self));
        let Some(ticket) = ticket else { return };
        ticket.put(async move {
            let client = idle.0.as_mut()?;
            if client
                .status
                .contains(StatusFlags::SERVER_MORE_RESULTS_EXISTS)
            {
                return None;
            }
            if client.status.contains(StatusFlags::SERVER_STATUS_IN_TRANS) {
                client.start("ROLLBACK").await.ok()?;
            }
            Some(idle)
        });
    }

    /// Returns the underlying connection, for commands such as a binlog dump.
    pub fn into_wire(self) -> (BufferedSocket, CapabilityFlags) {
        (self.wire, self.capabilities)
    }

    fn server_error(&self, packet: &[u8]) -> mysql_async::Error {
        parse_error_packet(packet, self.capabilities)
    }

    fn classify_error(&self, error: &mysql_async::Error) -> MysqlError {
        classify(error, &self.name, self.role)
    }
}

/// Returns the payload of the first packet in `bytes` if it is complete and does not continue in
/// another packet.
fn next_packet(bytes: &[u8]) -> Option<&[u8]> {
    let length = payload_length(bytes.get(..HEADER)?);
    if length < PACKET_MAX {
        bytes.get(HEADER..HEADER + length)
    } else {
        None
    }
}

/// Returns whether a packet is an EOF packet. A row can start with the same byte only if its first
/// value has at least 16 MiB.
fn is_eof(packet: &[u8]) -> bool {
    packet.first() == Some(&END) && packet.len() < 9
}

/// Returns the low status flags of an EOF packet, or of the OK packet of a statement that changed no
/// rows. Both have them at the same offset.
fn parse_status(packet: &[u8]) -> StatusFlags {
    StatusFlags::from_bits_truncate(packet.get(3).copied().unwrap_or(u8::MAX).into())
}

/// Appends a row's cells to `batch`.
fn decode_row(
    mut row: &[u8],
    batch: &mut RowBatch,
    validate: &impl Fn(usize, &[u8]) -> Result<()>,
) -> Result<()> {
    let broken = || {
        let what =
            "the server sent a malformed row packet that does not match the result's columns";
        connector_base::Error::transient(common::base::error_code::Code::Unreachable, what)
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
        validate(at, cell)?;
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

    fn decode_test_row(row: &[u8], columns: usize) -> Result<RowBatch> {
        let mut batch = RowBatch::new(columns);
        decode_row(row, &mut batch, &|_, _| Ok(()))?;
        Ok(batch)
    }

    #[test]
    fn decodes_every_length_encoding() {
        let long = vec![b'x'; 70_000];
        let mut row = vec![1, b'a', NULL, 0, 0xfc, 0x2c, 1];
        row.extend_from_slice(&long[..300]);
        row.extend_from_slice(&[0xfd, 0x70, 0x11, 1]);
        row.extend_from_slice(&long);
        let batch = decode_test_row(&row, 5).expect("a row");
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
    fn rejects_truncated_and_overlong_rows() {
        for (row, columns) in [
            (&[1][..], 1),
            (&[2, b'a'][..], 1),
            (&[0xfc, 1][..], 1),
            (&[ERROR, 1][..], 1),
            (&[1, b'a', 0][..], 1),
            (&[1, b'a'][..], 2),
        ] {
            assert!(decode_test_row(row, columns).is_err(), "{row:?}");
        }
    }

    #[test]
    fn returns_only_complete_packets() {
        assert_eq!(next_packet(&[2, 0, 0, 7, b'a', b'b', 1]), Some(&b"ab"[..]));
        assert_eq!(next_packet(&[2, 0, 0, 7, b'a']), None);
        assert_eq!(next_packet(&[2, 0]), None);
        assert_eq!(next_packet(&[0xff, 0xff, 0xff, 0, 1]), None, "continued");
    }
}
