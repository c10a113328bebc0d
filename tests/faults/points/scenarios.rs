//! Drives a real cluster to a fault point, applies the cell's action and runs the job to its end. A
//! process that exited is restarted without the fault.
//!
//! For a stall, the process also receives SIGSTOP as soon as it logs the point. It is resumed after
//! its lease has expired or an election could have finished, so that it continues from exactly that
//! point with stale state.

use std::fmt;
use std::time::{Duration, Instant};

use serde_json::Value;
use test_support::oracle::leftovers::none_in_sqlite;
use test_support::processes::admin_client::AdminQuery;
use test_support::test_env::Database;
use test_support::wait::{pause, secs, until};

use super::{PointAction, PointCell, PointScenario};
use crate::faults::cdc::outages;
use crate::faults::fixture::dataset::CHUNKS;
use crate::faults::fixture::server_control::restart_exited_coordinators;
use crate::faults::fixture::{FaultFixture, FaultFixtureBuilder, FaultReport, assertions};

/// Length of a stall, enough for the test to notice it and send SIGSTOP on a busy machine.
const STALL_MS: u64 = 3_000;
/// A duration above the longest election timeout.
const ELECTION_WAIT: Duration = Duration::from_secs(3);
/// Name of the additional job that triggers the fault point after a submission.
const SECOND_JOB: &str = "second";
/// The exit status of a command that finds no leader.
const EXIT_NO_LEADER: i32 = 20;
const JOB_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Result of a fault-point cell.
pub struct PointOutcome {
    process: String,
    report: FaultReport,
}

impl fmt::Display for PointOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (redone, partitions) = (self.report.redone, self.report.partitions);
        write!(
            f,
            "hit by {}, verified after {:.1} s, redone {redone} of {partitions}",
            self.process,
            self.report.wall.as_secs_f64()
        )
    }
}

/// Runs one cell. Returns `None` if its engine is disabled.
pub async fn run_point_cell(cell: PointCell) -> Option<PointOutcome> {
    if let PointScenario::Living { .. } | PointScenario::Reloads = cell.scenario {
        let nth = match cell.scenario {
            PointScenario::Living { nth } => nth,
            _ => 1,
        };
        let armed = format!("{}@{nth}", fault_spec(cell));
        let report = Box::pin(outages::run_cdc_fault_point(cell, &armed)).await?;
        let process = "w1".to_owned();
        return Some(PointOutcome { process, report });
    }
    let (mut fixture, process) = match cell.scenario {
        PointScenario::Worker { nth } => {
            let armed = format!("{}@{nth}", fault_spec(cell));
            Box::pin(trigger_in_worker(cell, &armed)).await?
        }
        PointScenario::GivesUp => {
            let armed = format!("worker-before-prepare=lose-answer,{}", fault_spec(cell));
            Box::pin(trigger_in_worker(cell, &armed)).await?
        }
        PointScenario::Follows => Box::pin(trigger_in_takeover(cell)).await?,
        PointScenario::Submits => Box::pin(trigger_in_submission(cell)).await?,
        PointScenario::Coordinator { count } => {
            Box::pin(trigger_in_coordinator(cell, count)).await?
        }
        PointScenario::Elects => Box::pin(trigger_in_election(cell)).await?,
        PointScenario::Wiped => Box::pin(trigger_in_wiped_follower(cell)).await?,
        PointScenario::Living { .. } | PointScenario::Reloads | PointScenario::CutsOver => {
            return None;
        }
    };
    let job = fixture.job.clone();
    supervise_until_end(&mut fixture, &job).await;
    if fixture.cluster.coordinators.len() > 1 {
        let settled = |peer: &Value| peer["state"] == "leader" || peer["state"] == "follower";
        let all = |peers: &[Value]| peers.iter().all(settled);
        fixture
            .cluster
            .wait_peers("all coordinators to rejoin", all)
            .await;
    }
    let report = Box::pin(fixture.finish()).await;
    Some(PointOutcome { process, report })
}

/// Returns the `STERNA_FAULT` entry for the cell's point and action.
fn fault_spec(cell: PointCell) -> String {
    match cell.action {
        PointAction::Exit => format!("{}=exit", cell.fault),
        PointAction::Stall => format!("{}=stall:{STALL_MS}", cell.fault),
        PointAction::LoseAnswer => format!("{}=lose-answer", cell.fault),
    }
}

fn builder(cell: PointCell, coordinators: usize) -> FaultFixtureBuilder {
    FaultFixture::builder(cell.engine).coordinators(coordinators)
}

/// Waits until a process logs the cell's fault point, and returns the process name.
async fn until_point_reached(fixture: &FaultFixture, cell: PointCell) -> String {
    fixture.until_paused_at(&[cell.fault.as_str()], &[]).await
}

