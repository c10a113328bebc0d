//! Advances `AUTO_INCREMENT` counters without `ALTER TABLE`, whose lock request deadlocks with a
//! transaction that reads the table and then writes to it.

use common::base::limits;
use common::schema::TableSchema;
use connector_base::Result;

use crate::connection::quote::{quote_ident, table_name};
use crate::connection::session::{MysqlSession, SQL_MODE, SQL_MODE_LAX, SqlSession};

/// Advances each counter by inserting a row with the preceding value and rolling it back. The new
/// counter survives the rollback and a crash. `ALTER TABLE` would take about 30 ms per table and
/// wait for readers. Each table uses its own transaction, so a concurrent applier waits for at most
/// one.
pub(crate) async fn advance_by_insert(
    session: &mut MysqlSession,
    database: &str,
    counters: &[(&TableSchema, u64)],
) -> Result<()> {
    // In non-strict mode, NOT NULL columns get implicit defaults.
    let lax = format!("SET SESSION sql_mode = '{SQL_MODE_LAX}', autocommit = 0");
    session.run(&lax).await?;
    for counters in counters.chunks(limits::BATCH_TABLES_MAX) {
        let mut statements = Vec::new();
        // A table without transactions would keep the row.
        for (table, next) in counters.iter().filter(|(it, _)| !it.non_transactional) {
            let Some(column) = table.columns.iter().find(|column| column.auto_increment) else {
                continue;
            };
            let (name, column) = (table_name(database, table), quote_ident(&column.name));
            statements.push(format!(
                "INSERT INTO {name} ({column}) VALUES ({})",
                next - 1
            ));
            statements.push("ROLLBACK".to_owned());
        }
        // The caller detects a rejected insert by reading the counter again.
        session.run_each(&statements).await?;
    }
    session.run("ROLLBACK").await?;
    let strict = format!("SET SESSION sql_mode = '{SQL_MODE}', autocommit = 1");
    session.run(&strict).await?;
    Ok(())
}
