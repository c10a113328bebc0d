//! The client for all bulk reads and binlog dumps. It copies values straight from the socket buffer into
//! row batches, whereas the driver allocates per row and per value.
//!
//! It supports only text statements. Authentication and compression use `mysql_common`, and the choice of
//! the host and the session settings are those of driver sessions.

use std::io;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::limits;
use common::row::batch::RowBatch;
use connector_base::shared::connection::buffered_socket::BufferedSocket;
use connector_base::shared::connection::own_statement_counts;
use connector_base::shared::connection::pool::{self, PoolTicket};
use connector_base::shared::connection::server_instance_pin::InstanceObservation;
use connector_base::shared::lock_yield::SessionWatch;
use connector_base::shared::recovery::StatementOutput;
use connector_base::{Error, MemoryReservation, Result, Role};
use futures::FutureExt;
use mysql_async::consts::{CapabilityFlags, StatusFlags};
use mysql_common::io::ParseBuf;

use super::handshake::{AuthenticatedConnection, MysqlConnectOptions};
use super::packet_framing::{
    END, ERROR, HEADER, OK, PACKET_MAX, frame_command, parse_error_packet, payload_length,
    read_packet,
};
use super::quote::sql_to_utf8;
use super::session::{
    Connect, MysqlHost, MysqlServerInfo, SessionUse, SqlSession, TextRow, apply_settings,
};
use super::table_tracking::watch_statement;
use crate::error::{MysqlError, classify};

const COM_QUIT: u8 = 1;
const COM_QUERY: u8 = 3;
/// The first byte of a NULL value.
const NULL: u8 = 0xfb;

/// A connection that reads query results directly into row batches.
pub(crate) struct TextProtocolClient {
    pub(crate) wire: BufferedSocket,
    pub(crate) capabilities: CapabilityFlags,
    host: Box<MysqlHost>,
    info: MysqlServerInfo,
    role: Role,
    /// The permission to return to the pool, which a change of the session's settings revokes.
    ticket: Option<PoolTicket>,
    /// The server that this connection reached, once the session is set up.
    instance: Option<InstanceObservation>,
    /// Whether the response to the last command has been read to its end.
    is_ready: bool,
    is_in_transaction: bool,
    /// The number of columns of the current result, or 0 for a statement that returns no rows.
    columns: usize,
    /// Whether the last complete set of rows came with warnings.
    pub(crate) has_warnings: bool,
    pub(crate) watch: SessionWatch,
}

impl Drop for TextProtocolClient {
    fn drop(&mut self) {
        // COM_QUIT keeps the server from logging an aborted connection, and counts in `Questions`.
        if self.is_ready && tokio::runtime::Handle::try_current().is_ok() {
            own_statement_counts::record_statement(&self.host.name);
            let _ = self.send_command(&[COM_QUIT]).now_or_never();
        }
    }
}

#[async_trait]
impl Connect for TextProtocolClient {
    async fn connect(
        options: &MysqlConnectOptions,
        host: &MysqlHost,
        role: Role,
    ) -> mysql_async::Result<Self> {
        let AuthenticatedConnection { wire, capabilities } = options.connect().await?;
        Ok(TextProtocolClient {
            wire,
            capabilities,
            host: Box::new(host.clone()),
            info: MysqlServerInfo::default(),
            role,
            ticket: None,
            instance: None,
            is_ready: true,
            is_in_transaction: false,
            columns: 0,
            has_warnings: false,
            watch: SessionWatch::default(),
        })
    }

    async fn set_up(
        &mut self,
        host: &MysqlHost,
        purpose: SessionUse,
    ) -> std::result::Result<(), MysqlError> {
        let (info, instance) = apply_settings(self, host, purpose).await?;
        self.watch = SessionWatch::new(host, info.connection_id);
        (self.info, self.instance) = (info, Some(instance));
        Ok(())
    }
}

/// Timeouts limit the time for which the server may send nothing. Affected rows are not reported.
#[async_trait]
impl SqlSession for TextProtocolClient {
    fn host(&self) -> &MysqlHost {
        &self.host
    }

    fn info(&self) -> &MysqlServerInfo {
        &self.info
    }

