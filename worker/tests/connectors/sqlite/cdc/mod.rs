//! Tests of trigger-based CDC from SQLite: every kind of row change, concurrent writers, restarts
//! and schema changes.

pub(super) mod fixture;
mod statement_effects;

use std::path::Path;
use std::process::{Child, Command, Stdio};

use common::base::error_code::Code;
use common::base::id::{JobUid, TableNo};
use connector_base::{CaptureSetupRequest, Connector, LeaseCheck};

use self::fixture::*;
use super::support::*;
use crate::conformance::fixture::ConformanceFixture;
use crate::conformance::test_replicator::TestReplicator;

/// Tables with every kind of key.
const TABLES: &str = "PRAGMA journal_mode = WAL;
    CREATE TABLE alias (id INTEGER PRIMARY KEY, u INT UNIQUE, v);
    CREATE TABLE word (k TEXT COLLATE NOCASE PRIMARY KEY NOT NULL, v);
    CREATE TABLE pair (a INT, b TEXT COLLATE NOCASE, v, PRIMARY KEY (b DESC, a)) WITHOUT ROWID;
    CREATE TABLE loose (a, b);
    CREATE TABLE loose_unique (u INT UNIQUE, v);
    CREATE TABLE clause (id INTEGER PRIMARY KEY, b TEXT, e TEXT, UNIQUE (b) ON CONFLICT REPLACE);
    CREATE UNIQUE INDEX clause_e ON clause (lower(e)) WHERE b IS NOT NULL;
    CREATE TABLE any_key (k PRIMARY KEY NOT NULL, v);
    CREATE TABLE swap (id INTEGER PRIMARY KEY, u INT UNIQUE);
    CREATE TABLE parent (id INTEGER PRIMARY KEY);
    CREATE TABLE child (id INTEGER PRIMARY KEY,
        p INT REFERENCES parent (id) ON DELETE CASCADE ON UPDATE CASCADE);
    CREATE TABLE seq (s INT NOT NULL, n INT NOT NULL, PRIMARY KEY (s, n));
    CREATE TABLE \"we\"\"ird 't'\" (\"id \"\"1\"\"\" INTEGER PRIMARY KEY, \"select\" TEXT UNIQUE, \"a.b\");
    WITH RECURSIVE c(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM c WHERE i < 59)
    INSERT INTO alias SELECT i, i, 'v' || i FROM c;
    INSERT INTO swap SELECT id, u FROM alias WHERE id < 20;
    INSERT INTO loose SELECT id % 5, v FROM alias;
    INSERT INTO loose_unique SELECT id, v FROM alias WHERE id < 9;
    INSERT INTO parent SELECT id FROM alias;
    INSERT INTO word VALUES ('a', 1), ('B', 2);";

fn spawn_writers(path: &Path, seconds: &str, seed: &str) -> Child {
    let script = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/connectors/sqlite/cdc/write_workload.py"
    );
    Command::new("python3")
        .arg(script)
        .arg(path)
        .args([seconds, seed, "4"])
        .stdout(Stdio::piped())
        .spawn()
        .expect("python3")
}

