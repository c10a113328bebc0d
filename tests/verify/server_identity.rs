//! A job stays on one server: it survives a restart, and notices a failover and the partitions lost in it.

use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{Sterna, SternaProcess, TestDir, short_wait};
use test_support::servers::mariadb;
use test_support::servers::postgres::PgServer;
use test_support::test_env::{Kind, TestEnv};
use test_support::traffic::TrafficProxy;
use test_support::wait::until;

use super::row_count::{assert_fails, command};

const ITEMS: &str = "CREATE TABLE item (id integer PRIMARY KEY, v text); \
    INSERT INTO item WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < 900) \
    SELECT n, repeat('x', 400) FROM s;";

/// Starts a job that copies one partition at a time and stops before the second, the third, … at each of the `holds`.
async fn start_held(job: Sterna, holds: &[&FaultHold]) -> SternaProcess {
    let points = (2..)
        .zip(holds)
        .map(|(pass, hold)| format!("{}@{pass}", hold.at("worker-before-begin")));
    let job = job
        .args(&["--workers", "1", "--slots", "1"])
        .env("STERNA_LOG", "warn");
    let mut job = job
        .env("STERNA_FAULT", &points.collect::<Vec<_>>().join(","))
        .spawn();
    job.wait_output("fault point stalls", short_wait()).await;
    job
}

#[tokio::test(flavor = "multi_thread")]
async fn a_postgres_source_may_restart_but_not_become_its_standby() {
    let (primary, dir) = (PgServer::start(&[]), TestDir::new());
    primary.create("shop");
    primary.sql("shop", &format!("{ITEMS} ANALYZE item;"));
    let standby = primary.standby();
    let relay = TrafficProxy::start(primary.port, None).await;
    let source = relay.url(&primary.url("shop"));
    let clone = |name: &str| {
        let target = format!("sqlite:{}.db", dir.file(name));
        command(&dir, name, &["clone", &source, &target])
    };

    let hold = FaultHold::new();
    let job = start_held(clone("restart"), &[&hold]).await;
    primary.stop();
    primary.restart();
    hold.release();
    job.finish(short_wait()).await.expect_ok();

    let hold = FaultHold::new();
    let job = start_held(clone("failover").args(&["--no-replay"]), &[&hold]).await;
    relay.fail_over(standby.port);
    hold.release();
    assert_fails(&job.finish(short_wait()).await, "ST2014");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mariadb_source_with_the_same_server_id_is_another_server() {
    let (first, second, dir) = (
        mariadb::acquire().await,
        mariadb::MariadbServer::start(&[]).await,
        TestDir::new(),
    );
    for server in [&*first, &second] {
        server.create("shop").await;
        let account = "CREATE OR REPLACE USER plain IDENTIFIED BY 'secret'; GRANT SELECT, SHOW VIEW, TRIGGER, EVENT ON shop.* TO plain; \
            GRANT SELECT ON mysql.proc TO plain";
        server
            .exec("shop", &[ITEMS, "ANALYZE TABLE item", account])
            .await;
    }
    let relay = TrafficProxy::start(first.port, None).await;
    let source = relay
        .url(&first.url("shop"))
        .replace("root@", "plain:secret@");
    let (target, hold) = (format!("sqlite:{}", dir.file("copy.db")), FaultHold::new());
    let job = start_held(
        command(&dir, "state", &["clone", &source, &target]),
        &[&hold],
    )
    .await;
    relay.fail_over(second.port);
    hold.release();
    assert_fails(&job.finish(short_wait()).await, "ST2014");
    first.exec("shop", &["DROP USER plain"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_target_is_accepted_only_with_every_committed_partition() {
    let lab = TestEnv::new(&[Kind::Sqlite]).await.expect("available");
    let primary = PgServer::start(&[]);
    for (name, mode, loses) in [
        ("complete", "--no-replay", false),
        ("behind", "--no-replay", true),
        ("following", "--follow", true),
    ] {
        let source = lab.database(Kind::Sqlite, name).await;
        source.exec(&["PRAGMA journal_mode = WAL"]).await;
        source
            .script(&ITEMS.replace("repeat('x', 400)", "hex(zeroblob(200))"))
            .await;
        primary.create(name);
        let relay = TrafficProxy::start(primary.port, None).await;
        let target = relay.url(&primary.url(name));
        let clone = || {
            command(
                &lab.dir,
                name,
                &["clone", &source.url, &target, "--verify", "none", mode],
            )
        };
        let (second, third) = (FaultHold::new(), FaultHold::new());
        let job = start_held(clone(), &[&second, &third]).await;
        let standby = primary.standby();
        standby.sql(name, "SELECT pg_promote()");
        if !loses {
            relay.fail_over(standby.port);
        }
        second.release();
        if loses {
            let stalled_again =
                || async { job.err().matches("fault point stalls").nth(1).map(drop) };
            until(
                "the second partition to commit",
                short_wait(),
                stalled_again,
            )
            .await;
            relay.fail_over(standby.port);
        }
        third.release();
        let finished = job.finish(short_wait()).await;
        if loses {
            assert_fails(&finished, "ST3011");
            assert_fails(&clone().spawn().finish(short_wait()).await, "ST3011");
        } else {
            finished.expect_ok();
            assert_eq!(standby.sql(name, "SELECT count(*) FROM item").trim(), "900");
        }
    }
}
