//! Resync: a job whose position is lost rewrites only the rows that differ, while the source is being
//! written to, and then continues CDC.

use serde_json::Value;
use test_support::oracle::row_diff;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{Sterna, TestDir};
use test_support::test_env::{Database, Kind};
use test_support::workload::{Workload, WorkloadOptions};

use super::fixture::change_log::{SLOT, lose_log};
use super::fixture::{CdcFixture, CdcSetup, JOB, WAIT_TIMEOUT};
use crate::cutover::engine_pairs::{DatabasePair, INITIAL_LAST_ID, assert_writes_blocked};
use crate::cutover::fixture::CutoverFixture;
use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::Engine;
use crate::verify::repair::safeguards::read_saved_rows;

const STOCK_ROWS: usize = 10_000;

/// A table that the workload does not touch, large enough to be repaired in several parts.
fn stock_table(_: &Database) -> Vec<&'static str> {
    vec![
        "CREATE TABLE stock (id INT PRIMARY KEY, code INT UNIQUE, note VARCHAR(60))",
        "INSERT INTO stock SELECT n, n, 'a note that makes the row wide enough to split' FROM \
         (SELECT a.id * 100 + b.id - 100 AS n FROM acct a, acct b \
         WHERE a.id BETWEEN 1 AND 100 AND b.id BETWEEN 1 AND 100) numbers",
    ]
}

/// Changes 1% of `stock`, and exchanges a unique value between its first and last part.
const ONE_PERCENT: [&str; 6] = [
    "UPDATE stock SET note = 'changed' WHERE id % 200 = 3",
    "DELETE FROM stock WHERE id % 400 = 7",
    "INSERT INTO stock SELECT id + 20000, code + 20000, note FROM stock WHERE id % 400 = 9",
    "UPDATE stock SET code = NULL WHERE id = 1",
    "UPDATE stock SET code = 1 WHERE id = 9999",
    "UPDATE stock SET code = 9999 WHERE id = 1",
];

fn resync_of(status: &Value) -> &Value {
    &status["follow"]["resync"]
}

async fn following_job(setup: CdcSetup) -> Option<CdcFixture> {
    let mut fixture = setup.setup_sql(stock_table).start().await?;
    fixture.mark_servers_dirty();
    fixture.until_following().await;
    Some(fixture)
}

/// Runs `statements` on the source while the job is paused, and loses the log that has them.
async fn lose_changes(fixture: &CdcFixture, statements: &[&str]) {
    fixture.cluster.sterna(&["pause", "-j", JOB]).ok().await;
    fixture.run_workload(40).await;
    fixture.source.exec(statements).await;
    lose_log(&fixture.source).await;
    fixture.resume().await;
}

async fn resync(fixture: &CdcFixture) {
    fixture.cluster.sterna(&["resync", "-j", JOB]).ok().await;
}

async fn until_resynced(fixture: &CdcFixture) -> Value {
    let is_finished = |status: &Value| resync_of(status)["finished"] == true;
    fixture.until("the resync to finish", is_finished).await;
    fixture.until_following().await;
    fixture.cluster.status(JOB).await
}

async fn rewrites_only_what_differs(from: Engine, to: Engine) {
    let repairs = FaultHold::new();
    let setup = CdcSetup::new(from, to).short_lease();
    let setup = setup
        .worker_fault("w1", &repairs.at("verify-midway"))
        .workers(1);
    let Some(mut fixture) = following_job(setup).await else {
        return;
    };
    lose_changes(&fixture, &ONE_PERCENT).await;
    let stopped = fixture.until_stopped("ST2013").await;
    assert!(
        stopped["failure"].to_string().contains("sterna resync"),
        "{stopped:#}"
    );
    // Only the rows that are inserted from now on get this column's default.
    let marking = [
        "ALTER TABLE stock ADD COLUMN written INT DEFAULT 1",
        "UPDATE stock SET written = 0",
    ];
    fixture.target.exec(&marking).await;

    resync(&fixture).await;
    fixture.until_logged("verify-midway").await;
    let refused = fixture
        .cluster
        .sterna(&["cutover", "-j", JOB, "--yes"])
        .run()
        .await;
    assert!(
        refused.code != 0 && refused.to_string().contains("resync"),
        "{refused}"
    );
    fixture.run_workload(40).await;
    fixture.worker("w1").kill().await;
    fixture.cluster.workers.clear();
    fixture.cluster.start_worker("w2", &[]);
    let status = until_resynced(&fixture).await;
    let updated = resync_of(&status)["rows_updated"].as_u64();
    assert!(updated < Some(STOCK_ROWS as u64 / 2), "{status:#}");

    let written = query_strings(
        &fixture.target,
        "SELECT concat(id) FROM stock WHERE written = 1",
    )
    .await;
    assert_eq!(written.len(), 25, "{written:?}");
    fixture
        .target
        .exec(&["ALTER TABLE stock DROP COLUMN written"])
        .await;
    fixture.until_caught_up().await;
    fixture.run_workload(40).await;
    fixture.drain_and_compare().await;
    fixture.complete().await;
}

