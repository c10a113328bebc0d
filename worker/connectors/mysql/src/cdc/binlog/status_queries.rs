//! Queries binlog status, files and server identity, and validates that a saved position can still
//! be read.

use common::base::error_code::{Code, Failure};
use common::base::id::JobUid;
use common::cdc::Position;
use connector_base::{Error, Result};

use super::gtid_set::GtidSet;
use super::position::{BinlogCoordinates, BinlogPosition};
use crate::connection::quote::text_literal;
use crate::connection::session::{MysqlSession, TextRow};
use crate::error::MysqlError;

/// The result of a query, with the server's error number on failure.
pub type SqlResult<T> = std::result::Result<T, MysqlError>;

/// The name and current size of a binlog file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BinlogFile {
    pub name: String,
    pub bytes: u64,
}

/// The current binlog end position, whether databases are filtered, and the executed GTIDs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BinlogStatus {
    pub end: BinlogCoordinates,
    pub filtered: bool,
    /// MySQL's executed GTID set. It is sampled just before `end`, so it may lack the latest
    /// transactions.
    pub(super) gtids: String,
}

/// Runs `SHOW MASTER STATUS`. Returns `None` if binary logging is disabled.
pub async fn binlog_status(session: &mut MysqlSession) -> SqlResult<Option<BinlogStatus>> {
    let row = query_with_fallback(session, "SHOW MASTER STATUS", "SHOW BINARY LOG STATUS").await?;
    let Some(row) = row.into_iter().next() else {
        return Ok(None);
    };
    let cell = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
    Ok(Some(BinlogStatus {
        end: BinlogCoordinates::new(cell(0), cell(1).parse().unwrap_or(0)),
        filtered: !cell(2).is_empty() || !cell(3).is_empty(),
        gtids: cell(4).split_whitespace().collect(),
    }))
}

/// Runs `old`, and falls back to `new` on a syntax error. MySQL 8.4 removed the old names of some
/// replication statements.
pub async fn query_with_fallback(
    session: &mut MysqlSession,
    old: &str,
    new: &str,
) -> SqlResult<Vec<TextRow>> {
    match session.query_rows(old).await {
        Err(failed) if failed.number == 1064 => session.query_rows(new).await,
        rows => rows,
    }
}

pub fn binlog_disabled_error() -> Error {
    Error::permanent(
        Code::LogUnusable,
        "binary logging is disabled (log_bin is OFF)",
    )
}

/// Runs `SHOW MASTER STATUS`, and fails if binary logging is disabled.
pub async fn require_binlog_status(session: &mut MysqlSession) -> Result<BinlogStatus> {
    binlog_status(session)
        .await?
        .ok_or_else(binlog_disabled_error)
}

/// Returns the current end position of the binlog, with the executed GTID set.
#[deprecated = "on MySQL, the GTID set may lack transactions before the position"]
pub async fn binlog_end_position(session: &mut MysqlSession) -> Result<BinlogPosition> {
    let status = require_binlog_status(session).await?;
    let mut position = BinlogPosition::at(status.end);
    position.executed = if session.info.mariadb {
        gtids_at(session, &position.point).await?
    } else {
        GtidSet::parse(&status.gtids)
    };
    Ok(position)
}

/// Returns MariaDB's GTID position at the given binlog coordinates, or `None` if they are invalid.
pub async fn gtids_at(
    session: &mut MysqlSession,
    point: &BinlogCoordinates,
) -> Result<Option<GtidSet>> {
    let sql = format!(
        "SELECT BINLOG_GTID_POS({}, {})",
        text_literal(&point.file),
        point.offset
    );
    let answer = session.query_value(&sql).await?;
    Ok(answer.and_then(|gtids| GtidSet::parse(&gtids)))
}

pub async fn list_binlog_files(session: &mut MysqlSession) -> SqlResult<Vec<BinlogFile>> {
    let rows = session.query_rows("SHOW BINARY LOGS").await?;
    let file = |row: TextRow| {
        let mut cells = row.into_iter();
        let name = cells.next()??;
        let bytes = cells.next()??.parse().ok()?;
        Some(BinlogFile { name, bytes })
    };
    Ok(rows.into_iter().filter_map(file).collect())
}

/// Returns a string that identifies the server that writes the binlog. MariaDB has only a
/// configured `server_id`, which need not be unique, so [`validate_position`] also compares GTIDs.
pub async fn server_identity(session: &mut MysqlSession) -> Result<String> {
    if session.info.mariadb {
        let row = session
            .query_row("SELECT @@server_id, @@gtid_domain_id")
            .await?;
        let row = row.unwrap_or_default();
        let cell = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
        return Ok(format!("mariadb server_id {} domain {}", cell(0), cell(1)));
    }
    let uuid = session.query_value("SELECT @@server_uuid").await?;
    Ok(format!("mysql server_uuid {}", uuid.unwrap_or_default()))
}

fn position_lost_error(what: String) -> Error {
    Error::permanent(Code::LogLost, what)
}

fn different_source_error(what: String) -> Error {
    Error::permanent(Code::SourceOther, what)
}

/// Fails unless the server has the `expected` identity. An empty identity matches every server.
pub async fn require_same_server(session: &mut MysqlSession, expected: &str) -> Result<()> {
    let identity = server_identity(session).await?;
    if expected.is_empty() || identity == expected {
        return Ok(());
    }
    let what =
        format!("the source server is now {identity}, but the data was copied from {expected}");
    Err(different_source_error(what))
}

