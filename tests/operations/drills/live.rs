//! The `live` suite: drills of CDC, cutover and failback in scratch databases.

use serde_json::Value;
use test_support::accounts::{Profile, use_profile};
use test_support::processes::sterna_command::{CommandOutput, Sterna, TestDir, short_wait};
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::{secs, until};

use super::{EXIT_FAILED, assert_no_local_leftovers, drill, read, sterna};

pub const STEPS: &str = "checking defining arming nearing holding closing draining proving sealing \
                     settling ready opening switching releasing";

/// Asserts that every scenario cut over and failed back without an anomaly. Returns the scenarios.
pub fn assert_passed(finished: &CommandOutput) -> Vec<Value> {
    finished.expect_ok();
    let scenarios = finished.json()["scenarios"]
        .as_array()
        .cloned()
        .expect("a list");
    for scenario in &scenarios {
        for key in [
            "transactions_acknowledged",
            "transactions_rejected",
            "write_downtime_ms",
        ] {
            assert!(scenario[key].as_u64() > Some(0), "{key}: {scenario}");
        }
        for key in [
            "transactions_lost",
            "transactions_duplicated",
            "transactions_unexpected",
        ] {
            assert_eq!(scenario[key], 0, "{key}: {scenario}");
        }
        assert_eq!(scenario["both_sides_writable"], false, "{scenario}");
        let switches = scenario["switches"].as_array().expect("a list").iter();
        let done = switches.filter(|switch| switch["rolled_back"] == false);
        assert_eq!(
            Vec::from_iter(done.filter_map(|switch| switch["to"].as_str())),
            ["target", "source"]
        );
    }
    scenarios
}

/// A user's databases, and an account that has the documented privileges.
struct Servers {
    env: TestEnv,
    databases: [Database; 2],
    /// The PostgreSQL role. No other test's drill can clean up after it.
    role: &'static str,
}

impl Servers {
    async fn new(from: Kind, to: Kind, role: &'static str) -> Option<Servers> {
        let env = TestEnv::new(&[from, to]).await?;
        use_profile(env.dir.path(), Profile::Cutover);
        let databases = [
            env.database(from, "live_source").await,
            env.database(to, "live_target").await,
        ];
        if let Some(database) = databases
            .iter()
            .find(|database| database.kind == Kind::Postgres)
        {
            database
                .exec(&[format!("CREATE ROLE {role} LOGIN REPLICATION CREATEDB")])
                .await;
        }
        Some(Servers {
            env,
            databases,
            role,
        })
    }

    fn command(&self, args: &[&str]) -> Sterna {
        let account = format!("//{}@", self.role);
        let [source, target] = self
            .databases
            .each_ref()
            .map(|database| database.url.replace("//postgres@", &account));
        sterna(&self.env.dir, &["drill"])
            .args(args)
            .args(&[source.as_str(), &target, "-o", "json"])
    }

    /// Asserts that no scratch database is left, which would keep the role from being dropped.
    async fn assert_clean(&self) {
        if let Some(database) = self
            .databases
            .iter()
            .find(|database| database.kind == Kind::Postgres)
        {
            database.exec(&[format!("DROP ROLE {}", self.role)]).await;
        }
    }
}

