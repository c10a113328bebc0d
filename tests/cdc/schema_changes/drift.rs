//! Schema drift during CDC. A change is applied if the job allows that and no data can be lost.
//! Otherwise the job stops with an error and can be resumed after the user has acted.

use test_support::oracle::row_diff;
use test_support::test_env::{Kind, TestEnv};

use crate::cdc::fixture::{CdcFixture, CdcSetup};
use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::Engine;

/// Adds columns while the workload runs.
async fn add_columns_under_load(fixture: &CdcFixture) {
    fixture.run_workload(60).await;
    fixture.workload().add_columns().await;
    fixture.run_workload(150).await;
}

async fn check_drift_is_applied(from: Engine, to: Engine) {
    let setup = CdcSetup::new(from, to).drift("apply");
    let Some(mut fixture) = setup.start_caught_up().await else {
        return;
    };
    add_columns_under_load(&fixture).await;
    let (seen, _) = fixture.drain_and_compare().await;
    println!("drift applied {} to {}: {seen}", from.name(), to.name());
    fixture.complete().await;
}

/// Checks that the job stops on a new column and resumes once the user has added it to the target.
async fn check_drift_stops_job(from: Engine, to: Engine) {
    let Some(mut fixture) = CdcSetup::new(from, to).start_caught_up().await else {
        return;
    };
    fixture.run_workload(60).await;
    let alter = "ALTER TABLE wl_dup ADD COLUMN c int DEFAULT 7";
    fixture.source.exec(&[alter]).await;
    fixture.run_workload(60).await;
    let status = fixture.until_stopped("ST2015").await;
    let failure = status["failure"].to_string();
    assert!(
        failure.contains("wl_dup"),
        "the error does not name the table: {failure}"
    );
    fixture.target.exec(&[alter]).await;
    fixture.resume().await;
    fixture.run_workload(60).await;
    let (seen, _) = fixture.drain_and_compare().await;
    println!("drift resumed {} to {}: {seen}", from.name(), to.name());
    fixture.complete().await;
}

/// Without `--drift apply`, the target keeps indexes, keys and defaults that were dropped from the
/// source and lacks new CHECK constraints; the report lists them. A new foreign key is created,
/// even if the referenced unique key is also new.
#[tokio::test(flavor = "multi_thread")]
async fn unapplied_schema_changes_are_reported() {
    let lab = TestEnv::new(&[Kind::Mariadb])
        .await
        .expect("MariaDB is always available");
    let source = lab.database(Kind::Mariadb, "told").await;
    let target = lab.database(Kind::Mariadb, "told_copy").await;
    let tables = [
        "CREATE TABLE p (id INT PRIMARY KEY, code INT)",
        "CREATE TABLE t (id INT PRIMARY KEY, n INT DEFAULT 3, m INT, KEY i (m), CONSTRAINT t_p FOREIGN KEY (n) \
         REFERENCES p (id))",
        "CREATE TABLE u (id INT PRIMARY KEY, n INT)",
        "INSERT INTO p VALUES (3, 4)",
        "INSERT INTO t (id) VALUES (1)",
    ];
    source.exec(&tables).await;
    lab.follow_until_synced(&source, &target, &[]).await;
    let alter = [
        "ALTER TABLE t ALTER n SET DEFAULT 4",
        "DROP INDEX i ON t",
        "ALTER TABLE t DROP FOREIGN KEY t_p",
        "ALTER TABLE p ADD UNIQUE KEY (code)",
        "ALTER TABLE u ADD CHECK (n > 0), ADD FOREIGN KEY (n) REFERENCES p (code)",
    ];
    source.exec(&alter).await;
    let ended = lab.follow(&source, &target, &["--complete"]).ok().await;
    for expected in [
        "index i of t was dropped on the source",
        "foreign_key t_p of t was dropped on the source",
        "default n of t is",
        "check u is",
    ] {
        assert!(ended.stdout.contains(expected), "{expected}: {ended}");
    }
    let key = "SELECT COUNT(*) FROM information_schema.referential_constraints WHERE constraint_schema \
               = DATABASE() AND table_name = 'u'";
    assert_eq!(target.query_bool(key).await, Ok(true));
}

