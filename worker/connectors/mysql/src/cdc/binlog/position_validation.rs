//! Validates that a binlog position belongs to the server's history and can still be read.

use common::base::error_code::Code;
use connector_base::{Error, Result};

use super::gtid_lookup;
use super::gtid_set::GtidSet;
use super::position::{BinlogCoordinates, BinlogPosition};
use super::server_status::{list_binlog_files, require_binlog_status, server_identity};
use crate::connection::quote::text_literal;
use crate::connection::session::{MysqlSession, SqlSession};

/// Returns MariaDB's GTID position at the given binlog coordinates, or `None` if they are invalid.
pub(crate) async fn gtids_at(
    session: &mut dyn SqlSession,
    point: &BinlogCoordinates,
) -> Result<Option<GtidSet>> {
    Box::pin(gtid_lookup::mariadb_gtids_before(session, point)).await
}

fn position_lost_error(what: String) -> Error {
    Error::permanent(Code::LogLost, what)
}

fn different_source_error(what: String) -> Error {
    Error::permanent(Code::SourceOther, what)
}

/// Fails unless the server has the `expected` identity. An empty identity matches every server.
pub(crate) async fn require_same_server(session: &mut MysqlSession, expected: &str) -> Result<()> {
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
pub(crate) async fn require_binlog_reaches(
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
pub(crate) async fn validate_position(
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

/// Parses a value of `--from` that has binlog coordinates, and validates it against the server's binlog.
pub(crate) async fn resolve_user_position(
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
