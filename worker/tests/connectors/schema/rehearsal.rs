//! Tests of the DDL dry run that precedes schema creation. Only one PostgreSQL version is
//! available, so incompatibilities are simulated by editing the plan.

use worker::connector::{Rehearsed, Writable};

use crate::harness::postgres::Server;
use crate::schema::dump;
use crate::schema::support::Job;

const SHOP: &str = "CREATE SEQUENCE free; SELECT setval('free', 50);
    CREATE TABLE t (id int PRIMARY KEY, v text); CREATE INDEX lowered ON t (lower(v));
    CREATE TABLE u (id int PRIMARY KEY DEFAULT abs(1)); CREATE INDEX twice ON u (id);
    CREATE VIEW of_u AS SELECT id FROM u; CREATE VIEW long AS SELECT length(v) FROM t";

async fn job(server: &Server, source: &str) -> Job {
    server.create("s");
    server.create("t");
    server.sql("s", source);
    Job::new(&server.url("s"), &server.url("t")).await
}

async fn rehearsed(job: &Job) -> Option<Rehearsed> {
    job.target.rehearse(&job.plan).await.expect("it answers")
}

#[tokio::test]
async fn what_is_refused_is_named_without_what_follows_from_it() {
    let server = Server::start(&[]);
    let mut job = job(&server, SHOP).await;
    server.sql("t", "CREATE SEQUENCE free");
    let before = (dump::schema(&server, "t"), dump::sequences(&server, "t"));
    let plan = serde_json::to_string(&job.plan).expect("JSON");
    let plan = { plan.replace("lower(", "newer(") }
        .replace("abs(1)", "abs(1) VIRTUALLY")
        .replace("length(", "newest(");
    job.plan = serde_json::from_str(&plan).expect("a plan");
    let refused = rehearsed(&job).await.expect("tried").refused;
    let names: Vec<&str> = refused.iter().map(|one| one.name.as_str()).collect();
    assert_eq!(names, ["t", "u", "view long"]);
    let what = &refused[0].what;
    assert!(what.starts_with("index lowered of t: "), "{what}");
    let after = (dump::schema(&server, "t"), dump::sequences(&server, "t"));
    assert!(before == after);
    // The dry run is skipped if a table already exists on the target.
    server.sql("t", "CREATE TABLE u (id int)");
    assert!(rehearsed(&job).await.is_none());
}

#[tokio::test]
async fn other_sessions_keep_room_for_their_locks() {
    let server = Server::start(&["max_locks_per_transaction=10", "max_connections=20"]);
    let table = |no| format!("CREATE TABLE t{no} (id int PRIMARY KEY, v text);");
    let job = job(&server, &String::from_iter((0..60).map(table))).await;
    let rehearsed = rehearsed(&job).await.expect("tried");
    assert!(rehearsed.refused.is_empty(), "{rehearsed:?}");
    let why = rehearsed.untried.expect("not all");
    assert!(why.contains("max_locks_per_transaction"), "{why}");
}