fn truncated_binlog_error(file: &str, bytes: u64, point: &BinlogCoordinates) -> Error {
    position_lost_error(format!(
        "binlog file {file} ends at offset {bytes}, but the job has already read up to \
         {point}: the binlog was truncated by a crash or was reset"
    ))
}

/// Fails unless the server has the `expected` identity and its binlog still extends to the read
/// position `point`.
pub async fn require_binlog_reaches(
    session: &mut MysqlSession,
    point: &BinlogCoordinates,
    expected: &str,
) -> Result<()> {
    require_same_server(session, expected).await?;
    let end = require_binlog_status(session).await?.end;
    if end.order() < point.order() {
        Err(truncated_binlog_error(&end.file, end.offset, point))
    } else {
        Ok(())
    }
}

/// Fails unless the server has the `expected` identity, retains the binlog after `position`, and has
/// the same GTID history up to that position.
pub async fn validate_position(
    session: &mut MysqlSession,
    position: &BinlogPosition,
    expected: &str,
) -> Result<()> {
    require_same_server(session, expected).await?;
    let files = list_binlog_files(session).await?;
    for point in [position.start(), &position.point] {
        let Some(file) = files.iter().find(|file| file.name == point.file) else {
            let first = files.first().map_or("(none)", |file| &file.name);
            let what = format!(
                "binlog file {} is needed from offset {} but is not on the server; the oldest \
                 available file is {first}",
                point.file, point.offset
            );
            return Err(position_lost_error(what));
        };
        if point.offset > file.bytes {
            return Err(truncated_binlog_error(&file.name, file.bytes, point));
        }
    }
    match &position.executed {
        // The stream compares the GTIDs that it skips.
        Some(_) if session.info.mariadb && !position.skip.is_empty() => {}
        Some(executed) if session.info.mariadb => {
            let now = gtids_at(session, &position.point).await?;
            if now.as_ref().is_none_or(|now| now != executed) {
                let now = now.map_or_else(
                    || "no transaction boundary there".to_owned(),
                    |now| format!("{now}"),
                );
                let what = format!(
                    "the source's history has changed: the GTID position at {} was \
                     {executed}, but the server now reports {now}",
                    position.point
                );
                return Err(different_source_error(what));
            }
        }
        Some(executed) => {
            let sql = format!(
                "SELECT GTID_SUBSET({}, @@GLOBAL.gtid_executed)",
                text_literal(&executed.to_string())
            );
            if session.query_value(&sql).await?.as_deref() == Some("0") {
                let what = format!(
                    "the source's gtid_executed lacks some of the transactions that the job \
                     has already read ({executed})"
                );
                return Err(different_source_error(what));
            }
        }
        None => {}
    }
    Ok(())
}

/// Derives the job's replica server ID. All workers of a job use the same ID, so the server
/// terminates the previous dump session when a new one connects. The top bit is set to avoid the
/// IDs of real servers.
pub fn replica_id(job: &JobUid) -> u32 {
    let head = job.0.get(..8).unwrap_or_default();
    let tail = job.0.get(24..).unwrap_or_default();
    let number = |digits: &str| u32::from_str_radix(digits, 16).unwrap_or(0);
    (number(head) ^ number(tail).rotate_left(16)) | 0x8000_0000
}

/// Formats the job ID as a replica UUID, which MySQL uses to recognize a reconnecting replica.
pub fn replica_uuid(job: &JobUid) -> String {
    let part = |from: usize, to: usize| job.0.get(from..to).unwrap_or_default();
    format!(
        "{}-{}-{}-{}-{}",
        part(0, 8),
        part(8, 12),
        part(12, 16),
        part(16, 20),
        part(20, 32)
    )
}

/// Parses a value of `--from` that has binlog coordinates, and validates it against the server's binlog.
pub async fn resolve_user_position(
    session: &mut MysqlSession,
    text: &str,
) -> Result<BinlogPosition> {
    let usage = |what: String| Error::permanent(Code::Usage, what);
    // A position reported by a Sterna job also includes GTIDs and the start of open XA
    // transactions.
    let Ok(mut position) = BinlogPosition::parse(text.trim()) else {
        let what = format!(
            "invalid --from value {text:?}: expected file:position as shown by SHOW MASTER \
             STATUS, a GTID set, or a position reported by a Sterna job"
        );
        return Err(usage(what));
    };
    (position.given, position.committed) = (true, None);
    validate_position(session, &position, "").await?;
    if session.info.mariadb && position.executed.is_none() {
        position.executed = gtids_at(session, &position.point).await?;
        if position.executed.is_none() {
            let what = format!("--from {text}: this binlog position is not a transaction boundary");
            return Err(usage(what));
        }
    }
    Ok(position)
}

/// Returns a position with only file and offset, for ordering comparisons.
pub fn coordinates_to_position(point: &BinlogCoordinates) -> Position {
    Position {
        order: point.order(),
        text: point.to_string(),
    }
}

/// Classifies a server error from a binlog dump. Returns `None` if the error is not specific to
/// binlog dumps.
pub fn classify_dump_error(number: u16, message: &str) -> Option<Failure> {
    // 4052: another session uses the same replica server ID. Older servers report this as 1236.
    if !matches!(number, 1236 | 4052) {
        return None;
    }
    let lost = [
        "Could not find first log file",
        "purged",
        "position > file size",
        "impossible position",
        "not in the master's binlog",
        "not in the source",
    ];
    let code = if lost.iter().any(|words| message.contains(words)) {
        Code::LogLost
    } else {
        Code::SourceFailed
    };
    Some(Failure::new(code, format!("{message} ({number})")))
}
