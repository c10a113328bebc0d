//! Splitting MySQL and SQLite tables by key and by hash.

use std::time::Duration;

use mysql_async::prelude::Queryable;
use serde_json::Value;
use sqlx::{Connection, SqliteConnection};
use test_support::network::fault_proxy::Proxy;
use test_support::oracle::assert_same_content;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{self, Sterna, SternaProcess, TestDir, short_wait};
use test_support::servers::mariadb::MariadbServer;

/// A table without a key in which each row occurs twice.
const TABLE: [&str; 3] = [
    "CREATE TABLE t (n INT, version INT, note CHAR(60) CHARSET latin1, at DATETIME(3), price DECIMAL(9, 2), \
     ratio DOUBLE, KEY (n))",
    "INSERT INTO t SELECT n, 0, ELT(n % 3, 'ü ', n), '2024-01-01' + INTERVAL n MINUTE, n / 4, n / 8 \
     FROM (SELECT seq DIV 2 AS n FROM seq_0_to_5999) AS numbers",
    "ANALYZE TABLE t",
];

/// Moves rows between classes, changes a column that is not hashed, and adds and removes duplicates.
const WRITES: [&str; 4] = [
    "UPDATE t SET version = version + 1 WHERE n % 100 = 1",
    "UPDATE t SET ratio = ratio + 1 WHERE n % 200 = 2",
    "INSERT INTO t SELECT * FROM t WHERE n % 300 = 1",
    "DELETE FROM t WHERE n % 400 = version",
];

const OPTIONS: [&str; 7] = [
    "--partition-size",
    "64KiB",
    "--slots",
    "1",
    "--no-governor",
    "-o",
    "json",
];

struct Shop {
    server: MariadbServer,
    dir: TestDir,
}

impl Shop {
    async fn create() -> Shop {
        let server = MariadbServer::start(&[]).await;
        server.create("shop").await;
        server.create("copy").await;
        server.exec("shop", &TABLE).await;
        Shop {
            server,
            dir: TestDir::new(),
        }
    }

    fn clone_command(&self, args: &[&str]) -> Sterna {
        let (source, target) = (self.server.url("shop"), self.server.url("copy"));
        sterna_command::clone(&self.dir, &source, &target)
            .args(&OPTIONS)
            .args(args)
    }

    /// Compares the rows as the server prints them.
    async fn assert_copied(&self) {
        let sql =
            "SELECT CONCAT_WS('|', n, version, HEX(note), at, price, ratio) FROM t ORDER BY 1";
        let mut rows: Vec<Vec<String>> = Vec::new();
        for database in ["shop", "copy"] {
            rows.push(
                self.server
                    .connect(database)
                    .await
                    .query(sql)
                    .await
                    .expect("read"),
            );
        }
        assert!(
            rows[0] == rows[1],
            "{} rows differ from their {} copies",
            rows[0].len(),
            rows[1].len()
        );
    }
}

