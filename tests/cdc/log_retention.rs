//! The source's change log during the copy and the index builds: it is measured, moved to the spool,
//! and its loss is noticed.

use serde_json::Value;
use test_support::processes::fault_hold::FaultHold;
use test_support::test_env::{Database, Kind};
use test_support::wait::until;

use super::fixture::change_log::{SLOT, binlog_files, lose_log, purge_binlogs};
use super::fixture::{CdcFixture, CdcSetup, JOB, WAIT_TIMEOUT};
use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::Engine;

const WAL_SEGMENT_MB: usize = 16;
const WAL_LIMIT_MB: usize = 64;

fn table_with_a_foreign_key(_: &Database) -> Vec<&'static str> {
    vec!["CREATE TABLE node (id INT PRIMARY KEY, up INT, FOREIGN KEY (up) REFERENCES node (id))"]
}

/// Starts a job whose only worker stops at `fault`, under a write load.
async fn held_job(setup: CdcSetup, fault: &str) -> Option<CdcFixture> {
    let setup = setup
        .workers(1)
        .short_lease()
        .setup_sql(table_with_a_foreign_key);
    let mut fixture = setup.worker_fault("w1", fault).start().await?;
    fixture.mark_servers_dirty();
    fixture.until_logged("worker-mid-load").await;
    let is_measured = |status: &Value| status["follow"]["lag_bytes"].is_u64();
    let status = fixture.until("the log to be measured", is_measured).await;
    assert_eq!(status["phase"], "Copying");
    Some(fixture)
}

async fn until_true(database: &Database, what: &str, sql: &str) {
    until(what, WAIT_TIMEOUT, || async {
        (query_strings(database, sql).await == ["true"]).then_some(())
    })
    .await;
}

/// Returns the name of the table that holds the spool.
async fn spool_table(target: &Database) -> String {
    let sql = format!(
        "SELECT concat(table_schema, '.', table_name) FROM information_schema.tables WHERE \
         (table_schema = 'sterna' AND table_name = 'follow') OR \
         (table_schema IN ('public', '{}') AND table_name = 'sterna_follow')",
        target.name
    );
    query_strings(target, &sql).await.remove(0)
}

async fn spooled_rows(target: &Database) -> usize {
    let table = spool_table(target).await;
    let sql = format!("SELECT concat(lane) FROM {table} WHERE lane BETWEEN 65536 AND 4294967294");
    query_strings(target, &sql).await.len()
}

/// Starts a new WAL segment or binlog file, and makes the source discard the older ones as soon as
/// the job no longer needs them.
async fn rotate_log(fixture: &CdcFixture) {
    let source = &fixture.source;
    fixture.run_workload(10).await;
    if source.kind == Kind::Postgres {
        let end = query_strings(source, "SELECT pg_switch_wal()::text")
            .await
            .remove(0);
        let has_moved = format!("SELECT (restart_lsn > '{end}')::text {SLOT}");
        return until("the replication slot to advance", WAIT_TIMEOUT, || async {
            source.exec(&["CHECKPOINT"]).await;
            (query_strings(source, &has_moved).await == ["true"]).then_some(())
        })
        .await;
    }
    source.exec(&["FLUSH BINARY LOGS"]).await;
    let newest = binlog_files(source).await.pop().expect("a binlog file");
    let table = spool_table(&fixture.target).await;
    let has_moved = format!(
        "SELECT CASE WHEN mark LIKE '%{newest}%' THEN 'true' ELSE 'false' END FROM {table} \
         WHERE lane = 65535"
    );
    until_true(&fixture.target, "the spool to advance", &has_moved).await;
    purge_binlogs(source, &newest).await;
}

/// The source keeps at most four WAL segments or one binlog file, and writes five times as many.
async fn outlasts_the_retention_limit(from: Engine, to: Engine) {
    let (copy, keys) = (FaultHold::new(), FaultHold::new());
    let faults = format!(
        "{},{}",
        copy.at("worker-mid-load"),
        keys.at("foreign-keys-midway")
    );
    let Some(mut fixture) = held_job(CdcSetup::new(from, to), &faults).await else {
        return;
    };
    let mut rotations = 5;
    if from.kind() == Kind::Postgres {
        let limit = format!("ALTER SYSTEM SET max_slot_wal_keep_size = '{WAL_LIMIT_MB}MB'");
        fixture.source_server().exec(&[&limit]).await;
        fixture
            .source_server()
            .exec(&["SELECT pg_reload_conf()"])
            .await;
        rotations *= WAL_LIMIT_MB / WAL_SEGMENT_MB;
    }
    fixture.workload().run_big_transaction().await;
    for rotation in 0..rotations {
        rotate_log(&fixture).await;
        if rotation == 2 {
            fixture.worker("w1").kill().await;
            fixture.cluster.workers.clear();
            fixture
                .cluster
                .start_worker("w2", &[("STERNA_FAULT", &faults)]);
        }
    }
    assert_eq!(fixture.cluster.status(JOB).await["phase"], "Copying");
    copy.release();

    fixture.until_logged("foreign-keys-midway").await;
    rotate_log(&fixture).await;
    assert_eq!(fixture.cluster.status(JOB).await["phase"], "Indexing");
    keys.release();
    fixture.until_caught_up().await;
    assert_eq!(spooled_rows(&fixture.target).await, 0);
    fixture.run_workload(30).await;
    fixture.drain_and_compare().await;
    fixture.complete().await;
}