/// One table is dropped. Another is renamed to a name outside the job's patterns and still receives
/// writes. CDC continues for the rest, and `--dropped drop` removes both from the target. It is not
/// an error that the job names both and has a rule for one.
#[tokio::test(flavor = "multi_thread")]
async fn tables_that_leave_the_job_are_dropped_on_completion() {
    let lab = TestEnv::new(&[Kind::Postgres])
        .await
        .expect("PostgreSQL is always available");
    let source = lab.database(Kind::Postgres, "leave").await;
    let target = lab.database(Kind::Postgres, "leave_copy").await;
    let tables = [
        "CREATE TABLE a_dropped (id int PRIMARY KEY)",
        "CREATE TABLE a_renamed (id int PRIMARY KEY)",
        "CREATE TABLE a_stays (id int PRIMARY KEY, n int REFERENCES a_dropped)",
        "INSERT INTO a_dropped VALUES (1)",
        "INSERT INTO a_stays VALUES (1, 1)",
    ];
    source.exec(&tables).await;
    let rule = "table=[{ name = \"a_renamed\", rename = \"a_called\" }]";
    let named = ["-t", "a_dropped", "-t", "a_renamed", "-t", "a_stays"];
    let apply = [&["--drift", "apply", "--set", rule][..], &named].concat();
    lab.follow_until_synced(&source, &target, &apply).await;
    let leave = [
        "DROP TABLE a_dropped CASCADE",
        "ALTER TABLE a_renamed RENAME TO b",
        "INSERT INTO b VALUES (2)",
        "INSERT INTO a_stays VALUES (2, 2)",
    ];
    source.exec(&leave).await;
    let ended = lab.follow(&source, &target, &apply);
    let ended = ended.args(&["--complete", "--dropped", "drop"]).ok().await;
    let remaining = "SELECT tablename::text FROM pg_tables WHERE schemaname = 'public'";
    assert_eq!(
        query_strings(&target, remaining).await,
        ["a_stays"],
        "{ended}"
    );
    let rows = "SELECT count(*)::text FROM a_stays";
    assert_eq!(query_strings(&target, rows).await, ["2"], "{ended}");
}