/// Starts a command and holds it when it reaches a fault point for the `nth` time.
async fn hold_at(command: Sterna, point: &str, nth: u32) -> (SternaProcess, FaultHold) {
    let hold = FaultHold::new();
    let fault = format!("{}@{nth}", hold.at(point));
    let mut running = command
        .env("STERNA_LOG", "warn")
        .env("STERNA_FAULT", &fault)
        .spawn();
    running
        .wait_output("fault point stalls", short_wait())
        .await;
    (running, hold)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_without_a_key_survives_writes_and_kills_between_its_classes() {
    for mode in [&[][..], &["--snapshot"]] {
        let shop = Shop::create().await;
        for _ in 0..2 {
            let (mut running, _hold) =
                hold_at(shop.clone_command(mode), "worker-after-prepare", 2).await;
            shop.server.exec("shop", &WRITES).await;
            running.kill().await;
        }
        shop.clone_command(mode).ok().await;
        shop.assert_copied().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_truncate_between_two_classes_is_replayed_across_a_restart() {
    let shop = Shop::create().await;
    let (mut running, _hold) = hold_at(shop.clone_command(&[]), "worker-before-begin", 3).await;
    running.kill().await;
    shop.server
        .exec("shop", &["ALTER TABLE t ADD KEY (at)"])
        .await;
    shop.server.exec("shop", &WRITES).await;
    // The replay commits before each ALTER TABLE, and then resumes from its checkpoint.
    let statements = ["TRUNCATE t", "ALTER TABLE t ADD KEY (version)", TABLE[1]];
    shop.server.exec("shop", &statements).await;
    shop.server.exec("shop", &WRITES).await;
    shop.clone_command(&[]).ok().await;
    shop.assert_copied().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_merges_changes_into_hash_classes() {
    let shop = Shop::create().await;
    let archive = format!("file://{}", shop.dir.file("archive"));
    let sterna = |args: &[&str]| Sterna::new(shop.dir.path(), args);
    let backup = sterna(&["backup", "create", &shop.server.url("shop"), &archive]);
    let (running, hold) = hold_at(backup.args(&OPTIONS), "worker-before-begin", 3).await;
    shop.server.exec("shop", &WRITES).await;
    hold.release();
    running.finish(short_wait()).await.expect_ok();
    sterna(&["restore", &archive, &shop.server.url("copy")])
        .ok()
        .await;
    shop.assert_copied().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_plan_hashes_only_tables_for_which_it_is_safe() {
    let shop = Shop::create().await;
    let rows = "SELECT seq AS n, REPEAT('x', 100) AS body FROM seq_1_to_3000";
    let tables = [
        format!("CREATE TABLE u_parent (n INT PRIMARY KEY) {rows}"),
        format!(
            "CREATE TABLE v_child (n INT, FOREIGN KEY (n) REFERENCES u_parent (n) ON DELETE CASCADE) {rows}"
        ),
        format!("CREATE TABLE w_unique (n INT NULL UNIQUE) {rows}"),
        format!(
            "CREATE TABLE x_enum (kind ENUM('a') DEFAULT 'a', n INT, PRIMARY KEY (kind, n)) {rows}"
        ),
    ];
    shop.server
        .exec("shop", &tables.each_ref().map(String::as_str))
        .await;
    let (source, target) = (shop.server.url("shop"), shop.server.url("copy"));
    for (args, plain, constrained) in [
        (&[][..], "by_hash", "no_key"),
        (&["--snapshot"], "by_hash", "by_hash"),
        (&["--no-replay"], "by_hash", "by_hash"),
        (
            &["--no-replay", "--allow-changing-source"],
            "no_key",
            "no_key",
        ),
    ] {
        let command = Sterna::new(shop.dir.path(), &["plan", &source, &target, "-o", "json"]);
        let plan = command.args(&OPTIONS[..2]).args(args).ok().await.json();
        let tables = plan["tables"].as_array().expect("a list").iter();
        let kinds: Vec<&Value> = tables.map(|table| &table["split"]["kind"]).collect();
        assert_eq!(
            kinds,
            [plain, "by_key", constrained, constrained, "by_hash"],
            "{args:?}"
        );
    }
    shop.clone_command(&["--no-replay"]).ok().await;
    assert_same_content(&source, &target).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sqlite_table_without_a_key_is_replayed_by_class() {
    let shop = Shop::create().await;
    let (path, job) = (shop.dir.file("shop.db"), shop.dir.file("job.toml"));
    std::fs::write(&path, "").expect("created");
    let mut conn = SqliteConnection::connect(&path).await.expect("opened");
    let create = "PRAGMA journal_mode = WAL;
        CREATE TABLE t (n INTEGER, version INTEGER, note TEXT, ratio REAL);
        WITH RECURSIVE s (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM s WHERE i < 2999)
        INSERT INTO t SELECT i / 2, 0, printf('ü%0100d', i / 2), i / 2 FROM s";
    sqlx::raw_sql(create)
        .execute(&mut conn)
        .await
        .expect("created");
    let (source, target) = (format!("sqlite:{path}"), shop.server.url("copy"));
    let text = format!(
        "version = 1\nname = \"shop\"\n[source]\nurl = \"{source}\"\n[target]\nurl = \"{target}\"\n[follow]\nmode = \"point-in-time\"\n"
    );
    std::fs::write(&job, text).expect("written");
    let command = Sterna::new(
        shop.dir.path(),
        &["clone", "-f", &job, "--state-dir", &shop.dir.file("state")],
    );
    let (running, hold) = hold_at(command.args(&OPTIONS), "worker-before-begin", 3).await;
    for sql in WRITES {
        sqlx::raw_sql(sql)
            .execute(&mut conn)
            .await
            .expect("written");
    }
    hold.release();
    running.finish(short_wait()).await.expect_ok();
    assert_same_content(&source, &target).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_distant_target_receives_several_batches_per_statement() {
    let shop = Shop::create().await;
    let table = "CREATE OR REPLACE TABLE t (n INT PRIMARY KEY) \
                 SELECT seq AS n, REPEAT(MD5(seq), 30) AS body FROM seq_1_to_6000";
    shop.server
        .exec(
            "shop",
            &[table, "SET GLOBAL log_output = 'TABLE', general_log = 1"],
        )
        .await;
    let proxy = Proxy::to(shop.server.port).await;
    proxy.delay(Duration::from_millis(3));
    let (source, target) = (shop.server.url("shop"), shop.server.url("copy"));
    let distant = target.replace(&shop.server.port.to_string(), &proxy.port.to_string());
    sterna_command::clone(&shop.dir, &source, &distant)
        .args(&OPTIONS[2..])
        .ok()
        .await;
    // The table has six batches.
    let loads = "mysql.general_log WHERE command_type <> 'Prepare' AND argument LIKE 'INSERT INTO `copy`.`t`%'";
    assert_eq!(shop.server.count(loads).await, 2);
    assert_same_content(&source, &target).await;
}
