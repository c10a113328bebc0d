//! The enum types that keep the order of another engine's labels.
//!
//! A type is named after its labels and never altered. Columns with equal labels therefore share a
//! type and can be compared, and renaming a table or column does not affect it.

use xxhash_rust::xxh3::xxh3_64;

use crate::engine::mapping::label_order::is_alphabetical;
use crate::schema::{CanonicalType, Column};

const LABEL_BYTES_MAX: usize = 63;

/// Returns the name of the type for `labels`, or `None` if text sorts alike or no type can hold them.
pub(super) fn type_name(labels: &[String]) -> Option<String> {
    let fits = |(position, label): (usize, &String)| {
        label.len() <= LABEL_BYTES_MAX
            && !label.contains('\0')
            && !labels[..position].contains(label)
    };
    (!is_alphabetical(labels, false) && labels.iter().enumerate().all(fits))
        .then(|| format!("enum_{:016x}", xxh3_64(labels.join("\0").as_bytes())))
}

/// Returns the statement that creates the type of `column` if it is missing, for a type of this module.
pub(super) fn create_statement(column: &Column) -> Option<String> {
    let CanonicalType::Enum { values } = &column.canonical else {
        return None;
    };
    let name = type_name(values).filter(|name| *name == column.native_type)?;
    let literal = |text: &String| format!("'{}'", text.replace('\'', "''"));
    let labels = Vec::from_iter(values.iter().map(literal)).join(", ");
    let block = format!(
        "BEGIN CREATE TYPE {name} AS ENUM ({labels}); EXCEPTION WHEN duplicate_object THEN NULL; END"
    );
    Some(format!("DO {}", literal(&block)))
}
