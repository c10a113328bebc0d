//! Source failover on MySQL and MariaDB: switchovers that a job survives by GTID, failovers that
//! cannot be proven, and `--from` with GTIDs.

use std::collections::BTreeSet;

use serde_json::Value;
use test_support::accounts::{self, Account};
use test_support::network::fault_proxy::{Proxy, ProxyFault};
use test_support::oracle::row_diff;
use test_support::processes::cluster::Cluster;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{Sterna, TestDir, short_wait};
use test_support::servers::mariadb::{self, PooledMariadb};
use test_support::servers::mysql_replica_pair::{PairedServer, ReplicaPair};
use test_support::test_env::{Database, Kind};
use test_support::wait::until;
use test_support::workload::{Workload, WorkloadOptions, populate, wait_replicated};

const JOB: &str = "moving";
const SHOP: &str = "shop";
const LIVE: &str = "[chunk]\npartition_bytes = \"128KiB\"\n[follow]\nmode = \"live\"\n";

/// A replicated database, an address that leads to one of its servers, and a target.
struct Servers {
    pair: ReplicaPair,
    address: Proxy,
    target: Database,
    target_server: PooledMariadb,
}

fn workload_options(seed: u64) -> WorkloadOptions {
    WorkloadOptions {
        bulk_rows: 1_000,
        ..WorkloadOptions::new(seed)
    }
}

impl Servers {
    async fn start(kind: Kind, replica_options: &[&str]) -> Option<Servers> {
        let pair = ReplicaPair::start(kind, replica_options).await?;
        let create = "CREATE DATABASE shop COLLATE utf8mb4_general_ci";
        pair.primary.exec(&[create]).await;
        let source = pair.primary.database(SHOP);
        populate(&source, workload_options(1)).await;
        // The largest table is copied first, so the keyless one is read before a failover.
        let rows = "INSERT INTO wl_dup SELECT -1 - a.id, b.id FROM acct a JOIN acct b ON b.id < 20";
        source.exec(&[rows, "ANALYZE LOCAL TABLE wl_dup"]).await;
        pair.until_replicated().await;
        for server in [&pair.primary, &pair.replica] {
            for account in [Account::Source, Account::Cutover] {
                accounts::mysql::provision(server.port(), SHOP, account);
            }
            if kind == Kind::Mariadb {
                // A cutover must see that a former replica no longer replicates.
                let grant = "GRANT SLAVE MONITOR ON *.* TO job_cutover";
                server.exec(&["SET sql_log_bin = 0", grant]).await;
            }
        }
        let target_server = mariadb::acquire().await;
        Some(Servers {
            address: Proxy::to(pair.primary.port()).await,
            target: Database {
                kind: Kind::Mariadb,
                url: target_server.create(SHOP).await,
                name: SHOP.to_owned(),
            },
            pair,
            target_server,
        })
    }

    fn source(&self) -> Database {
        self.pair.primary.database(SHOP)
    }

    fn source_url(&self) -> String {
        format!("mysql://root@127.0.0.1:{}/{SHOP}", self.address.port)
    }

    fn route_to(&self, server: &PairedServer) {
        self.address.switch_to(server.port());
        self.address.disconnect_all();
    }

    /// Starts the job on a new cluster with one worker that has the given faults.
    async fn start_job(&self, options: &str, faults: &str) -> Cluster {
        let cluster = Cluster::with_env(1, 1, &[("STERNA_FAULT", faults)]).await;
        let (source, options) = (self.source_url(), format!("{LIVE}{options}"));
        let applying = cluster.apply(JOB, &source, &self.target.url, &options);
        applying.await.expect_ok();
        cluster
    }

    /// Exchanges the primary, and moves the workload before the job notices.
    async fn switch_over(&mut self, workload: Workload, seed: u64) -> Workload {
        // The job has not read the previous primary's last commits.
        self.address.take_down();
        workload.wait_commits(20).await;
        workload.stop().await;
        self.pair.switch_over().await;
        let workload = Workload::start(&self.source(), workload_options(seed)).await;
        workload.wait_commits(20).await;
        self.route_to(&self.pair.primary);
        self.address.refuse(0);
        workload
    }

