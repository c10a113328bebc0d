//! Extracts the properties of a MySQL table that appear only in its SHOW CREATE TABLE output, and
//! not in the column and index metadata.

use crate::engine::MappingDiagnostics;
use crate::schema::{ColumnDefault, Engine, Index, IndexColumn, Omission, TableSchema};

/// Name of the unique index that replaces a primary key on column prefixes.
pub(crate) const PREFIXED_KEY: &str = "primary_prefix";
/// Table and column clauses that are not migrated to another flavor or engine, with their
/// descriptions.
const OMITTED_CLAUSES: [(&str, &str); 5] = [
    ("INVISIBLE", "the INVISIBLE attribute of columns"),
    ("PERIOD FOR ", "PERIOD definitions"),
    (" SRID ", "column SRIDs"),
    (" COLUMN_FORMAT ", "COLUMN_FORMAT attributes"),
    (" NOT ENFORCED", "NOT ENFORCED CHECK constraints"),
];
/// Index clauses that are not migrated to another flavor or engine, with their descriptions.
const OMITTED_INDEX_CLAUSES: [(&str, &str); 3] = [
    (" COMMENT ", "the comment"),
    (" INVISIBLE", "the INVISIBLE attribute"),
    (" IGNORED", "the IGNORED attribute"),
];

/// Copies a prefixed primary key and ON UPDATE clauses from the native DDL into the index and
/// column metadata.
pub(crate) fn extract_ddl_properties(table: &mut TableSchema) {
    table.indexes.extend(prefixed_key(table));
    let body = strip_quoted(table.native_ddl.as_deref().unwrap_or_default());
    // After the first line, the DDL has one line per column.
    for (column, line) in table.columns.iter_mut().zip(body.lines().skip(1)) {
        let in_default = matches!(column.default, Some(ColumnDefault::CurrentTimestamp { .. }));
        column.updates_itself = line.contains(" ON UPDATE ") && !in_default;
    }
}

/// Returns the primary key as a unique index if it uses column prefixes, which only the native DDL
/// shows.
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

/// Adds a note that lists the features of the native DDL that are not migrated to another flavor or
/// engine.
pub(crate) fn note_omitted_clauses(table: &TableSchema, mapping: &mut MappingDiagnostics) {
    let body = table.native_ddl.as_deref().unwrap_or_default();
    let mut lost: Vec<String> = OMITTED_CLAUSES
        .iter()
        .filter(|(word, _)| body.lines().any(|line| strip_quoted(line).contains(word)))
        .map(|(_, what)| (*what).to_owned())
        .collect();
    for index in &table.indexes {
        let line = strip_quoted(index.native.as_deref().unwrap_or_default());
        let found = OMITTED_INDEX_CLAUSES
            .iter()
            .filter(|(word, _)| line.contains(word));
        lost.extend(found.map(|(_, what)| format!("{what} of index {}", index.name)));
    }
    if table.native_options.contains("PARTITION BY") {
        lost.push("table partitions".to_owned());
    }
    if table.native_options.contains("WITH SYSTEM VERSIONING") {
        lost.push("system versioning".to_owned());
    }
    if !lost.is_empty() {
        let note = format!(
            "{}: not migrated to a different database product: {}",
            table.full_name(),
            lost.join(", ")
        );
        let definition = format!("{body} {}", table.native_options);
        let definition = if body.contains(&table.native_options) {
            body
        } else {
            &definition
        };
        mapping.omit(Omission::new(
            "clauses of table",
            &table.full_name(),
            definition,
            note,
        ));
    }
}

/// Returns DDL with all quoted identifiers and string literals removed.
pub(crate) fn strip_quoted(text: &str) -> String {
    let tokens = Engine::Mysql.syntax().tokens(text);
    tokens
        .filter(|token| !token.is_quoted())
        .map(|token| token.text)
        .collect()
}
