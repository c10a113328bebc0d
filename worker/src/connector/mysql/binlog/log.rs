//! Queries binlog status, files and server identity, and validates that a saved position can still
//! be read.

use common::change::Position;
use common::code::{Code, Failure};
use common::id::JobUid;

use super::gtid::Executed;
use super::position::{Place, Point};
use crate::connector::mysql::error::Failed;
use crate::connector::mysql::quote::text;
use crate::connector::mysql::session::{Session, TextRow};
use crate::connector::{Error, Result};

/// The result of a query, with the server's error number on failure.
pub type Asked<T> = std::result::Result<T, Failed>;

/// The name and current size of a binlog file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogFile {
    pub name: String,
    pub bytes: u64,
}

/// The current binlog end position, whether databases are filtered, and the executed GTIDs.
#[derive(Clone, Debug, Default)]
pub struct Status {
    pub end: Point,
    pub filtered: bool,
    /// MySQL's executed GTID set. It is sampled just before `end`, so it may lack the latest
    /// transactions.
    gtids: String,
}

/// Runs `SHOW MASTER STATUS`. Returns `None` if binary logging is disabled.
pub async fn status(session: &mut Session) -> Asked<Option<Status>> {
    let row = either(session, "SHOW MASTER STATUS", "SHOW BINARY LOG STATUS").await?;
    let Some(row) = row.into_iter().next() else {
        return Ok(None);
    };
    let cell = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
    Ok(Some(Status {
        end: Point::new(cell(0), cell(1).parse().unwrap_or(0)),
        filtered: !cell(2).is_empty() || !cell(3).is_empty(),
        gtids: cell(4).split_whitespace().collect(),
    }))
}

/// Runs `old`, and falls back to `new` on a syntax error. MySQL 8.4 removed the old names of some
/// replication statements.
pub async fn either(session: &mut Session, old: &str, new: &str) -> Asked<Vec<TextRow>> {
    match session.rows(old).await {
        Err(failed) if failed.number == 1064 => session.rows(new).await,
        rows => rows,
    }
}

pub fn off() -> Error {
    Error::permanent(Code::LogUnusable, "binary logging is disabled (log_bin is OFF)")
}

/// Returns the current end position of the binlog, with the executed GTID set.
pub async fn end(session: &mut Session) -> Result<Place> {
    let status = status(session).await?.ok_or_else(off)?;
    let mut place = Place::at(status.end);
    place.executed = if session.facts.mariadb {
        executed_at(session, &place.point).await?
    } else {
        Executed::parse(&status.gtids)
    };
    Ok(place)
}

/// Returns MariaDB's GTID position at the given binlog coordinates, or `None` if they are invalid.
pub async fn executed_at(session: &mut Session, point: &Point) -> Result<Option<Executed>> {
    let sql = format!(
        "SELECT BINLOG_GTID_POS({}, {})",
        text(&point.file),
        point.offset
    );
    let answer = session.cell(&sql).await?;
    Ok(answer.and_then(|gtids| Executed::parse(&gtids)))
}

pub async fn files(session: &mut Session) -> Asked<Vec<LogFile>> {
    let rows = session.rows("SHOW BINARY LOGS").await?;
    let file = |row: TextRow| {
        let mut cells = row.into_iter();
        let name = cells.next()??;
        let bytes = cells.next()??.parse().ok()?;
        Some(LogFile { name, bytes })
    };
    Ok(rows.into_iter().filter_map(file).collect())
}

/// Returns a string that identifies the server that writes the binlog. MariaDB has only a
/// configured `server_id`, which need not be unique, so [`check`] also compares GTIDs.
pub async fn identity(session: &mut Session) -> Result<String> {
    if session.facts.mariadb {
        let row = session.row("SELECT @@server_id, @@gtid_domain_id").await?;
        let row = row.unwrap_or_default();
        let cell = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
        return Ok(format!("mariadb server_id {} domain {}", cell(0), cell(1)));
    }
    let uuid = session.cell("SELECT @@server_uuid").await?;
    Ok(format!("mysql server_uuid {}", uuid.unwrap_or_default()))
}

