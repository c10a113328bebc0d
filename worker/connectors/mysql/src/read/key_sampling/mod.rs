//! Splits a table into key ranges of similar size, or into hash classes if that is impossible.
//!
//! Bounds are SQL literals of existing keys that only the server compares, in the column's
//! collation, because a different client-side order could lose rows.

mod index_dives;
mod probe_keys;
pub(crate) mod size_estimates;

use common::base::limits;
use common::plan::hash_split::{CLASSES_MAX, propose_classes};
use common::schema::{CanonicalType, Column, KeyBound, KeySample, TableSchema};
use connector_base::Result;
use connector_base::shared::read::key_histogram::KeyHistogram;

use self::index_dives::IndexDives;
use super::hash_classes::is_logged_as_read;
use crate::catalog::type_mapping::{TypeClass, type_class};
use crate::connection::quote::{database_of, table_name, text_literal};
use crate::connection::session::{MysqlSession, TextRow};

/// The factor by which a table must exceed the optimizer's estimate for its statistics to count as
/// missing. The optimizer then estimates all ranges alike, and may scan the table to read one.
const MISSING_STATISTICS_FACTOR: u64 = 64;
/// Number of rows below which an oversized bucket does not justify the scans of hash classes.
const OVERSIZED_ROWS_MIN: u64 = 1_000;

/// The index and leading columns by which a table is split into ranges.
struct SplitIndex {
    /// Name of the index.
    index: String,
    columns: Vec<Column>,
}

/// Splits `table` into about `buckets` buckets. If the table has outgrown its statistics, its size
/// estimates and the number of buckets grow accordingly.
pub(crate) async fn sample_key_bounds(
    session: &mut MysqlSession,
    database: &str,
    table: &mut TableSchema,
    buckets: u32,
) -> Result<KeySample> {
    if buckets < 2 {
        return Ok(KeySample::default());
    }
    let ranges = sample_ranges(session, database, table, buckets).await?;
    Ok(ranges.unwrap_or_else(|| propose_classes(table, buckets, is_logged_as_read)))
}

/// Returns `None` if no index divides the table evenly.
async fn sample_ranges(
    session: &mut MysqlSession,
    database: &str,
    table: &mut TableSchema,
    buckets: u32,
) -> Result<Option<KeySample>> {
    let Some(key) = choose_split_index(session, database, table).await? else {
        return Ok(None);
    };
    let mut index = IndexDives::new(
        session,
        &table_name(database, table),
        &key.index,
        &key.columns,
    );
    let Some(whole) = index.whole().await? else {
        return Ok(Some(KeySample::default()));
    };
    if whole.rows * MISSING_STATISTICS_FACTOR < table.rows_estimate {
        return Ok(None);
    }
    // InnoDB caps every estimate at half the row count in its statistics, which writes keep changing.
    let rows_cap = whole.rows - whole.rows / 10;
    let histogram = KeyHistogram::build(&mut index, whole, buckets, rows_cap).await?;
    let class_rows = histogram.rows() / u64::from(buckets.min(CLASSES_MAX));
    if histogram.largest_segment_rows() > (2 * class_rows).max(OVERSIZED_ROWS_MIN) {
        return Ok(None);
    }
    // InnoDB doubles the estimate of a range that spans more than a few pages.
    let growth = (histogram.rows() / 2).checked_div(table.rows_estimate);
    let growth = growth.unwrap_or(1).max(1);
    table.rows_estimate *= growth;
    table.bytes_estimate = table.bytes_estimate.saturating_mul(growth);
    let buckets = (u64::from(buckets) * growth).min(u64::from(limits::BUCKETS_PER_TABLE_MAX));
    // The fewer columns a range names, the likelier it selects the same rows on the target.
    let used = index.columns_used;
    let bounds = histogram.into_bounds(buckets as u32).into_iter();
    let columns = key.columns[..used].iter();
    Ok(Some(KeySample::new(
        columns.map(|column| column.name.clone()).collect(),
        bounds
            .map(|key| KeyBound(key.bound.0[..used].to_vec()))
            .collect(),
    )))
}

/// Chooses the primary key, or else a unique key on `NOT NULL` columns. The key is truncated before
/// the first column that is prefix-indexed, changes the sort direction or does not sort like its
/// literals. Hash indexes are unordered and are ignored.
async fn choose_split_index(
    session: &mut MysqlSession,
    database: &str,
    table: &TableSchema,
) -> Result<Option<SplitIndex>> {
    let sql = format!(
        "SELECT index_name, column_name, sub_part, nullable, collation FROM information_schema.statistics \
         WHERE table_schema = {} AND table_name = {} AND non_unique = 0 AND index_type <> 'HASH' \
         ORDER BY index_name <> 'PRIMARY', index_name, seq_in_index",
        text_literal(database_of(database, table)),
        text_literal(&table.name)
    );
    let rows = session.query_rows(&sql).await?;
    let cell = |row: &TextRow, at: usize| row.get(at).cloned().flatten();
    let mut indexes: Vec<(String, Vec<&TextRow>)> = Vec::new();
    for row in &rows {
        let name = cell(row, 0).unwrap_or_default();
        match indexes.last_mut().filter(|(last, _)| *last == name) {
            Some((_, parts)) => parts.push(row),
            None => indexes.push((name, vec![row])),
        }
    }
    for (index, parts) in indexes {
        if parts
            .iter()
            .any(|row| cell(row, 3).as_deref() == Some("YES"))
        {
            continue;
        }
        let usable = parts.iter().map_while(|row| {
            let column = table.column(&cell(row, 1)?)?;
            let same_direction = cell(row, 4) == cell(parts[0], 4);
            (cell(row, 2).is_none() && same_direction && is_ordered(column)).then(|| column.clone())
        });
        let columns: Vec<Column> = usable.collect();
        if !columns.is_empty() {
            return Ok(Some(SplitIndex { index, columns }));
        }
    }
    Ok(None)
}

/// Returns whether comparisons with literals follow the column's index order. For example, `ENUM`
/// sorts by index but compares as text, and a `FLOAT` literal is inexact.
fn is_ordered(column: &Column) -> bool {
    // A target column's native type may differ from the canonical type of its values.
    let is_so = matches!(
        type_class(&column.native_type),
        TypeClass::EnumOrSet | TypeClass::Float | TypeClass::Json
    );
    !is_so
        && !matches!(
            column.canonical,
            CanonicalType::Enum { .. }
                | CanonicalType::Set { .. }
                | CanonicalType::Float32
                | CanonicalType::Float64
                | CanonicalType::Json
                | CanonicalType::Any
        )
}
