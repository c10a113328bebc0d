//! Faults that kill or shut down a database server during a job and then restart it. The job must
//! recover automatically.

use std::time::{Duration, Instant};

use crate::faults::fixture::FaultFixture;
use crate::faults::fixture::server_pool::TestServer;

fn target_server(scene: &mut FaultFixture) -> &mut TestServer {
    let target = scene.servers.target.as_mut();
    target.expect("the engine has a server")
}

fn source_server(scene: &mut FaultFixture) -> &mut TestServer {
    let source = scene.servers.source.as_mut();
    source.expect("the engine has a server")
}

/// An outage that a work unit's retries, which last about twenty seconds, always survive.
const RETRY_WINDOW: Duration = Duration::from_secs(15);

/// Resumes the job if it failed after an outage longer than [`RETRY_WINDOW`], which can happen on a
/// busy machine.
async fn resume_after_long_outage(scene: &FaultFixture, gone: Instant) {
    if gone.elapsed() < RETRY_WINDOW {
        return;
    }
    let status = scene.until_ended().await;
    if status["phase"] == "Failed" {
        assert_eq!(status["failure"]["code"], "ST2001", "{status:#}");
        scene.resume().await;
    }
}

type ServerSelector = fn(&mut FaultFixture) -> &mut TestServer;

async fn kill_and_restart(scene: &mut FaultFixture, which: ServerSelector) {
    let gone = Instant::now();
    which(scene).kill();
    which(scene).run().await;
    resume_after_long_outage(scene, gone).await;
}

async fn stop_and_restart(scene: &mut FaultFixture, which: ServerSelector) {
    let gone = Instant::now();
    which(scene).stop().await;
    which(scene).run().await;
    resume_after_long_outage(scene, gone).await;
}

pub async fn target_killed(scene: &mut FaultFixture) {
    kill_and_restart(scene, target_server).await;
}

pub async fn target_restarted(scene: &mut FaultFixture) {
    stop_and_restart(scene, target_server).await;
}

pub async fn source_killed(scene: &mut FaultFixture) {
    kill_and_restart(scene, source_server).await;
}

pub async fn source_restarted(scene: &mut FaultFixture) {
    stop_and_restart(scene, source_server).await;
}

/// Kills both servers, then restarts the source first.
pub async fn both_killed(scene: &mut FaultFixture) {
    let gone = Instant::now();
    target_server(scene).kill();
    source_server(scene).kill();
    source_server(scene).run().await;
    target_server(scene).run().await;
    resume_after_long_outage(scene, gone).await;
}
