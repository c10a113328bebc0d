//! Faults that exhaust disk space or connections, or revoke access. The job either waits, or stops
//! with a specific error and continues after `resume`. No data may be lost.

use std::time::Duration;

use serde_json::Value;
use test_support::processes::admin_client::AdminQuery;
use test_support::test_env::{Database, Kind, mysql_exec};
use test_support::tmpfs::Tmpfs;
use test_support::wait::{secs, until};

use crate::faults::fixture::FaultFixture;
use crate::faults::fixture::environment::{PASSWORD, USER};
use crate::faults::fixture::server_control::{
    HeldSession, restart_exited_coordinators, wait_duration,
};

/// Duration of a fault, longer than the fixture's lease and the election timeout.
const FAULT_DURATION: Duration = Duration::from_secs(5);

async fn job_status(fixture: &FaultFixture) -> Option<Value> {
    fixture.cluster.query(AdminQuery::Job(&fixture.job)).await
}

/// Waits until the job fails or `time` has passed.
async fn wait_for_failure(fixture: &FaultFixture, time: Duration) {
    let started = std::time::Instant::now();
    until(
        "the job to fail or the time to pass",
        time + secs(30),
        || async {
            let status = job_status(fixture).await;
            let stopped = status.is_some_and(|status| status["phase"] == "Failed");
            (stopped || started.elapsed() > time).then_some(())
        },
    )
    .await;
}

/// Fills the target's disk, then frees it. Meanwhile the server may reject writes, block silently
/// (MariaDB), or exit (PostgreSQL, when it cannot write WAL).
pub async fn target_full(fixture: &mut FaultFixture) {
    let disk = fixture.environment.target_disk.as_ref();
    disk.expect("the fixture has a size-limited disk")
        .limit_free_space(64 << 10);
    wait_for_failure(fixture, secs(20)).await;
    let disk = fixture.environment.target_disk.as_ref();
    disk.expect("the fixture has a size-limited disk")
        .restore_size();
    if let Some(server) = fixture.servers.target.as_mut()
        && HeldSession::try_connect(&fixture.target).await.is_none()
    {
        println!("   the server has ended, it is started again");
        server.run().await;
    }
    // The job may still fail at this point, or may complete.
    let status = fixture.until_ended().await;
    if status["phase"] == "Failed" {
        let failed = &status["failure"];
        println!("   stopped: {failed}");
        let code = failed["code"].as_str().unwrap_or_default();
        assert!(["ST3005", "ST2001"].contains(&code), "{failed:#}");
        fixture.resume().await;
    }
}

fn fill_disk(disk: &Tmpfs) {
    disk.limit_free_space(0);
}

/// Fills the leader's disk temporarily. Another coordinator takes over, or the leader reports the
/// error and continues later.
pub async fn leader_full(fixture: &mut FaultFixture) {
    let leader = fixture.cluster.leader().await;
    let index = fixture
        .cluster
        .index_of(&leader)
        .expect("the leader is a known coordinator");
    fill_disk(&fixture.environment.state_disks[index]);
    wait_duration(FAULT_DURATION).await;
    fixture.environment.state_disks[index].restore_size();
    restart_exited_coordinators(fixture);
}

/// Fills every coordinator's disk temporarily. Workers must keep running, and no data may be lost.
pub async fn all_coordinators_full(fixture: &mut FaultFixture) {
    fixture.environment.state_disks.iter().for_each(fill_disk);
    wait_duration(FAULT_DURATION).await;
    let running = fixture.cluster.workers.iter_mut();
    for worker in running {
        assert!(
            worker.is_running(),
            "{} ended: {}",
            worker.name,
            worker.err()
        );
    }
    fixture
        .environment
        .state_disks
        .iter()
        .for_each(Tmpfs::restore_size);
    restart_exited_coordinators(fixture);
}

/// Occupies all available connections of the target for a few seconds.
pub async fn no_connections_left(fixture: &mut FaultFixture) {
    let target = fixture.servers.target.as_ref().expect("served");
    let postgres = target.is_postgres();
    if !postgres {
        target.exec(&["SET GLOBAL max_connections = 20"]).await;
    }
    // Keep trying, to take each connection as soon as the job releases it.
    let mut taken = Vec::new();
    let started = std::time::Instant::now();
    while started.elapsed() < FAULT_DURATION {
        match HeldSession::try_connect(&fixture.target).await {
            Some(holder) => taken.push(holder),
            None => wait_duration(Duration::from_millis(20)).await,
        }
        assert!(taken.len() < 400, "the server does not limit connections");
    }
    println!("   {} connections taken", taken.len());
    for holder in taken {
        holder.close().await;
    }
    if !postgres {
        target.exec(&["SET GLOBAL max_connections = 151"]).await;
    }
}

/// Runs statements on both servers as the administrator.
async fn exec_on_both(fixture: &FaultFixture, statements: &[String]) {
    let all: Vec<&str> = statements.iter().map(String::as_str).collect();
    for server in [&fixture.servers.source, &fixture.servers.target] {
        server.as_ref().expect("served").exec(&all).await;
    }
}

/// Prevents new logins of the job's user. Existing sessions continue.
pub async fn password_changed(fixture: &mut FaultFixture) {
    let target = fixture.servers.target.as_ref().expect("served");
    let (change, back) = if target.is_postgres() {
        // The test servers use trust authentication, so disable the login instead of changing the
        // password.
        (
            format!("ALTER ROLE {USER} NOLOGIN"),
            format!("ALTER ROLE {USER} LOGIN"),
        )
    } else {
        (
            format!("ALTER USER {USER} IDENTIFIED BY 'another-one'"),
            format!("ALTER USER {USER} IDENTIFIED BY '{PASSWORD}'"),
        )
    };
    exec_on_both(fixture, &[change]).await;
    fixture.release_hold();
    fixture.expect_stopped("ST2002").await;
    exec_on_both(fixture, &[back]).await;
    fixture.resume().await;
    finish_and_reassign_owner(fixture).await;
}

/// Revokes the INSERT privilege from the job's user.
pub async fn privilege_revoked(fixture: &mut FaultFixture) {
    let target = fixture.servers.target.as_ref().expect("served");
    let (revoke, grant) = if target.is_postgres() {
        (
            format!("REVOKE INSERT ON reading, purchase, purchase_line FROM {USER}"),
            format!("GRANT INSERT ON reading, purchase, purchase_line TO {USER}"),
        )
    } else {
        (
            format!("REVOKE INSERT ON *.* FROM {USER}"),
            format!("GRANT INSERT ON *.* TO {USER}"),
        )
    };
    exec_on(&fixture.target, &revoke).await;
    fixture.release_hold();
    fixture.expect_stopped("ST2006").await;
    exec_on(&fixture.target, &grant).await;
    fixture.resume().await;
    finish_and_reassign_owner(fixture).await;
}

/// Waits for the job and, on PostgreSQL, reassigns the user's objects to the superuser so that
/// owners match the source.
async fn finish_and_reassign_owner(fixture: &FaultFixture) {
    let finished = fixture
        .cluster
        .wait_completed(&fixture.job, secs(120))
        .await;
    finished.expect_ok();
    if fixture.target.kind == Kind::Postgres {
        let reassign = format!("REASSIGN OWNED BY {USER} TO postgres");
        exec_on(&fixture.target, &reassign).await;
    }
}

async fn exec_on(database: &Database, statement: &str) {
    if database.kind.is_mysql() {
        mysql_exec(&database.url, &[statement]).await
    } else {
        database.exec(&[statement]).await
    }
}
