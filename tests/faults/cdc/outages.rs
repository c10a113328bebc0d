//! Process, network and server faults during CDC. The job must recover automatically or stop with
//! an error code.

use std::time::{Duration, Instant};

use serde_json::Value;
use test_support::network::fault_proxy::{Proxy, ProxyFault};
use test_support::wait::{secs, until};

use super::FaultOutcome;
use crate::cdc::fixture::{CdcFixture, CdcSetup, JOB};
use crate::faults::fixture::FaultReport;
use crate::faults::fixture::server_control::wait_duration;
use crate::faults::fixture::server_pool::Engine;
use crate::faults::points::{PointAction, PointCell, PointScenario};

/// Duration of a fault, longer than the fixture's lease.
const FAULT_DURATION: Duration = Duration::from_secs(4);
/// Free space left on a disk that is about to fill up.
const FREE_BYTES: u64 = 64 << 10;

/// Runs a CDC fault-point cell: w1 works alone until it reaches the armed point, then w2 joins and
/// CDC must continue.
pub async fn run_cdc_fault_point(cell: PointCell, armed: &str) -> Option<FaultReport> {
    let started = Instant::now();
    let setup = CdcSetup::new(cell.engine, cell.engine)
        .workers(1)
        .short_lease();
    let mut fixture = setup.worker_fault("w1", armed).start().await?;
    let reloads = cell.scenario == PointScenario::Reloads;
    if reloads {
        fixture.until_following().await;
        fixture.reload(&["bulk", "wl_seq"]).await;
    }
    fixture.until_logged(cell.fault.as_str()).await;
    match cell.action {
        PointAction::Exit => {
            until("w1 to end", secs(20), || {
                let exited = !fixture.worker("w1").is_running();
                async move { exited.then_some(()) }
            })
            .await;
            fixture.cluster.workers.clear();
            fixture.cluster.start_worker("w2", &[]);
        }
        PointAction::Stall => {
            fixture.worker("w1").signal("STOP");
            fixture.cluster.start_worker("w2", &[]);
            if reloads {
                fixture.until_reloaded().await
            } else {
                until_cdc_reassigned(&fixture, "w1").await
            }
            wait_duration(FAULT_DURATION).await;
            fixture.worker("w1").signal("CONT");
        }
        PointAction::LoseAnswer => fixture.cluster.start_worker("w2", &[]),
    }
    if reloads {
        fixture.until_reloaded().await;
    }
    fixture.until_caught_up().await;
    fixture.run_workload(60).await;
    fixture.drain_and_compare().await;
    fixture.complete().await;
    Some(FaultReport {
        redone: 0,
        partitions: 0,
        wall: started.elapsed(),
        recovery: None,
    })
}

async fn kill_worker(fixture: &mut CdcFixture, worker: &str) {
    fixture.worker(worker).kill().await;
    fixture.cluster.workers.retain(|w| w.name != worker);
}

/// Kills the worker that runs the CDC task, so that the other worker takes over.
pub async fn follower_killed(fixture: &mut CdcFixture) -> FaultOutcome {
    let worker = fixture.cdc_worker().await;
    kill_worker(fixture, &worker).await;
    FaultOutcome::GoesOn
}

/// Kills the CDC worker and starts a replacement, three times.
pub async fn follower_killed_thrice(fixture: &mut CdcFixture) -> FaultOutcome {
    for (new, rest) in [("w7", 15), ("w8", 40), ("w9", 5)] {
        let worker = fixture.cdc_worker().await;
        kill_worker(fixture, &worker).await;
        fixture.cluster.start_worker(new, &[]);
        fixture.run_workload(rest).await;
        until_cdc_reassigned(fixture, &worker).await;
    }
    FaultOutcome::GoesOn
}

/// Waits until a worker other than `old` runs the CDC task.
async fn until_cdc_reassigned(fixture: &CdcFixture, old: &str) {
    until("another worker to run the CDC task", secs(60), || async {
        (fixture.cdc_worker().await != old).then_some(())
    })
    .await;
}

/// Suspends the CDC worker until another takes over, and resumes it one lease later.
pub async fn follower_frozen(fixture: &mut CdcFixture) -> FaultOutcome {
    let worker = fixture.cdc_worker().await;
    fixture.worker(&worker).signal("STOP");
    until_cdc_reassigned(fixture, &worker).await;
    wait_duration(FAULT_DURATION).await;
    fixture.worker(&worker).signal("CONT");
    FaultOutcome::GoesOn
}

pub async fn follower_drained(fixture: &mut CdcFixture) -> FaultOutcome {
    let worker = fixture.cdc_worker().await;
    fixture.worker(&worker).signal("TERM");
    until_cdc_reassigned(fixture, &worker).await;
    FaultOutcome::GoesOn
}

pub async fn leader_killed(fixture: &mut CdcFixture) -> FaultOutcome {
    fixture.cluster.kill_leader().await;
    FaultOutcome::GoesOn
}

pub async fn leader_and_follower_killed(fixture: &mut CdcFixture) -> FaultOutcome {
    let worker = fixture.cdc_worker().await;
    kill_worker(fixture, &worker).await;
    fixture.cluster.kill_leader().await;
    FaultOutcome::GoesOn
}

