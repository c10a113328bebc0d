//! Batched DDL, overlapping phases and planner statistics.

use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{self, Sterna, TestDir, read_lossy, short_wait};
use test_support::servers::mariadb::MariadbServer;
use test_support::servers::postgres::PgServer;
use test_support::test_env::{Kind, TestEnv};
use test_support::traffic::TrafficProxy;
use test_support::wait::until;

const ANALYZED_TABLES: &str =
    "SELECT count(DISTINCT tablename) FROM pg_stats WHERE schemaname = 'public'";

fn postgres(settings: &[&str], tables: &str) -> PgServer {
    let server = PgServer::start(&[&["autovacuum=off"], settings].concat());
    server.create("shop");
    server.create("copy");
    server.sql("shop", tables);
    server
}

fn clone(dir: &TestDir, source: &str, target: &str) -> Sterna {
    sterna_command::clone(dir, source, target).args(&["--no-governor"])
}

/// Returns tables with a counter, an index and a foreign key, in SQL that both servers accept.
fn small_tables(numbers: std::ops::Range<u32>, id: &str) -> String {
    let table = |no| {
        format!(
            "CREATE TABLE t{no} (id {id} PRIMARY KEY, k int, FOREIGN KEY (k) REFERENCES t0 (id));
             CREATE INDEX k{no} ON t{no} (k, id); INSERT INTO t{no} (k) VALUES (1);"
        )
    };
    numbers.map(table).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_ddl_for_small_tables_is_sent_together() {
    let server = postgres(&["log_statement=ddl"], &small_tables(0..40, "serial"));
    let (dir, source, target) = (TestDir::new(), server.url("shop"), server.url("copy"));
    let messages = || {
        read_lossy(&server.log_path())
            .matches("LOG:  statement:")
            .count()
    };
    for mode in ["require-empty", "recreate", "truncate"] {
        let before = messages();
        clone(&dir, &source, &target)
            .args(&["--target-mode", mode])
            .ok()
            .await;
        // Sent one at a time, the statements would need about 500 messages.
        let sent = messages() - before;
        assert!(sent < 70, "{mode}: {sent} messages");
        let counts = "SELECT (SELECT count(*) FROM pg_indexes WHERE schemaname = 'public'), \
                      (SELECT count(*) FROM pg_constraint WHERE contype = 'f' AND convalidated), \
                      (SELECT sum(last_value) FROM pg_sequences)";
        assert_eq!(server.sql("copy", counts), server.sql("shop", counts));
        assert_eq!(server.sql("copy", ANALYZED_TABLES), "40");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_ddl_for_small_tables_is_sent_together() {
    let server = MariadbServer::start(&["--innodb-stats-auto-recalc=0"]).await;
    let source = server.create("shop").await;
    let proxy = TrafficProxy::start(server.port, None).await;
    let mut round_trips = Vec::new();
    for (database, tables) in [("few", 0..16), ("more", 16..31)] {
        server
            .exec("shop", &[&small_tables(tables, "int AUTO_INCREMENT")])
            .await;
        server
            .exec("shop", &["ALTER TABLE t7 AUTO_INCREMENT = 70"])
            .await;
        let target = proxy.url(&server.create(database).await);
        let dir = TestDir::new();
        let options = ["--verify", "none", "--slots", "1"];
        clone(&dir, &source, &target).args(&options).ok().await;
        round_trips.push(proxy.take().round_trips);
    }
    // What remains per table is the load.
    assert!(round_trips[1] < round_trips[0] + 15 * 8, "{round_trips:?}");
    for (rows, expected) in [
        (
            "information_schema.statistics WHERE table_schema = 'more' AND seq_in_index = 2",
            31,
        ),
        (
            "information_schema.referential_constraints WHERE constraint_schema = 'more'",
            31,
        ),
        (
            "information_schema.tables WHERE table_schema = 'more' AND auto_increment = 70",
            1,
        ),
        (
            "mysql.innodb_table_stats WHERE database_name = 'more' AND n_rows = 1",
            31,
        ),
    ] {
        assert_eq!(server.count(rows).await, expected, "{rows}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_mariadb_tables_are_truncated_together() {
    let server = MariadbServer::start(&[]).await;
    let source = server.create("shop").await;
    server
        .exec("shop", &[&small_tables(0..40, "int AUTO_INCREMENT")])
        .await;
    let proxy = TrafficProxy::start(server.port, None).await;
    let target = proxy.url(&server.create("copy").await);
    let mut round_trips = Vec::new();
    for mode in ["require-empty", "truncate"] {
        let options = ["--target-mode", mode, "--slots", "1"];
        clone(&TestDir::new(), &source, &target)
            .args(&options)
            .ok()
            .await;
        round_trips.push(proxy.take().round_trips);
        assert_eq!(server.count("copy.t39").await, 1);
        server
            .exec("copy", &["INSERT INTO t39 (k) VALUES (1)"])
            .await;
    }
    assert!(round_trips[1] < round_trips[0] + 40 * 4, "{round_trips:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn problems_in_a_batch_are_reported_for_their_table() {
    let server = postgres(&[], &small_tables(0..20, "serial"));
    server.sql(
        "shop",
        "SET session_replication_role = replica; UPDATE t5 SET k = 9",
    );
    let (dir, source, target) = (TestDir::new(), server.url("shop"), server.url("copy"));
    let hold = FaultHold::new();
    let mut running = clone(&dir, &source, &target)
        .env("STERNA_LOG", "warn")
        .env("STERNA_FAULT", &hold.at("worker-before-begin"))
        .spawn();
    running
        .wait_output("fault point stalls", short_wait())
        .await;
    server.sql("copy", "CREATE TABLE k13 ()");
    hold.release();
    let failed = running.finish(short_wait()).await;
    assert!(
        failed.stderr.contains("k13") && failed.stderr.contains("t13"),
        "{}",
        failed.stderr
    );

    server.sql("copy", "DROP TABLE k13");
    let resumed = clone(&dir, &source, &target)
        .args(&["-o", "json"])
        .ok()
        .await;
    assert!(resumed.stdout.contains("t5_k_fkey"), "{}", resumed.stdout);
    let validated = "SELECT count(*) FROM pg_constraint WHERE contype = 'f' AND convalidated";
    assert_eq!(server.sql("copy", validated), "19");
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_indexes_are_attached_once_and_parents_are_analyzed() {
    let mut tables =
        "CREATE TABLE visit (day int, who int, PRIMARY KEY (day, who)) PARTITION BY LIST (day);
        CREATE TABLE \"other days\" PARTITION OF visit DEFAULT PARTITION BY LIST (who);
        CREATE TABLE rest PARTITION OF \"other days\" DEFAULT;"
            .to_owned();
    for day in 1..=38 {
        tables += &format!("CREATE TABLE day{day} PARTITION OF visit FOR VALUES IN ({day});");
    }
    tables += "CREATE INDEX ON visit (who); INSERT INTO visit SELECT generate_series(0, 38), 1";
    let server = postgres(&["log_statement=ddl"], &tables);
    clone(&TestDir::new(), &server.url("shop"), &server.url("copy"))
        .ok()
        .await;
    // Each index is attached by the dry run and by the task of its table, its parent or both.
    let sent = read_lossy(&server.log_path())
        .matches("ALTER INDEX")
        .count();
    assert!(sent <= 3 * 40, "{sent} statements");
    assert_eq!(
        server.sql("copy", "SELECT count(*) FROM pg_index WHERE NOT indisvalid"),
        "0"
    );
    assert_eq!(server.sql("copy", ANALYZED_TABLES), "41");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_table_is_indexed_and_analyzed_while_another_waits_to_be_copied() {
    let server = postgres(
        &[],
        "CREATE TABLE large (id int PRIMARY KEY, a int, b int, body text);
         INSERT INTO large SELECT n, n, n, repeat('x', 1000) FROM generate_series(1, 5000) n;
         CREATE INDEX ON large (a); CREATE INDEX ON large (b); CREATE TABLE small (id int PRIMARY KEY)",
    );
    let (dir, source, target) = (TestDir::new(), server.url("shop"), server.url("copy"));
    let command = || clone(&dir, &source, &target).args(&["--slots", "1", "--no-replay"]);
    let hold = FaultHold::new();
    let fault = format!("{}@2", hold.at("worker-before-begin"));
    let mut running = command()
        .env("STERNA_LOG", "warn")
        .env("STERNA_FAULT", &fault)
        .spawn();
    running
        .wait_output("fault point stalls", short_wait())
        .await;
    let indexes = "SELECT count(*) FROM pg_indexes WHERE tablename = 'large'";
    assert_eq!(server.sql("copy", indexes), "3");
    assert_eq!(server.sql("copy", ANALYZED_TABLES), "1");

    // The table has been read back, but that no longer counts after an interruption.
    running.kill().await;
    server.sql("copy", "DELETE FROM large WHERE id = 1");
    let resumed = command().run().await;
    assert!(resumed.stderr.contains("ST6001"), "{}", resumed.stderr);
}

#[tokio::test(flavor = "multi_thread")]
async fn foreign_keys_of_large_tables_are_validated_from_indexes() {
    // The unique constraint keeps `late` from being analyzed during the copy.
    let server = postgres(
        &[
            "session_preload_libraries=auto_explain",
            "auto_explain.log_nested_statements=on",
        ],
        "CREATE TABLE parent (id int PRIMARY KEY); INSERT INTO parent SELECT generate_series(1, 5000);
         CREATE TABLE early (id int PRIMARY KEY REFERENCES parent, body text);
         CREATE TABLE late (id int PRIMARY KEY, k int UNIQUE REFERENCES parent, body text);
         INSERT INTO early SELECT id, repeat('x', 1000) FROM parent;
         SET session_replication_role = replica; INSERT INTO late SELECT id, id + 1, body FROM early;
         ANALYZE; ALTER DATABASE copy SET auto_explain.log_min_duration = 0",
    );
    clone(&TestDir::new(), &server.url("shop"), &server.url("copy"))
        .args(&["--slots", "1"])
        .ok()
        .await;
    let log = read_lossy(&server.log_path());
    for scan in ["early_pkey on early fk", "late_k_key on late fk"] {
        assert!(
            log.contains(&format!("Index Only Scan using {scan}")),
            "{scan}"
        );
    }
    let violated = "SELECT conname FROM pg_constraint WHERE NOT convalidated";
    assert_eq!(server.sql("copy", violated), "late_k_fkey");
}

#[tokio::test(flavor = "multi_thread")]
async fn index_builds_do_not_wait_for_autovacuum() {
    let server = postgres(
        &["autovacuum=on", "autovacuum_naptime=1s", "deadlock_timeout=1h"],
        "CREATE TABLE t (id int PRIMARY KEY, a int, b int) WITH (fillfactor = 10,
           autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1);
         CREATE INDEX ON t (a); CREATE INDEX ON t (b); INSERT INTO t SELECT generate_series(1, 100000)",
    );
    let (dir, hold) = (TestDir::new(), FaultHold::new());
    let mut running = clone(&dir, &server.url("shop"), &server.url("copy"))
        .args(&["--slots", "1", "--no-replay"])
        .env("STERNA_LOG", "warn")
        .env("STERNA_FAULT", &hold.at("index-midway"))
        .spawn();
    running
        .wait_output("fault point stalls", short_wait())
        .await;
    let vacuums = "SELECT count(*) FROM pg_stat_progress_vacuum WHERE relid = 't'::regclass";
    until("autovacuum", short_wait(), || async {
        (server.sql("copy", vacuums) == "1").then_some(())
    })
    .await;
    hold.release();
    let ended = running.finish(short_wait()).await;
    let indexes = "SELECT count(*) FROM pg_indexes WHERE tablename = 't'";
    assert_eq!(server.sql("copy", indexes), "3", "{}", ended.stderr);
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_tables_are_indexed_and_analyzed_in_batches() {
    let lab = TestEnv::new(&[Kind::Sqlite]).await.expect("no server");
    let source = lab.database(Kind::Sqlite, "shop").await;
    let target = lab.database(Kind::Sqlite, "copy").await;
    source.exec(&[&small_tables(0..20, "INTEGER")]).await;
    lab.clone(&source, &target, &[]).ok().await;
    let analyzed = target.query_bool("SELECT count(*) = 20 FROM sqlite_stat1");
    assert_eq!(analyzed.await, Ok(true));
}
