//! Source failover on PostgreSQL 18: switchovers to standbys with a synchronized slot, failovers that
//! lose commits or the slot, and the promotion of a standby that the job follows.

use std::collections::BTreeSet;

use serde_json::Value;
use test_support::network::fault_proxy::Proxy;
use test_support::oracle::{leftovers, row_diff};
use test_support::processes::cluster::Cluster;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{Sterna, TestDir, short_wait};
use test_support::servers::postgres::PgServer;
use test_support::skip::report_skip;
use test_support::test_env::{Database, Kind};
use test_support::wait::until;
use test_support::workload::{Workload, WorkloadOptions, populate, wait_replicated};

const JOB: &str = "moving";
const LIVE: &str = "[chunk]\npartition_bytes = \"128KiB\"\n[follow]\nmode = \"live\"\n";
const SYNCHRONIZING: &[&str] = &["hot_standby_feedback=on", "sync_replication_slots=on"];
const WAIT_FOR_STANDBY: &str =
    "ALTER SYSTEM SET synchronized_standby_slots = 'standby'; SELECT pg_reload_conf()";
const WAIT_FOR_NO_STANDBY: &str =
    "ALTER SYSTEM RESET synchronized_standby_slots; SELECT pg_reload_conf()";
const USABLE_SLOTS: &str = "SELECT count(*) FROM pg_replication_slots WHERE slot_type = 'logical' \
    AND NOT temporary AND invalidation_reason IS NULL";

/// A primary with the workload's tables, its standby, an address that leads to one of them, and a
/// target.
struct Servers {
    primary: PgServer,
    standby: PgServer,
    address: Proxy,
    source: Database,
    target: Database,
    target_server: PgServer,
}

fn workload_options() -> WorkloadOptions {
    WorkloadOptions {
        bulk_rows: 5_000,
        ..WorkloadOptions::new(1)
    }
}

fn shop_at(port: u16) -> Database {
    Database {
        kind: Kind::Postgres,
        url: format!("postgres://postgres@127.0.0.1:{port}/shop"),
        name: "shop".to_owned(),
    }
}

impl Servers {
    async fn start(standby_settings: &[&str]) -> Option<Servers> {
        let Some(bin) = std::env::var_os("STERNA_TEST_POSTGRES_18") else {
            report_skip("STERNA_TEST_POSTGRES_18 is not set");
            return None;
        };
        let [primary, target_server] = [(); 2].map(|()| {
            let server = PgServer::start_with_binaries(bin.as_ref());
            server.create("shop");
            server
        });
        let address = Proxy::to(primary.port).await;
        let source = shop_at(address.port);
        populate(&source, workload_options()).await;
        // A keyless table of this size is copied first, in a snapshot that the replay refers to.
        let rows = "INSERT INTO wl_dup SELECT -g, g FROM generate_series(1, 4000) g; ANALYZE";
        primary.sql("shop", rows);
        Some(Servers {
            standby: primary.standby_with_slot(standby_settings),
            primary,
            address,
            source,
            target: shop_at(target_server.port),
            target_server,
        })
    }

    async fn start_workload(&self) -> Workload {
        Workload::start(&self.source, workload_options()).await
    }

    /// Starts the job on a new cluster. With `hold`, the copy stops after its first four partitions.
    async fn start_job(&self, options: &str, hold: Option<&FaultHold>) -> Cluster {
        let point = hold.map(|hold| hold.at("worker-before-begin"));
        let passes = (5..200).filter_map(|pass| Some(format!("{}@{pass}", point.as_ref()?)));
        let faults = passes.collect::<Vec<_>>().join(",");
        let cluster = Cluster::with_env(1, 1, &[("STERNA_FAULT", &faults)]).await;
        let options = format!("{LIVE}{options}");
        let applying = cluster.apply(JOB, &self.source.url, &self.target.url, &options);
        applying.await.expect_ok();
        cluster
    }

    /// Waits until the standby has a lasting copy of the job's slot. For that, the slot must advance
    /// past a record of the running transactions that is newer than the copy.
    async fn until_slot_is_synchronized(&self) {
        until("the slot on the standby", short_wait(), || async {
            self.primary.sql("shop", "SELECT pg_log_standby_snapshot()");
            // A reload wakes the synchronizing worker, which otherwise sleeps for up to 30 seconds.
            self.standby.sql("shop", "SELECT pg_reload_conf()");
            (self.standby.sql("shop", USABLE_SLOTS) == "1").then_some(())
        })
        .await;
    }

