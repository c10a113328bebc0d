//! Converts between GTIDs and the binlog coordinates of the connected server.
//!
//! Coordinates mean nothing on another server, and servers may log the same transactions in
//! different orders. A GTID set therefore maps to the start of a binlog file, together with the
//! transactions that a reader must skip from there.

use common::base::error_code::Code;
use connector_base::{Error, InstancePin, Result, Role};

use super::gtid_event::{is_gtid_event, parse_gtid_event};
use super::gtid_set::{Gtid, GtidSet};
use super::position::{BinlogCoordinates, BinlogPosition, FIRST_EVENT_OFFSET};
use super::range_scan::BinlogRangeScan;
use super::server_status::{self, BinlogStatus};
use crate::connection::quote::{quote_string, text_literal};
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse, SqlSession};

/// Returns the generation of the positions that the job takes on `host`.
pub(crate) fn generation(host: &MysqlHost) -> u32 {
    host.instance.as_ref().map_or(0, InstancePin::generation)
}

/// Returns whether every new transaction gets a GTID.
pub(crate) async fn has_gtids(session: &mut dyn SqlSession) -> Result<bool> {
    if session.info().mariadb {
        return Ok(true);
    }
    let mode = session.query_value("SELECT @@GLOBAL.gtid_mode").await?;
    Ok(mode.as_deref() == Some("ON"))
}

/// Parses a GTID set that the server has printed.
pub(crate) fn parse_server_gtids(text: &str) -> Result<GtidSet> {
    GtidSet::parse_printed(text).ok_or_else(|| {
        let what = format!("cannot parse the server's GTID set {text:?}");
        Error::permanent(Code::SourceFailed, what)
    })
}

pub(crate) async fn gtid_variable(session: &mut dyn SqlSession, name: &str) -> Result<GtidSet> {
    let sql = format!("SELECT @@GLOBAL.{name}");
    parse_server_gtids(&session.query_value(&sql).await?.unwrap_or_default())
}

/// Returns the transactions that the server has committed, or `None` if it does not use GTIDs.
pub(crate) async fn committed_gtids(session: &mut dyn SqlSession) -> Result<Option<GtidSet>> {
    let sql = if session.info().mariadb {
        "SELECT @@GLOBAL.gtid_binlog_pos"
    } else {
        "SELECT IF(@@GLOBAL.gtid_mode = 'ON', @@GLOBAL.gtid_executed, NULL)"
    };
    let text = session.query_value(sql).await?;
    text.as_deref().map(parse_server_gtids).transpose()
}

/// Returns the end of a MySQL binlog with exactly the GTIDs before it, or `None` if a commit has
/// been in progress since `before` was read.
///
/// A transaction owns its GTID from before it is logged until it has committed, when the GTID moves
/// atomically to `gtid_executed`.
pub(crate) async fn end_if_idle_since(
    session: &mut dyn SqlSession,
    before: BinlogStatus,
) -> Result<Option<BinlogPosition>> {
    let owned = session.query_value("SELECT @@GLOBAL.gtid_owned").await?;
    let after = server_status::require_binlog_status(session).await?;
    if before != after || owned.is_some_and(|owned| !owned.is_empty()) {
        return Ok(None);
    }
    Ok(Some(BinlogPosition {
        executed: Some(parse_server_gtids(&after.gtids)?),
        ..BinlogPosition::at(after.end)
    }))
}

/// Returns exactly the GTIDs before `point`, or `None` if the server does not use GTIDs. This may
/// read the binlog file up to `point`.
pub(crate) async fn gtids_before(
    host: &MysqlHost,
    session: &mut MysqlSession,
    point: &BinlogCoordinates,
) -> Result<Option<GtidSet>> {
    if session.info.mariadb {
        return mariadb_gtids_before(session, point).await;
    }
    if !has_gtids(session).await? {
        return Ok(None);
    }
    let status = server_status::require_binlog_status(session).await?;
    if status.end == *point
        && let Some(end) = end_if_idle_since(session, status).await?
    {
        return Ok(end.executed);
    }
    let Some(mut gtids) = gtids_before_file(session, &point.file).await? else {
        return Ok(None);
    };
    scan_gtids(host, point, &mut gtids).await?;
    Ok(Some(gtids))
}

/// Returns MariaDB's GTID position at `point`, or `None` if no event starts or ends there.
pub(crate) async fn mariadb_gtids_before(
    session: &mut dyn SqlSession,
    point: &BinlogCoordinates,
) -> Result<Option<GtidSet>> {
    if let Some(gtids) = binlog_gtid_pos(session, &point.file, point.offset).await? {
        return Ok(Some(gtids));
    }
    let Some(mut gtids) = gtids_before_file(session, &point.file).await? else {
        return Ok(None);
    };
    // The GTID position cannot change while the binlog's end stays the same.
    let status = server_status::require_binlog_status(session).await?;
    if status.end == *point {
        let at_end = committed_gtids(session).await?;
        if status == server_status::require_binlog_status(session).await? {
            return Ok(at_end);
        }
    }
    let files = server_status::list_binlog_files(session).await?;
    let file = files.iter().find(|file| file.name == point.file);
    let Some(file) = file.filter(|file| point.offset <= file.bytes) else {
        return Ok(None);
    };
    // If the server can read the whole file, it has rejected the offset itself.
    if binlog_gtid_pos(session, &file.name, file.bytes)
        .await?
        .is_some()
    {
        return Ok(None);
    }
    let is_boundary = scan_gtids(session.host(), point, &mut gtids).await?;
    Ok(is_boundary.then_some(gtids))
}

