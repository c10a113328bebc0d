//! Rows that came in under `foreign_key_checks = 0`, or MariaDB's `check_constraint_checks = 0`.

use std::time::Duration;

use async_trait::async_trait;
use common::check::Check;
use common::schema::TableSchema;

use super::super::quote::{ident, table_name};
use super::super::session::{Host, Session};
use super::ask::open;
use crate::connector::Role;
use crate::connector::broken::{self, Counter};

/// See [`crate::connector::Connector::broken_rows`].
pub async fn broken(host: &Host, mut tables: Vec<TableSchema>) -> Option<Check> {
    let session = open(host, Role::Source).await.ok()?;
    if !session.facts.mariadb {
        // Nothing gets past those of MySQL.
        tables.iter_mut().for_each(|table| table.checks.clear());
    }
    Some(broken::check(&mut At { host, session }, &tables).await)
}

struct At<'a> {
    host: &'a Host,
    session: Session,
}

#[async_trait]
impl Counter for At<'_> {
    fn table(&self, table: &TableSchema) -> String {
        table_name(&self.host.database, table)
    }

    fn column(&self, name: &str) -> String {
        ident(name)
    }

    async fn count(&mut self, sql: &str, time: Duration) -> Option<u64> {
        let limit = if self.session.facts.mariadb {
            format!("SET SESSION max_statement_time = {:.3}", time.as_secs_f64())
        } else {
            format!("SET SESSION max_execution_time = {}", time.as_millis())
        };
        self.session.run(&limit).await.ok()?;
        self.session.cell(sql).await.ok()??.parse().ok()
    }
}