    fn promote_standby(&mut self) {
        self.standby.promote();
        self.address.switch_to(self.standby.port);
        std::mem::swap(&mut self.primary, &mut self.standby);
    }

    /// Replaces the primary without losing a commit, and gives the new one a standby.
    async fn switch_over(&mut self) {
        self.until_slot_is_synchronized().await;
        self.primary.stop();
        self.promote_standby();
        self.standby = self.primary.standby_with_slot(SYNCHRONIZING);
    }

    /// Replaces the primary by the stopped standby, which lacks all later commits.
    fn fail_over_to_stopped_standby(&mut self) {
        self.primary.kill();
        self.standby.restart();
        self.standby.sql("shop", WAIT_FOR_NO_STANDBY);
        self.promote_standby();
        assert_eq!(self.primary.sql("shop", USABLE_SLOTS), "1");
    }

    async fn drain(&self, workload: Workload) {
        workload.wait_commits(40).await;
        let (acknowledged, _) = workload.stop().await;
        wait_replicated(&self.target, &acknowledged, short_wait()).await;
    }

    async fn complete(&self, cluster: Cluster, excluded: &[&str]) {
        cluster.sterna(&["complete", "-j", JOB]).ok().await;
        cluster.wait_completed(JOB, short_wait()).await.expect_ok();
        row_diff::assert_same(&self.source, &self.target, excluded).await;
        assert_eq!(self.primary.sql("shop", USABLE_SLOTS), "0");
    }

    async fn resync_and_complete(&self, cluster: Cluster) {
        let workload = self.start_workload().await;
        cluster.sterna(&["resync", "-j", JOB]).ok().await;
        until_status(&cluster, "catch-up", is_caught_up).await;
        self.drain(workload).await;
        self.complete(cluster, &[]).await;
    }
}

async fn until_status(cluster: &Cluster, what: &str, condition: impl Fn(&Value) -> bool) {
    until(what, short_wait(), || async {
        let status = cluster.status(JOB).await;
        let is_met = condition(&status);
        assert!(is_met || status["phase"] != "Failed", "{status:#}");
        is_met.then_some(())
    })
    .await;
}

fn is_caught_up(status: &Value) -> bool {
    status["phase"] == "Following" && status["follow"]["caught_up"] == true
}

/// Waits for a refusal whose description includes `reason`, because all refusals share one code.
async fn until_refused(cluster: &Cluster, reason: &str) {
    until_status(cluster, "the refusal", |status| status["phase"] == "Failed").await;
    let failure = &cluster.status(JOB).await["failure"];
    assert_eq!(failure["code"], "ST2014", "{failure:#}");
    let text = failure.to_string();
    assert!(text.contains(reason) && text.contains("resync"), "{text}");
}

async fn until_partitions_committed(cluster: &Cluster, count: usize) {
    until("committed partitions", short_wait(), || async {
        let events = cluster.events(JOB).await;
        let committed = events.iter().filter(|event| event["event"] == "committed");
        (committed.count() >= count).then_some(())
    })
    .await;
}

/// Waits until a new source row reaches the target.
async fn until_replicating(servers: &Servers, cluster: &Cluster) {
    let insert = "INSERT INTO ledger (amt) VALUES (0) RETURNING tx";
    let id = servers.primary.sql("shop", insert);
    let count = format!("SELECT count(*) FROM ledger WHERE tx = {id}");
    until_status(cluster, "replication", |status| {
        is_caught_up(status) && servers.target_server.sql("shop", &count) == "1"
    })
    .await;
}