/// Lets w1 work alone until it reaches the point, then starts w2.
async fn trigger_in_worker(cell: PointCell, armed: &str) -> Option<(FaultFixture, String)> {
    let builder = builder(cell, 1).workers(1).worker_fault("w1", armed);
    let mut fixture = Box::pin(builder.start()).await?;
    apply_worker_action(&mut fixture, cell, "w1", "w2").await;
    Some((fixture, "w1".to_owned()))
}

/// Lets w1 exit with a prepared transaction, so that w2 reaches the point while taking over. Then
/// starts w3.
async fn trigger_in_takeover(cell: PointCell) -> Option<(FaultFixture, String)> {
    let dies = "worker-after-prepare=exit";
    let builder = builder(cell, 1).workers(1).worker_fault("w1", dies);
    let mut fixture = Box::pin(builder.start()).await?;
    fixture
        .until_paused_at(&["worker-after-prepare"], &[])
        .await;
    start_worker(&mut fixture, "w2", &fault_spec(cell));
    apply_worker_action(&mut fixture, cell, "w2", "w3").await;
    Some((fixture, "w2".to_owned()))
}

/// Waits until `worker` reaches the point, completes the cell's action, and starts `other` to take
/// over.
async fn apply_worker_action(
    fixture: &mut FaultFixture,
    cell: PointCell,
    worker: &str,
    other: &str,
) {
    let paused = until_point_reached(fixture, cell).await;
    assert_eq!(paused, worker);
    fixture.record_fault_time();
    match cell.action {
        PointAction::Exit => {
            let what = format!("{worker} to exit at {}", cell.fault);
            let process = std::sync::Mutex::new(fixture.cluster.worker(worker));
            until(&what, secs(20), || {
                let mut process = process.lock().expect("one task");
                let exited = (!process.is_running()).then_some(());
                async move { exited }
            })
            .await;
            start_worker(fixture, other, "");
            start_worker(fixture, worker, "");
        }
        PointAction::Stall => {
            fixture.cluster.worker(worker).signal("STOP");
            start_worker(fixture, other, "");
            until_lost(fixture, worker).await;
            fixture.cluster.worker(worker).signal("CONT");
        }
        PointAction::LoseAnswer => start_worker(fixture, other, ""),
    }
}

fn start_worker(fixture: &mut FaultFixture, name: &str, fault: &str) {
    fixture.cluster.workers.retain(|worker| worker.name != name);
    fixture
        .cluster
        .start_worker(name, &[("STERNA_FAULT", fault)]);
}

/// Waits until the cluster reports that the lease of `worker` has expired.
async fn until_lost(fixture: &FaultFixture, worker: &str) {
    let cluster = &fixture.cluster;
    until(&format!("{worker} to be lost"), secs(60), || async {
        let finished = cluster.sterna(&["events", "-o", "json"]).run().await;
        let lost = finished.stdout.lines().any(|line| {
            let event: Value = serde_json::from_str(line).unwrap_or_default();
            event["event"] == "worker_lost" && event["name"] == worker
        });
        lost.then_some(())
    })
    .await;
}

/// Submits a second job. Whatever response the client gets, that job must exist and complete.
async fn trigger_in_submission(cell: PointCell) -> Option<(FaultFixture, String)> {
    let mut fixture = Box::pin(builder(cell, 3).workers(0).start()).await?;
    restart_all(&mut fixture, &fault_spec(cell)).await;
    fixture.cluster.leader().await;
    let path = fixture.cluster.dir.file(SECOND_JOB);
    let (source, target) = (fixture.source.url.clone(), format!("sqlite:{path}"));
    let applied = { &fixture.cluster }.apply(SECOND_JOB, &source, &target, CHUNKS);
    let applied = applied.await;
    let process = until_point_reached(&fixture, cell).await;
    let known =
        applied.code == 0 || (applied.code == EXIT_NO_LEADER && cell.action == PointAction::Exit);
    assert!(known, "{applied}");
    suspend_if_stalled(&mut fixture, cell, &process).await;
    for name in ["w1", "w2"] {
        start_worker(&mut fixture, name, "");
    }
    supervise_until_end(&mut fixture, SECOND_JOB).await;
    let finished = fixture
        .cluster
        .wait_completed(SECOND_JOB, JOB_TIMEOUT)
        .await;
    finished.expect_ok();
    let target = Database {
        kind: cell.engine.kind(),
        url: target,
        name: path.clone(),
    };
    assertions::assert_databases_equal(&fixture.source, &target).await;
    none_in_sqlite(&path).await;
    Some((fixture, process))
}

/// Submits the job without workers, restarts all coordinators with the fault armed, and then starts
/// the workers.
async fn trigger_in_coordinator(cell: PointCell, count: usize) -> Option<(FaultFixture, String)> {
    let mut fixture = Box::pin(builder(cell, count).workers(0).start()).await?;
    restart_all(&mut fixture, &fault_spec(cell)).await;
    for name in ["w1", "w2"] {
        start_worker(&mut fixture, name, "");
    }
    let process = until_point_reached(&fixture, cell).await;
    fixture.record_fault_time();
    suspend_if_stalled(&mut fixture, cell, &process).await;
    Some((fixture, process))
}

