//! Computes order-independent checksums of key ranges on the server.
//!
//! Each row is hashed with MD5 on MariaDB and SHA-256 on MySQL, whose newer versions lack MD5. The
//! two halves of the first 128 bits are summed separately. Values are length-prefixed and NULL has
//! its own marker, so different rows never have the same hash input.

use common::row::digest::Digest;
use connector_base::shared::read::row_count::deadline_ms;
use connector_base::{ReadRequest, Result, Role};

use super::reader::request_condition;
use crate::catalog::type_mapping;
use crate::connection::quote::{quote_ident, table_name};
use crate::connection::session::{MysqlHost, SessionUse};

/// Returns the row count and checksum of the requested ranges, or `None` if the server cannot hash
/// every row.
pub(crate) async fn compute_checksum(
    host: &MysqlHost,
    request: &ReadRequest,
) -> Result<Option<Digest>> {
    if request.table.copied_columns().next().is_none() {
        return Ok(None);
    }
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    let mut digest = Digest::default();
    let mariadb = session.info.mariadb;
    for sql in checksum_queries(&host.database, request, mariadb) {
        let rows = session
            .query_with_timeout(&sql, deadline_ms(request))
            .await?;
        let row = rows.first().filter(|_| !session.has_warnings());
        let Some(part) = row.and_then(|row| parse_checksum(row)) else {
            return Ok(None);
        };
        digest += part;
    }
    Ok(Some(digest))
}

/// Parses the result of a checksum query. Returns `None` if a row was too long for the server to
/// concatenate or a value is not numeric.
fn parse_checksum(row: &[Option<String>]) -> Option<Digest> {
    let [rows, unhashed, high, low] = row else {
        return None;
    };
    let number = |cell: &Option<String>| cell.as_deref()?.parse::<u128>().ok();
    if number(unhashed)? != 0 {
        return None;
    }
    // Each half is summed modulo 2^64.
    let half = |cell| Some(u128::from(number(cell)? as u64));
    Some(Digest {
        rows: u64::try_from(number(rows)?).ok()?,
        sum: half(high)? << 64 | half(low)?,
    })
}

fn checksum_queries(database: &str, request: &ReadRequest, mariadb: bool) -> Vec<String> {
    let cells = request.table.copied_columns().map(|column| {
        let bytes = format!(
            "CAST({} AS BINARY)",
            type_mapping::row_expression(&request.table, column, request.form)
        );
        // CONCAT also returns NULL for a value above `max_allowed_packet`.
        let name = quote_ident(&column.name);
        format!("IF({name} <=> NULL, 'n', CONCAT('v', LENGTH({bytes}), ':', {bytes}))")
    });
    let row = format!("CONCAT({})", cells.collect::<Vec<_>>().join(", "));
    let hash = if mariadb {
        format!("MD5({row})")
    } else {
        format!("SHA2({row}, 256)")
    };
    let half = |from: u32| {
        let digits = format!("CONV(SUBSTR(h, {from}, 16), 16, 10)");
        format!("COALESCE(SUM(CAST({digits} AS UNSIGNED)), 0)")
    };
    let select = format!(
        "SELECT /* sterna */ COUNT(*), COALESCE(SUM(h IS NULL), 0), {}, {} FROM (SELECT \
         {hash} AS h FROM {}",
        half(1),
        half(17),
        table_name(database, &request.table)
    );
    let query = |condition: Option<String>| match condition {
        None => format!("{select}) AS hashed"),
        Some(condition) => format!("{select} WHERE {condition}) AS hashed"),
    };
    if request.ranges.is_empty() {
        vec![query(request.restrict(None))]
    } else {
        let ranges = request.ranges.iter();
        ranges
            .map(|range| query(request_condition(request, range)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_halves_separately_and_detects_unhashed_rows() {
        let row = |cells: [&str; 4]| cells.map(|cell| Some(cell.to_owned()));
        let found = parse_checksum(&row(["3", "0", "18446744073709551617", "5"]));
        let expected = Digest {
            rows: 3,
            sum: 1 << 64 | 5,
        };
        assert_eq!(found, Some(expected));
        assert_eq!(parse_checksum(&row(["3", "1", "7", "5"])), None);
        assert_eq!(parse_checksum(&[Some("3".to_owned()), None]), None);
    }
}
