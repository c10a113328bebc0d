//! Interaction of a CDC job with its source: an idle replication slot retains no WAL, prepared
//! transactions may span job phases, and `cancel` leaves nothing behind.

use test_support::processes::fault_hold::FaultHold;
use test_support::wait::{secs, until};

use super::fixture::{CdcSetup, JOB};
use crate::faults::cdc::change_log;
use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::Engine;

/// The replication slot advances while the replicated database is idle and another database is
/// written.
#[tokio::test(flavor = "multi_thread")]
async fn idle_slot_does_not_retain_wal() {
    let engine = Engine::PostgresPrepared;
    let setup = CdcSetup::new(engine, engine);
    let fixture = setup
        .start_idle()
        .await
        .expect("PostgreSQL is always available");
    let server = fixture.source_server.as_ref().expect("a server");
    let elsewhere = "CREATE TABLE IF NOT EXISTS elsewhere AS \
                     SELECT g, repeat('x', 500) FROM generate_series(1, 20000) g";
    server.exec(&[elsewhere]).await;
    let held = "SELECT (pg_wal_lsn_diff(pg_current_wal_lsn(), confirmed_flush_lsn) < 1000000)::text \
                FROM pg_replication_slots WHERE database = current_database()";
    until("the replication slot to advance", secs(90), || async {
        (query_strings(&fixture.source, held).await == ["true"]).then_some(())
    })
    .await;
    server.exec(&["DROP TABLE elsewhere"]).await;
    fixture.complete().await;
}

/// A paused job does not read its replication slot, but the cluster reports that the slot is still
/// needed.
#[tokio::test(flavor = "multi_thread")]
async fn slot_of_a_paused_job_cannot_be_dropped() {
    let engine = Engine::PostgresPrepared;
    let setup = CdcSetup::new(engine, engine);
    let fixture = setup
        .start_idle()
        .await
        .expect("PostgreSQL is always available");
    fixture.cluster.sterna(&["pause", "-j", JOB]).ok().await;
    let own =
        "SELECT slot_name::text FROM pg_replication_slots WHERE database = current_database()";
    let slots = query_strings(&fixture.source, own).await;
    let drop = ["operator", "slot", "drop", &fixture.source.url, &slots[0]];
    let refused = fixture.cluster.sterna(&drop).run().await;
    // The remedy uses the coordinator addresses that the user gave.
    let remedy = format!("sterna -C {} cancel -j {JOB}", fixture.cluster.addresses());
    let is_reported = refused.code == 7 && refused.stderr.contains(&remedy);
    assert!(is_reported, "{refused}");
    fixture.resume().await;
    fixture.complete().await;
}

async fn cancelled(engine: Engine) {
    let Some(fixture) = CdcSetup::new(engine, engine).start_caught_up().await else {
        return;
    };
    fixture.run_workload(20).await;
    fixture.cancel().await;
}

/// Prepares two source transactions during the copy, then commits one and rolls back the other
/// during CDC.
async fn prepared_while_copying(engine: Engine) {
    let setup = CdcSetup::new(engine, engine).setup_sql(change_log::xa_table);
    let hold = FaultHold::new();
    let stall = hold.at("worker-mid-load") + "@2";
    let setup = setup.worker_fault("w1", &stall).worker_fault("w2", &stall);
    let Some(mut fixture) = setup.start().await else {
        return;
    };
    fixture.until_logged("worker-mid-load").await;
    for (name, row) in [("one", 1), ("two", 2)] {
        fixture.prepare(name, row).await;
    }
    fixture.run_workload(30).await;
    hold.release();
    fixture.until_caught_up().await;
    fixture.run_workload(30).await;
    fixture.end_prepared("COMMIT", "one").await;
    fixture.end_prepared("ROLLBACK", "two").await;
    fixture.run_workload(30).await;
    let (seen, _) = fixture.drain_and_compare().await;
    println!("prepared while copying {}: {seen}", engine.name());
    fixture.complete().await;
}

macro_rules! engines {
    ($($name:ident: $what:ident, $engine:ident;)*) => {
        $(#[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            Box::pin($what(Engine::$engine)).await;
        })*
    };
}

engines! {
    cancelled_mariadb: cancelled, Mariadb;
    cancelled_postgres: cancelled, PostgresPrepared;
    cancelled_sqlite: cancelled, Sqlite;
    prepared_while_copying_mariadb: prepared_while_copying, Mariadb;
    prepared_while_copying_mysql9: prepared_while_copying, Mysql9;
    prepared_while_copying_postgres: prepared_while_copying, PostgresPrepared;
}
