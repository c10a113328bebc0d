//! While one table is altered or synced, the changes of the others keep arriving. The workload writes to
//! those other tables, and the auditor checks that they show whole transactions.

use test_support::processes::fault_hold::FaultHold;
use test_support::test_env::{Database, Kind};
use test_support::wait::{secs, until};
use test_support::workload::connection::DbSession;

use super::fixture::{CdcFixture, CdcSetup, JOB};
use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::Engine;

fn tables(source: &Database) -> Vec<&'static str> {
    let mut statements = vec![
        "CREATE TABLE shelf (id int PRIMARY KEY)",
        "CREATE TABLE stock (id int PRIMARY KEY, shelf int, n int, \
         FOREIGN KEY (shelf) REFERENCES shelf (id) ON DELETE CASCADE)",
        "CREATE TABLE memo (id int PRIMARY KEY, n int)",
        "CREATE TABLE mark (id int PRIMARY KEY)",
        "CREATE TABLE visit (page int)",
        "INSERT INTO shelf VALUES (1), (2), (3)",
        "INSERT INTO stock VALUES (1, 1, 1), (2, 2, 2), (3, 3, 3)",
        "INSERT INTO memo VALUES (1, 1)",
    ];
    if source.kind == Kind::Postgres {
        statements.push("ALTER TABLE visit REPLICA IDENTITY FULL");
    }
    statements
}

fn setup(from: Engine, to: Engine) -> CdcSetup {
    let setup = CdcSetup::new(from, to).workers(1).drift("apply");
    setup.setup_sql(tables)
}

/// Adds a column whose values only a sync can bring to the target.
async fn start_sync(fixture: &CdcFixture) {
    let random = match fixture.source.kind {
        Kind::Postgres => "random()",
        _ => "rand()",
    };
    let add = format!("ALTER TABLE stock ADD lot int DEFAULT (floor({random} * 100))");
    fixture
        .source
        .exec(&[&add, "ALTER TABLE stock ALTER lot DROP DEFAULT"])
        .await;
    fixture.until_logged("verify-midway").await;
}

async fn count(database: &Database, rows: &str) -> String {
    let counts = query_strings(
        database,
        &format!("SELECT concat(count(*), '') FROM {rows}"),
    )
    .await;
    counts.concat()
}

/// Commits `statements` together with rows of two other tables, one without a key, and waits for those.
async fn assert_others_flow(fixture: &CdcFixture, id: u32, statements: &[&str]) {
    let marks = ["mark", "visit"].map(|table| format!("INSERT INTO {table} VALUES ({id})"));
    let all = [&["BEGIN"], statements, &[&marks[0], &marks[1], "COMMIT"]].concat();
    fixture.source.exec(&all).await;
    fixture.run_workload(20).await;
    until_marked(fixture, id).await;
}

async fn until_marked(fixture: &CdcFixture, id: u32) {
    until("a row of another table", secs(60), || async {
        (count(&fixture.target, &format!("mark WHERE id = {id}")).await == "1").then_some(())
    })
    .await;
}

async fn restart_worker(fixture: &mut CdcFixture, name: &str, fault: &str) {
    fixture.cluster.workers[0].kill().await;
    fixture.cluster.workers.clear();
    fixture
        .cluster
        .start_worker(name, &[("STERNA_FAULT", fault)]);
}

async fn until_in_sync(fixture: &CdcFixture) {
    fixture
        .until("all tables", |status| {
            let mut tables = status["table_states"].as_object().into_iter().flatten();
            status["follow"]["caught_up"] == true
                && tables.all(|(_, table)| table["in_sync"] == true)
        })
        .await;
}

/// Each change must be counted once, whichever applier has written it.
async fn assert_counted(fixture: &CdcFixture, inserts: u32) {
    fixture
        .until("the counts of the other tables", |status| {
            let mut tables = status["table_states"].as_object().into_iter().flatten();
            tables.any(|(name, table)| {
                name.ends_with("visit") && table["changes"]["inserts"] == inserts
            })
        })
        .await;
}

