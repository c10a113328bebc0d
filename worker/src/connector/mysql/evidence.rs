//! What the server itself says of being written to: equal marks mean that nobody sees other rows of
//! an InnoDB table than before. They say nothing of tables of other engines, nor of views and triggers.
//!
//! Whoever changes a row or a table takes a number when it begins to, in the binary log or not, whatever
//! the way. So where no transaction is open and the next number is as before, nothing was written. What
//! the server does by itself for minutes after many rows were written (purge, checkpoints) takes none.
//!
//! Where one is open, or the user may not ask (PROCESS), the end of InnoDB's own log is told. It moves
//! with every change too, and with all of the other.
//!
//! After a crash both may go back, to be used again: the server's start tells that. Rollbacks,
//! temporary tables and statistics move both, which only costs a second reading.

use std::time::Duration;

use common::schema::SourceMark;
use tokio::time::sleep;

use super::error::Failed;
use super::session::Session;
use crate::connector::Result;

/// MySQL renews what it says of its log this often (20 ms, measured), and a little more.
const RENEWED: Duration = Duration::from_millis(30);

/// Transaction numbers have 48 bits. MySQL shows a larger one for a transaction that has not written.
const FIRST_READER_NUMBER: u64 = 1 << 48;

pub async fn mark(session: &mut Session) -> Result<Option<SourceMark>> {
    let status = answered(session.row("SHOW ENGINE INNODB STATUS").await)?;
    let status = status.and_then(|row| row.into_iter().next_back().flatten());
    let stands = match status.as_deref().and_then(next_number) {
        Some(next) => Some(format!("before {next}")),
        None => log(session).await?,
    };
    let started = started(session).await?;
    let (Some(stands), Some(started)) = (stands, started) else {
        return Ok(None);
    };
    Ok(Some(SourceMark(format!("{stands} since {started}"))))
}

/// The number that the next transaction gets; None = one that has a number is open, or prepared. The
/// list comes after the number: whoever is over by then and had a lower one is seen by every reader.
fn next_number(status: &str) -> Option<&str> {
    let (_, rest) = status.split_once("\nTRANSACTIONS\n------------\nTrx id counter ")?;
    let (next, list) = rest.split_once('\n')?;
    // Of a long list the server leaves out the middle.
    let is_whole = !list.contains("truncated...") && list.contains("\nFILE I/O\n");
    let is_open = |line: &str| {
        let of = line.strip_prefix("---TRANSACTION ");
        // MariaDB has one without a number in parentheses.
        let only_reads = |of: &str| {
            let number = of
                .split(',')
                .next()
                .and_then(|number| number.parse::<u64>().ok());
            of.starts_with('(') || number.is_some_and(|number| number >= FIRST_READER_NUMBER)
        };
        of.is_some_and(|of| !only_reads(of) && !of.contains(", not started"))
    };
    let is_number = !next.is_empty() && next.bytes().all(|byte| byte.is_ascii_digit());
    (is_number && is_whole && !list.lines().any(is_open)).then_some(next)
}

/// The end of InnoDB's own log. Older servers don't say it.
async fn log(session: &mut Session) -> Result<Option<String>> {
    if !session.facts.mariadb {
        sleep(RENEWED).await;
    }
    let asked = "SHOW GLOBAL STATUS WHERE Variable_name IN ('Innodb_lsn_current', \
                 'Innodb_redo_log_current_lsn')";
    let row = session.row(asked).await?;
    Ok(row.and_then(|row| row.into_iter().nth(1).flatten()))
}

/// When the server was started; None = it only reads what another one writes (Aurora). In one
/// statement, whose parts all mean the same second.
async fn started(session: &mut Session) -> Result<Option<String>> {
    let status = if session.facts.mariadb {
        "information_schema"
    } else {
        "performance_schema"
    };
    let asked = format!(
        "SELECT UNIX_TIMESTAMP() - CAST(VARIABLE_VALUE AS SIGNED) FROM {status}.global_status WHERE \
         VARIABLE_NAME = 'Uptime' AND NOT @@innodb_read_only"
    );
    let row = answered(session.row(&asked).await)?;
    Ok(row.and_then(|row| row.into_iter().next().flatten()))
}

/// What a server refuses to tell is unknown; a connection that broke is an error.
fn answered<T>(asked: std::result::Result<Option<T>, Failed>) -> Result<Option<T>> {
    match asked {
        Err(failed) if failed.number != 0 => Ok(None),
        asked => Ok(asked?),
    }
}

#[cfg(test)]
mod tests {
    use super::next_number;

    fn status(list: &str) -> String {
        format!(
            "--\nTRANSACTIONS\n------------\nTrx id counter 1546\nPurge done for trx's n:o < 1541\nLIST OF \
             TRANSACTIONS FOR EACH SESSION:\n{list}--------\nFILE I/O\n--------\n"
        )
    }

    #[test]
    fn a_number_says_something_where_nobody_writes() {
        let idle =
            "---TRANSACTION 375866707290528, not started\n---TRANSACTION (0x7fba), ACTIVE 0 sec\n";
        assert_eq!(next_number(&status(idle)), Some("1546"));
        let reader = "---TRANSACTION 375866707290528, ACTIVE 2 sec\n";
        assert_eq!(next_number(&status(reader)), Some("1546"));
        for open in [
            "---TRANSACTION 1545, ACTIVE 3 sec\n",
            "---TRANSACTION 1545, ACTIVE (PREPARED) 3 sec\n",
            "---TRANSACTION 12, not started\n... truncated...\n",
        ] {
            assert_eq!(next_number(&status(open)), None, "{open}");
        }
        assert_eq!(next_number("Trx id counter 7"), None);
    }
}