    async fn query_with_timeout(
        &mut self,
        sql: &str,
        deadline_ms: u64,
    ) -> std::result::Result<Vec<TextRow>, MysqlError> {
        let mut outputs = self.run_statements(&[sql.to_owned()], deadline_ms).await?;
        Ok(outputs.swap_remove(0).rows)
    }

    async fn collect_outputs(
        &mut self,
        statements: &[String],
        deadline_ms: u64,
        outputs: &mut Vec<StatementOutput>,
    ) -> std::result::Result<(), MysqlError> {
        let usual_ms = std::mem::replace(&mut self.wire.read_deadline_ms, deadline_ms);
        let ran = async {
            for at in 0..statements.len() {
                match at {
                    0 => self.start(&statements.join("; ")).await?,
                    _ => self.read_response().await?,
                }
                let rows = self.read_rows().await?;
                outputs.push(StatementOutput { affected: 0, rows });
            }
            Ok(())
        };
        let ran = ran.await;
        self.wire.read_deadline_ms = usual_ms;
        ran
    }
}

impl TextProtocolClient {
    /// Returns a pooled or new client with the settings for [`SessionUse::Read`].
    pub(crate) async fn open(host: &MysqlHost) -> Result<TextProtocolClient> {
        if let Some((mut client, ticket)) = host.pool.take::<TextProtocolClient>(None).await
            && client.wire.is_idle()
            && client.serves(host)
        {
            (*client.host, client.ticket) = (host.clone(), Some(ticket));
            client.watch = SessionWatch::new(host, client.info.connection_id);
            return Ok(client);
        }
        let connecting = host.connect_session(Role::Source, SessionUse::Read);
        let mut client: TextProtocolClient = Box::pin(connecting).await?;
        client.ticket = Some(host.pool.new_ticket());
        Ok(client)
    }

    /// Returns whether a pooled client has the database of `host`, on the server that the job expects.
    fn serves(&self, host: &MysqlHost) -> bool {
        let pinned = host.instance.as_ref().zip(self.instance.as_ref());
        self.host.database == host.database
            && pinned.is_none_or(|(pin, instance)| pin.recognizes(instance))
    }

    /// Sets the time for which the server may send nothing.
    pub(crate) fn set_read_deadline(&mut self, deadline_ms: u64) {
        self.wire.read_deadline_ms = deadline_ms;
    }

    /// Sets the memory budget from which long rows reserve space.
    pub(crate) fn with_budget(mut self, reservation: MemoryReservation) -> TextProtocolClient {
        self.wire.reservation = reservation;
        self
    }

    /// Sends a statement and reads the response up to the first row.
    pub(crate) async fn start(&mut self, sql: &str) -> std::result::Result<(), MysqlError> {
        watch_statement(&self.watch, sql);
        self.ticket.take_if(|_| pool::changes_session(sql));
        let command = [&[COM_QUERY], sql.as_bytes()].concat();
        self.send_command(&command).await?;
        self.read_response().await
    }

