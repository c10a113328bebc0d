//! Asserts that a finished job left no prepared transactions, metadata objects or sessions in a
//! database. The [record of the active side](super::active_record) may remain.

use mysql_async::prelude::Queryable;
use sqlx::Connection;

use super::read_mysql::backquote;
use super::{active_record, open_sqlite};
use crate::servers::mariadb::MariadbServer;
use crate::test_env::{Database, connect_mysql};
use crate::wait::{secs, until};

/// Asserts that a MariaDB server has no Sterna objects, prepared transactions or sessions. The test
/// must have exclusive use of the server.
pub async fn none_in_mariadb(server: &MariadbServer) {
    assert_eq!(
        prepared_xids(server).await,
        Vec::<String>::new(),
        "prepared transactions remain"
    );
    let databases = server.databases().await;
    assert!(
        !databases.contains(&"sterna".to_owned()),
        "the database `sterna` is left"
    );
    let mut conn = server.connect("").await;
    let tables: Vec<String> = conn
        .query(
            "SELECT CONCAT(table_schema, '.', table_name) FROM information_schema.tables \
             WHERE table_name LIKE '%sterna%' UNION ALL SELECT trigger_name FROM \
             information_schema.triggers WHERE trigger_name LIKE '%sterna%'",
        )
        .await
        .expect("a list");
    let tables = without_records(&mut conn, tables).await;
    let _ = conn.disconnect().await;
    assert!(tables.is_empty(), "Sterna tables remain: {tables:?}");
    // The server detects a closed connection with a short delay.
    until("Sterna's sessions to end", secs(10), || async {
        sessions(server).await.is_empty().then_some(())
    })
    .await;
}

/// Removes the tables that hold only records of an active side from the qualified `names`.
async fn without_records(conn: &mut mysql_async::Conn, names: Vec<String>) -> Vec<String> {
    let mut others = Vec::new();
    for name in names {
        if let Some((database, active_record::TABLE)) = name.rsplit_once('.') {
            let table = format!("{}.{}", backquote(database), active_record::TABLE);
            let sql = active_record::only_records_sql(&table);
            if matches!(conn.query_first(sql).await, Ok(Some(Some(true)))) {
                continue;
            }
        }
        others.push(name);
    }
    others
}

/// Asserts that the MySQL 9 server at `url` has no Sterna objects, prepared transactions or
/// sessions.
pub async fn none_in_mysql9(url: &str) {
    let mut conn = connect_mysql(url).await;
    let prepared: Vec<mysql_async::Row> = conn.query("XA RECOVER").await.expect("a list");
    assert!(prepared.is_empty(), "prepared transactions remain");
    let tables: Vec<String> = conn
        .query(
            "SELECT CONCAT(schema_name, '.') FROM information_schema.schemata \
             WHERE schema_name = 'sterna' UNION ALL \
             SELECT CONCAT(table_schema, '.', table_name) FROM information_schema.tables \
             WHERE table_name LIKE '%sterna%'",
        )
        .await
        .expect("a list");
    let tables = without_records(&mut conn, tables).await;
    let named =
        "SELECT trigger_name FROM information_schema.triggers WHERE trigger_name LIKE '%sterna%'";
    let triggers: Vec<String> = conn.query(named).await.expect("a list");
    let _ = conn.disconnect().await;
    assert!(tables.is_empty(), "Sterna tables remain: {tables:?}");
    assert!(triggers.is_empty(), "Sterna triggers remain: {triggers:?}");
    until("Sterna's sessions to end", secs(10), || async {
        let mut conn = connect_mysql(url).await;
        let sessions: Vec<u64> = conn
            .query(
                "SELECT id FROM performance_schema.processlist WHERE id <> CONNECTION_ID() \
                 AND user NOT IN ('system user', 'event_scheduler')",
            )
            .await
            .expect("a list");
        let _ = conn.disconnect().await;
        sessions.is_empty().then_some(())
    })
    .await;
}

