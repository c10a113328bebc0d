//! Changes of the coordinators and workers while a job replicates.

use std::time::Instant;

use test_support::oracle::row_diff;
use test_support::processes::cluster::Cluster;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{Sterna, short_wait};
use test_support::test_env::Kind;
use test_support::wait::{secs, until};

use super::live_job::LiveJob;

/// Builds a command that is given only the first coordinator's address.
fn at_first(cluster: &Cluster, args: &[&str]) -> Sterna {
    let command = cluster.sterna_at(&cluster.coordinators[0].address, args);
    command.env("XDG_STATE_HOME", &cluster.dir.file("client"))
}

fn raft(cluster: &Cluster, args: &[&str]) -> Sterna {
    at_first(cluster, &["operator", "raft"]).args(args)
}

async fn kill_coordinator(cluster: &mut Cluster, index: usize) {
    let process = cluster.coordinators[index].process.take();
    process.expect("it runs").kill().await;
}

async fn count_events(cluster: &Cluster, name: &str) -> usize {
    let events = cluster.events("shop").await;
    events.iter().filter(|event| event["event"] == name).count()
}

async fn complete(cluster: &Cluster, mut job: LiveJob) {
    job.stop_writes().await;
    at_first(cluster, &["complete", "-j", "shop", "--yes"])
        .ok()
        .await;
    cluster
        .wait_completed("shop", short_wait())
        .await
        .expect_ok();
    row_diff::assert_same(&job.source, &job.target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_and_clients_follow_growth_and_the_replacement_of_all_coordinators() {
    let mut cluster = Cluster::unstarted(1);
    // A busy machine must not cost the worker its lease.
    cluster.coordinator_args = vec!["--lease-ms=30000".to_owned()];
    cluster.start_coordinators().await;
    let worker = |cluster: &Cluster, name: &str| {
        let command = at_first(cluster, &["worker", "--name", name]).named(name);
        command
            .env("XDG_STATE_HOME", &cluster.dir.file("worker"))
            .spawn()
    };
    let mut first_worker = worker(&cluster, "w1");
    let job = LiveJob::start(&cluster, Kind::Postgres).await;
    let events = at_first(&cluster, &["events", "--follow"]).named("events");
    let mut events = events
        .env("XDG_STATE_HOME", &cluster.dir.file("watcher"))
        .spawn();
    events.wait_output("w1", short_wait()).await;
    let assigned = count_events(&cluster, "task_assigned").await;

    // c3 lists c2, which is not a member yet.
    let (second, third) = (
        cluster.add_coordinator().await,
        cluster.add_coordinator().await,
    );
    raft(&cluster, &["add-peer", "c3", &third]).ok().await;
    raft(&cluster, &["add-peer", "c2", &second]).ok().await;
    // An event stream learns the members only every few seconds.
    let remembered = cluster.dir.path().join("watcher/sterna/coordinators");
    until(
        "the event stream to learn a member",
        short_wait(),
        || async { remembered.exists().then_some(()) },
    )
    .await;
    kill_coordinator(&mut cluster, 0).await;
    for (index, (old, new)) in [("c1", "c4"), ("c2", "c5"), ("c3", "c6")]
        .into_iter()
        .enumerate()
    {
        if index > 0 {
            raft(&cluster, &["transfer-leader", "--to", old]).ok().await;
        }
        let address = cluster.add_coordinator().await;
        raft(&cluster, &["add-peer", new, &address]).ok().await;
        raft(&cluster, &["remove-peer", old]).ok().await;
        job.until_replicating().await;
        // A removed coordinator that keeps running must not hold on to the event stream.
        let marker = format!("after-{old}");
        cluster.start_worker(&marker, &[]);
        events.wait_output(&marker, short_wait()).await;
        cluster.worker(&marker).kill().await;
    }
    kill_coordinator(&mut cluster, 1).await;
    kill_coordinator(&mut cluster, 2).await;
    assert_eq!(
        count_events(&cluster, "task_assigned").await,
        assigned,
        "the stream never restarted"
    );

    first_worker.kill().await;
    let _restarted = worker(&cluster, "w2");
    job.until_replicating().await;
    complete(&cluster, job).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn another_cluster_at_a_learned_address_is_not_used() {
    let mut cluster = Box::pin(Cluster::start(2, 0)).await;
    let mut worker = at_first(&cluster, &["worker"]).named("w1").spawn();
    cluster.wait_workers(1).await;
    at_first(&cluster, &["jobs"]).ok().await;
    kill_coordinator(&mut cluster, 0).await;
    kill_coordinator(&mut cluster, 1).await;

    let mut other = Cluster::unstarted(1);
    other.coordinators[0].address = cluster.coordinators[1].address.clone();
    other.start_coordinators().await;
    let refused = at_first(&cluster, &["jobs"]).run().await;
    assert!(refused.stderr.contains("ST8004"), "{refused}");
    worker
        .wait_output("cannot connect to a leader", short_wait())
        .await;
    let list = other.json(&["node", "list"]).await;
    assert_eq!(list["workers"], serde_json::json!([]));

    let mut foreign = Cluster::unstarted(1);
    foreign.coordinators[0].name = "c2".to_owned();
    foreign.start_coordinators().await;
    let refused = raft(&other, &["add-peer", "c2", &foreign.addresses()])
        .run()
        .await;
    assert!(refused.stderr.contains("another cluster"), "{refused}");
    other
        .wait_peers("no new member", |peers| peers.len() == 1)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_leaves_a_stopping_worker_before_its_bulk_work_ends() {
    let mut cluster = Box::pin(Cluster::start(1, 1)).await;
    let job = LiveJob::start(&cluster, Kind::Postgres).await;
    let hold = FaultHold::new();
    cluster.start_worker("w2", &[("STERNA_FAULT", &hold.at("worker-before-prepare"))]);
    cluster.wait_workers(2).await;
    let assigned = count_events(&cluster, "task_assigned").await;
    cluster.worker("w1").kill().await;
    let killed = Instant::now();
    until("the stream to be reassigned", short_wait(), || async {
        (count_events(&cluster, "task_assigned").await > assigned).then_some(())
    })
    .await;
    assert!(killed.elapsed() < secs(15), "{:?}", killed.elapsed());
    job.until_replicating().await;

    let source = job.lab.database(Kind::Postgres, "bulk").await;
    source
        .script("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
        .await;
    let target = format!("sqlite:{}", cluster.dir.file("bulk.db"));
    cluster
        .apply("bulk", &source.url, &target, "")
        .await
        .expect_ok();
    cluster
        .worker("w2")
        .wait_output("fault point", short_wait())
        .await;
    cluster.start_worker("w3", &[]);
    cluster.wait_workers(2).await;
    let before = count_events(&cluster, "released").await;
    cluster.worker("w2").signal("TERM");
    until("the stream to be released", short_wait(), || async {
        (count_events(&cluster, "released").await > before).then_some(())
    })
    .await;
    job.until_replicating().await;
    assert_eq!(cluster.status("bulk").await["partitions"]["committed"], 0);
    hold.release();
    cluster
        .wait_completed("bulk", short_wait())
        .await
        .expect_ok();
    assert_eq!(cluster.status("bulk").await["partitions"]["redone"], 0);
    complete(&cluster, job).await;
}
