//! Restarts the processes of a cluster one at a time, with new TLS settings, while a job runs.

use test_support::processes::cluster::Cluster;
use test_support::processes::sterna_command::{Sterna, short_wait};
use test_support::test_env::Kind;

use super::live_job::LiveJob;

const WORKERS: [&str; 2] = ["w1", "w2"];

async fn start(mut cluster: Cluster) -> (Cluster, LiveJob) {
    cluster.start_coordinators().await;
    WORKERS
        .iter()
        .for_each(|name| cluster.start_worker(name, &[]));
    let job = LiveJob::start(&cluster, Kind::Postgres).await;
    (cluster, job)
}

/// Restarts the workers and then the coordinators. After each, the job must replicate.
async fn restart_each(cluster: &mut Cluster, job: &LiveJob) {
    for name in WORKERS {
        let process = cluster.workers.remove(0);
        process.signal("TERM");
        process.finish(short_wait()).await;
        cluster.start_worker(name, &[]);
        job.until_replicating().await;
    }
    for index in 0..cluster.coordinators.len() {
        let process = cluster.coordinators[index].process.take().expect("it runs");
        process.signal("TERM");
        process.finish(short_wait()).await;
        cluster.start_coordinator(index);
        cluster
            .wait_peers("all coordinators", |peers| {
                peers
                    .iter()
                    .all(|peer| peer["state"] == "leader" || peer["state"] == "follower")
            })
            .await;
        job.until_replicating().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_cluster_moves_to_tls() {
    let (mut cluster, job) = start(Cluster::unstarted(3)).await;
    cluster.use_tls();
    cluster.set_env(&[("STERNA_ALLOW_PLAINTEXT", "true")]);
    restart_each(&mut cluster, &job).await;
    // The workers' logs have the policy that the running job needs.
    let logs = String::from_iter(cluster.workers.iter().map(|worker| worker.err()));
    let lines = logs.lines().filter(|line| line.starts_with("secret "));
    lines.for_each(|line| cluster.authority().allow(line));
    cluster.set_env(&[]);
    restart_each(&mut cluster, &job).await;
    let plain = Sterna::new(cluster.dir.path(), &["jobs", "-C", &cluster.addresses()])
        .run()
        .await;
    assert_eq!(plain.code, 4, "{plain}");
    job.finish(&cluster).await;
}
