//! The number by which SQLite itself knows a row.

use common::schema::{Column, Engine, TableSchema};

/// The name the rowid goes by: the INTEGER PRIMARY KEY, or one of SQLite's three that no column
/// has taken. None for a WITHOUT ROWID table.
pub fn rowid_name(table: &TableSchema) -> Option<String> {
    if table.native_options.contains("WITHOUT ROWID") {
        return None;
    }
    let taken = |name: &str| {
        let mut columns = table.columns.iter();
        columns.any(|column| !is_hidden_rowid(column) && column.name.eq_ignore_ascii_case(name))
    };
    let names = ["rowid", "_rowid_", "oid"];
    let free = names.into_iter().find(|name| !taken(name));
    free.map(str::to_owned)
}

/// The same where it is what rows are known by. Beside another key, REPLACE gives a row a new one: the row would be in
/// a range that was read, and in one that is yet to be.
pub fn lasting_rowid(table: &TableSchema) -> Option<String> {
    let is_rowid = |name: &String| {
        Engine::Sqlite.dialect().is_row_number(table, name)
            || table.column(name).is_some_and(is_hidden_rowid)
    };
    rowid_name(table).filter(|_| table.primary_key.iter().all(is_rowid))
}

/// Whether the column is none of the table's own, but its rowid.
pub fn is_hidden_rowid(column: &Column) -> bool {
    Engine::Sqlite.dialect().is_hidden(column)
}
