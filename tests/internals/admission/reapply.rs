//! Applying an unchanged job file changes nothing.

use common::base::id::{JobId, JobUid};
use common::base::limits::ENDED_JOBS_MAX;
use common::spec::job::JobSpec;
use control::state::{Command, Intent};
use test_support::wait::{secs, until};

use super::ShopCluster;

#[tokio::test(flavor = "multi_thread")]
async fn an_evicted_job_does_not_run_again() {
    let mut shop = ShopCluster::start().await;
    let first = shop.apply("mode = 'recreate'", "Completed").await;
    let cancelled_jobs = |spec: JobSpec| {
        let submit_and_cancel = |no: u64| {
            let spec = Box::new(JobSpec {
                name: format!("other{no}"),
                ..spec.clone()
            });
            let (uid, job) = (JobUid(format!("{no:032x}")), JobId(no));
            [
                Command::SubmitJob { uid, spec },
                Command::SetIntent {
                    job,
                    intent: Intent::Cancel,
                },
            ]
        };
        (2..)
            .take(ENDED_JOBS_MAX)
            .flat_map(submit_and_cancel)
            .collect()
    };
    shop.append_to_log(cancelled_jobs).await;
    let is_evicted = || async {
        let jobs = shop.cluster.json(&["jobs"]).await;
        (!jobs.to_string().contains("\"shop\"")).then_some(())
    };
    until("the eviction", secs(60), is_evicted).await;

    let second = shop.apply("mode = 'recreate'", "Completed").await;
    for key in ["uid", "verified", "rows_copied", "ended_at_ms"] {
        assert_eq!(second[key], first[key], "{key}");
    }
    // A job that has just ended keeps its result although the list is full.
    shop.cluster.sterna(&["verify", "-j", "shop"]).ok().await;
    let file = shop.cluster.dir.file("shop.toml");
    let third = shop.cluster.json(&["apply", "-f", &file, "--again"]).await;
    assert_ne!(third["uid"], first["uid"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn runtime_limit_stays_until_the_job_file_limits_change() {
    let shop = ShopCluster::start().await;
    let limits_after = async |options: &str| {
        shop.apply(&format!("[follow]\nmode = 'live'\n{options}"), "Following")
            .await;
        shop.cluster.json(&["set", "-j", "shop"]).await
    };
    let unlimited = limits_after("").await;
    shop.cluster
        .json(&["set", "-j", "shop", "throttle.max_rate.rows=100/s"])
        .await;
    let limited = shop.cluster.json(&["set", "-j", "shop"]).await;
    assert_ne!(limited, unlimited);
    for options in [
        "",
        "drift = 'apply'",
        "",
        "[throttle]\nmax_rate.rows = '100/s'",
    ] {
        assert_eq!(limits_after(options).await, limited, "{options}");
    }
    assert_eq!(limits_after("").await, unlimited);
}
