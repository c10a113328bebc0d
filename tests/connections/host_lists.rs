//! URLs that list several hosts: the choice of the host, switchovers, cutovers and the policy.

use test_support::accounts::use_superuser;
use test_support::network::fault_proxy::Proxy;
use test_support::network::ports::free_port;
use test_support::processes::cluster::Cluster;
use test_support::processes::sterna_command::short_wait;
use test_support::servers::mariadb::MariadbServer;
use test_support::servers::mysql9::Mysql9;
use test_support::servers::postgres::PgServer;
use test_support::skip::report_skip;
use test_support::test_env::mysql_exec;
use test_support::wait::until;

use super::following_job::{FollowingJob, postgres_with_shop, url};
use super::{Client, TABLE, TLS_FAILED, wait_for_second_row};

#[tokio::test(flavor = "multi_thread")]
async fn postgres_hosts_are_chosen_as_in_libpq() {
    let (client, primary) = (Client::new().await, postgres_with_shop());
    let (standby, dead) = (primary.standby(), free_port());
    let list = |ports: &[u16]| url("postgres://postgres", ports);
    let (mut job, target) = client
        .follow(&list(&[dead, standby.port, primary.port]))
        .await;
    primary.sql("shop", "INSERT INTO item VALUES (2)");
    wait_for_second_row(&mut job, &target).await;
    job.kill().await;

    let unreachable = Some("ST2001");
    for (port, kind, error) in [
        (standby.port, "standby", None),
        (standby.port, "read-only", None),
        (standby.port, "any", None),
        (standby.port, "primary", unreachable),
        (primary.port, "prefer-standby", None),
        (primary.port, "standby", unreachable),
        (primary.port, "leader", Some("ST1001")),
    ] {
        let url = format!("{}?target_session_attrs={kind}", list(&[dead, port]));
        client.expect(&url, &[], error).await;
    }
    // The option does not apply to a single host.
    let single = format!("{}?target_session_attrs=primary", list(&[standby.port]));
    client.expect(&single, &[], None).await;
    let ports = format!("{dead},{}", primary.port);
    let variables = [("PGHOST", "127.0.0.1,127.0.0.1"), ("PGPORT", &ports)];
    client
        .expect("postgres://postgres@/shop", &variables, None)
        .await;

    let plan = ["plan", &list(&[dead, standby.port]), "sqlite:planned.db"];
    let refused = client.sterna(&plan).run().await;
    for port in [dead, standby.port] {
        assert!(
            refused.stderr.contains(&format!(":{port}/shop: ")),
            "{refused}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_host_has_its_own_password_and_certificate_name() {
    let (client, (server, _)) = (Client::new().await, super::postgres::start());
    super::postgres::configure(
        &server,
        &client,
        "version-1.crt",
        "hostssl",
        "scram-sha-256",
    )
    .await;
    let (port, alias) = (server.port, Proxy::to(server.port).await);
    let verified =
        |hosts: &str| format!("postgres://app@{hosts}/shop?sslmode=verify-full&sslrootcert=ca.crt");
    client.write(
        ".pgpass",
        format!("*:{}:*:app:wrong\n*:{port}:*:app:e=mc²\n", alias.port),
    );
    let hosts = format!("localhost:{},localhost:{port}", alias.port);
    client.expect(&verified(&hosts), &[], None).await;
    // The certificate names only `localhost`.
    let hosts = format!("127.0.0.1:{port},localhost:{port}");
    client.expect(&verified(&hosts), &[], None).await;
    let hosts = format!("127.0.0.1:{port},127.0.0.1:{}", alias.port);
    client.expect(&verified(&hosts), &[], TLS_FAILED).await;
    // A host without an entry does not receive the password of another host.
    let dead = free_port();
    client.write(".pgpass", format!("*:{dead}:*:app:e=mc²\n"));
    let hosts = format!("localhost:{dead},localhost:{port}");
    client.expect(&verified(&hosts), &[], Some("ST2001")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_and_read_only_mariadb_hosts_are_skipped_as_target() {
    let (client, source) = (Client::new().await, postgres_with_shop());
    let (read_only, writable) = (
        MariadbServer::start(&["--read-only"]).await,
        MariadbServer::start(&[]).await,
    );
    read_only.create("shop").await;
    writable.create("shop").await;
    let silent = Proxy::to(writable.port).await;
    silent.blackhole(true);
    let target = url(
        "mysql://root",
        &[silent.port, read_only.port, writable.port],
    );
    client
        .sterna(&["clone", &source.url("shop"), &target])
        .ok()
        .await;
    assert_eq!(writable.count("shop.item").await, 1);
    let tables = "information_schema.tables WHERE table_schema = 'shop'";
    assert_eq!(read_only.count(tables).await, 0);
}

async fn replicate(from: &MariadbServer, to: &MariadbServer) {
    let change = format!(
        "CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = {}, MASTER_USER = 'root', \
         MASTER_USE_GTID = current_pos",
        from.port
    );
    to.exec("mysql", &[&change, "START SLAVE"]).await;
}

/// Starts a job on two hosts and exchanges their roles. Returns the old and the new primary.
async fn switch_mariadb_over() -> (FollowingJob, MariadbServer, MariadbServer) {
    let old = MariadbServer::start(&["--log-slave-updates"]).await;
    old.create("shop").await;
    old.exec("shop", &[TABLE]).await;
    let new = MariadbServer::start(&["--server-id=2", "--read-only", "--log-slave-updates"]).await;
    replicate(&old, &new).await;
    let job = FollowingJob::start(&url("mysql://root", &[old.port, new.port]), "").await;
    old.exec("shop", &["INSERT INTO item VALUES (2)"]).await;
    job.until_rows(2).await;
    // The binlog stream stays open on the old primary.
    old.exec("shop", &["SET GLOBAL read_only = ON"]).await;
    let tables = "information_schema.tables WHERE table_schema = 'shop'";
    until("the replica", short_wait(), || async {
        (new.count(tables).await == 1 && new.count("shop.item").await == 2).then_some(())
    })
    .await;
    let promote = [
        "STOP SLAVE",
        "RESET SLAVE ALL",
        "SET GLOBAL read_only = OFF",
    ];
    new.exec("shop", &promote).await;
    (job, old, new)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_demoted_mariadb_primary_is_left_for_the_new_one() {
    let (job, _old, new) = switch_mariadb_over().await;
    new.exec("shop", &["INSERT INTO item VALUES (3)"]).await;
    job.until_rows(3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_demoted_mariadb_primary_is_left_while_it_replicates() {
    let (job, old, new) = switch_mariadb_over().await;
    replicate(&new, &old).await;
    // The writes are too frequent for a heartbeat.
    let insert = "INSERT INTO item SELECT max(id) + 1 FROM item";
    let writes = async {
        loop {
            new.exec("shop", &[insert, "DO SLEEP(0.05)"]).await;
        }
    };
    let has_moved = |status: &serde_json::Value| status["follow"]["source_failovers"] == 1;
    tokio::select! {
        () = writes => {}
        _ = job.cluster.wait_status("shop", "the failover", short_wait(), has_moved) => {}
    }
    new.exec("shop", &[insert]).await;
    let rows = new.count("shop.item").await;
    job.until_rows(rows.try_into().expect("a few rows")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_postgres_switchover_is_waited_out() {
    let Some(bin) = std::env::var_os("STERNA_TEST_POSTGRES_18") else {
        return report_skip("STERNA_TEST_POSTGRES_18 is not set");
    };
    let old = PgServer::start_with_binaries(bin.as_ref());
    old.create("shop");
    old.sql("shop", TABLE);
    let new = old.standby_with_slot(&["hot_standby_feedback=on", "sync_replication_slots=on"]);
    let job = FollowingJob::start(&url("postgres://postgres", &[new.port, old.port]), "").await;
    let synchronized = "SELECT count(*) FROM pg_replication_slots WHERE synced AND NOT temporary";
    until("the slot on the standby", short_wait(), || async {
        old.sql("shop", "SELECT pg_log_standby_snapshot()");
        // A reload wakes the synchronizing worker.
        new.sql("shop", "SELECT pg_reload_conf()");
        (new.sql("shop", synchronized) == "1").then_some(())
    })
    .await;
    old.stop();
    let (worker, rejected) = (&job.cluster.workers[0], format!(":{}/shop: ", new.port));
    until("the rejection of the standby", short_wait(), || async {
        worker.err().contains(&rejected).then_some(())
    })
    .await;
    new.promote();
    new.sql("shop", "INSERT INTO item VALUES (2)");
    job.until_rows(2).await;
}

/// Cuts over with `stop = "read-only"` and back, and checks the host that the hook received.
async fn cut_over_and_back(source: &str, target: &str, source_port: u16) {
    let cluster = Cluster::with_env(1, 1, &[("STERNA_ALLOW_COMMANDS", "true")]).await;
    use_superuser(cluster.dir.path(), "the URLs list several hosts");
    let ports = cluster.dir.file("ports");
    let options = format!(
        "[follow]\nmode = 'live'\n[cutover]\nstop = 'read-only'\n\
         switch = {{ exec = ['sh', '-c', 'echo $STERNA_PORT > {ports}'] }}"
    );
    cluster
        .apply("shop", source, target, &options)
        .await
        .expect_ok();
    for command in [
        &["wait", "--for", "Following"][..],
        &["cutover", "--yes", "--wait"],
        &["reverse", "--yes", "--wait"],
    ] {
        cluster.sterna(command).args(&["-j", "shop"]).ok().await;
    }
    let port = std::fs::read_to_string(ports).expect("the hook has run");
    assert_eq!(port.trim(), source_port.to_string());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_postgres_source_is_reached_while_a_cutover_makes_it_read_only() {
    let (source, target) = (postgres_with_shop(), PgServer::start(&[]));
    let standby = source.standby();
    target.create("shop");
    let hosts = url("postgres://postgres", &[standby.port, source.port]);
    cut_over_and_back(&hosts, &target.url("shop"), source.port).await;
    source.sql("shop", "INSERT INTO item VALUES (2)");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mysql_source_is_reached_while_a_cutover_makes_it_read_only() {
    let (Some(source), Some(target)) = (Mysql9::start(), Mysql9::start()) else {
        return;
    };
    let at = |server: &Mysql9| url("mysql://root", &[server.port]);
    for server in [&source, &target] {
        mysql_exec(
            &at(server).replace("/shop", "/mysql"),
            &["CREATE DATABASE shop"],
        )
        .await;
    }
    mysql_exec(&at(&source), &[TABLE]).await;
    let hosts = url("mysql://root", &[free_port(), source.port]);
    cut_over_and_back(&hosts, &at(&target), source.port).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_policy_must_allow_every_host() {
    let mut cluster = Cluster::unstarted_with_tls(1);
    cluster.start_coordinators().await;
    cluster.start_worker("w1", &[]);
    let server = postgres_with_shop();
    let other = format!("database {}", url("postgres://postgres", &[free_port()]));
    cluster
        .authority()
        .allow(&format!("database {}", server.url("shop")));
    let (_, other_host) = other.split_once('@').expect("a URL");
    let source = server
        .url("shop")
        .replace("/shop", &format!(",{other_host}"));
    let target = format!("sqlite:{}", cluster.dir.file("copy.db"));
    cluster
        .apply("shop", &source, &target, "")
        .await
        .expect_ok();
    let has_failed = |status: &serde_json::Value| status["phase"] == "Failed";
    let status = cluster
        .wait_status("shop", "the refusal", short_wait(), has_failed)
        .await;
    assert_eq!(status["failure"]["code"], "ST8009");
    let what = status["failure"]["what"].as_str().expect("a message");
    assert_eq!(Vec::from_iter(what.lines().skip(1)), [&other]);
    cluster.authority().allow(&other);
    cluster.sterna(&["resume", "-j", "shop"]).ok().await;
    cluster
        .wait_completed("shop", short_wait())
        .await
        .expect_ok();
}
