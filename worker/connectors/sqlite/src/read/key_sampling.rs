//! Finds the key bounds that split a table into buckets, and estimates table sizes. Rowid bounds
//! are found by point lookups without a table scan, and other keys are read at evenly spaced rowids.
//! Only a small table, or one without a rowid, is stepped through in key order.

use common::schema::RangeKey;
use common::schema::{Engine, InspectedTable, KeyBound, KeySample, TableSchema};
use connector_base::Result;

use super::reader::{bound_condition, encode_bound};
use super::rowid_probes::rowid_bounds;
use crate::catalog::rowid::rowid_name;
use crate::catalog::virtual_tables::is_virtual;
use crate::connection::session::{SqliteParams, SqliteSession, args, bind, cell, quote};
use crate::connection::value_types::{SqliteRow, SqliteRowAccess};

/// Number of keys sampled per bucket, which keeps most buckets within a quarter of the mean size.
const KEYS_PER_BUCKET: u32 = 128;
/// Limits the sample of a table with many buckets, whose sizes even out within partitions.
const SAMPLED_KEYS_MAX: u32 = 1 << 17;
/// Number of index entries that can be skipped in the time that sampling one key takes.
const STEPS_PER_SAMPLED_KEY: u64 = 64;

/// Finds bounds that split `table` into about `buckets` buckets, by `rowid` if given and otherwise
/// by primary key.
pub(crate) async fn sample_table(
    mut session: SqliteSession,
    table: TableSchema,
    rowid: Option<String>,
    buckets: u32,
) -> Result<InspectedTable> {
    let key = find_bounds(&mut session, &table, rowid, buckets).await;
    session.close().await;
    key.map(|key| InspectedTable { schema: table, key })
}

async fn find_bounds(
    session: &mut SqliteSession,
    table: &TableSchema,
    rowid: Option<String>,
    buckets: u32,
) -> Result<KeySample> {
    // A virtual table may not support range scans, in which case every bucket would scan all rows.
    let count = if is_virtual(table) {
        0
    } else {
        buckets.saturating_sub(1) as usize
    };
    let mut key = KeySample::default();
    if count > 0 {
        if let Some(rowid) = rowid
            && !has_false_alias(session, table).await?
        {
            let bounds = rowid_bounds(session, table, &rowid, buckets).await?;
            let encode = |bound| KeyBound(vec![format!("i{bound}")]);
            key.bounds = bounds.into_iter().map(encode).collect();
            key.key = RangeKey::values(vec![rowid]);
        } else if !table.primary_key.is_empty() {
            key.key = RangeKey::values(table.primary_key.clone());
            let keys = buckets.saturating_mul(KEYS_PER_BUCKET);
            let keys = keys.min(SAMPLED_KEYS_MAX.max(buckets));
            let bounds = match rowid_name(table) {
                Some(rowid) if table.rows_estimate > u64::from(keys) * STEPS_PER_SAMPLED_KEY => {
                    sampled_bounds(session, table, &rowid, keys, count).await?
                }
                _ => stepped_bounds(session, table, count).await?,
            };
            key.bounds = bounds.into_iter().collect();
        }
    }
    if key.bounds.is_empty() {
        key = KeySample::default();
    }
    Ok(key)
}

/// Returns whether the key is `INTEGER PRIMARY KEY DESC`, which looks like a rowid alias but has
/// its own index. The plan would mistake rowid ranges for ranges of that column, so the table is
/// split by the column itself.
async fn has_false_alias(session: &mut SqliteSession, table: &TableSchema) -> Result<bool> {
    let dialect = Engine::Sqlite.dialect();
    if !table
        .primary_key
        .iter()
        .any(|key| dialect.is_row_number(table, key))
    {
        return Ok(false);
    }
    let sql = "SELECT 1 FROM pragma_index_list(?) WHERE origin = 'pk'";
    Ok(session.query_i64(sql, args([&table.name])).await?.is_some())
}

/// Returns up to `count` bounds from the primary keys of about `keys` evenly spaced rows.
async fn sampled_bounds(
    session: &mut SqliteSession,
    table: &TableSchema,
    rowid: &str,
    keys: u32,
    count: usize,
) -> Result<Vec<KeyBound>> {
    let rowids = rowid_bounds(session, table, rowid, keys).await?;
    let columns = key_columns(table);
    // Without NOT INDEXED, SQLite may scan the key's index to avoid the sort.
    let sql = format!(
        "SELECT {columns} FROM {} AS s NOT INDEXED WHERE s.{} IN (SELECT value FROM json_each(?)) \
         ORDER BY {columns}",
        quote(&table.name),
        quote(rowid)
    );
    let rows = session.query(&sql, args([&format!("{rowids:?}")])).await?;
    let sample = Vec::from_iter(rows.iter().filter_map(|row| encode_key(table, row)));
    let quantile = |at: usize| sample.get(at * sample.len() / (count + 1)).cloned();
    let mut bounds = Vec::from_iter((1..=count).filter_map(quantile));
    bounds.dedup();
    Ok(bounds)
}

fn key_columns(table: &TableSchema) -> String {
    let columns = table.primary_key.iter();
    Vec::from_iter(columns.map(|name| format!("s.{}", quote(name)))).join(", ")
}

/// Encodes a row of [`key_columns`]. Returns `None` if one of its values cannot be a bound.
fn encode_key(table: &TableSchema, row: &SqliteRow) -> Option<KeyBound> {
    let literal = |index| row.value_at(index).ok().and_then(encode_bound);
    let literals = (0..table.primary_key.len()).map(literal);
    literals.collect::<Option<_>>().map(KeyBound)
}

