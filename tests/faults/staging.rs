//! Drives a real cluster to a fault point, applies the cell's action and runs the job to its end. A
//! process that exited is restarted without the fault.
//!
//! For a stall, the process also receives SIGSTOP as soon as it logs the point. It is resumed after
//! its lease has expired or an election could have finished, so that it continues from exactly that
//! point with stale state.

use std::fmt;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::dataset::CHUNKS;
use super::hands::start_again;
use super::judge;
use super::living;
use super::points::{Action, Cell, Way};
use super::scene::{Builder, Report, Scene};
use crate::harness::asks::Question;
use crate::harness::lab::Database;
use crate::harness::leftovers::none_in_sqlite;
use crate::harness::wait::{pause, secs, until};

/// Length of a stall, enough for the test to notice it and send SIGSTOP on a busy machine.
const STALL_MS: u64 = 3_000;
/// A duration above the longest election timeout.
const ELECTION: Duration = Duration::from_secs(3);
/// Name of the additional job that triggers the fault point after a submission.
const SECOND: &str = "second";
/// The exit status of a command that finds no leader.
const NO_LEADER: i32 = 20;
const DONE: Duration = Duration::from_secs(600);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Result of a fault-point cell.
pub struct Outcome {
    process: String,
    report: Report,
}

impl fmt::Display for Outcome {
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
pub async fn hit(cell: Cell) -> Option<Outcome> {
    if let Way::Living { .. } | Way::Reloads = cell.way {
        let nth = match cell.way {
            Way::Living { nth } => nth,
            _ => 1,
        };
        let armed = format!("{}@{nth}", armed(cell));
        let report = Box::pin(living::at_point(cell, &armed)).await?;
        let process = "w1".to_owned();
        return Some(Outcome { process, report });
    }
    let (mut scene, process) = match cell.way {
        Way::Worker { nth } => {
            let armed = format!("{}@{nth}", armed(cell));
            Box::pin(by_worker(cell, &armed)).await?
        }
        Way::GivesUp => {
            let armed = format!("worker-before-prepare=lose-answer,{}", armed(cell));
            Box::pin(by_worker(cell, &armed)).await?
        }
        Way::Follows => Box::pin(by_follower(cell)).await?,
        Way::Submits => Box::pin(by_submission(cell)).await?,
        Way::Coordinator { count } => Box::pin(by_coordinator(cell, count)).await?,
        Way::Elects => Box::pin(by_election(cell)).await?,
        Way::Wiped => Box::pin(by_wiped(cell)).await?,
        Way::Living { .. } | Way::Reloads | Way::CutsOver => return None,
    };
    let job = scene.job.clone();
    see_through(&mut scene, &job).await;
    if scene.cluster.coordinators.len() > 1 {
        let settled = |peer: &Value| peer["state"] == "leader" || peer["state"] == "follower";
        let all = |peers: &[Value]| peers.iter().all(settled);
        scene.cluster.until_peers("all coordinators to rejoin", all).await;
    }
    let report = Box::pin(scene.finish()).await;
    Some(Outcome { process, report })
}

/// Returns the `STERNA_FAULT` entry for the cell's point and action.
fn armed(cell: Cell) -> String {
    match cell.action {
        Action::Exit => format!("{}=exit", cell.fault),
        Action::Stall => format!("{}=stall:{STALL_MS}", cell.fault),
        Action::LoseAnswer => format!("{}=lose-answer", cell.fault),
    }
}

fn builder(cell: Cell, coordinators: usize) -> Builder {
    Scene::builder(cell.engine).coordinators(coordinators)
}

/// Waits until a process logs the cell's fault point, and returns the process name.
async fn at_point(scene: &Scene, cell: Cell) -> String {
    scene.reached_one_of(&[cell.fault.as_str()], &[]).await
}

/// Lets w1 work alone until it reaches the point, then starts w2.
async fn by_worker(cell: Cell, armed: &str) -> Option<(Scene, String)> {
    let builder = builder(cell, 1).workers(1).worker_env("w1", armed);
    let mut scene = Box::pin(builder.start()).await?;
    struck(&mut scene, cell, "w1", "w2").await;
    Some((scene, "w1".to_owned()))
}

/// Lets w1 exit with a prepared transaction, so that w2 reaches the point while taking over. Then
/// starts w3.
async fn by_follower(cell: Cell) -> Option<(Scene, String)> {
    let dies = "worker-after-prepare=exit";
    let builder = builder(cell, 1).workers(1).worker_env("w1", dies);
    let mut scene = Box::pin(builder.start()).await?;
    scene.reached_one_of(&["worker-after-prepare"], &[]).await;
    start_worker(&mut scene, "w2", &armed(cell));
    struck(&mut scene, cell, "w2", "w3").await;
    Some((scene, "w2".to_owned()))
}

/// Waits until `worker` reaches the point, completes the cell's action, and starts `other` to take
/// over.
async fn struck(scene: &mut Scene, cell: Cell, worker: &str, other: &str) {
    let there = at_point(scene, cell).await;
    assert_eq!(there, worker);
    scene.mark_strike();
    match cell.action {
        Action::Exit => {
            let what = format!("{worker} to exit at {}", cell.fault);
            let process = std::sync::Mutex::new(scene.cluster.worker(worker));
            until(&what, secs(20), || {
                let mut process = process.lock().expect("one task");
                let gone = (!process.is_running()).then_some(());
                async move { gone }
            })
            .await;
            start_worker(scene, other, "");
            start_worker(scene, worker, "");
        }
        Action::Stall => {
            scene.cluster.worker(worker).signal("STOP");
            start_worker(scene, other, "");
            until_lost(scene, worker).await;
            scene.cluster.worker(worker).signal("CONT");
        }
        Action::LoseAnswer => start_worker(scene, other, ""),
    }
}

fn start_worker(scene: &mut Scene, name: &str, fault: &str) {
    scene.cluster.workers.retain(|worker| worker.name != name);
    scene.cluster.start_worker(name, &[("STERNA_FAULT", fault)]);
}

/// Waits until the cluster reports that the lease of `worker` has expired.
async fn until_lost(scene: &Scene, worker: &str) {
    let cluster = &scene.cluster;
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
async fn by_submission(cell: Cell) -> Option<(Scene, String)> {
    let mut scene = Box::pin(builder(cell, 3).workers(0).start()).await?;
    restart_all(&mut scene, &armed(cell)).await;
    scene.cluster.leader().await;
    let path = scene.cluster.dir.file(SECOND);
    let (source, target) = (scene.source.url.clone(), format!("sqlite:{path}"));
    let told = { &scene.cluster }.apply(SECOND, &source, &target, CHUNKS);
    let told = told.await;
    let process = at_point(&scene, cell).await;
    let known = told.code == 0 || (told.code == NO_LEADER && cell.action == Action::Exit);
    assert!(known, "{told}");
    stand_still(&mut scene, cell, &process).await;
    for name in ["w1", "w2"] {
        start_worker(&mut scene, name, "");
    }
    see_through(&mut scene, SECOND).await;
    let finished = scene.cluster.wait_completed(SECOND, DONE).await;
    finished.expect_ok();
    let target = Database {
        kind: cell.engine.kind(),
        url: target,
        name: path.clone(),
    };
    judge::databases(&scene.source, &target).await;
    none_in_sqlite(&path).await;
    Some((scene, process))
}

/// Submits the job without workers, restarts all coordinators with the fault armed, and then starts
/// the workers.
async fn by_coordinator(cell: Cell, count: usize) -> Option<(Scene, String)> {
    let mut scene = Box::pin(builder(cell, count).workers(0).start()).await?;
    restart_all(&mut scene, &armed(cell)).await;
    for name in ["w1", "w2"] {
        start_worker(&mut scene, name, "");
    }
    let process = at_point(&scene, cell).await;
    scene.mark_strike();
    stand_still(&mut scene, cell, &process).await;
    Some((scene, process))
}

/// Restarts the followers with the fault armed. The leader stays down, because it would otherwise
/// resume without an election.
async fn by_election(cell: Cell) -> Option<(Scene, String)> {
    let mut scene = Box::pin(builder(cell, 3).workers(0).start()).await?;
    let leader = scene.cluster.leader().await;
    restart_all_but(&mut scene, Some(&leader), &armed(cell)).await;
    for name in ["w1", "w2"] {
        start_worker(&mut scene, name, "");
    }
    let process = at_point(&scene, cell).await;
    scene.mark_strike();
    stand_still(&mut scene, cell, &process).await;
    Some((scene, process))
}

/// Deletes a follower's state during the job and restarts it with the fault armed.
async fn by_wiped(cell: Cell) -> Option<(Scene, String)> {
    let mut scene = Box::pin(builder(cell, 3).workers(0).start()).await?;
    restart_all(&mut scene, "").await;
    for name in ["w1", "w2"] {
        start_worker(&mut scene, name, "");
    }
    let under_way = |status: &Value| status["partitions"]["committed"].as_u64() >= Some(8);
    let reached = { &scene.cluster }.until_status(&scene.job, "enough Raft log entries for compaction", secs(60), under_way);
    reached.await;
    let leader = scene.cluster.leader().await;
    let others = 0..scene.cluster.coordinators.len();
    let index = { others.into_iter() }
        .find(|i| scene.cluster.coordinators[*i].name != leader)
        .expect("the cluster has a follower");
    kill_coordinator(&mut scene, index).await;
    let data = { &scene.cluster.dir }.file(&scene.cluster.coordinators[index].name);
    std::fs::remove_dir_all(&data).expect("the state directory exists");
    let armed = armed(cell);
    scene
        .cluster
        .set_coordinator_env(&[("STERNA_FAULT", &armed)]);
    scene.cluster.start_coordinator(index);
    scene.cluster.set_coordinator_env(&[]);
    let process = at_point(&scene, cell).await;
    stand_still(&mut scene, cell, &process).await;
    Some((scene, process))
}

async fn kill_coordinator(scene: &mut Scene, index: usize) {
    let process = scene.cluster.coordinators[index].process.take();
    process.expect("it runs").kill().await;
}

/// Kills every coordinator and starts it again with `fault`, and with snapshots every few entries.
async fn restart_all(scene: &mut Scene, fault: &str) {
    restart_all_but(scene, None, fault).await;
}

async fn restart_all_but(scene: &mut Scene, but: Option<&str>, fault: &str) {
    let often = ["--snapshot-every", "8"].map(str::to_owned);
    scene.cluster.coordinator_args.extend(often);
    scene
        .cluster
        .set_coordinator_env(&[("STERNA_FAULT", fault)]);
    for index in 0..scene.cluster.coordinators.len() {
        kill_coordinator(scene, index).await;
    }
    for index in 0..scene.cluster.coordinators.len() {
        if but != Some(scene.cluster.coordinators[index].name.as_str()) {
            scene.cluster.start_coordinator(index);
        }
    }
    scene.cluster.set_coordinator_env(&[]);
}

/// If the action is a stall, suspends the coordinator for longer than an election takes.
async fn stand_still(scene: &mut Scene, cell: Cell, name: &str) {
    if cell.action != Action::Stall {
        return;
    }
    let index = scene.cluster.index_of(name).expect("a coordinator");
    let process = { &scene.cluster.coordinators[index].process }.as_ref();
    let process = process.expect("it runs");
    process.signal("STOP");
    let stopped = Instant::now();
    until("an election to pass", secs(30), || async {
        (stopped.elapsed() > ELECTION).then_some(())
    })
    .await;
    process.signal("CONT");
}

/// Restarts exited coordinators until the job ends.
async fn see_through(scene: &mut Scene, job: &str) {
    let started = Instant::now();
    loop {
        start_again(scene);
        let status = scene.cluster.asked(Question::Job(job)).await;
        let phase = status
            .as_ref()
            .map_or(&Value::Null, |status| &status["phase"]);
        if ["Completed", "Failed", "Cancelled"]
            .iter()
            .any(|end| phase == end)
        {
            return;
        }
        assert!(started.elapsed() < DONE, "the job did not end in time: {status:?}");
        pause(LOOK_EVERY).await;
    }
}
