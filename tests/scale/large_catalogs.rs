//! Jobs with many tables: a catalog of several pages, and PostgreSQL's limited lock table.

use serde_json::json;
use test_support::processes::cluster::Cluster;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{self, TestDir, short_wait};
use test_support::servers::postgres::PgServer;

/// Starts a server and runs `script` in database `shop` once for each number `#` up to `count`.
fn server_with(script: &str, count: u32) -> PgServer {
    let server = PgServer::start(&[]);
    server.create("shop");
    server.create("copy");
    let scripts: String = (1..=count)
        .map(|no| script.replace('#', &no.to_string()))
        .collect();
    server.sql("shop", &scripts);
    server
}

#[tokio::test]
async fn large_catalog_survives_a_leader_change_during_its_upload() {
    let table = "CREATE TABLE t# (id int PRIMARY KEY, c# int UNIQUE); INSERT INTO t# VALUES (#, #);
        DO $$BEGIN EXECUTE format('COMMENT ON TABLE t# IS %L', repeat('x', 8000)); END$$;\n";
    let server = server_with(table, 140);
    let mut cluster = Cluster::start(3, 0).await;
    let hold = FaultHold::new();
    cluster.start_worker("first", &[("STERNA_FAULT", &hold.at("worker-after-task"))]);
    cluster.wait_workers(1).await;
    let (source, target) = (server.url("shop"), server.url("copy"));
    cluster
        .apply("shop", &source, &target, "[throttle]\ngovernor = false")
        .await
        .expect_ok();
    // The pages are in the Raft log, and the header is not.
    cluster
        .worker("first")
        .wait_output("fault point stalls", short_wait())
        .await;
    cluster.kill_leader().await;
    // These workers run few job-wide tasks, so they fetch single tables.
    cluster.start_worker("second", &[]);
    cluster.start_worker("third", &[]);
    hold.release();
    cluster
        .wait_completed("shop", short_wait() * 4)
        .await
        .expect_ok();
    let status = cluster.status("shop").await;
    assert_eq!(
        (&status["rows_copied"], &status["verified"]),
        (&json!(140), &json!(true))
    );
    assert_eq!(
        server.sql("copy", "SELECT c1, c77, c140 FROM t1, t77, t140"),
        "1|77|140"
    );
}

/// Imitates a small lock table. The real one also grows into unused shared memory.
const LOCK_LIMIT: &str = "
    CREATE FUNCTION limit_locks() RETURNS event_trigger LANGUAGE plpgsql AS $$BEGIN
      ASSERT (SELECT count(DISTINCT relation) FROM pg_locks WHERE pid = pg_backend_pid()) < 230, 'too many locks';
    END$$;
    CREATE EVENT TRIGGER limit_locks ON ddl_command_end EXECUTE FUNCTION limit_locks();
    ALTER EVENT TRIGGER limit_locks ENABLE ALWAYS;";

#[tokio::test]
async fn no_transaction_locks_all_tables_of_the_source() {
    let source = server_with("CREATE TABLE t# (id int);\n", 250);
    source.sql(
        "shop",
        &format!("INSERT INTO t250 VALUES (7); {LOCK_LIMIT}"),
    );
    let dir = TestDir::new();
    let clone = sterna_command::clone(&dir, &source.url("shop"), &source.url("copy"));
    let status = clone
        .args(&[
            "--set-replica-identity",
            "--no-governor",
            "--verify",
            "none",
            "-o",
            "json",
        ])
        .ok()
        .await
        .json();
    assert_eq!(status["source_proof"], "Replayed");
    assert_eq!(source.sql("copy", "TABLE t250"), "7");
    let leftovers = "SELECT count(*) FROM pg_class WHERE relreplident = 'f' UNION SELECT count(*) FROM pg_publication";
    assert_eq!(source.sql("shop", leftovers), "0");
}
