//! Tests of the DDL dry run that precedes schema creation. Only one PostgreSQL version is
//! available, so incompatibilities are simulated by editing the plan.

use connector_base::{DdlDryRunResult, TargetSchema};
use test_support::servers::postgres::PgServer;

use super::fixture::SchemaOnlyJob;
use super::pg_dump;

const SHOP: &str = "CREATE SEQUENCE free; SELECT setval('free', 50);
    CREATE TABLE t (id int PRIMARY KEY, v text); CREATE INDEX lowered ON t (lower(v));
    CREATE TABLE u (id int PRIMARY KEY DEFAULT abs(1)); CREATE INDEX twice ON u (id);
    CREATE VIEW of_u AS SELECT id FROM u; CREATE VIEW long AS SELECT length(v) FROM t";

async fn create_job(server: &PgServer, source: &str) -> SchemaOnlyJob {
    server.create("s");
    server.create("t");
    server.sql("s", source);
    SchemaOnlyJob::new(&server.url("s"), &server.url("t")).await
}

async fn dry_run(job: &SchemaOnlyJob) -> Option<DdlDryRunResult> {
    job.target
        .rehearse(&job.plan)
        .await
        .expect("the query should succeed")
}

#[tokio::test]
async fn dry_run_reports_rejected_objects_but_not_their_dependents() {
    let server = PgServer::start(&[]);
    let mut job = create_job(&server, SHOP).await;
    server.sql("t", "CREATE SEQUENCE free");
    let before = (
        pg_dump::schema(&server, "t"),
        pg_dump::sequences(&server, "t"),
    );
    let plan = serde_json::to_string(&job.plan).expect("JSON");
    let plan = { plan.replace("lower(", "newer(") }
        .replace("abs(1)", "abs(1) VIRTUALLY")
        .replace("length(", "newest(");
    job.plan = serde_json::from_str(&plan).expect("a plan");
    let refused = dry_run(&job).await.expect("tried").refused;
    let names: Vec<&str> = refused.iter().map(|one| one.name.as_str()).collect();
    assert_eq!(names, ["t", "u", "view long"]);
    let what = &refused[0].what;
    assert!(what.starts_with("index lowered of t: "), "{what}");
    let after = (
        pg_dump::schema(&server, "t"),
        pg_dump::sequences(&server, "t"),
    );
    assert!(before == after);
    // The dry run is skipped if a table already exists on the target.
    server.sql("t", "CREATE TABLE u (id int)");
    assert!(dry_run(&job).await.is_none());
}

#[tokio::test]
async fn dry_run_does_not_exhaust_the_lock_table() {
    let server = PgServer::start(&["max_locks_per_transaction=10", "max_connections=20"]);
    let table = |no| format!("CREATE TABLE t{no} (id int PRIMARY KEY, v text);");
    let job = create_job(&server, &String::from_iter((0..60).map(table))).await;
    let rehearsed = dry_run(&job).await.expect("tried");
    assert!(rehearsed.refused.is_empty(), "{rehearsed:?}");
    let why = rehearsed.untried.expect("not all");
    assert!(why.contains("max_locks_per_transaction"), "{why}");
}
