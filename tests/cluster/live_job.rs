//! A CDC job named `shop` whose source is written to, and snapshots of its cluster.

use serde_json::Value;
use test_support::oracle::row_diff;
use test_support::processes::cluster::Cluster;
use test_support::processes::sterna_command::short_wait;
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::until;
use test_support::workload::{Workload, WorkloadOptions, populate, wait_replicated};

pub struct LiveJob {
    pub lab: TestEnv,
    pub source: Database,
    pub target: Database,
    workload: Option<Workload>,
}

impl LiveJob {
    /// Submits the job, and waits until it replicates.
    pub async fn start(cluster: &Cluster, kind: Kind) -> LiveJob {
        let lab = TestEnv::new(&[kind]).await.expect("available");
        let (source, target) = (
            lab.database(kind, "source").await,
            lab.database(kind, "target").await,
        );
        let options = WorkloadOptions::new(1);
        populate(&source, options).await;
        let workload = Some(Workload::start(&source, options).await);
        let more = "[follow]\nmode = 'live'\n[cutover]\nmax_write_stop = '200s'\n";
        cluster
            .apply("shop", &source.url, &target.url, more)
            .await
            .expect_ok();
        let is_following =
            |status: &Value| status["phase"] == "Following" && status["follow"]["in_sync"] == true;
        cluster
            .wait_status("shop", "the job to be in sync", short_wait(), is_following)
            .await;
        LiveJob {
            lab,
            source,
            target,
            workload,
        }
    }

    /// Waits until transactions that commit from now on reach the target.
    pub async fn until_replicating(&self) {
        let workload = self.workload.as_ref().expect("the workload runs");
        workload.wait_commits(10).await;
        wait_replicated(&self.target, &workload.acknowledged(), short_wait()).await;
    }

    /// Stops the writes, and waits until the last one has arrived.
    pub async fn stop_writes(&mut self) {
        let (acknowledged, _) = self
            .workload
            .take()
            .expect("the workload runs")
            .stop()
            .await;
        wait_replicated(&self.target, &acknowledged, short_wait()).await;
    }

    /// Cuts over, completes the job and compares the databases.
    pub async fn finish(mut self, cluster: &Cluster) {
        self.stop_writes().await;
        cut_over(cluster).await;
        cluster.complete("shop").await;
        row_diff::assert_same(&self.source, &self.target, &[]).await;
        self.lab.no_leftovers(&self.target).await;
    }
}

pub async fn cut_over(cluster: &Cluster) {
    cluster
        .sterna(&["cutover", "-j", "shop", "--yes", "--wait"])
        .ok()
        .await;
}

pub async fn save(cluster: &Cluster, file: &str) {
    cluster
        .sterna(&["operator", "snapshot", "save", file])
        .ok()
        .await;
}

/// Restores `file` into a new cluster, and returns it with the status of `shop` once that job has been reconciled.
pub async fn restore(file: &str) -> (Cluster, Value) {
    let cluster = Box::pin(Cluster::start(1, 1)).await;
    cluster
        .sterna(&["operator", "snapshot", "restore", file])
        .ok()
        .await;
    until("the reconciliation", short_wait(), || async {
        let is_reconciled =
            |event: &Value| event["event"] == "task_done" && event["kind"] == "reconcile";
        cluster
            .events("shop")
            .await
            .iter()
            .any(is_reconciled)
            .then_some(())
    })
    .await;
    let status = cluster.status("shop").await;
    (cluster, status)
}
