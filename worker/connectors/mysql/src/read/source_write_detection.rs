//! Detects writes to the source with a server-wide marker. Equal markers prove that no InnoDB rows
//! changed in between. Other storage engines, views and triggers are not covered.
//!
//! The marker is InnoDB's next transaction ID, provided that no write transaction is open. Every
//! change allocates an ID, whether or not it is written to the binlog; background purge and
//! checkpoints do not. If a write transaction is open or the user lacks `PROCESS`, the marker is
//! the redo log LSN, which background activity also advances.
//!
//! Both values can be reused after a crash, so the marker includes the server's start time.
//! Rollbacks, temporary tables and statistics also advance them, which only causes an unnecessary
//! second read. The marker ends with the server's number of `ALTER TABLE` and `RENAME TABLE`
//! statements, unless that is zero.

use std::time::Duration;

use common::schema::WriteCounters;
use connector_base::shared::connection::query_batch::QueryBatch;
use connector_base::shared::read::row_count::deadline_ms;
use connector_base::{ReadRequest, Result, Role};
use tokio::time::sleep;

use crate::connection::quote::table_name;
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};
use crate::error::MysqlError;

pub(super) const COUNTERS_QUERY: &str =
    "SHOW GLOBAL STATUS WHERE Variable_name IN ('Com_alter_table', 'Com_rename_table')";

/// Time to wait for MySQL to refresh its redo log status: the measured 20 ms plus a margin.
const LSN_REFRESH_DELAY: Duration = Duration::from_millis(30);

/// The first value beyond InnoDB's 48-bit transaction IDs. MySQL shows such IDs for transactions
/// that have not written.
const MIN_READ_ONLY_TRX_ID: u64 = 1 << 48;

pub(crate) async fn read_write_marker(session: &mut MysqlSession) -> Result<Option<WriteCounters>> {
    let status = none_if_rejected(session.query_row("SHOW ENGINE INNODB STATUS").await)?;
    let status = status.and_then(|row| row.into_iter().next_back().flatten());
    let counter = match status.as_deref().and_then(next_transaction_id) {
        Some(next) => Some(format!("before {next}")),
        None => redo_log_lsn(session).await?,
    };
    let started = start_time_and_ddl_count(session).await?;
    let (Some(counter), Some(started)) = (counter, started) else {
        return Ok(None);
    };
    Ok(Some(WriteCounters(format!("{counter} since {started}"))))
}

/// Implements `RowQueries::checksum_outside_snapshots`. `UPDATE_TIME` would be cheaper, but has whole
/// seconds, and MEMORY and CSV tables have none.
pub(crate) async fn checksum_table(
    host: &MysqlHost,
    request: &ReadRequest,
) -> Result<Option<String>> {
    if !request.table.non_transactional {
        return Ok(None);
    }
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    let sql = format!(
        "CHECKSUM TABLE {}",
        table_name(&host.database, &request.table)
    );
    let rows = session
        .query_with_timeout(&sql, deadline_ms(request))
        .await?;
    Ok(rows.concat().pop().flatten())
}

/// Extracts the next transaction ID from `SHOW ENGINE INNODB STATUS`, or returns `None` if a write
/// transaction may be open or prepared. The server prints the transaction list after the counter,
/// so every unlisted transaction with a lower ID has already ended.
fn next_transaction_id(status: &str) -> Option<&str> {
    let (_, rest) = status.split_once("\nTRANSACTIONS\n------------\nTrx id counter ")?;
    let (next, list) = rest.split_once('\n')?;
    // The server truncates a long transaction list.
    let is_complete = !list.contains("truncated...") && list.contains("\nFILE I/O\n");
    let is_open = |line: &str| {
        let trx = line.strip_prefix("---TRANSACTION ");
        // MariaDB shows a transaction without an ID as an address in parentheses.
        let only_reads = |trx: &str| {
            let number = trx
                .split(',')
                .next()
                .and_then(|number| number.parse::<u64>().ok());
            trx.starts_with('(') || number.is_some_and(|number| number >= MIN_READ_ONLY_TRX_ID)
        };
        trx.is_some_and(|trx| !only_reads(trx) && !trx.contains(", not started"))
    };
    let is_number = !next.is_empty() && next.bytes().all(|byte| byte.is_ascii_digit());
    (is_number && is_complete && !list.lines().any(is_open)).then_some(next)
}