/// Calls `BINLOG_GTID_POS`. It returns NULL for invalid coordinates, but also, without a warning,
/// for all offsets after an event that exceeds `max_allowed_packet`. A binlog dump has no such limit.
async fn binlog_gtid_pos(
    session: &mut dyn SqlSession,
    file: &str,
    offset: u64,
) -> Result<Option<GtidSet>> {
    let sql = format!("SELECT BINLOG_GTID_POS({}, {offset})", text_literal(file));
    let text = session.query_value(&sql).await?;
    text.as_deref().map(parse_server_gtids).transpose()
}

/// Adds the GTIDs that the binlog file has before `point`. Returns whether an event ends there.
async fn scan_gtids(
    host: &MysqlHost,
    point: &BinlogCoordinates,
    gtids: &mut GtidSet,
) -> Result<bool> {
    let start = BinlogCoordinates::new(&point.file, FIRST_EVENT_OFFSET);
    let reader = host.open(Role::Source, SessionUse::Read).await?;
    let mut events = BinlogRangeScan::open(host, reader, &start, point).await?;
    let mut last_end = 0;
    while let Some(event) = events.next().await? {
        last_end = event.header().log_pos();
        if is_gtid_event(event.header().event_type_raw())
            && let Some(gtid) = parse_gtid_event(&event)?.gtid
        {
            gtids.add(&gtid);
        }
    }
    // An event header holds only the low 32 bits of the offset.
    Ok(last_end == point.offset as u32)
}

/// Returns the GTIDs that cannot be read from `file` or a later file, if its header lists them.
pub(crate) async fn gtids_before_file(
    session: &mut dyn SqlSession,
    file: &str,
) -> Result<Option<GtidSet>> {
    if session.info().mariadb {
        return binlog_gtid_pos(session, file, FIRST_EVENT_OFFSET).await;
    }
    let sql = format!("SHOW BINLOG EVENTS IN {} LIMIT 3", quote_string(file));
    let events = session.query_rows(&sql).await?;
    let previous = events.iter().find_map(|event| match event.as_slice() {
        [_, _, Some(kind), .., Some(gtids)] if kind == "Previous_gtids" => Some(gtids),
        _ => None,
    });
    let Some(previous) = previous else {
        return Ok(None);
    };
    let mut gtids = parse_server_gtids(previous)?;
    // The header omits transactions that the server executed without logging them.
    gtids.extend(&gtid_variable(session, "gtid_purged").await?);
    Ok(Some(gtids))
}

/// Returns the GTIDs before `position`, or fails if they do not suffice to find it on another
/// server.
pub(crate) fn require_gtids(position: &BinlogPosition) -> Result<&GtidSet> {
    let why = match &position.executed {
        None => "has no GTID set, because the previous server did not have gtid_mode = ON",
        Some(_) if position.from.is_some() && position.prepared.is_empty() => {
            "lacks the GTIDs of its prepared XA transactions"
        }
        Some(executed) => return Ok(executed),
    };
    let what = format!("the job's binlog position {} {why}", position.point);
    Err(Error::permanent(Code::SourceOther, what))
}

/// Returns the position on this server that has the GTIDs of `position`.
///
/// Fails with `SourceOther` if the server lacks some of these transactions, and with `LogLost` if
/// its binlog lacks later ones.
pub(crate) async fn locate(
    host: &MysqlHost,
    session: &mut MysqlSession,
    position: &BinlogPosition,
) -> Result<BinlogPosition> {
    let executed = require_gtids(position)?;
    let missing = missing_gtids(session, executed).await?;
    if !missing.is_empty() {
        let what = format!("the server has not executed {missing}");
        return Err(Error::permanent(Code::SourceOther, what));
    }
    let mut unavailable = GtidSet::default();
    let files = server_status::list_binlog_files(session).await?;
    for file in files.into_iter().rev() {
        let Some(before) = gtids_before_file(session, &file.name).await? else {
            break;
        };
        unavailable = before.without(executed);
        let prepared = position.prepared.iter();
        prepared
            .filter(|gtid| before.contains(gtid))
            .for_each(|gtid| unavailable.add(gtid));
        if unavailable.is_empty() {
            return Ok(BinlogPosition {
                point: BinlogCoordinates::new(file.name, FIRST_EVENT_OFFSET),
                from: None,
                generation: generation(host),
                skip: executed.without(&before),
                ..position.clone()
            });
        }
    }
    let what = format!(
        "the server's binlog does not contain every transaction after the GTID set '{executed}': \
         '{unavailable}' was purged or never logged"
    );
    Err(Error::permanent(Code::LogLost, what))
}

/// Returns the transactions of `needed` that the server has not committed. Fails if the server does
/// not use GTIDs.
pub(crate) async fn missing_gtids(session: &mut MysqlSession, needed: &GtidSet) -> Result<GtidSet> {
    let what = "the server does not have gtid_mode = ON";
    let committed = committed_gtids(session).await?;
    let committed = committed.ok_or_else(|| Error::permanent(Code::SourceOther, what))?;
    Ok(needed.without(&committed))
}

/// Passes `gtid` in `expected` as [`GtidSet::pass`] does, and fails if the binlog has a different
/// history.
pub(crate) fn pass_transaction(expected: &mut GtidSet, gtid: Option<&Gtid>) -> Result<bool> {
    let what = match gtid {
        _ if expected.is_empty() => return Ok(false),
        None => format!("the server logged a transaction without a GTID before {expected}"),
        Some(gtid) => match expected.pass(gtid) {
            Ok(was_expected) => return Ok(was_expected),
            Err(replaced) => {
                format!(
                    "the server has a different history: it logged {gtid} instead of {replaced}"
                )
            }
        },
    };
    Err(Error::permanent(Code::SourceOther, what))
}
