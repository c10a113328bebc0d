//! Copies the whole edge-case database on and between MySQL and MariaDB servers, and checks that
//! rows and definitions are preserved.

use std::process::{Command, Stdio};
use std::time::Instant;

use common::spec::job::JobSpec;
use test_support::servers::mysql9::Mysql9;
use tokio::sync::{Mutex, MutexGuard};

use crate::conformance::job_steps;
use crate::mysql::database_comparison;
use crate::mysql::support::{connect_at, endpoint_at, run_at, shared_port};

const SQL: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../tests/torture/mysql_torture.sql"
);

/// An exclusive lock on a server's edge-case database. The value is true if the database is loaded
/// and unmodified.
type EdgeCaseDatabaseLock = MutexGuard<'static, bool>;

/// Locks a server's edge-case databases, whose names are fixed. A test that modifies them must set
/// the value to false.
pub async fn lock(server: u16) -> EdgeCaseDatabaseLock {
    static LOCKS: [Mutex<bool>; 2] = [Mutex::const_new(false), Mutex::const_new(false)];
    LOCKS[usize::from(server != shared_port())].lock().await
}

/// Locks the edge-case database and loads it if necessary. It is reused because loading takes
/// seconds and most tests only read it.
pub async fn lock_and_load(server: u16) -> EdgeCaseDatabaseLock {
    let mut loaded = lock(server).await;
    if !*loaded {
        load(server);
        *loaded = true;
    }
    loaded
}

/// Loads the edge-case database and a second database with special characters in its name.
pub fn load(port: u16) {
    let sql = std::fs::File::open(SQL).expect("the edge-case SQL script should exist");
    let loaded = Command::new("mariadb")
        .args(["--no-defaults", "-h127.0.0.1", "-uroot"])
        .args(["--default-character-set=utf8mb4", "--binary-mode"])
        .args(["--max-allowed-packet=64M", &format!("-P{port}")])
        .stdin(Stdio::from(sql))
        .output()
        .expect("the client runs");
    let words = String::from_utf8_lossy(&loaded.stderr);
    assert!(loaded.status.success(), "{words}");
}

/// Copies `from` to `to` on one server and asserts that the rows match. Returns the differences in
/// definitions and the copy summary.
async fn copy_and_compare(
    port: u16,
    from: (&str, &str),
    to: (&str, &str),
) -> (Vec<String>, job_steps::CopySummary) {
    let started = Instant::now();
    let mut spec = JobSpec::new("t", endpoint_at(port, from.1), endpoint_at(port, to.1));
    (
        spec.partition_bytes,
        spec.bucket_bytes,
        spec.split_bytes_min,
    ) = (1, 1, 0);
    let copied = job_steps::copy(&spec).await;
    let took = started.elapsed();
    let mut conn = connect_at(port, "").await;
    let tables = database_comparison::table_columns(&mut conn, from.0).await;
    assert_eq!(
        database_comparison::table_columns(&mut conn, to.0).await,
        tables
    );
    assert_eq!(tables.len(), copied.plan.tables.len());
    for (table, columns) in &tables {
        let before = database_comparison::sorted_rows(&mut conn, from.0, table, columns).await;
        let after = database_comparison::sorted_rows(&mut conn, to.0, table, columns).await;
        assert!(before == after, "table {table} differs");
    }
    let before = database_comparison::definitions(&mut conn, from.0).await;
    let after = database_comparison::definitions(&mut conn, to.0).await;
    assert!(before.len() > tables.len() || from.0 != "torture");
    eprintln!(
        "port {port}: {} tables ({} split by key), {} definitions, {took:?}",
        tables.len(),
        copied.split_tables,
        before.len()
    );
    (
        database_comparison::diff_definitions(&before, &after),
        copied,
    )
}

