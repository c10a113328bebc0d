//! The tables, plan and actions of a replicating job, and its place in the job list.

use serde_json::{Value, json};
use test_support::oracle::row_diff;
use test_support::processes::cluster::Cluster;
use test_support::test_env::{Database, Kind, TestEnv};

use super::Http;

const JOB: &str = "/api/v1/jobs/shop";
const TABLES: &str = "/api/v1/jobs/shop/tables";
const ACTIONS: &str = "/api/v1/jobs/shop/actions";
const LIVE: &str = "[follow]\nmode = 'live'";
const SCHEMA: &str = "create table item (id int primary key, n int);
    create table idle (id int primary key);
    insert into item values (1, 0), (2, 0), (3, 0), (4, 0);";

async fn start(source: &Database, target: &Database) -> (Cluster, Http) {
    source.script(SCHEMA).await;
    let cluster = Cluster::start(1, 1).await;
    let http = Http::as_owner(&cluster, 0).await;
    cluster
        .apply("shop", &source.url, &target.url, LIVE)
        .await
        .expect_ok();
    http.until(JOB, "the job to be in sync", is_in_sync).await;
    (cluster, http)
}

fn is_in_sync(job: &Value) -> bool {
    job["status"]["phase"] == "Following" && job["replication"]["in_sync"] == true
}

async fn act(http: &Http, action: Value) {
    let (status, reply) = http.post(ACTIONS, action).await;
    assert_eq!(status, 200, "{reply}");
}

/// Checks that the action needs a confirmation, and gives it.
async fn confirm(http: &Http, mut action: Value) {
    assert_eq!(http.post(ACTIONS, action.clone()).await.0, 400);
    action["confirm"] = json!("yes");
    act(http, action).await;
}

async fn await_counts(http: &Http, table: &str, [inserts, updates, deletes]: [u64; 3]) {
    let expected = json!({"inserts": inserts, "updates": updates, "deletes": deletes});
    http.until(
        &format!("{TABLES}?search={table}"),
        &expected.to_string(),
        |page| {
            page["tables"][0]["replication"]["changes"] == expected
                && page["unattributed_changes"].is_null()
        },
    )
    .await;
}