async fn flows_during_a_sync(from: Engine, to: Engine) {
    let Some(mut fixture) = setup(from, to).short_lease().start_caught_up().await else {
        return;
    };
    let repairs = FaultHold::new();
    let fault = repairs.at_each("verify-midway");
    restart_worker(&mut fixture, "w2", &fault).await;
    start_sync(&fixture).await;
    let changes = [
        "UPDATE stock SET n = 10 WHERE id = 1",
        "DELETE FROM shelf WHERE id = 2",
    ];
    assert_others_flow(&fixture, 1, &changes).await;
    assert_eq!(count(&fixture.target, "stock WHERE n = 10").await, "0");
    // InnoDB does not log the cascade, so the parent waits with its child.
    let shelves = if fixture.source.kind == Kind::Postgres {
        "2"
    } else {
        "3"
    };
    assert_eq!(count(&fixture.target, "shelf").await, shelves);

    restart_worker(&mut fixture, "w3", &fault).await;
    assert_others_flow(&fixture, 2, &["UPDATE memo SET n = 2"]).await;
    fixture
        .source
        .exec(&["ALTER TABLE memo ADD note int"])
        .await;
    assert_others_flow(&fixture, 3, &["UPDATE memo SET n = 3, note = 3"]).await;
    assert_eq!(count(&fixture.target, "memo WHERE n = 2").await, "1");

    repairs.release();
    assert_others_flow(&fixture, 4, &["UPDATE stock SET n = n + 1"]).await;
    until_in_sync(&fixture).await;
    assert_counted(&fixture, 4).await;
    fixture.drain_and_compare().await;
    fixture.complete().await;
}

/// Returns the reader of the target that keeps the `ALTER` from ending.
async fn start_blocked_alteration(fixture: &CdcFixture) -> DbSession {
    let mut reader = DbSession::open(&fixture.target).await.expect("a session");
    reader.run("BEGIN").await.expect("a transaction");
    reader
        .query_ints("SELECT id FROM memo")
        .await
        .expect("rows");
    fixture
        .source
        .exec(&["ALTER TABLE memo ADD note int"])
        .await;
    assert_others_flow(fixture, 1, &["INSERT INTO memo VALUES (2, 2, 2)"]).await;
    reader
}

async fn flows_during_an_alteration(from: Engine, to: Engine) {
    let Some(mut fixture) = setup(from, to).short_lease().start_caught_up().await else {
        return;
    };
    let reader = start_blocked_alteration(&fixture).await;
    fixture
        .until("the name of the altered table", |status| {
            let warning = status["follow"]["warning"].as_str().unwrap_or_default();
            warning.starts_with("altering") && warning.contains("memo")
        })
        .await;
    // A lock timeout of the `ALTER` does not interrupt the other tables.
    fixture.until_logged("attempt=2").await;
    // Neither does a query that queues behind the `ALTER`, which then yields.
    let log = until("a yield", secs(60), || async {
        count(&fixture.target, "memo").await;
        let log = fixture.cluster.workers[0].err();
        (log.contains("a lock conflict") || log.contains("yielding a lock")).then_some(log)
    })
    .await;
    for interruption in ["resuming from the checkpoint", "yielding a lock"] {
        assert!(!log.contains(interruption), "{log}");
    }
    restart_worker(&mut fixture, "w2", "").await;
    let changes = [
        "UPDATE memo SET note = 3",
        "DELETE FROM shelf WHERE id = 2",
        "INSERT INTO mark SELECT 100 + a.id * 100 + b.id FROM acct a, acct b WHERE a.id < 100 AND b.id < 100",
    ];
    assert_others_flow(&fixture, 2, &changes).await;
    assert_eq!(count(&fixture.target, "stock").await, "2");
    reader.close().await;

    assert_counted(&fixture, 2).await;
    fixture.drain_and_compare().await;
    let events = fixture.cluster.events(JOB).await;
    assert!(
        !events
            .iter()
            .any(|event| event["event"] == "resync_started")
    );
    // The bypass is no external writer. PostgreSQL also counts the few rows that were rolled back.
    let rehearsal = ["cutover", "-j", JOB, "--dry-run"];
    let checks = fixture.cluster.sterna(&rehearsal).run().await.to_string();
    let check = checks.lines().find(|line| line.contains("others-wrote"));
    assert!(
        check.is_some_and(|line| !line.starts_with("FAIL")),
        "{checks}"
    );
    let excess = checks.split("the server has counted ").nth(1);
    let excess = excess.and_then(|text| text.split(' ').next()?.parse::<u32>().ok());
    assert!(excess < Some(10_000), "{checks}");
    fixture.complete().await;
}

