//! Private servers and a running group. Tests prepare databases as the superuser, and Sterna
//! connects as [`ACCOUNT`], which has the documented privileges of a cutover and no password.

use serde_json::Value;
use test_support::accounts::mysql::{Flavor, GRANTS};
use test_support::processes::admin_client::{AdminQuery, query_admin};
use test_support::processes::sterna_command::{
    CommandOutput, Sterna, SternaProcess, TestDir, short_wait,
};
use test_support::servers::mariadb::MariadbServer;
use test_support::servers::postgres::PgServer;
use test_support::test_env::{Database, Kind};
use test_support::wait::until;

pub use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::TestServer;

pub const ACCOUNT: &str = "mover";
/// Job file sections for CDC, with a downtime limit that a busy machine meets.
pub const LIVE: &str = "\n[follow]\nmode = 'live'\n[cutover]\nmax_write_stop = '200s'\n";

/// A PostgreSQL or MariaDB server that belongs to one test.
pub struct Server {
    pub kind: Kind,
    pub process: TestServer,
}

impl Server {
    /// Starts a server. `settings` have the form `name=value`.
    pub async fn start(kind: Kind, settings: &[&str]) -> Server {
        let process = if kind == Kind::Postgres {
            TestServer::Postgres(PgServer::start_shared(settings))
        } else {
            let id = format!("server_id={}", test_support::network::ports::free_port());
            let settings = [&[id.as_str()], settings].concat();
            let options = Vec::from_iter(settings.iter().map(|setting| format!("--{setting}")));
            let options = Vec::from_iter(options.iter().map(String::as_str));
            TestServer::Mariadb(MariadbServer::start(&options).await)
        };
        let server = Server { kind, process };
        if kind == Kind::Postgres {
            let role = format!(
                "CREATE ROLE {ACCOUNT} LOGIN REPLICATION BYPASSRLS CREATEDB IN ROLE job_cutover"
            );
            server.process.exec(&[&role]).await;
        }
        server.grant("sterna.*").await;
        server
    }

    /// Gives a MariaDB account its global privileges, and its database privileges on `databases`.
    async fn grant(&self, databases: &str) {
        if self.kind == Kind::Postgres {
            return;
        }
        let mut statements = vec![
            "SET sql_log_bin = 0".to_owned(),
            format!("CREATE USER IF NOT EXISTS {ACCOUNT}"),
        ];
        for (_, flavor, privileges, object) in GRANTS {
            if *flavor != Flavor::Mysql {
                let object = object.replace("DATABASE", databases);
                statements.push(format!("GRANT {privileges} ON {object} TO {ACCOUNT}"));
            }
        }
        self.database("").exec(&statements).await;
    }

    /// Gives a PostgreSQL account the attribute that `--grants` needs.
    pub async fn allow_role_creation(&self) {
        let sql = format!("ALTER ROLE {ACCOUNT} CREATEROLE");
        self.process.exec(&[&sql]).await;
    }

    /// Returns the superuser's handle to a database, which need not exist.
    pub fn database(&self, name: &str) -> Database {
        Database {
            kind: self.kind,
            url: self.process.url(name),
            name: name.to_owned(),
        }
    }

    /// Creates a database that the account may use, and runs `statements` in it.
    pub async fn create(&self, name: &str, statements: &[&str]) -> Database {
        self.process.create(name).await;
        self.grant(&format!("`{name}`.*")).await;
        let database = self.database(name);
        database.exec(statements).await;
        database
    }

    /// Returns the account's URL of a database.
    pub fn url(&self, database: &str) -> String {
        let scheme = if self.kind == Kind::Postgres {
            "postgres"
        } else {
            "mysql"
        };
        format!(
            "{scheme}://{ACCOUNT}@127.0.0.1:{}/{database}",
            self.process.port()
        )
    }