/// Restarts the followers with the fault armed. The leader stays down, because it would otherwise
/// resume without an election.
async fn trigger_in_election(cell: PointCell) -> Option<(FaultFixture, String)> {
    let mut fixture = Box::pin(builder(cell, 3).workers(0).start()).await?;
    let leader = fixture.cluster.leader().await;
    restart_all_but(&mut fixture, Some(&leader), &fault_spec(cell)).await;
    for name in ["w1", "w2"] {
        start_worker(&mut fixture, name, "");
    }
    let process = until_point_reached(&fixture, cell).await;
    fixture.record_fault_time();
    suspend_if_stalled(&mut fixture, cell, &process).await;
    Some((fixture, process))
}

/// Deletes a follower's state during the job and restarts it with the fault armed.
async fn trigger_in_wiped_follower(cell: PointCell) -> Option<(FaultFixture, String)> {
    let mut fixture = Box::pin(builder(cell, 3).workers(0).start()).await?;
    restart_all(&mut fixture, "").await;
    for name in ["w1", "w2"] {
        start_worker(&mut fixture, name, "");
    }
    let has_progress = |status: &Value| status["partitions"]["committed"].as_u64() >= Some(8);
    let reached = { &fixture.cluster }.wait_status(
        &fixture.job,
        "enough Raft log entries for compaction",
        secs(60),
        has_progress,
    );
    reached.await;
    let leader = fixture.cluster.leader().await;
    let others = 0..fixture.cluster.coordinators.len();
    let index = { others.into_iter() }
        .find(|i| fixture.cluster.coordinators[*i].name != leader)
        .expect("the cluster has a follower");
    kill_coordinator(&mut fixture, index).await;
    let data = { &fixture.cluster.dir }.file(&fixture.cluster.coordinators[index].name);
    std::fs::remove_dir_all(&data).expect("the state directory exists");
    let armed = fault_spec(cell);
    fixture
        .cluster
        .set_coordinator_env(&[("STERNA_FAULT", &armed)]);
    fixture.cluster.start_coordinator(index);
    fixture.cluster.set_coordinator_env(&[]);
    let process = until_point_reached(&fixture, cell).await;
    suspend_if_stalled(&mut fixture, cell, &process).await;
    Some((fixture, process))
}

async fn kill_coordinator(fixture: &mut FaultFixture, index: usize) {
    let process = fixture.cluster.coordinators[index].process.take();
    process.expect("the process runs").kill().await;
}

/// Kills every coordinator and starts it again with `fault`, and with snapshots every few entries.
async fn restart_all(fixture: &mut FaultFixture, fault: &str) {
    restart_all_but(fixture, None, fault).await;
}

async fn restart_all_but(fixture: &mut FaultFixture, but: Option<&str>, fault: &str) {
    let often = ["--snapshot-every", "8"].map(str::to_owned);
    fixture.cluster.coordinator_args.extend(often);
    fixture
        .cluster
        .set_coordinator_env(&[("STERNA_FAULT", fault)]);
    for index in 0..fixture.cluster.coordinators.len() {
        kill_coordinator(fixture, index).await;
    }
    for index in 0..fixture.cluster.coordinators.len() {
        if but != Some(fixture.cluster.coordinators[index].name.as_str()) {
            fixture.cluster.start_coordinator(index);
        }
    }
    fixture.cluster.set_coordinator_env(&[]);
}

/// If the action is a stall, suspends the coordinator for longer than an election takes.
async fn suspend_if_stalled(fixture: &mut FaultFixture, cell: PointCell, name: &str) {
    if cell.action != PointAction::Stall {
        return;
    }
    let index = fixture.cluster.index_of(name).expect("a coordinator");
    let process = { &fixture.cluster.coordinators[index].process }.as_ref();
    let process = process.expect("the process runs");
    process.signal("STOP");
    let stopped = Instant::now();
    until("an election to pass", secs(30), || async {
        (stopped.elapsed() > ELECTION_WAIT).then_some(())
    })
    .await;
    process.signal("CONT");
}

/// Restarts exited coordinators until the job ends.
async fn supervise_until_end(fixture: &mut FaultFixture, job: &str) {
    let started = Instant::now();
    loop {
        restart_exited_coordinators(fixture);
        let status = fixture.cluster.query(AdminQuery::Job(job)).await;
        let phase = status
            .as_ref()
            .map_or(&Value::Null, |status| &status["phase"]);
        if ["Completed", "Failed", "Cancelled"]
            .iter()
            .any(|end| phase == end)
        {
            return;
        }
        assert!(
            started.elapsed() < JOB_TIMEOUT,
            "the job did not end in time: {status:?}"
        );
        pause(POLL_INTERVAL).await;
    }
}
