//! Faults that kill or shut down a database server during a job and then restart it. The job must
//! recover automatically.

use std::time::{Duration, Instant};

use crate::faults::fixture::FaultFixture;
use crate::faults::fixture::server_pool::TestServer;

fn target_server(fixture: &mut FaultFixture) -> &mut TestServer {
    let target = fixture.servers.target.as_mut();
    target.expect("the engine has a server")
}

fn source_server(fixture: &mut FaultFixture) -> &mut TestServer {
    let source = fixture.servers.source.as_mut();
    source.expect("the engine has a server")
}

/// An outage that a work unit's retries, which last about twenty seconds, always survive.
const RETRY_WINDOW: Duration = Duration::from_secs(15);

/// Resumes the job if it failed after an outage longer than [`RETRY_WINDOW`], which can happen on a
/// busy machine.
async fn resume_after_long_outage(fixture: &FaultFixture, down_since: Instant) {
    if down_since.elapsed() < RETRY_WINDOW {
        return;
    }
    let status = fixture.until_ended().await;
    if status["phase"] == "Failed" {
        assert_eq!(status["failure"]["code"], "ST2001", "{status:#}");
        fixture.resume().await;
    }
}

type ServerSelector = fn(&mut FaultFixture) -> &mut TestServer;

async fn kill_and_restart(fixture: &mut FaultFixture, server: ServerSelector) {
    let down_since = Instant::now();
    server(fixture).kill();
    server(fixture).run().await;
    resume_after_long_outage(fixture, down_since).await;
}

async fn stop_and_restart(fixture: &mut FaultFixture, server: ServerSelector) {
    let down_since = Instant::now();
    server(fixture).stop().await;
    server(fixture).run().await;
    resume_after_long_outage(fixture, down_since).await;
}

pub async fn target_killed(fixture: &mut FaultFixture) {
    kill_and_restart(fixture, target_server).await;
}

pub async fn target_restarted(fixture: &mut FaultFixture) {
    stop_and_restart(fixture, target_server).await;
}

pub async fn source_killed(fixture: &mut FaultFixture) {
    kill_and_restart(fixture, source_server).await;
}

pub async fn source_restarted(fixture: &mut FaultFixture) {
    stop_and_restart(fixture, source_server).await;
}

/// Kills both servers, then restarts the source first.
pub async fn both_killed(fixture: &mut FaultFixture) {
    let down_since = Instant::now();
    target_server(fixture).kill();
    source_server(fixture).kill();
    source_server(fixture).run().await;
    target_server(fixture).run().await;
    resume_after_long_outage(fixture, down_since).await;
}
