//! Fault injection with real processes and database servers, for every engine and job phase, during
//! bulk copy, CDC and cutover. The tests in this file check the fixture without faults.

mod backup_restore;
pub(crate) mod cdc;
pub(crate) mod cutover;
mod failover;
pub(crate) mod fixture;
pub(crate) mod injection;
mod large_table;
mod matrix;
mod matrix_summary;
mod points;
mod stale_create_task;
mod support_selftest;

use test_support::processes::fault_hold::FaultHold;

use self::fixture::phase::Phase;
use self::fixture::{Engine, FaultFixture};

/// Runs a job without faults, as the baseline for the matrix.
async fn run_baseline(engine: Engine) {
    let started = std::time::Instant::now();
    let fixture = FaultFixture::builder(engine)
        .coordinators(1)
        .with_default_lease();
    let Some(fixture) = fixture.start().await else {
        return;
    };
    let startup = started.elapsed();
    let report = fixture.finish().await;
    println!(
        "{}: start {startup:?}, all {:?}, {report:?}",
        engine.name(),
        started.elapsed()
    );
    assert_eq!(report.redone, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn baseline_on_mariadb() {
    run_baseline(Engine::Mariadb).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn baseline_on_mysql9() {
    run_baseline(Engine::Mysql9).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn baseline_on_postgres_prepared() {
    run_baseline(Engine::PostgresPrepared).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn baseline_on_postgres_held() {
    run_baseline(Engine::PostgresHeld).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn baseline_on_sqlite() {
    run_baseline(Engine::Sqlite).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_pauses_at_the_fault_point() {
    let fixture = FaultFixture::builder(Engine::Sqlite).hold(Phase::Load, 0);
    let mut fixture = fixture
        .hold_until_released(FaultHold::at)
        .coordinators(1)
        .start()
        .await
        .expect("SQLite is always available");
    let worker = fixture.until_paused().await;
    assert!(["w1", "w2"].contains(&worker.as_str()), "{worker}");
    fixture.record_fault_time();
    fixture.release_hold();
    let report = fixture.finish().await;
    assert!(report.recovery.is_some());
}
