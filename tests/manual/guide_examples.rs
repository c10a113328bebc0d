//! Runs the commands in README.md and the guides as written, replacing only hosts, ports,
//! directories and passwords. The CLI tests cover the README's demo.

use test_support::network::ports::free_port;
use test_support::oracle::row_diff;
use test_support::processes::sterna_command::{Sterna, SternaProcess};
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::{secs, until};

use super::page::ManualPage;
use crate::groups::fixture::Server;

const SHOP: [&str; 4] = [
    "CREATE TABLE customer (id int PRIMARY KEY, name varchar(40) NOT NULL)",
    "INSERT INTO customer VALUES (1, 'Ada'), (2, 'Bob')",
    "CREATE TABLE orders (id int PRIMARY KEY, customer int NOT NULL REFERENCES customer (id))",
    "INSERT INTO orders VALUES (10, 1), (11, 1), (12, 2)",
];
const PASSWORD: &str = test_support::servers::postgres::ACCOUNT_PASSWORD;
/// Exit status when the databases differ, as listed by `sterna help exit-codes`.
const EXIT_DIFFERENT: i32 = 10;

/// Returns the `sterna VERB …` commands of the README and of the copy and CDC guides.
fn migration_commands(verb: &str) -> Vec<Vec<String>> {
    ["README.md", "docs/guides/copy.md", "docs/guides/cdc.md"]
        .into_iter()
        .flat_map(|path| ManualPage::read(path).commands(verb))
        .collect()
}

/// Stand-ins for the manual's hosts: db1 has the shop database, and db2 an empty database for each
/// command.
struct ExampleHosts {
    env: TestEnv,
}

impl ExampleHosts {
    async fn new() -> ExampleHosts {
        let env = TestEnv::new(&[Kind::Mariadb, Kind::Postgres]).await;
        ExampleHosts {
            env: env.expect("these are always tested"),
        }
    }

    /// Creates the test database for an example URL. A SQLite path is relative to the working
    /// directory.
    async fn database(&self, url: &str) -> Database {
        let kind = match url.split(':').next() {
            Some("mysql" | "mariadb") => Kind::Mariadb,
            Some("postgres") => Kind::Postgres,
            _ => Kind::Sqlite,
        };
        let mut database = self.env.database(kind, "shop").await;
        if let Some(path) = url.strip_prefix("sqlite:") {
            database.name = self.env.dir.file(path);
            database.url = url.to_owned();
        }
        if !url.contains("@db2") {
            database.exec(&SHOP).await;
        }
        database
    }

    /// Builds the command with test databases in place of the manual's URLs, and returns those
    /// databases too.
    async fn with_test_databases(&self, mut args: Vec<String>) -> (Sterna, Vec<Database>) {
        let mut databases = Vec::new();
        for arg in &mut args {
            if arg.contains("@db") || arg.starts_with("sqlite:") {
                let database = self.database(arg).await;
                arg.clone_from(&database.url);
                databases.push(database);
            }
        }
        (self.sterna(&args), databases)
    }

    /// Builds a command that moves a whole server. Other tests' databases must not move with it, so
    /// this adds two private servers to `servers`.
    async fn with_private_servers(
        &self,
        mut args: Vec<String>,
        servers: &mut Vec<Server>,
    ) -> (Sterna, Vec<Database>) {
        let mut databases = Vec::new();
        for arg in args.iter_mut().filter(|arg| arg.contains("@db")) {
            let server = Server::start(Kind::Postgres, &[]).await;
            if !arg.contains("@db2") {
                server.create("shop", &SHOP).await;
            }
            server.allow_role_creation().await;
            *arg = server.server_url().await;
            databases.push(server.database("shop"));
            servers.push(server);
        }
        (self.sterna(&args), databases)
    }

    /// Runs the documented command that writes a job file, and returns the databases of the job.
    async fn write_job_file(&self) -> Vec<Database> {
        let mut checks = migration_commands("check").into_iter();
        let args = checks.find(|args| args.iter().any(|arg| arg == "--write-job"));
        let (check, databases) = self.with_test_databases(args.expect("documented")).await;
        check.ok().await;
        databases
    }