async fn assert_nothing_was_copied_twice(cluster: &Cluster) {
    let mut committed = BTreeSet::new();
    for event in cluster.events(JOB).await {
        let partition = event["partition"].as_u64();
        match event["event"].as_str() {
            Some("committed") => assert!(committed.insert(partition), "{event}"),
            Some("assigned") => assert!(!committed.contains(&partition), "{event}"),
            kind => assert_ne!(kind, Some("reloading"), "{event}"),
        }
    }
    assert!(committed.len() > 4, "{committed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_survives_switchovers_during_the_copy_and_cdc_and_before_cutover() {
    let Some(mut servers) = Servers::start(SYNCHRONIZING).await else {
        return;
    };
    servers.primary.sql("shop", WAIT_FOR_STANDBY);
    let (workload, hold) = (servers.start_workload().await, FaultHold::new());
    let cluster = servers.start_job("[cutover]\n", Some(&hold)).await;
    until_partitions_committed(&cluster, 4).await;
    let keyless_rows = "SELECT count(*) FROM wl_dup WHERE a < 0";
    assert_eq!(servers.target_server.sql("shop", keyless_rows), "4000");
    servers.switch_over().await;
    hold.release();
    until_replicating(&servers, &cluster).await;

    servers.switch_over().await;
    until_replicating(&servers, &cluster).await;

    servers.switch_over().await;
    servers.drain(workload).await;
    until_replicating(&servers, &cluster).await;
    let cutover = ["cutover", "-j", JOB, "--yes", "--wait"];
    cluster.sterna(&cutover).ok().await;
    assert_nothing_was_copied_twice(&cluster).await;
    let events = cluster.events(JOB).await;
    let failovers = events
        .iter()
        .filter(|event| event["event"] == "source_failed_over");
    assert_eq!(failovers.count(), 3);
    let complete = ["complete", "-j", JOB, "--yes", "--lift"];
    cluster.sterna(&complete).ok().await;
    cluster.wait_completed(JOB, short_wait()).await.expect_ok();
    row_diff::assert_same(&servers.source, &servers.target, &[]).await;
    drop(cluster);
    leftovers::none_in_postgres(&servers.source).await;
    until(
        "the copy of the slot to be dropped",
        short_wait(),
        || async {
            servers.standby.sql("shop", "SELECT pg_reload_conf()");
            (servers.standby.sql("shop", USABLE_SLOTS) == "0").then_some(())
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partly_copied_table_without_a_key_continues_after_a_switchover() {
    let Some(mut servers) = Servers::start(SYNCHRONIZING).await else {
        return;
    };
    let rows = "INSERT INTO wl_dup SELECT -g, g FROM generate_series(1, 30000) g; ANALYZE";
    servers.primary.sql("shop", rows);
    let hold = FaultHold::new();
    let cluster = servers.start_job("", Some(&hold)).await;
    until_partitions_committed(&cluster, 4).await;
    let change = "UPDATE wl_dup SET a = a - 1 WHERE a % 500 = 0";
    servers.primary.sql("shop", change);
    servers.switch_over().await;
    hold.release();
    until_replicating(&servers, &cluster).await;
    assert_nothing_was_copied_twice(&cluster).await;
    servers.complete(cluster, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_that_lost_replicated_commits_needs_a_resync() {
    let Some(mut servers) = Servers::start(SYNCHRONIZING).await else {
        return;
    };
    let cluster = servers.start_job("", None).await;
    until_replicating(&servers, &cluster).await;
    servers.until_slot_is_synchronized().await;
    servers.standby.stop();
    servers.drain(servers.start_workload().await).await;
    servers.fail_over_to_stopped_standby();
    // The new timeline grows past the job's position, so only the fork reveals the loss.
    let filler = "SELECT pg_logical_emit_message(true, 'filler', repeat('x', 20000000))";
    servers.primary.sql("shop", filler);
    until_refused(&cluster, "left timeline 1").await;
    cluster.sterna(&["resume", "-j", JOB]).ok().await;
    until_refused(&cluster, "left timeline 1").await;
    servers.resync_and_complete(cluster).await;
}

/// The primary withholds changes from the job while the standby is down, but not from the copy.
#[tokio::test(flavor = "multi_thread")]
async fn a_failover_that_lost_copied_commits_is_refused() {
    let Some(mut servers) = Servers::start(SYNCHRONIZING).await else {
        return;
    };
    servers.primary.sql("shop", WAIT_FOR_STANDBY);
    let (workload, hold) = (servers.start_workload().await, FaultHold::new());
    let cluster = servers.start_job("", Some(&hold)).await;
    until_partitions_committed(&cluster, 4).await;
    servers.until_slot_is_synchronized().await;
    workload.stop().await;
    servers.standby.stop();
    servers.primary.sql("shop", "UPDATE bulk SET k = 0");
    hold.release();
    until_partitions_committed(&cluster, 5).await;
    servers.fail_over_to_stopped_standby();
    until_refused(&cluster, "left timeline 1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_commits_that_the_primary_withheld_do_not_stop_the_job() {
    let Some(mut servers) = Servers::start(SYNCHRONIZING).await else {
        return;
    };
    servers.primary.sql("shop", WAIT_FOR_STANDBY);
    let cluster = servers.start_job("", None).await;
    until_replicating(&servers, &cluster).await;
    servers.until_slot_is_synchronized().await;
    cluster.sterna(&["pause", "-j", JOB]).ok().await;
    servers.standby.stop();
    servers.primary.sql("shop", "UPDATE acct SET bal = 0");
    cluster.sterna(&["resume", "-j", JOB]).ok().await;
    until_status(&cluster, "the reported wait", |status| {
        status.to_string().contains("synchronized_standby_slots")
    })
    .await;
    servers.fail_over_to_stopped_standby();
    until_replicating(&servers, &cluster).await;
    servers.complete(cluster, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_without_the_slot_needs_a_resync() {
    let Some(mut servers) = Servers::start(&[]).await else {
        return;
    };
    let identity = "SELECT relreplident FROM pg_class WHERE relname = 'wl_dup'";
    let default = "ALTER TABLE wl_dup REPLICA IDENTITY DEFAULT";
    servers.primary.sql("shop", default);
    let cluster = servers.start_job("set_replica_identity = true", None).await;
    until_replicating(&servers, &cluster).await;
    servers.primary.stop();
    servers.promote_standby();
    until_refused(&cluster, "no longer exists").await;
    servers.resync_and_complete(cluster).await;
    assert_eq!(servers.primary.sql("shop", identity), "d");
    leftovers::none_in_postgres(&servers.source).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_followed_standby_can_be_promoted() {
    let Some(mut servers) = Servers::start(&["hot_standby_feedback=on"]).await else {
        return;
    };
    let publish = "CREATE PUBLICATION feed FOR ALL TABLES";
    servers.primary.sql("shop", publish);
    let workload = Workload::start(&shop_at(servers.primary.port), workload_options()).await;
    servers.address.switch_to(servers.standby.port);
    servers.address.disconnect_all();
    let options = "publication = \"feed\"\n[tables]\nexclude = [\"wl_dup\"]";
    let cluster = servers.start_job(options, None).await;
    until_status(&cluster, "catch-up", |status| {
        let primary = &servers.primary;
        primary.sql("shop", "SELECT pg_log_standby_snapshot()");
        is_caught_up(status)
    })
    .await;
    servers.drain(workload).await;
    servers.primary.stop();
    servers.promote_standby();
    // The open stream reads on past the fork, and a later one must accept that position.
    until_replicating(&servers, &cluster).await;
    cluster.sterna(&["pause", "-j", JOB]).ok().await;
    cluster.sterna(&["resume", "-j", JOB]).ok().await;
    servers.drain(servers.start_workload().await).await;
    servers.complete(cluster, &["wl_dup"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn preflight_lists_the_settings_that_a_failover_needs() {
    let Some(servers) = Servers::start(&[]).await else {
        return;
    };
    let dir = TestDir::new();
    let (source, target) = (&servers.source.url, &servers.target.url);
    let failover_check = || async {
        let command = ["check", source, target, "--follow", "-o", "json"];
        let report = Sterna::new(dir.path(), &command).ok().await.json();
        let mut checks = report["checks"].as_array().expect("a list").iter();
        let check = checks.find(|check| check["name"] == "failover");
        check.expect("the failover check").clone()
    };
    let until_verdict = async |verdict: &str| {
        until(verdict, short_wait(), || async {
            Some(failover_check().await).filter(|check| check["verdict"] == verdict)
        })
        .await
    };
    let unprepared = until_verdict("warning").await;
    let fixes = unprepared["fixes"].as_array().expect("a list");
    assert_eq!(fixes.len(), 3, "{unprepared:#}");
    for fix in fixes.iter().filter_map(Value::as_str) {
        let server = if fix.contains("-- on the standby") {
            &servers.standby
        } else {
            &servers.primary
        };
        server.sql("shop", fix);
    }
    until_verdict("passed").await;
    servers.standby.stop();
    until_verdict("warning").await;
}
