//! A worker is suspended with SIGSTOP just before it creates the fence, ledger and tables, and
//! resumed after another worker has completed the job in `recreate` mode. The stale worker must not
//! change the target's rows or leave metadata tables behind.

use std::collections::BTreeSet;

use test_support::data::dataset;
use test_support::oracle::{self, leftovers};
use test_support::processes::cluster::Cluster;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::TestDir;
use test_support::servers::mariadb;
use test_support::test_env::{Kind, TestEnv, shared_postgres};
use test_support::wait::{secs, until};

/// Starts a cluster whose only worker is suspended just before it creates the metadata tables of
/// job `z`.
async fn start_with_suspended_worker(source: &str, target: &str) -> Cluster {
    let mut cluster = Cluster::start(1, 0).await;
    let hold = FaultHold::new();
    cluster.start_worker(
        "zombie",
        &[("STERNA_FAULT", &hold.at("create-before-books"))],
    );
    cluster.wait_workers(1).await;
    let recreate = "mode = \"recreate\"\n";
    cluster
        .apply("z", source, target, recreate)
        .await
        .expect_ok();
    let zombie = cluster.worker("zombie");
    zombie.wait_output("create-before-books", secs(60)).await;
    // Other tasks briefly lock source tables, and a suspended worker would keep those locks.
    until("all other tasks to finish", secs(60), || async {
        let events = cluster.events("z").await;
        let tasks = |name: &str| -> BTreeSet<u64> {
            let of_it = events.iter().filter(|event| event["event"] == name);
            of_it.filter_map(|event| event["task"].as_u64()).collect()
        };
        let (given, done) = (tasks("task_assigned"), tasks("task_done"));
        (given.difference(&done).count() == 1).then_some(())
    })
    .await;
    // Release the hold, so that the worker continues as soon as it is resumed.
    cluster.worker("zombie").signal("STOP");
    hold.release();
    cluster
}

/// Starts another worker and waits until it completes the job.
async fn complete_with_other_worker(cluster: &mut Cluster) {
    cluster.start_worker("other", &[]);
    cluster.wait_completed("z", secs(120)).await.expect_ok();
}

/// Resumes the suspended worker, waits until it rejoins, and shuts it down cleanly.
async fn resume_and_drain_worker(cluster: &mut Cluster) {
    let zombie = cluster.worker("zombie");
    zombie.signal("CONT");
    cluster.wait_workers(2).await;
    let position = cluster.workers.iter().position(|w| w.name == "zombie");
    let zombie = cluster
        .workers
        .remove(position.expect("the worker was started"));
    // After SIGTERM, a worker waits for its running tasks.
    zombie.signal("TERM");
    zombie.finish(secs(60)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_create_task_does_not_change_mariadb() {
    let server = mariadb::acquire().await;
    let source = dataset::shop_mysql(&server, "shop").await;
    let target = server.create("copy").await;
    let mut cluster = start_with_suspended_worker(&source, &target).await;
    complete_with_other_worker(&mut cluster).await;
    oracle::assert_equal(&source, &target).await;
    resume_and_drain_worker(&mut cluster).await;
    oracle::assert_equal(&source, &target).await;
    leftovers::none_in_mariadb(&server).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_create_task_does_not_change_postgres() {
    let lab = TestEnv::new(&[Kind::Postgres])
        .await
        .expect("PostgreSQL is always available");
    let source = lab.database(Kind::Postgres, "shop").await;
    let target = lab.database(Kind::Postgres, "copy").await;
    let table = "CREATE TABLE t (id int PRIMARY KEY, v text); \
                 INSERT INTO t SELECT n, 'v' || n FROM generate_series(1, 1000) n";
    source.script(table).await;
    let mut cluster = start_with_suspended_worker(&source.url, &target.url).await;
    complete_with_other_worker(&mut cluster).await;
    let (server, rows) = (shared_postgres(), "SELECT * FROM t ORDER BY id");
    let copied = server.sql(&source.name, rows);
    assert_eq!(server.sql(&target.name, rows), copied);
    resume_and_drain_worker(&mut cluster).await;
    assert_eq!(server.sql(&target.name, rows), copied);
    leftovers::none_in_postgres(&target).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_create_task_does_not_change_sqlite() {
    let dir = TestDir::new();
    let source = dataset::shop_sqlite(&dir.file("shop.db")).await;
    let path = dir.file("copy.db");
    let target = format!("sqlite:{path}");
    let mut cluster = start_with_suspended_worker(&source, &target).await;
    complete_with_other_worker(&mut cluster).await;
    oracle::assert_equal(&source, &target).await;
    resume_and_drain_worker(&mut cluster).await;
    oracle::assert_equal(&source, &target).await;
    leftovers::none_in_sqlite(&path).await;
}
