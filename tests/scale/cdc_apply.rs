//! Round trips and table scans of the CDC applier.

use test_support::oracle::row_diff;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{self, TestDir, short_wait};
use test_support::servers::mariadb::MariadbServer;
use test_support::servers::postgres::PgServer;
use test_support::test_env::{Kind, TestEnv};
use test_support::traffic::TrafficProxy;
use test_support::wait::until;

const TABLES: usize = 50;

/// Replicates one transaction that is the first to change each of many tables.
async fn assert_few_round_trips(kind: Kind) {
    let env = TestEnv::new(&[kind]).await.expect("available");
    let source = env.database(kind, "pipeline").await;
    let target = env.database(kind, "pipeline_copy").await;
    let for_each_table = |sql: &str| -> Vec<String> {
        (0..TABLES)
            .map(|no| sql.replace('#', &no.to_string()))
            .collect()
    };
    source
        .exec(&for_each_table(
            "CREATE TABLE t# (id INT PRIMARY KEY, v INT)",
        ))
        .await;
    source
        .exec(&for_each_table("INSERT INTO t# VALUES (1, 0)"))
        .await;
    source
        .exec(&["CREATE TABLE mark (id INT PRIMARY KEY)"])
        .await;
    let proxy = TrafficProxy::start(target.port().parse().expect("a port"), None).await;
    let mut job = sterna_command::clone(&env.dir, &source.url, &proxy.url(&target.url))
        .args(&["--follow", "--no-governor", "--progress", "plain"])
        .spawn();
    job.wait_output("in sync:", short_wait()).await;
    // This row arrives after the schema poll that follows the first catch-up.
    source.exec(&["INSERT INTO mark VALUES (1)"]).await;
    until("the schema poll to end", short_wait(), || async {
        let arrived = target.query_bool("SELECT COUNT(*) = 1 FROM mark").await;
        (arrived == Ok(true)).then_some(())
    })
    .await;

    let mut transaction = vec!["BEGIN".to_owned()];
    transaction.extend(for_each_table("UPDATE t# SET v = 1"));
    transaction.push("COMMIT".to_owned());
    proxy.take();
    source.exec(&transaction).await;
    until("the transaction to arrive", short_wait(), || async {
        let arrived = target.query_bool("SELECT v = 1 FROM t0").await;
        (arrived == Ok(true)).then_some(())
    })
    .await;
    // The batch takes two or three round trips. Monitoring sessions may add some.
    let round_trips = proxy.take().round_trips;
    assert!(round_trips <= 25, "{round_trips} round trips");
    let mut differences = row_diff::differences(&source, &target, &[]).await;
    differences.retain(|line| !line.starts_with("sterna"));
    assert!(differences.is_empty(), "{differences:?}");

    let log = job.err();
    let (_, control) = log.split_once("-C ").expect("the control command");
    let words: Vec<&str> = control.split_whitespace().collect();
    let cancel = ["-C", words[0], "cancel", "-j", words[3]];
    sterna_command::Sterna::new(env.dir.path(), &cancel)
        .ok()
        .await;
    job.finish(short_wait()).await;
}

#[tokio::test]
async fn postgres_batch_takes_few_round_trips_for_many_tables() {
    assert_few_round_trips(Kind::Postgres).await;
}

#[tokio::test]
async fn mariadb_batch_takes_few_round_trips_for_many_tables() {
    assert_few_round_trips(Kind::Mariadb).await;
}

/// Copies a database of one table, and runs `change` between the copy and the replay.
async fn copy_with_change(source: &str, target: &str, change: impl Future<Output = ()>) {
    let (dir, hold) = (TestDir::new(), FaultHold::new());
    let mut job = sterna_command::clone(&dir, source, target)
        .args(&["--no-governor", "--verify", "none"])
        .env("STERNA_LOG", "warn")
        .env("STERNA_FAULT", &hold.at("worker-after-prepare"))
        .spawn();
    job.wait_output("fault point stalls", short_wait()).await;
    change.await;
    hold.release();
    job.finish(short_wait()).await.expect_ok();
}

#[tokio::test]
async fn mariadb_replay_scans_a_table_without_primary_key_a_few_times() {
    let server = MariadbServer::start(&["--userstat=1"]).await;
    for (no, key) in ["", ", KEY (id)", ", UNIQUE (part, id)"]
        .into_iter()
        .enumerate()
    {
        let (shop, copy) = (format!("shop{no}"), format!("copy{no}"));
        let (source, target) = (server.create(&shop).await, server.create(&copy).await);
        let create = format!("CREATE TABLE t (part INT NOT NULL, id INT NOT NULL, v CHAR(9){key})");
        let fill = "INSERT INTO t SELECT seq % 3, seq, 'old' FROM seq_1_to_2000";
        server.exec(&shop, &[&create, fill]).await;
        let change = server.exec(&shop, &["UPDATE t SET v = 'new' WHERE id % 10 = 0"]);
        copy_with_change(&source, &target, change).await;
        let few_scans = format!(
            "information_schema.table_statistics WHERE table_schema = '{copy}' AND table_name = \
             't' AND rows_read <= 5 * 2000"
        );
        assert_eq!(server.count(&few_scans).await, 1, "{create}");
        assert_eq!(
            server.count(&format!("{copy}.t WHERE v = 'new'")).await,
            200
        );
        assert_eq!(server.count(&format!("{copy}.t")).await, 2_000);
    }
}

#[tokio::test]
async fn postgres_replay_scans_a_keyless_table_a_few_times_whichever_columns_are_null() {
    let nullable = (0..6).map(|bit| format!(", nullif(id >> {bit} & 1, 0) AS c{bit}"));
    let create = format!(
        "CREATE TABLE t AS SELECT id, 0 AS v{} FROM generate_series(1, 2000) id; \
         ALTER TABLE t REPLICA IDENTITY FULL",
        nullable.collect::<String>()
    );
    assert_few_postgres_scans(&create).await;
}

#[tokio::test]
async fn postgres_replay_of_partial_updates_scans_a_table_with_only_a_unique_key_a_few_times() {
    let create = "CREATE TABLE t (id int NOT NULL UNIQUE, v int, body text);
        ALTER TABLE t ALTER body SET STORAGE EXTERNAL, REPLICA IDENTITY USING INDEX t_id_key;
        INSERT INTO t SELECT id, 0, repeat(md5(id::text), 80) FROM generate_series(1, 250) id";
    assert_few_postgres_scans(create).await;
}

/// Replays 200 updates of the table `t (id, v, …)` that `create` creates.
async fn assert_few_postgres_scans(create: &str) {
    let server = PgServer::start(&[]);
    server.create("shop");
    server.create("copy");
    server.sql("shop", create);
    let change = async { drop(server.sql("shop", "UPDATE t SET v = 1 WHERE id <= 200")) };
    copy_with_change(&server.url("shop"), &server.url("copy"), change).await;
    let scans: u64 = until("the table's statistics", short_wait(), || async {
        let sql = "SELECT seq_scan FROM pg_stat_user_tables WHERE relname = 't' AND n_tup_del + n_tup_upd > 0";
        server.sql("copy", sql).trim().parse().ok()
    })
    .await;
    assert!(scans <= 8, "{scans} scans");
    let rows = "SELECT md5(string_agg(t::text, '' ORDER BY id)) FROM t";
    assert_eq!(server.sql("copy", rows), server.sql("shop", rows));
}
