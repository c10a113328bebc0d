//! CDC that spares the primary: reading a DBA's publication without owning the tables, following a
//! standby, and adding tables to a running job.

use serde_json::Value;
use test_support::oracle::row_diff;
use test_support::processes::cluster::Cluster;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{CommandOutput, Sterna, TestDir, short_wait};
use test_support::servers::postgres::PgServer;
use test_support::skip::report_skip;
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::until;
use test_support::workload::{Workload, WorkloadOptions, populate, wait_replicated};

const JOB: &str = "spare";
const CUTOVER: [&str; 5] = ["cutover", "-j", JOB, "--yes", "--wait"];
const FOLLOWER: &str = "CREATE ROLE follower LOGIN REPLICATION IN ROLE pg_read_all_data";
const TWO_TABLES: &str = "CREATE TABLE item (id int PRIMARY KEY, v int); CREATE TABLE note (id int \
    PRIMARY KEY); INSERT INTO item VALUES (1, 1); INSERT INTO note VALUES (1)";

/// A source database whose tables the role `follower` can only read, and a target database.
struct Shop {
    server: PgServer,
    source: Database,
    target: Database,
    dir: TestDir,
}

fn database(server: &PgServer, name: &str) -> Database {
    Database {
        kind: Kind::Postgres,
        url: server.url(name),
        name: name.to_owned(),
    }
}

fn follower_url(server: &PgServer) -> String {
    server.url("shop").replace("postgres@", "follower@")
}

impl Shop {
    fn new(server: PgServer) -> Shop {
        server.create("shop");
        server.create("copy");
        server.sql("shop", FOLLOWER);
        Shop {
            source: database(&server, "shop"),
            target: database(&server, "copy"),
            server,
            dir: TestDir::new(),
        }
    }

    fn sql(&self, script: &str) -> String {
        self.server.sql("shop", script)
    }

    fn check(&self, from: &PgServer, args: &[&str]) -> Sterna {
        let (source, target) = (follower_url(from), &self.target.url);
        let command = ["check", &source, target, "--follow", "-o", "json"];
        Sterna::new(self.dir.path(), &command).args(args)
    }

    fn follow(&self, args: &[&str]) -> Sterna {
        let (source, state) = (follower_url(&self.server), self.dir.file("state"));
        Sterna::new(self.dir.path(), &["clone", &source, &self.target.url])
            .args(&["--follow", "--state-dir", &state, "--progress", "plain"])
            .args(&["--publication", "Feed"])
            .args(args)
    }

    async fn follow_until_synced(&self, args: &[&str]) {
        let mut running = self.follow(args).spawn();
        running.wait_output("in sync", short_wait()).await;
        running.signal("INT");
        running.finish(short_wait()).await;
    }

    async fn start_workload(&self) -> Workload {
        let options = WorkloadOptions {
            bulk_rows: 1_000,
            ..WorkloadOptions::new(1)
        };
        populate(&self.source, options).await;
        Workload::start(&self.source, options).await
    }

    async fn drain(&self, workload: Workload) {
        workload.wait_commits(100).await;
        let (acknowledged, _) = workload.stop().await;
        wait_replicated(&self.target, &acknowledged, short_wait()).await;
    }
}

/// Returns the remedies of all failed checks, in order.
fn remedies(checked: &CommandOutput) -> Vec<String> {
    let report = checked.json();
    let checks = report["checks"].as_array().expect("a list of checks");
    let failed = checks.iter().filter(|check| check["verdict"] == "failed");
    let fixes = failed.flat_map(|check| check["fixes"].as_array().into_iter().flatten());
    fixes.filter_map(Value::as_str).map(str::to_owned).collect()
}

async fn until_status(cluster: &Cluster, what: &str, condition: impl Fn(&Value) -> bool) {
    until(what, short_wait(), || async {
        let status = cluster.status(JOB).await;
        assert_ne!(status["phase"], "Failed", "{status:#}");
        condition(&status).then_some(())
    })
    .await;
}