    /// Sends a command. Fails after a timeout or an unfinished read, whose response could otherwise be
    /// taken for that of this command.
    pub(crate) async fn send_command(
        &mut self,
        command: &[u8],
    ) -> std::result::Result<(), MysqlError> {
        let sent = async {
            if !std::mem::take(&mut self.is_ready) {
                return Err(io::Error::other("the previous statement has not finished"));
            }
            self.wire
                .send(&frame_command(command, self.capabilities)?)
                .await
        };
        let sent = sent.await;
        sent.map_err(|error| self.classify_error(&error.into()))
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
        self.is_ready = false;
        let exchange = async {
            let mut packets = Vec::new();
            for sql in requests {
                let command = [&[COM_QUERY], sql.as_bytes()].concat();
                packets.extend(frame_command(&command, self.capabilities)?);
            }
            self.wire.send(&packets).await?;
            let mut errors = Vec::new();
            while errors.len() < requests.len() {
                own_statement_counts::record_statement(&self.host.name);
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
        self.is_ready = errors.is_ok();
        errors.map_err(|error: io::Error| self.classify_error(&error.into()))
    }

    /// Reads the response to the next of the statements that were sent, up to the first row.
    pub(crate) async fn read_response(&mut self) -> std::result::Result<(), MysqlError> {
        own_statement_counts::record_statement(&self.host.name);
        let started = async {
            let first = read_packet(&mut self.wire).await?;
            match first.first() {
                Some(&OK) => {
                    self.columns = 0;
                    self.end_result(parse_status(&first));
                    return Ok(());
                }
                Some(&ERROR) => {
                    self.is_ready = true;
                    return Err(self.server_error(&first));
                }
                _ => {}
            }
            let columns = ParseBuf(&first).checked_eat_lenenc_int();
            self.columns = columns.ok_or(io::Error::from(io::ErrorKind::InvalidData))? as usize;
            // Skip the column definitions, which callers already know.
            while !is_eof(&read_packet(&mut self.wire).await?) {}
            Ok(())
        };
        started.await.map_err(|error| self.classify_error(&error))
    }

    fn end_result(&mut self, status: StatusFlags) {
        self.is_ready = !status.contains(StatusFlags::SERVER_MORE_RESULTS_EXISTS);
        self.is_in_transaction = status.contains(StatusFlags::SERVER_STATUS_IN_TRANS);
    }

    /// Returns the rows of a small result that has started.
    pub(crate) async fn read_rows(&mut self) -> std::result::Result<Vec<TextRow>, MysqlError> {
        let (mut rows, mut has_ended) = (Vec::new(), self.columns == 0);
        while !has_ended {
            let mut batch = RowBatch::new(self.columns);
            has_ended = self.fill(&mut batch, |_, _| Ok(())).await?;
            let text = |cell: Option<&[u8]>| cell.map(|cell| sql_to_utf8(cell.to_vec()));
            let cells = Vec::from_iter(batch.cells().map(text));
            rows.extend(cells.chunks(self.columns).map(<[_]>::to_vec));
        }
        Ok(rows)
    }

    /// Runs a query with a small result, and returns the cells of all its rows.
    pub(crate) async fn cells(&mut self, sql: &str) -> Result<TextRow> {
        Ok(self.query_rows(sql).await?.concat())
    }

    /// Appends rows to `batch` until it is full, and returns true if the result has ended. `validate`
    /// validates each value, given its column index and bytes.
    pub(crate) async fn fill(
        &mut self,
        batch: &mut RowBatch,
        validate: impl Fn(usize, &[u8]) -> Result<()>,
    ) -> std::result::Result<bool, MysqlError> {
        while !batch.is_full() {
            let mut taken = 0;
            let mut ended = None;
            while let Some(row) = next_packet(&self.wire.buffered()[taken..]) {
                match row.first() {
                    Some(&END) if is_eof(row) => {
                        self.has_warnings = matches!(row, [_, low, high, ..] if (low | high) != 0);
                        ended = Some(Ok(parse_status(row)));
                    }
                    Some(&ERROR) => ended = Some(Err(self.server_error(row))),
                    _ => decode_row(row, batch, &validate).map_err(client_error)?,
                }
                taken += HEADER + row.len();
                if ended.is_some() || batch.is_full() {
                    break;
                }
            }
            self.wire.consume(taken);
            match ended {
                Some(Ok(status)) => {
                    self.end_result(status);
                    return Ok(true);
                }
                Some(Err(error)) => {
                    self.is_ready = true;
                    return Err(self.classify_error(&error));
                }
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
    ) -> std::result::Result<(), MysqlError> {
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
            Some(row) => decode_row(&row, batch, validate).map_err(client_error),
            None => Ok(()),
        }
    }

    /// Ends any transaction in the background and returns the connection to the pool. The last
    /// result must have been read to its end.
    pub(crate) fn return_to_pool(mut self) {
        self.watch = SessionWatch::default();
        self.set_read_deadline(limits::TRANSFER_DEADLINE_MS);
        self.wire.reservation = MemoryReservation::default();
        let Some(ticket) = self.ticket.take().filter(|_| self.is_ready) else {
            return;
        };
        ticket.put(async move {
            if self.is_in_transaction {
                self.start("ROLLBACK").await.ok()?;
            }
            Some(self)
        });
    }

    fn server_error(&self, packet: &[u8]) -> mysql_async::Error {
        parse_error_packet(packet, self.capabilities)
    }

    fn classify_error(&self, error: &mysql_async::Error) -> MysqlError {
        classify(error, &self.host.name, self.role)
    }
}

fn client_error(error: Error) -> MysqlError {
    MysqlError { number: 0, error }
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
        Error::transient(Code::Unreachable, what)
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
