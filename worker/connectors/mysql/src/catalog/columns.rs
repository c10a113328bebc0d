//! Reads column definitions from `information_schema` and normalizes the different default value
//! formats of MySQL and MariaDB.

use std::collections::BTreeMap;

use common::schema::{CanonicalType, Column, ColumnDefault, Engine, GeneratedExpression};
use connector_base::Result;
use connector_base::shared::connection::query_batch::QueryBatch;

use super::type_mapping::{self, CatalogColumnType, TypeClass};
use crate::connection::quote::text_literal;
use crate::connection::session::{MysqlSession, TextRow};

/// Returns the columns of every table in a database, keyed by table name.
pub(crate) async fn read_database_columns(
    session: &mut MysqlSession,
    database: &str,
) -> Result<BTreeMap<String, Vec<Column>>> {
    read_columns(
        session,
        &format!("table_schema = {}", text_literal(database)),
    )
    .await
}

/// Returns the columns of each table, given by database and name, from `information_schema`.
pub(crate) async fn read_table_columns(
    session: &mut MysqlSession,
    tables: &[(&str, &str)],
) -> Result<Vec<Vec<Column>>> {
    let mut queries = QueryBatch::new(tables.iter().map(|(database, table)| {
        columns_query(&format!(
            "table_schema = {} AND table_name = {}",
            text_literal(database),
            text_literal(table)
        ))
    }));
    let mut columns = Vec::new();
    for _ in tables {
        let rows = queries.next_rows(session).await?;
        let found = group_by_table(rows, session.info.mariadb);
        columns.push(found.into_values().next().unwrap_or_default());
    }
    Ok(columns)
}

async fn read_columns(
    session: &mut MysqlSession,
    which: &str,
) -> Result<BTreeMap<String, Vec<Column>>> {
    let rows = session.query_rows(&columns_query(which)).await?;
    Ok(group_by_table(rows, session.info.mariadb))
}

fn columns_query(which: &str) -> String {
    format!(
        "SELECT table_name, column_name, data_type, column_type, is_nullable, column_default, \
         extra, character_set_name, collation_name, generation_expression, column_comment, \
         numeric_precision, numeric_scale, datetime_precision, character_maximum_length \
         FROM information_schema.columns WHERE {which} ORDER BY table_name, ordinal_position"
    )
}

fn group_by_table(rows: Vec<TextRow>, mariadb: bool) -> BTreeMap<String, Vec<Column>> {
    let mut tables: BTreeMap<String, Vec<Column>> = BTreeMap::new();
    for row in rows {
        let table = row.first().cloned().flatten().unwrap_or_default();
        tables
            .entry(table)
            .or_default()
            .push(parse_column(&row, mariadb));
    }
    tables
}

fn parse_column(row: &TextRow, mariadb: bool) -> Column {
    let cell = |at: usize| row.get(at).cloned().flatten();
    let number = |at: usize| cell(at).and_then(|cell| cell.parse::<u64>().ok());
    let raw = CatalogColumnType {
        data_type: cell(2).unwrap_or_default().to_ascii_lowercase(),
        column_type: cell(3).unwrap_or_default(),
        precision: number(11),
        scale: number(12),
        fraction: number(13),
        characters: number(14),
    };
    let extra = cell(6).unwrap_or_default().to_ascii_lowercase();
    let generated = cell(9).filter(|expression| !expression.is_empty());
    let generated = generated.map(|expression| GeneratedExpression {
        expression: if mariadb {
            expression
        } else {
            unescape_expression(&expression)
        },
        stored: extra.contains("stored") || extra.contains("persistent"),
    });
    let default = cell(5).and_then(|text| parse_default(&text, &extra, mariadb, &raw));
    Column {
        always_has_fraction: false,
        is_implicit: false,
        name: cell(1).unwrap_or_default(),
        native_type: raw.column_type.clone(),
        canonical: type_mapping::canonical_type(&raw).unwrap_or(CanonicalType::Any),
        nullable: cell(4).as_deref() == Some("YES"),
        default: default.filter(|_| generated.is_none()),
        auto_increment: extra.contains("auto_increment"),
        charset: cell(7),
        collation: cell(8),
        updates_itself: false,
        stored_as: None,
        generated,
        comment: cell(10).unwrap_or_default(),
    }
}

