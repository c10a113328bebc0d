//! Faults that kill or shut down a database server during a job and then restart it. The job must
//! recover automatically.

use std::time::{Duration, Instant};

use super::pool::Server;
use super::scene::Scene;

fn target(scene: &mut Scene) -> &mut Server {
    let target = scene.servers.target.as_mut();
    target.expect("the engine has a server")
}

fn source(scene: &mut Scene) -> &mut Server {
    let source = scene.servers.source.as_mut();
    source.expect("the engine has a server")
}

/// An outage that a work unit's retries, which last about twenty seconds, always survive.
const ATTEMPTS: Duration = Duration::from_secs(15);

/// Resumes the job if it failed after an outage longer than [`ATTEMPTS`], which can happen on a
/// busy machine.
async fn is_back(scene: &Scene, gone: Instant) {
    if gone.elapsed() < ATTEMPTS {
        return;
    }
    let status = scene.ended().await;
    if status["phase"] == "Failed" {
        assert_eq!(status["failure"]["code"], "ST2001", "{status:#}");
        scene.resume().await;
    }
}

type Which = fn(&mut Scene) -> &mut Server;

async fn killed(scene: &mut Scene, which: Which) {
    let gone = Instant::now();
    which(scene).kill();
    which(scene).run().await;
    is_back(scene, gone).await;
}

async fn restarted(scene: &mut Scene, which: Which) {
    let gone = Instant::now();
    which(scene).stop().await;
    which(scene).run().await;
    is_back(scene, gone).await;
}

pub async fn target_killed(scene: &mut Scene) {
    killed(scene, target).await;
}

pub async fn target_restarted(scene: &mut Scene) {
    restarted(scene, target).await;
}

pub async fn source_killed(scene: &mut Scene) {
    killed(scene, source).await;
}

pub async fn source_restarted(scene: &mut Scene) {
    restarted(scene, source).await;
}

/// Kills both servers, then restarts the source first.
pub async fn both_killed(scene: &mut Scene) {
    let gone = Instant::now();
    target(scene).kill();
    source(scene).kill();
    source(scene).run().await;
    target(scene).run().await;
    is_back(scene, gone).await;
}
