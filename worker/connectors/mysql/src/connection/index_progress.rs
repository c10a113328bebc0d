//! Reads the progress of `ALTER TABLE` from the process list, in which every account sees its own
//! sessions. Only MariaDB reports a percentage there, and only while it copies the table.

use common::protocol::observations::IndexProgress;
use common::schema::TableSchema;
use connector_base::{Result, Role};

use super::quote::{table_name, text_literal};
use super::session::{MysqlHost, SessionUse};

pub(crate) async fn read(host: &MysqlHost, table: &TableSchema) -> Result<Option<IndexProgress>> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    let permille = if session.info.mariadb {
        "FLOOR(((stage - 1) * 100 + progress) * 10 / NULLIF(max_stage, 0))"
    } else {
        "NULL"
    };
    let statement = format!("ALTER TABLE {} ", table_name(&host.database, table));
    let sql = format!(
        "SELECT state, {permille} FROM information_schema.processlist WHERE info NOT LIKE 'SELECT%' \
         AND LOCATE(CAST({} AS BINARY), CAST(info AS BINARY)) > 0",
        text_literal(&statement)
    );
    let rows = session.query_rows(&sql).await?;
    Ok(rows.into_iter().find_map(|row| {
        let mut cells = row.into_iter();
        let (stage, permille) = (cells.next()??, cells.next()?);
        Some(IndexProgress::new(
            stage,
            permille.and_then(|text| text.parse().ok()),
        ))
    }))
}
