//! Process, network and server faults during CDC. The job must recover automatically or stop with
//! an error code.

use std::time::{Duration, Instant};

use serde_json::Value;

use super::catchup::End;
use super::hands::pass;
use super::points::{Action, Cell, Way};
use super::pool::Engine;
use super::scene::Report;
use crate::follow::living::{JOB, Living, Set};
use crate::harness::proxy::{Proxy, Trap};
use crate::harness::wait::{secs, until};

/// Duration of a fault, longer than the fixture's lease.
const LONG: Duration = Duration::from_secs(4);
/// Free space left on a disk that is about to fill up.
const LEFT: u64 = 64 << 10;

/// Runs a CDC fault-point cell: w1 works alone until it reaches the armed point, then w2 joins and
/// CDC must continue.
pub async fn at_point(cell: Cell, armed: &str) -> Option<Report> {
    let started = Instant::now();
    let set = Set::new(cell.engine, cell.engine).workers(1).impatient();
    let mut living = set.armed("w1", armed).start().await?;
    let reloads = cell.way == Way::Reloads;
    if reloads {
        living.until_following().await;
        living.reload(&["bulk", "wl_seq"]).await;
    }
    living.until_says(cell.fault.as_str()).await;
    match cell.action {
        Action::Exit => {
            until("w1 to end", secs(20), || {
                let gone = !living.worker("w1").is_running();
                async move { gone.then_some(()) }
            })
            .await;
            living.cluster.workers.clear();
            living.cluster.start_worker("w2", &[]);
        }
        Action::Stall => {
            living.worker("w1").signal("STOP");
            living.cluster.start_worker("w2", &[]);
            if reloads {
                living.until_reloaded().await
            } else {
                follows_again(&living, "w1").await
            }
            pass(LONG).await;
            living.worker("w1").signal("CONT");
        }
        Action::LoseAnswer => living.cluster.start_worker("w2", &[]),
    }
    if reloads {
        living.until_reloaded().await;
    }
    living.until_caught_up().await;
    living.live_on(60).await;
    living.settle().await;
    living.complete().await;
    Some(Report {
        redone: 0,
        partitions: 0,
        wall: started.elapsed(),
        recovery: None,
    })
}

async fn kill(living: &mut Living, worker: &str) {
    living.worker(worker).kill().await;
    living.cluster.workers.retain(|w| w.name != worker);
}

/// Kills the worker that runs the CDC task, so that the other worker takes over.
pub async fn follower_killed(living: &mut Living) -> End {
    let worker = living.follower().await;
    kill(living, &worker).await;
    End::GoesOn
}

/// Kills the CDC worker and starts a replacement, three times.
pub async fn follower_killed_thrice(living: &mut Living) -> End {
    for (new, rest) in [("w7", 15), ("w8", 40), ("w9", 5)] {
        let worker = living.follower().await;
        kill(living, &worker).await;
        living.cluster.start_worker(new, &[]);
        living.live_on(rest).await;
        follows_again(living, &worker).await;
    }
    End::GoesOn
}

/// Waits until a worker other than `old` runs the CDC task.
async fn follows_again(living: &Living, old: &str) {
    until("another worker to run the CDC task", secs(60), || async {
        (living.follower().await != old).then_some(())
    })
    .await;
}

/// Suspends the CDC worker until another takes over, and resumes it one lease later.
pub async fn follower_frozen(living: &mut Living) -> End {
    let worker = living.follower().await;
    living.worker(&worker).signal("STOP");
    follows_again(living, &worker).await;
    pass(LONG).await;
    living.worker(&worker).signal("CONT");
    End::GoesOn
}

pub async fn follower_drained(living: &mut Living) -> End {
    let worker = living.follower().await;
    living.worker(&worker).signal("TERM");
    follows_again(living, &worker).await;
    End::GoesOn
}

pub async fn leader_killed(living: &mut Living) -> End {
    living.cluster.kill_leader().await;
    End::GoesOn
}

pub async fn leader_and_follower_killed(living: &mut Living) -> End {
    let worker = living.follower().await;
    kill(living, &worker).await;
    living.cluster.kill_leader().await;
    End::GoesOn
}