async fn verify(http: &Http) -> Value {
    act(http, json!({"action": "verify"})).await;
    let is_done = |job: &Value| job["verification"]["phase"] == "Completed";
    http.until(JOB, "the verification", is_done).await["verification"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_is_verified_synced_and_completed_and_keeps_its_counts() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let source = lab.database(Kind::Mariadb, "source").await;
    let target = lab.database(Kind::Mariadb, "target").await;
    let (mut cluster, http) = start(&source, &target).await;
    let changes = "insert into item values (5, 0), (6, 0); update item set n = 1; delete from item where id = 6;";
    source.script(changes).await;
    await_counts(&http, "item", [2, 6, 1]).await;
    await_counts(&http, "idle", [0, 0, 0]).await;

    cluster.start_worker("spare", &[]);
    cluster.wait_workers(2).await;
    cluster.sterna(&["node", "drain", "w1"]).ok().await;
    target.script("update item set n = 9 where id = 2;").await;
    assert_eq!(verify(&http).await["exit_code"], 10);
    cluster
        .sterna(&["verify", "-j", "shop", "-t", "*idle"])
        .ok()
        .await;
    assert_eq!(http.get(JOB).await["verification"]["is_partial"], true);
    let worst = http.get(TABLES).await["tables"][0].clone();
    assert_eq!(worst["rows_differing"], 1, "{worst}");
    confirm(
        &http,
        json!({"action": "sync", "table": worst["active_name"]}),
    )
    .await;
    http.until(JOB, "the sync", |job| {
        job["sync"]["is_finished"] == true && is_in_sync(job)
    })
    .await;
    assert_eq!(verify(&http).await["exit_code"], 0);

    let refused = cluster
        .sterna(&["reload", "-j", "shop", "-t", "nope"])
        .run()
        .await;
    assert!(
        refused.code == 8 && refused.stderr.contains("ST1003"),
        "{refused}"
    );

    // The sync has restarted CDC, which the drained worker cannot have taken.
    source.script("delete from item where id = 5;").await;
    confirm(&http, json!({"action": "complete"})).await;
    http.until(JOB, "the end", |job| job["health"] == "completed")
        .await;
    await_counts(&http, "item", [2, 6, 2]).await;
    row_diff::assert_same(&source, &target, &[]).await;
    let text = cluster.sterna(&["status", "-j", "shop"]).ok().await.stdout;
    assert!(text.contains("DELETES"), "{text}");
    let audit = cluster
        .sterna(&["events", "--audit", "-o", "json"])
        .ok()
        .await
        .stdout;
    assert!(
        audit.contains("sync_tables") && audit.contains("shop-verify-3"),
        "{audit}"
    );
}

async fn assert_plan_is_shown(http: &Http) {
    let page = http.get(&format!("{JOB}/columns?search=ITEM.N")).await;
    assert_eq!((&page["total"], &page["matching"]), (&json!(3), &json!(1)));
    assert_eq!(page["columns"][0]["from"], "integer", "{page}");
    let page = http.get(&format!("{JOB}/inventory?search=twice")).await;
    assert_eq!(page["items"][0]["disposition"], "omitted", "{page}");
    assert!(
        http.html(&format!("{JOB}/inventory"))
            .await
            .contains("twice")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_job_and_its_table_come_first_until_the_table_is_reloaded() {
    let lab = TestEnv::new(&[Kind::Postgres, Kind::Sqlite])
        .await
        .expect("available");
    let source = lab.database(Kind::Postgres, "source").await;
    let target = lab.database(Kind::Sqlite, "target").await;
    source
        .script("create function twice(int) returns int language sql as 'select $1 * 2';")
        .await;
    let (cluster, http) = start(&source, &target).await;
    source.script("insert into idle values (1), (2);").await;
    await_counts(&http, "idle", [2, 0, 0]).await;
    assert_plan_is_shown(&http).await;
    verify(&http).await;
    source
        .script("alter table item add column extra int; update item set extra = 1;")
        .await;
    http.until(JOB, "the failure", |job| job["health"] == "failed")
        .await;
    for (query, first) in [
        ("", "shop"),
        ("sort=health", "shop"),
        ("sort=health&reverse=true", "shop-verify-1"),
        ("sort=phase", "shop-verify-1"),
        ("search=VERIFY-1", "shop-verify-1"),
    ] {
        let list = http.get(&format!("/api/v1/jobs?{query}")).await;
        assert_eq!(list["jobs"][0]["status"]["job"], first, "{query}");
    }
    let page = http.get(TABLES).await;
    let has_failed = |at: usize| page["tables"][at]["replication"]["has_failed"] == true;
    assert!(has_failed(0) && !has_failed(1), "{page}");
    assert!(!http.html(TABLES).await.contains("badge good"));

    confirm(
        &http,
        json!({"action": "reload", "table": page["tables"][0]["active_name"]}),
    )
    .await;
    http.until(JOB, "the reload", is_in_sync).await;
    let text = cluster.sterna(&["status", "-j", "shop"]).ok().await.stdout;
    let applied = text.lines().find(|line| line.starts_with("applied"));
    assert!(
        applied.is_some_and(|line| !line.ends_with("; 0 changes")),
        "{text}"
    );
    assert_eq!(
        target.query_bool("select sum(extra) = 4 from item").await,
        Ok(true)
    );
    target.script("insert into idle values (9);").await;
    confirm(&http, json!({"action": "complete"})).await;
    http.until(JOB, "the difference", |job| job["health"] == "failed")
        .await;
    let worst = http.get(TABLES).await["tables"][0].clone();
    assert_eq!(worst.get("rows_differing"), Some(&Value::Null), "{worst}");
    target.script("delete from idle where id = 9;").await;
    cluster.sterna(&["resume", "-j", "shop"]).ok().await;
    http.until(JOB, "the end", |job| job["health"] == "completed")
        .await;
}
