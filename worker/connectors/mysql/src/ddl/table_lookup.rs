//! Looks up a property of several tables in `information_schema` with one query.

use common::schema::TableSchema;
use connector_base::Result;

use crate::connection::quote::{database_of, text_literal};
use crate::connection::session::MysqlSession;

/// An expression, and the view of `information_schema` from which it is selected.
#[derive(Clone, Copy)]
pub(crate) struct TableProperty(&'static str, &'static str);

/// `TABLE` or `VIEW`.
pub(crate) const RELATION_KIND: TableProperty =
    TableProperty("IF(table_type = 'VIEW', 'VIEW', 'TABLE')", "tables");
pub(crate) const STORAGE_ENGINE: TableProperty = TableProperty("engine", "tables");
pub(crate) const INDEX_NAMES: TableProperty =
    TableProperty("IF(seq_in_index = 1, index_name, NULL)", "statistics");
pub(crate) const FOREIGN_KEY_NAMES: TableProperty = TableProperty(
    "IF(constraint_type = 'FOREIGN KEY', constraint_name, NULL)",
    "table_constraints",
);
/// The next `AUTO_INCREMENT` value of each existing table.
pub(crate) const NEXT_VALUE: TableProperty = TableProperty("COALESCE(auto_increment, 1)", "tables");
const AUTO_INCREMENT: TableProperty = TableProperty("auto_increment", "tables");

/// Returns the non-null values of a property for each of `tables`, which must not be empty.
pub(crate) async fn look_up(
    session: &mut MysqlSession,
    database: &str,
    tables: &[&TableSchema],
    TableProperty(expression, view): TableProperty,
) -> Result<Vec<Vec<String>>> {
    // With IN instead of equality, MariaDB and MySQL 5.7 would list all tables of the database.
    let mut selects = Vec::new();
    for (at, table) in tables.iter().enumerate() {
        selects.push(format!(
            "SELECT {at}, {expression} FROM information_schema.{view} WHERE table_schema = {} AND \
             table_name = {}",
            text_literal(database_of(database, table)),
            text_literal(&table.name)
        ));
    }
    let mut found = vec![Vec::new(); tables.len()];
    for row in session.query_rows(&selects.join(" UNION ALL ")).await? {
        if let [Some(at), Some(value)] = row.as_slice()
            && let Some(values) = at.parse().ok().and_then(|at: usize| found.get_mut(at))
        {
            values.push(value.clone());
        }
    }
    Ok(found)
}

/// Returns each table's next `AUTO_INCREMENT` value. The server may report none when it is 1.
pub(crate) async fn next_auto_increments(
    session: &mut MysqlSession,
    database: &str,
    tables: &[&TableSchema],
) -> Result<Vec<Option<u64>>> {
    let found = look_up(session, database, tables, AUTO_INCREMENT).await?;
    Ok(found
        .iter()
        .map(|next| next.first()?.parse().ok())
        .collect())
}
