//! Determines how to refer to a table's rowid and whether it is a stable row identifier.

use common::schema::{Engine, TableSchema};

/// Returns the first of `rowid`, `_rowid_` and `oid` that no column shadows. Returns `None` if all
/// are shadowed or the table is `WITHOUT ROWID`.
pub(crate) fn rowid_name(table: &TableSchema) -> Option<String> {
    if table.native_options.contains("WITHOUT ROWID") {
        return None;
    }
    let taken = |name: &str| {
        let mut columns = table.columns.iter();
        columns.any(|column| !column.is_implicit && column.name.eq_ignore_ascii_case(name))
    };
    let names = ["rowid", "_rowid_", "oid"];
    let free = names.into_iter().find(|name| !taken(name));
    free.map(str::to_owned)
}

/// Returns the rowid name unless the table has a different primary key. With such a key, `REPLACE`
/// assigns a new rowid, so a row could be read in two ranges.
pub(crate) fn stable_rowid_name(table: &TableSchema) -> Option<String> {
    let is_rowid = |name: &String| {
        Engine::Sqlite.dialect().is_row_number(table, name)
            || table.column(name).is_some_and(|column| column.is_implicit)
    };
    rowid_name(table).filter(|_| table.primary_key.iter().all(is_rowid))
}
