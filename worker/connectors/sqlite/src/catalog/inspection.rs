//! Reads table definitions from the SQLite catalog: columns, indexes and foreign keys from the
//! pragmas, along with the original `CREATE` statements.

use std::collections::BTreeMap;

use common::schema::{
    Column, ColumnDefault, Engine, ForeignKey, GeneratedExpression, Index, IndexColumn,
    PartialIndex, TableSchema,
};
use common::sql::condition;
use common::sql::lexer::Syntax;
use connector_base::Result;

use super::type_mapping::canonical_type;
use super::virtual_tables;
use crate::connection::session::{SqliteParams, SqliteRow, SqliteSession, args, bind, cell};
use crate::load::metadata_tables::is_internal_name;

/// Name prefix of the indexes that SQLite creates automatically for `UNIQUE` and `PRIMARY KEY`
/// constraints.
pub(crate) const AUTO_INDEX_PREFIX: &str = "sqlite_autoindex_";

/// The `CREATE` statements of tables and indexes, by object name.
pub(crate) type CreateStatements = BTreeMap<String, String>;

/// Reads all `CREATE` statements in one query, because each lookup by name would scan the whole
/// catalog.
pub(crate) async fn read_create_statements(
    session: &mut SqliteSession,
) -> Result<CreateStatements> {
    let sql =
        "SELECT name, sql FROM sqlite_master WHERE type IN ('table', 'index') AND sql IS NOT NULL";
    let mut definitions = CreateStatements::new();
    for row in session.query(sql, args([])).await? {
        definitions.insert(cell(&row, 0)?, cell(&row, 1)?);
    }
    Ok(definitions)
}

/// Returns all ordinary tables, and the virtual tables that store rows, sorted by name.
pub(crate) async fn read_tables(session: &mut SqliteSession) -> Result<Vec<TableSchema>> {
    let definitions = read_create_statements(session).await?;
    let sql = "SELECT name, wr, strict, type = 'virtual' FROM pragma_table_list \
               WHERE schema = 'main' AND type IN ('table', 'virtual') ORDER BY name";
    let mut tables = Vec::new();
    for row in session.query(sql, args([])).await? {
        let (name, is_virtual): (String, bool) = (cell(&row, 0)?, cell(&row, 3)?);
        let create = definitions.get(&name).filter(|_| is_virtual);
        let has_rows = create.is_none_or(|create| virtual_tables::stores_rows(create));
        if has_rows && !is_internal_name(&name) {
            let (without_rowid, strict) = (cell(&row, 1)?, cell(&row, 2)?);
            tables.push(read_table(session, name, (without_rowid, strict), &definitions).await?);
        }
    }
    resolve_parents(&mut tables);
    Ok(tables)
}

async fn read_table(
    session: &mut SqliteSession,
    name: String,
    (without_rowid, strict): (bool, bool),
    definitions: &CreateStatements,
) -> Result<TableSchema> {
    let ddl = definitions.get(&name).cloned();
    let (mut columns, primary_key) = read_columns(session, &name).await?;
    let (indexes, key_has_index) = read_indexes(session, &name, definitions).await?;
    let mut options = Vec::new();
    if strict {
        options.push("STRICT");
    }
    if without_rowid {
        options.push("WITHOUT ROWID");
    }
    // A rowid alias is the only kind of primary key without an index.
    let alias = primary_key.len() == 1 && !without_rowid && !key_has_index;
    let is_autoincrement =
        alias && has_keyword(ddl.as_deref().unwrap_or_default(), "AUTOINCREMENT");
    for column in &mut columns {
        if primary_key.contains(&column.name) && (alias || without_rowid) {
            column.nullable = false;
        }
        if primary_key.contains(&column.name) && is_autoincrement {
            column.auto_increment = true;
        }
    }
    let auto_increment = if is_autoincrement {
        next_autoincrement(session, &name).await?
    } else {
        None
    };
    let mut foreign_keys = read_foreign_keys(session, &name).await?;
    let deferred =
        condition::deferred_foreign_keys(ddl.as_deref().unwrap_or_default(), Engine::Sqlite);
    for (key, deferred) in foreign_keys.iter_mut().zip(deferred) {
        key.deferred = deferred;
    }
    Ok(TableSchema {
        schema: None,
        member: None,
        columns,
        primary_key,
        indexes,
        foreign_keys,
        checks: condition::extract_checks(ddl.as_deref().unwrap_or_default(), Engine::Sqlite),
        comment: String::new(),
        auto_increment,
        native_options: options.join(", "),
        native_ddl: ddl,
        native_key: None,
        non_transactional: false,
        admits_violations: false,
        sequence_ddl: Vec::new(),
        rows_estimate: 0,
        bytes_estimate: 0,
        name,
    })
}