pub async fn paused_and_resumed(fixture: &mut CdcFixture) -> FaultOutcome {
    fixture.cluster.sterna(&["pause", "-j", JOB]).ok().await;
    fixture.run_workload(60).await;
    fixture.resume().await;
    FaultOutcome::GoesOn
}

fn target_proxy(fixture: &CdcFixture) -> &Proxy {
    fixture.to_target.as_ref().expect("the fixture has proxies")
}

fn source_proxy(fixture: &CdcFixture) -> &Proxy {
    fixture.to_source.as_ref().expect("the fixture has proxies")
}

pub async fn target_cut(fixture: &mut CdcFixture) -> FaultOutcome {
    for _ in 0..3 {
        target_proxy(fixture).disconnect_all();
        fixture.run_workload(15).await;
    }
    FaultOutcome::GoesOn
}

pub async fn source_cut(fixture: &mut CdcFixture) -> FaultOutcome {
    for _ in 0..3 {
        source_proxy(fixture).disconnect_all();
        fixture.run_workload(15).await;
    }
    FaultOutcome::GoesOn
}

/// Applies `trap` to two commits on the target. Only the CDC worker commits there in this phase.
async fn trap_two_commits(fixture: &CdcFixture, trap: ProxyFault) {
    let proxy = target_proxy(fixture);
    proxy.arm_fault(b"COMMIT", trap);
    until("the first proxy trap to trigger", secs(60), || async {
        (proxy.triggered() >= 1).then_some(())
    })
    .await;
    proxy.arm_fault(b"COMMIT", trap);
    until("the second proxy trap to trigger", secs(90), || async {
        (proxy.triggered() >= 2).then_some(())
    })
    .await;
}

pub async fn commit_request_lost(fixture: &mut CdcFixture) -> FaultOutcome {
    trap_two_commits(fixture, ProxyFault::LoseRequest).await;
    FaultOutcome::GoesOn
}

pub async fn commit_unanswered(fixture: &mut CdcFixture) -> FaultOutcome {
    trap_two_commits(fixture, ProxyFault::LoseAnswer).await;
    FaultOutcome::GoesOn
}

/// Withholds the response to a COMMIT with the connection open, then cuts the connection.
pub async fn commit_silent(fixture: &mut CdcFixture) -> FaultOutcome {
    let proxy = target_proxy(fixture);
    proxy.arm_fault(b"COMMIT", ProxyFault::Silence);
    until("the proxy trap to trigger", secs(60), || async {
        (proxy.triggered() >= 1).then_some(())
    })
    .await;
    wait_duration(FAULT_DURATION).await;
    proxy.disconnect_all();
    FaultOutcome::GoesOn
}

/// Waits for the armed `follow-after-commit` fault point, which every CDC task passes.
pub async fn commit_taken_for_lost(fixture: &mut CdcFixture) -> FaultOutcome {
    fixture.until_logged("follow-after-commit").await;
    FaultOutcome::GoesOn
}

pub async fn target_killed(fixture: &mut CdcFixture) -> FaultOutcome {
    fixture.target_server().kill();
    fixture.target_server().run().await;
    FaultOutcome::GoesOn
}

pub async fn target_restarted(fixture: &mut CdcFixture) -> FaultOutcome {
    fixture.target_server().stop().await;
    fixture.target_server().run().await;
    FaultOutcome::GoesOn
}

pub async fn source_killed(fixture: &mut CdcFixture) -> FaultOutcome {
    fixture.source_server().kill();
    fixture.source_server().run().await;
    FaultOutcome::GoesOn
}

pub async fn source_restarted(fixture: &mut CdcFixture) -> FaultOutcome {
    fixture.source_server().stop().await;
    fixture.source_server().run().await;
    FaultOutcome::GoesOn
}

pub async fn both_killed(fixture: &mut CdcFixture) -> FaultOutcome {
    fixture.target_server().kill();
    fixture.source_server().kill();
    fixture.source_server().run().await;
    fixture.target_server().run().await;
    FaultOutcome::GoesOn
}

/// Fills the target's disk, then frees it. The job may wait for space, or fail with an error code
/// and continue after `resume`.
pub async fn target_full(fixture: &mut CdcFixture) -> FaultOutcome {
    let disk = fixture
        .disk
        .as_ref()
        .expect("the fixture has a size-limited disk");
    disk.limit_free_space(FREE_BYTES);
    fixture.workload().run_big_transaction().await;
    wait_duration(FAULT_DURATION).await;
    disk.restore_size();
    if fixture.from == Engine::Mariadb || fixture.from == Engine::PostgresPrepared {
        // A server that could not write its own log may have exited.
        fixture.target_server().kill_if_running();
        fixture.target_server().run().await;
    }
    let settled = |status: &Value| status["phase"] == "Failed" || status["phase"] == "Following";
    let status = fixture
        .status_when("the job to fail or continue", settled)
        .await;
    if status["phase"] == "Failed" {
        assert!(status["failure"]["code"].is_string(), "{status:#}");
        fixture.resume().await;
    }
    FaultOutcome::GoesOn
}
