//! End-to-end tests of cluster operation. This file covers job control, events, membership,
//! draining, health endpoints and secrets.

mod access_control;
mod admission;
mod disaster_recovery;
mod live_job;
mod membership;
mod operator_safeguards;
mod rolling_restart;
mod worker_policy;

use std::time::{Duration, Instant};

use serde_json::Value;
use test_support::data::dataset;
use test_support::oracle::{self, leftovers};
use test_support::processes::cluster::{Cluster, http_get, slow_partitions};
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::short_wait;
use test_support::servers::mariadb;
use test_support::wait::{secs, until};

/// Small partitions, so that a small table has many.
const CHUNKS: &str = "[chunk]\npartition_bytes = \"256KiB\"\nbucket_bytes = \"64KiB\"\n";
/// Enough rows for about fifteen partitions.
const ROWS: u64 = 60_000;

/// Starts a cluster whose workers have one slot each and use `armed` as `STERNA_FAULT`.
async fn start_cluster_with_faults(coordinators: usize, workers: usize, armed: &str) -> Cluster {
    let mut cluster = Box::pin(Cluster::start(coordinators, 0)).await;
    cluster.slots = 1;
    for i in 1..=workers {
        cluster.start_worker(&format!("w{i}"), &[("STERNA_FAULT", armed)]);
    }
    cluster.wait_workers(workers).await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn status_and_events_describe_the_whole_job() {
    let server = mariadb::acquire().await;
    let source = dataset::narrow_table(&server, "big", ROWS).await;
    let target = server.create("copy").await;
    let cluster = Box::pin(Cluster::start(3, 2)).await;
    let file = cluster.job_file("shop", &source, &target, CHUNKS);
    let applied = cluster
        .sterna(&["apply", "-f", &file, "--wait-for", "Completed"])
        .run()
        .await;
    applied.expect_ok();
    oracle::assert_equal(&source, &target).await;
    leftovers::none_in_mariadb(&server).await;

    let status = cluster.status("shop").await;
    assert_eq!(status["api_version"], "v1");
    assert_eq!(status["phase"], "Completed");
    assert_eq!(status["tables"][0]["name"], "narrow");
    assert_eq!(status["tables"][0]["rows_copied"], ROWS);
    let total = status["partitions"]["total"].as_u64().expect("a count");
    assert!(total > 3, "{status}");
    assert_eq!(status["partitions"]["committed"], total);

    let events = cluster.events("shop").await;
    for partition in 0..total {
        assert_commit_events(&events, partition);
    }
    let jobs = cluster.json(&["jobs"]).await;
    assert_eq!(jobs["jobs"][0]["job"], "shop");
    let again = cluster
        .sterna(&["wait", "-j", "shop", "--for", "Copying"])
        .run()
        .await;
    assert_eq!(
        again.code, 0,
        "waiting for an earlier phase must succeed: {again}"
    );
}

/// Asserts that the partition was assigned, prepared, decided and committed, in that order and in
/// one epoch.
fn assert_commit_events(events: &[Value], partition: u64) {
    let of_it: Vec<&Value> = { events.iter() }
        .filter(|event| event["partition"] == partition)
        // The partition may result from splitting one that was too large for a slow worker.
        .filter(|event| event["event"] != "cut")
        .collect();
    let names: Vec<&str> = of_it
        .iter()
        .filter_map(|event| event["event"].as_str())
        .collect();
    assert_eq!(
        names,
        ["assigned", "prepared", "decided", "committed"],
        "{of_it:#?}"
    );
    assert!(
        of_it
            .iter()
            .all(|event| event["epoch"] == of_it[0]["epoch"]),
        "{of_it:#?}"
    );
    assert!(
        of_it[1]["rows"].is_u64() && of_it[1]["digest"].is_string(),
        "{:#}",
        of_it[1]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn pause_resume_and_cancel() {
    let server = mariadb::acquire().await;
    let source = dataset::narrow_table(&server, "big", ROWS).await;
    let target = server.create("copy").await;
    // The worker pauses after three partition attempts, which may include a retry, and again after
    // three more.
    let (hold, again) = (FaultHold::new(), FaultHold::new());
    let point = "worker-before-prepare";
    let armed = format!("{}@4,{}@8", hold.at(point), again.at(point));
    let cluster = Box::pin(start_cluster_with_faults(1, 1, &armed)).await;
    cluster
        .apply("shop", &source, &target, CHUNKS)
        .await
        .expect_ok();
    cluster
        .wait_status("shop", "copying", secs(60), |status| {
            status["partitions"]["committed"].as_u64() >= Some(2)
        })
        .await;
    cluster.sterna(&["pause", "-j", "shop"]).ok().await;
    hold.release();
    let paused = cluster
        .wait_status("shop", "nothing in flight", secs(30), |status| {
            status["partitions"]["in_flight"] == 0
        })
        .await;
    assert_eq!(
        paused["phase"], "Copying",
        "the job must be paused while copying: {paused}"
    );
    let started = Instant::now();
    let waited = cluster
        .sterna(&["wait", "-j", "shop", "--timeout", "2s"])
        .run()
        .await;
    assert_eq!(waited.code, 124, "{waited}");
    assert!(started.elapsed() >= secs(2));
    let later = cluster.status("shop").await;
    assert_eq!(
        later["partitions"]["committed"],
        paused["partitions"]["committed"]
    );
    cluster.sterna(&["resume", "-j", "shop"]).ok().await;
    let committed = paused["partitions"]["committed"].as_u64();
    cluster
        .wait_status("shop", "the copy to resume", secs(30), |status| {
            status["partitions"]["committed"].as_u64() > committed
        })
        .await;
    cluster.sterna(&["cancel", "-j", "shop"]).ok().await;
    again.release();
    let started = Instant::now();
    let waited = cluster
        .sterna(&["wait", "-j", "shop", "--timeout", "600s"])
        .run()
        .await;
    assert_eq!(waited.code, 7, "cancelled can't complete: {waited}");
    assert!(
        started.elapsed() < secs(500),
        "wait must return at once instead of timing out"
    );
    cluster
        .wait_status("shop", "the end", secs(30), |s| s["phase"] == "Cancelled")
        .await;
    leftovers::none_in_mariadb(&server).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_run_concurrently_and_names_are_unique() {
    let server = mariadb::acquire().await;
    let first = dataset::narrow_table(&server, "first", 20_000).await;
    let second = dataset::text_keyed(&server, "second", 20_000).await;
    let (a, b) = (server.create("a").await, server.create("b").await);
    // The only worker is paused until both jobs are submitted, so the first job cannot finish
    // earlier.
    let (mut cluster, hold) = (Box::pin(Cluster::start(1, 0)).await, FaultHold::new());
    cluster.start_worker("slow", &[("STERNA_FAULT", &hold.at("worker-mid-load"))]);
    cluster.apply("one", &first, &a, CHUNKS).await.expect_ok();
    let twice = cluster.apply("one", &second, &b, CHUNKS).await;
    assert_eq!(twice.code, 7, "{twice}");
    cluster.apply("two", &second, &b, CHUNKS).await.expect_ok();
    hold.release();
    cluster.start_worker("other", &[]);
    for job in ["one", "two"] {
        cluster.wait_completed(job, secs(120)).await.expect_ok();
    }
    oracle::assert_equal(&first, &a).await;
    oracle::assert_equal(&second, &b).await;
    leftovers::none_in_mariadb(&server).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn raft_peers_are_listed_added_and_removed() {
    let mut cluster = Box::pin(Cluster::start(3, 0)).await;
    for coordinator in &cluster.coordinators {
        let args = [
            "operator",
            "raft",
            "list-peers",
            "-o",
            "json",
            "-C",
            &coordinator.address,
        ];
        let answer =
            test_support::processes::sterna_command::Sterna::new(cluster.dir.path(), &args)
                .ok()
                .await;
        let peers = answer.json()["peers"].as_array().expect("peers").clone();
        let leaders = peers
            .iter()
            .filter(|peer| peer["state"] == "leader")
            .count();
        assert_eq!(
            (peers.len(), leaders),
            (3, 1),
            "asked {}: {answer}",
            coordinator.name
        );
    }
    let old = cluster.leader().await;
    cluster
        .sterna(&["operator", "raft", "transfer-leader"])
        .ok()
        .await;
    until("another leader", secs(20), || async {
        cluster.current_leader().await.filter(|name| *name != old)
    })
    .await;
    // Add a fourth coordinator, then remove one of the original three.
    let address = cluster.add_coordinator().await;
    cluster
        .sterna(&["operator", "raft", "add-peer", "c4", &address])
        .ok()
        .await;
    cluster
        .wait_peers("c4 to vote", |peers| {
            peers.len() == 4
                && peers
                    .iter()
                    .any(|p| p["name"] == "c4" && p["voter"] == true)
        })
        .await;
    let leader = cluster.leader().await;
    let leaving = cluster
        .coordinators
        .iter()
        .find(|c| c.name != leader && c.name != "c4");
    let leaving = leaving.expect("two others").name.clone();
    cluster
        .sterna(&["operator", "raft", "remove-peer", &leaving])
        .ok()
        .await;
    cluster
        .wait_peers("the peer to be removed", |peers| {
            peers.len() == 3 && peers.iter().all(|peer| peer["name"] != *leaving)
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sigterm_of_the_leader_hands_over() {
    let mut cluster = Box::pin(Cluster::start(3, 0)).await;
    let old = cluster.leader().await;
    let index = cluster
        .index_of(&old)
        .expect("the leader is a known coordinator");
    let process = cluster.coordinators[index]
        .process
        .take()
        .expect("the process runs");
    let started = Instant::now();
    process.signal("TERM");
    let old_name = old.as_str();
    let this = &cluster;
    until("a new leader", secs(20), || async move {
        this.current_leader().await.filter(|name| name != old_name)
    })
    .await;
    println!("hand-over took {:?}", started.elapsed());
    let finished = process.finish(short_wait()).await;
    assert!([0, 143].contains(&finished.code), "{finished}");
    // Check the log, because an election timeout would also produce a new leader.
    let handed_over = finished.stderr.contains("leadership transferred");
    assert!(handed_over, "{finished}");
}

#[tokio::test(flavor = "multi_thread")]
async fn sigterm_of_a_worker_drains() {
    let server = mariadb::acquire().await;
    let source = dataset::narrow_table(&server, "big", ROWS).await;
    let target = server.create("copy").await;
    let pauses = slow_partitions(Duration::from_millis(300));
    let mut cluster = Box::pin(start_cluster_with_faults(1, 2, &pauses)).await;
    cluster
        .apply("shop", &source, &target, CHUNKS)
        .await
        .expect_ok();
    cluster
        .wait_status("shop", "copying", secs(60), |status| {
            status["partitions"]["committed"].as_u64() >= Some(2)
        })
        .await;
    let worker = cluster.workers.remove(0);
    worker.signal("TERM");
    let finished = worker.finish(short_wait()).await;
    assert!([0, 143].contains(&finished.code), "{finished}");
    cluster.wait_completed("shop", secs(120)).await.expect_ok();
    let status = cluster.status("shop").await;
    assert_eq!(
        status["partitions"]["redone"], 0,
        "draining must not repeat partitions: {status}"
    );
    oracle::assert_equal(&source, &target).await;
    leftovers::none_in_mariadb(&server).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn health_and_metrics_are_served() {
    let mut cluster = Box::pin(Cluster::start(3, 1)).await;
    cluster.wait_workers(1).await;
    for coordinator in &cluster.coordinators {
        let get = |path: &'static str| http_get(&coordinator.http, path);
        assert_eq!(get("/healthz").await.expect("an answer").0, 200);
        until("the coordinator to become ready", secs(20), || async {
            (get("/readyz").await?.0 == 200).then_some(())
        })
        .await;
        let (status, metrics) = get("/metrics").await.expect("an answer");
        assert_eq!(status, 200);
        assert!(metrics.contains("# TYPE sterna_"), "{metrics}");
        assert_eq!(get("/nothing").await.expect("an answer").0, 404);
    }
    // Without a quorum the coordinator is live but not ready, and commands fail.
    for coordinator in &mut cluster.coordinators[1..] {
        coordinator
            .process
            .take()
            .expect("the process runs")
            .kill()
            .await;
    }
    let alone = &cluster.coordinators[0];
    until("not ready", secs(20), || async {
        let (status, _) = http_get(&alone.http, "/readyz").await?;
        (status == 503).then_some(())
    })
    .await;
    let health = http_get(&alone.http, "/healthz").await.expect("an answer");
    assert_eq!(health.0, 200, "liveness must not depend on the quorum");
    let args = ["pause", "-j", "x", "-C", &alone.address];
    let finished = test_support::processes::sterna_command::Sterna::new(cluster.dir.path(), &args)
        .run()
        .await;
    assert_eq!(finished.code, 20, "{finished}");
}

/// A password passed by reference appears in no log, state file, metric or command output.
#[tokio::test(flavor = "multi_thread")]
async fn a_password_is_written_nowhere() {
    const CANARY: &str = "c4nary-p4ss";
    let server = mariadb::acquire().await;
    let source = dataset::narrow_table(&server, "big", 20_000).await;
    server.create("copy").await;
    let user = format!("CREATE USER app@'%' IDENTIFIED BY '{CANARY}'");
    server
        .exec("", &[&user, "GRANT ALL ON *.* TO app@'%'"])
        .await;
    let mut cluster = Box::pin(Cluster::start(1, 0)).await;
    let env = [
        ("SHOP_PASSWORD", CANARY),
        ("RUST_LOG", "debug"),
        ("STERNA_LOG", "debug"),
    ];
    cluster.start_worker("w1", &env);
    let (with, port) = ("password = { env = \"SHOP_PASSWORD\" }", server.port);
    let text = format!(
        "version = 1\nname = \"s\"\n[source]\nurl = \"{source}\"\n[target]\n\
         url = \"mysql://app@127.0.0.1:{port}/copy\"\n{with}\n"
    );
    std::fs::write(cluster.dir.file("s.toml"), text).expect("writable");
    let apply = [
        "apply",
        "-f",
        "s.toml",
        "--wait-for",
        "Completed",
        "--timeout",
        "60s",
    ];
    cluster.sterna(&apply).ok().await;
    oracle::assert_equal(&source, &server.url("copy")).await;
    for args in [&["events"][..], &["status", "-j", "s"], &["node", "list"]] {
        cluster.sterna(args).args(&["-o", "json"]).ok().await;
    }
    let metrics = http_get(&cluster.coordinators[0].http, "/metrics")
        .await
        .expect("an answer");
    assert!(!metrics.1.contains(CANARY));
    let written = cluster.all_written_files();
    assert!(written.len() > 5, "state and log files were found");
    for (path, bytes) in written {
        let found = bytes
            .windows(CANARY.len())
            .any(|window| window == CANARY.as_bytes());
        assert!(!found, "the password appears in {path}");
    }
}

/// A password in a job file's URL is rejected without being printed.
#[tokio::test(flavor = "multi_thread")]
async fn a_password_in_a_job_file_is_refused() {
    let cluster = Box::pin(Cluster::start(1, 0)).await;
    let source = "mysql://app:c4nary-typed@127.0.0.1:3306/shop";
    let finished = cluster.apply("s", source, "sqlite:/tmp/x.db", "").await;
    assert_eq!(finished.code, 2, "{finished}");
    assert!(!finished.stderr.contains("c4nary-typed"), "{finished}");
}

#[tokio::test(flavor = "multi_thread")]
async fn job_resumes_after_the_whole_cluster_is_killed() {
    let server = mariadb::acquire().await;
    let source = dataset::narrow_table(&server, "big", ROWS).await;
    let target = server.create("copy").await;
    // Each worker pauses after two partition attempts, which may include a retry.
    let hold = FaultHold::new();
    let armed = hold.at("worker-before-prepare") + "@3";
    let mut cluster = Box::pin(start_cluster_with_faults(3, 2, &armed)).await;
    cluster
        .apply("shop", &source, &target, CHUNKS)
        .await
        .expect_ok();
    cluster
        .wait_status("shop", "copying", secs(60), |status| {
            status["partitions"]["committed"].as_u64() >= Some(2)
        })
        .await;
    let status = cluster.status("shop").await;
    assert_eq!(
        status["phase"], "Copying",
        "copying finished before the kill"
    );
    for coordinator in &mut cluster.coordinators {
        coordinator
            .process
            .take()
            .expect("the process runs")
            .kill()
            .await;
    }
    for worker in &mut cluster.workers {
        worker.kill().await;
    }
    for index in 0..3 {
        cluster.start_coordinator(index);
    }
    cluster.start_worker("w9", &[]);
    cluster.wait_completed("shop", secs(120)).await.expect_ok();
    oracle::assert_equal(&source, &target).await;
    leftovers::none_in_mariadb(&server).await;
}
