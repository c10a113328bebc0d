//! Recovers `ENUM` and `SET` labels, defaults and expressions that the catalog displays with
//! corrupted characters, and the collations that MySQL 5.7 omits.
//!
//! The catalog uses utf8mb3, so an emoji appears as `?` there and in `SHOW CREATE TABLE`. MySQL
//! also shows each byte of an expression as a character (observed on MariaDB 10.11 and MySQL 9.7).
//!
//! `ENUM` and `SET` values are copied and compared by number, so verification would not detect a
//! wrong label. Only columns that look corrupted cause extra queries.

use std::ops::Range;

use common::schema::{CanonicalType, CellForm, Column, ColumnDefault, Engine};

use super::create_table_parser::definition_lines;
use super::{columns, type_mapping};
use crate::connection::quote::{parse_quoted, quote_ident, quote_string};
use crate::connection::session::MysqlSession;
use crate::error::{MysqlError, SYNTAX_ERROR};

/// Corrects corrupted characters in `columns` and returns the equally corrected `SHOW CREATE TABLE`
/// text. `table` is a quoted SQL name.
pub(crate) async fn repair_definition(
    session: &mut MysqlSession,
    table: &str,
    columns: &mut [Column],
    create: &str,
) -> Result<String, MysqlError> {
    let is_57 = session.info.is_mysql_57();
    let mut lines = Vec::from_iter(definition_lines(create).into_iter().map(str::to_owned));
    for column in columns
        .iter_mut()
        .filter(|column| may_be_garbled(column) || (is_57 && has_binary_default(column)))
    {
        let start =
            |column: &Column| format!("  {} {}", quote_ident(&column.name), column.native_type);
        let shown = start(column);
        repair_enum_labels(session, table, column).await?;
        // No line matches if the table was altered concurrently.
        if let Some(line) = lines.iter_mut().find(|line| line.starts_with(&shown)) {
            let mut clauses = line.split_off(shown.len());
            repair_generated(column, &clauses);
            repair_default(session, table, column, &mut clauses).await?;
            *line = start(column) + &clauses;
        }
    }
    if is_57 {
        state_default_collation(&mut lines, columns);
    }
    Ok(lines.join("\n"))
}

/// MySQL 5.7 omits the default collation of utf8mb4, and later servers have another default.
fn state_default_collation(lines: &mut [String], columns: &[Column]) {
    const COLLATION: &str = "utf8mb4_general_ci";
    let syntax = Engine::Mysql.syntax();
    let insert = |line: &mut String, at: usize, separator: char| {
        if !line[at..].starts_with(" COLLATE") {
            line.insert_str(at, &format!(" COLLATE{separator}{COLLATION}"));
        }
    };
    for column in columns
        .iter()
        .filter(|column| column.collation.as_deref() == Some(COLLATION))
    {
        let start = format!("  {} {}", quote_ident(&column.name), column.native_type);
        if let Some(line) = lines.iter_mut().find(|line| line.starts_with(&start)) {
            let clauses = line[start.len()..].trim_start_matches(" CHARACTER SET utf8mb4");
            let at = line.len() - clauses.len();
            insert(line, at, ' ');
        }
    }
    let option = " DEFAULT CHARSET=utf8mb4";
    if let Some(line) = lines.iter_mut().find(|line| line.starts_with(')'))
        && let Some(at) = syntax.find(line, option)
    {
        insert(line, at + option.len(), '=');
    }
}

/// MySQL 5.7 shows such a default as text, and truncates it at the first invalid character.
fn has_binary_default(column: &Column) -> bool {
    matches!(column.canonical, CanonicalType::Bytes { .. }) && column.default.is_some()
}

fn may_be_garbled(column: &Column) -> bool {
    let expression = match (&column.generated, &column.default) {
        (Some(generated), _) => generated.expression.as_str(),
        (_, Some(ColumnDefault::Literal(text) | ColumnDefault::Expression(text))) => text,
        _ => "",
    };
    column.native_type.contains('?') || expression.contains('?') || !expression.is_ascii()
}

/// Returns whether the column's character set may contain characters that utf8mb3 lacks.
fn exceeds_utf8mb3(column: &Column) -> bool {
    let charset = column.charset.as_deref();
    !matches!(charset, Some("latin1" | "utf8" | "utf8mb3"))
}