fn wait_for_commit_count(child: Child) -> u64 {
    let output = child.wait_with_output().expect("ends");
    assert!(output.status.success());
    let text = String::from_utf8_lossy(&output.stdout);
    text.trim().parse().expect("a number")
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_concurrent_write_is_replicated() {
    for seed in ["1", "2", "3"] {
        let (_keep, from, to) = temp_paths();
        run_script(&from, TABLES).await;
        let writers = spawn_writers(&from, "6", seed);
        let meanwhile = async |_: &ConformanceFixture<'static>| {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        };
        let pair = initial_copy(&from, &to, meanwhile).await;
        pair.catch_up(1, false).await.expect("replayed");
        // From here on, apply in strict mode with successive owners while the writers continue.
        for epoch in 2..6 {
            pair.catch_up(epoch, true).await.expect("followed");
        }
        let committed = wait_for_commit_count(writers);
        assert!(committed > 100, "{committed}");
        let end = pair.catch_up(7, true).await.expect("CDC should catch up");
        // Read the checkpoint without opening an applier. The source must not have one.
        let checkpoint = pair
            .case
            .writable()
            .checkpoint(&pair.case.job)
            .await
            .expect("read");
        assert_eq!(checkpoint.map(|checkpoint| checkpoint.position), Some(end));
        let source = pair
            .case
            .source
            .writable()
            .expect("SQLite should be usable as a target");
        let none = source.checkpoint(&pair.case.job).await;
        assert_eq!(none.expect("read"), None);
        assert_equal(&from, &to, &pair.case.plan.tables).await;
        pair.source()
            .release(&pair.case.job)
            .await
            .expect("released");
        let left = query_column(
            &from,
            "SELECT name FROM sqlite_master WHERE name LIKE 'sterna%'",
        )
        .await;
        assert_eq!(left, Vec::<String>::new());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn large_transaction_is_applied_atomically_and_purged_from_the_log() {
    let (_keep, from, to) = temp_paths();
    run_script(&from, TABLES).await;
    let pair = initial_copy(&from, &to, async |_| ()).await;
    pair.catch_up(1, false).await.expect("replayed");
    let big = "BEGIN; WITH RECURSIVE c(i) AS (SELECT 1000 UNION ALL SELECT i + 1 FROM c WHERE i < 100999)
        INSERT INTO alias SELECT i, i, 'big' FROM c;
        UPDATE alias SET u = -u WHERE id >= 1000; UPDATE alias SET u = 101999 + u WHERE id >= 1000; COMMIT;";
    run_script(&from, big).await;
    let mut follower = TestReplicator::new(&pair, 2).await;
    let end = pair.source().log_end().await.expect("a log");
    while follower.position.order < end.order {
        follower.step(&pair, true).await.expect("followed");
    }
    assert_eq!(follower.transactions, 1);
    assert_equal(&from, &to, &pair.case.plan.tables).await;
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(240);
    while query_column(&from, "SELECT count(*) || '' FROM sterna_changes").await != ["1"] {
        assert!(
            std::time::Instant::now() < deadline,
            "the change log was not purged"
        );
        follower.step(&pair, true).await.expect("idle");
    }
}

/// A purge would fail an application's transaction that has read and is about to write.
#[tokio::test(flavor = "multi_thread")]
async fn a_few_changes_cause_no_write_to_the_source() {
    let (_keep, from, to) = temp_paths();
    run_script(&from, TABLES).await;
    let pair = initial_copy(&from, &to, async |_| ()).await;
    pair.catch_up(1, false).await.expect("replayed");
    run_script(&from, "INSERT INTO parent VALUES (100), (101), (102);").await;
    let entries = "SELECT id || '' FROM sterna_changes ORDER BY id";
    let before = query_column(&from, entries).await;
    pair.catch_up(2, true).await.expect("followed");
    assert_equal(&from, &to, &pair.case.plan.tables).await;
    assert_eq!(query_column(&from, entries).await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn replay_deletes_a_short_lived_row_that_a_sync_has_copied() {
    let (_keep, from, to) = temp_paths();
    run_script(&from, TABLES).await;
    let pair = initial_copy(&from, &to, async |_| ()).await;
    run_script(&from, "INSERT INTO parent VALUES (100);").await;
    pair.catch_up(1, false).await.expect("replayed");
    for path in [&from, &to] {
        run_script(path, "INSERT INTO parent VALUES (101);").await;
    }
    run_script(&from, "DELETE FROM parent WHERE id = 101;").await;
    pair.catch_up(2, false).await.expect("replayed");
    assert_equal(&from, &to, &pair.case.plan.tables).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn second_applier_fences_the_first_and_missing_row_is_reported() {
    let (_keep, from, to) = temp_paths();
    run_script(&from, TABLES).await;
    let pair = initial_copy(&from, &to, async |_| ()).await;
    let (mut first, _) = pair.applier(1).await;
    let (mut second, _) = pair.applier(2).await;
    let late = first
        .commit(&[(0, "{}".to_owned())])
        .await
        .expect_err("fenced");
    assert_eq!(late.class, common::base::error_code::ErrorClass::Fenced);
    second
        .commit(&[])
        .await
        .expect("the newer owner should be able to commit");
    drop((first, second));
    pair.catch_up(3, false).await.expect("replayed");
    run_script(&to, "DELETE FROM alias WHERE id = 7").await;
    run_script(&from, "UPDATE alias SET v = 'new' WHERE id = 7").await;
    let error = pair
        .catch_up(4, true)
        .await
        .expect_err("the row is missing");
    assert_eq!(error.failure.code, Code::ReplayMismatch);
    assert!(
        error.failure.what.contains("alias: the row id = 7"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn source_idle_during_the_copy_allows_strict_apply_from_the_start() {
    let (_keep, from, to) = temp_paths();
    run_script(&from, TABLES).await;
    let pair = initial_copy(&from, &to, async |_| ()).await;
    pair.catch_up(1, false).await.expect("nothing to replay");
    run_script(
        &from,
        "INSERT INTO alias VALUES (500, 500, 'new'), (501, 501, 'gone'); DELETE FROM alias WHERE id = 501;
         REPLACE INTO alias VALUES (3, 4, 'two rows go'); INSERT INTO loose VALUES (1, 2);
         DELETE FROM loose WHERE a = 2; REPLACE INTO loose_unique VALUES (3, 'again');",
    )
    .await;
    pair.catch_up(2, true).await.expect("followed");
    assert_equal(&from, &to, &pair.case.plan.tables).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn altered_table_stops_the_stream_with_schema_drift() {
    let (_keep, from, to) = temp_paths();
    run_script(&from, TABLES).await;
    let pair = initial_copy(&from, &to, async |_| ()).await;
    pair.catch_up(1, false).await.expect("replayed");
    run_script(
        &from,
        "INSERT INTO seq VALUES (1, 1); ALTER TABLE parent ADD COLUMN c INT DEFAULT 7;",
    )
    .await;
    let error = pair.catch_up(2, true).await.expect_err("a drift");
    assert_eq!(error.failure.code, Code::SchemaDrift);
    assert!(
        error.failure.what.starts_with("parent: columns are now"),
        "{error}"
    );
}

/// A finished job leaves its last log entry behind, and the next job reuses its job number, as with
/// consecutive reloads.
#[tokio::test(flavor = "multi_thread")]
async fn log_positions_increase_across_jobs() {
    let (_keep, from, to) = temp_paths();
    run_script(&from, TABLES).await;
    let pair = initial_copy(&from, &to, async |_| ()).await;
    let source = connector(&from);
    let log = source.change_log().expect("the source should support CDC");
    let mut end = pair.start.position.order;
    for round in 1..=2 {
        let job = JobUid(format!("{round:032x}"));
        let work = CaptureSetupRequest {
            job: job.clone(),
            tables: pair.case.plan.tables.clone(),
            skipped: Default::default(),
            may_fail_over: false,
            sets_identity: false,
            publication: None,
            current: LeaseCheck::always(),
        };
        let start = log
            .establish_start_position(work)
            .await
            .expect("the start position should be established")
            .position
            .order;
        assert!(start > end, "{start:?} after {end:?}");
        run_script(&from, &format!("INSERT INTO seq VALUES ({round}, 1);")).await;
        log.release(&job).await.expect("released");
        end = log
            .log_end()
            .await
            .expect("the change log should exist")
            .order;
    }
}

/// Covers operations that can change rows without firing a trigger.
#[tokio::test(flavor = "multi_thread")]
async fn changes_that_bypass_triggers_are_reported_as_drift() {
    for (sql, expected) in [
        ("DROP TABLE seq", "seq: the table was dropped"),
        (
            "CREATE TABLE new (s INT NOT NULL, n INT NOT NULL, PRIMARY KEY (s, n)); \
             INSERT INTO new VALUES (9, 9); DROP TABLE seq; ALTER TABLE new RENAME TO seq",
            "seq: the table was recreated",
        ),
        (
            "ALTER TABLE seq RENAME TO old; CREATE TABLE seq (s INT NOT NULL, n INT NOT NULL, \
             PRIMARY KEY (s, n)); INSERT INTO seq VALUES (9, 9)",
            "seq: the table was recreated",
        ),
        (
            "ALTER TABLE parent RENAME TO x; ALTER TABLE swap RENAME TO parent; ALTER TABLE x RENAME TO swap",
            "parent, swap: the table was recreated",
        ),
        ("ALTER TABLE alias DROP COLUMN v", "alias: columns are now"),
        (
            "DELETE FROM loose WHERE a < 2; VACUUM; INSERT INTO loose VALUES (1, 2)",
            "loose: VACUUM renumbered the table's rowids",
        ),
    ] {
        let (_keep, from, to) = temp_paths();
        run_script(&from, TABLES).await;
        let pair = initial_copy(&from, &to, async |_| ()).await;
        pair.catch_up(1, false).await.expect("replayed");
        run_script(&from, "INSERT INTO word VALUES ('later', 1)").await;
        run_script(&from, sql).await;
        let error = pair.catch_up(2, true).await.expect_err(sql);
        assert_eq!(error.failure.code, Code::SchemaDrift, "{sql}: {error}");
        assert!(error.failure.what.starts_with(expected), "{sql}: {error}");
    }
}

/// One table is recreated while the reloaded copy of another is being swapped in.
#[tokio::test(flavor = "multi_thread")]
async fn reload_does_not_hide_that_another_table_was_recreated() {
    let (_keep, from, to) = temp_paths();
    run_script(&from, TABLES).await;
    let pair = initial_copy(&from, &to, async |_| ()).await;
    pair.catch_up(1, false).await.expect("replayed");
    let recreate = "DROP TABLE swap; CREATE TABLE swap (id INTEGER PRIMARY KEY, u INT UNIQUE)";
    run_script(&from, recreate).await;
    run_script(&from, "INSERT INTO word VALUES ('later', 1)").await;
    let tables: Vec<_> = pair.case.plan.tables.iter().cloned().map(Some).collect();
    let source = connector(&from);
    let log = source.change_log().expect("the source should support CDC");
    let watching = log.update_captured_tables(&pair.case.job, &tables, &[TableNo(0)]);
    watching.await.expect("watched");
    let error = pair
        .catch_up(2, true)
        .await
        .expect_err("the table was recreated");
    assert!(
        error
            .failure
            .what
            .starts_with("swap: the table was recreated"),
        "{error}"
    );
}

/// DDL that changes no rows must not stop the stream.
#[tokio::test(flavor = "multi_thread")]
async fn ddl_that_changes_no_rows_is_ignored() {
    let (_keep, from, to) = temp_paths();
    run_script(&from, TABLES).await;
    let pair = initial_copy(&from, &to, async |_| ()).await;
    pair.catch_up(1, false).await.expect("replayed");
    for (epoch, sql) in (2..).zip([
        "CREATE INDEX alias_v ON alias (v); INSERT INTO alias VALUES (700, 700, 'index')",
        "CREATE TABLE other (a); INSERT INTO other VALUES (1); INSERT INTO loose VALUES (1, 2)",
        "CREATE UNIQUE INDEX seq_n ON seq (n); INSERT INTO seq VALUES (1, 1)",
        "CREATE VIEW v AS SELECT * FROM seq; ANALYZE; REPLACE INTO seq VALUES (2, 1)",
        "CREATE TRIGGER t AFTER INSERT ON seq BEGIN INSERT INTO loose VALUES (NEW.s, 't'); END; \
         INSERT INTO seq VALUES (3, 3)",
    ]) {
        run_script(&from, sql).await;
        pair.catch_up(epoch, true).await.expect(sql);
        assert_equal(&from, &to, &pair.case.plan.tables).await;
    }
}
