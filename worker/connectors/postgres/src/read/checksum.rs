//! Computes the checksum of a key range on the server: two sums of 64-bit hashes, with different
//! seeds, of each row's binary form. That form has the length of every value and a marker for NULL.
//!
//! The types' own hash functions are too weak: those of `bigint` and `timestamp` fold a value to 32
//! bits first, so that 1 and 4294967296 collide under every seed.

use common::row::digest::Digest;
use common::schema::{CanonicalType, Column};
use connector_base::shared::read::row_count::deadline_ms;
use connector_base::{ReadRequest, Result, Role};

use super::reader::{TOLERATES_DAMAGE, range_conditions, relation};
use crate::connection::quote::ident;
use crate::connection::session::{PgEndpoint, PgPurpose};
use crate::connection::version::Feature;

/// Returns the server-side checksum of the requested key ranges, or `None` if it is unavailable.
/// Implements `RowQueries::checksum`.
pub(crate) async fn compute_checksum(
    host: &PgEndpoint,
    request: &ReadRequest,
) -> Result<Option<Digest>> {
    if request.table.copied_columns().next().is_none() {
        return Ok(None);
    }
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    if !session.server.has(Feature::RecordHashes) {
        return Ok(None);
    }
    let mut digest = Digest::default();
    for sql in checksum_queries(host, request) {
        let rows = session.rows_within(&sql, deadline_ms(request)).await?;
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
        let hash = format!("hash_record_extended(r, {seed})");
        format!("COALESCE(sum({hash}), 0)::text")
    };
    let select = format!(
        "SELECT count(*)::text, {}, {} FROM (SELECT ROW(record_send(ROW({}))) AS r FROM {}",
        sum(0),
        sum(1),
        columns.join(", "),
        relation(host, request)
    );
    // OFFSET keeps the server from encoding each row once per sum. Without a result, the rows are
    // read instead, which reveals warnings.
    let end = format!("OFFSET 0) hashed HAVING NOT {TOLERATES_DAMAGE}");
    let query_for = |condition: Option<String>| match condition {
        None => format!("{select} {end}"),
        Some(condition) => format!("{select} WHERE {condition} {end}"),
    };
    range_conditions(host, request)
        .into_iter()
        .map(query_for)
        .collect()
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
    } else if may_be_unbounded_bpchar(column) {
        // The text of a row keeps the trailing spaces that a cast removes.
        format!("ROW({name})::text")
    } else {
        // The binary form of other types can contain OIDs or vary by version.
        format!("{name}::text")
    }
}

/// Also true for a domain, whose name does not reveal its base type.
fn may_be_unbounded_bpchar(column: &Column) -> bool {
    let name = column.native_type.as_str();
    let is_other = name == "text" || name == "character varying" || name.ends_with([')', ']']);
    matches!(column.canonical, CanonicalType::Text { .. }) && !is_other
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
