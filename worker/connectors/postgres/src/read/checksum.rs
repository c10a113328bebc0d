//! Computes the checksum of a key range on the server, at half the cost of transferring the rows.
//! The checksum consists of two sums of row hashes with different seeds. A value is hashed as text
//! if its type treats distinct values as equal (`1.0` and `1.00`) or hashes database-specific OIDs
//! (enums).
//!
//! A record's hash is a weighted sum of its column hashes, so a plain sum would not change if two
//! rows swapped a value. Each record hash is therefore hashed again. That step uses 32 bits of each
//! hash, so the collision probability is 1 in 2^64.

use common::base::limits;
use common::row::digest::Digest;
use common::schema::Column;
use connector_base::{ReadRequest, Result, Role};

use super::reader::range_condition;
use crate::connection::quote::{ident, qualified};
use crate::connection::session::{PgEndpoint, PgPurpose};

/// Returns the server-side checksum of the requested key ranges, or `None` if it is unavailable.
/// Implements `Connector::fold`.
pub async fn compute_checksum(host: &PgEndpoint, request: &ReadRequest) -> Result<Option<Digest>> {
    if request.table.copied_columns().next().is_none() {
        return Ok(None);
    }
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    let mut digest = Digest::default();
    for sql in checksum_queries(host, request) {
        let rows = session
            .rows_within(&sql, limits::TRANSFER_DEADLINE_MS)
            .await?;
        let Some(part) = rows.first().and_then(|row| parse_digest(row)) else {
            return Ok(None);
        };
        digest += part;
    }
    Ok(Some(digest))
}

fn parse_digest(row: &[Option<String>]) -> Option<Digest> {
    let [rows, one, two] = row else {
        return None;
    };
    // The hashes are signed, and each sum is reduced modulo 2^64.
    let half = |cell: &Option<String>| {
        let sum: i128 = cell.as_deref()?.parse().ok()?;
        Some(u128::from(sum as u64))
    };
    Some(Digest {
        rows: rows.as_deref()?.parse().ok()?,
        sum: half(one)? << 64 | half(two)?,
    })
}

fn checksum_queries(host: &PgEndpoint, request: &ReadRequest) -> Vec<String> {
    let table = &request.table;
    let columns: Vec<String> = table.copied_columns().map(hash_input).collect();
    let sum = |seed: u8| {
        let hash = format!("hashint8extended(hash_record_extended(r, {seed}), {seed})");
        format!("COALESCE(sum({hash}), 0)::text")
    };
    let select = format!(
        "SELECT count(*)::text, {}, {} FROM (SELECT ROW({}) AS r FROM ONLY {}",
        sum(0),
        sum(1),
        columns.join(", "),
        qualified(host.schema_of(table.schema.as_deref()), &table.name)
    );
    let query_for = |condition: Option<String>| match condition {
        None => format!("{select}) hashed"),
        Some(condition) => format!("{select} WHERE {condition}) hashed"),
    };
    if request.ranges.is_empty() {
        vec![query_for(None)]
    } else {
        let ranges = request.ranges.iter();
        ranges
            .map(|range| query_for(range_condition(&request.key, range)))
            .collect()
    }
}

/// Returns the SQL expression to hash for a column, chosen so that the hash depends only on the
/// exact value and is the same on every server.
fn hash_input(column: &Column) -> String {
    const DIRECTLY_HASHED_TYPES: [&str; 10] = [
        "smallint",
        "integer",
        "bigint",
        "boolean",
        "date",
        "time without time zone",
        "timestamp without time zone",
        "timestamp with time zone",
        "bytea",
        "uuid",
    ];
    let name = ident(&column.name);
    if DIRECTLY_HASHED_TYPES.contains(&column.native_type.as_str()) {
        name
    } else {
        // A nondeterministic collation can treat different strings as equal.
        format!("{name}::text COLLATE \"C\"")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_of_signed_hashes_wrap() {
        let row = ["2", "-1", "18446744073709551617"].map(|cell| Some(cell.to_owned()));
        let expected = Digest {
            rows: 2,
            sum: u128::from(u64::MAX) << 64 | 1,
        };
        assert_eq!(parse_digest(&row), Some(expected));
        assert_eq!(parse_digest(&[None, None, None]), None);
    }
}