async fn read_columns(
    session: &mut SqliteSession,
    table: &str,
) -> Result<(Vec<Column>, Vec<String>)> {
    // `hidden = 1` marks the query-only columns of a virtual table.
    let sql = "SELECT name, type, \"notnull\", dflt_value, pk, hidden FROM pragma_table_xinfo(?) \
               WHERE hidden <> 1 ORDER BY cid";
    let mut columns = Vec::new();
    let mut key: Vec<(i64, String)> = Vec::new();
    for row in session.query(sql, args([table])).await? {
        let name: String = cell(&row, 0)?;
        let declared: String = cell(&row, 1)?;
        let (not_null, default): (bool, Option<String>) = (cell(&row, 2)?, cell(&row, 3)?);
        let (key_position, hidden): (i64, i64) = (cell(&row, 4)?, cell(&row, 5)?);
        if key_position > 0 {
            key.push((key_position, name.clone()));
        }
        // 2 is `VIRTUAL` and 3 is `STORED`. The expression is available only in the `CREATE TABLE`
        // text.
        let generated = (hidden == 2 || hidden == 3).then(|| GeneratedExpression {
            expression: String::new(),
            stored: hidden == 3,
        });
        // SQLite may append `GENERATED ALWAYS` to the declared type of a generated column.
        let declared = match generated {
            Some(_) => declared.trim_end_matches(" GENERATED ALWAYS").to_owned(),
            None => declared,
        };
        columns.push(Column {
            always_has_fraction: false,
            is_implicit: false,
            canonical: canonical_type(&declared),
            native_type: declared,
            nullable: !not_null,
            default: default.as_deref().and_then(parse_default),
            auto_increment: false,
            charset: None,
            collation: None,
            updates_itself: false,
            stored_as: None,
            generated,
            comment: String::new(),
            name,
        });
    }
    key.sort();
    Ok((columns, key.into_iter().map(|(_, name)| name).collect()))
}

/// Parses the SQL text of a `DEFAULT` clause. Returns `None` for `DEFAULT NULL`.
fn parse_default(text: &str) -> Option<ColumnDefault> {
    // Normalize equivalent expressions for the current time.
    let text = match text.replace(' ', "").as_str() {
        call if call.eq_ignore_ascii_case("datetime('now')") => "CURRENT_TIMESTAMP",
        call if call.eq_ignore_ascii_case("date('now')") => "CURRENT_DATE",
        "strftime('%s','now')" | "STRFTIME('%s','now')" | "unixepoch('now')" => "unixepoch()",
        _ => text,
    };
    let upper = text.to_ascii_uppercase();
    match upper.as_str() {
        "NULL" => return None,
        "TRUE" => return Some(ColumnDefault::Literal("1".into())),
        "FALSE" => return Some(ColumnDefault::Literal("0".into())),
        "CURRENT_TIMESTAMP" => {
            return Some(ColumnDefault::CurrentTimestamp {
                fraction: 0,
                on_update: false,
            });
        }
        _ => {}
    }
    // In a `DEFAULT` clause, SQLite treats a bare or double-quoted identifier as a string.
    if let Some(token) = Syntax::STANDARD.first_token(text)
        && token.is_quoted()
        && token.is_closed
        && token.text == text
    {
        return Some(ColumnDefault::Literal(token.value()));
    }
    let is_word = text.starts_with(char::is_alphabetic)
        && text.chars().all(|c| c.is_alphanumeric() || c == '_');
    if is_word && !["CURRENT_DATE", "CURRENT_TIME"].contains(&upper.as_str()) {
        return Some(ColumnDefault::Literal(text.to_owned()));
    }
    let digits = text.trim_start_matches(['+', '-']);
    if digits.starts_with(|c: char| c.is_ascii_digit() || c == '.') && text.parse::<f64>().is_ok() {
        return Some(ColumnDefault::Literal(
            text.trim_start_matches('+').to_owned(),
        ));
    }
    let digits = upper
        .strip_prefix("X'")
        .and_then(|digits| digits.strip_suffix('\''));
    Some(match digits {
        Some(digits) => ColumnDefault::Bytes(digits.to_ascii_lowercase()),
        None => ColumnDefault::Expression(text.to_owned()),
    })
}