/// The swap of a reloaded table does not wait for the `ALTER` of another.
async fn flows_after_a_swap_during_an_alteration(from: Engine, to: Engine) {
    let Some(mut fixture) = setup(from, to).short_lease().start_caught_up().await else {
        return;
    };
    let reader = start_blocked_alteration(&fixture).await;
    let reload = ["reload", "-j", JOB, "-t", "visit"];
    fixture.cluster.sterna(&reload).ok().await;
    let mut id = 1;
    while fixture.status().await.expect("a status")["table_changes"]["reloaded"] != 1 {
        id += 1;
        assert!(id < 500, "the reload has not ended");
        assert_others_flow(&fixture, id, &["UPDATE memo SET note = note + 1"]).await;
    }
    assert_others_flow(&fixture, id + 1, &[]).await;
    assert_eq!(count(&fixture.target, "visit").await, (id + 1).to_string());
    // The swap must not have tried the `ALTER`, which only it would have retried in this way.
    let log = fixture.cluster.workers[0].err();
    for interruption in [
        "resuming from the checkpoint",
        "yielding a lock",
        "could not catch up",
    ] {
        assert!(!log.contains(interruption), "{log}");
    }
    reader.close().await;

    until_in_sync(&fixture).await;
    fixture.drain_and_compare().await;
    fixture.complete().await;
}

/// A reader of the reloaded table keeps the swap from ending.
async fn flows_during_a_blocked_swap(from: Engine, to: Engine) {
    let Some(mut fixture) = setup(from, to).short_lease().start_caught_up().await else {
        return;
    };
    let mut reader = DbSession::open(&fixture.target).await.expect("a session");
    reader.run("BEGIN").await.expect("a transaction");
    let reading = reader.query_ints("SELECT page FROM visit");
    reading.await.expect("rows");
    let reload = ["reload", "-j", JOB, "-t", "visit"];
    fixture.cluster.sterna(&reload).ok().await;
    fixture.until_logged("ST3003").await;
    // The table has no key, so it would show a change that was lost or applied twice.
    for id in 1..=3 {
        assert_others_flow(&fixture, id, &[]).await;
    }
    assert_eq!(count(&fixture.target, "visit").await, "3");
    reader.close().await;

    let is_reloaded = |status: &serde_json::Value| status["table_changes"]["reloaded"] == 1;
    fixture.until("the swap", is_reloaded).await;
    assert_others_flow(&fixture, 4, &[]).await;
    assert_eq!(count(&fixture.target, "visit").await, "4");
    fixture.drain_and_compare().await;
    fixture.complete().await;
}

