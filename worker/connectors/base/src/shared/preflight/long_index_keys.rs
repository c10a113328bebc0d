//! Preflight check for values that exceed the target's maximum index entry size.
//!
//! Indexes are built after the copy, so the target would otherwise report such values only after
//! all rows were copied.

use common::plan::preflight_result::Check;
use common::schema::{CanonicalType, Column, Engine, TableSchema};

use super::invalid_row_counts::{self, RowCheckMessages, RowCheckQuery, RowCounter};

const MESSAGES: RowCheckMessages = RowCheckMessages {
    name: "long-keys",
    verb: "may be too long for",
    singular_verb: "may be too long for",
    none_found: "found no row that exceeds the target's maximum index entry size",
    consequence: "the target can index such values only if it can compress them; otherwise the job \
         fails after the copy until you create the index on a hash of the values, which is \
         not possible for a primary key: shorten the values first, or exclude the table with \
         -x",
};
/// Bytes reserved per column in an index entry, for a fixed-length value or for the header of a
/// variable-length value.
const VALUE_BYTES: u64 = 8;

/// Runs the check `long-keys`. Returns `None` if no value that the column types allow can exceed
/// the target's index entry size.
pub async fn check(
    counter: &mut dyn RowCounter,
    tables: &[TableSchema],
    (from, to): (Engine, Engine),
) -> Option<Check> {
    // Values that the source has indexed also fit on a target of the same engine.
    let limit = to.facts().keys.entry_bytes_max.filter(|_| from != to)?;
    let mut queries = Vec::new();
    for table in tables {
        for (what, names) in indexed_column_sets(table, from) {
            let columns = Vec::from_iter(names.iter().filter_map(|name| table.column(name)));
            let budget = limit.saturating_sub(VALUE_BYTES * columns.len() as u64);
            let each = columns.iter().filter_map(|column| max_value_bytes(column));
            if each.fold(0, u64::saturating_add) <= budget {
                continue;
            }
            let lengths = { columns.iter() }
                .filter(|column| max_value_bytes(column).is_some())
                .map(|column| format!("coalesce({}, 0)", counter.byte_length_sql(column)));
            let length = Vec::from_iter(lengths).join(" + ");
            queries.push(RowCheckQuery {
                clauses: format!(
                    "FROM {} WHERE {length} > {budget}",
                    counter.table_sql(table)
                ),
                subject: format!("{what} of {}", table.full_name()),
                table_bytes: table.bytes_estimate,
            });
        }
    }
    if queries.is_empty() {
        return None;
    }
    Some(invalid_row_counts::check(counter, queries, MESSAGES).await)
}

/// Returns the description and columns of the primary key and of each index on complete column
/// values.
fn indexed_column_sets(table: &TableSchema, from: Engine) -> Vec<(String, Vec<&str>)> {
    let mut keys = vec![(
        "the primary key".to_owned(),
        Vec::from_iter(table.primary_key.iter().map(String::as_str)),
    )];
    for index in &table.indexes {
        let native = index.native.as_deref().unwrap_or_default();
        let parts = index.partial.as_ref();
        let parts = parts.map_or(&index.columns, |partial| &partial.columns);
        // The plan already reports special indexes and prefix indexes.
        let is_settled = from.dialect().is_special_index(native)
            || parts.iter().any(|part| part.prefix.is_some());
        if !is_settled {
            let names = Vec::from_iter(parts.iter().map(|part| part.name.as_str()));
            // Describe the index by its columns, because index names are often generated.
            keys.push((format!("the index on ({})", names.join(", ")), names));
        }
    }
    keys
}

/// Returns the maximum length of the column's values in bytes, or `None` for types other than text
/// and binary.
fn max_value_bytes(column: &Column) -> Option<u64> {
    const CHAR_BYTES: u64 = 4;
    match column.canonical {
        CanonicalType::Text { max_chars } => {
            Some(max_chars.map_or(u64::MAX, |chars| u64::from(chars) * CHAR_BYTES))
        }
        CanonicalType::Bytes { max_len } => Some(max_len.map_or(u64::MAX, u64::from)),
        _ => None,
    }
}
