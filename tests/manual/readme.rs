//! Runs the commands in README.md as written, replacing only hosts, ports, directories and
//! passwords. The CLI tests cover the README's demo, and its test command runs this suite.

use test_support::network::ports::free_port;
use test_support::oracle::row_diff;
use test_support::processes::sterna_command::{Sterna, SternaProcess};
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::{secs, until};

const SHOP: [&str; 4] = [
    "CREATE TABLE customer (id int PRIMARY KEY, name varchar(40) NOT NULL)",
    "INSERT INTO customer VALUES (1, 'Ada'), (2, 'Bob')",
    "CREATE TABLE orders (id int PRIMARY KEY, customer int NOT NULL REFERENCES customer (id))",
    "INSERT INTO orders VALUES (10, 1), (11, 1), (12, 2)",
];
const PASSWORD: &str = test_support::servers::postgres::ACCOUNT_PASSWORD;
/// Exit status when the databases differ, as listed by `sterna help exit-codes`.
const EXIT_DIFFERENT: i32 = 10;

/// The text of README.md, in which addresses and paths can be replaced by the test's.
struct Readme(String);

impl Readme {
    fn new() -> Readme {
        Readme(include_str!("../../README.md").to_owned())
    }

    fn replace(&mut self, theirs: &str, ours: &str) {
        let there = self.0.contains(theirs);
        assert!(
            there,
            "README.md no longer says {theirs}: change this test too"
        );
        self.0 = self.0.replace(theirs, ours);
    }

    /// Returns the concatenated code blocks in `language`.
    fn blocks(&self, language: &str) -> String {
        let start = format!("```{language}\n");
        let blocks = self.0.split(start.as_str()).skip(1);
        blocks
            .filter_map(|block| block.split("```").next())
            .collect()
    }

    /// Returns the arguments of each `sterna VERB …` command.
    fn commands(&self, verb: &str) -> Vec<Vec<String>> {
        let text = self.blocks("sh").replace("\\\n", " ");
        let words = |line: &str| -> Vec<String> {
            let words = line.split_whitespace().skip(1);
            words
                .map(|word| word.trim_matches('\'').to_owned())
                .collect()
        };
        let lines = text.lines().filter_map(|line| line.split(" #").next());
        let found: Vec<_> = lines
            .filter(|line| line.starts_with(&format!("sterna {verb} ")))
            .map(words)
            .collect();
        assert!(
            !found.is_empty(),
            "README.md has no `sterna {verb}`: change this test too"
        );
        found
    }
}

/// Stand-ins for the README's hosts: db1 has the shop database, and db2 an empty database for each
/// command.
struct ReadmeHosts {
    lab: TestEnv,
}

impl ReadmeHosts {
    async fn new() -> ReadmeHosts {
        let lab = TestEnv::new(&[Kind::Mariadb, Kind::Postgres]).await;
        ReadmeHosts {
            lab: lab.expect("these are always tested"),
        }
    }

    /// Creates the test database for a README URL. A SQLite path is relative to the working
    /// directory.
    async fn database(&self, url: &str) -> Database {
        let kind = match url.split(':').next() {
            Some("mysql" | "mariadb") => Kind::Mariadb,
            Some("postgres") => Kind::Postgres,
            _ => Kind::Sqlite,
        };
        let mut database = self.lab.database(kind, "shop").await;
        if let Some(path) = url.strip_prefix("sqlite:") {
            database.name = self.lab.dir.file(path);
            database.url = url.to_owned();
        }
        if !url.contains("@db2") {
            database.exec(&SHOP).await;
        }
        database
    }

    /// Builds the command with test databases in place of the README's URLs, and returns those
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

    fn sterna<S: AsRef<str>>(&self, args: &[S]) -> Sterna {
        let args: Vec<&str> = args.iter().map(AsRef::as_ref).collect();
        let state = self.lab.dir.file("state");
        Sterna::new(self.lab.dir.path(), &args).env("XDG_STATE_HOME", &state)
    }

