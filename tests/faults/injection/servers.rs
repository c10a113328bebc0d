//! Faults that kill or shut down a database server during a job and then restart it. The job must
//! recover automatically.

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

type ServerSelector = fn(&mut FaultFixture) -> &mut TestServer;

async fn kill_and_restart(fixture: &mut FaultFixture, server: ServerSelector) {
    server(fixture).kill();
    server(fixture).run().await;
}

async fn stop_and_restart(fixture: &mut FaultFixture, server: ServerSelector) {
    server(fixture).stop().await;
    server(fixture).run().await;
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
    target_server(fixture).kill();
    source_server(fixture).kill();
    source_server(fixture).run().await;
    target_server(fixture).run().await;
}
