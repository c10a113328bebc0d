//! Copying PostgreSQL tables by page ranges.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;
use test_support::processes::cluster::Cluster;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{self, Sterna, SternaProcess, TestDir, short_wait};
use test_support::servers::postgres::PgServer;
use test_support::wait::until;

/// Two tables without statistics whose first pages are empty. Every 100th row has a TOAST value.
const TABLES: &str = "
    CREATE TABLE keyed (id text PRIMARY KEY, n int, version int, body text);
    ALTER TABLE keyed ALTER body SET STORAGE EXTERNAL;
    INSERT INTO keyed SELECT md5(n::text), n, 0, repeat(md5(n::text), CASE n % 100 WHEN 0 THEN 80 ELSE 1 END)
      FROM generate_series(1, 6000) n;
    CREATE TABLE keyless AS SELECT n / 2 * 2 AS n, 0 AS version, repeat('x', 60) AS body
      FROM generate_series(1, 6000) n;
    ALTER TABLE keyless REPLICA IDENTITY FULL;
    DELETE FROM keyed WHERE n < 400; DELETE FROM keyless WHERE n < 400; VACUUM keyed, keyless;";

/// Moves the last rows into the first pages, and early rows to the end.
const MOVE_ROWS: &str = "
    UPDATE keyed SET version = version WHERE n > 5750;
    UPDATE keyed SET id = id || 'x' WHERE n BETWEEN 5690 AND 5810;
    UPDATE keyed SET version = version + 1 WHERE n < 1500;
    UPDATE keyless SET version = version + 1 WHERE n > 5750;
    UPDATE keyless SET version = version + 1 WHERE n < 1500;";

const OPTIONS: [&str; 5] = ["--partition-size", "128KiB", "--no-governor", "-o", "json"];

struct Shop {
    server: PgServer,
    dir: TestDir,
}

