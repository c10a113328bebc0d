//! Checks source rows for foreign key violations, and for keys that are too long for the target.
//! Violations can exist if a foreign key is NOT VALID or rows were written with triggers disabled.

use std::time::Duration;

use async_trait::async_trait;
use common::check::Check;
use common::schema::{Column, Engine, ForeignKey, TableSchema};

use super::super::quote::{ident, qualified};
use super::super::session::{Host, Session};
use super::ask::open;
use crate::connector::counting::Counter;
use crate::connector::{Role, broken, long_keys};

/// Counts the source rows that would violate a constraint on the target. Implements
/// `Connector::check_rows`.
pub async fn run(host: &Host, mut tables: Vec<TableSchema>, to: Engine) -> Vec<Check> {
    let Ok(session) = open(host, Role::Source).await else {
        return Vec::new();
    };
    // A temporal (PERIOD) foreign key cannot be checked by equality.
    let is_plain = |key: &ForeignKey| !key.native.iter().any(|sql| sql.contains(", PERIOD "));
    for table in &mut tables {
        // A valid CHECK constraint cannot be bypassed, and NOT VALID ones are created only after
        // the copy.
        table.checks.clear();
        table.foreign_keys.retain(is_plain);
    }
    let mut at = At { host, session };
    let mut checks = vec![broken::check(&mut at, &tables).await];
    checks.extend(long_keys::check(&mut at, &tables, (Engine::Postgres, to)).await);
    checks
}

struct At<'a> {
    host: &'a Host,
    session: Session,
}

#[async_trait]
impl Counter for At<'_> {
    fn table(&self, table: &TableSchema) -> String {
        let name = qualified(self.host.schema_of(table.schema.as_deref()), &table.name);
        // A foreign key covers the rows of table partitions, but not those of inheritance children.
        match table.member {
            Some(_) => name,
            None => format!("ONLY {name}"),
        }
    }

    fn column(&self, name: &str) -> String {
        ident(name)
    }

    fn bytes(&self, column: &Column) -> String {
        format!("octet_length({}::text)", ident(&column.name))
    }

    async fn count(&mut self, sql: &str, time: Duration) -> Option<u64> {
        let limit = format!("SET statement_timeout = {}", time.as_millis());
        self.session.run(&limit).await.ok()?;
        self.session.cell(sql).await.ok()??.parse().ok()
    }
}
