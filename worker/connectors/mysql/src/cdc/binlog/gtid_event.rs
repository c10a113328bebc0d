//! Parses the events that start a transaction and carry its GTID.

use common::base::error_code::Code;
use connector_base::{Error, Result};
use mysql_common::binlog::events::{Event, GtidEvent};
use uuid::Uuid;

use super::gtid_set::Gtid;

const MYSQL_GTID: u8 = 33;
const MYSQL_ANONYMOUS_GTID: u8 = 34;
const MYSQL_TAGGED_GTID: u8 = 42;
pub(crate) const MARIADB_GTID: u8 = 162;

/// The contents of a GTID event that both engines share.
pub(crate) struct TransactionStart {
    /// `None` for an anonymous transaction of MySQL.
    pub gtid: Option<Gtid>,
    /// The commit time in Unix milliseconds, which only MySQL logs.
    pub at_ms: Option<u64>,
}

pub(crate) fn is_gtid_event(event_type: u8) -> bool {
    matches!(
        event_type,
        MYSQL_GTID | MYSQL_ANONYMOUS_GTID | MYSQL_TAGGED_GTID | MARIADB_GTID
    )
}

/// Parses an event for which [`is_gtid_event`] is true.
pub(crate) fn parse_gtid_event(event: &Event) -> Result<TransactionStart> {
    let parsed = match event.header().event_type_raw() {
        MARIADB_GTID => parse_mariadb(event.data(), event.header().server_id()),
        MYSQL_TAGGED_GTID => parse_tagged(event),
        _ => parse_mysql(event.data()),
    };
    let what = "cannot parse a GTID event in the binlog";
    parsed.ok_or_else(|| Error::permanent(Code::SourceFailed, what))
}

fn parse_mariadb(data: &[u8], server: u32) -> Option<TransactionStart> {
    let number = u64::from_le_bytes(data.get(..8)?.try_into().ok()?);
    let domain = u32::from_le_bytes(data.get(8..12)?.try_into().ok()?);
    Some(TransactionStart {
        gtid: Some(Gtid::Mariadb(domain, server, number)),
        at_ms: None,
    })
}

fn parse_mysql(data: &[u8]) -> Option<TransactionStart> {
    let source = Uuid::from_slice(data.get(1..17)?).ok()?;
    let number = u64::from_le_bytes(data.get(17..25)?.try_into().ok()?);
    // A type byte and two 8-byte logical timestamps precede the 55-bit commit time in microseconds.
    let micros = data.get(42..49).map_or(0, |bytes| {
        let mut padded = [0; 8];
        padded[..7].copy_from_slice(bytes);
        u64::from_le_bytes(padded) & ((1 << 55) - 1)
    });
    Some(mysql_start(source.to_string(), number, micros))
}

fn parse_tagged(event: &Event) -> Option<TransactionStart> {
    let parsed: GtidEvent = event.read_event().ok()?;
    let uuid = Uuid::from_bytes(parsed.sid());
    let source = match parsed.tag() {
        Some(tag) => format!("{uuid}:{tag}"),
        None => uuid.to_string(),
    };
    let micros = parsed.immediate_commit_timestamp();
    Some(mysql_start(source, parsed.gno(), micros))
}

fn mysql_start(source: String, number: u64, commit_us: u64) -> TransactionStart {
    TransactionStart {
        gtid: (number > 0).then_some(Gtid::Mysql(source, number)),
        at_ms: (commit_us > 0).then_some(commit_us / 1_000),
    }
}
