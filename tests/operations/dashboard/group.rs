//! A job group on the dashboard.

use serde_json::json;
use test_support::processes::cluster::Cluster;
use test_support::test_env::Kind;

use super::Http;
use crate::groups::commands::split;
use crate::groups::fixture::{LIVE, Server, with_job_file};

const GROUP: &str = "/api/v1/jobs/shop";

#[tokio::test(flavor = "multi_thread")]
async fn a_group_is_one_row_and_is_switched_as_a_whole() {
    let (server, cluster) = (
        Server::start(Kind::Postgres, &[]).await,
        Cluster::start(1, 2).await,
    );
    let (job, address) = (split(&server).await + LIVE, cluster.addresses());
    with_job_file(&cluster.dir, &job, &["apply", "-C", &address])
        .ok()
        .await;
    let http = Http::as_owner(&cluster, 0).await;
    let group = http
        .until(GROUP, "the group to be in sync", |group| {
            group["replication"]["in_sync"] == true
        })
        .await;
    assert_eq!(group["progress"]["rows"], 10);
    assert_eq!(
        http.get("/api/v1/jobs").await["jobs"]
            .as_array()
            .map(Vec::len),
        Some(1)
    );
    assert!(http.html(GROUP).await.contains("shop.s1"));
    for resource in [
        "tables",
        "columns",
        "inventory",
        "partitions",
        "history",
        "cutover",
    ] {
        http.html(&format!("{GROUP}/{resource}")).await;
    }
    let act = async |job: &str, action: &str| {
        let body = match action {
            "verify" => json!({"action": action}),
            _ => json!({"action": action, "confirm": "yes"}),
        };
        http.post(&format!("/api/v1/jobs/{job}/actions"), body)
            .await
            .0
    };
    assert_eq!(act("shop", "verify").await, 200);
    http.until(GROUP, "both verifications", |group| {
        group["verification"]["exit_code"] == 0
    })
    .await;
    assert_eq!(act("shop.s1", "cutover").await, 409);
    assert_eq!(act("shop", "cutover").await, 200);
    let group = http
        .until(GROUP, "the cutover", |group| {
            group["status"]["cutover"]["step"] == "done"
        })
        .await;
    assert_eq!(group["members"][1]["status"]["authority"], "target");
    assert_eq!(act("shop", "complete").await, 200);
    cluster.sterna(&["wait", "-j", "shop"]).ok().await;
    cluster.sterna(&["delete", "-j", "shop"]).ok().await;
    assert_eq!(http.send(GROUP).await.0, 404);
}
