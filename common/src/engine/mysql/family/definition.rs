//! What only a table's own definition says, and its columns and indexes don't.

use crate::engine::Mapping;
use crate::schema::{ColumnDefault, Engine, Index, IndexColumn, TableSchema};

/// See [`prefixed_key`].
pub const PREFIXED_KEY: &str = "primary_prefix";
/// What follows the columns in a definition, or stands within one, and isn't made again.
const CLAUSES: [(&str, &str); 5] = [
    ("INVISIBLE", "the INVISIBLE attribute of columns"),
    ("PERIOD FOR ", "PERIOD definitions"),
    (" SRID ", "column SRIDs"),
    (" COLUMN_FORMAT ", "COLUMN_FORMAT attributes"),
    (" NOT ENFORCED", "NOT ENFORCED CHECK constraints"),
];
/// The same of an index.
const OF_INDEXES: [(&str, &str); 3] = [
    (" COMMENT ", "the comment"),
    (" INVISIBLE", "the INVISIBLE attribute"),
    (" IGNORED", "the IGNORED attribute"),
];

/// Has columns and indexes say what they can of it.
pub fn spell_out(table: &mut TableSchema) {
    table.indexes.extend(prefixed_key(table));
    let body = unquoted(table.native_ddl.as_deref().unwrap_or_default());
    // After the parenthesis each column has a line.
    for (column, line) in table.columns.iter_mut().zip(body.lines().skip(1)) {
        let is_told = matches!(column.default, Some(ColumnDefault::CurrentTimestamp { .. }));
        column.updates_itself = line.contains(" ON UPDATE ") && !is_told;
    }
}

/// A primary key over the beginnings of texts, which only the definition can say, as a unique key.
fn prefixed_key(table: &TableSchema) -> Option<Index> {
    let mut lines = table.native_ddl.as_deref()?.lines();
    let mut rest = lines.find_map(|line| line.trim_start().strip_prefix("PRIMARY KEY ("))?;
    let mut columns = Vec::new();
    for name in &table.primary_key {
        let quoted = format!("`{}`", name.replace('`', "``"));
        let after = rest.trim_start_matches(',').strip_prefix(quoted.as_str())?;
        let length = after.strip_prefix('(').and_then(|a| a.split_once(')'));
        columns.push(IndexColumn {
            name: name.clone(),
            prefix: length.and_then(|(digits, _)| digits.parse().ok()),
            descending: false,
        });
        rest = length.map_or(after, |(_, after)| after);
    }
    let is_prefixed = columns.iter().any(|column| column.prefix.is_some());
    is_prefixed.then(|| Index {
        partial: None,
        name: PREFIXED_KEY.to_owned(),
        unique: true,
        columns,
        native: None,
    })
}

/// What of a definition no other server makes, as a note.
pub fn left_out(table: &TableSchema, mapping: &mut Mapping) {
    let body = table.native_ddl.as_deref().unwrap_or_default();
    let mut lost: Vec<String> = CLAUSES
        .iter()
        .filter(|(word, _)| body.lines().any(|line| unquoted(line).contains(word)))
        .map(|(_, what)| (*what).to_owned())
        .collect();
    for index in &table.indexes {
        let line = unquoted(index.native.as_deref().unwrap_or_default());
        let found = OF_INDEXES.iter().filter(|(word, _)| line.contains(word));
        lost.extend(found.map(|(_, what)| format!("{what} of index {}", index.name)));
    }
    if table.native_options.contains("PARTITION BY") {
        lost.push("table partitions".to_owned());
    }
    if table.native_options.contains("WITH SYSTEM VERSIONING") {
        lost.push("system versioning".to_owned());
    }
    if !lost.is_empty() {
        mapping.notes.push(format!(
            "{}: not migrated to a different database product: {}",
            table.full_name(),
            lost.join(", ")
        ));
    }
}

/// A definition without its quoted names and texts.
pub fn unquoted(text: &str) -> String {
    let tokens = Engine::Mysql.syntax().tokens(text);
    tokens
        .filter(|token| !token.is_quoted())
        .map(|token| token.text)
        .collect()
}