    /// Waits until a new source row reaches the target.
    async fn until_replicating(&self, cluster: &Cluster, id: u32) {
        let insert = format!("INSERT INTO wl_counter VALUES ({id}, 0)");
        self.source().exec(&[insert]).await;
        let row = format!("shop.wl_counter WHERE s = {id}");
        until("replication", short_wait(), || async {
            let status = cluster.status(JOB).await;
            assert_ne!(status["phase"], "Failed", "{status:#}");
            let is_live = status["phase"] == "Following" && status["follow"]["caught_up"] == true;
            (is_live && self.target_server.count(&row).await == 1).then_some(())
        })
        .await;
    }

    async fn complete(&self, cluster: &Cluster, options: &[&str]) {
        let complete = cluster.sterna(&["complete", "-j", JOB]).args(options);
        complete.ok().await;
        cluster.wait_completed(JOB, short_wait()).await.expect_ok();
        row_diff::assert_same(&self.source(), &self.target, &[]).await;
    }
}

/// Returns faults that stop the copy before each of the partitions after the first `count`.
fn hold_after(hold: &FaultHold, count: u32) -> String {
    let point = hold.at("worker-before-begin");
    let passes = (count + 1..100).map(|pass| format!("{point}@{pass}"));
    passes.collect::<Vec<_>>().join(",")
}

async fn events_named(cluster: &Cluster, name: &str) -> Vec<Value> {
    let mut events = cluster.events(JOB).await;
    events.retain(|event| event["event"] == name);
    events
}

async fn until_events(cluster: &Cluster, name: &str, count: usize) {
    until(name, short_wait(), || async {
        let status = cluster.status(JOB).await;
        assert_ne!(status["phase"], "Failed", "{status:#}");
        (events_named(cluster, name).await.len() >= count).then_some(())
    })
    .await;
}

/// Waits for a refusal whose description includes `reason`, because all refusals share one code.
async fn until_refused(cluster: &Cluster, reason: &str) {
    let has_failed = |status: &Value| status["phase"] == "Failed";
    let status = cluster.wait_status(JOB, "the refusal", short_wait(), has_failed);
    let failure = &status.await["failure"];
    assert_eq!(failure["code"], "ST2014", "{failure:#}");
    let text = failure.to_string();
    assert!(text.contains(reason) && text.contains("resync"), "{text}");
    assert!(events_named(cluster, "source_failed_over").await.is_empty());
}

/// On MariaDB, the new primary's own commits reuse the sequence numbers of the lost ones.
fn divergence_reason(kind: Kind) -> &'static str {
    match kind {
        Kind::Mariadb => "different history",
        _ => "lacks transactions",
    }
}

async fn assert_nothing_was_copied_twice(cluster: &Cluster) {
    let mut committed = BTreeSet::new();
    for event in cluster.events(JOB).await {
        let partition = event["partition"].as_u64();
        match event["event"].as_str().unwrap_or_default() {
            "committed" => assert!(committed.insert(partition), "{event}"),
            "assigned" => assert!(!committed.contains(&partition), "{event}"),
            name => assert!(!["reloading", "resync_started"].contains(&name), "{event}"),
        }
    }
    assert!(committed.len() > 2, "{committed:?}");
}

async fn insert_rows(server: &PairedServer, ids: std::ops::Range<u32>) {
    let inserts = ids.map(|id| format!("INSERT INTO wl_dup (a, b) VALUES (7, {id})"));
    server.database(SHOP).exec(&Vec::from_iter(inserts)).await;
}