/// The repairs see the last owner of a unique value, and the replay then writes an earlier one.
async fn replays_over_newer_unique_values(from: Engine, to: Engine) {
    let repairs = FaultHold::new();
    let setup = CdcSetup::new(from, to).workers(1);
    let setup = setup.worker_fault("w1", &repairs.at_each("verify-midway"));
    let Some(mut fixture) = following_job(setup).await else {
        return;
    };
    lose_changes(
        &fixture,
        &["UPDATE stock SET note = 'lost' WHERE id IN (1, 2)"],
    )
    .await;
    fixture.until_stopped("ST2013").await;
    let marking = [
        "ALTER TABLE stock ADD own INT",
        "UPDATE stock SET own = 7 WHERE id = 2",
    ];
    fixture.target.exec(&marking).await;
    resync(&fixture).await;
    fixture.until_logged("verify-midway").await;
    // More changes than a batch holds lie between the two owners.
    let filler = "UPDATE stock SET note = concat('x', substr(note, 2)) WHERE id > 2";
    let moves = [
        "UPDATE stock SET code = -1 WHERE id = 1",
        filler,
        &filler.replace("'x'", "'y'"),
        &filler.replace("'x'", "'z'"),
        "UPDATE stock SET code = 1 WHERE id = 1",
        "UPDATE stock SET code = -1 WHERE id = 2",
    ];
    fixture.source.exec(&moves).await;
    repairs.release();
    until_resynced(&fixture).await;
    let kept = query_strings(
        &fixture.target,
        "SELECT concat(id) FROM stock WHERE own = 7",
    )
    .await;
    assert_eq!(kept, ["2"]);
    let saved = read_saved_rows(&fixture.cluster.dir.file("saved-rows"));
    let is_displaced = |line: &Value| line["action"] == "displaced" && line["row"]["own"] == "7";
    assert!(saved.iter().any(is_displaced));
    fixture
        .target
        .exec(&["ALTER TABLE stock DROP COLUMN own"])
        .await;
    fixture.drain_and_compare().await;
    // The repairs must not count as writes by another client. MariaDB's test account cannot cut over.
    if to.kind() == Kind::Postgres {
        let dry_run = ["cutover", "-j", JOB, "--dry-run", "--no-reverse"];
        let checks = fixture.cluster.sterna(&dry_run).ok().await.stdout;
        let is_passed = |line: &str| line.starts_with(" ok") && line.contains("others-wrote");
        assert!(checks.lines().any(is_passed), "{checks}");
    }
    fixture.complete().await;
}

/// Waits until the spool has all changes so far, then makes the PostgreSQL target reject later ones.
async fn end_spool(fixture: &CdcFixture) {
    let end = query_strings(&fixture.source, "SELECT pg_current_wal_lsn()::text").await;
    let spooled = format!(
        "SELECT slot_name::text {SLOT} AND confirmed_flush_lsn >= '{}'",
        end[0]
    );
    test_support::wait::until("the changes to be spooled", WAIT_TIMEOUT, || async {
        query_strings(&fixture.source, &spooled).await.pop()
    })
    .await;
    // The lanes from 65536 up to the last but one hold the spool.
    let reject =
        "ALTER TABLE sterna.follow ADD CHECK (lane < 65536 OR lane >= 4294967295) NOT VALID";
    fixture.target.exec(&[reject.to_owned()]).await;
}