/// Returns every n-th key as a bound by stepping through the primary key index.
async fn stepped_bounds(
    session: &mut SqliteSession,
    table: &TableSchema,
    count: usize,
) -> Result<Vec<KeyBound>> {
    let step = table.rows_estimate / (count as u64 + 1);
    if step == 0 {
        return Ok(Vec::new());
    }
    let (key, columns) = (&table.primary_key, key_columns(table));
    let mut bounds: Vec<KeyBound> = Vec::new();
    while bounds.len() < count {
        let mut arguments = SqliteParams::default();
        let after = match bounds.last() {
            None => String::new(),
            Some(bound) => format!(
                " WHERE {}",
                bound_condition(key, bound, ">=", &mut arguments)?
            ),
        };
        bind(&mut arguments, i64::try_from(step).unwrap_or(i64::MAX));
        let sql = format!(
            "SELECT {columns} FROM {} AS s{after} ORDER BY {columns} LIMIT 1 OFFSET ?",
            quote(&table.name)
        );
        let row = session.query_row(&sql, arguments).await?;
        let Some(bound) = row.and_then(|row| encode_key(table, &row)) else {
            break;
        };
        bounds.push(bound);
    }
    Ok(bounds)
}

/// Estimates the rows and bytes of a table, for partition sizing and progress only. A small
/// database is measured in full, a medium one is counted and sampled, and a large one is only
/// sampled.
pub(crate) async fn estimate_size(
    session: &mut SqliteSession,
    table: &TableSchema,
    file_bytes: u64,
) -> Result<(u64, u64)> {
    let quoted = quote(&table.name);
    let lengths: Vec<String> = table
        .copied_columns()
        .map(|column| format!("ifnull(octet_length(s.{}), 1)", quote(&column.name)))
        .collect();
    if lengths.is_empty() {
        return Ok((0, 0));
    }
    // Sum in groups, because each `+` adds a nesting level and SQLite limits expression depth to
    // 1000.
    let sums = lengths
        .chunks(50)
        .map(|part| format!("({})", part.join(" + ")));
    let width = sums.collect::<Vec<_>>().join(" + ");
    let sql = if file_bytes <= MEASURED_BYTES_MAX {
        format!("SELECT count(*), total({width}) FROM {quoted} AS s")
    } else {
        format!(
            "SELECT count(*), total({width}) FROM (SELECT * FROM {quoted} LIMIT {SAMPLED_ROWS}) AS s"
        )
    };
    let Some(row) = session.query_row(&sql, args([])).await? else {
        return Ok((0, 0));
    };
    let (rows, bytes): (i64, f64) = (cell(&row, 0)?, cell(&row, 1)?);
    let rows = u64::try_from(rows).unwrap_or(0);
    // Each row and cell has a header of about a byte.
    let average = bytes / rows.max(1) as f64 + lengths.len() as f64 + 2.0;
    if file_bytes <= MEASURED_BYTES_MAX || rows < SAMPLED_ROWS {
        return Ok((rows, (average * rows as f64) as u64));
    }
    let by_size = (file_bytes as f64 / average) as u64;
    let rows = if file_bytes <= COUNTED_BYTES_MAX {
        let sql = format!("SELECT count(*) FROM {quoted} AS s");
        let rows = session.query_i64(&sql, args([])).await?.unwrap_or(0);
        return Ok((
            rows.unsigned_abs(),
            (average * rows.unsigned_abs() as f64) as u64,
        ));
    } else if let Some(rows) = analyzed_row_count(session, &table.name).await? {
        rows
    } else {
        rowid_span(session, table).await?.unwrap_or(by_size)
    };
    let rows = rows.min(by_size);
    Ok((rows, (average * rows as f64) as u64))
}

/// Largest database in which the size of every value is measured.
const MEASURED_BYTES_MAX: u64 = 2 << 20;
/// Largest database in which rows are counted exactly. A count reads index or table pages, but not
/// large values.
const COUNTED_BYTES_MAX: u64 = 128 << 20;
/// Number of rows sampled to estimate the average row size in a larger database.
const SAMPLED_ROWS: u64 = 500;

/// Returns the row count that `ANALYZE` stored in `sqlite_stat1`, if any.
async fn analyzed_row_count(session: &mut SqliteSession, table: &str) -> Result<Option<u64>> {
    let exists_sql = "SELECT count(*) FROM sqlite_master WHERE name = 'sqlite_stat1'";
    if session.query_i64(exists_sql, args([])).await? != Some(1) {
        return Ok(None);
    }
    let sql = "SELECT max(CAST(stat AS INTEGER)) FROM sqlite_stat1 WHERE tbl = ?";
    let rows = session.query_i64(sql, args([table])).await?;
    Ok(rows.and_then(|rows| u64::try_from(rows).ok()))
}

async fn rowid_span(session: &mut SqliteSession, table: &TableSchema) -> Result<Option<u64>> {
    let Some(rowid) = rowid_name(table) else {
        return Ok(None);
    };
    let (quoted, rowid) = (quote(&table.name), quote(&rowid));
    let sql = format!("SELECT min(s.{rowid}) FROM {quoted} AS s");
    let first = session.query_i64(&sql, args([])).await?;
    let sql = format!("SELECT max(s.{rowid}) FROM {quoted} AS s");
    let last = session.query_i64(&sql, args([])).await?;
    Ok(match (first, last) {
        (Some(first), Some(last)) => Some(last.abs_diff(first).saturating_add(1)),
        _ => Some(0),
    })
}
