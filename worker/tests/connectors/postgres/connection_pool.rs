//! Tests of the PostgreSQL connection pool: which callers may reuse a session, and that no state
//! carries over.

use common::base::id::TaskNo;
use common::protocol::lease::Epoch;
use common::protocol::task::TaskKind;
use common::spec::job::JobSpec;
use connector_base::{
    BulkLoader, CatalogReader, CdcSource, CutoverCounters, DdlRequest, LeaseCheck, ResolveRequest,
    TargetDdl, WriteBlocker,
};
use connector_postgres::Postgres;
use test_support::wait::{secs, until};

use super::support::{database, endpoint, new_job_id, server};
use crate::support::concurrent_writers::write_block_work;

const STERNA_SESSIONS: &str =
    "FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'sterna'";
const LOCKS: &str = "FROM pg_locks WHERE locktype = 'advisory' AND mode = 'ShareLock' AND database = \
    (SELECT oid FROM pg_database WHERE datname = current_database())";

/// Repeats a query until its result is not empty, and returns that result.
async fn wait_for_result(name: &str, sql: &str) -> String {
    until(sql, secs(60), || async {
        Some(server().sql(name, sql)).filter(|answer| !answer.is_empty())
    })
    .await
}

/// Holds a job's advisory lock while `meanwhile` runs, and passes it the PID of the session that
/// holds the lock.
async fn with_job_lock<T>(
    postgres: &Postgres,
    name: &str,
    meanwhile: impl AsyncFnOnce(String) -> T,
) -> T {
    let job = new_job_id();
    let then =
        async { meanwhile(wait_for_result(name, &format!("SELECT pid {LOCKS}")).await).await };
    tokio::select! {
        ended = postgres.publications().hold_liveness_lock(&job) => panic!("{ended:?}"),
        done = then => done,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_reuse_sessions_and_replace_terminated_ones() {
    let source = database(server(), "shared");
    let work = write_block_work(&new_job_id(), 1, &[]);
    for _ in 0..40 {
        source.write_counters().await.expect("asked");
        source.fencing_token(&work).await.expect("read");
        source.counter_values(&work).await.expect("read");
    }
    let sessions = "SELECT sessions FROM pg_stat_database WHERE datname = current_database()";
    let sessions: u32 = server().sql("shared", sessions).parse().expect("a count");
    assert!(sessions < 20, "{sessions} sessions");
    let end = format!("SELECT pg_terminate_backend(pid, 60000) {STERNA_SESSIONS}");
    server().sql("shared", &end);
    source
        .write_counters()
        .await
        .expect("the query should succeed in a new session");
}

#[tokio::test(flavor = "multi_thread")]
async fn pooled_session_holds_no_lock() {
    let source = database(server(), "unlocked");
    // On a slow machine, the pooled session may expire before it is observed.
    until("a pooled session that has released its lock", secs(60), || async {
        let pid = with_job_lock(&source, "unlocked", async |pid| pid).await;
        let rests = format!(
            "SELECT EXISTS (SELECT {STERNA_SESSIONS} AND pid = {pid} AND state = 'idle' AND query LIKE \
             '%pg_advisory_unlock_all%') WHERE NOT EXISTS (SELECT {LOCKS})"
        );
        (wait_for_result("unlocked", &rests).await == "t").then_some(())
    })
    .await;
}

/// Job cleanup terminates every session recorded in the job's fence rows.
#[tokio::test(flavor = "multi_thread")]
async fn session_recorded_in_a_fence_is_not_reused_by_other_jobs() {
    let target = database(server(), "lent");
    let (job, url) = (new_job_id(), server().url("lent"));
    let created = target.define(DdlRequest {
        job: job.clone(),
        task: TaskNo(1),
        epoch: Epoch(1),
        kind: TaskKind::Create,
        spec: JobSpec::new("lent", endpoint(&url), endpoint(&url)),
        tables: Vec::new(),
        objects: Vec::new(),
        current: LeaseCheck::always(),
    });
    created.await.expect("created");
    let idle_sql = format!(
        "SELECT 1 WHERE NOT EXISTS (SELECT {STERNA_SESSIONS} AND (state <> 'idle' OR query NOT LIKE \
         '%pg_advisory_unlock_all%'))"
    );
    wait_for_result("lent", &idle_sql).await;
    with_job_lock(&target, "lent", async |pid| {
        let resolved = target.resolve(ResolveRequest {
            job,
            task: TaskNo(2),
            epoch: Epoch(1),
            units: Vec::new(),
            drop_bookkeeping: true,
            completes: false,
            partitions: 0,
        });
        resolved.await.expect("resolved");
        assert_eq!(server().sql("lent", &format!("SELECT pid {LOCKS}")), pid);
    })
    .await;
}