/// The spool has the change that displaces row 2, and only the source has the one that restores it.
#[tokio::test(flavor = "multi_thread")]
async fn displaced_values_outlast_the_spool_and_a_source_outage() {
    let setup = CdcSetup::new(Engine::PostgresPrepared, Engine::PostgresPrepared);
    let setup = setup
        .workers(1)
        .short_lease()
        .through_proxies()
        .setup_sql(stock_table);
    let mut fixture = setup
        .start_idle()
        .await
        .expect("PostgreSQL is always available");
    fixture.mark_servers_dirty();
    fixture.cluster.sterna(&["pause", "-j", JOB]).ok().await;
    lose_log(&fixture.source).await;
    fixture.resume().await;
    fixture.until_stopped("ST2013").await;
    let marking = [
        "ALTER TABLE stock ADD own INT",
        "UPDATE stock SET own = 7, note = 'stale' WHERE id = 2",
    ];
    fixture.target.exec(&marking).await;

    // A new worker counts only the commits of the replay.
    fixture.worker("w1").kill().await;
    fixture.cluster.workers.clear();
    let (repairs, replay) = (FaultHold::new(), FaultHold::new());
    let faults = [
        repairs.at_each("verify-midway"),
        replay.at("follow-after-commit"),
    ]
    .join(",");
    let environment = [
        ("STERNA_FAULT", faults.as_str()),
        ("STERNA_TIMER_SPOOL_DELAY_MS", "0"),
    ];
    fixture.cluster.start_worker("w2", &environment);
    resync(&fixture).await;
    fixture.until_logged("verify-midway").await;
    let moves = [
        "UPDATE stock SET code = -1 WHERE id = 1",
        "UPDATE stock SET code = 1 WHERE id = 1",
        "UPDATE stock SET code = -1 WHERE id = 2",
    ];
    fixture.source.exec(&moves[..1]).await;
    end_spool(&fixture).await;
    fixture.source.exec(&moves[1..]).await;
    repairs.release();
    fixture.until_logged("follow-after-commit").await;
    let row = "SELECT concat(code, ' ', own) FROM stock WHERE id = 2";
    assert!(query_strings(&fixture.target, row).await.is_empty());

    let proxy = fixture.to_source.as_ref().expect("a proxy");
    proxy.take_down();
    replay.release();
    fixture.until_logged("resuming from the checkpoint").await;
    proxy.refuse(0);
    until_resynced(&fixture).await;
    assert_eq!(query_strings(&fixture.target, row).await, ["-1 7"]);
    fixture.cancel().await;
}

async fn keeps_the_copied_partitions(from: Engine, to: Engine) {
    let copy = FaultHold::new();
    let setup = CdcSetup::new(from, to).workers(1).setup_sql(stock_table);
    let setup = setup.options("follow.spool = false\nfollow.auto_resync = true");
    let fault = format!("{}@12", copy.at("worker-before-begin"));
    let Some(mut fixture) = setup.worker_fault("w1", &fault).start().await else {
        return;
    };
    fixture.mark_servers_dirty();
    fixture.until_logged("worker-before-begin").await;
    fixture.source.exec(&ONE_PERCENT).await;
    lose_log(&fixture.source).await;
    fixture
        .until("a resync", |status| resync_of(status).is_object())
        .await;
    copy.release();
    let status = until_resynced(&fixture).await;
    let events = fixture.cluster.events(JOB).await;
    let commits = events.iter().filter(|event| event["event"] == "committed");
    assert_eq!(status["partitions"]["total"], commits.count());
    fixture.drain_and_compare().await;
    fixture.complete().await;
}

async fn finishes_the_indexes_afterwards(from: Engine, to: Engine) {
    let keys = FaultHold::new();
    let tables = |source: &Database| {
        let node =
            "CREATE TABLE node (id INT PRIMARY KEY, up INT, FOREIGN KEY (up) REFERENCES node (id))";
        [stock_table(source), vec![node]].concat()
    };
    let setup = CdcSetup::new(from, to).workers(1).setup_sql(tables);
    let setup = setup.options("follow.spool = false\nfollow.auto_resync = true");
    let setup = setup.worker_fault("w1", &keys.at("foreign-keys-midway"));
    let Some(mut fixture) = setup.start().await else {
        return;
    };
    fixture.mark_servers_dirty();
    fixture.until_logged("foreign-keys-midway").await;
    fixture.source.exec(&ONE_PERCENT).await;
    lose_log(&fixture.source).await;
    fixture
        .until("a resync", |status| resync_of(status).is_object())
        .await;
    keys.release();
    until_resynced(&fixture).await;
    fixture.drain_and_compare().await;
    // The final verification fails if a key is missing.
    fixture.complete().await;
}

