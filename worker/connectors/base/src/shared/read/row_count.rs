//! Row counts that a server computes: the parts that all engines share.
//!
//! A count selects no column and returns one row, so it does not depend on how rows are sent or decoded.

use common::base::error_code::Code;
use common::base::limits;
use common::schema::{KeyRange, PartitionRole, TableSchema};

use crate::api::error::{Error, Result};
use crate::api::row_reader::ReadRequest;

/// The slowest scan that is not treated as a hung server: 2 MB/s.
const SCAN_BYTES_PER_MS: u64 = 2_000;
const BATCH_TABLES_MAX: usize = 32;
const BATCH_TABLE_BYTES_MAX: u64 = 2 << 20;

/// Two counts of one table, taken in one snapshot. They are equal if the key ranges cover the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Coverage {
    pub table_rows: u64,
    pub range_rows: u64,
}

impl Coverage {
    /// Parses the result of [`coverage_sql`].
    pub fn parse(row: &[Option<String>]) -> Result<Coverage> {
        Ok(Coverage {
            table_rows: parse(row)?,
            range_rows: parse(row.get(1..).unwrap_or_default())?,
        })
    }
}

/// Combines the `SELECT COUNT(*)` statements of a table and of its ranges into one, which has one snapshot.
pub fn coverage_sql(table: &str, ranges: &[String]) -> String {
    format!("SELECT ({table}), ({})", ranges.join(") + ("))
}

/// Returns the ranges of a request, or one unbounded range if the request reads the whole table.
pub fn ranges(request: &ReadRequest) -> Vec<KeyRange> {
    if request.ranges.is_empty() {
        vec![KeyRange::default()]
    } else {
        request.ranges.clone()
    }
}

/// Returns the timeout of a count, a checksum or a filtered scan. It grows with the table size,
/// because the server may send nothing until the end.
pub fn deadline_ms(request: &ReadRequest) -> u64 {
    let bytes = request
        .table
        .bytes_estimate
        .max(request.canonical.bytes_estimate);
    (limits::TRANSFER_DEADLINE_MS + bytes / SCAN_BYTES_PER_MS).min(limits::DDL_DEADLINE_MS)
}

/// Parses the first column of a result row. A missing count is an error, never zero.
pub fn parse(row: &[Option<String>]) -> Result<u64> {
    let count = row.first().and_then(|cell| cell.as_deref()?.parse().ok());
    count.ok_or_else(|| Error::permanent(Code::SourceFailed, "SELECT COUNT(*) returned no number"))
}

/// Parses a result row of `tables` counts.
pub fn parse_each(row: &[Option<String>], tables: usize) -> Result<Vec<u64>> {
    (0..tables)
        .map(|at| parse(row.get(at..).unwrap_or_default()))
        .collect()
}

/// Divides tables into the batches that one statement counts: up to 32 small tables, or one other.
pub fn batches<'a, T>(tables: &'a [T], schema: impl Fn(&'a T) -> &'a TableSchema) -> Vec<&'a [T]> {
    let mut batches = Vec::new();
    let mut rest = tables;
    while !rest.is_empty() {
        let small = rest
            .iter()
            .take(BATCH_TABLES_MAX)
            .map(&schema)
            .take_while(|table| {
                table.bytes_estimate <= BATCH_TABLE_BYTES_MAX
                    && table.member != Some(PartitionRole::Root)
                    && !table.is_hypertable()
            });
        let (batch, after) = rest.split_at(small.count().max(1));
        batches.push(batch);
        rest = after;
    }
    batches
}