/// Asserts that a PostgreSQL database has no Sterna objects, publications, replication slots,
/// prepared transactions or sessions. The test must have exclusive use of the database.
pub async fn none_in_postgres(database: &Database) {
    let mut conn = database.pg().await;
    let records = active_record::FUNCTIONS;
    let found: Vec<String> = sqlx::query_scalar(sqlx::AssertSqlSafe(format!(
        "SELECT 'prepared ' || gid FROM pg_prepared_xacts WHERE database = current_database() \
         UNION ALL SELECT 'schema ' || nspname FROM pg_namespace WHERE nspname = 'sterna' \
         AND oid NOT IN (SELECT pronamespace FROM pg_proc WHERE {records}) \
         UNION ALL SELECT 'relation sterna.' || relname FROM pg_class \
         WHERE relnamespace = to_regnamespace('sterna') \
         UNION ALL SELECT 'relation ' || relname FROM pg_class WHERE relname LIKE 'sterna\\_%' \
         UNION ALL SELECT 'trigger ' || tgname FROM pg_trigger WHERE tgname LIKE 'sterna\\_%' \
         UNION ALL SELECT 'function ' || proname FROM pg_proc WHERE NOT ({records}) \
         AND (proname LIKE 'sterna\\_%' OR pronamespace = to_regnamespace('sterna')) \
         UNION ALL SELECT 'publication ' || pubname FROM pg_publication \
         UNION ALL SELECT 'slot ' || slot_name FROM pg_replication_slots \
         WHERE database = current_database()",
    )))
    .fetch_all(&mut conn)
    .await
    .expect("a list");
    assert!(found.is_empty(), "left: {found:?}");
    let _ = conn.close().await;
    let sessions = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() \
                    AND pid <> pg_backend_pid() AND backend_type IN ('client backend', 'walsender')";
    until("Sterna's sessions to end", secs(10), || async {
        let mut conn = database.pg().await;
        let left: Vec<i32> = sqlx::query_scalar(sessions)
            .fetch_all(&mut conn)
            .await
            .expect("a list");
        let _ = conn.close().await;
        left.is_empty().then_some(())
    })
    .await;
}

/// Returns the ids of the server's prepared XA transactions.
pub async fn prepared_xids(server: &MariadbServer) -> Vec<String> {
    let mut conn = server.connect("").await;
    let rows: Vec<(i64, i64, i64, Vec<u8>)> = conn.query("XA RECOVER").await.expect("a list");
    let _ = conn.disconnect().await;
    rows.into_iter()
        .map(|row| String::from_utf8_lossy(&row.3).into_owned())
        .collect()
}

/// Returns all other client sessions, each as `id user db command info`.
pub async fn sessions(server: &MariadbServer) -> Vec<String> {
    let mut conn = server.connect("").await;
    let rows: Vec<String> = conn
        .query(
            "SELECT CONCAT_WS(' ', id, user, db, command, info) FROM information_schema.processlist \
             WHERE id <> CONNECTION_ID() AND user NOT IN ('system user', 'event_scheduler')",
        )
        .await
        .expect("a list");
    let _ = conn.disconnect().await;
    rows
}

/// Asserts that a SQLite file has no Sterna tables or triggers.
pub async fn no_objects_in_sqlite(path: &str) {
    let mut conn = open_sqlite(path).await;
    let mut names: Vec<String> =
        sqlx::query_scalar("SELECT name FROM sqlite_master WHERE name LIKE '%sterna%' AND name NOT LIKE 'on_update_by_%'")
            .fetch_all(&mut conn)
            .await
            .expect("a list");
    if active_record::exists_in_sqlite(path).await {
        names.retain(|name| !active_record::is_part(name));
    }
    assert!(names.is_empty(), "Sterna objects remain: {names:?}");
}

/// Asserts that a SQLite target has no Sterna objects and no nonempty journal or WAL file.
pub async fn none_in_sqlite(path: &str) {
    no_objects_in_sqlite(path).await;
    for suffix in ["-journal", "-wal"] {
        let sidecar = format!("{path}{suffix}");
        let length = std::fs::metadata(&sidecar).map_or(0, |meta| meta.len());
        assert_eq!(length, 0, "{sidecar} is left");
    }
}
