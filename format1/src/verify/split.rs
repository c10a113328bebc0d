//! Divides a table into parts that select the same rows on source and target: key ranges if both
//! sides provably sort the key alike, and otherwise hash slices.
//!
//! Rows with equal keys must fall into the same part on both sides. Otherwise a row would be missing
//! in one part and extra in another, and a repair could delete it.
//!
//! A hash slice is a range of `H(columns) mod 251`, and is stored like a key range whose column
//! names start with their hash function. Each slice scans the table, so their number is bounded.

use crate::engine::split_syntax::ColumnHash;
use crate::plan::TablePlan;

const HASH_NAMES: [(ColumnHash, &str); 5] = [
    (ColumnHash::Integer, "#integer_hash:"),
    (ColumnHash::Native, "#native_hash:"),
    (ColumnHash::Uuid, "#uuid_hash:"),
    (ColumnHash::Bytes, "#bytes_hash:"),
    (ColumnHash::Text, "#text_hash:"),
];

fn parse_hashed_column(name: &str) -> Option<(ColumnHash, &str)> {
    HASH_NAMES
        .iter()
        .find_map(|(hash, prefix)| Some((*hash, name.strip_prefix(prefix)?)))
}

/// Returns whether ranges over `columns` are hash slices.
pub fn is_hash_split(table: &TablePlan, columns: &[String]) -> bool {
    let is_hash =
        |name: &String| parse_hashed_column(name).is_some() && table.source.column(name).is_none();
    columns.first().is_some_and(is_hash)
}
