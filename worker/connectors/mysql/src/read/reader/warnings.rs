//! Fails a read after which the server warns that it has not returned the stored values.
//!
//! The end of each result has the number of warnings, so a read without any costs no round trip.

use common::base::error_code::{Code, Failure};
use common::schema::TableRef;
use connector_base::{Error, Result};

use crate::connection::bulk_read_client::TextProtocolClient;
use crate::connection::quote::text_literal;
use crate::connection::session::{SqlSession, TextRow};

pub(super) const SHOW: &str = "SHOW WARNINGS LIMIT 64";
/// ER_WARN_ALLOWED_PACKET_OVERFLOWED: a string function has returned NULL.
const PACKET_OVERFLOW: &str = "1301";
/// Deprecations, remarks of the optimizer, key bounds such as zero dates, and text that cannot be
/// converted, which the reader detects in the rows that it returns.
const HARMLESS: [&str; 8] = [
    "1287", "1681", "1739", "3170", "1292", "1300", "1977", "3854",
];

/// Checks the result that has just ended. With `is_shown`, [`SHOW`] and COMMIT were sent with the
/// query, because MySQL's COMMIT clears the warnings.
pub(super) async fn check(
    link: &mut TextProtocolClient,
    table: &TableRef,
    is_shown: bool,
) -> Result<()> {
    let has_warnings = link.has_warnings;
    if is_shown {
        link.read_response().await?;
        let shown = link.read_rows().await?;
        link.read_response().await?;
        if has_warnings {
            judge(link, table, &shown).await?;
        }
    } else if has_warnings {
        fetch_and_judge(link, table).await?;
    }
    Ok(())
}

/// Checks the warnings of the session's last statement, which read `table`.
pub(crate) async fn fetch_and_judge(session: &mut dyn SqlSession, table: &TableRef) -> Result<()> {
    let shown = session.query_rows(SHOW).await?;
    judge(session, table, &shown).await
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

async fn judge(session: &mut dyn SqlSession, table: &TableRef, shown: &[TextRow]) -> Result<()> {
    let virtual_columns = session.query_rows(&virtual_column_query(table)).await?;
    for warning in shown {
        let [Some(level), Some(number), Some(message)] = warning.as_slice() else {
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