fn is_caught_up(status: &Value) -> bool {
    status["phase"] == "Following" && status["follow"]["caught_up"] == true
}

async fn count_events(cluster: &Cluster, kind: &str) -> usize {
    let events = cluster.events(JOB).await;
    events.iter().filter(|event| event["event"] == kind).count()
}

async fn until_events(cluster: &Cluster, kind: &str, count: usize) {
    until(kind, short_wait(), || async {
        (count_events(cluster, kind).await >= count).then_some(())
    })
    .await;
}

async fn complete(cluster: &Cluster) {
    cluster.sterna(&["complete", "-j", JOB]).ok().await;
    cluster.wait_completed(JOB, short_wait()).await.expect_ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn lossy_publications_are_refused_with_statements_that_correct_them() {
    let shop = Shop::new(PgServer::start(&[]));
    shop.sql(TWO_TABLES);
    shop.sql(
        "CREATE TABLE audit (v int); CREATE TABLE visit (id int PRIMARY KEY) PARTITION BY RANGE \
         (id); CREATE TABLE visit_rest PARTITION OF visit DEFAULT",
    );
    let unowned = shop.check(&shop.server, &[]).run().await;
    assert!(unowned.stdout.contains("--publication"), "{unowned}");
    let mut definitions = vec![
        None,
        Some("FOR TABLE item, audit, visit"),
        Some("FOR TABLE item, note, audit, visit_rest"),
        Some("FOR ALL TABLES WITH (publish = 'insert, update, delete')"),
        Some("FOR ALL TABLES WITH (publish_via_partition_root)"),
    ];
    if shop.sql("SELECT current_setting('server_version_num')::int >= 150000") == "t" {
        definitions.push(Some("FOR TABLE item WHERE (id > 1), note, audit, visit"));
        definitions.push(Some("FOR TABLE item (id), note, audit, visit"));
    }
    for definition in definitions {
        if let Some(definition) = definition {
            shop.sql(&format!("CREATE PUBLICATION \"Feed\" {definition}"));
        }
        let check = || shop.check(&shop.server, &["--publication", "Feed"]);
        let refused = check().run().await;
        assert_eq!(refused.code, 8, "{definition:?}: {refused}");
        for remedy in remedies(&refused) {
            shop.sql(&remedy);
            // No step may leave a published table without a replica identity.
            shop.sql("UPDATE audit SET v = 1");
        }
        check().ok().await;
        shop.sql("DROP PUBLICATION \"Feed\"");
    }
    let refused = shop.follow(&[]).run().await;
    assert!(refused.stderr.contains("CREATE PUBLICATION"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_role_that_owns_nothing_follows_and_reloads_through_a_wider_publication() {
    let shop = Shop::new(PgServer::start(&[]));
    shop.sql("CREATE PUBLICATION \"Feed\" FOR ALL TABLES");
    let version = "SELECT xmin FROM pg_publication";
    let (before, workload) = (shop.sql(version), shop.start_workload().await);
    let cluster = Cluster::start(1, 1).await;
    let options = "[tables]\nexclude = [\"wl_uniq\"]\n\
        [follow]\nmode = \"live\"\ndrift = \"apply\"\npublication = \"Feed\"";
    let source = follower_url(&shop.server);
    let applying = cluster.apply(JOB, &source, &shop.target.url, options);
    applying.await.expect_ok();
    until_status(&cluster, "catch-up", is_caught_up).await;
    shop.sql(TWO_TABLES);
    shop.sql("ALTER TABLE bulk ALTER k TYPE bigint");
    until("the new tables", short_wait(), || async {
        let copied = shop.server.try_sql("copy", "TABLE item; TABLE note");
        copied.ok()
    })
    .await;
    shop.sql("UPDATE item SET v = 2");
    shop.drain(workload).await;
    complete(&cluster).await;
    row_diff::assert_same(&shop.source, &shop.target, &["wl_uniq"]).await;
    assert_eq!(shop.sql(version), before);
    assert_eq!(shop.sql("SELECT count(*) FROM pg_replication_slots"), "0");
}

/// Each script hides an insert into `item` from the stream, and most of them then restore the
/// publication.
#[tokio::test(flavor = "multi_thread")]
async fn a_gap_in_the_publication_stops_cdc_until_the_table_is_reloaded() {
    let shop = Shop::new(PgServer::start(&[]));
    shop.sql(TWO_TABLES);
    shop.sql("CREATE PUBLICATION \"Feed\" FOR TABLE item, note");
    let alter = |action: &str| format!("ALTER PUBLICATION \"Feed\" {action}");
    let mut gaps = vec![
        (alter("DROP TABLE item"), alter("ADD TABLE item")),
        (
            alter("SET (publish = 'update')"),
            alter("SET (publish = 'insert, update, delete, truncate')"),
        ),
    ];
    if shop.sql("SELECT current_setting('server_version_num')::int >= 150000") == "t" {
        gaps.push((
            alter("SET TABLE item WHERE (id < 0), note"),
            alter("SET TABLES IN SCHEMA public"),
        ));
        gaps.push((
            "CREATE SCHEMA away; ALTER TABLE item SET SCHEMA away; SET search_path = away".into(),
            "ALTER TABLE away.item SET SCHEMA public".into(),
        ));
    }
    shop.follow_until_synced(&[]).await;
    for (id, (open, close)) in (2..).zip(gaps) {
        shop.sql(&format!("{open}; INSERT INTO item VALUES ({id}); {close}"));
        let stopped = shop.follow(&[]).run().await;
        let is_named = stopped.stderr.contains("ST2015") && stopped.stderr.contains("Feed");
        assert!(is_named, "{open}: {stopped}");
        let running = shop.follow(&["--reload", "item,note"]).spawn();
        until("the reload", short_wait(), || async {
            let count = shop.server.try_sql("copy", "SELECT count(*) FROM item");
            (count == Ok(id.to_string())).then_some(())
        })
        .await;
        shop.sql(&format!("INSERT INTO note VALUES ({id})"));
        until("replication", short_wait(), || async {
            (shop.server.sql("copy", "SELECT max(id) FROM note") == id.to_string()).then_some(())
        })
        .await;
        running.signal("INT");
        running.finish(short_wait()).await;
    }
    shop.follow(&["--complete"]).ok().await;
    row_diff::assert_same(&shop.source, &shop.target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reverse_replication_creates_its_own_publication() {
    let shop = Shop::new(PgServer::start(&[]));
    shop.sql(TWO_TABLES);
    shop.sql("CREATE PUBLICATION feed FOR TABLE item, note");
    let cluster = Cluster::start(1, 1).await;
    let options = "[follow]\nmode = \"live\"\npublication = \"feed\"\n[cutover]\n";
    let applying = cluster.apply(JOB, &shop.source.url, &shop.target.url, options);
    applying.await.expect_ok();
    until_status(&cluster, "catch-up", is_caught_up).await;
    cluster.sterna(&CUTOVER).ok().await;
    shop.server.sql("copy", "UPDATE item SET v = 7");
    until("reverse replication", short_wait(), || async {
        (shop.sql("SELECT v FROM item") == "7").then_some(())
    })
    .await;
    assert_eq!(shop.sql("SELECT pubname FROM pg_publication"), "feed");
}

async fn wait_for_replay(primary: &PgServer, standby: &PgServer) {
    let end = primary.sql("shop", "SELECT pg_current_wal_flush_lsn()");
    let is_replayed = format!("SELECT pg_last_wal_replay_lsn() >= '{end}'");
    until("replay", short_wait(), || async {
        (standby.sql("shop", &is_replayed) == "t").then_some(())
    })
    .await;
}

/// A transaction that is open during the copy must be replayed, and no other one: a table without a
/// key, or with other writers, has no idempotent replay.
async fn assert_exact_append(shop: &Shop, standby: &PgServer) {
    let tables = "CREATE TABLE keyed (id int PRIMARY KEY); CREATE TABLE bag (id int); \
        ALTER TABLE bag REPLICA IDENTITY FULL";
    let insert =
        |id: u32| format!("INSERT INTO keyed VALUES ({id}); INSERT INTO bag VALUES ({id})");
    shop.sql(tables);
    shop.server.sql("copy", tables);
    shop.server.sql("copy", "INSERT INTO keyed VALUES (9)");
    wait_for_replay(&shop.server, standby).await;
    let (source, hold) = (follower_url(standby), FaultHold::new());
    let clone = || {
        Sterna::new(shop.dir.path(), &["clone", &source, &shop.target.url])
            .args(&["--follow", "--state-dir", &shop.dir.file("state")])
            .args(&["--publication", "feed", "--target-mode", "append"])
            .args(&["-t", "keyed", "-t", "bag", "--progress", "plain"])
    };
    let fault = hold.at("worker-before-prepare");
    let mut first = clone()
        .env("STERNA_LOG", "warn")
        .env("STERNA_FAULT", &fault)
        .spawn();
    until("the slot", short_wait(), || async {
        shop.sql("SELECT pg_log_standby_snapshot()");
        let ready = "SELECT count(confirmed_flush_lsn) FROM pg_replication_slots";
        (standby.sql("shop", ready) == "1").then_some(())
    })
    .await;
    first.wait_output("fault point stalls", short_wait()).await;
    first.kill().await;
    shop.sql(&format!("BEGIN; {}; PREPARE TRANSACTION 'open'", insert(1)));
    shop.sql(&insert(2));
    shop.sql("INSERT INTO keyed VALUES (3); DELETE FROM keyed WHERE id = 3");
    wait_for_replay(&shop.server, standby).await;
    let mut second = clone().spawn();
    second.wait_output("in sync", short_wait()).await;
    shop.sql("COMMIT PREPARED 'open'");
    until("the commit", short_wait(), || async {
        let sums = "SELECT sum(id) || '/' || (SELECT sum(id) FROM bag) FROM keyed";
        (shop.server.sql("copy", sums) == "12/3").then_some(())
    })
    .await;
    second.kill().await;
}

/// Waits until the job has caught up, and meanwhile lets the standby finish creating its slot.
async fn until_following_standby(cluster: &Cluster, primary: &PgServer) {
    until_status(cluster, "catch-up", |status| {
        primary.sql("shop", "SELECT pg_log_standby_snapshot()");
        is_caught_up(status)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_is_followed_but_not_cut_over() {
    let Some(bin) = std::env::var_os("STERNA_TEST_POSTGRES_18") else {
        return report_skip("STERNA_TEST_POSTGRES_18 is not set");
    };
    let shop = Shop::new(PgServer::start_with_binaries(bin.as_ref()));
    shop.sql(TWO_TABLES);
    shop.sql("CREATE PUBLICATION feed FOR ALL TABLES");
    let workload = shop.start_workload().await;
    let standby = shop.server.standby();
    let check = || shop.check(&standby, &["--publication", "feed"]);
    let refused = check().run().await;
    assert_eq!(refused.code, 8, "{refused}");
    standby.sql("shop", &remedies(&refused).join("\n"));
    check().ok().await;

    let cluster = Cluster::start(1, 1).await;
    let options = "[follow]\nmode = \"live\"\npublication = \"feed\"";
    let source = follower_url(&standby);
    let applying = cluster.apply(JOB, &source, &shop.target.url, options);
    applying.await.expect_ok();
    until_following_standby(&cluster, &shop.server).await;
    let cutover = cluster.sterna(&CUTOVER).run().await;
    let is_refused = cutover.code != 0 && cutover.to_string().contains("is a standby");
    assert!(is_refused, "{cutover}");

    // A standby's own snapshots claim to see this transaction while it is open.
    shop.sql(
        "BEGIN; ALTER PUBLICATION feed SET (publish = 'delete'); INSERT INTO item VALUES (2); \
         ALTER PUBLICATION feed SET (publish = 'insert, update, delete, truncate'); \
         PREPARE TRANSACTION 'gap'",
    );
    shop.drain(workload).await;
    cluster.sterna(&["pause", "-j", JOB]).ok().await;
    cluster.sterna(&["resume", "-j", JOB]).ok().await;
    shop.sql("INSERT INTO note VALUES (2)");
    until("a later schema poll", short_wait(), || async {
        (shop.server.sql("copy", "SELECT count(*) FROM note") == "2").then_some(())
    })
    .await;
    shop.sql("COMMIT PREPARED 'gap'");
    until("a stop", short_wait(), || async {
        let status = cluster.status(JOB).await;
        (status["phase"] == "Failed" && status["failure"]["code"] == "ST2015").then_some(())
    })
    .await;
    cluster.sterna(&["reload", "-j", JOB, "-t", "*"]).ok().await;
    until("the reload", short_wait(), || async {
        shop.sql("SELECT pg_log_standby_snapshot()");
        (count_events(&cluster, "reloaded").await > 0).then_some(())
    })
    .await;
    shop.sql("UPDATE item SET v = 3");
    wait_for_replay(&shop.server, &standby).await;
    complete(&cluster).await;
    row_diff::assert_same(&shop.source, &shop.target, &[]).await;
    let slots = "SELECT count(*) FROM pg_replication_slots";
    assert_eq!([shop.sql(slots), standby.sql("shop", slots)], ["0", "0"]);
    Box::pin(assert_exact_append(&shop, &standby)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_are_added_to_a_running_job_without_replacing_target_tables() {
    let shop = Shop::new(PgServer::start(&[]));
    shop.sql(TWO_TABLES);
    let own = "CREATE TABLE note (own text); INSERT INTO note VALUES ('kept')";
    shop.server.sql("copy", own);
    let workload = shop.start_workload().await;
    let cluster = Cluster::start(1, 1).await;
    let apply = async |include: &str| {
        let options = format!("[tables]\ninclude = [{include}]\n[follow]\nmode = \"live\"");
        let applying = cluster.apply(JOB, &shop.source.url, &shop.target.url, &options);
        applying.await
    };
    apply("'wl_*', 'acct'").await.expect_ok();
    until_status(&cluster, "catch-up", is_caught_up).await;
    for refused in ["'wl_*'", "'wl_*', 'acct', '*'"] {
        assert_eq!(apply(refused).await.code, 7, "{refused}");
    }
    let wider = "'wl_*', 'acct', 'bulk', 'ledger'";
    apply(wider).await.expect_ok();
    until_events(&cluster, "reloaded", 1).await;
    for (failures, pattern) in [(1, "note"), (2, "misspelled")] {
        until("the previous reload", short_wait(), || async {
            (apply(&format!("{wider}, '{pattern}'")).await.code == 0).then_some(())
        })
        .await;
        until_events(&cluster, "not_reloaded", failures).await;
    }
    until("the previous reload", short_wait(), || async {
        (apply(wider).await.code == 0).then_some(())
    })
    .await;
    assert_eq!(shop.server.sql("copy", "TABLE note"), "kept");
    shop.server.sql("copy", "DROP TABLE note");
    cluster
        .sterna(&["reload", "-j", JOB, "-t", "bulk"])
        .ok()
        .await;
    until_events(&cluster, "reloaded", 2).await;
    shop.drain(workload).await;
    complete(&cluster).await;
    row_diff::assert_same(&shop.source, &shop.target, &["item", "note"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rerun_of_clone_adds_tables_and_the_keys_that_reference_them() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    for (name, wider) in [
        ("named", "-t bill -t payer --reload bill"),
        ("found", "-t * --drift apply"),
    ] {
        let source = lab.database(Kind::Postgres, name).await;
        let target = lab.database(Kind::Postgres, &format!("{name}_copy")).await;
        let tables = [
            "CREATE TABLE payer (id int PRIMARY KEY)",
            "CREATE TABLE bill (id int PRIMARY KEY, payer int REFERENCES payer)",
            "INSERT INTO payer VALUES (1)",
        ];
        source.exec(&tables).await;
        let first = ["-t", "bill"];
        lab.follow_until_synced(&source, &target, &first).await;
        source.exec(&["INSERT INTO bill VALUES (1, 1)"]).await;
        let wider: Vec<&str> = wider.split(' ').collect();
        let rerun = lab.follow(&source, &target, &wider);
        rerun.args(&["--complete"]).ok().await;
        row_diff::assert_same(&source, &target, &[]).await;
        let keys = "SELECT count(*) = 1 FROM pg_constraint WHERE contype = 'f'";
        assert_eq!(target.query_bool(keys).await, Ok(true), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_that_cannot_be_published_are_synced_at_each_switch() {
    let Some(bin) = std::env::var_os("STERNA_TEST_POSTGRES_18") else {
        return report_skip("STERNA_TEST_POSTGRES_18 is not set");
    };
    let shop = Shop::new(PgServer::start_with_binaries(bin.as_ref()));
    let columns = "n int, twice int GENERATED ALWAYS AS (n * 2) VIRTUAL";
    shop.sql(TWO_TABLES);
    shop.sql(&format!(
        "CREATE TABLE a ({columns}, PRIMARY KEY (n)); ALTER TABLE a REPLICA IDENTITY FULL; \
         CREATE TABLE b ({columns}) PARTITION BY RANGE (n); CREATE TABLE c PARTITION OF b DEFAULT; \
         INSERT INTO a VALUES (1); INSERT INTO b VALUES (1)"
    ));
    let cluster = Cluster::start(1, 1).await;
    let options = "[follow]\nmode = \"live\"\n[cutover]\n";
    let applying = cluster.apply(JOB, &shop.source.url, &shop.target.url, options);
    applying.await.expect_ok();
    until_status(&cluster, "catch-up", is_caught_up).await;
    for (verb, active) in [("cutover", "shop"), ("reverse", "copy")] {
        let updates = "UPDATE a SET n = n + 1; UPDATE b SET n = n + 1";
        shop.server.sql(active, updates);
        cluster.sterna(&[verb]).args(&CUTOVER[1..]).ok().await;
    }
    assert_eq!(shop.sql("SELECT a.twice + b.twice FROM a, b"), "12");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_briefly_unlogged_table_is_synced() {
    let shop = Shop::new(PgServer::start(&[]));
    shop.sql(TWO_TABLES);
    shop.sql("CREATE PUBLICATION \"Feed\" FOR ALL TABLES");
    shop.follow_until_synced(&[]).await;
    shop.sql("VACUUM FULL note");
    shop.sql(
        "TRUNCATE item; ALTER TABLE item SET UNLOGGED; INSERT INTO item VALUES (2, 2); \
         ALTER TABLE item SET LOGGED",
    );
    // A needless sync would delete this row.
    shop.server.sql("copy", "INSERT INTO note VALUES (9)");
    let mut running = shop.follow(&[]).spawn();
    until("the sync", short_wait(), || async {
        (shop.server.sql("copy", "SELECT v FROM item") == "2").then_some(())
    })
    .await;
    running.kill().await;
    assert_eq!(shop.server.sql("copy", "SELECT max(id) FROM note"), "9");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_briefly_unlogged_partition_is_synced_into_another_engine() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "brief").await;
    let target = lab.database(Kind::Sqlite, "brief_copy").await;
    let tables = [
        "CREATE TABLE visit (id int PRIMARY KEY) PARTITION BY RANGE (id)",
        "CREATE TABLE rest PARTITION OF visit DEFAULT",
    ];
    source.exec(&tables).await;
    lab.follow_until_synced(&source, &target, &[]).await;
    let load = "TRUNCATE visit; ALTER TABLE rest SET UNLOGGED; INSERT INTO visit VALUES (1); \
        ALTER TABLE rest SET LOGGED";
    source.exec(&[load]).await;
    let mut running = lab.follow(&source, &target, &[]).spawn();
    until("the sync", short_wait(), || async {
        let found = target.query_bool("SELECT count(*) = 1 FROM visit").await;
        (found == Ok(true)).then_some(())
    })
    .await;
    running.kill().await;
    lab.follow(&source, &target, &["--complete"]).ok().await;
}
