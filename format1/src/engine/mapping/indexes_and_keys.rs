//! Maps indexes and foreign keys to another engine. Those that the target does not support are
//! omitted with a note, since they affect only future writes and query speed.

use crate::schema::Column;

/// Returns the column's native type in lower case, up to the first parenthesis.
pub fn type_name(column: &Column) -> String {
    let native = column.native_type.to_ascii_lowercase();
    let name = native.split('(').next();
    name.unwrap_or_default().trim().to_owned()
}