pub async fn paused_and_resumed(living: &mut Living) -> End {
    living.cluster.sterna(&["pause", "-j", JOB]).ok().await;
    living.live_on(60).await;
    living.resume().await;
    End::GoesOn
}

fn target(living: &Living) -> &Proxy {
    living.to_target.as_ref().expect("the fixture has proxies")
}

fn source(living: &Living) -> &Proxy {
    living.to_source.as_ref().expect("the fixture has proxies")
}

pub async fn target_cut(living: &mut Living) -> End {
    for _ in 0..3 {
        target(living).cut();
        living.live_on(15).await;
    }
    End::GoesOn
}

pub async fn source_cut(living: &mut Living) -> End {
    for _ in 0..3 {
        source(living).cut();
        living.live_on(15).await;
    }
    End::GoesOn
}

/// Applies `trap` to two commits on the target. Only the CDC worker commits there in this phase.
async fn trapped(living: &Living, trap: Trap) {
    let proxy = target(living);
    proxy.trap(b"COMMIT", trap);
    until("the first proxy trap to trigger", secs(60), || async {
        (proxy.sprung() >= 1).then_some(())
    })
    .await;
    proxy.trap(b"COMMIT", trap);
    until("the second proxy trap to trigger", secs(90), || async {
        (proxy.sprung() >= 2).then_some(())
    })
    .await;
}

pub async fn commit_unheard(living: &mut Living) -> End {
    trapped(living, Trap::LoseRequest).await;
    End::GoesOn
}

pub async fn commit_unanswered(living: &mut Living) -> End {
    trapped(living, Trap::LoseAnswer).await;
    End::GoesOn
}

/// Withholds the response to a COMMIT with the connection open, then cuts the connection.
pub async fn commit_silent(living: &mut Living) -> End {
    let proxy = target(living);
    proxy.trap(b"COMMIT", Trap::Silence);
    until("the proxy trap to trigger", secs(60), || async {
        (proxy.sprung() >= 1).then_some(())
    })
    .await;
    pass(LONG).await;
    proxy.cut();
    End::GoesOn
}

/// Waits for the armed `follow-after-commit` fault point, which every CDC task passes.
pub async fn commit_taken_for_lost(living: &mut Living) -> End {
    living.until_says("follow-after-commit").await;
    End::GoesOn
}

pub async fn target_killed(living: &mut Living) -> End {
    living.target_server().kill();
    living.target_server().run().await;
    End::GoesOn
}

pub async fn target_restarted(living: &mut Living) -> End {
    living.target_server().stop().await;
    living.target_server().run().await;
    End::GoesOn
}

pub async fn source_killed(living: &mut Living) -> End {
    living.source_server().kill();
    living.source_server().run().await;
    End::GoesOn
}

pub async fn source_restarted(living: &mut Living) -> End {
    living.source_server().stop().await;
    living.source_server().run().await;
    End::GoesOn
}

pub async fn both_killed(living: &mut Living) -> End {
    living.target_server().kill();
    living.source_server().kill();
    living.source_server().run().await;
    living.target_server().run().await;
    End::GoesOn
}

/// Fills the target's disk, then frees it. The job may wait for space, or fail with an error code
/// and continue after `resume`.
pub async fn target_full(living: &mut Living) -> End {
    let disk = living.disk.as_ref().expect("the fixture has a size-limited disk");
    disk.leave(LEFT);
    living.workload().big().await;
    pass(LONG).await;
    disk.free();
    if living.from == Engine::Mariadb || living.from == Engine::PostgresPrepared {
        // A server that could not write its own log may have exited.
        living.target_server().kill_if_running();
        living.target_server().run().await;
    }
    let settled = |status: &Value| status["phase"] == "Failed" || status["phase"] == "Following";
    let status = living.status_when("the job to fail or continue", settled).await;
    if status["phase"] == "Failed" {
        assert!(status["failure"]["code"].is_string(), "{status:#}");
        living.resume().await;
    }
    End::GoesOn
}
