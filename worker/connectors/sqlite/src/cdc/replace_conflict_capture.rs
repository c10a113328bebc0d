//! Builds trigger conditions that find the rows conflicting with a new row. `REPLACE` deletes such
//! rows without firing delete triggers, so they are logged beforehand. A false match is harmless,
//! but a missed match loses a change.

use common::base::error_code::Code;
use common::schema::{Engine, TableSchema};
use connector_base::{Error, Result};

use crate::catalog::rowid::rowid_name;
use crate::connection::session::{SqliteRow, SqliteSession, args, cell, quote};

/// The SQL condition under which an existing row `x` conflicts with `NEW` on one unique key.
pub(super) struct UniqueConflict {
    pub condition: String,
    /// A condition on `OLD` and `NEW` that is true whenever an update can create a new conflict.
    pub changed: String,
}

/// Returns a conflict condition for the rowid and for each unique index, including the primary key.
pub(super) async fn unique_conflicts(
    session: &mut SqliteSession,
    table: &TableSchema,
) -> Result<Vec<UniqueConflict>> {
    let mut rivals = Vec::new();
    if let Some(rowid) = rowid_name(table) {
        let rowid = quote(&rowid);
        rivals.push(UniqueConflict {
            condition: format!("x.{rowid} = NEW.{rowid}"),
            changed: format!("OLD.{rowid} IS NOT NEW.{rowid}"),
        });
    }
    let sql = "SELECT l.name, m.sql FROM pragma_index_list(?) AS l \
               LEFT JOIN sqlite_master AS m ON m.type = 'index' AND m.name = l.name \
               WHERE l.\"unique\" = 1 ORDER BY l.seq";
    for row in session.query(sql, args([&table.name])).await? {
        let (name, statement): (String, Option<String>) = (cell(&row, 0)?, cell(&row, 1)?);
        rivals.push(index_conflict(session, table, &name, statement.as_deref()).await?);
    }
    Ok(rivals)
}

/// Builds the conflict condition for one unique index, using the index's collations.
async fn index_conflict(
    session: &mut SqliteSession,
    table: &TableSchema,
    index: &str,
    statement: Option<&str>,
) -> Result<UniqueConflict> {
    let sql = "SELECT x.name, x.coll, t.\"notnull\", t.dflt_value FROM pragma_index_xinfo(?) AS x \
               LEFT JOIN pragma_table_xinfo(?) AS t ON t.name = x.name \
               WHERE x.key = 1 ORDER BY x.seqno";
    let columns = session.query(sql, args([index, &table.name])).await?;
    let (terms, filter) = match statement {
        Some(statement) => parse_create_index(statement).ok_or_else(|| {
            let what = format!("cannot parse the definition of index {index}: {statement}");
            Error::permanent(Code::UnsupportedTable, what)
        })?,
        None => (Vec::new(), None),
    };
    let mut conditions = Vec::new();
    let mut changed = Vec::new();
    for (position, column) in columns.iter().enumerate() {
        let name: Option<String> = cell(column, 0)?;
        match name {
            Some(name) => {
                conditions.push(column_condition(&name, column)?);
                let name = quote(&name);
                changed.push(format!("OLD.{name} COLLATE BINARY IS NOT NEW.{name}"));
            }
            None => {
                let expression = terms.get(position).ok_or_else(|| {
                    let what = format!(
                        "cannot parse an expression in index {index} of table {}",
                        table.name
                    );
                    Error::permanent(Code::UnsupportedTable, what)
                })?;
                conditions.push(format!(
                    "({expression}) = (SELECT {expression} FROM (SELECT {}))",
                    new_row_select_list(table)
                ));
                changed.push("1".to_owned());
            }
        }
    }
    if let Some(filter) = filter {
        conditions.push(format!("({filter})"));
        // A row can enter a partial index without a change to the indexed columns.
        changed.push("1".to_owned());
    }
    Ok(UniqueConflict {
        condition: conditions.join(" AND "),
        changed: changed.join(" OR "),
    })
}

fn column_condition(name: &str, column: &SqliteRow) -> Result<String> {
    let (collation, not_null): (String, Option<bool>) = (cell(column, 1)?, cell(column, 2)?);
    let default: Option<String> = cell(column, 3)?;
    let name = quote(name);
    // `REPLACE` substitutes the default for a NULL in a `NOT NULL` column.
    let new = match default.filter(|_| not_null == Some(true)) {
        Some(default) => format!("ifnull(NEW.{name}, ({default}))"),
        None => format!("NEW.{name}"),
    };
    Ok(format!("x.{name} COLLATE {} = {new}", quote(&collation)))
}

/// Builds a select list that exposes the values of `NEW` under the table's column names.
fn new_row_select_list(table: &TableSchema) -> String {
    let columns: Vec<String> = { table.columns.iter() }
        .map(|column| format!("NEW.{0} AS {0}", quote(&column.name)))
        .collect();
    columns.join(", ")
}

/// Parses `CREATE INDEX` into its indexed expressions, without `ASC` or `DESC`, and its `WHERE`
/// condition.
fn parse_create_index(statement: &str) -> Option<(Vec<String>, Option<String>)> {
    let syntax = Engine::Sqlite.syntax();
    let range = syntax.parenthesized(statement)?;
    let rest = statement[range.end + 1..].trim();
    let list = &statement[range];
    let items = syntax.split_top_level(list, &[',']).into_iter();
    let terms = items.map(|item| strip_sort_order(&list[item])).collect();
    let filter = match rest.get(..5) {
        Some(word) if word.eq_ignore_ascii_case("where") => Some(rest[5..].trim().to_owned()),
        _ => None,
    };
    Some((terms, filter))
}

fn strip_sort_order(text: &str) -> String {
    let text = text.trim();
    for order in [" asc", " desc"] {
        let cut = text.len().saturating_sub(order.len());
        if let (Some(head), Some(tail)) = (text.get(..cut), text.get(cut..))
            && tail.eq_ignore_ascii_case(order)
        {
            return head.trim_end().to_owned();
        }
    }
    text.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn create_index_is_parsed_into_terms_and_filter() {
        let (terms, filter) = parse_create_index(
            "CREATE UNIQUE INDEX \"a (b\" ON t(lower(b), c COLLATE NOCASE DESC, x || ',)' ) \
             WHERE a IS NOT NULL",
        )
        .expect("valid");
        assert_eq!(terms, ["lower(b)", "c COLLATE NOCASE", "x || ',)'"]);
        assert_eq!(filter.as_deref(), Some("a IS NOT NULL"));
        let (terms, filter) =
            parse_create_index("CREATE UNIQUE INDEX i ON [t(](a asc)").expect("valid");
        assert_eq!((terms, filter), (vec!["a".to_owned()], None));
        assert!(parse_create_index("CREATE UNIQUE INDEX i ON t").is_none());
    }
}
