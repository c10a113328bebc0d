//! A database that is down makes a job wait, up to the job's limit.

use serde_json::Value;
use test_support::processes::fault_hold::FaultHold;
use test_support::wait::until;

use super::fixture::{CdcFixture, CdcSetup, JOB, WAIT_TIMEOUT};
use crate::faults::fixture::server_pool::Engine;

/// Takes the target down in the middle of the copy.
async fn without_its_target(engine: Engine, options: &'static str) -> CdcFixture {
    let copy = FaultHold::new();
    let setup = CdcSetup::new(engine, engine).workers(1).options(options);
    let started = setup
        .worker_fault("w1", &copy.at_each("worker-mid-load"))
        .start()
        .await;
    let mut fixture = started.expect("the engine is always available");
    fixture.mark_servers_dirty();
    fixture.until_logged("worker-mid-load").await;
    fixture.target_server().stop().await;
    copy.release();
    fixture
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_waits_for_its_target_and_backs_off() {
    let mut fixture = without_its_target(Engine::PostgresPrepared, "stall_after = '5s'").await;
    let status = fixture
        .until("a stall", |status| status["stalled"].is_object())
        .await;
    assert!(
        status["stalled"]["reason"].to_string().contains("ST2001"),
        "{status:#}"
    );
    assert!(
        status["waits_for"].to_string().contains("unreachable"),
        "{status:#}"
    );
    // A work unit has eight attempts.
    let retries = until("nine rounds of retries", WAIT_TIMEOUT, || async {
        let mut events = fixture.cluster.events(JOB).await;
        events.retain(|event| event["event"] == "retry");
        let is_ninth = |event: &Value| event["attempt"] == 9;
        events.iter().any(is_ninth).then_some(events.len())
    })
    .await;
    assert!(
        retries <= 12 * fixture.cluster.slots as usize,
        "{retries} retries"
    );
    fixture.target_server().run().await;
    fixture.until_caught_up().await;
    assert!(fixture.cluster.status(JOB).await["waits_for"].is_null());
    fixture.drain_and_compare().await;
    fixture.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_fails_after_its_limit_and_can_be_resumed() {
    let mut fixture = without_its_target(Engine::Mariadb, "max_outage = '2s'").await;
    let has_failure = |status: &Value| status["failure"].is_object();
    let status = fixture.status_when("the failure", has_failure).await;
    assert!(
        status["failure"]["what"].to_string().contains("max_outage"),
        "{status:#}"
    );
    fixture.target_server().run().await;
    fixture.until_stopped("ST2001").await;
    fixture.resume().await;
    fixture.until_caught_up().await;
    fixture.drain_and_compare().await;
    fixture.complete().await;
}