async fn survives_three_switchovers(kind: Kind) {
    let Some(mut servers) = Servers::start(kind, &[]).await else {
        return;
    };
    let workload = Workload::start(&servers.source(), workload_options(1)).await;
    let (first, rest) = (FaultHold::new(), FaultHold::new());
    let faults = [first.at("worker-after-begin"), hold_after(&rest, 1)].join(",");
    let cluster = servers.start_job("[cutover]\n", &faults).await;
    // The keyless table's snapshot contains transactions that CDC reads from the next server.
    until_events(&cluster, "assigned", 1).await;
    insert_rows(&servers.pair.primary, 0..5).await;
    first.release();
    until_events(&cluster, "committed", 1).await;
    let workload = servers.switch_over(workload, 2).await;
    rest.release();
    servers.until_replicating(&cluster, 101).await;

    // This branch is prepared on one server, in an earlier binlog file, and commits on the next.
    let insert = "INSERT INTO wl_counter VALUES (100, 0)";
    let branch = ["XA START 'app'", insert, "XA END 'app'", "XA PREPARE 'app'"];
    servers.source().exec(&branch).await;
    servers.pair.until_replicated().await;
    let rotate = ["FLUSH LOCAL BINARY LOGS"];
    servers.pair.replica.exec(&rotate).await;
    servers.until_replicating(&cluster, 102).await;
    let workload = servers.switch_over(workload, 3).await;
    servers.source().exec(&["XA COMMIT 'app'"]).await;
    servers.until_replicating(&cluster, 103).await;

    // The next primary logs a transaction of its own before some that the job has applied.
    if kind == Kind::Mariadb {
        let domain = "SET GLOBAL gtid_domain_id = 5";
        servers.pair.replica.exec(&[domain]).await;
    }
    insert_rows(&servers.pair.replica, 5..6).await;
    servers.until_replicating(&cluster, 104).await;
    let (acknowledged, _) = servers.switch_over(workload, 4).await.stop().await;
    until_events(&cluster, "source_failed_over", 3).await;
    wait_replicated(&servers.target, &acknowledged, short_wait()).await;
    servers.until_replicating(&cluster, 105).await;
    let cutover = ["cutover", "-j", JOB, "--yes", "--wait"];
    cluster.sterna(&cutover).ok().await;
    assert_nothing_was_copied_twice(&cluster).await;
    // Replication after a failback starts at a position of the job's fourth source server.
    let reverse = ["reverse", "-j", JOB, "--yes", "--wait"];
    cluster.sterna(&reverse).ok().await;
    insert_rows(&servers.pair.primary, 6..7).await;
    cluster.sterna(&cutover).ok().await;
    servers.complete(&cluster, &["--yes", "--lift"]).await;
}

async fn refuses_lost_commits(kind: Kind) {
    let Some(servers) = Servers::start(kind, &[]).await else {
        return;
    };
    let ReplicaPair { primary, replica } = &servers.pair;
    let cluster = servers.start_job("", "").await;
    servers.until_replicating(&cluster, 101).await;
    servers.pair.detach_replica().await;
    insert_rows(primary, 0..3).await;
    servers.until_replicating(&cluster, 102).await;
    // A read-only replica may still receive the transactions.
    replica.exec(&["SET GLOBAL read_only = ON"]).await;
    servers.route_to(replica);
    let waits = |status: &Value| {
        status["waits_for"]
            .to_string()
            .contains("new source server")
    };
    cluster
        .wait_status(JOB, "the outage", short_wait(), waits)
        .await;
    replica.exec(&["SET GLOBAL read_only = OFF"]).await;
    until_refused(&cluster, "lacks transactions").await;

    insert_rows(replica, 10..20).await;
    cluster.sterna(&["resume", "-j", JOB]).ok().await;
    until_refused(&cluster, divergence_reason(kind)).await;
    let applied = servers.target_server.count("shop.wl_dup WHERE a = 7");
    assert_eq!(applied.await, 3);

    servers.route_to(primary);
    cluster.sterna(&["resume", "-j", JOB]).ok().await;
    servers.until_replicating(&cluster, 103).await;
    servers.complete(&cluster, &[]).await;
}