    /// Lets the account use every database, and returns its URL of the server.
    pub async fn server_url(&self) -> String {
        self.grant("*.*").await;
        self.url("").trim_end_matches('/').to_owned()
    }
}

/// Writes a job file for a group named `shop`, and builds `sterna ARGS -f FILE`. `job` has every key
/// except `version` and `name`. Every `clone` in `dir` uses the same state directory.
pub fn with_job_file(dir: &TestDir, job: &str, args: &[&str]) -> Sterna {
    let file = dir.file("group.toml");
    std::fs::write(&file, format!("version = 1\nname = 'shop'\n{job}")).expect("writable");
    let command = Sterna::new(dir.path(), args).args(&["-f", &file]);
    match args {
        ["clone", ..] => command.args(&["--state-dir", &dir.file("state"), "--progress", "plain"]),
        _ => command,
    }
}

/// A `sterna clone` process that runs a live group named `shop`.
pub struct RunningGroup {
    pub dir: TestDir,
    pub process: SternaProcess,
    /// The address of the embedded coordinator.
    pub address: String,
}

impl RunningGroup {
    /// Starts or resumes the group with [`with_job_file`], and waits until it is in sync.
    pub async fn start(dir: TestDir, job: &str) -> RunningGroup {
        let process = with_job_file(&dir, job, &["clone"]).spawn();
        RunningGroup::attach(dir, process).await
    }

    /// Waits until the group of a `sterna clone` process is in sync.
    pub async fn attach(dir: TestDir, mut process: SternaProcess) -> RunningGroup {
        process.wait_output("to control this", short_wait()).await;
        let stderr = process.err();
        let (_, after) = stderr.split_once("sterna -C ").expect("an address");
        let address = after.split(' ').next().expect("an address").to_owned();
        let group = RunningGroup {
            dir,
            process,
            address,
        };
        group.until_in_sync().await;
        group
    }

    /// Builds a command for the embedded coordinator, without `-j`.
    pub fn sterna(&self, args: &[&str]) -> Sterna {
        Sterna::new(self.dir.path(), &["-C", &self.address]).args(args)
    }

    /// Runs a command with the group's name.
    pub async fn run(&self, args: &[&str]) -> CommandOutput {
        self.sterna(args).args(&["-j", "shop"]).run().await
    }

    pub async fn until_in_sync(&self) {
        let is_in_sync =
            |job: &Value| job["phase"] == "Following" && job["follow"]["in_sync"] == true;
        self.until("the group to be in sync", |status| {
            assert_ne!(status["phase"], "Failed", "{status:#}");
            status["members"]
                .as_array()
                .is_some_and(|all| all.iter().all(is_in_sync))
        })
        .await;
    }

    /// Waits until the group's status satisfies `condition`, and returns that status.
    pub async fn until(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        until(what, short_wait(), || async {
            let status = self.status().await;
            condition(&status).then_some(status)
        })
        .await
    }

    /// Returns the group's status. The CLI runs only if a direct query fails, because it retries
    /// and reports the reason.
    async fn status(&self) -> Value {
        if let Some(status) = query_admin(&[&self.address], None, AdminQuery::Job("shop")).await {
            return status;
        }
        let output = self.run(&["status", "-o", "json"]).await;
        let status = output.json();
        assert!(
            status["phase"].is_string(),
            "{output}\n{}",
            self.process.err()
        );
        status
    }

    /// Runs `cutover` or `reverse`, asserts that it succeeds, and returns its JSON output.
    pub async fn switch(&self, verb: &str) -> Value {
        let switched = self.run(&[verb, "--yes", "--wait", "-o", "json"]).await;
        switched.expect_ok();
        switched.json()
    }

    /// Completes the group, lifts its write blocks, and asserts that the process succeeds.
    pub async fn complete(self) {
        self.run(&["complete", "--yes", "--lift"]).await.expect_ok();
        self.process.finish(short_wait()).await.expect_ok();
    }
}