    /// Completes a running CDC clone, using the address and job from its `sterna -C ADDRESS
    /// status|pause|resume|complete -j JOB` line.
    async fn complete(&self, clone: &SternaProcess) {
        let said = clone.err();
        let command = said.split("sterna -C ").nth(1);
        let words: Vec<&str> = command
            .into_iter()
            .flat_map(str::split_whitespace)
            .collect();
        let [address, verbs, "-j", job, ..] = words[..] else {
            panic!("the output has no `sterna -C` command:\n{said}");
        };
        assert!(verbs.contains("complete"), "{verbs}");
        let args = ["-C", address, "complete", "-j", job];
        self.sterna(&args).ok().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn readme_clone_commands_work() {
    let hosts = ReadmeHosts::new().await;
    for args in Readme::new().commands("clone") {
        let has = |flag: &str| args.iter().any(|arg| arg == flag);
        let left_out: &[&str] = if has("-t") { &["customer"] } else { &[] };
        let (command, ends) = hosts.with_test_databases(args.clone()).await;
        if has("--follow") {
            let mut clone = command.args(&["--progress", "plain"]).spawn();
            clone.wait_output("in sync:", secs(60)).await;
            let late = "INSERT INTO customer VALUES (3, 'Cyd')";
            ends[0].exec(&[late]).await;
            hosts.complete(&clone).await;
            clone.finish(secs(60)).await.expect_ok();
        } else {
            command.ok().await;
        }
        row_diff::assert_same(&ends[0], &ends[1], left_out).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn readme_check_plan_verify_and_repair_commands_work() {
    let hosts = ReadmeHosts::new().await;
    let readme = Readme::new();
    for args in readme.commands("check") {
        hosts.with_test_databases(args).await.0.ok().await;
    }
    // The README shows this command after a prompt, with its output.
    let mut shown = Readme::new();
    shown.replace("```\n$ sterna plan", "```sh\nsterna plan");
    for args in shown.commands("plan") {
        let said = hosts.with_test_databases(args).await.0.ok().await.stdout;
        for word in ["TABLE", "PARTITIONS", "COLUMNS:", "customer.name", "orders"] {
            assert!(said.contains(word), "no {word:?} in the plan:\n{said}");
        }
    }
    for args in readme.commands("verify") {
        let (command, ends) = hosts.with_test_databases(args).await;
        hosts
            .sterna(&["clone", &ends[0].url, &ends[1].url])
            .ok()
            .await;
        ends[1].exec(&["DELETE FROM orders WHERE id = 11"]).await;
        let found = command.run().await;
        assert_eq!(found.code, EXIT_DIFFERENT, "{found}");
        for repair in readme.commands("repair") {
            hosts.sterna(&repair).ok().await;
        }
        row_diff::assert_same(&ends[0], &ends[1], &[]).await;
    }
}

/// Waits until a coordinator listens. A person typing the commands is slow enough not to need this.
async fn until_listening(address: &str) {
    until("a coordinator to listen", secs(20), || async {
        tokio::net::TcpStream::connect(address).await.ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn readme_backup_commands_work() {
    let hosts = ReadmeHosts::new().await;
    let mut readme = Readme::new();
    // Use a local folder. The backup tests cover S3.
    let archive = format!("file://{}", hosts.lab.dir.file("archive"));
    readme.replace("s3://backups/shop", &archive);
    for args in readme.commands("backup create") {
        let (command, source) = hosts.with_test_databases(args).await;
        command.ok().await;
        for args in readme.commands("restore") {
            let (command, target) = hosts.with_test_databases(args).await;
            command.ok().await;
            row_diff::assert_same(&source[0], &target[0], &[]).await;
        }
    }
    for args in readme.commands("backup prune") {
        hosts.sterna(&args).ok().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn readme_cluster_commands_work() {
    let hosts = ReadmeHosts::new().await;
    let dir = &hosts.lab.dir;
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
    let mut readme = Readme::new();
    for (number, (rpc, _)) in machines.iter().enumerate() {
        readme.replace(&format!("10.0.0.{}:7400", 11 + number), rpc);
    }
    readme.replace("/run/secrets/shop-source", &secret);
    readme.replace(
        "mysql://app@db1:3306/shop",
        &source.url.replace("root@", "app@"),
    );
    let target_url = target.url.replace("postgres@", "job_target@");
    readme.replace("postgres://app@db2:5432/shop", &target_url);
    std::fs::write(dir.file("job.toml"), readme.blocks("toml")).expect("writable");

    let mut running = Vec::new();
    for args in readme.commands("coordinator") {
        for (number, (rpc, http)) in machines.iter().enumerate() {
            let name = format!("c{}", number + 1);
            let data = dir.file(&name);
            let mut args = args.clone();
            for (flag, own) in [
                ("--name", &name),
                ("--data-dir", &data),
                ("--listen", rpc),
                ("--http", http),
            ] {
                let at = args
                    .iter()
                    .position(|arg| arg == flag)
                    .expect("the README command has this flag");
                args[at + 1].clone_from(own);
            }
            running.push(hosts.sterna(&args).spawn());
        }
    }
    for args in readme.commands("worker") {
        let worker = hosts.sterna(&args).env("SHOP_TARGET_PASSWORD", PASSWORD);
        running.push(worker.spawn());
    }
    let all: Vec<&str> = machines.iter().map(|(rpc, _)| rpc.as_str()).collect();
    for address in &all {
        until_listening(address).await;
    }
    for verb in ["apply", "status"] {
        for args in readme.commands(verb) {
            hosts
                .sterna(&args)
                .env("STERNA_ADDR", &all.join(","))
                .ok()
                .await;
        }
    }
    let postgres = hosts.lab.postgres.expect("asked for");
    let rows = postgres.sql(&target.name, "SELECT count(*) FROM shop.orders");
    assert_eq!(rows.trim(), "3");
}
