//! Tests of the preflight checks for PostgreSQL server settings. Each misconfiguration is fixed as
//! the check suggests, including a restart if required.

use common::cdc::FollowMode;
use common::plan::preflight_result::CheckOutcome;
use connector_base::Role;
use test_support::servers::postgres::PgServer;

use super::{PostgresCheckContext, wait_until_true};

const DATABASE: &str = "postgres";

fn server(settings: &[&str]) -> PgServer {
    let server = PgServer::start(settings);
    server.sql(DATABASE, "CREATE TABLE orders (id int PRIMARY KEY)");
    server
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_that_require_a_restart_are_reported() {
    let bad = [
        "fsync=on",
        "wal_level=replica",
        "max_prepared_transactions=0",
    ];
    let server = server(&bad);
    let mut source = PostgresCheckContext::new(&server, DATABASE, Role::Source);
    source.follow = FollowMode::Auto;
    source
        .assert_only_failure("log", CheckOutcome::Warning)
        .await;
    source.follow = FollowMode::Live;
    source.assert_fix_works("log", CheckOutcome::Failed).await;
    let target = PostgresCheckContext::new(&server, DATABASE, Role::Target);
    target
        .assert_fix_works("two-phase", CheckOutcome::Warning)
        .await;

    server.sql(DATABASE, "ALTER SYSTEM SET max_replication_slots = 0");
    server.stop();
    server.restart();
    source
        .assert_fix_works("log-slots", CheckOutcome::Failed)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wal_retention_and_durability_risks_are_reported() {
    let server = server(&["fsync=on"]);
    let source = PostgresCheckContext::new(&server, DATABASE, Role::Source);
    let slot = "SELECT pg_create_logical_replication_slot('forgotten', 'pgoutput')";
    server.sql(DATABASE, slot);
    source
        .assert_fix_works("log-retention", CheckOutcome::Warning)
        .await;
    server.sql(
        DATABASE,
        "ALTER SYSTEM SET max_slot_wal_keep_size = '64MB'; SELECT pg_reload_conf()",
    );
    let set = "SELECT current_setting('max_slot_wal_keep_size') = '64MB'";
    wait_until_true(&server, DATABASE, set);
    source
        .assert_fix_works("log-retention", CheckOutcome::Warning)
        .await;

    server.sql(
        DATABASE,
        "ALTER SYSTEM SET fsync = off; SELECT pg_reload_conf()",
    );
    wait_until_true(&server, DATABASE, "SELECT current_setting('fsync') = 'off'");
    let target = PostgresCheckContext::new(&server, DATABASE, Role::Target);
    target
        .assert_fix_works("durability", CheckOutcome::Warning)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn standby_is_reported_as_read_only() {
    let server = server(&["fsync=on"]);
    server.stop();
    server.enable_standby_mode();
    server.restart();
    let mut source = PostgresCheckContext::new(&server, DATABASE, Role::Source);
    source.follow = FollowMode::Off;
    source
        .assert_only_failure("read-only", CheckOutcome::Warning)
        .await;
    source.follow = FollowMode::Live;
    source
        .assert_only_failure("read-only", CheckOutcome::Failed)
        .await;
    let target = PostgresCheckContext::new(&server, DATABASE, Role::Target);
    let bad = target
        .assert_only_failure("read-only", CheckOutcome::Failed)
        .await;
    assert!(bad.fixes[0].ends_with("SELECT pg_promote()"), "{bad:#?}");
    server.sql(DATABASE, "SELECT pg_promote()");
    target.wait_until_passing().await;
    source.wait_until_passing().await;
}
