//! Checks for source rows that violate constraints or are too long for the target's indexes.
//! Violations can be written with `foreign_key_checks = 0` or MariaDB's
//! `check_constraint_checks = 0`.

use std::time::Duration;

use async_trait::async_trait;
use common::plan::preflight_result::Check;
use common::schema::{Column, Engine, TableSchema};
use connector_base::Role;
use connector_base::shared::preflight::invalid_row_counts::RowCounter;
use connector_base::shared::preflight::{constraint_violations, long_index_keys};

use super::check_context::open_check_session;
use crate::connection::quote::{quote_ident, table_name};
use crate::connection::server_variables::limit_query_time;
use crate::connection::session::{MysqlHost, MysqlSession};

/// Counts source rows that violate constraints or exceed the index key limit of the engine `to`.
pub(crate) async fn check_source_rows(
    host: &MysqlHost,
    mut tables: Vec<TableSchema>,
    to: Engine,
) -> Vec<Check> {
    let Ok(session) = open_check_session(host, Role::Source).await else {
        return Vec::new();
    };
    if !session.info.mariadb {
        // MySQL's CHECK constraints cannot be bypassed.
        tables.iter_mut().for_each(|table| table.checks.clear());
    }
    let mut at = MysqlViolationCounter { host, session };
    let mut checks = vec![constraint_violations::check(&mut at, &tables).await];
    checks.extend(long_index_keys::check(&mut at, &tables, (Engine::Mysql, to)).await);
    checks
}

struct MysqlViolationCounter<'a> {
    host: &'a MysqlHost,
    session: MysqlSession,
}

#[async_trait]
impl RowCounter for MysqlViolationCounter<'_> {
    fn table_sql(&self, table: &TableSchema) -> String {
        table_name(&self.host.database, table)
    }

    fn column_sql(&self, name: &str) -> String {
        quote_ident(name)
    }

    fn byte_length_sql(&self, column: &Column) -> String {
        let name = quote_ident(&column.name);
        match column.charset {
            Some(_) => format!("length(CONVERT({name} USING utf8mb4))"),
            None => format!("length({name})"),
        }
    }

    async fn count(&mut self, sql: &str, time: Duration) -> Option<u64> {
        limit_query_time(&mut self.session, time).await.ok()?;
        self.session.query_value(sql).await.ok()??.parse().ok()
    }
}
