//! Queries binlog status, files and server identity, and derives the identity of a dump session.

use common::base::error_code::{Code, Failure};
use common::base::id::JobUid;
use connector_base::{Error, Result};

use super::position::BinlogCoordinates;
use crate::connection::session::{MysqlSession, SqlSession, TextRow};
use crate::error::MysqlError;

/// The result of a query, with the server's error number on failure.
pub(crate) type SqlResult<T> = std::result::Result<T, MysqlError>;

/// The name and current size of a binlog file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BinlogFile {
    pub name: String,
    pub bytes: u64,
}

/// The current binlog end position, whether databases are filtered, and the executed GTIDs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BinlogStatus {
    pub end: BinlogCoordinates,
    pub filtered: bool,
    /// MySQL's executed GTID set. It is sampled just before `end`, so it may lack the latest
    /// transactions.
    pub(super) gtids: String,
}

/// Runs `SHOW MASTER STATUS`. Returns `None` if binary logging is disabled.
pub(crate) async fn binlog_status(session: &mut dyn SqlSession) -> SqlResult<Option<BinlogStatus>> {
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
pub(crate) async fn query_with_fallback(
    session: &mut dyn SqlSession,
    old: &str,
    new: &str,
) -> SqlResult<Vec<TextRow>> {
    match session.query_rows(old).await {
        Err(failed) if failed.number == 1064 => session.query_rows(new).await,
        rows => rows,
    }
}

pub(crate) fn binlog_disabled_error() -> Error {
    Error::permanent(
        Code::LogUnusable,
        "binary logging is disabled (log_bin is OFF)",
    )
}

/// Runs `SHOW MASTER STATUS`, and fails if binary logging is disabled.
pub(crate) async fn require_binlog_status(session: &mut dyn SqlSession) -> Result<BinlogStatus> {
    binlog_status(session)
        .await?
        .ok_or_else(binlog_disabled_error)
}

pub(crate) async fn list_binlog_files(session: &mut dyn SqlSession) -> SqlResult<Vec<BinlogFile>> {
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
/// configured `server_id`, which need not be unique, so `validate_position` also compares GTIDs.
pub(crate) async fn server_identity(session: &mut MysqlSession) -> Result<String> {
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

/// Derives the job's replica server ID. All workers of a job use the same ID, so the server
/// terminates the previous dump session when a new one connects. The top bit is set to avoid the
/// IDs of real servers.
pub(crate) fn replica_id(job: &JobUid) -> u32 {
    let head = job.0.get(..8).unwrap_or_default();
    let tail = job.0.get(24..).unwrap_or_default();
    let number = |digits: &str| u32::from_str_radix(digits, 16).unwrap_or(0);
    (number(head) ^ number(tail).rotate_left(16)) | 0x8000_0000
}

/// Formats the job ID as a replica UUID, which MySQL uses to recognize a reconnecting replica.
pub(crate) fn replica_uuid(job: &JobUid) -> String {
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

/// Classifies a server error from a binlog dump. Returns `None` if the error is not specific to
/// binlog dumps.
pub(crate) fn classify_dump_error(number: u16, message: &str) -> Option<Failure> {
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
