//! Samples key values that split a table into ranges of similar size.
//!
//! Bounds are SQL literals that only the server compares, in the column's collation, because a
//! different client-side order could lose rows. Integer keys are bisected with optimizer estimates,
//! which read few index pages. Other keys are sampled by stepping through the index.

use common::base::error_code::Code;
use common::schema::{CanonicalType, Column, KeyBound, KeyRange, KeySample, TableSchema};
use connector_base::{Error, Result};

use super::reader::range_condition;
use crate::catalog::type_mapping::{TypeClass, type_class};
use crate::connection::quote::{database_of, quote_ident, table_name, text_literal};
use crate::connection::session::{MysqlSession, TextRow};

/// The factor by which the number of bounds may exceed the request if the row estimate was too low.
const MAX_BOUNDS_FACTOR: u32 = 4;

/// The index and leading columns by which a table is split into ranges.
struct SplitIndex {
    /// Name of the index.
    index: String,
    columns: Vec<Column>,
}

/// Returns about `buckets - 1` ascending key bounds, or none if the table has no suitable key.
pub async fn sample_key_bounds(
    session: &mut MysqlSession,
    database: &str,
    table: &TableSchema,
    buckets: u32,
) -> Result<KeySample> {
    let Some(key) = choose_split_index(session, database, table).await? else {
        return Ok(KeySample::default());
    };
    if buckets < 2 {
        return Ok(KeySample::default());
    }
    let from = format!(
        "{} FORCE INDEX ({})",
        table_name(database, table),
        quote_ident(&key.index)
    );
    if is_integer(&key.columns[0]) {
        let bounds = bisect(session, &from, &key.columns[0], buckets).await?;
        // If the first column has few distinct values, such as a tenant ID, split by the whole key
        // instead.
        if key.columns.len() == 1 || bounds.len() as u32 >= buckets / 2 {
            return Ok(KeySample {
                columns: vec![key.columns[0].name.clone()],
                bounds: bounds.into_iter().collect(),
            });
        }
    }
    let step = (table.rows_estimate / u64::from(buckets)).max(1);
    let bounds = walk_index(
        session,
        &from,
        &key,
        step,
        buckets.saturating_mul(MAX_BOUNDS_FACTOR),
    )
    .await?;
    Ok(KeySample {
        columns: key.columns.into_iter().map(|column| column.name).collect(),
        bounds: bounds.into_iter().collect(),
    })
}

/// Chooses the primary key, or else a unique key on `NOT NULL` columns. The key is truncated before
/// the first column that is prefix-indexed or does not sort like its literals. Hash indexes are
/// unordered and are ignored.
async fn choose_split_index(
    session: &mut MysqlSession,
    database: &str,
    table: &TableSchema,
) -> Result<Option<SplitIndex>> {
    let sql = format!(
        "SELECT index_name, column_name, sub_part, nullable FROM information_schema.statistics \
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
            (cell(row, 2).is_none() && is_ordered(column)).then(|| column.clone())
        });
        let columns: Vec<Column> = usable.collect();
        if !columns.is_empty() {
            return Ok(Some(SplitIndex { index, columns }));
        }
    }
    Ok(None)
}