/// Parses `COLUMN_DEFAULT`. MariaDB reports an SQL expression (`'a'`, `NULL`,
/// `current_timestamp()`). MySQL reports the unquoted value and flags expressions in `EXTRA`.
fn parse_default(
    text: &str,
    extra: &str,
    mariadb: bool,
    raw: &CatalogColumnType,
) -> Option<ColumnDefault> {
    let lower = text.to_ascii_lowercase();
    let is_bare = !mariadb && !extra.contains("default_generated");
    if is_bare
        && matches!(
            type_mapping::type_class(&raw.data_type),
            TypeClass::Text | TypeClass::EnumOrSet
        )
    {
        return Some(ColumnDefault::Literal(text.to_owned()));
    }
    if lower.starts_with("current_timestamp") || lower.starts_with("now(") {
        return Some(ColumnDefault::CurrentTimestamp {
            fraction: raw.fraction.unwrap_or(0) as u8,
            on_update: extra.contains("on update"),
        });
    }
    let bits = text
        .strip_prefix("b'")
        .and_then(|text| text.strip_suffix('\''));
    if let Some(bits) = bits.and_then(|bits| u64::from_str_radix(bits, 2).ok()) {
        return Some(ColumnDefault::Literal(bits.to_string()));
    }
    if !mariadb {
        return Some(if is_bare {
            ColumnDefault::Literal(text.to_owned())
        } else {
            parse_default_expression(&unescape_expression(text))
        });
    }
    if lower == "null" {
        return None;
    }
    if text.starts_with('\'') && text[1..].ends_with('\'') {
        return Some(ColumnDefault::Literal(Engine::Mysql.syntax().unquote(text)));
    }
    let number = text.parse::<f64>().is_ok();
    Some(if number {
        ColumnDefault::Literal(text.to_owned())
    } else {
        ColumnDefault::Expression(text.to_owned())
    })
}

/// Parses a default expression, treating a plain string such as `_utf8mb4'x'` as a literal. MySQL
/// allows only expression defaults on `TEXT` columns.
pub(crate) fn parse_default_expression(text: &str) -> ColumnDefault {
    let quoted = text
        .strip_prefix("_utf8mb4")
        .filter(|rest| rest.starts_with('\''));
    let literal = quoted.and_then(|quoted| Engine::Mysql.syntax().first_token(quoted));
    match literal.filter(|literal| literal.is_closed && Some(literal.text) == quoted) {
        Some(literal) => ColumnDefault::Literal(literal.value()),
        None => ColumnDefault::Expression(text.to_owned()),
    }
}

/// Removes the extra backslashes from an expression in MySQL's catalog, which shows strings as
/// `_utf8mb4\'x\'`.
fn unescape_expression(expression: &str) -> String {
    let mut plain = String::with_capacity(expression.len());
    let mut characters = expression.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => plain.extend(characters.next()),
            other => plain.push(other),
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn normalizes_mysql_and_mariadb_defaults() {
        let raw = CatalogColumnType::default();
        let literal = |text: &str| Some(ColumnDefault::Literal(text.into()));
        assert_eq!(parse_default("'it''s'", "", true, &raw), literal("it's"));
        assert_eq!(parse_default("it's", "", false, &raw), literal("it's"));
        assert_eq!(parse_default("NULL", "", true, &raw), None);
        assert_eq!(parse_default("1.50", "", true, &raw), literal("1.50"));
        assert_eq!(
            parse_default("uuid()", "", true, &raw),
            Some(ColumnDefault::Expression("uuid()".into()))
        );
    }
}
