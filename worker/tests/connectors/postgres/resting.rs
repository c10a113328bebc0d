//! Tests of the PostgreSQL connection pool: which callers may reuse a session, and that no state
//! carries over.

use common::epoch::Epoch;
use common::id::TaskNo;
use common::job::JobSpec;
use common::task::TaskKind;
use worker::connector::postgres::Postgres;
use worker::connector::{Connector, Current, DefineWork, Followable, ResolveWork, Writable};

use crate::harness::wait::{secs, until};
use crate::postgres::support::{database, endpoint, job, server};

const OURS: &str =
    "FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'sterna'";
const LOCKS: &str = "FROM pg_locks WHERE locktype = 'advisory' AND mode = 'ShareLock' AND database = \
    (SELECT oid FROM pg_database WHERE datname = current_database())";

/// Repeats a query until its result is not empty, and returns that result.
async fn answer(name: &str, sql: &str) -> String {
    until(sql, secs(60), || async {
        Some(server().sql(name, sql)).filter(|answer| !answer.is_empty())
    })
    .await
}

/// Holds a job's advisory lock while `meanwhile` runs, and passes it the PID of the session that
/// holds the lock.
async fn attending<T>(of: &Postgres, name: &str, meanwhile: impl AsyncFnOnce(String) -> T) -> T {
    let job = job();
    let then = async { meanwhile(answer(name, &format!("SELECT pid {LOCKS}")).await).await };
    tokio::select! {
        ended = of.attend(&job) => panic!("{ended:?}"),
        done = then => done,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn questions_share_sessions_and_those_that_were_ended_are_not_missed() {
    let source = database(server(), "shared");
    for _ in 0..40 {
        source.mark().await.expect("asked");
    }
    let sessions = "SELECT sessions FROM pg_stat_database WHERE datname = current_database()";
    let sessions: u32 = server().sql("shared", sessions).parse().expect("a count");
    assert!(sessions < 20, "{sessions} sessions");
    let end = format!("SELECT pg_terminate_backend(pid, 60000) {OURS}");
    server().sql("shared", &end);
    source.mark().await.expect("the query should succeed in a new session");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_that_rests_holds_no_lock() {
    let source = database(server(), "unlocked");
    // On a slow machine, the pooled session may expire before it is observed.
    until("a pooled session that has released its lock", secs(60), || async {
        let pid = attending(&source, "unlocked", async |pid| pid).await;
        let rests = format!(
            "SELECT EXISTS (SELECT {OURS} AND pid = {pid} AND state = 'idle' AND query LIKE \
             '%default_transaction_read_only%') WHERE NOT EXISTS (SELECT {LOCKS})"
        );
        (answer("unlocked", &rests).await == "t").then_some(())
    })
    .await;
}

/// Job cleanup terminates every session recorded in the job's fence rows.
#[tokio::test(flavor = "multi_thread")]
async fn a_session_that_has_worked_for_a_job_is_lent_to_nobody_else() {
    let target = database(server(), "lent");
    let (job, url) = (job(), server().url("lent"));
    let made = target.define(DefineWork {
        job: job.clone(),
        task: TaskNo(1),
        epoch: Epoch(1),
        kind: TaskKind::Create,
        spec: JobSpec::new("lent", endpoint(&url), endpoint(&url)),
        tables: Vec::new(),
        objects: Vec::new(),
        current: Current::always(),
    });
    made.await.expect("made");
    let rests = format!(
        "SELECT 1 WHERE NOT EXISTS (SELECT {OURS} AND (state <> 'idle' OR query NOT LIKE \
         '%default_transaction_read_only%'))"
    );
    answer("lent", &rests).await;
    attending(&target, "lent", async |pid| {
        let resolved = target.resolve(ResolveWork {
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