/// Renames a table and another table's key column, and checks that their indexes, constraints and
/// sequences keep their names. Also
/// replaces a table with a view and a view with a table, and changes only the case of one name,
/// which SQLite ignores.
async fn check_renames(lab: &TestEnv, kind: Kind) {
    let source = lab.database(kind, "renamed").await;
    let target = lab.database(kind, "renamed_copy").await;
    let (id, named) = match kind {
        Kind::Postgres => (
            "id serial",
            "SELECT indexname::text FROM pg_indexes WHERE schemaname = 'public' UNION ALL SELECT \
             pg_get_serial_sequence('b', 'id') UNION ALL SELECT pg_get_serial_sequence('c', 'nr') ORDER BY 1",
        ),
        Kind::Sqlite => (
            "id INTEGER",
            "SELECT name FROM sqlite_master WHERE type = 'index' AND tbl_name <> 'sterna_gate' ORDER BY 1",
        ),
        _ => (
            "id INT AUTO_INCREMENT",
            "SELECT constraint_name FROM information_schema.referential_constraints WHERE \
             constraint_schema = DATABASE()",
        ),
    };
    if kind == Kind::Sqlite {
        source.exec(&["PRAGMA journal_mode = WAL"]).await;
    }
    let tables = [
        "CREATE TABLE p (id INT PRIMARY KEY)",
        &format!(
            "CREATE TABLE a ({id} PRIMARY KEY, n INT, CONSTRAINT a_p FOREIGN KEY (n) REFERENCES p (id))"
        ),
        "CREATE UNIQUE INDEX a_n ON a (n)",
        &format!("CREATE TABLE c ({id} PRIMARY KEY, n INT)"),
        "INSERT INTO p VALUES (1), (2)",
        "INSERT INTO a (n) VALUES (1)",
        "INSERT INTO c (n) VALUES (1)",
        "CREATE TABLE e (id INT PRIMARY KEY)",
        "CREATE TABLE w (id INT PRIMARY KEY)",
        "CREATE VIEW v AS SELECT 1 AS id",
    ];
    source.exec(&tables).await;
    let apply = ["--drift", "apply"];
    lab.follow_until_synced(&source, &target, &apply).await;
    let rename = [
        "ALTER TABLE a RENAME TO b",
        "ALTER TABLE c RENAME COLUMN id TO nr",
        "INSERT INTO b (n) VALUES (2)",
        "ALTER TABLE e RENAME TO f",
        "ALTER TABLE f RENAME TO E",
        "DROP TABLE w",
        "CREATE VIEW w AS SELECT 1 AS id",
        "DROP VIEW v",
        "CREATE TABLE v (id INT PRIMARY KEY)",
    ];
    source.exec(&rename).await;
    let ended = lab.follow(&source, &target, &apply);
    ended.args(&["--complete", "--dropped", "drop"]).ok().await;
    row_diff::assert_same(&source, &target, &[]).await;
    assert_eq!(
        query_strings(&target, named).await,
        query_strings(&source, named).await
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn renamed_table_keeps_the_names_of_its_objects() {
    let lab = TestEnv::new(&[Kind::Mariadb, Kind::Postgres]).await;
    let lab = lab.expect("both engines are always available");
    tokio::join!(
        check_renames(&lab, Kind::Mariadb),
        check_renames(&lab, Kind::Postgres),
        check_renames(&lab, Kind::Sqlite)
    );
}

/// The old copies of dropped tables stay, but their foreign keys no longer restrict other tables.
async fn check_old_copies(lab: &TestEnv, kind: Kind) {
    let source = lab
        .database(Kind::Postgres, &format!("refer_{kind:?}").to_lowercase())
        .await;
    let target = lab.database(kind, "refer_copy").await;
    let tables = [
        "CREATE TABLE a (id int PRIMARY KEY)",
        "CREATE TABLE b (id int PRIMARY KEY)",
        "CREATE TABLE c (id int PRIMARY KEY REFERENCES b)",
        "CREATE TABLE d (id int PRIMARY KEY REFERENCES b, n int REFERENCES a)",
        "INSERT INTO b VALUES (1); INSERT INTO c VALUES (1)",
    ];
    source.exec(&tables).await;
    lab.follow_until_synced(&source, &target, &[]).await;
    source.exec(&["DROP TABLE a, c CASCADE"]).await;
    let stopped = lab.follow(&source, &target, &["--complete"]).run().await;
    assert!(stopped.stderr.contains("--reload 'a,c'"), "{stopped}");
    let ended = lab
        .follow(&source, &target, &["--reload", "a,c", "--complete"])
        .ok()
        .await;
    let keys = match kind {
        Kind::Sqlite => {
            "SELECT t.name || k.[table] FROM sqlite_master t, pragma_foreign_key_list(t.name) k"
        }
        _ => {
            "SELECT CONCAT(table_name, referenced_table_name) FROM \
             information_schema.referential_constraints WHERE constraint_schema = DATABASE()"
        }
    };
    assert_eq!(query_strings(&target, keys).await, ["db"], "{ended}");
    assert_eq!(
        query_strings(&target, "SELECT 'kept' FROM c").await,
        ["kept"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn old_copies_lose_their_foreign_keys() {
    let lab = TestEnv::new(&[Kind::Mariadb, Kind::Postgres]).await;
    let lab = lab.expect("both engines are always available");
    tokio::join!(
        check_old_copies(&lab, Kind::Mariadb),
        check_old_copies(&lab, Kind::Sqlite)
    );
}

pairs! {
    applied_from_mariadb: check_drift_is_applied, Mariadb, Mariadb;
    applied_from_mysql9: check_drift_is_applied, Mysql9, Mariadb;
    applied_from_postgres: check_drift_is_applied, PostgresPrepared, PostgresPrepared;
    applied_from_mariadb_to_postgres: check_drift_is_applied, Mariadb, PostgresPrepared;
    stopped_from_mariadb: check_drift_stops_job, Mariadb, Mariadb;
    stopped_from_postgres: check_drift_stops_job, PostgresPrepared, PostgresPrepared;
}
