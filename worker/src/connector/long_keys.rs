//! Rows whose values are longer than an entry of the target's indexes. Indexes are made after the rows, so the
//! target would say it when all is copied.

use common::check::Check;
use common::schema::{CanonicalType, Column, Engine, TableSchema};

use super::counting::{self, Counter, Question, Words};

const WORDS: Words = Words {
    name: "long-keys",
    verb: "may be too long for",
    none: "found no row that exceeds the target's maximum index entry size",
    means: "the target can index such values only if it can compress them; otherwise the job \
         fails after the copy until you create the index on a hash of the values, which is \
         not possible for a primary key: shorten the values first, or exclude the table with \
         -x",
};
/// What a value of a fixed length takes at most, and a text beside its bytes.
const VALUE_BYTES: u64 = 8;

/// The check of that name; None = the target's indexes take every value that the tables can hold.
pub async fn check(
    counter: &mut dyn Counter,
    tables: &[TableSchema],
    (from, to): (Engine, Engine),
) -> Option<Check> {
    // What one server has in its index, another of its kind takes too.
    let most = to.facts().keys.entry_bytes_max.filter(|_| from != to)?;
    let mut questions = Vec::new();
    for table in tables {
        for (what, names) in keys(table, from) {
            let columns = Vec::from_iter(names.iter().filter_map(|name| table.column(name)));
            let room = most.saturating_sub(VALUE_BYTES * columns.len() as u64);
            let each = columns.iter().filter_map(|column| longest(column));
            if each.fold(0, u64::saturating_add) <= room {
                continue;
            }
            let lengths = { columns.iter() }
                .filter(|column| longest(column).is_some())
                .map(|column| format!("coalesce({}, 0)", counter.bytes(column)));
            let length = Vec::from_iter(lengths).join(" + ");
            questions.push(Question {
                rows: format!("FROM {} WHERE {length} > {room}", counter.table(table)),
                what: format!("{what} of {}", table.full_name()),
                size: table.bytes_estimate,
            });
        }
    }
    if questions.is_empty() {
        return None;
    }
    Some(counting::check(counter, questions, WORDS).await)
}

/// The primary key and the indexes over whole values, each with its columns.
fn keys(table: &TableSchema, from: Engine) -> Vec<(String, Vec<&str>)> {
    let mut keys = vec![(
        "the primary key".to_owned(),
        Vec::from_iter(table.primary_key.iter().map(String::as_str)),
    )];
    for index in &table.indexes {
        let native = index.native.as_deref().unwrap_or_default();
        let parts = index.partial.as_ref();
        let parts = parts.map_or(&index.columns, |partial| &partial.columns);
        // The plan names these.
        let is_settled = from.dialect().is_special_index(native)
            || parts.iter().any(|part| part.prefix.is_some());
        if !is_settled {
            let names = Vec::from_iter(parts.iter().map(|part| part.name.as_str()));
            // Many have no name that their user has given them.
            keys.push((format!("the index on ({})", names.join(", ")), names));
        }
    }
    keys
}

/// Bytes of the column's longest value; None = all are short.
fn longest(column: &Column) -> Option<u64> {
    const CHAR_BYTES: u64 = 4;
    match column.canonical {
        CanonicalType::Text { max_chars } => {
            Some(max_chars.map_or(u64::MAX, |chars| u64::from(chars) * CHAR_BYTES))
        }
        CanonicalType::Bytes { max_len } => Some(max_len.map_or(u64::MAX, u64::from)),
        _ => None,
    }
}
