//! Recognizes the permanent record in a database that a job has made the active side: a disabled
//! write block that lists its tables. It is the only object of Sterna that may outlast a job.

use super::open_sqlite;
use crate::test_env::{Database, Kind};

/// The table of the records in MySQL, MariaDB and SQLite.
pub const TABLE: &str = "sterna_gate";
/// A condition on `pg_proc` that selects the records in PostgreSQL.
pub const FUNCTIONS: &str = "proname ~ '^sterna_gate_' AND prosrc ~ '^-- open ' AND \
                             obj_description(pg_proc.oid, 'pg_proc') IS NOT NULL";

/// Returns a query that is true if `table` has rows, and all of them are records.
pub fn only_records_sql(table: &str) -> String {
    format!("SELECT min(closed = 0 AND table_list IS NOT NULL) FROM {table}")
}

/// Returns whether the database has a record. Outside PostgreSQL, it must have no other write block.
pub async fn exists(database: &Database) -> bool {
    if database.kind != Kind::Postgres {
        return database.query_bool(&only_records_sql(TABLE)).await == Ok(true);
    }
    let sql = format!("SELECT count(*) > 0 FROM pg_proc WHERE {FUNCTIONS}");
    let mut conn = database.pg().await;
    let found = sqlx::query_scalar(sqlx::AssertSqlSafe(sql)).fetch_one(&mut conn);
    found.await.expect("the catalog is readable")
}

/// Like [`exists`], for a SQLite file.
pub async fn exists_in_sqlite(path: &str) -> bool {
    let mut conn = open_sqlite(path).await;
    let sql = sqlx::AssertSqlSafe(only_records_sql(TABLE));
    let found = sqlx::query_scalar::<_, Option<i64>>(sql).fetch_one(&mut conn);
    matches!(found.await, Ok(Some(1)))
}

/// Returns whether a table, index or function of this name belongs to the record.
pub fn is_part(name: &str) -> bool {
    name.starts_with(TABLE) || name == "sqlite_autoindex_sterna_gate_1"
}

/// Asserts that the database has a record, and removes it, so that native dumps can be compared.
pub async fn remove(database: &Database) {
    assert!(exists(database).await, "{} has no record", database.url);
    let drop = match database.kind {
        Kind::Postgres => remove_postgres_sql(),
        _ => format!("DROP TABLE {TABLE}"),
    };
    database.exec(&[drop]).await;
}

/// Returns a statement that drops PostgreSQL's records, and their schema unless it has other objects.
pub fn remove_postgres_sql() -> String {
    format!(
        "DO $$ DECLARE record text; BEGIN \
         FOR record IN SELECT oid::regprocedure FROM pg_proc WHERE {FUNCTIONS} LOOP \
         EXECUTE 'DROP FUNCTION ' || record; END LOOP; \
         BEGIN DROP SCHEMA IF EXISTS sterna; EXCEPTION WHEN dependent_objects_still_exist THEN END; \
         END $$"
    )
}
