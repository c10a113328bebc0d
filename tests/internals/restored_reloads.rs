//! A cluster that is restored from a snapshot removes the remains of reloads that started later.

#[allow(dead_code, reason = "shared with the end-to-end tests")]
#[path = "../cluster/live_job.rs"]
mod live_job;

use coordinator::raft::snapshot_file;
use test_support::processes::cluster::Cluster;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{TestDir, short_wait};
use test_support::test_env::Kind;
use test_support::wait::until;

use self::live_job::{LiveJob, restore, save};

fn has_abandoned_children(snapshot: &str) -> bool {
    let file = std::fs::read(snapshot).expect("the snapshot exists");
    let state = snapshot_file::decode(&file).expect("a valid snapshot");
    state
        .jobs()
        .any(|(_, job)| !state.job_context(job).abandoned_children.is_empty())
}

async fn assert_remains_of_a_later_reload_are_removed(kind: Kind) {
    let (mut lost, dir) = (Box::pin(Cluster::start(1, 1)).await, TestDir::new());
    let job = LiveJob::start(&lost, kind).await;
    let (file, hold) = (dir.file("snapshot"), FaultHold::new());
    save(&lost, &file).await;
    lost.worker("w1").kill().await;
    let armed = hold.at_each("worker-after-prepare");
    lost.start_worker("w2", &[("STERNA_FAULT", &armed)]);
    lost.sterna(&["reload", "-j", "shop", "-t", "acct"])
        .ok()
        .await;
    let is_staged = "SELECT count(*) > 0 FROM information_schema.tables WHERE table_name = 'acct' \
                     AND table_schema LIKE 'sterna%'";
    until("the staging table", short_wait(), || async {
        (job.target.query_bool(is_staged).await == Ok(true)).then_some(())
    })
    .await;
    drop(lost);

    let (cluster, _) = restore(&file).await;
    assert_eq!(job.target.query_bool(is_staged).await, Ok(true));
    cluster.sterna(&["resume", "-j", "shop"]).ok().await;
    job.until_replicating().await;
    assert_eq!(job.target.query_bool(is_staged).await, Ok(false));
    let later = dir.file("later");
    save(&cluster, &later).await;
    assert!(!has_abandoned_children(&later));
    if kind == Kind::Postgres {
        let one =
            "SELECT count(*) = 1 FROM pg_replication_slots WHERE database = current_database()";
        assert_eq!(job.source.query_bool(one).await, Ok(true));
    }
    job.finish(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resuming_removes_the_remains_of_a_later_reload_on_postgres() {
    Box::pin(assert_remains_of_a_later_reload_are_removed(Kind::Postgres)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resuming_removes_the_remains_of_a_later_reload_on_mariadb() {
    Box::pin(assert_remains_of_a_later_reload_are_removed(Kind::Mariadb)).await;
}
