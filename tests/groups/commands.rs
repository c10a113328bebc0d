//! The job commands, given the name of a group.

use serde_json::{Value, json};
use test_support::processes::sterna_command::{Sterna, TestDir};
use test_support::test_env::Kind;

use super::fixture::{LIVE, RunningGroup, Server, query_strings, with_job_file};

/// Creates a database with ten orders, and returns the job file that splits it into two shards.
pub async fn split(server: &Server) -> String {
    let orders = [
        "CREATE TABLE orders (id int PRIMARY KEY, total int)",
        "INSERT INTO orders SELECT n, n FROM generate_series(1, 10) n",
    ];
    server.create("shop", &orders).await;
    server.create("s0", &[]).await;
    server.create("s1", &[]).await;
    let [source, s0, s1] = ["shop", "s0", "s1"].map(|name| server.url(name));
    format!(
        "source = {{ url = '{source}' }}\n\
         sharding = {{ method = 'modulo', key = 'id' }}\n\
         shards = [{{ name = 's0', url = '{s0}' }}, {{ name = 's1', url = '{s1}' }}]\n"
    )
}

fn of_members(document: &Value, pointer: &str) -> Value {
    let members = document["members"]
        .as_array()
        .unwrap_or_else(|| panic!("{document:#}"));
    members
        .iter()
        .map(|member| json!(member.pointer(pointer)))
        .collect()
}

async fn control_all_members(group: &RunningGroup) {
    let json = async |args: &[&str]| group.run(&[args, &["-o", "json"]].concat()).await.json();
    let listed = group.sterna(&["jobs", "-o", "json"]).ok().await.json();
    assert_eq!(
        listed["groups"][0]["members"],
        json!(["shop.s0", "shop.s1"])
    );
    assert_eq!(
        json(&["wait", "--for", "Following"]).await["rows_copied"],
        10
    );
    assert_eq!(
        of_members(&json(&["pause"]).await, "/intent"),
        json!(["pause", "pause"])
    );
    group
        .run(&["set", "throttle.max_rate.rows=50k/s"])
        .await
        .expect_ok();
    let rate = "/throttle/settings/throttle.max_rate.rows";
    assert_eq!(
        of_members(&json(&["resume"]).await, rate),
        json!(["50k/s", "50k/s"])
    );
    let events = group.run(&["events"]).await.to_string();
    assert!(
        events.contains("shop.s0") && events.contains("shop.s1"),
        "{events}"
    );
    for verb in ["cutover", "reverse", "complete"] {
        let refused = group
            .sterna(&[verb, "-j", "shop.s1", "-o", "json"])
            .run()
            .await;
        assert_eq!(
            refused.json()["error"]["do"][0],
            format!("sterna {verb} -j shop")
        );
    }
    group.until_in_sync().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_reach_every_member() {
    let server = Server::start(Kind::Postgres, &[]).await;
    let group = RunningGroup::start(TestDir::new(), &(split(&server).await + LIVE)).await;
    control_all_members(&group).await;

    let (shard, plan) = (server.database("s1"), group.dir.file("plan.json"));
    let damage = async || shard.exec(&["DELETE FROM orders WHERE id = 3"]).await;
    let is_whole =
        async || query_strings(&shard, "SELECT sum(total)::text FROM orders").await == ["25"];
    damage().await;
    let verified = group
        .run(&["verify", "--plan", &plan, "-o", "json"])
        .await
        .json();
    assert_eq!(of_members(&verified, "/exit_code"), json!([0, 10]));
    assert_eq!(verified["exit_code"], 10);
    let preview = group
        .run(&["resync", "--dry-run", "-o", "json"])
        .await
        .json();
    assert_eq!(of_members(&preview, "/tables/0/inserted"), json!([0, 1]));
    group.sterna(&["repair", "--plan", &plan]).ok().await;
    assert!(is_whole().await);
    for command in [&["resync"][..], &["reload", "-t", "orders"]] {
        damage().await;
        group.run(command).await.expect_ok();
        group.until_in_sync().await;
        assert!(is_whole().await, "{command:?}");
    }
    // The filtered table is synced first, so the request cannot wait for an inspection.
    let mistyped = group.run(&["reload", "-t", "orders,ordrs"]).await;
    assert!(
        mistyped.stderr.contains("no table that matches ordrs;"),
        "{mistyped}"
    );
    group.until_in_sync().await;

    let switched = group.switch("cutover").await;
    assert_eq!(
        of_members(&switched, "/authority"),
        json!(["target", "target"])
    );
    group.run(&["verify"]).await.expect_ok();
    group.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_plan_repairs_all_shards_of_a_job_file() {
    let (server, dir) = (Server::start(Kind::Postgres, &[]).await, TestDir::new());
    let (job, plan) = (split(&server).await, dir.file("plan.json"));
    with_job_file(&dir, &job, &["clone"]).ok().await;
    server
        .database("s0")
        .exec(&["INSERT INTO orders VALUES (3, 3)"])
        .await;
    server
        .database("s1")
        .exec(&["DELETE FROM orders WHERE id = 3"])
        .await;
    let verify = || with_job_file(&dir, &job, &["verify", "--plan", &plan, "-o", "json"]);
    assert_eq!(
        of_members(&verify().run().await.json(), "/exit_code"),
        json!([10, 10])
    );
    Sterna::new(dir.path(), &["repair", "--plan", &plan])
        .ok()
        .await;
    verify().ok().await;
    for (shard, sum) in [("s0", "30"), ("s1", "25")] {
        assert_eq!(
            query_strings(
                &server.database(shard),
                "SELECT sum(total)::text FROM orders"
            )
            .await,
            [sum]
        );
    }
}
