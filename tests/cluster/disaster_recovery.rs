//! Restores a cluster from a snapshot that is older than the databases, or from one coordinator's directory.

use serde_json::Value;
use test_support::data::dataset;
use test_support::oracle::{self, leftovers};
use test_support::processes::cluster::Cluster;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{Sterna, TestDir, short_wait};
use test_support::servers::mariadb;
use test_support::test_env::Kind;
use test_support::wait::until;

use super::live_job::{LiveJob, cut_over, restore, save};
use super::{CHUNKS, ROWS, start_cluster_with_faults};

fn highest_epoch(events: &[Value]) -> u64 {
    events
        .iter()
        .filter_map(|event| event["epoch"].as_u64())
        .max()
        .expect("an epoch")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_continues_from_an_old_snapshot_with_new_epochs() {
    let (server, dir) = (mariadb::acquire().await, TestDir::new());
    let (source, target) = (
        dataset::narrow_table(&server, "big", ROWS).await,
        server.create("copy").await,
    );
    let (first, second, file) = (FaultHold::new(), FaultHold::new(), dir.file("snapshot"));
    let armed = format!(
        "{}@3,{}@6",
        first.at("worker-before-prepare"),
        second.at("worker-after-prepare")
    );
    let lost = Box::pin(start_cluster_with_faults(1, 1, &armed)).await;
    lost.apply(
        "shop",
        &source,
        &target,
        &format!("[follow]\nmode = 'off'\n{CHUNKS}"),
    )
    .await
    .expect_ok();
    let committed = |count: u64| {
        move |status: &Value| status["partitions"]["committed"].as_u64() >= Some(count)
    };
    lost.wait_status("shop", "two commits", short_wait(), committed(2))
        .await;
    save(&lost, &file).await;
    let saved = lost.events("shop").await.len();
    first.release();
    lost.wait_status(
        "shop",
        "commits after the snapshot",
        short_wait(),
        committed(5),
    )
    .await;
    let used = highest_epoch(&lost.events("shop").await);
    drop(lost);

    let (cluster, status) = restore(&file).await;
    assert!(
        status["intent"] == "pause" && committed(5)(&status),
        "{status:#}"
    );
    cluster.sterna(&["resume", "-j", "shop"]).ok().await;
    cluster
        .wait_completed("shop", short_wait())
        .await
        .expect_ok();
    oracle::assert_equal(&source, &target).await;
    leftovers::none_in_mariadb(&server).await;
    let events = cluster.events("shop").await;
    let mut assigned = events[saved..]
        .iter()
        .filter(|event| event["event"] == "assigned" && event["partition"].is_u64())
        .peekable();
    assert!(
        assigned.peek().is_some() && assigned.all(|event| event["epoch"].as_u64() > Some(used)),
        "{events:#?}"
    );

    assert_delete_and_refused_restores(&cluster, &file).await;
}

/// A restore needs an intact file and a cluster without jobs.
async fn assert_delete_and_refused_restores(cluster: &Cluster, file: &str) {
    let again = cluster
        .sterna(&["operator", "snapshot", "restore", file])
        .run()
        .await;
    assert!(
        again.code != 0 && again.stderr.contains("already has jobs"),
        "{again}"
    );
    cluster.sterna(&["delete", "-j", "shop"]).ok().await;
    assert_eq!(
        cluster.json(&["jobs"]).await["jobs"],
        Value::Array(Vec::new())
    );
    let mut damaged = std::fs::read(file).expect("readable");
    *damaged.last_mut().expect("content") ^= 1;
    std::fs::write(file, damaged).expect("writable");
    let refused = cluster
        .sterna(&["operator", "snapshot", "restore", file])
        .run()
        .await;
    assert!(
        refused.code != 0 && refused.stderr.contains("cannot read the snapshot"),
        "{refused}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn replication_continues_from_one_surviving_coordinator() {
    let mut lost = Box::pin(Cluster::start(3, 1)).await;
    let job = LiveJob::start(&lost, Kind::Postgres).await;
    let running = lost
        .sterna(&["delete", "-j", "shop", "--force"])
        .run()
        .await;
    assert!(
        running.code != 0 && running.stderr.contains("cancel"),
        "{running}"
    );
    for coordinator in &mut lost.coordinators {
        coordinator.process.take().expect("it runs").kill().await;
    }
    lost.worker("w1").kill().await;
    let file = lost.dir.file("snapshot");
    Sterna::new(
        lost.dir.path(),
        &["operator", "snapshot", "save", &file, "--data-dir", "c2"],
    )
    .ok()
    .await;

    let (cluster, status) = restore(&file).await;
    assert_eq!(status["intent"], "pause", "{status:#}");
    cluster.sterna(&["resume", "-j", "shop"]).ok().await;
    job.until_replicating().await;
    job.finish(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_never_reopens_a_retired_side() {
    let (lost, dir) = (Box::pin(Cluster::start(1, 1)).await, TestDir::new());
    let mut job = LiveJob::start(&lost, Kind::Mariadb).await;
    let (before, after) = (dir.file("before"), dir.file("after"));
    save(&lost, &before).await;
    job.stop_writes().await;
    cut_over(&lost).await;
    save(&lost, &after).await;
    drop(lost);

    // The later snapshot continues, in both directions.
    let (cluster, status) = restore(&after).await;
    assert_eq!(
        [&status["phase"], &status["authority"]],
        ["CutOver", "target"],
        "{status:#}"
    );
    cluster.sterna(&["resume", "-j", "shop"]).ok().await;
    cluster
        .sterna(&["reverse", "-j", "shop", "--yes", "--wait"])
        .ok()
        .await;
    cut_over(&cluster).await;
    drop(cluster);

    let (cluster, status) = restore(&before).await;
    let what = status["failure"]["what"].as_str().unwrap_or_default();
    assert!(
        status["failure"]["code"] == "ST8011" && what.contains("the target is the active side"),
        "{status:#}"
    );
    assert_eq!(status["authority"], "target", "{status:#}");
    let text = cluster.sterna(&["status", "-j", "shop"]).ok().await.stdout;
    assert!(
        text.contains("active side target") && !text.contains("sterna resume"),
        "{text}"
    );
    for command in [
        &["resume"][..],
        &["cutover", "--yes"],
        &["reverse", "--yes"],
    ] {
        let refused = cluster.sterna(command).args(&["-j", "shop"]).run().await;
        assert_ne!(refused.code, 0, "{refused}");
    }
    cluster.sterna(&["cancel", "-j", "shop"]).ok().await;
    cluster
        .wait_status("shop", "the cancellation", short_wait(), |status| {
            status["phase"] == "Cancelled"
        })
        .await;
    let write = "UPDATE acct SET bal = bal + 1";
    let blocked = job
        .source
        .query_bool(write)
        .await
        .expect_err("the source is blocked");
    assert!(blocked.contains("read-only: Sterna"), "{blocked}");
    job.target.exec(&[write]).await;
}

/// The copy lacks a committed job. With its vote, a coordinator that also lacks the job could become leader.
#[tokio::test(flavor = "multi_thread")]
async fn a_copied_state_directory_does_not_vote_until_it_has_caught_up() {
    let mut cluster = Box::pin(Cluster::start(3, 0)).await;
    let stop = async |cluster: &mut Cluster, index: usize| {
        cluster.coordinators[index]
            .process
            .take()
            .expect("it runs")
            .kill()
            .await
    };
    // A member that is killed before its first write would restart as one that has lost its data.
    for member in &cluster.coordinators {
        until("a member to join", short_wait(), || {
            cluster.leader_known_to(&member.address)
        })
        .await;
    }
    stop(&mut cluster, 1).await;
    Sterna::shell(cluster.dir.path(), "cp -a c2 backup")
        .ok()
        .await;
    cluster.start_coordinator(1);
    stop(&mut cluster, 2).await;
    let source = dataset::ids_sqlite(&cluster.dir.file("a.db"), 10).await;
    cluster
        .apply(
            "shop",
            &source,
            &format!("sqlite:{}", cluster.dir.file("b.db")),
            "",
        )
        .await
        .expect_ok();
    stop(&mut cluster, 0).await;
    stop(&mut cluster, 1).await;
    Sterna::shell(cluster.dir.path(), "rm -r c2; mv backup c2")
        .ok()
        .await;
    cluster.start_coordinator(1);
    cluster.start_coordinator(2);
    let leaderless = cluster.sterna(&["jobs"]).run().await;
    assert_ne!(leaderless.code, 0, "{leaderless}");
    cluster.start_coordinator(0);
    cluster.leader().await;
    assert_eq!(cluster.json(&["jobs"]).await["jobs"][0]["job"], "shop");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_whose_directories_all_moved_elects_a_leader() {
    let mut cluster = Box::pin(Cluster::start(3, 0)).await;
    let source = dataset::ids_sqlite(&cluster.dir.file("a.db"), 10).await;
    let target = format!("sqlite:{}", cluster.dir.file("b.db"));
    cluster
        .apply("shop", &source, &target, "")
        .await
        .expect_ok();
    for coordinator in &mut cluster.coordinators {
        coordinator.process.take().expect("it runs").kill().await;
    }
    let copy = "mkdir old; mv c1 c2 c3 old; cp -a old/* .";
    Sterna::shell(cluster.dir.path(), copy).ok().await;
    cluster.start_coordinators().await;
    assert_eq!(cluster.json(&["jobs"]).await["jobs"][0]["job"], "shop");
}