/// Restores the actual labels of an `ENUM` or `SET` column. Labels that are not valid text become
/// hexadecimal literals.
pub(crate) async fn repair_enum_labels(
    session: &mut MysqlSession,
    table: &str,
    column: &mut Column,
) -> Result<(), MysqlError> {
    let (CanonicalType::Enum { values } | CanonicalType::Set { values }) = &column.canonical else {
        return Ok(());
    };
    let doubtful = Vec::from_iter((0..values.len()).filter(|at| values[*at].contains('?')));
    if doubtful.is_empty() || !exceeds_utf8mb3(column) {
        return Ok(());
    }
    let mut found = Box::pin(fetch_labels(session, table, column, values, &doubtful)).await?;
    // Replace from the end so that earlier offsets remain valid.
    found.sort_by_key(|label| std::cmp::Reverse(label.index));
    let literals = literal_ranges(&column.native_type);
    for label in found {
        let literal = match &label.text {
            Some(text) if values.get(label.index) == Some(text) => continue,
            Some(text) => quote_string(text),
            None => format!("x'{}'", label.digits),
        };
        if let Some(shown) = literals.get(label.index) {
            column.native_type.replace_range(shown.clone(), &literal);
        }
    }
    if let CanonicalType::Enum { values } | CanonicalType::Set { values } = &mut column.canonical {
        *values = type_mapping::parse_enum_labels(&column.native_type);
    }
    Ok(())
}

struct RecoveredLabel {
    /// The zero-based index in the column's list of labels.
    index: usize,
    /// The label's text, or `None` if it cannot be converted to Unicode.
    text: Option<String>,
    /// The label's bytes in hexadecimal.
    digits: String,
}

impl RecoveredLabel {
    /// Returns whether the catalog could display this label as `shown`.
    fn may_display_as(&self, shown: &str) -> bool {
        let ascii_part = |text: &str| text.replace(|c: char| c == '?' || !c.is_ascii(), "");
        self.text
            .as_deref()
            .is_none_or(|text| ascii_part(text) == ascii_part(shown))
    }
}

/// Fetches the actual labels at the indexes `indexes`, using the cheapest method that the server and
/// the user's privileges allow.
async fn fetch_labels(
    session: &mut MysqlSession,
    table: &str,
    column: &Column,
    shown: &[String],
    indexes: &[usize],
) -> Result<Vec<RecoveredLabel>, MysqlError> {
    let fits = |label: &RecoveredLabel| {
        shown
            .get(label.index)
            .is_some_and(|shown| label.may_display_as(shown))
    };
    let are_all = |found: &[RecoveredLabel]| found.len() == indexes.len() && found.iter().all(fits);
    match labels_from_cte(session, table, column, indexes).await {
        Ok(found) if are_all(&found) => return Ok(found),
        Err(failed) if failed.number != SYNTAX_ERROR => return Err(failed),
        _ => {}
    }
    match labels_from_temp_table(session, table, column, indexes).await {
        Ok(found) if are_all(&found) => Ok(found),
        Err(failed) if failed.number == 0 => Err(failed),
        _ => labels_in_use(session, table, column, indexes).await,
    }
}

/// Returns the SQL expression for the numeric value of the label at index `p.place`.
fn label_number_sql(column: &Column) -> &'static str {
    match column.canonical {
        CanonicalType::Set { .. } => "1 << p.place",
        _ => "p.place + 1",
    }
}

/// Fetches labels with a recursive CTE, which converts numbers to the `ENUM` or `SET` type of its
/// anchor query. This does not work in MySQL 8.0.
async fn labels_from_cte(
    session: &mut MysqlSession,
    table: &str,
    column: &Column,
    indexes: &[usize],
) -> Result<Vec<RecoveredLabel>, MysqlError> {
    let (name, number, indexes) = (
        quote_ident(&column.name),
        label_number_sql(column),
        indexes_as_table(indexes),
    );
    let rows = format!(
        "WITH RECURSIVE l (place, label) AS (SELECT -65536, t.{name} FROM (SELECT 1) one LEFT JOIN (SELECT {name} FROM \
         {table} LIMIT 0) t ON TRUE UNION ALL SELECT p.place, {number} FROM l, {indexes} p WHERE l.place < 0) SELECT * \
         FROM l WHERE place >= 0"
    );
    read_labels(session, column, &rows).await
}

