//! Checks for source rows that violate constraints or are too long for the target's indexes.
//! Violations can be written with `foreign_key_checks = 0` or MariaDB's
//! `check_constraint_checks = 0`.

use std::time::Duration;

use async_trait::async_trait;
use common::check::Check;
use common::schema::{Column, Engine, TableSchema};

use super::super::quote::{ident, table_name};
use super::super::session::{Host, Session};
use super::ask::open;
use crate::connector::counting::Counter;
use crate::connector::{Role, broken, long_keys};

/// Counts source rows that violate constraints or exceed the index key limit of the engine `to`.
pub async fn run(host: &Host, mut tables: Vec<TableSchema>, to: Engine) -> Vec<Check> {
    let Ok(session) = open(host, Role::Source).await else {
        return Vec::new();
    };
    if !session.facts.mariadb {
        // MySQL's CHECK constraints cannot be bypassed.
        tables.iter_mut().for_each(|table| table.checks.clear());
    }
    let mut at = At { host, session };
    let mut checks = vec![broken::check(&mut at, &tables).await];
    checks.extend(long_keys::check(&mut at, &tables, (Engine::Mysql, to)).await);
    checks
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

    fn bytes(&self, column: &Column) -> String {
        let name = ident(&column.name);
        match column.charset {
            Some(_) => format!("length(CONVERT({name} USING utf8mb4))"),
            None => format!("length({name})"),
        }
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
