//! Streams undecoded WAL records through a physical replication connection. They include other
//! databases, so `pg_hba.conf` must allow that connection. The server must be 64-bit and
//! little-endian; any other page format is an error.
//!
//! The connection uses no slot and reports no position, so it never counts as a synchronous standby.

use std::time::{Duration, Instant};

use bytes::BytesMut;
use common::base::error_code::Code;
use common::base::limits;
use connector_base::{Error, Result, Role};
use postgres_protocol::message::frontend;
use serde::Deserialize;

use crate::cdc::position::format_lsn;
use crate::connection::session::PgEndpoint;
use crate::connection::startup::{AuthenticatedConnection, ConnectError, Protocol, receive};
use crate::error::PgError;

pub(crate) const RECORD_HEADER_BYTES: usize = 24;
/// Longer records are skipped, unless they end a transaction.
const RECORD_BYTES_MAX: usize = 1 << 20;
pub(crate) const RM_XACT: u8 = 1;
/// The `xl_info` and `xl_rmid` of the record that ends a segment early.
const SEGMENT_SWITCH: [u8; 2] = [0x40, 0];
const PAGE_CONTINUES_RECORD: u16 = 1;
/// The bytes of a CopyData message that precede the WAL.
const DATA_HEADER_BYTES: usize = 30;
/// Without this message, the server logs a lost connection.
const TERMINATE: &[u8] = b"X\0\0\0\x04";
const STATUS_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Deserialize)]
pub(super) struct WalRange {
    pub start: u64,
    pub end: u64,
    page_bytes: u64,
    segment_bytes: u64,
}

pub(crate) fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

async fn connect(host: &PgEndpoint) -> Result<AuthenticatedConnection> {
    let deadline = Duration::from_millis(limits::CONNECT_DEADLINE_MS);
    let connecting = Box::pin(host.options.connect(Protocol::PhysicalReplication));
    let Ok(connection) = tokio::time::timeout(deadline, connecting).await else {
        return Err(PgError::timed_out(&host.name, "the connection attempt").error);
    };
    connection.map_err(|error| error.classify(&host.name, Role::Source).error)
}

/// Fails if the server refuses a physical replication connection.
pub(crate) async fn probe_wal_access(host: &PgEndpoint) -> Result<()> {
    let mut wire = connect(host).await?.wire;
    let _ = wire.send(TERMINATE).await;
    Ok(())
}

/// Passes each record in `range` and its end LSN to `visit`, which returns `None` to reject it.
pub(crate) async fn read_records(
    host: &PgEndpoint,
    range: WalRange,
    mut visit: impl FnMut(&[u8], u64) -> Option<()> + Send,
) -> Result<()> {
    let failed = |error: ConnectError| error.classify(&host.name, Role::Source).error;
    let broken = |error: std::io::Error| failed(error.into());
    let mut wire = connect(host).await?.wire;
    let mut assembler = RecordAssembler {
        range,
        lsn: range.start - range.start % range.page_bytes,
        unread: Vec::new(),
        record: Vec::new(),
        missing: 0,
        skipped_to: 0,
    };
    let mut request = BytesMut::new();
    let command = format!("START_REPLICATION PHYSICAL {}", format_lsn(assembler.lsn));
    frontend::query(&command, &mut request).map_err(broken)?;
    wire.send(&request).await.map_err(broken)?;
    let status = [b"d\0\0\0\x26r".as_slice(), [0u8; 33].as_slice()].concat();
    let mut reported = Instant::now();
    while assembler.lsn + (assembler.unread.len() as u64) < range.end {
        let message = receive(&mut wire).await.map_err(failed)?;
        let accepted = match (message[0], message.get(5).copied()) {
            (b'd', Some(b'w')) => message
                .get(DATA_HEADER_BYTES..)
                .and_then(|wal| assembler.push(wal, &mut visit)),
            (b'd' | b'W', _) => Some(()),
            _ => None,
        };
        if accepted.is_none() {
            let lsn = format_lsn(assembler.lsn);
            let what = format!("the WAL at {lsn} has an unknown format or too much DDL");
            return Err(Error::permanent(Code::Internal, what));
        }
        if reported.elapsed() >= STATUS_INTERVAL {
            wire.send(&status).await.map_err(broken)?;
            reported = Instant::now();
        }
    }
    let _ = wire.send(TERMINATE).await;
    Ok(())
}

/// Joins the records that span pages and messages.
struct RecordAssembler {
    range: WalRange,
    /// The position of `unread`.
    lsn: u64,
    unread: Vec<u8>,
    /// The start of the current record, and the number of its remaining bytes with padding.
    record: Vec<u8>,
    missing: usize,
    /// The end of a switched segment, or of the part of a record whose start was not read.
    skipped_to: u64,
}

impl RecordAssembler {
    fn push(&mut self, wal: &[u8], visit: &mut impl FnMut(&[u8], u64) -> Option<()>) -> Option<()> {
        let mut unread = std::mem::take(&mut self.unread);
        unread.extend_from_slice(wal);
        let mut at = 0;
        while unread.len() - at >= 8 {
            let used = self.advance(&unread[at..], visit)?;
            if used == 0 {
                break;
            }
            at += used;
            self.lsn += used as u64;
        }
        self.unread = unread[at..].to_vec();
        Some(())
    }

    /// Consumes a page header or a part of a record. Returns its size, or 0 if `bytes` is too short.
    fn advance(
        &mut self,
        bytes: &[u8],
        visit: &mut impl FnMut(&[u8], u64) -> Option<()>,
    ) -> Option<usize> {
        if self.lsn < self.skipped_to {
            return Some(bytes.len().min((self.skipped_to - self.lsn) as usize));
        }
        let offset = self.lsn % self.range.page_bytes;
        if offset == 0 {
            return self.start_page(bytes);
        }
        if self.missing == 0 {
            let length = u32_at(bytes, 0)? as usize;
            self.missing = (length >= RECORD_HEADER_BYTES).then_some(length.next_multiple_of(8))?;
            self.record.clear();
        }
        let in_page = (self.range.page_bytes - offset) as usize;
        let used = self.missing.min(bytes.len()).min(in_page);
        if self.record.len() < RECORD_BYTES_MAX || self.record[17] == RM_XACT {
            self.record.extend_from_slice(&bytes[..used]);
        }
        self.missing -= used;
        if self.missing == 0
            && let Some(record) = self.record.get(..u32_at(&self.record, 0)? as usize)
        {
            let end = self.lsn + used as u64;
            if [record[16] & 0xf0, record[17]] == SEGMENT_SWITCH {
                self.skipped_to = end.next_multiple_of(self.range.segment_bytes);
            }
            visit(record, end)?;
        }
        Some(used)
    }

    fn start_page(&mut self, bytes: &[u8]) -> Option<usize> {
        let in_segment = self.lsn % self.range.segment_bytes;
        let size: usize = if in_segment == 0 { 40 } else { 24 };
        if bytes.len() < size {
            return Some(0);
        }
        if u16_at(bytes, 2)? & PAGE_CONTINUES_RECORD == 0 {
            // A crash can leave a record unfinished.
            self.missing = 0;
        } else if self.missing == 0 {
            let remainder = u64::from(u32_at(bytes, 16)?).next_multiple_of(8);
            self.skipped_to = self.lsn + self.range.page_bytes.min(size as u64 + remainder);
        }
        (u64_at(bytes, 8)? == self.lsn).then_some(size)
    }
}
