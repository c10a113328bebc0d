//! No request stops a cluster, and neither does an entry that an older version let into the Raft log.

use common::base::error_code::Code;
use common::base::id::{JobId, JobUid};
use common::spec::job::{Endpoint, JobSpec};
use control::state::Command;
use proto::v1::SubmitJobRequest;
use proto::v1::admin_client::AdminClient;
use serde_json::{Value, json};
use test_support::data::fuzz::{chained_replace, nested_braces};
use test_support::processes::cluster::Cluster;

use super::ShopCluster;

#[tokio::test(flavor = "multi_thread")]
async fn the_coordinator_refuses_jobs_beyond_its_bounds() {
    let cluster = Cluster::start(1, 0).await;
    let channel = proto::transport::connect_plaintext(&cluster.addresses()).await;
    let mut admin = AdminClient::new(channel.expect("it listens"));
    let (deep, window) = (
        nested_braces(300),
        json!({"days": "mon", "from": "01:00", "to": "02:00", "tz": "UTC"}),
    );
    let hidden_chain = "// '\n1".to_owned() + &"+1".repeat(300);
    for (key, value, code) in [
        ("exclude", json!([deep]), Code::JobFile),
        ("include", json!([nested_braces(15_000)]), Code::JobFile),
        ("include", json!(vec!["a*"; 1_001]), Code::JobFile),
        ("include", json!(vec!["["; 1_000]), Code::JobFile),
        (
            "accept",
            json!([{"loss": "zero-date", "column": deep}]),
            Code::JobFile,
        ),
        (
            "casts",
            json!([{"from": deep, "to": "text"}]),
            Code::JobFile,
        ),
        (
            "purpose",
            json!({"verify": {"columns": [deep]}}),
            Code::JobFile,
        ),
        (
            "throttle",
            json!({"windows": vec![window; 257]}),
            Code::JobFile,
        ),
        (
            "schema_map",
            json!([["a", "b".repeat(9 << 20)]]),
            Code::JobFile,
        ),
        (
            "rules",
            json!([{"table": "t", "filter": hidden_chain}]),
            Code::RuleInvalid,
        ),
    ] {
        let mut spec = json!(JobSpec::new(
            "j",
            Endpoint::new("sqlite:a"),
            Endpoint::new("sqlite:b")
        ));
        spec[key] = value;
        let request = SubmitJobRequest {
            spec: proto::to_json(&spec),
            uid: "0".repeat(32),
        };
        let status = admin.submit_job(request).await.expect_err(key);
        assert_eq!(
            proto::failure_from_status(&status).map(|failure| failure.code),
            Some(code),
            "{key}"
        );
    }
    assert_eq!(cluster.json(&["jobs"]).await["jobs"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_starts_with_invalid_entries_in_its_log() {
    let mut shop = ShopCluster::start().await;
    let live = "[follow]\nmode = 'live'";
    shop.apply(live, "Following").await;
    let other_target = Endpoint::new(&format!("sqlite:{}", shop.cluster.dir.file("c.db")));
    let entries = |mut spec: JobSpec| {
        spec.exclude = vec![nested_braces(300), nested_braces(100_000)];
        let submit = |no: u8, key: &str, value: Value| {
            let mut other = json!(JobSpec::new(key, spec.source.clone(), other_target.clone()));
            other[key] = value;
            let spec = serde_json::from_value(other).expect("a job");
            Command::SubmitJob {
                uid: JobUid(format!("{no:032x}")),
                spec,
            }
        };
        vec![
            submit(1, "exclude", json!([nested_braces(300)])),
            submit(
                2,
                "rules",
                json!([{"table": "item", "filter": chained_replace()}]),
            ),
            Command::AmendJob {
                job: JobId(1),
                spec: Box::new(spec),
                before: None,
            },
        ]
    };
    shop.append_to_log(entries).await;
    for job in ["exclude", "rules"] {
        let failed = shop
            .cluster
            .sterna(&["wait", "-j", job, "-o", "json"])
            .run()
            .await;
        assert_eq!(
            failed.json()["error"]["code"],
            Code::RuleInvalid.as_str(),
            "{failed}"
        );
    }
    // Reapplying the original job file removes the invalid patterns.
    shop.apply(live, "Following").await;
    shop.cluster.sterna(&["complete", "-j", "shop"]).ok().await;
    assert_eq!(
        shop.cluster.json(&["wait", "-j", "shop"]).await["verified"],
        true
    );
}
