//! Clones and backups of a source under a transfer workload, with processes killed on the way.

use serde_json::Value;
use test_support::processes::cluster::Cluster;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{Sterna, short_wait};
use test_support::test_env::{Kind, TestEnv};
use test_support::wait::until;

use super::bank_fixture::{
    Bank, PARTITION_SIZE, PASSWORD, Transfers, assert_balanced, held_midway, restore,
};

async fn stays_balanced(source: Kind, target: Kind) {
    let lab = TestEnv::new(&[target]).await.expect("available");
    let Some(bank) = Bank::open(&lab, source).await else {
        return;
    };
    let transfers = bank.start_transfers().await;
    let (copy, archive) = (
        lab.database(target, "bank").await,
        format!("file://{}", lab.dir.file("archive")),
    );
    for (verb, to) in [
        (&["clone"][..], &copy.url),
        (&["backup", "create"], &archive),
    ] {
        let (mut first, _hold) =
            held_midway(bank.command(&lab, verb, to), "worker-before-commit").await;
        transfers.wait_for_more().await;
        first.kill().await;
        let resumed = bank.command(&lab, verb, to).ok().await;
        assert_eq!(resumed.json()["report"]["verified"], true, "{resumed}");
    }
    assert_balanced(&copy).await;
    assert_balanced(&restore(&lab, &archive).await).await;
    lab.no_leftovers(&copy).await;

    let copy = lab.database(target, "bank").await;
    let rechecks = kill_the_first_worker(&bank, &transfers, &copy.url).await;
    assert_balanced(&copy).await;
    assert!(source == Kind::Postgres || rechecks > 0);
    if source == Kind::Postgres {
        let archive = format!("file://{}", lab.dir.file("of-cluster"));
        let rechecks = kill_the_first_worker(&bank, &transfers, &archive).await;
        assert_eq!(rechecks, 0, "the snapshot did not outlive its worker");
        assert_balanced(&restore(&lab, &archive).await).await;
    }
}

/// Runs a job on a cluster and kills the worker that took the snapshot. Returns how many partitions were rechecked.
async fn kill_the_first_worker(bank: &Bank, transfers: &Transfers, target: &str) -> usize {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.slots = 1;
    let hold = FaultHold::new();
    let (fault, password) = (hold.at("worker-before-begin") + "@3", ("AUDITOR", PASSWORD));
    cluster.start_worker(
        "first",
        &[password, ("STERNA_FAULT", &fault), ("STERNA_LOG", "warn")],
    );
    let chunk = format!(
        "[chunk]\npartition_bytes = \"{PARTITION_SIZE}\"\nbucket_bytes = \"16KiB\"\nsplit_bytes_min = \"16KiB\""
    );
    let file = cluster.job_file(
        "bank",
        &bank.url,
        target,
        &(chunk + "\n[throttle]\ngovernor = false"),
    );
    if bank.db.kind != Kind::Sqlite {
        let text = std::fs::read_to_string(&file).expect("written");
        let text = text.replace("[target]", "password = { env = \"AUDITOR\" }\n[target]");
        let accept = "accept = ['unknown-effect:of the source']\n";
        std::fs::write(&file, accept.to_owned() + &text).expect("writable");
    }
    cluster.sterna(&["apply", "-f", &file]).ok().await;
    cluster
        .worker("first")
        .wait_output("fault point stalls", short_wait())
        .await;
    transfers.wait_for_more().await;
    cluster.start_worker("second", &[password]);
    if bank.db.kind == Kind::Postgres {
        let imported =
            || async { (tasks_done(&cluster, "import_snapshot").await > 0).then_some(()) };
        until(
            "the second worker to import the snapshot",
            short_wait(),
            imported,
        )
        .await;
    }
    cluster.worker("first").kill().await;
    cluster
        .wait_completed("bank", short_wait())
        .await
        .expect_ok();
    tasks_done(&cluster, "recheck").await
}

async fn tasks_done(cluster: &Cluster, kind: &str) -> usize {
    let is_done = |event: &&Value| event["event"] == "task_done" && event["kind"] == kind;
    cluster.events("bank").await.iter().filter(is_done).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_stays_balanced() {
    stays_balanced(Kind::Postgres, Kind::Postgres).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_stays_balanced() {
    stays_balanced(Kind::Mariadb, Kind::Mariadb).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql_stays_balanced() {
    stays_balanced(Kind::Mysql9, Kind::Postgres).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_stays_balanced() {
    stays_balanced(Kind::Sqlite, Kind::Sqlite).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_are_locked_only_if_the_user_allows_it() {
    let lab = TestEnv::new(&[]).await.expect("available");
    let bank = Bank::open(&lab, Kind::Mariadb).await.expect("available");
    // The server writes by itself, without the pauses in which sessions could begin together.
    bank.db.exec(&[
        "GRANT LOCK TABLES ON bank.* TO auditor",
        "CREATE DATABASE other; CREATE TABLE other.tick (n bigint); INSERT INTO other.tick VALUES (0)",
        "CREATE EVENT other.ticks ON SCHEDULE AT NOW() + INTERVAL 1 SECOND DO LOOP UPDATE other.tick SET n = n + 1; END LOOP",
        "SET GLOBAL event_scheduler = ON",
    ]).await;
    let ticks = || async {
        (bank.db.query_bool("SELECT n > 0 FROM other.tick").await == Ok(true)).then_some(())
    };
    until("the event to run", short_wait(), ticks).await;
    let _transfers = bank.start_transfers().await;
    let was_locked = "SELECT variable_value > 0 FROM information_schema.global_status WHERE variable_name = 'Com_unlock_tables'";
    for (options, sessions) in [(&[][..], 1), (&["--snapshot-lock"], 3)] {
        let archive = format!("file://{}", lab.dir.file(&format!("by-{sessions}")));
        let backup = bank
            .command(&lab, &["backup", "create"], &archive)
            .args(&["--slots", "3"]);
        let backup = backup.args(options).env("STERNA_LOG", "info").ok().await;
        assert!(
            backup.stderr.contains(&format!("sessions={sessions}")),
            "{backup}"
        );
        assert_eq!(bank.db.query_bool(was_locked).await, Ok(sessions > 1));
        assert_balanced(&restore(&lab, &archive).await).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_plan_names_the_mode() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let (source, target) = (
        lab.database(Kind::Postgres, "mode").await,
        lab.database(Kind::Sqlite, "mode").await,
    );
    source
        .exec(&["CREATE TABLE item (id int PRIMARY KEY)"])
        .await;
    for options in [&[][..], &["--snapshot"]] {
        let plan =
            || Sterna::new(lab.dir.path(), &["plan", &source.url, &target.url]).args(options);
        let json = plan().args(&["-o", "json"]).ok().await.json();
        assert_eq!(json["snapshot"].is_string(), !options.is_empty(), "{json}");
        assert_eq!(
            plan().ok().await.stdout.contains("VACUUM"),
            !options.is_empty()
        );
    }
}