fn lost(what: String) -> Error {
    Error::permanent(Code::LogLost, what)
}

fn other(what: String) -> Error {
    Error::permanent(Code::SourceOther, what)
}

async fn same_server(session: &mut Session, expected: &str) -> Result<()> {
    let identity = identity(session).await?;
    if expected.is_empty() || identity == expected {
        return Ok(());
    }
    let what = format!("the source server is now {identity}, but the data was copied from {expected}");
    Err(other(what))
}

fn begun_anew(file: &str, bytes: u64, point: &Point) -> Error {
    lost(format!(
        "binlog file {file} ends at offset {bytes}, but the job has already read up to \
         {point}: the binlog was truncated by a crash or was reset"
    ))
}

/// Fails unless the server has the `expected` identity and its binlog still extends to the read
/// position `point`.
pub async fn reaches(session: &mut Session, point: &Point, expected: &str) -> Result<()> {
    same_server(session, expected).await?;
    let end = status(session).await?.ok_or_else(off)?.end;
    if end.order() < point.order() {
        Err(begun_anew(&end.file, end.offset, point))
    } else {
        Ok(())
    }
}

/// Fails unless the server has the `expected` identity, retains the binlog after `place`, and has
/// the same GTID history up to that position.
pub async fn check(session: &mut Session, place: &Place, expected: &str) -> Result<()> {
    same_server(session, expected).await?;
    let files = files(session).await?;
    for point in [place.start(), &place.point] {
        let Some(file) = files.iter().find(|file| file.name == point.file) else {
            let first = files.first().map_or("(none)", |file| &file.name);
            let what = format!(
                "binlog file {} is needed from offset {} but is not on the server; the oldest \
                 available file is {first}",
                point.file, point.offset
            );
            return Err(lost(what));
        };
        if point.offset > file.bytes {
            return Err(begun_anew(&file.name, file.bytes, point));
        }
    }
    match &place.executed {
        Some(executed @ Executed::Mariadb(_)) => {
            let now = executed_at(session, &place.point).await?;
            if now.as_ref().is_none_or(|now| now != executed) {
                let now = now.map_or_else(
                    || "no transaction boundary there".to_owned(),
                    |now| format!("{now}"),
                );
                let what = format!("the source's history has changed: the GTID position at {} was \
                     {executed}, but the server now reports {now}", place.point);
                return Err(other(what));
            }
        }
        Some(executed @ Executed::Mysql(_)) => {
            let sql = format!(
                "SELECT GTID_SUBSET({}, @@GLOBAL.gtid_executed)",
                text(&executed.to_string())
            );
            if session.cell(&sql).await?.as_deref() == Some("0") {
                let what = format!("the source's gtid_executed lacks some of the transactions that the job \
                     has already read ({executed})");
                return Err(other(what));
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

/// Parses the value of `--from` and validates it against the server's binlog.
pub async fn given(session: &mut Session, words: &str) -> Result<Place> {
    let usage = |what: String| Error::permanent(Code::Usage, what);
    // A position reported by a Sterna job also includes GTIDs and the start of open XA
    // transactions.
    let Ok(mut place) = Place::parse(words.trim()) else {
        let what = format!(
            "invalid --from value {words:?}: expected file:position as shown by SHOW MASTER \
             STATUS, or a position reported by a Sterna job"
        );
        return Err(usage(what));
    };
    place.given = true;
    check(session, &place, "").await?;
    if session.facts.mariadb && place.executed.is_none() {
        place.executed = executed_at(session, &place.point).await?;
        if place.executed.is_none() {
            let what = format!("--from {words}: this binlog position is not a transaction boundary");
            return Err(usage(what));
        }
    }
    Ok(place)
}

/// Returns a position with only file and offset, for ordering comparisons.
pub fn bare(point: &Point) -> Position {
    Position {
        order: point.order(),
        text: point.to_string(),
    }
}

/// Classifies a server error from a binlog dump. Returns `None` if the error is not specific to
/// binlog dumps.
pub fn refused(number: u16, message: &str) -> Option<Failure> {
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