fn is_integer(column: &Column) -> bool {
    matches!(column.canonical, CanonicalType::Int { .. })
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

/// A half-open interval of an integer key that is to be split into `buckets` buckets.
struct KeyInterval {
    from: i128,
    until: i128,
    /// The lower bound of the first bucket. It is below `from` if that bucket also covers a nearly
    /// empty preceding interval.
    start: i128,
    buckets: u32,
}

impl KeyInterval {
    /// Splits the interval at `middle` and divides its buckets by estimated row counts. A half that
    /// is too small for a bucket is merged into the adjacent bucket.
    fn split_at(
        &self,
        middle: i128,
        left: u64,
        right: u64,
    ) -> (Option<KeyInterval>, Option<KeyInterval>) {
        let both = (left + right).max(1);
        let share = (u64::from(self.buckets) * left + both / 2) / both;
        let share = (share as u32).min(self.buckets);
        let lower = (share > 0).then_some(KeyInterval {
            until: middle,
            buckets: share,
            ..*self
        });
        let upper = (share < self.buckets).then_some(KeyInterval {
            from: middle,
            until: self.until,
            start: if share == 0 { self.start } else { middle },
            buckets: self.buckets - share,
        });
        (lower, upper)
    }
}

async fn bisect(
    session: &mut MysqlSession,
    from: &str,
    column: &Column,
    buckets: u32,
) -> Result<Vec<KeyBound>> {
    let name = quote_ident(&column.name);
    let sql = format!("SELECT MIN({name}), MAX({name}) FROM {from}");
    let row = session.query_row(&sql).await?.unwrap_or_default();
    let number = |at: usize| row.get(at)?.as_deref()?.parse::<i128>().ok();
    let (Some(min), Some(max)) = (number(0), number(1)) else {
        return Ok(Vec::new());
    };
    let mut bounds = Vec::new();
    let mut stack = vec![KeyInterval {
        from: min,
        until: max + 1,
        start: min,
        buckets,
    }];
    // The lower half is on top of the stack: bounds come out in order.
    while let Some(stretch) = stack.pop() {
        let middle = stretch.from + (stretch.until - stretch.from) / 2;
        if stretch.buckets < 2 || middle == stretch.from {
            if stretch.start > min {
                bounds.push(KeyBound(vec![stretch.start.to_string()]));
            }
            continue;
        }
        let left = estimate_rows(session, from, column, stretch.from, middle).await?;
        let right = estimate_rows(session, from, column, middle, stretch.until).await?;
        let (lower, upper) = stretch.split_at(middle, left, right);
        stack.extend(upper);
        stack.extend(lower);
    }
    Ok(bounds)
}

/// Returns the optimizer's estimate of the number of rows in a key range.
async fn estimate_rows(
    session: &mut MysqlSession,
    from: &str,
    column: &Column,
    low: i128,
    until: i128,
) -> Result<u64> {
    let name = quote_ident(&column.name);
    let sql = format!(
        "EXPLAIN FORMAT=TRADITIONAL SELECT {name} FROM {from} WHERE {name} >= {low} AND {name} < {until}"
    );
    let row = session.query_row(&sql).await?.unwrap_or_default();
    // MySQL's EXPLAIN has an extra `partitions` column before `rows`.
    let at = if session.info.mariadb { 8 } else { 9 };
    let rows = row.get(at).and_then(|cell| cell.as_deref()?.parse().ok());
    Ok(rows.unwrap_or(0))
}

async fn walk_index(
    session: &mut MysqlSession,
    from: &str,
    key: &SplitIndex,
    step: u64,
    bounds_max: u32,
) -> Result<Vec<KeyBound>> {
    let names: Vec<String> = key.columns.iter().map(|c| c.name.clone()).collect();
    let order: Vec<String> = names.iter().map(|name| quote_ident(name)).collect();
    let list: Vec<String> = key.columns.iter().map(bound_expression).collect();
    let mut bounds: Vec<KeyBound> = Vec::new();
    while (bounds.len() as u32) < bounds_max {
        let after = match bounds.last() {
            None => String::new(),
            Some(last) => format!("WHERE {} ", greater_than(&names, last)),
        };
        let sql = format!(
            "SELECT {} FROM {from} {after}ORDER BY {} LIMIT 1 OFFSET {}",
            list.join(", "),
            order.join(", "),
            step - u64::from(!bounds.is_empty() && step > 0)
        );
        let Some(row) = session.query_row(&sql).await? else {
            break;
        };
        let literals: Option<Vec<String>> = key
            .columns
            .iter()
            .zip(row)
            .map(|(column, cell)| Some(bound_literal(column, &cell?)))
            .collect();
        let Some(literals) = literals else {
            let what = format!(
                "cannot split the table by index {}: the index contains NULL",
                key.index
            );
            return Err(Error::permanent(Code::SourceFailed, what));
        };
        bounds.push(KeyBound(literals));
    }
    Ok(bounds)
}

/// Returns the SQL condition for `key > bound`.
fn greater_than(names: &[String], bound: &KeyBound) -> String {
    let range = KeyRange {
        from: Some(bound.clone()),
        until: None,
    };
    let not_below = range_condition(names, &range).unwrap_or_default();
    let equal: Vec<String> = names
        .iter()
        .zip(&bound.0)
        .map(|(name, value)| format!("{} = {value}", quote_ident(name)))
        .collect();
    format!("({not_below}) AND NOT ({})", equal.join(" AND "))
}

/// Returns the expression that selects a key column in the form that [`bound_literal`] expects.
fn bound_expression(column: &Column) -> String {
    let name = quote_ident(&column.name);
    match type_class(&column.native_type) {
        TypeClass::Text | TypeClass::Binary | TypeClass::Json => format!("HEX({name})"),
        TypeClass::Bit => format!("CAST({name} AS UNSIGNED)"),
        TypeClass::Integer
        | TypeClass::Number
        | TypeClass::Float
        | TypeClass::Temporal
        | TypeClass::EnumOrSet
        | TypeClass::UuidOrInet => name,
    }
}

/// Formats a sampled key value as an SQL literal.
fn bound_literal(column: &Column, cell: &str) -> String {
    match type_class(&column.native_type) {
        TypeClass::Text | TypeClass::Binary | TypeClass::Json => {
            let charset = column.charset.as_deref().unwrap_or("binary");
            format!("_{charset} X'{cell}'")
        }
        TypeClass::Temporal if !matches!(column.canonical, CanonicalType::Year) => {
            format!("'{cell}'")
        }
        TypeClass::UuidOrInet => format!("'{cell}'"),
        _ => cell.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_half_costs_no_bucket() {
        let stretch = KeyInterval {
            from: 0,
            until: 100,
            start: 0,
            buckets: 8,
        };
        let (lower, upper) = stretch.split_at(50, 1, 20_000);
        let upper = upper.expect("the upper half contains the rows");
        assert!(lower.is_none());
        assert_eq!((upper.from, upper.start, upper.buckets), (50, 0, 8));
        let (lower, upper) = stretch.split_at(50, 10_000, 10_000);
        let shares = [lower, upper].map(|half| half.map(|half| (half.start, half.buckets)));
        assert_eq!(shares, [Some((0, 4)), Some((50, 4))]);
    }
}