/// Returns InnoDB's current redo log LSN, or `None` on older servers that do not report it and
/// while the redo log is disabled, which stops it.
async fn redo_log_lsn(session: &mut MysqlSession) -> Result<Option<String>> {
    if !session.info.mariadb {
        sleep(LSN_REFRESH_DELAY).await;
    }
    let sql = "SHOW GLOBAL STATUS WHERE Variable_name IN ('Innodb_lsn_current', \
                 'Innodb_redo_log_current_lsn', 'Innodb_redo_log_enabled')";
    let rows = session.query_rows(sql).await?;
    let values = Vec::from_iter(rows.into_iter().filter_map(|mut row| row.pop().flatten()));
    let is_disabled = values.iter().any(|value| value == "OFF");
    Ok(values
        .into_iter()
        .find(|value| !is_disabled && value != "ON"))
}

/// Returns the server's start time and DDL count, or `None` if it reads storage that another server writes, as an
/// Aurora reader does. A single statement reads clock and uptime, so the result is stable.
async fn start_time_and_ddl_count(session: &mut MysqlSession) -> Result<Option<String>> {
    let status = if session.info.mariadb {
        "information_schema"
    } else {
        "performance_schema"
    };
    let sql = format!(
        "SELECT UNIX_TIMESTAMP() - CAST(VARIABLE_VALUE AS SIGNED) FROM {status}.global_status WHERE \
         VARIABLE_NAME = 'Uptime' AND NOT @@innodb_read_only"
    );
    let mut queries = QueryBatch::new([sql, COUNTERS_QUERY.to_owned()]);
    let rows = none_if_rejected(queries.next_rows(session).await.map(Some))?;
    let Some(started) = rows.and_then(|rows| rows.concat().pop()?) else {
        return Ok(None);
    };
    let counters = queries.next_rows(session).await?;
    let counts = counters
        .iter()
        .filter_map(|row| row.get(1)?.as_ref()?.parse::<u64>().ok());
    Ok(Some(match counts.sum::<u64>() {
        0 => started,
        count => format!("{started} ddl {count}"),
    }))
}

/// Converts a server error into `None`, but propagates connection errors.
pub(super) fn none_if_rejected<T>(
    result: std::result::Result<Option<T>, MysqlError>,
) -> Result<Option<T>> {
    match result {
        Err(failed) if failed.number != 0 => Ok(None),
        result => Ok(result?),
    }
}

#[cfg(test)]
mod tests {
    use super::next_transaction_id;

    fn innodb_status(list: &str) -> String {
        format!(
            "--\nTRANSACTIONS\n------------\nTrx id counter 1546\nPurge done for trx's n:o < 1541\nLIST OF \
             TRANSACTIONS FOR EACH SESSION:\n{list}--------\nFILE I/O\n--------\n"
        )
    }

    #[test]
    fn transaction_id_is_used_only_without_open_writers() {
        let idle =
            "---TRANSACTION 375866707290528, not started\n---TRANSACTION (0x7fba), ACTIVE 0 sec\n";
        assert_eq!(next_transaction_id(&innodb_status(idle)), Some("1546"));
        let reader = "---TRANSACTION 375866707290528, ACTIVE 2 sec\n";
        assert_eq!(next_transaction_id(&innodb_status(reader)), Some("1546"));
        for open in [
            "---TRANSACTION 1545, ACTIVE 3 sec\n",
            "---TRANSACTION 1545, ACTIVE (PREPARED) 3 sec\n",
            "---TRANSACTION 12, not started\n... truncated...\n",
        ] {
            assert_eq!(next_transaction_id(&innodb_status(open)), None, "{open}");
        }
        assert_eq!(next_transaction_id("Trx id counter 7"), None);
    }
}