/// Fetches labels by inserting their numbers into a temporary table. Requires
/// `CREATE TEMPORARY TABLES`.
async fn labels_from_temp_table(
    session: &mut MysqlSession,
    table: &str,
    column: &Column,
    indexes: &[usize],
) -> Result<Vec<RecoveredLabel>, MysqlError> {
    let (name, number, indexes) = (
        quote_ident(&column.name),
        label_number_sql(column),
        indexes_as_table(indexes),
    );
    let create = format!(
        "CREATE TEMPORARY TABLE sterna_labels (place int PRIMARY KEY) SELECT 0 AS place, {name} AS label FROM {table} \
         LIMIT 0"
    );
    session.run(&create).await?;
    let fill = format!(
        "INSERT INTO sterna_labels (place, label) SELECT p.place, {number} FROM {indexes} p"
    );
    let found = match session.run(&fill).await {
        Ok(_) => read_labels(session, column, "SELECT * FROM sterna_labels").await,
        Err(failed) => Err(failed),
    };
    session.run("DROP TEMPORARY TABLE sterna_labels").await?;
    found
}

/// Fetches the labels that existing rows use, with a full table scan.
async fn labels_in_use(
    session: &mut MysqlSession,
    table: &str,
    column: &Column,
    indexes: &[usize],
) -> Result<Vec<RecoveredLabel>, MysqlError> {
    let name = format!("t.{}", quote_ident(&column.name));
    let (label, is_used) = match column.canonical {
        CanonicalType::Set { .. } => {
            let before = format!("BIT_COUNT({name} & ((1 << p.place) - 1))");
            (
                format!("SUBSTRING_INDEX(SUBSTRING_INDEX({name}, ',', {before} + 1), ',', -1)"),
                format!("{name} & (1 << p.place)"),
            )
        }
        _ => (name.clone(), format!("{name} + 0 = p.place + 1")),
    };
    let rows = format!(
        "SELECT p.place, MIN({label}) AS label FROM {table} t STRAIGHT_JOIN {} p WHERE {is_used} GROUP BY p.place",
        indexes_as_table(indexes)
    );
    read_labels(session, column, &rows).await
}

fn indexes_as_table(indexes: &[usize]) -> String {
    let rows = Vec::from_iter(indexes.iter().map(|at| format!("SELECT {at} AS place")));
    format!("({})", rows.join(" UNION ALL "))
}

/// Reads labels from the query `rows`, which must return the columns `index` and `label`.
async fn read_labels(
    session: &mut MysqlSession,
    column: &Column,
    rows: &str,
) -> Result<Vec<RecoveredLabel>, MysqlError> {
    let label = Column {
        name: "label".to_owned(),
        ..column.clone()
    };
    let text = type_mapping::select_expression(&label, CellForm::Canonical);
    let sql = format!("SELECT place, HEX({text}), HEX(label) FROM ({rows}) found");
    let rows = session.query_rows(&sql).await?;
    let labels = rows.iter().filter_map(|row| match row.as_slice() {
        [Some(index), Some(text), Some(digits)] => Some(RecoveredLabel {
            index: index.parse().ok()?,
            text: hex::decode(text)
                .ok()
                .and_then(|bytes| String::from_utf8(bytes).ok()),
            digits: digits.to_ascii_lowercase(),
        }),
        _ => None,
    });
    Ok(labels.collect())
}

/// Returns the byte ranges of the string literals in a type definition, including their quotes.
fn literal_ranges(native_type: &str) -> Vec<Range<usize>> {
    let labels = Engine::Mysql.syntax().strings(native_type);
    labels.map(|label| label.start..label.end()).collect()
}

/// Takes a generated column's expression from `SHOW CREATE TABLE`, which displays it correctly.
fn repair_generated(column: &mut Column, clauses: &str) {
    let shown = term_after(clauses, "AS").and_then(|at| strip_parentheses(&clauses[at]));
    if let (Some(generated), Some(shown)) = (&mut column.generated, shown) {
        shown.clone_into(&mut generated.expression);
    }
}

