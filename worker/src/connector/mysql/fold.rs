//! Computes order-independent checksums of key ranges on the server.
//!
//! Each row is hashed with MD5 on MariaDB and SHA-256 on MySQL, whose newer versions lack MD5. The
//! two halves of the first 128 bits are summed separately. Values are length-prefixed and NULL has
//! its own marker, so different rows never have the same hash input.

use common::digest::Digest;
use common::limits;

use super::quote::table_name;
use super::reader::condition;
use super::session::{Duty, Host};
use super::types;
use crate::connector::{ReadRequest, Result, Role};

/// Returns the row count and checksum of the requested ranges, or `None` if the server cannot hash
/// every row.
pub async fn run(host: &Host, request: &ReadRequest) -> Result<Option<Digest>> {
    if request.table.copied_columns().next().is_none() {
        return Ok(None);
    }
    let mut session = host.open(Role::Source, Duty::Read).await?;
    let mut digest = Digest::default();
    let mariadb = session.facts.mariadb;
    for sql in statements(&host.database, request, mariadb) {
        let rows = session
            .rows_within(&sql, limits::TRANSFER_DEADLINE_MS)
            .await?;
        let Some(part) = rows.first().and_then(|row| read(row)) else {
            return Ok(None);
        };
        digest += part;
    }
    Ok(Some(digest))
}

/// Parses the result of a checksum query. Returns `None` if a row was too long for the server to
/// concatenate or a value is not numeric.
fn read(row: &[Option<String>]) -> Option<Digest> {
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

fn statements(database: &str, request: &ReadRequest, mariadb: bool) -> Vec<String> {
    let cells = request.table.copied_columns().map(|column| {
        let bytes = format!("CAST({} AS BINARY)", types::select(column, request.form));
        format!("IFNULL(CONCAT('v', LENGTH({bytes}), ':', {bytes}), 'n')")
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
    let of = |condition: Option<String>| match condition {
        None => format!("{select}) AS hashed"),
        Some(condition) => format!("{select} WHERE {condition}) AS hashed"),
    };
    if request.ranges.is_empty() {
        vec![of(None)]
    } else {
        let ranges = request.ranges.iter();
        ranges
            .map(|range| of(condition(&request.key, range)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn halves_are_summed_apart_and_what_was_not_hashed_is_seen() {
        let row = |cells: [&str; 4]| cells.map(|cell| Some(cell.to_owned()));
        let found = read(&row(["3", "0", "18446744073709551617", "5"]));
        let expected = Digest {
            rows: 3,
            sum: 1 << 64 | 5,
        };
        assert_eq!(found, Some(expected));
        assert_eq!(read(&row(["3", "1", "7", "5"])), None);
        assert_eq!(read(&[Some("3".to_owned()), None]), None);
    }
}
