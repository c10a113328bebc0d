//! Fault injection with real processes and database servers, for every engine and job phase, during
//! bulk copy, CDC and cutover. The tests in this file check the fixture without faults.

mod archived;
mod catchup;
pub mod cutover;
mod dataset;
mod embedded;
mod failover;
pub mod hands;
mod judge;
mod kinds;
mod large;
mod living;
mod matrix;
pub mod matter;
mod network;
mod outside;
mod phase;
mod points;
pub mod pool;
mod processes;
mod props;
mod resources;
mod rogue;
mod scene;
mod servers;
mod staging;
pub mod statements;
mod tally;

use phase::Phase;
use scene::{Engine, Scene};

use crate::harness::hold::Hold;

/// Runs a job without faults, as the baseline for the matrix.
async fn undisturbed(engine: Engine) {
    let started = std::time::Instant::now();
    let scene = Scene::builder(engine).coordinators(1).patient();
    let Some(scene) = scene.start().await else {
        return;
    };
    let began = started.elapsed();
    let report = scene.finish().await;
    println!(
        "{}: start {began:?}, all {:?}, {report:?}",
        engine.name(),
        started.elapsed()
    );
    assert_eq!(report.redone, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn undisturbed_mariadb() {
    undisturbed(Engine::Mariadb).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn undisturbed_mysql9() {
    undisturbed(Engine::Mysql9).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn undisturbed_postgres_prepared() {
    undisturbed(Engine::PostgresPrepared).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn undisturbed_postgres_held() {
    undisturbed(Engine::PostgresHeld).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn undisturbed_sqlite() {
    undisturbed(Engine::Sqlite).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_stands_at_the_point() {
    let scene = Scene::builder(Engine::Sqlite).hold(Phase::Load, 0);
    let mut scene = scene
        .until_let_go(Hold::at)
        .coordinators(1)
        .start()
        .await
        .expect("SQLite is always available");
    let worker = scene.reached().await;
    assert!(["w1", "w2"].contains(&worker.as_str()), "{worker}");
    scene.mark_strike();
    scene.go_on();
    let report = scene.finish().await;
    assert!(report.recovery.is_some());
}