async fn repair_default(
    session: &mut MysqlSession,
    table: &str,
    column: &mut Column,
    clauses: &mut String,
) -> Result<(), MysqlError> {
    let Some(at) = term_after(clauses, "DEFAULT") else {
        return Ok(());
    };
    let (shown, is_mariadb) = (&clauses[at.clone()], session.info.mariadb);
    let is_text = column.charset.is_some();
    if let Some(expression) = strip_parentheses(shown).filter(|_| !is_mariadb) {
        column.default = Some(columns::parse_default_expression(expression));
    } else if let Some(ColumnDefault::Expression(text)) = &mut column.default {
        shown.clone_into(text);
    } else if let Some(charset) = column.charset.as_ref().filter(|_| shown.starts_with("0x")) {
        let sql = format!("SELECT CONVERT(_{charset} {shown} USING utf8mb4)");
        column.default = session.query_value(&sql).await?.map(ColumnDefault::Literal);
    } else if session.info.is_mysql_57() && has_binary_default(column) {
        if shown != "''"
            && let Some(digits) = read_default(session, table, column).await?
        {
            if shown.contains('?') || !shown.is_ascii() {
                clauses.replace_range(at, &format!("0x{digits}"));
            }
            column.default = Some(ColumnDefault::Bytes(digits.to_ascii_lowercase()));
        }
    } else if is_text && shown.starts_with('\'') {
        let mut value = String::from_utf8_lossy(&parse_quoted(shown.as_bytes()).0).into_owned();
        // The default of a TEXT column is stored as an expression and needs no repair.
        let is_unbounded = matches!(column.canonical, CanonicalType::Text { max_chars: None });
        if (is_mariadb || session.info.is_mysql_57())
            && !is_unbounded
            && value.contains('?')
            && exceeds_utf8mb3(column)
        {
            let real = read_default(session, table, column).await?;
            if let Some(real) = real.filter(|real| !real.is_ascii() && *real != value) {
                let literal = match column.charset.as_deref() {
                    // As MySQL 8.0 prints it.
                    Some("utf8mb4") if !is_mariadb => format!("0x{}", hex::encode_upper(&real)),
                    _ => quote_string(&real),
                };
                clauses.replace_range(at, &literal);
                value = real;
            }
        }
        column.default = Some(ColumnDefault::Literal(value));
    }
    Ok(())
}

/// Reads a column's actual default, as hexadecimal digits if the column is binary.
async fn read_default(
    session: &mut MysqlSession,
    table: &str,
    column: &Column,
) -> Result<Option<String>, MysqlError> {
    let name = quote_ident(&column.name);
    let value = match column.charset {
        Some(_) => format!("CONVERT(DEFAULT(t.{name}) USING utf8mb4)"),
        None => format!("HEX(DEFAULT(t.{name}))"),
    };
    // DEFAULT() of a NOT NULL column yields no value for an unmatched outer join row of the base
    // table. The servers differ in the derived tables that keep the default.
    let row = if session.info.mariadb {
        format!("(SELECT 1) one LEFT JOIN (SELECT {name} FROM {table} LIMIT 0) t ON TRUE")
    } else {
        format!("(SELECT b.{name} FROM (SELECT 1) one LEFT JOIN {table} b ON FALSE LIMIT 1) t")
    };
    session
        .query_value(&format!("SELECT {value} FROM {row}"))
        .await
}

fn strip_parentheses(term: &str) -> Option<&str> {
    term.strip_prefix('(')?.strip_suffix(')')
}

/// Returns the byte range of the term that follows `keyword` in a column definition.
fn term_after(clauses: &str, keyword: &str) -> Option<Range<usize>> {
    let terms = Engine::Mysql.syntax().split_top_level(clauses, &[' ', ',']);
    let is_before = |term: &Range<usize>| clauses[term.clone()] != *keyword;
    terms.into_iter().skip_while(is_before).nth(1)
}

#[cfg(test)]
mod tests {
    use super::term_after;

    #[test]
    fn a_term_ends_outside_of_quotes_and_parentheses() {
        for (clauses, term) in [
            (" NOT NULL DEFAULT 'é, it''s',", Some("'é, it''s'")),
            (
                " DEFAULT f(`a)`, '\\' (') COMMENT 'x'",
                Some("f(`a)`, '\\' (')"),
            ),
            (" DEFAULT 0xF09F9880", Some("0xF09F9880")),
            (" COMMENT 'a DEFAULT b'", None),
        ] {
            assert_eq!(term_after(clauses, "DEFAULT").map(|at| &clauses[at]), term);
        }
    }
}