async fn copy_edge_case_databases(port: u16) -> Vec<String> {
    let _guard = lock_and_load(port).await;
    run_at(
        port,
        "",
        &[
            "DROP DATABASE IF EXISTS torture_copy",
            "CREATE DATABASE torture_copy CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci",
            "CREATE EVENT torture.`ev 1` ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01 00:00:00' \
             DISABLE DO INSERT INTO rows0 VALUES (1, 'x')",
            "DROP DATABASE IF EXISTS `tort``ure '3`",
            "CREATE DATABASE `tort``ure '3` CHARACTER SET latin1 COLLATE latin1_bin",
        ],
    )
    .await;
    let (from, to) = (("torture", "torture"), ("torture_copy", "torture_copy"));
    let (differences, copied) = copy_and_compare(port, from, to).await;
    run_at(port, "", &["DROP EVENT torture.`ev 1`"]).await;
    assert!(
        copied.split_tables >= 20,
        "only {} tables were split",
        copied.split_tables
    );
    let from = ("tort`ure \"2\"; -- x", "tort%60ure%20%222%22%3B%20--%20x");
    let to = ("tort`ure '3", "tort%60ure%20'3");
    let (none, _) = copy_and_compare(port, from, to).await;
    assert_eq!(none, Vec::<String>::new());
    differences
}

/// Returns whether a difference concerns a non-transactional table. Those are converted to InnoDB,
/// as the plan's notes report.
fn is_storage_engine_change(line: &str) -> bool {
    line.starts_with("TABLE eng_myisam:") || line.starts_with("TABLE eng_memory:")
}

#[tokio::test]
async fn edge_case_database_is_copied_on_mariadb() {
    let mut differences = copy_edge_case_databases(shared_port()).await;
    differences.retain(|line| !is_storage_engine_change(line.as_str()));
    assert_eq!(differences, Vec::<String>::new());
}

#[tokio::test]
async fn edge_case_database_is_copied_on_mysql9() {
    let Some(server) = Mysql9::shared() else {
        return;
    };
    let mut differences = copy_edge_case_databases(server.port).await;
    differences.retain(|line| !is_storage_engine_change(line.as_str()));
    assert_eq!(differences, Vec::<String>::new());
}

/// Copies between MariaDB and MySQL 9 using the target's closest types, and asserts that every row
/// is preserved.
async fn copy_across_flavors(from: u16, to: u16, excluded: &[&str]) {
    let sql = ["DROP DATABASE IF EXISTS crossed", "CREATE DATABASE crossed"];
    run_at(to, "", &sql).await;
    let (source, target) = (endpoint_at(from, "torture"), endpoint_at(to, "crossed"));
    let mut spec = JobSpec::new("t", source, target);
    spec.exclude = excluded.iter().map(|name| (*name).to_owned()).collect();
    let copied = job_steps::copy(&spec).await;
    let (mut one, mut other) = (connect_at(from, "").await, connect_at(to, "").await);
    let mut tables = database_comparison::table_columns(&mut one, "torture").await;
    tables.retain(|name, _| !excluded.contains(&name.as_str()));
    assert_eq!(tables.len(), copied.plan.tables.len());
    for (table, columns) in &tables {
        let before = database_comparison::sorted_rows(&mut one, "torture", table, columns).await;
        let after = database_comparison::sorted_rows(&mut other, "crossed", table, columns).await;
        assert!(
            before == after,
            "table {table} differs: {before:.300?} {after:.300?}"
        );
    }
    for note in copied.plan.notes {
        eprintln!("{note}");
    }
}

#[tokio::test]
async fn edge_case_database_is_copied_between_mariadb_and_mysql9() {
    let Some(server) = Mysql9::shared() else {
        return;
    };
    let _guard = lock_and_load(shared_port()).await;
    let _other = lock_and_load(server.port).await;
    // Exclude values above MySQL's maximum TIME of 838:59:59.000000, which fail the load.
    copy_across_flavors(shared_port(), server.port, &["pk_time", "t_time"]).await;
    // Exclude -0, which MariaDB's DOUBLE loses and verification reports, and JSON_VALUE with
    // RETURNING, which fails at table creation on MariaDB.
    copy_across_flavors(server.port, shared_port(), &["t_num", "gen_cols"]).await;
}
