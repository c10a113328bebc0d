//! Fails a read after which the server warns that it has not returned the stored values.
//!
//! The end of each result has the number of warnings, so a read without any costs no round trip.

use common::base::error_code::{Code, Failure};
use common::schema::TableRef;
use connector_base::{Error, Result};

use super::ReadConnection;
use crate::connection::quote::text_literal;
use crate::connection::session::MysqlSession;

/// The limit keeps the result within one row batch.
pub const SHOW: &str = "SHOW WARNINGS LIMIT 64";
/// ER_WARN_ALLOWED_PACKET_OVERFLOWED: a string function has returned NULL.
const PACKET_OVERFLOW: &str = "1301";
/// Deprecations, remarks of the optimizer, key bounds such as zero dates, and text that cannot be
/// converted, which the reader detects in the rows that it returns.
const HARMLESS: [&str; 8] = [
    "1287", "1681", "1739", "3170", "1292", "1300", "1977", "3854",
];

/// Checks the result that has just ended. With `is_shown`, [`SHOW`] and COMMIT were sent with the
/// query, because MySQL's COMMIT clears the warnings.
pub async fn check(link: &mut ReadConnection, table: &TableRef, is_shown: bool) -> Result<()> {
    let rows = match link {
        ReadConnection::Driver(session) => return check_session(session, table).await,
        ReadConnection::Direct(rows) => rows,
    };
    let (has_warnings, mut shown) = (rows.has_warnings, Vec::new());
    if is_shown {
        rows.read_response().await?;
        shown = rows.read_cells(3).await?;
        rows.read_response().await?;
    } else if has_warnings {
        shown = link.cells(SHOW, 3).await?;
    }
    if !has_warnings {
        return Ok(());
    }
    judge(
        table,
        &shown,
        &link.cells(&virtual_column_query(table), 1).await?,
    )
}

/// Like [`check`] for a driver session.
pub async fn check_session(session: &mut MysqlSession, table: &TableRef) -> Result<()> {
    if !session.has_warnings() {
        return Ok(());
    }
    let shown = session.query_rows(SHOW).await?.concat();
    judge(
        table,
        &shown,
        &session
            .query_rows(&virtual_column_query(table))
            .await?
            .concat(),
    )
}

/// A virtual column gives every reader the warnings of its expression, such as a division by zero.
fn virtual_column_query(table: &TableRef) -> String {
    format!(
        "SELECT 1 FROM information_schema.columns WHERE table_schema = {} AND \
         table_name = {} AND extra LIKE '%VIRTUAL%' LIMIT 1",
        table
            .schema
            .as_deref()
            .map_or("DATABASE()".to_owned(), text_literal),
        text_literal(&table.name)
    )
}

fn judge(
    table: &TableRef,
    shown: &[Option<String>],
    virtual_columns: &[Option<String>],
) -> Result<()> {
    for warning in shown.chunks(3) {
        let [Some(level), Some(number), Some(message)] = warning else {
            continue;
        };
        let what = format!("table {table}: reading it caused server warning {number}: {message}");
        let failure = Failure::new(Code::NotRepresentable, what);
        if number == PACKET_OVERFLOW {
            return Err(Error::refused(
                failure.fix("SET GLOBAL max_allowed_packet = 1073741824"),
            ));
        }
        let is_explained = HARMLESS.contains(&number.as_str()) || !virtual_columns.is_empty();
        if level == "Error" || (level != "Note" && !is_explained) {
            return Err(Error::permanent(Code::SourceFailed, failure.what));
        }
    }
    Ok(())
}