/// Returns the table's secondary indexes, and whether its primary key has an index.
pub(crate) async fn read_indexes(
    session: &mut SqliteSession,
    table: &str,
    definitions: &CreateStatements,
) -> Result<(Vec<Index>, bool)> {
    let sql =
        "SELECT name, \"unique\", origin, partial FROM pragma_index_list(?) ORDER BY seq DESC";
    let mut indexes = Vec::new();
    let mut key_has_index = false;
    for row in session.query(sql, args([table])).await? {
        let (name, unique): (String, bool) = (cell(&row, 0)?, cell(&row, 1)?);
        let (origin, partial): (String, bool) = (cell(&row, 2)?, cell(&row, 3)?);
        if origin == "pk" {
            key_has_index = true;
            continue;
        }
        let native = definitions.get(&name).cloned();
        // The column list stays empty for partial and expression indexes, because columns alone do
        // not describe them.
        let mut columns = index_columns(session, &name).await?.unwrap_or_default();
        let rows = native.as_deref().filter(|_| partial);
        let partial = rows.map(|create| PartialIndex {
            columns: std::mem::take(&mut columns),
            keys: Vec::new(),
            condition: condition::where_clause(create, Engine::Sqlite).unwrap_or_default(),
        });
        indexes.push(Index {
            partial,
            name,
            unique,
            columns,
            native,
        });
    }
    Ok((indexes, key_has_index))
}

async fn index_columns(
    session: &mut SqliteSession,
    index: &str,
) -> Result<Option<Vec<IndexColumn>>> {
    let sql = "SELECT name, \"desc\" FROM pragma_index_xinfo(?) WHERE key = 1 ORDER BY seqno";
    let column = |row: &SqliteRow| -> Result<Option<IndexColumn>> {
        let (name, descending): (Option<String>, bool) = (cell(row, 0)?, cell(row, 1)?);
        Ok(name.map(|name| IndexColumn {
            name,
            prefix: None,
            descending,
        }))
    };
    session
        .query(sql, args([index]))
        .await?
        .iter()
        .map(column)
        .collect()
}

async fn read_foreign_keys(session: &mut SqliteSession, table: &str) -> Result<Vec<ForeignKey>> {
    let sql = "SELECT id, \"table\", \"from\", \"to\", on_update, on_delete \
               FROM pragma_foreign_key_list(?) ORDER BY id DESC, seq";
    let mut keys: Vec<(i64, ForeignKey)> = Vec::new();
    for row in session.query(sql, args([table])).await? {
        let id: i64 = cell(&row, 0)?;
        if keys.last().is_none_or(|(last, _)| *last != id) {
            let key = ForeignKey {
                deferred: false,
                references_schema: None,
                native: None,
                // The pragma does not report constraint names.
                name: format!("{table}_fk{}", keys.len() + 1),
                columns: Vec::new(),
                references_table: cell(&row, 1)?,
                references_columns: Vec::new(),
                on_update: cell(&row, 4)?,
                on_delete: cell(&row, 5)?,
            };
            keys.push((id, key));
        }
        if let Some((_, key)) = keys.last_mut() {
            key.columns.push(cell(&row, 2)?);
            let parent: Option<String> = cell(&row, 3)?;
            key.references_columns.extend(parent);
        }
    }
    Ok(keys.into_iter().map(|(_, key)| key).collect())
}