async fn suite_passes(from: Kind, to: Kind, role: &'static str) {
    if let Some(servers) = Servers::new(from, to, role).await {
        assert_passed(
            &servers
                .command(&["run", "live"])
                .spawn()
                .finish(secs(1_500))
                .await,
        );
        servers.assert_clean().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_is_killed_at_each_step_in_both_directions() {
    let dir = TestDir::new();
    let html = dir.file("drill.html");
    let finished = drill(&dir, &["live-kill-worker", "--html", &html])
        .spawn()
        .finish(secs(600))
        .await;
    let scenario = &assert_passed(&finished)[0];
    for stage in ["cutover", "failback"] {
        let faults = scenario["faults"].as_array().expect("a list").iter();
        let recovered =
            faults.filter(|fault| fault["stage"] == stage && fault["recovery_ms"].is_u64());
        assert_eq!(
            Vec::from_iter(recovered.filter_map(|fault| fault["step"].as_str())).join(" "),
            STEPS
        );
    }
    assert!(read(&html).contains("cutover-sealed"));
    assert_no_local_leftovers(&dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn drill_fails_when_the_write_block_is_removed() {
    let dir = TestDir::new();
    let mut running = drill(&dir, &["live-reverse"]).spawn();
    running.wait_output("the target is active", secs(300)).await;
    let entries = std::fs::read_dir(dir.path()).expect("readable").flatten();
    let mut sources = entries.map(|entry| entry.path().join("live-reverse/source.db"));
    let source = sources
        .find(|file| file.exists())
        .expect("a scratch database");
    let sql = "PRAGMA busy_timeout = 60000; BEGIN IMMEDIATE; UPDATE sterna_gate SET closed = 0; \
               INSERT INTO drill_keyless SELECT min(id) FROM drill_keyless; COMMIT";
    test_support::data::dataset::sqlite_exec(source.to_str().expect("UTF-8"), sql).await;
    let finished = running.finish(secs(300)).await;
    assert_eq!(finished.code, EXIT_FAILED, "{finished}");
    let scenario = &finished.json()["scenarios"][0];
    assert_eq!(scenario["both_sides_writable"], true, "{scenario}");
    assert!(
        scenario["transactions_lost"].as_u64() > Some(0),
        "{scenario}"
    );
    assert_eq!(scenario["transactions_duplicated"], 1, "{scenario}");
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_tables_stay_writable_and_unchanged() {
    let servers = Servers::new(Kind::Mariadb, Kind::Postgres, "drill_rollback").await;
    let servers = servers.expect("these engines are always tested");
    for database in &servers.databases {
        database
            .exec(&["CREATE TABLE drill_keyed (id bigint)"])
            .await;
    }
    let mut running = servers.command(&["run", "live-rollback"]).spawn();
    running.wait_output("the target is active", secs(300)).await;
    for database in &servers.databases {
        database
            .exec(&["INSERT INTO drill_keyed VALUES (-1)"])
            .await;
    }
    assert_passed(&running.finish(secs(300)).await);
    for database in &servers.databases {
        let is_unchanged = database
            .query_bool("SELECT max(id) = -1 FROM drill_keyed")
            .await;
        assert_eq!(is_unchanged, Ok(true));
        servers.env.no_leftovers(database).await;
    }
    servers.assert_clean().await;
    assert_no_local_leftovers(&servers.env.dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn scratch_databases_are_dropped_after_ctrl_c_and_after_a_crash() {
    let servers = Servers::new(Kind::Postgres, Kind::Sqlite, "drill_crash").await;
    let servers = servers.expect("these engines are always tested");
    let clean = async || servers.command(&["clean"]).ok().await.json()["dropped"][0].is_string();
    let mut killed = servers.command(&["run", "live-cdc"]).spawn();
    killed.wait_output("kill -9", secs(300)).await;
    assert!(
        !clean().await,
        "the database of a running drill was dropped"
    );
    killed.kill().await;
    until("the cleanup", short_wait(), || async {
        clean().await.then_some(())
    })
    .await;

    let mut stopped = servers.command(&["run", "live-cdc"]).spawn();
    stopped.wait_output("kill -9", secs(300)).await;
    stopped.signal("INT");
    assert_eq!(stopped.finish(short_wait()).await.code, 130);
    servers.assert_clean().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cdc_faults_lose_no_transactions() {
    let dir = TestDir::new();
    let finished = drill(&dir, &["live-cdc"]).spawn().finish(secs(600)).await;
    assert_eq!(
        assert_passed(&finished)[0]["faults"][5]["action"],
        "kill-all"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn suite_on_postgres() {
    suite_passes(Kind::Postgres, Kind::Postgres, "drill_suite").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn suite_from_mariadb_to_sqlite() {
    suite_passes(Kind::Mariadb, Kind::Sqlite, "").await;
}
