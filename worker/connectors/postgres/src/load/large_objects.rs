//! Copies large objects: reads them in chunks and writes the chunks that differ on the target. OIDs
//! are preserved, because table columns reference them.

use common::base::error_code::Code;
use common::base::limits;
use connector_base::api::large_objects::{LargeObjectChunk, LargeObjectCursor};
use connector_base::{DdlRequest, Error, Result, Role};

use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::ddl;

/// Size of the first chunk of a large object. Most objects are small, so one query reads the first
/// chunks of many.
const FIRST_CHUNK_BYTES: usize = 64 << 10;
const OBJECTS_PER_QUERY: usize = 200;
/// Size of each later chunk, and the approximate limit for the combined first chunks of one query.
const CHUNK_BYTES: usize = 2 << 20;

/// Reads the next large object chunks after position `from`. Implements `Connector::pieces`.
pub async fn read_chunks(
    session: &mut PgSession,
    from: LargeObjectCursor,
) -> Result<Vec<LargeObjectChunk>> {
    let LargeObjectCursor { number, bytes } = from;
    let (sql, requested) = match bytes {
        // Read the first chunks of as many objects as fit in one response.
        0 => {
            let all = format!(
                "SELECT oid, octet_length(lo_get(oid, 0, {FIRST_CHUNK_BYTES})) AS length FROM \
                 pg_catalog.pg_largeobject_metadata WHERE oid::int8 > {number} ORDER BY oid LIMIT \
                 {OBJECTS_PER_QUERY}"
            );
            let sql = format!(
                "SELECT oid::text, encode(lo_get(oid, 0, {FIRST_CHUNK_BYTES}), 'hex') FROM (SELECT oid, length, \
                 sum(length) OVER (ORDER BY oid) AS together FROM ({all}) a) b WHERE together - length \
                 < {CHUNK_BYTES} ORDER BY oid"
            );
            (sql, FIRST_CHUNK_BYTES)
        }
        read => {
            let sql = format!(
                "SELECT oid::text, encode(lo_get(oid, {read}, {CHUNK_BYTES}), 'hex') FROM \
                 pg_catalog.pg_largeobject_metadata WHERE oid::int8 = {number}"
            );
            (sql, CHUNK_BYTES)
        }
    };
    let rows = session
        .rows_within(&sql, limits::TRANSFER_DEADLINE_MS)
        .await?;
    let mut chunks = Vec::with_capacity(rows.len());
    for row in rows {
        let mut cells = row.into_iter().map(Option::unwrap_or_default);
        let found = cells.next().and_then(|number| number.parse().ok());
        let bytes = cells.next().and_then(|digits| from_hex(&digits));
        let Some((number, bytes)) = found.zip(bytes) else {
            let what = "cannot parse the OID or data of a large object returned by the source";
            return Err(Error::permanent(Code::Internal, what));
        };
        chunks.push(LargeObjectChunk {
            number,
            offset: from.bytes,
            last: bytes.len() < requested,
            bytes,
        });
    }
    // Finish an incomplete object before returning the objects that follow it.
    if let Some(long) = chunks.iter().position(|chunk| !chunk.last) {
        chunks.truncate(long + 1);
    }
    if chunks.is_empty() && from.bytes > 0 {
        // The object was deleted while it was read. The target keeps the part already copied.
        chunks.push(LargeObjectChunk {
            number,
            offset: from.bytes,
            bytes: Vec::new(),
            last: true,
        });
    }
    Ok(chunks)
}

/// Writes the large object chunks that differ on the target in one transaction, and returns whether
/// anything changed. Implements `TargetConnector::put_pieces`.
pub async fn write_chunks(
    host: &PgEndpoint,
    work: &DdlRequest,
    chunks: &[LargeObjectChunk],
) -> Result<bool> {
    let mut session = host.open(Role::Target, PgPurpose::Ddl).await?;
    ddl::register_in_fence(&mut session, host, work).await?;
    let statements: Vec<String> = chunks.iter().flat_map(chunk_statements).collect();
    work.current.still_ours().await?;
    let deadline_ms = limits::TRANSFER_DEADLINE_MS;
    let changed = session
        .rows_within(&statements.join("; "), deadline_ms)
        .await;
    let changed = changed.map_err(|failed| failed.context("large objects"))?;
    Ok(!changed.is_empty())
}

/// Returns the statements that store one chunk. Each statement returns a row only if it changed
/// something.
fn chunk_statements(chunk: &LargeObjectChunk) -> Vec<String> {
    let LargeObjectChunk {
        number,
        offset,
        bytes,
        ..
    } = chunk;
    let (length, end) = (bytes.len(), chunk.end());
    let mut statements = Vec::new();
    if *offset == 0 {
        statements.push(format!(
            "SELECT pg_catalog.lo_create({number}) WHERE NOT EXISTS (SELECT FROM \
             pg_catalog.pg_largeobject_metadata WHERE oid = {number})"
        ));
    }
    if length > 0 {
        statements.push(format!(
            "SELECT pg_catalog.lo_put({number}, {offset}, bytes) FROM (SELECT decode('{}', 'hex') AS bytes) \
             piece WHERE pg_catalog.lo_get({number}, {offset}, {length}) <> bytes",
            to_hex(bytes)
        ));
    }
    if chunk.last {
        // 393216 is the open mode INV_READ | INV_WRITE (0x60000).
        statements.push(format!(
            "SELECT pg_catalog.lo_truncate64(pg_catalog.lo_open({number}, 393216), {end}) WHERE \
             octet_length(pg_catalog.lo_get({number}, {end}, 1)) > 0"
        ));
    }
    statements
}

fn to_hex(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let digit = |value: u8| char::from(DIGITS[usize::from(value)]);
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(digit).collect()
}

fn from_hex(digits: &str) -> Option<Vec<u8>> {
    let value = |digit: u8| char::from(digit).to_digit(16);
    let byte = |pair: &[u8]| match pair {
        [high, low] => u8::try_from(value(*high)? << 4 | value(*low)?).ok(),
        _ => None,
    };
    digits.as_bytes().chunks(2).map(byte).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hex_round_trips() {
        let bytes: Vec<u8> = (0..=255).collect();
        assert_eq!(from_hex(&to_hex(&bytes)), Some(bytes));
        assert_eq!(from_hex("0"), None);
        assert_eq!(from_hex("0g"), None);
    }
}
