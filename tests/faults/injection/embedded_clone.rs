//! Kills a single-process `sterna clone` at a phase's fault point and checks that running the same
//! command again completes the job.

use std::time::Instant;

use test_support::processes::sterna_command::{Sterna, TestDir};
use test_support::test_env::Database;
use test_support::wait::{secs, until};

use crate::faults::fixture::phase::Phase;
use crate::faults::fixture::server_pool::{self, Engine, PooledPair};
use crate::faults::fixture::{FaultReport, assertions, dataset};

/// Runs one matrix cell. Returns `None` if the engine is unavailable.
pub async fn run(engine: Engine, phase: Phase, nth: u32) -> Option<FaultReport> {
    let dir = TestDir::new();
    let lent = server_pool::acquire_pair(engine, dir.path()).await?;
    let target = create_target(engine, &lent, &dir).await;
    let points = phase.points().iter();
    let armed: Vec<String> = points
        .map(|point| format!("{point}=stall:60000@{nth}"))
        .collect();
    let started = Instant::now();
    let command = || {
        let state = dir.file("state");
        Sterna::new(dir.path(), &["clone", &lent.source.url, &target.url])
            .args(&["--state-dir", &state, "--progress", "none", "-o", "json"])
            .args(&["--partition-size", dataset::PARTITION_SIZE, "--no-replay"])
    };
    // By default the command logs only errors.
    let running = command().env("STERNA_LOG", "warn");
    let running = running.env("STERNA_FAULT", &armed.join(","));
    let mut running = running.named("first").spawn();
    until(&format!("the clone at {armed:?}"), secs(60), || async {
        running.err().contains("fault point stalls").then_some(())
    })
    .await;
    let struck = Instant::now();
    running.kill().await;
    let finished = command().named("second").ok().await;
    let report = finished.json();
    assert_eq!(report["verified"], true, "{report:#}");
    assert_eq!(
        report["partitions"]["committed"],
        report["partitions"]["total"]
    );
    assertions::assert_databases_equal(&lent.source, &target).await;
    assert_eq!(
        server_pool::database_checksum(&lent.source).await,
        lent.source_checksum,
        "the source was changed"
    );
    server_pool::assert_clean(&lent.servers, &lent.source, &target).await;
    let report = FaultReport {
        redone: report["partitions"]["redone"].as_u64().unwrap_or_default(),
        partitions: report["partitions"]["total"].as_u64().expect("a count"),
        wall: started.elapsed(),
        recovery: Some(struck.elapsed()),
    };
    lent.release(&target).await;
    Some(report)
}

async fn create_target(engine: Engine, lent: &PooledPair, dir: &TestDir) -> Database {
    match engine {
        Engine::Sqlite => {
            let path = dir.file("target.db");
            Database {
                kind: engine.kind(),
                url: format!("sqlite:{path}"),
                name: path,
            }
        }
        _ => {
            lent.create_target(&server_pool::unique_database_name())
                .await
        }
    }
}