/// Normalizes the letter case of referenced table names, and fills in the parent's primary key
/// where a foreign key lists no columns.
fn resolve_parents(tables: &mut [TableSchema]) {
    let parents: BTreeMap<String, (String, Vec<String>)> = { tables.iter() }
        .map(|table| {
            let named = (table.name.clone(), table.primary_key.clone());
            (table.name.to_ascii_lowercase(), named)
        })
        .collect();
    for key in tables.iter_mut().flat_map(|table| &mut table.foreign_keys) {
        let parent = parents.get(&key.references_table.to_ascii_lowercase());
        if let Some((name, primary_key)) = parent {
            key.references_table.clone_from(name);
            if key.references_columns.is_empty() {
                key.references_columns.clone_from(primary_key);
            }
        }
    }
}

/// Returns the next `AUTOINCREMENT` value of `table`, or `None` if none has been assigned yet.
pub(crate) async fn next_autoincrement(
    session: &mut SqliteSession,
    table: &str,
) -> Result<Option<u64>> {
    // An existing target table may lack the `AUTOINCREMENT` of its planned definition.
    let exists = "SELECT count(*) > 0 FROM pragma_table_info('sqlite_sequence')";
    if session.query_i64(exists, SqliteParams::default()).await? != Some(1) {
        return Ok(None);
    }
    let sql = "SELECT seq FROM sqlite_sequence WHERE name = ?";
    let mut arguments = SqliteParams::default();
    bind(&mut arguments, table);
    let last = session.query_i64(sql, arguments).await?;
    Ok(last
        .and_then(|last| u64::try_from(last).ok())
        .map(|last| last + 1))
}

/// Returns whether `sql` contains the keyword outside quotes and comments.
fn has_keyword(sql: &str, word: &str) -> bool {
    Engine::Sqlite
        .syntax()
        .tokens(sql)
        .any(|token| token.is_keyword(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_classified() {
        let literal = |text: &str| Some(ColumnDefault::Literal(text.into()));
        assert_eq!(parse_default("'it''s'"), literal("it's"));
        assert_eq!(parse_default("\"new\""), literal("new"));
        assert_eq!(parse_default("new"), literal("new"));
        assert_eq!(parse_default("-1"), literal("-1"));
        assert_eq!(parse_default("1e3"), literal("1e3"));
        assert_eq!(parse_default("NULL"), None);
        assert_eq!(parse_default("true"), literal("1"));
        let bytes = Some(ColumnDefault::Bytes("00ff".into()));
        assert_eq!(parse_default("x'00FF'"), bytes);
        for expression in ["1+2", "'a'||'b'", "CURRENT_DATE"] {
            assert_eq!(
                parse_default(expression),
                Some(ColumnDefault::Expression(expression.into()))
            );
        }
    }

    #[test]
    fn keywords_in_quotes_and_comments_are_ignored() {
        let yes = "CREATE TABLE t (id INTEGER PRIMARY KEY /* c */ AUTOINCREMENT)";
        assert!(has_keyword(yes, "AUTOINCREMENT"));
        for no in [
            "CREATE TABLE t (id INTEGER PRIMARY KEY, \"AUTOINCREMENT\" INT)",
            "CREATE TABLE t (a DEFAULT 'it''s AUTOINCREMENT') -- AUTOINCREMENT",
            "CREATE TABLE AUTOINCREMENTS (a [x AUTOINCREMENT])",
        ] {
            assert!(!has_keyword(no, "AUTOINCREMENT"), "{no}");
        }
    }
}