    fn sterna<S: AsRef<str>>(&self, args: &[S]) -> Sterna {
        let args: Vec<&str> = args.iter().map(AsRef::as_ref).collect();
        let state = self.env.dir.file("state");
        Sterna::new(self.env.dir.path(), &args).env("XDG_STATE_HOME", &state)
    }

    /// Completes a running CDC clone, using the address and job from its `sterna -C ADDRESS
    /// status|pause|resume|complete -j JOB` line.
    async fn complete(&self, clone: &SternaProcess) {
        let output = clone.err();
        let command = output.split("sterna -C ").nth(1);
        let words: Vec<&str> = command
            .into_iter()
            .flat_map(str::split_whitespace)
            .collect();
        let [address, verbs, "-j", job, ..] = words[..] else {
            panic!("the output has no `sterna -C` command:\n{output}");
        };
        assert!(verbs.contains("complete"), "{verbs}");
        let args = ["-C", address, "complete", "-j", job];
        self.sterna(&args).ok().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn documented_clone_commands_work() {
    let hosts = ExampleHosts::new().await;
    for args in migration_commands("clone") {
        let has = |flag: &str| args.iter().any(|arg| arg == flag);
        let left_out: &[&str] = if has("-t") { &["customer"] } else { &[] };
        let mut servers = Vec::new();
        let (command, mut databases) = if has("--all-databases") {
            hosts.with_private_servers(args.clone(), &mut servers).await
        } else {
            hosts.with_test_databases(args.clone()).await
        };
        if has("-f") {
            databases = hosts.write_job_file().await;
        }
        if has("--resync") {
            let outdated = [&SHOP[..3], &["DELETE FROM customer WHERE id = 2"]].concat();
            databases[1].exec(&outdated).await;
        }
        if has("--follow") {
            let mut clone = command.args(&["--progress", "plain"]).spawn();
            clone.wait_output("in sync:", secs(60)).await;
            let late = "INSERT INTO customer VALUES (3, 'Cyd')";
            databases[0].exec(&[late]).await;
            hosts.complete(&clone).await;
            clone.finish(secs(60)).await.expect_ok();
        } else {
            command.ok().await;
        }
        row_diff::assert_same(&databases[0], &databases[1], left_out).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn documented_check_plan_verify_and_repair_commands_work() {
    let hosts = ExampleHosts::new().await;
    let page = ManualPage::read("docs/guides/verify-repair.md");
    for args in migration_commands("check") {
        hosts.with_test_databases(args).await.0.ok().await;
    }
    for args in ManualPage::read("docs/guides/copy.md").commands("plan") {
        let output = hosts.with_test_databases(args).await.0.ok().await.stdout;
        for word in ["TABLE", "PARTITIONS", "COLUMNS:", "customer.name", "orders"] {
            assert!(output.contains(word), "no {word:?} in the plan:\n{output}");
        }
    }
    for args in page.commands("verify") {
        let (command, databases) = hosts.with_test_databases(args).await;
        hosts
            .sterna(&["clone", &databases[0].url, &databases[1].url])
            .ok()
            .await;
        databases[1]
            .exec(&["DELETE FROM orders WHERE id = 11"])
            .await;
        let found = command.run().await;
        assert_eq!(found.code, EXIT_DIFFERENT, "{found}");
        for repair in page.commands("repair") {
            hosts.sterna(&repair).ok().await;
        }
        row_diff::assert_same(&databases[0], &databases[1], &[]).await;
    }
}

/// Replaces the value of a flag.
fn set_flag(args: &mut [String], flag: &str, value: &str) {
    let index = args.iter().position(|arg| arg == flag).expect(flag);
    value.clone_into(&mut args[index + 1]);
}

/// Waits until a coordinator listens. A person typing the commands is slow enough not to need this.
async fn until_listening(address: &str) {
    until("a coordinator to listen", secs(20), || async {
        tokio::net::TcpStream::connect(address).await.ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn documented_backup_commands_work() {
    let hosts = ExampleHosts::new().await;
    let mut page =
        ManualPage::read("docs/guides/backup-restore.md").before("## Incremental backups");
    // Use a local folder. The backup tests cover S3.
    let archive = format!("file://{}", hosts.env.dir.file("archive"));
    page.replace("s3://backups/shop", &archive);
    for args in page.commands("backup create") {
        let (command, source) = hosts.with_test_databases(args).await;
        command.ok().await;
        for args in page.commands("restore") {
            let (command, target) = hosts.with_test_databases(args).await;
            command.ok().await;
            row_diff::assert_same(&source[0], &target[0], &[]).await;
        }
    }
    for verb in ["backup list", "backup check", "backup prune"] {
        for args in page.commands(verb) {
            hosts.sterna(&args).ok().await;
        }
    }
}

async fn run_security_commands(hosts: &ExampleHosts, verbs: &[&str], address: &str) {
    let page = ManualPage::read("docs/operations/security.md");
    for args in verbs.iter().flat_map(|verb| page.commands(verb)) {
        hosts.sterna(&args).env("STERNA_ADDR", address).ok().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn documented_cluster_commands_work() {
    let hosts = ExampleHosts::new().await;
    let dir = &hosts.env.dir;
    let source = hosts.database("mysql://app@db1/shop").await;
    let target = hosts.database("postgres://app@db2/shop").await;
    let user = format!("CREATE OR REPLACE USER app IDENTIFIED BY '{PASSWORD}'");
    source
        .exec(&[&user, "GRANT ALL ON *.* TO app WITH GRANT OPTION"])
        .await;
    target.exec(&["CREATE SCHEMA shop"]).await;
    let secret = dir.file("shop-source");
    std::fs::write(&secret, PASSWORD).expect("writable");

    let address = || format!("127.0.0.1:{}", free_port());
    let machines: Vec<(String, String)> = (0..3).map(|_| (address(), address())).collect();
    let mut page = ManualPage::read("docs/operations/cluster.md").before("## Change a job");
    for (number, (rpc, _)) in machines.iter().enumerate() {
        page.replace(&format!("10.0.0.{}:7400", 11 + number), rpc);
    }
    page.replace("/run/secrets/shop-source", &secret);
    page.replace(
        "mysql://app@db1:3306/shop",
        &source.url.replace("root@", "app@"),
    );
    let target_url = target.url.replace("postgres@", "job_target@");
    page.replace("postgres://app@db2:5432/shop", &target_url);
    page.replace("DATABASE shop", &format!("DATABASE {}", target.name));
    target.exec(&page.blocks("sql")).await;
    run_security_commands(&hosts, &["tls init", "tls issue"], "").await;
    let policy = page.blocks("text").concat();
    std::fs::write(dir.file("pki/workers/worker.policy"), policy).expect("writable");
    std::fs::write(dir.file("job.toml"), page.blocks("toml").concat()).expect("writable");

    let mut running = Vec::new();
    for args in page.commands("coordinator") {
        for (number, (rpc, http)) in machines.iter().enumerate() {
            let name = format!("c{}", number + 1);
            let data = dir.file(&name);
            let mut args = args.clone();
            set_flag(&mut args, "--name", &name);
            set_flag(&mut args, "--data-dir", &data);
            set_flag(&mut args, "--listen", rpc);
            set_flag(&mut args, "--http", http);
            running.push(hosts.sterna(&args).env("STERNA_TLS_DIR", "pki/c1").spawn());
        }
    }
    for args in page.commands("worker") {
        let worker = hosts.sterna(&args).env("SHOP_TARGET_PASSWORD", PASSWORD);
        running.push(worker.env("STERNA_TLS_DIR", "pki/workers").spawn());
    }
    let all: Vec<&str> = machines.iter().map(|(rpc, _)| rpc.as_str()).collect();
    for address in &all {
        until_listening(address).await;
    }
    for verb in ["apply", "status", "operator raft", "node"] {
        for args in page.commands(verb) {
            let command = hosts.sterna(&args).env("STERNA_ADDR", &all.join(","));
            command.env("STERNA_TLS_DIR", "pki/alice").ok().await;
        }
    }
    run_security_commands(&hosts, &["token", "tls revoke"], all[0]).await;
    let postgres = hosts.env.postgres.expect("asked for");
    let rows = postgres.sql(&target.name, "SELECT count(*) FROM shop.orders");
    assert_eq!(rows.trim(), "3");
}
