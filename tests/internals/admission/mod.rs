//! What a cluster admits to its Raft log, and how it treats entries that bypassed validation.

mod bounds;
mod reapply;

use common::base::id::Millis;
use common::spec::job::JobSpec;
use control::state::Command;
use coordinator::raft::{Consensus, IoHooks, RaftConfig};
use test_support::data::dataset::sqlite_exec;
use test_support::processes::cluster::Cluster;
use test_support::wait::{secs, until};

/// A cluster of one coordinator and one worker, and the job `shop` between two SQLite files.
struct ShopCluster {
    cluster: Cluster,
}

impl ShopCluster {
    async fn start() -> ShopCluster {
        let cluster = Cluster::start(1, 1).await;
        let schema = "PRAGMA journal_mode = WAL; CREATE TABLE item (id integer PRIMARY KEY); INSERT INTO item VALUES (1)";
        sqlite_exec(&cluster.dir.file("a.db"), schema).await;
        ShopCluster { cluster }
    }

    /// Applies the job file with `options` after `[target]`, waits for `phase`, and returns the status.
    async fn apply(&self, options: &str, phase: &str) -> serde_json::Value {
        let [source, target] =
            ["a.db", "b.db"].map(|file| format!("sqlite:{}", self.cluster.dir.file(file)));
        let file = self.cluster.job_file("shop", &source, &target, options);
        self.cluster
            .json(&["apply", "-f", &file, "--wait-for", phase])
            .await
    }

    /// Stops the coordinator, commits commands made from the job's options without any validation, and restarts it.
    async fn append_to_log(&mut self, commands: impl FnOnce(JobSpec) -> Vec<Command>) {
        let member = &mut self.cluster.coordinators[0];
        member
            .process
            .take()
            .expect("the process runs")
            .kill()
            .await;
        let config = RaftConfig {
            name: member.name.clone(),
            data_dir: self.cluster.dir.path().join(&member.name),
            advertise: member.address.clone(),
            join: vec![member.address.clone()],
            bootstrap_expect: 1,
            snapshot_every: 1_000_000,
            ground: IoHooks::default(),
        };
        let consensus = Box::pin(Consensus::start(config))
            .await
            .expect("the log opens");
        until("leadership", secs(60), || async {
            consensus.role().borrow().leading.then_some(())
        })
        .await;
        let spec = consensus
            .with_state(|state| state.job_named("shop").expect("submitted").1.spec.clone());
        let answers = consensus
            .propose(commands(spec), Millis(0))
            .await
            .expect("committed");
        assert!(answers.iter().all(Result::is_ok), "{answers:?}");
        consensus.shutdown().await;
        drop(consensus);
        self.cluster.start_coordinator(0);
        self.cluster.leader().await;
    }
}