/// The parent is ahead of a child whose cascade the bypass did not know.
async fn syncs_the_child_of_a_new_cascade(from: Engine, to: Engine) {
    let Some(mut fixture) = setup(from, to).short_lease().start_caught_up().await else {
        return;
    };
    let repairs = FaultHold::new();
    restart_worker(&mut fixture, "w2", &repairs.at_each("verify-midway")).await;
    start_sync(&fixture).await;
    assert_others_flow(&fixture, 1, &[]).await;
    let link = "ALTER TABLE memo ADD FOREIGN KEY (n) REFERENCES mark (id) ON DELETE CASCADE";
    fixture.source.exec(&[link]).await;
    assert_others_flow(&fixture, 2, &["DELETE FROM mark WHERE id = 1"]).await;
    repairs.release();
    until("the cascade", secs(120), || async {
        (count(&fixture.target, "memo").await == "0").then_some(())
    })
    .await;
    until_in_sync(&fixture).await;
    fixture.drain_and_compare().await;
    fixture.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_task_reports_altered_and_dropped_tables() {
    let Some(fixture) = setup(Engine::Mariadb, Engine::Mariadb).start_idle().await else {
        return;
    };
    let assignments = || async {
        let events = fixture.cluster.events(JOB).await;
        events
            .iter()
            .filter(|event| event["event"] == "task_assigned")
            .count()
    };
    let before = assignments().await;
    for (ddl, table, state) in [
        ("RENAME TABLE memo TO note", "note", "streaming"),
        ("DROP TABLE visit", "visit", "dropped"),
    ] {
        fixture.source.exec(&[ddl]).await;
        let is_reported =
            |status: &serde_json::Value| status["table_states"][table]["state"] == state;
        fixture.until(ddl, is_reported).await;
    }
    fixture
        .source
        .exec(&["UPDATE note SET n = 2", "INSERT INTO mark VALUES (1)"])
        .await;
    until_marked(&fixture, 1).await;
    assert_eq!(count(&fixture.target, "note WHERE n = 2").await, "1");
    assert_eq!(assignments().await, before);
    fixture.cancel().await;
}

/// The poll for new tables would wait for the lock.
#[tokio::test(flavor = "multi_thread")]
async fn others_flow_while_postgres_alters_a_table_on_the_source() {
    let setup = setup(Engine::PostgresPrepared, Engine::PostgresPrepared);
    let Some(mut fixture) = setup.start_idle().await else {
        return;
    };
    let mut session = DbSession::open(&fixture.source).await.expect("a session");
    session.run("BEGIN").await.expect("a transaction");
    session
        .run("ALTER TABLE memo ALTER n TYPE bigint")
        .await
        .expect("a lock");
    // A new task polls as soon as it has caught up.
    fixture.cluster.sterna(&["pause", "-j", JOB]).ok().await;
    fixture.resume().await;
    for id in 1..=3 {
        fixture
            .source
            .exec(&[format!("INSERT INTO mark VALUES ({id})")])
            .await;
        until_marked(&fixture, id).await;
    }
    session.close().await;
    fixture.mark_servers_dirty();
    fixture.complete().await;
}

/// A new replication connection would decode the WAL of the rewrite again.
#[tokio::test(flavor = "multi_thread")]
async fn a_postgres_rewrite_is_decoded_once() {
    let setup = setup(Engine::PostgresPrepared, Engine::PostgresPrepared);
    let Some(mut fixture) = setup.start_caught_up().await else {
        return;
    };
    let walsender =
        "SELECT active_pid::text FROM pg_replication_slots WHERE database = current_database()";
    let before = query_strings(&fixture.source, walsender).await;
    // The open transaction holds the slot's restart LSN back.
    let mut session = DbSession::open(&fixture.source).await.expect("a session");
    for statement in [
        "BEGIN",
        "ALTER TABLE memo ADD note int",
        "UPDATE memo SET note = 1",
        "SELECT count(pg_logical_emit_message(false, 'pad', repeat('x', 1000000))) FROM generate_series(1, 150)",
    ] {
        session.run(statement).await.expect(statement);
    }
    assert_others_flow(&fixture, 1, &[]).await;
    session.run("COMMIT").await.expect("a commit");
    session.close().await;
    assert_others_flow(
        &fixture,
        2,
        &["UPDATE memo SET note = 2", "UPDATE stock SET n = 0"],
    )
    .await;
    assert_counted(&fixture, 2).await;
    assert_eq!(query_strings(&fixture.source, walsender).await, before);
    fixture.mark_servers_dirty();
    fixture.drain_and_compare().await;
    fixture.complete().await;
}

pairs! {
    sync_on_postgres: flows_during_a_sync, PostgresPrepared, PostgresPrepared;
    sync_from_mariadb_to_postgres: flows_during_a_sync, Mariadb, PostgresPrepared;
    alteration_on_postgres: flows_during_an_alteration, PostgresPrepared, PostgresPrepared;
    alteration_on_mariadb: flows_during_an_alteration, Mariadb, Mariadb;
    swap_on_postgres: flows_after_a_swap_during_an_alteration, PostgresPrepared, PostgresPrepared;
    swap_on_mariadb: flows_after_a_swap_during_an_alteration, Mariadb, Mariadb;
    blocked_swap_on_postgres: flows_during_a_blocked_swap, PostgresPrepared, PostgresPrepared;
    blocked_swap_on_mariadb: flows_during_a_blocked_swap, Mariadb, Mariadb;
    new_cascade_on_mariadb: syncs_the_child_of_a_new_cascade, Mariadb, Mariadb;
}