async fn reloads_tables_altered_meanwhile(from: Engine, to: Engine) {
    let setup = CdcSetup::new(from, to)
        .drift("apply")
        .options("follow.auto_resync = true");
    let Some(mut fixture) = following_job(setup).await else {
        return;
    };
    let create = |name| format!("CREATE TABLE {name} (id INT PRIMARY KEY)");
    fixture.source.exec(&[create("brief")]).await;
    let has_reloaded = |events: Vec<Value>| events.iter().any(|event| event["event"] == "reloaded");
    test_support::wait::until("the new table", WAIT_TIMEOUT, || async {
        has_reloaded(fixture.cluster.events(JOB).await).then_some(())
    })
    .await;
    let changes = [
        "ALTER TABLE stock ADD COLUMN weight INT DEFAULT 7",
        "DELETE FROM stock WHERE id = 5",
        "DROP TABLE brief",
        &create("late"),
        "INSERT INTO late VALUES (1)",
    ];
    lose_changes(&fixture, &changes).await;
    until_resynced(&fixture).await;
    fixture.drain().await;
    fixture.cluster.sterna(&["complete", "-j", JOB]).ok().await;
    fixture
        .cluster
        .wait_completed(JOB, WAIT_TIMEOUT)
        .await
        .expect_ok();
    let mut saved = read_saved_rows(&fixture.cluster.dir.file("saved-rows"));
    saved.retain(|line| line["table"] == "stock");
    assert!(
        saved.len() == 1 && saved[0]["row"]["id"] == "5",
        "{saved:?}"
    );
    // The target keeps a dropped table by default.
    fixture.target.exec(&["DROP TABLE brief"]).await;
    fixture.assert_same().await;
    fixture.discard().await;
}

/// The target has lost committed partitions, as after a failover to a lagging replica.
async fn restores_what_the_target_lost(from: Engine, to: Engine) {
    let Some(mut fixture) = following_job(CdcSetup::new(from, to)).await else {
        return;
    };
    fixture.cluster.sterna(&["pause", "-j", JOB]).ok().await;
    let lost = [
        "DELETE FROM sterna.ledger WHERE part > 2",
        "DELETE FROM stock WHERE id > 5000",
    ];
    fixture.target.exec(&lost).await;
    fixture.resume().await;
    fixture.until_stopped("ST3011").await;
    resync(&fixture).await;
    let status = until_resynced(&fixture).await;
    assert!(
        resync_of(&status)["rows_inserted"].as_u64() >= Some(5_000),
        "{status:#}"
    );
    fixture.drain_and_compare().await;
    fixture.complete().await;
}

async fn adopts_a_loaded_target(from: Engine, to: Engine) {
    let Some(fixture) = CdcSetup::new(from, to).setup_sql(stock_table).build().await else {
        return;
    };
    let dir = &fixture.cluster.dir;
    let clone = |state: &str| {
        let (source, target, state) = (&fixture.source.url, &fixture.target.url, dir.file(state));
        Sterna::new(
            dir.path(),
            &[
                "clone",
                source,
                target,
                "--state-dir",
                &state,
                "--progress",
                "plain",
            ],
        )
    };
    clone("dump").ok().await;
    fixture.source.exec(&ONE_PERCENT).await;
    let workload = Workload::start(&fixture.source, WorkloadOptions::new(4)).await;
    workload.wait_commits(40).await;
    let mut adopting = clone("live").args(&["--follow", "--resync"]).spawn();
    adopting.wait_output("in sync", WAIT_TIMEOUT).await;
    workload.wait_commits(40).await;
    adopting.kill().await;
    workload.stop().await;
    let ended = clone("live")
        .args(&["--follow", "--complete", "-o", "json"])
        .ok()
        .await;
    assert_eq!(ended.json()["verified"], true, "{ended}");
    row_diff::assert_same(&fixture.source, &fixture.target, &[]).await;
    fixture.discard().await;
}

