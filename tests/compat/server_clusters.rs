//! Continues the clusters that `8795778e` ran on PostgreSQL and MariaDB servers.
//!
//! README.md describes the fixtures. `record/continue_cluster.py` runs one in private namespaces and
//! ends its jobs. These tests then start the servers again and compare the databases.

use std::collections::BTreeMap;

use serde_json::Value;
use test_support::oracle::leftovers;
use test_support::oracle::row_diff::{self, CompareMode};
use test_support::processes::sterna_command::{Sterna, TestDir, read_lossy};
use test_support::servers::mariadb::MariadbServer;
use test_support::servers::postgres::{self, PgServer};
use test_support::skip::{are_installed, report_skip};
use test_support::test_env::{Database, Kind};

use super::{compat_path, unpack_fixture};

/// Succeeds if the servers can open the recorded data directories, and namespaces are usable.
const PROBE: &str = r#"
"$POSTGRES_BIN/postgres" --version | grep -F ') 15.'
PATH=$PATH:/usr/sbin mariadbd --version | grep -F ' 10.11.'
mount -t tmpfs sterna-test /run
ip link set lo up
"#;

/// The databases of a fixture after its jobs have ended.
struct FinishedFixture {
    postgres: PgServer,
    mariadb: MariadbServer,
    /// The `source` and `target` databases of each job that was continued.
    jobs: BTreeMap<String, Value>,
    dir: TestDir,
}

impl FinishedFixture {
    /// Continues the cluster from `start`. Returns `None` if the test must be skipped.
    async fn continue_from(fixture: &str, start: &str) -> Option<FinishedFixture> {
        if !are_installed(&["python3", "zstd"]) {
            return None;
        }
        let postgres_bin = postgres::bin_dir().display().to_string();
        let probe_dir = TestDir::new();
        let probe = Sterna::unshared(probe_dir.path(), PROBE).env("POSTGRES_BIN", &postgres_bin);
        if probe.run().await.code != 0 {
            report_skip("the fixture needs PostgreSQL 15, MariaDB 10.11 and private namespaces");
            return None;
        }
        let dir = unpack_fixture(fixture);
        let script = Sterna::unshared(dir.path(), &format!(r#"python3 -B "$SCRIPT" {start}"#))
            .env("SCRIPT", &compat_path("record/continue_cluster.py"))
            .env("POSTGRES_BIN", &postgres_bin);
        script.ok().await;
        let jobs = read_lossy(&dir.path().join("finished.json"));
        Some(FinishedFixture {
            postgres: PgServer::start_existing(dir.path().join("postgres")),
            mariadb: MariadbServer::start_existing(dir.path().join("mariadb"), &[]).await,
            jobs: serde_json::from_str(&jobs).expect("valid JSON"),
            dir,
        })
    }

    /// Returns the databases of one side of a job: one, or its shards.
    fn databases(&self, side: &Value) -> Vec<Database> {
        let database = |stored: &Value| {
            let kind: Kind = serde_json::from_value(stored["engine"].clone()).expect("an engine");
            let name = stored["name"].as_str().expect("a name").to_owned();
            let (url, name) = match kind {
                Kind::Postgres => (self.postgres.url(&name), name),
                Kind::Mariadb | Kind::Mysql9 => (self.mariadb.url(&name), name),
                Kind::Sqlite => {
                    let path = self.dir.file(&format!("sqlite/{name}/data.db"));
                    (format!("sqlite:{path}"), path)
                }
            };
            Database { kind, url, name }
        };
        let shards = side.as_array().expect("a list of databases");
        shards.iter().map(database).collect()
    }

    /// Asserts that `job_count` jobs have ended with equal rows and removed their objects.
    async fn assert_migrated(&self, job_count: usize) {
        assert_eq!(self.jobs.len(), job_count, "{:?}", self.jobs.keys());
        for (name, job) in &self.jobs {
            let sources = self.databases(&job["source"]);
            let targets = self.databases(&job["target"]);
            if let ([source], [target]) = (sources.as_slice(), targets.as_slice()) {
                let differences = row_diff::differences(source, target, &[]).await;
                assert!(differences.is_empty(), "{name}: {differences:#?}");
            } else {
                assert_eq!(all_rows(&sources).await, all_rows(&targets).await, "{name}");
            }
            for database in sources.iter().chain(&targets) {
                match database.kind {
                    Kind::Postgres => leftovers::none_in_postgres(database).await,
                    Kind::Sqlite => leftovers::no_objects_in_sqlite(&database.name).await,
                    // The metadata of all jobs is in one database of the server.
                    Kind::Mariadb | Kind::Mysql9 => {}
                }
            }
        }
    }
}

/// Returns the rows of all shards as sorted text, each with the name of its table.
async fn all_rows(shards: &[Database]) -> Vec<String> {
    let mut found = Vec::new();
    for shard in shards {
        for table in row_diff::tables(shard, CompareMode::Exact).await {
            let rows = row_diff::rows(shard, &table, CompareMode::Exact).await;
            found.extend(rows.iter().map(|row| format!("{} {row:?}", table.name)));
        }
    }
    found.sort();
    found
}

async fn assert_all_jobs_end(fixture: &str, start: &str, job_count: usize) {
    if let Some(fixture) = FinishedFixture::continue_from(fixture, start).await {
        fixture.assert_migrated(job_count).await;
        leftovers::none_in_mariadb(&fixture.mariadb).await;
    }
}

/// The leader replays its whole log, and commits the entry that only it has.
#[tokio::test(flavor = "multi_thread")]
async fn the_jobs_of_8795778e_end_under_a_leader_without_a_raft_snapshot() {
    assert_all_jobs_end("8795778e-cluster", "log", 34).await;
}

/// The leader sends its Raft snapshot to one member, and overwrites the other's uncommitted entry.
#[tokio::test(flavor = "multi_thread")]
async fn the_jobs_of_8795778e_end_under_a_leader_with_a_raft_snapshot() {
    assert_all_jobs_end("8795778e-cluster", "raft-snapshot", 34).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cutover_or_failback_of_8795778e_ends_from_each_step() {
    assert_all_jobs_end("8795778e-switches", "switches", 34).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_8795778e_snapshot_file_restores_into_a_new_cluster() {
    if let Some(fixture) = FinishedFixture::continue_from("8795778e-cluster", "snapshot-file").await
    {
        fixture.assert_migrated(8).await;
    }
}
