//! Servers with the table `shop.item`, and a job on a cluster that replicates that table.

use serde_json::Value;
use test_support::accounts::use_superuser;
use test_support::processes::cluster::Cluster;
use test_support::processes::sterna_command::{CommandOutput, short_wait};
use test_support::servers::mariadb::MariadbServer;
use test_support::servers::postgres::PgServer;
use test_support::test_env::{Database, Kind};
use test_support::wait::until;

use super::TABLE;

/// Returns the URL of the database `shop` on local `ports`. `account` is `scheme://user`.
pub fn url(account: &str, ports: &[u16]) -> String {
    let hosts = Vec::from_iter(ports.iter().map(|port| format!("127.0.0.1:{port}")));
    format!("{account}@{}/shop", hosts.join(","))
}

pub fn postgres_with_shop() -> PgServer {
    let server = PgServer::start(&[]);
    server.create("shop");
    server.sql("shop", TABLE);
    server
}

pub async fn mariadb_with_shop() -> MariadbServer {
    let server = MariadbServer::start(&[]).await;
    server.create("shop").await;
    server.exec("shop", &[TABLE]).await;
    server
}

/// The CDC job `shop` and its cluster.
pub struct FollowingJob {
    pub cluster: Cluster,
    pub target: Database,
    /// Further lines of the job file's `[follow]` section.
    options: String,
}

impl FollowingJob {
    /// Starts a job with a SQLite target, and waits until it replicates.
    pub async fn start(source: &str, options: &str) -> FollowingJob {
        FollowingJob::start_into(source, None, options).await
    }

    pub async fn start_into(source: &str, target: Option<Database>, options: &str) -> FollowingJob {
        let cluster = Cluster::start(1, 1).await;
        use_superuser(cluster.dir.path(), "the tests choose the accounts");
        let name = cluster.dir.file("copy.db");
        let (kind, url) = (Kind::Sqlite, format!("sqlite:{name}"));
        let job = FollowingJob {
            cluster,
            target: target.unwrap_or(Database { kind, url, name }),
            options: format!("[follow]\nmode = 'live'\n{options}"),
        };
        job.apply(source).await.expect_ok();
        job.until_phase("Following").await;
        job
    }

    pub async fn apply(&self, source: &str) -> CommandOutput {
        self.apply_with_target(source, &self.target.url).await
    }

    pub async fn apply_with_target(&self, source: &str, target: &str) -> CommandOutput {
        self.cluster
            .apply("shop", source, target, &self.options)
            .await
    }

    pub async fn run(&self, command: &str) {
        self.cluster.sterna(&[command, "-j", "shop"]).ok().await;
    }

    async fn until_phase(&self, phase: &str) -> Value {
        let has_stopped = |status: &Value| status["phase"] == phase || status["phase"] == "Failed";
        let status = self
            .cluster
            .wait_status("shop", phase, short_wait(), has_stopped)
            .await;
        assert_eq!(status["phase"], phase, "{status:#}");
        status
    }

    pub async fn until_failed(&self, code: &str) {
        let status = self.until_phase("Failed").await;
        assert_eq!(status["failure"]["code"], code, "{status:#}");
    }

    /// Waits until the target has `count` rows. The job must not fail.
    pub async fn until_rows(&self, count: u32) {
        let sql = format!("SELECT count(*) = {count} FROM item");
        until("the rows on the target", short_wait(), || async {
            let status = self.cluster.status("shop").await;
            assert_ne!(status["phase"], "Failed", "{status:#}");
            (self.target.query_bool(&sql).await == Ok(true)).then_some(())
        })
        .await;
    }
}