impl Shop {
    fn create(tables: &str) -> Shop {
        let server = PgServer::start(&["autovacuum=off"]);
        server.create("shop");
        server.create("copy");
        server.sql("shop", tables);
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

    /// Compares the row counts and checksums that the server computes.
    fn assert_copied(&self, table: &str) {
        let sql = format!(
            "SELECT count(*), md5(string_agg(t::text, ',' ORDER BY t::text)) FROM {table} t"
        );
        assert_eq!(
            self.server.sql("copy", &sql),
            self.server.sql("shop", &sql),
            "{table}"
        );
    }

    /// Waits until `query` is true on the source.
    async fn wait_for(&self, query: &str) {
        let is_true = || async { (self.server.sql("shop", query) == "t").then_some(()) };
        until(query, short_wait(), is_true).await;
    }

    /// Returns the number of heap page accesses, which sessions report when they end.
    async fn page_reads(&self, table: &str) -> u64 {
        self.wait_for("SELECT count(*) = 1 FROM pg_stat_activity WHERE datname = 'shop'")
            .await;
        let sql = format!("SELECT pg_stat_get_blocks_fetched('{table}'::regclass)");
        self.server.sql("shop", &sql).parse().expect("a number")
    }
}

/// Starts a command with one slot and holds it before its `nth` partition.
async fn hold_before_partition(command: Sterna, nth: u32) -> (SternaProcess, FaultHold) {
    let hold = FaultHold::new();
    let fault = format!("{}@{nth}", hold.at("worker-before-begin"));
    let command = command.args(&["--slots", "1"]).env("STERNA_LOG", "warn");
    let mut running = command.env("STERNA_FAULT", &fault).spawn();
    running
        .wait_output("fault point stalls", short_wait())
        .await;
    (running, hold)
}

/// Runs `statements` after the second partition, and returns the number of partitions copied again.
async fn change_midway(shop: &Shop, command: Sterna, statements: &str) -> Value {
    let (running, hold) = hold_before_partition(command, 3).await;
    shop.server.sql("shop", statements);
    hold.release();
    let finished = running.finish(short_wait()).await;
    finished.expect_ok();
    finished.json()["report"]["partitions_redone"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_with_a_random_key_is_read_about_once() {
    // The statistics describe a tiny table.
    let shop = Shop::create(
        "CREATE TABLE t (id uuid PRIMARY KEY, body text);
         INSERT INTO t VALUES (gen_random_uuid(), ''); ANALYZE t;
         INSERT INTO t SELECT md5(n::text)::uuid, repeat('x', 700) FROM generate_series(1, 11000) n;",
    );
    let pages = 1_000;
    // Without CDC, the server also counts the rows. The target's writes to the same server cause one
    // more pass that compares digests.
    for (mode, scans) in [(&[][..], 1), (&["--snapshot"], 4), (&["--no-replay"], 3)] {
        let before = shop.page_reads("t").await;
        shop.clone_command(mode)
            .args(&["--verify", "none"])
            .ok()
            .await;
        let reads = shop.page_reads("t").await - before;
        assert!(reads < (scans + 1) * pages, "{mode:?}: {reads} page reads");
        shop.assert_copied("t");
        shop.server.sql("copy", "DROP TABLE t");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_plan_keeps_key_ranges_where_pages_are_unsafe_or_no_better() {
    let shop = Shop::create(&format!(
        "{TABLES} CREATE TABLE serial AS SELECT n, id, body FROM keyed; ALTER TABLE serial ADD PRIMARY KEY (n);"
    ));
    let (source, postgres) = (shop.server.url("shop"), shop.server.url("copy"));
    let sqlite = format!("sqlite:{}", shop.dir.file("copy.db"));
    for (target, args, keyed, keyless) in [
        (&postgres, &[][..], "by_pages", "by_pages"),
        (&postgres, &["--snapshot"], "by_pages", "by_pages"),
        (
            &postgres,
            &["--no-replay", "--allow-changing-source"],
            "by_key",
            "by_pages",
        ),
        (
            &postgres,
            &["--target-mode", "append", "--snapshot"],
            "by_key",
            "no_key",
        ),
        (&sqlite, &[], "by_key", "by_pages"),
    ] {
        let command = Sterna::new(shop.dir.path(), &["plan", &source, target]);
        let plan = command.args(&OPTIONS).args(args).ok().await.json();
        let tables = plan["tables"].as_array().expect("a list").iter();
        let kinds: Vec<&Value> = tables.map(|table| &table["split"]["kind"]).collect();
        assert_eq!(kinds, [keyed, keyless, "by_key"], "{target} {args:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_move_between_pages_arrive_once() {
    for table in ["keyed", "keyless"] {
        let shop = Shop::create(TABLES);
        shop.server
            .sql("copy", "CREATE PUBLICATION downstream FOR ALL TABLES");
        let redone = change_midway(&shop, shop.clone_command(&["-t", table]), MOVE_ROWS).await;
        assert_eq!(redone, 0, "{table}");
        shop.assert_copied(table);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_of_a_widened_key_are_not_taken_for_moved_rows() {
    let shop = Shop::create(TABLES);
    let command = || shop.clone_command(&["-t", "keyed", "--verify", "none"]);
    let (running, hold) = hold_before_partition(command(), 3).await;
    shop.server.sql(
        "shop",
        "ALTER TABLE keyed DROP CONSTRAINT keyed_pkey, ADD PRIMARY KEY (id, version);
         INSERT INTO keyed SELECT id, n, 1, body FROM keyed WHERE n > 5000;",
    );
    hold.release();
    let stopped = running.finish(short_wait()).await;
    assert!(stopped.stdout.contains("ST2015"), "{stopped}");
    command().args(&["--reload", "keyed"]).ok().await;
    shop.assert_copied("keyed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewritten_table_is_copied_again() {
    for (table, rewrite) in [
        ("keyed", "CLUSTER keyed USING keyed_pkey"),
        ("keyless", "VACUUM FULL keyless"),
    ] {
        let shop = Shop::create(TABLES);
        let redone = change_midway(&shop, shop.clone_command(&["-t", table]), rewrite).await;
        assert_eq!(redone, 3, "{table}");
        shop.assert_copied(table);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_snapshot_keeps_the_unchanged_rows() {
    for mode in [&[][..], &["--snapshot"], &["--no-replay"]] {
        let shop = Shop::create(TABLES);
        let (mut running, _hold) = hold_before_partition(shop.clone_command(mode), 4).await;
        running.kill().await;
        shop.server.sql("shop", MOVE_ROWS);
        // One of these tables is partly copied.
        let oldest = "SELECT min(xmin::text::int) FROM (SELECT xmin, n FROM keyed UNION ALL \
            SELECT xmin, n FROM keyless) t WHERE n >= 1500";
        let before = shop.server.sql("copy", oldest);
        shop.clone_command(mode).ok().await;
        assert_eq!(shop.server.sql("copy", oldest), before, "{mode:?}");
        shop.assert_copied("keyed");
        shop.assert_copied("keyless");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyed_table_holds_no_snapshot_and_resumes_where_it_stopped() {
    let shop = Shop::create(TABLES);
    // The table without a key has five partitions and is copied first.
    let (mut running, _hold) = hold_before_partition(shop.clone_command(&[]), 8).await;
    shop.wait_for("SELECT count(backend_xmin) = 1 FROM pg_stat_activity WHERE datname = 'shop'")
        .await;
    running.kill().await;
    shop.server.sql("shop", MOVE_ROWS);
    let finished = shop.clone_command(&[]).ok().await;
    assert_eq!(finished.json()["report"]["partitions_redone"], 1);
    shop.assert_copied("keyed");
    shop.assert_copied("keyless");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_merges_changes_into_page_ranges() {
    for rewrite in ["", "VACUUM FULL keyless;"] {
        let shop = Shop::create(TABLES);
        let archive = format!("file://{}", shop.dir.file("archive"));
        let sterna = |args: &[&str]| Sterna::new(shop.dir.path(), args);
        let backup = sterna(&["backup", "create", &shop.server.url("shop"), &archive]);
        change_midway(
            &shop,
            backup.args(&OPTIONS),
            &format!("{MOVE_ROWS} {rewrite}"),
        )
        .await;
        sterna(&["restore", &archive, &shop.server.url("copy")])
            .ok()
            .await;
        shop.assert_copied("keyed");
        shop.assert_copied("keyless");
    }
}

/// Updates, deletes and inserts rows until `stop` is set or the test has dropped it.
fn write_until(shop: &Shop, stop: &Arc<AtomicBool>) {
    let running = |_: &u32| !stop.load(Ordering::Relaxed) && Arc::strong_count(stop) > 1;
    for round in (0..u32::MAX).take_while(running) {
        let statements = format!(
            "UPDATE keyed SET version = version + 1 WHERE n % 499 = {round};
             UPDATE keyless SET version = version + 1 WHERE n % 1999 = {round};
             DELETE FROM keyed WHERE n = 2000 + {round}; DELETE FROM keyless WHERE n = 3000 + {round};
             INSERT INTO keyed VALUES (md5('new {round}'), {round}, 0, '');
             INSERT INTO keyless VALUES (-1, 0, '');"
        );
        shop.server.sql("shop", &statements);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_join_and_die_while_the_source_is_written_to() {
    let (shop, stop) = (
        Arc::new(Shop::create(TABLES)),
        Arc::new(AtomicBool::new(false)),
    );
    let mut cluster = Cluster::start(1, 0).await;
    cluster.slots = 1;
    let options = "[follow]\nmode = \"live\"\n[chunk]\npartition_bytes = \"128KiB\"\n[throttle]\ngovernor = false";
    let (source, target) = (shop.server.url("shop"), shop.server.url("copy"));
    let shared = (Arc::clone(&shop), Arc::clone(&stop));
    let writer = std::thread::spawn(move || write_until(&shared.0, &shared.1));
    // The first worker takes the snapshot and stops in the table without a key. The second imports
    // the snapshot and stops in the other table.
    let hold = FaultHold::new();
    for (name, partition) in [("first", 2), ("second", 6)] {
        let fault = format!("{}@{partition}", hold.at("worker-after-prepare"));
        cluster.start_worker(name, &[("STERNA_FAULT", &fault)]);
        if name == "first" {
            cluster.wait_workers(1).await;
            cluster
                .apply("shop", &source, &target, options)
                .await
                .expect_ok();
        }
        cluster
            .worker(name)
            .wait_output("fault point stalls", short_wait())
            .await;
    }
    shop.server.sql(
        "shop",
        &format!("BEGIN; LOCK keyed, keyless IN EXCLUSIVE MODE; {MOVE_ROWS} COMMIT;"),
    );
    cluster.worker("first").kill().await;
    cluster.start_worker("third", &[]);
    let is_keyless_copied = |status: &Value| status["tables"][1]["partitions_committed"] == 5;
    cluster
        .wait_status(
            "shop",
            "the table without a key",
            short_wait(),
            is_keyless_copied,
        )
        .await;
    cluster.worker("second").kill().await;
    let is_following = |status: &Value| status["phase"] == "Following";
    let status = cluster
        .wait_status("shop", "replication", short_wait(), is_following)
        .await;
    assert_eq!(status["partitions"]["redone"], 2, "{status}");
    stop.store(true, Ordering::Relaxed);
    writer.join().expect("all writes succeed");
    cluster.sterna(&["complete", "-j", "shop"]).ok().await;
    cluster
        .wait_completed("shop", short_wait())
        .await
        .expect_ok();
    shop.assert_copied("keyed");
    shop.assert_copied("keyless");
}