async fn refuses_lost_commits_that_were_only_copied(kind: Kind) {
    let Some(servers) = Servers::start(kind, &[]).await else {
        return;
    };
    let ReplicaPair { primary, replica } = &servers.pair;
    // With a key, the table has no snapshot that would reveal the loss.
    let key = "ALTER TABLE shop.wl_dup ADD id INT AUTO_INCREMENT PRIMARY KEY";
    primary.exec(&[key]).await;
    servers.pair.detach_replica().await;
    let (first, rest) = (FaultHold::new(), FaultHold::new());
    let faults = [first.at("worker-after-begin"), hold_after(&rest, 1)].join(",");
    let cluster = servers.start_job("spool = false\n", &faults).await;
    until_events(&cluster, "assigned", 1).await;
    primary.exec(&["UPDATE shop.wl_dup SET b = -1"]).await;
    first.release();
    until_events(&cluster, "committed", 1).await;
    insert_rows(replica, 0..3).await;
    servers.route_to(replica);
    rest.release();
    until_refused(&cluster, divergence_reason(kind)).await;
}

async fn refuses_a_purged_binlog(kind: Kind) {
    let Some(mut servers) = Servers::start(kind, &[]).await else {
        return;
    };
    let cluster = servers.start_job("", "").await;
    servers.until_replicating(&cluster, 101).await;
    servers.address.take_down();
    insert_rows(&servers.pair.primary, 0..3).await;
    servers.pair.detach_replica().await;
    servers.pair.replica.purge_binlog().await;
    servers.route_to(&servers.pair.replica);
    servers.address.refuse(0);
    until_refused(&cluster, "purged").await;

    cluster.sterna(&["resync", "-j", JOB]).ok().await;
    std::mem::swap(&mut servers.pair.primary, &mut servers.pair.replica);
    servers.until_replicating(&cluster, 102).await;
    servers.complete(&cluster, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_a_mariadb_replica_that_does_not_log_replicated_changes() {
    let servers = Servers::start(Kind::Mariadb, &["--skip-log-slave-updates"]).await;
    let servers = servers.expect("MariaDB is always available");
    let cluster = servers.start_job("", "").await;
    servers.until_replicating(&cluster, 101).await;
    servers.pair.detach_replica().await;
    servers.route_to(&servers.pair.replica);
    until_refused(&cluster, "log_slave_updates").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_a_position_after_an_anonymous_mysql_transaction() {
    let Some(servers) = Servers::start(Kind::Mysql9, &[]).await else {
        return;
    };
    let ReplicaPair { primary, replica } = &servers.pair;
    let cluster = servers.start_job("", "").await;
    servers.until_replicating(&cluster, 101).await;
    servers.pair.detach_replica().await;
    for mode in ["ON_PERMISSIVE", "OFF_PERMISSIVE"] {
        let set = format!("SET GLOBAL gtid_mode = {mode}");
        primary.exec(&[&set]).await;
    }
    servers.until_replicating(&cluster, 102).await;
    servers.route_to(replica);
    until_refused(&cluster, "gtid_mode").await;

    servers.route_to(primary);
    cluster.sterna(&["resume", "-j", JOB]).ok().await;
    servers.until_replicating(&cluster, 103).await;
}

/// Copies from the primary, and replicates from the replica after the primary's GTIDs.
async fn starts_from_gtids(kind: Kind) {
    let Some(mut servers) = Servers::start(kind, &[]).await else {
        return;
    };
    let dir = TestDir::new();
    let (source, target) = (servers.source_url(), servers.target.url.clone());
    let sterna = |verb: &str, state: &str| {
        Sterna::new(dir.path(), &[verb, &source, &target]).args(&[
            "--state-dir",
            &dir.file(state),
            "-o",
            "json",
        ])
    };
    let purged = servers.pair.primary.gtids().await;
    insert_rows(&servers.pair.primary, 0..1).await;
    servers.pair.until_replicated().await;
    servers.pair.replica.purge_binlog().await;
    insert_rows(&servers.pair.primary, 1..3).await;
    sterna("clone", "copy").ok().await;
    let copied = servers.pair.primary.gtids().await;
    insert_rows(&servers.pair.primary, 3..6).await;
    servers.pair.switch_over().await;
    insert_rows(&servers.pair.primary, 6..9).await;
    servers.route_to(&servers.pair.primary);

    let follow = |state: &str, from: &str| {
        sterna("follow", state).args(&["--from", from, "--follow", "--complete"])
    };
    for (state, from, code) in [
        ("purged", purged.as_str(), "ST2013"),
        ("future", &format!("{copied}000"), "ST1001"),
        ("other_server", &copied.replace("0-11-", "0-99-"), "ST1001"),
        ("mysql", "3e11fa47-71ca-11e1-9e33-c80aa9429562:1", "ST1001"),
    ] {
        if from != copied {
            let refused = follow(state, from).run().await;
            assert_eq!(refused.json()["error"]["code"], code, "{refused}");
        }
    }
    let as_dumped = format!("'{}\n'", copied.to_uppercase());
    follow("rest", &as_dumped).ok().await;
    row_diff::assert_same(&servers.source(), &servers.target, &[]).await;
}

macro_rules! engines {
    ($($name:ident: $scenario:ident, $kind:ident;)*) => {
        $(#[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            Box::pin($scenario(Kind::$kind)).await;
        })*
    };
}

engines! {
    mariadb_survives_three_switchovers: survives_three_switchovers, Mariadb;
    mysql9_survives_three_switchovers: survives_three_switchovers, Mysql9;
    mariadb_refuses_lost_commits: refuses_lost_commits, Mariadb;
    mysql9_refuses_lost_commits: refuses_lost_commits, Mysql9;
    mariadb_refuses_lost_commits_that_were_only_copied: refuses_lost_commits_that_were_only_copied, Mariadb;
    mysql9_refuses_lost_commits_that_were_only_copied: refuses_lost_commits_that_were_only_copied, Mysql9;
    mariadb_refuses_a_purged_binlog: refuses_a_purged_binlog, Mariadb;
    mysql9_refuses_a_purged_binlog: refuses_a_purged_binlog, Mysql9;
    mariadb_starts_from_gtids: starts_from_gtids, Mariadb;
    mysql9_starts_from_gtids: starts_from_gtids, Mysql9;
}

#[tokio::test(flavor = "multi_thread")]
async fn reverse_replication_does_not_resync_from_a_replica_that_missed_the_cutover() {
    let pair = ReplicaPair::start(Kind::Mariadb, &[])
        .await
        .expect("available");
    pair.primary.exec(&["CREATE DATABASE shop"]).await;
    let (old, address) = (
        mariadb::MariadbServer::start(&[]).await,
        Proxy::to(pair.primary.port()).await,
    );
    let source = old.create(SHOP).await;
    old.exec(SHOP, &["CREATE TABLE item (id INT PRIMARY KEY)"])
        .await;
    let cluster = Cluster::start(1, 1).await;
    accounts::use_superuser(cluster.dir.path(), "the target is reached through a proxy");
    let target = format!("mysql://root@127.0.0.1:{}/{SHOP}", address.port);
    cluster.apply(JOB, &source, &target, LIVE).await.expect_ok();
    let in_sync = |status: &Value| status["follow"]["in_sync"] == true;
    cluster.wait_status(JOB, "CDC", short_wait(), in_sync).await;
    pair.detach_replica().await;
    old.exec(SHOP, &["INSERT INTO item VALUES (1)"]).await;
    cluster
        .sterna(&["cutover", "-j", JOB, "--yes", "--wait"])
        .ok()
        .await;

    address.switch_to(pair.replica.port());
    address.disconnect_all();
    let has_failed = |status: &Value| status["cutover"]["reverse"]["phase"] == "Failed";
    cluster
        .wait_status(JOB, "the failure", short_wait(), has_failed)
        .await;
    cluster.sterna(&["resync", "-j", JOB]).ok().await;
    let status = cluster
        .wait_status(JOB, "the refusal", short_wait(), has_failed)
        .await;
    assert!(status.to_string().contains("--trust-source"), "{status:#}");
    let dry_run = ["resync", "-j", JOB, "--dry-run", "--trust-source"];
    assert_eq!(cluster.json(&dry_run).await["tables"][0]["deleted"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_inactive_side_that_lost_its_write_block_is_reported_and_can_be_adopted() {
    let pair = ReplicaPair::start(Kind::Mariadb, &[])
        .await
        .expect("available");
    let item = "CREATE TABLE shop.item (id INT PRIMARY KEY)";
    pair.primary.exec(&["CREATE DATABASE shop", item]).await;
    let (new, address) = (
        mariadb::MariadbServer::start(&["--server-id=9"]).await,
        Proxy::to(pair.primary.port()).await,
    );
    let target = new.create(SHOP).await;
    let cluster = Cluster::start(1, 1).await;
    accounts::use_superuser(cluster.dir.path(), "the source is reached through a proxy");
    let source = format!("mysql://root@127.0.0.1:{}/{SHOP}", address.port);
    cluster.apply(JOB, &source, &target, LIVE).await.expect_ok();
    let in_sync = |status: &Value| status["follow"]["in_sync"] == true;
    cluster.wait_status(JOB, "CDC", short_wait(), in_sync).await;
    pair.detach_replica().await;
    let cutover = ["cutover", "-j", JOB, "--yes", "--wait"];
    cluster.sterna(&cutover).ok().await;

    address.switch_to(pair.replica.port());
    address.disconnect_all();
    new.exec(SHOP, &["INSERT INTO item VALUES (1)"]).await;
    let has_failed = |status: &Value| status["cutover"]["reverse"]["phase"] == "Failed";
    let status = cluster
        .wait_status(JOB, "the failure", short_wait(), has_failed)
        .await;
    let report = "the inactive side accepts writes";
    assert!(status.to_string().contains(report), "{status:#}");

    cluster.complete(JOB).await;
    let adopt = ["clone", &target, &source, "--resync"];
    Sterna::new(cluster.dir.path(), &adopt).ok().await;
    Sterna::new(cluster.dir.path(), &["verify", &target, &source])
        .ok()
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_target_regains_an_index_but_must_have_the_last_sync() {
    let Some(mut pair) = ReplicaPair::start(Kind::Mariadb, &[]).await else {
        return;
    };
    pair.primary.exec(&["CREATE DATABASE shop"]).await;
    let server = mariadb::acquire().await;
    let source = Database {
        kind: Kind::Mariadb,
        url: server.create(SHOP).await,
        name: SHOP.to_owned(),
    };
    source
        .exec(&["CREATE TABLE t (id INT PRIMARY KEY, v INT, KEY by_v (v))"])
        .await;
    let address = Proxy::to(pair.primary.port()).await;
    let cluster = Box::pin(Cluster::start(1, 1)).await;
    accounts::use_superuser(cluster.dir.path(), "the target is reached through a proxy");
    let target = format!("mysql://root@127.0.0.1:{}/{SHOP}", address.port);
    cluster
        .apply(JOB, &source.url, &target, LIVE)
        .await
        .expect_ok();
    let in_sync = |status: &Value| status["follow"]["in_sync"] == true;
    cluster.wait_status(JOB, "CDC", short_wait(), in_sync).await;

    address.take_down();
    pair.switch_over().await;
    let drop_index = "DROP INDEX by_v ON shop.t";
    pair.primary.exec(&[drop_index]).await;
    address.switch_to(pair.primary.port());
    address.refuse(0);
    source.exec(&["INSERT INTO t VALUES (1, 1)"]).await;
    until_events(&cluster, "resync_finished", 1).await;
    // This fails unless the index exists again.
    pair.primary.exec(&[drop_index]).await;

    pair.detach_replica().await;
    pair.replica.exec(&["SET GLOBAL read_only = OFF"]).await;
    cluster.sterna(&["resync", "-j", JOB]).ok().await;
    until_events(&cluster, "resync_finished", 2).await;
    address.switch_to(pair.replica.port());
    address.disconnect_all();
    source.exec(&["INSERT INTO t VALUES (2, 2)"]).await;
    let has_failed = |status: &Value| status["phase"] == "Failed";
    let status = cluster
        .wait_status(JOB, "the refusal", short_wait(), has_failed)
        .await;
    assert_eq!(status["failure"]["code"], "ST3011", "{status:#}");
}

/// Starts a job whose target is an address that leads to the primary of `pair`. Also returns the
/// source.
async fn start_job_into(pair: &ReplicaPair) -> (Cluster, Proxy, mariadb::MariadbServer) {
    pair.primary.exec(&["CREATE DATABASE shop"]).await;
    let server = mariadb::MariadbServer::start(&[]).await;
    let source = server.create(SHOP).await;
    let item = "CREATE TABLE item (id INT PRIMARY KEY)";
    server.exec(SHOP, &[item]).await;
    let address = Proxy::to(pair.primary.port()).await;
    let cluster = Box::pin(Cluster::start(1, 1)).await;
    accounts::use_superuser(cluster.dir.path(), "the target is reached through a proxy");
    let target = format!("mysql://root@127.0.0.1:{}/{SHOP}", address.port);
    cluster.apply(JOB, &source, &target, LIVE).await.expect_ok();
    let in_sync = |status: &Value| status["follow"]["in_sync"] == true;
    cluster.wait_status(JOB, "CDC", short_wait(), in_sync).await;
    (cluster, address, server)
}

async fn switch_target_over(pair: &mut ReplicaPair, address: &Proxy) {
    address.take_down();
    pair.switch_over().await;
    address.switch_to(pair.primary.port());
    address.refuse(0);
}

#[tokio::test(flavor = "multi_thread")]
async fn reverse_replication_survives_a_switchover_before_its_first_change() {
    let Some(mut pair) = ReplicaPair::start(Kind::Mariadb, &[]).await else {
        return;
    };
    let (cluster, address, old) = Box::pin(start_job_into(&pair)).await;
    let cutover = ["cutover", "-j", JOB, "--yes", "--wait"];
    cluster.sterna(&cutover).ok().await;

    switch_target_over(&mut pair, &address).await;
    let insert = "INSERT INTO shop.item VALUES (1)";
    pair.primary.exec(&[insert]).await;
    until("reverse replication", short_wait(), || async {
        let status = cluster.status(JOB).await;
        let phase = &status["cutover"]["reverse"]["phase"];
        assert_ne!(*phase, "Failed", "{status:#}");
        (old.count("shop.item").await == 1).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_job_accepts_a_new_target() {
    let Some(mut pair) = ReplicaPair::start(Kind::Mariadb, &[]).await else {
        return;
    };
    let (cluster, address, _source) = Box::pin(start_job_into(&pair)).await;
    switch_target_over(&mut pair, &address).await;
    until_events(&cluster, "resync_finished", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_job_checks_its_target_without_a_new_connection() {
    let Some(pair) = ReplicaPair::start(Kind::Mariadb, &[]).await else {
        return;
    };
    let (_cluster, address, _source) = Box::pin(start_job_into(&pair)).await;
    address.refuse(u64::MAX);
    address.arm_fault(b"lane < 0 FOR UPDATE", ProxyFault::LoseRequest);
    until("the check of the open session", short_wait(), || async {
        (address.triggered() == 1).then_some(())
    })
    .await;
}