async fn notices_a_lost_log(from: Engine, to: Engine) {
    let copy = FaultHold::new();
    let setup = CdcSetup::new(from, to).options("follow.spool = false");
    let Some(fixture) = held_job(setup, &copy.at("worker-mid-load")).await else {
        return;
    };
    lose_log(&fixture.source).await;
    let status = fixture.until_stopped("ST2013").await;
    let partitions = &status["partitions"];
    assert!(partitions["committed"].as_u64() < partitions["total"].as_u64());
}

pairs! {
    copy_outlasts_retention_postgres: outlasts_the_retention_limit, PostgresPrepared, PostgresPrepared;
    copy_outlasts_retention_mariadb: outlasts_the_retention_limit, Mariadb, Mariadb;
    copy_outlasts_retention_mysql9: outlasts_the_retention_limit, Mysql9, Mysql9;
    lost_slot_stops_the_copy: notices_a_lost_log, PostgresPrepared, PostgresPrepared;
    purged_binlog_stops_the_copy: notices_a_lost_log, Mariadb, Mariadb;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gap_in_the_spool_stops_the_job() {
    let (copy, engine) = (FaultHold::new(), Engine::PostgresPrepared);
    let held = held_job(CdcSetup::new(engine, engine), &copy.at("worker-mid-load")).await;
    let fixture = held.expect("PostgreSQL is always available");
    until("three spooled rows", WAIT_TIMEOUT, || async {
        (spooled_rows(&fixture.target).await >= 3).then_some(())
    })
    .await;
    let table = spool_table(&fixture.target).await;
    fixture
        .target
        .exec(&[format!("DELETE FROM {table} WHERE lane = 65537")])
        .await;
    copy.release();
    let status = fixture.until_stopped("ST2013").await;
    assert!(
        status["failure"]["what"].to_string().contains("spooled"),
        "{status:#}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn masked_values_are_not_spooled() {
    let (copy, engine) = (FaultHold::new(), Engine::PostgresPrepared);
    let mask = "table = [{ name = 'wl_uniq', column = [{ name = 'v', drop = true }] }]";
    let setup = CdcSetup::new(engine, engine).options(mask);
    let held = held_job(setup, &copy.at("worker-mid-load")).await;
    let fixture = held.expect("PostgreSQL is always available");
    let update = "UPDATE wl_uniq SET v = v WHERE id = (SELECT min(id) FROM wl_uniq) \
                  RETURNING pg_current_wal_insert_lsn()::text";
    let changed_at = query_strings(&fixture.source, update).await.remove(0);
    fixture.until_logged("wl_uniq, whose rule hides data").await;
    let table = spool_table(&fixture.target).await;
    let ends_before = format!(
        "SELECT (substring(mark from '[0-9A-F]+/[0-9A-F]+')::pg_lsn <= '{changed_at}')::text \
         FROM {table} WHERE lane = 65535"
    );
    assert_eq!(query_strings(&fixture.target, &ends_before).await, ["true"]);
}

/// Final verification must find the changes in flight although the source has discarded them.
#[tokio::test(flavor = "multi_thread")]
async fn a_one_time_copy_is_verified_with_the_spool() {
    let (copy, keys, engine) = (FaultHold::new(), FaultHold::new(), Engine::Mariadb);
    let faults = format!(
        "{},{}",
        copy.at("worker-mid-load"),
        keys.at("foreign-keys-midway")
    );
    // A rule that hides nothing leaves the spool enabled.
    let rename = "table = [{ name = 'wl_uniq', column = [{ name = 'v', rename = 'w' }] }]";
    let setup = CdcSetup::new(engine, engine)
        .mode("point-in-time")
        .options(rename);
    let fixture = held_job(setup, &faults)
        .await
        .expect("MariaDB is always available");
    copy.release();
    fixture.until_logged("foreign-keys-midway").await;
    rotate_log(&fixture).await;
    keys.release();
    let finished = fixture.cluster.wait_completed(JOB, WAIT_TIMEOUT).await;
    finished.expect_ok();
    fixture.discard().await;
}
