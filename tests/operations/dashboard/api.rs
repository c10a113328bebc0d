//! What the API reports about jobs and the cluster, and the changes that it makes.

use serde_json::{Value, json};
use test_support::processes::cluster::Cluster;
use test_support::processes::sterna_command::short_wait;
use test_support::test_env::{Database, Kind, TestEnv};

use super::{Http, MARKUP_NAME};

const JOB: &str = "/api/v1/jobs/shop";
const ACTIONS: &str = "/api/v1/jobs/shop/actions";

async fn sqlite_pair(schema: &str) -> (TestEnv, Database, Database) {
    let lab = TestEnv::new(&[Kind::Sqlite]).await.expect("available");
    let source = lab.database(Kind::Sqlite, "source").await;
    source.script(schema).await;
    let target = lab.database(Kind::Sqlite, "target").await;
    (lab, source, target)
}

fn has_health(health: &str) -> impl Fn(&Value) -> bool {
    move |job| job["health"] == health
}

/// Runs a command that the API has returned.
async fn run(cluster: &Cluster, command: &Value) {
    let words = Vec::from_iter(command.as_str().expect("a command").split(' '));
    assert_eq!(words[..2], ["sterna", "-C"]);
    cluster.sterna_at(words[2], &words[3..]).ok().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_reports_its_health_its_end_its_limit_and_the_next_step() {
    let schema = "create table item (id integer primary key, name text);
        with recursive n(i) as (select 1 union all select i + 1 from n where i < 200000)
        insert into item select i, 'item ' || i from n; analyze;";
    let (_lab, source, target) = sqlite_pair(schema).await;
    let mut cluster = Cluster::start(1, 0).await;
    let http = Http::as_owner(&cluster, 0).await;
    let slow = "[throttle]\nmax_rate = { rows = '500/s' }";
    cluster
        .apply("shop", &source.url, &target.url, slow)
        .await
        .expect_ok();
    let job = http.until(JOB, "a stall", has_health("stalled")).await;
    assert!(
        job["next_command"]
            .as_str()
            .is_some_and(|command| command.starts_with("sterna worker")),
        "{job}"
    );

    cluster.start_worker("w1", &[]);
    let has_settled = |job: &Value| {
        let rate = job["rows_per_second"].as_f64().unwrap_or(0.0);
        job["health"] == "healthy" && job["eta_ms"].is_array() && (300.0..800.0).contains(&rate)
    };
    let job = http.until(JOB, "the throttled rate", has_settled).await;
    // 200,000 rows at 500 per second take 400 s.
    let (low, high) = (job["eta_ms"][0].as_u64(), job["eta_ms"][1].as_u64());
    assert!(low < Some(700_000) && high > Some(200_000), "{job}");
    assert_eq!(
        job["status"]["throttle"]["reasons"]
            .as_array()
            .map(Vec::len),
        Some(1),
        "{job}"
    );
    let map = http.get(&format!("{JOB}/partitions")).await;
    assert_eq!(
        (&map["cells"][0]["worker"], &map["cells"][0]["table"]),
        (&json!("w1"), &json!("item"))
    );
    let history = http.get(&format!("{JOB}/history")).await;
    let mut points = history["points"].as_array().expect("points").iter();
    assert!(
        points.any(|point| point["rows_per_second"].as_f64() > Some(0.0)),
        "{history}"
    );

    assert_eq!(http.post(ACTIONS, json!({"action": "pause"})).await.0, 200);
    let job = http.until(JOB, "the pause", has_health("paused")).await;
    assert_eq!(job["eta_ms"], Value::Null);
    run(&cluster, &job["next_command"]).await;
    let (status, reply) = http
        .post(ACTIONS, json!({"action": "throttle", "rows": "fast"}))
        .await;
    assert_eq!((status, &reply["exit_code"]), (400, &json!(2)), "{reply}");
    let (status, reply) = http
        .post(ACTIONS, json!({"action": "throttle", "rows": ""}))
        .await;
    assert_eq!(status, 200, "{reply}");
    let job = http.until(JOB, "the end", has_health("completed")).await;
    assert_eq!(
        (&job["progress"]["rows"], &job["progress"]["percent"]),
        (&json!(200_000), &json!(100))
    );
    assert_eq!(http.post(ACTIONS, json!({"action": "pause"})).await.0, 409);
    assert_eq!(http.send("/api/v1/jobs/other").await.0, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_job_shows_its_error_and_remedy_as_text() {
    let schema = format!(
        "create table \"{MARKUP_NAME}\" (id integer primary key); insert into \"{MARKUP_NAME}\" values (1);"
    );
    let (_lab, source, target) = sqlite_pair(&schema).await;
    target.script(&schema).await;
    let cluster = Cluster::start(1, 1).await;
    let http = Http::as_owner(&cluster, 0).await;
    cluster.apply("shop", &source.url, &target.url, "").await;
    let job = http.until(JOB, "the failure", has_health("failed")).await;
    let failure = &job["status"]["failure"];
    assert!(
        failure["what"]
            .as_str()
            .is_some_and(|what| what.contains("<img")),
        "{job}"
    );
    let code = failure["code"].as_str().expect("a code");
    for path in [JOB, "/api/v1/events?job=shop"] {
        let html = http.html(path).await;
        assert!(
            html.contains(code) && html.contains("&lt;img") && !html.contains("<img"),
            "{html}"
        );
    }
    assert!(http.html(JOB).await.contains("What to do"));
    assert!(!http.html("/jobs/%3Cb%3E%22").await.contains("<b>"));
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_stay_small_with_many_tables() {
    let create =
        |n| format!("create table t{n} (id integer primary key); insert into t{n} values (1);");
    let tables: String = (0..700).map(create).collect();
    let (_lab, source, target) = sqlite_pair(&format!("begin; {tables} commit;")).await;
    let cluster = Cluster::start(1, 1).await;
    let http = Http::as_owner(&cluster, 0).await;
    cluster
        .apply("shop", &source.url, &target.url, "")
        .await
        .expect_ok();
    cluster
        .wait_completed("shop", short_wait())
        .await
        .expect_ok();
    for path in [
        "jobs",
        "jobs/shop",
        "jobs/shop/tables",
        "jobs/shop/columns",
        "jobs/shop/inventory",
        "jobs/shop/partitions",
        "events?all=true",
    ] {
        let size = http.html(&format!("/api/v1/{path}")).await.len();
        assert!(size < 64 << 10, "{path} has {size} bytes");
    }
    let page = http
        .get(&format!("{JOB}/tables?search=T59&offset=10"))
        .await;
    assert_eq!(
        (&page["total"], &page["matching"]),
        (&json!(700), &json!(11))
    );
    assert_eq!(
        (&page["tables"][0]["name"], &page["tables"][0]["state"]),
        (&json!("t599"), &json!("verified"))
    );
    assert_eq!(http.send(&format!("{JOB}/tables?offset=-1")).await.0, 400);
    let map = http.get(&format!("{JOB}/partitions")).await;
    assert_eq!(map["states"], json!({"committed": 700}));
    assert_eq!(map["cells"].as_array().map(Vec::len), Some(350));

    let (mut listed, mut before) = (Vec::new(), Some(0));
    while let Some(seq) = before {
        let page = http
            .get(&format!(
                "/api/v1/events?job=shop&all=true&limit=100&before={seq}"
            ))
            .await;
        listed.extend(page["events"].as_array().expect("events").iter().cloned());
        before = page["older"].as_u64();
    }
    listed.reverse();
    assert_eq!(listed, cluster.events("shop").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_leader_data_is_unknown_rather_than_old() {
    let mut cluster = Cluster::start(3, 1).await;
    cluster.wait_workers(1).await;
    let leader = cluster.index_of(&cluster.leader().await).expect("a member");
    let (follower, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let http = Http::as_owner(&cluster, follower).await;
    let (status, reply) = http
        .post("/api/v1/workers/w1/actions", json!({"action": "drain"}))
        .await;
    assert_eq!(status, 200, "{reply}");
    let view = http.get("/api/v1/cluster").await;
    assert_eq!(
        (&view["workers"][0]["draining"], &view["transactions"]),
        (&json!(true), &json!([]))
    );
    for index in [leader, other] {
        cluster.coordinators[index]
            .process
            .take()
            .expect("running")
            .kill()
            .await;
    }
    assert_eq!(http.send("/api/v1/jobs").await.0, 503);
    let view = http.get("/api/v1/cluster").await;
    assert!(
        view["workers"].is_null() && view["transactions"].is_null(),
        "{view}"
    );
    assert_eq!(view["peers"].as_array().map(Vec::len), Some(3));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commands_that_the_api_shows_work() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "source").await;
    source
        .script("create table item (id int primary key);")
        .await;
    let target = lab.database(Kind::Postgres, "target").await;
    let cluster = Cluster::start(1, 1).await;
    let http = Http::as_owner(&cluster, 0).await;
    let by_hand = "[follow]\nmode = 'live'\n[cutover]\nstop = 'by-hand'";
    cluster
        .apply("shop", &source.url, &target.url, by_hand)
        .await
        .expect_ok();
    let is_in_sync = |job: &Value| {
        job["status"]["phase"] == "Following" && job["replication"]["in_sync"] == true
    };
    let job = http.until(JOB, "the job to be in sync", is_in_sync).await;
    run(&cluster, &job["next_command"]).await;
    let (_, reply) = http
        .post(
            ACTIONS,
            json!({"action": "throttle", "rows": "5k/s", "bytes": ""}),
        )
        .await;
    cluster
        .sterna(&["set", "-j", "shop", "throttle.max_rate.rows=1/s"])
        .ok()
        .await;
    run(&cluster, &reply["command"]).await;
    let limits = &cluster.status("shop").await["throttle"]["settings"];
    assert_eq!(limits["throttle.max_rate.rows"], "5k/s");

    let begin = async || {
        assert_eq!(
            http.post(ACTIONS, json!({"action": "cutover", "confirm": "yes"}))
                .await
                .0,
            200
        );
        http.until(JOB, "the manual step", |job| {
            job["status"]["cutover"]["by_hand"].is_string()
        })
        .await
    };
    let has_step = |step: &'static str| move |job: &Value| job["status"]["cutover"]["step"] == step;
    begin().await;
    assert!(
        http.html(&format!("{JOB}/cutover"))
            .await
            .contains("cutover abort -j shop")
    );
    assert_eq!(http.post(ACTIONS, json!({"action": "abort"})).await.0, 200);
    http.until(JOB, "the rollback", has_step("undone")).await;
    run(&cluster, &begin().await["next_command"]).await;
    let job = http.until(JOB, "the cutover", has_step("done")).await;
    assert_eq!(job["status"]["authority"], "target");
    cluster.complete("shop").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_in_sync_is_not_healthy_while_differences_or_failed_checks_are_known() {
    let schema = "pragma journal_mode = wal; create table item (id integer primary key);
        insert into item values (1), (2);";
    let (_lab, source, target) = sqlite_pair(schema).await;
    let cluster = Cluster::start(1, 1).await;
    let http = Http::as_owner(&cluster, 0).await;
    let live = "[follow]\nmode = 'live'\n[cutover]\nswitch = { exec = ['/missing/hook'] }";
    cluster
        .apply("shop", &source.url, &target.url, live)
        .await
        .expect_ok();
    let is_ready =
        |job: &Value| job["replication"]["in_sync"] == true && job["health"] == "healthy";
    http.until(JOB, "the job to be in sync", is_ready).await;

    target.script("delete from item where id = 2;").await;
    let verified = cluster.sterna(&["verify", "-j", "shop"]).run().await;
    assert_eq!(verified.code, 10, "{verified}");
    let job = http.until(JOB, "the warning", has_health("warning")).await;
    assert_eq!(job["differences_found_by"], "shop-verify-1");
    target.script("insert into item values (2);").await;
    cluster.sterna(&["verify", "-j", "shop"]).ok().await;
    http.until(JOB, "the warning to end", is_ready).await;

    let check = json!({"action": "check", "to": "target"});
    assert_eq!(http.post(ACTIONS, check).await.0, 200);
    let job = http
        .until(JOB, "the failed check", has_health("warning"))
        .await;
    assert!(
        job["next_command"]
            .as_str()
            .is_some_and(|command| command.ends_with("--dry-run")),
        "{job}"
    );
}