/// A comparison sees only whether `at` is NULL, because the target parses its text.
#[tokio::test(flavor = "multi_thread")]
async fn rewrites_values_that_cannot_be_compared() {
    let tables = |_: &Database| {
        vec![
            "CREATE TABLE event (id INT PRIMARY KEY, at varchar(33))",
            "CREATE TABLE keyless AS SELECT 1 AS n, '2020-01-01'::varchar(33) AS at",
            "ALTER TABLE keyless REPLICA IDENTITY FULL",
            "INSERT INTO event SELECT * FROM keyless",
            "INSERT INTO event VALUES (2, '2021-2-3')",
        ]
    };
    let options = "casts = [{ from = '*(33)', to = 'date' }]\naccept = ['type-cast:*']\nfollow.auto_resync = true";
    let setup = CdcSetup::new(Engine::PostgresPrepared, Engine::PostgresPrepared);
    let fixture = setup.options(options).setup_sql(tables).start().await;
    let fixture = fixture.expect("PostgreSQL is always available");
    fixture.until_following().await;
    let changes = [
        "UPDATE event SET at = '2021-02-03' WHERE id = 1",
        "UPDATE keyless SET at = '2021-02-03'",
    ];
    lose_changes(&fixture, &changes).await;
    until_resynced(&fixture).await;
    let dates = "SELECT (at + 1)::text FROM (TABLE event UNION ALL TABLE keyless) both_tables";
    assert_eq!(
        query_strings(&fixture.target, dates).await,
        ["2021-02-04"; 3]
    );
    let mut saved = read_saved_rows(&fixture.cluster.dir.file("saved-rows"));
    saved.retain(|line| line["table"] == "event" || line["table"] == "keyless");
    let dates = Vec::from_iter(saved.iter().map(|line| line["row"]["at"].as_str()));
    assert_eq!(dates, [Some("2020-01-01"); 2]);
    fixture.cancel().await;
}

async fn restores_reverse_replication(from: Engine, to: Engine) {
    let dir = TestDir::new();
    let Some(pair) = DatabasePair::new([from, to], &dir).await else {
        return;
    };
    let fixture = CutoverFixture::start(dir, &pair.source.url, &pair.target.url, "", &[]).await;
    fixture.switch("cutover").await;
    fixture.run(&["pause"]).await.expect_ok();
    let last = pair.run_writes(&pair.target, INITIAL_LAST_ID).await;
    lose_log(&pair.target).await;
    fixture.run(&["resume"]).await.expect_ok();
    let has_failed = |status: &Value| status["cutover"]["reverse"]["phase"] == "Failed";
    fixture
        .until("reverse replication to fail", has_failed)
        .await;
    let refused = fixture.run(&["reverse", "--yes"]).await;
    assert!(refused.to_string().contains("resync -j shop"), "{refused}");

    fixture.run(&["resync"]).await.expect_ok();
    pair.run_writes(&pair.target, last).await;
    fixture.until_ready("reverse").await;
    assert_writes_blocked(&pair.source).await;
    fixture.switch("reverse").await;
    let _dir = fixture.complete().await;
    row_diff::assert_same(&pair.source, &pair.target, &[]).await;
    pair.tear_down().await;
}

pairs! {
    after_a_cutover_postgres: restores_reverse_replication, PostgresPrepared, PostgresPrepared;
    after_a_cutover_postgres_to_mariadb: restores_reverse_replication, PostgresPrepared, Mariadb;
    dropped_slot: rewrites_only_what_differs, PostgresPrepared, PostgresPrepared;
    purged_binlog_mariadb: rewrites_only_what_differs, Mariadb, Mariadb;
    purged_binlog_mysql9: rewrites_only_what_differs, Mysql9, Mysql9;
    lost_change_table: rewrites_only_what_differs, Sqlite, PostgresHeld;
    unique_values_postgres: replays_over_newer_unique_values, PostgresPrepared, PostgresPrepared;
    unique_values_mariadb: replays_over_newer_unique_values, Mariadb, Mariadb;
    during_the_copy_postgres: keeps_the_copied_partitions, PostgresPrepared, PostgresPrepared;
    during_the_copy_mariadb_to_sqlite: keeps_the_copied_partitions, Mariadb, Sqlite;
    during_the_index_builds_postgres: finishes_the_indexes_afterwards, PostgresPrepared, PostgresPrepared;
    during_the_index_builds_mariadb: finishes_the_indexes_afterwards, Mariadb, Mariadb;
    schema_changes_postgres: reloads_tables_altered_meanwhile, PostgresPrepared, PostgresPrepared;
    schema_changes_mariadb: reloads_tables_altered_meanwhile, Mariadb, Mariadb;
    rewound_target: restores_what_the_target_lost, PostgresPrepared, PostgresPrepared;
    adoption_postgres: adopts_a_loaded_target, PostgresPrepared, PostgresPrepared;
    adoption_mariadb_to_postgres: adopts_a_loaded_target, Mariadb, PostgresHeld;
}
