//! Checks source rows for foreign key violations, and for keys that are too long for the target.
//! Violations can exist if a foreign key is NOT VALID or rows were written with triggers disabled.

use std::time::Duration;

use async_trait::async_trait;
use common::plan::preflight_result::Check;
use common::schema::{Column, Engine, ForeignKey, TableSchema};
use connector_base::Role;
use connector_base::shared::preflight::invalid_row_counts::RowCounter;
use connector_base::shared::preflight::{constraint_violations, long_index_keys};

use super::check_context::open_check_session;
use crate::connection::quote::{ident, qualified};
use crate::connection::session::{PgEndpoint, PgSession};
use crate::ddl::required_types;

/// Counts the source rows that would violate a constraint on the target. Implements
/// `RowQueries::check_rows`.
pub(crate) async fn check_rows(
    host: &PgEndpoint,
    mut tables: Vec<TableSchema>,
    to: Engine,
) -> Vec<Check> {
    let Ok(mut session) = open_check_session(host, Role::Source).await else {
        return Vec::new();
    };
    if session
        .run(required_types::EXTEND_SEARCH_PATH)
        .await
        .is_err()
    {
        return Vec::new();
    }
    // A temporal (PERIOD) foreign key cannot be checked by equality.
    let is_plain = |key: &ForeignKey| !key.native.iter().any(|sql| sql.contains(", PERIOD "));
    for table in &mut tables {
        // A valid CHECK constraint cannot be bypassed, and NOT VALID ones are created only after
        // the copy.
        table.checks.clear();
        table.foreign_keys.retain(is_plain);
    }
    let mut at = PostgresViolationCounter { host, session };
    let mut checks = vec![constraint_violations::check(&mut at, &tables).await];
    checks.extend(long_index_keys::check(&mut at, &tables, (Engine::Postgres, to)).await);
    checks
}

struct PostgresViolationCounter<'a> {
    host: &'a PgEndpoint,
    session: PgSession,
}

#[async_trait]
impl RowCounter for PostgresViolationCounter<'_> {
    fn table_sql(&self, table: &TableSchema) -> String {
        let name = qualified(self.host.schema_of(table.schema.as_deref()), &table.name);
        // A foreign key covers the rows of table partitions, but not those of inheritance children.
        match table.member {
            None if !table.is_hypertable() => format!("ONLY {name}"),
            _ => name,
        }
    }

    fn column_sql(&self, name: &str) -> String {
        ident(name)
    }

    fn byte_length_sql(&self, column: &Column) -> String {
        format!("octet_length({}::text)", ident(&column.name))
    }

    async fn count(&mut self, sql: &str, time: Duration) -> Option<u64> {
        let limit = format!("SET statement_timeout = {}", time.as_millis());
        self.session.run(&limit).await.ok()?;
        self.session.scalar(sql).await.ok()??.parse().ok()
    }
}
