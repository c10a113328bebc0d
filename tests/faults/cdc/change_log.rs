//! Faults of the change log during CDC (rotation, purging, a dropped replication slot) and
//! difficult log content: large transactions, large values and long-lived prepared transactions.

use test_support::test_env::{Database, Kind};
use test_support::wait::{secs, until};

use super::{FaultOutcome, outages};
use crate::cdc::fixture::{CdcFixture, JOB};
use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::Engine;

/// Size of a large value, in bytes.
const LONG_VALUE: usize = 50 << 20;

pub fn long_value_table(database: &Database) -> Vec<&'static str> {
    match database.kind {
        Kind::Mariadb | Kind::Mysql9 => {
            vec!["CREATE TABLE huge (id INT PRIMARY KEY, n INT, t LONGTEXT, b LONGBLOB)"]
        }
        Kind::Postgres => vec!["CREATE TABLE huge (id int PRIMARY KEY, n int, t text, b bytea)"],
        Kind::Sqlite => vec!["CREATE TABLE huge (id INTEGER PRIMARY KEY, n INT, t TEXT, b BLOB)"],
    }
}

pub fn xa_table(_: &Database) -> Vec<&'static str> {
    vec!["CREATE TABLE branch (id INT PRIMARY KEY, v VARCHAR(20))"]
}

/// Switches to a new binlog file or WAL segment, three times.
pub async fn log_rotated(fixture: &mut CdcFixture) -> FaultOutcome {
    for _ in 0..3 {
        match fixture.source.kind {
            Kind::Postgres => fixture.source.exec(&["SELECT pg_switch_wal()"]).await,
            _ => fixture.source.exec(&["FLUSH BINARY LOGS"]).await,
        }
        fixture.run_workload(15).await;
    }
    FaultOutcome::GoesOn
}

/// Purges unread binlog files while no worker is running.
pub async fn log_purged(fixture: &mut CdcFixture) -> FaultOutcome {
    fixture.mark_servers_dirty();
    let workers: Vec<String> = { fixture.cluster.workers.iter() }
        .map(|worker| worker.name.clone())
        .collect();
    for worker in &workers {
        fixture.worker(worker).kill().await;
    }
    fixture.cluster.workers.clear();
    fixture.run_workload(30).await;
    fixture.source.exec(&["FLUSH BINARY LOGS"]).await;
    fixture.run_workload(30).await;
    fixture.source.exec(&["FLUSH BINARY LOGS"]).await;
    let logs = match fixture.from {
        Engine::Mariadb => "SHOW MASTER STATUS",
        _ => "SHOW BINARY LOG STATUS",
    };
    let newest = first_text(&fixture.source, logs).await;
    // Retry, because a binlog dump session keeps its file until the server notices the disconnect.
    let purge = format!("PURGE BINARY LOGS TO '{newest}'");
    until("the old binlog files to be purged", secs(60), || async {
        fixture.source.exec(&[purge.as_str()]).await;
        let left = first_text(&fixture.source, "SHOW BINARY LOGS").await;
        (left == newest).then_some(())
    })
    .await;
    fixture.cluster.start_worker("w8", &[]);
    fixture.until_stopped("ST2013").await;
    FaultOutcome::Stopped
}

/// Returns the first column of the query's first row.
async fn first_text(database: &Database, sql: &str) -> String {
    use mysql_async::prelude::Queryable;
    let mut conn = test_support::test_env::connect_mysql(&database.url).await;
    let row: Option<mysql_async::Row> = conn.query_first(sql).await.expect("an answer");
    let _ = conn.disconnect().await;
    row.and_then(|row| row.get(0)).expect("a text")
}

/// Drops the job's replication slot while the job is paused.
pub async fn slot_dropped(fixture: &mut CdcFixture) -> FaultOutcome {
    fixture.cluster.sterna(&["pause", "-j", JOB]).ok().await;
    let slots = "SELECT slot_name::text FROM pg_replication_slots \
                 WHERE database = current_database() AND NOT active";
    let slot = until(
        "the replication slot to become inactive",
        secs(60),
        || async {
            query_strings(&fixture.source, slots)
                .await
                .into_iter()
                .next()
        },
    )
    .await;
    let drop = format!("SELECT pg_drop_replication_slot('{slot}')");
    fixture.source.exec(&[drop]).await;
    fixture.run_workload(20).await;
    fixture.resume().await;
    fixture.until_stopped("ST2013").await;
    FaultOutcome::Stopped
}

pub async fn large_transaction(fixture: &mut CdcFixture) -> FaultOutcome {
    fixture.workload().run_big_transaction().await;
    fixture.workload().run_big_transaction().await;
    FaultOutcome::GoesOn
}

/// Kills the CDC worker while a large transaction is being replicated.
pub async fn large_transaction_and_killed(fixture: &mut CdcFixture) -> FaultOutcome {
    fixture.workload().run_big_transaction().await;
    outages::follower_killed(fixture).await;
    fixture.cluster.start_worker("w7", &[]);
    FaultOutcome::GoesOn
}

/// Inserts large values, updates other columns of their rows, overwrites one value and changes the
/// other's key.
pub async fn long_value(fixture: &mut CdcFixture) -> FaultOutcome {
    let (text, bytes) = match fixture.source.kind {
        Kind::Mariadb | Kind::Mysql9 => (
            format!("repeat('ü', {})", LONG_VALUE / 2),
            format!("repeat(x'00ff', {})", LONG_VALUE / 2),
        ),
        Kind::Postgres => (
            format!("repeat('ü', {})", LONG_VALUE / 2),
            format!("convert_to(repeat('ab', {}), 'UTF8')", LONG_VALUE / 2),
        ),
        Kind::Sqlite => (
            format!("replace(hex(zeroblob({})), '00', 'ü')", LONG_VALUE / 2),
            format!("zeroblob({LONG_VALUE})"),
        ),
    };
    let statements = [
        format!("INSERT INTO huge VALUES (1, 1, {text}, NULL)"),
        format!("INSERT INTO huge VALUES (2, 1, 'short', {bytes})"),
        "UPDATE huge SET n = 2".to_owned(),
        "UPDATE huge SET t = 'short now' WHERE id = 1".to_owned(),
        "UPDATE huge SET id = 3 WHERE id = 2".to_owned(),
    ];
    for statement in statements {
        fixture.source.exec(&[statement]).await;
        fixture.run_workload(5).await;
    }
    FaultOutcome::GoesOn
}

/// Prepares three transactions on the source. One commits after later transactions; after a worker
/// failover, one is rolled back and one commits.
pub async fn prepared_at_the_source(fixture: &mut CdcFixture) -> FaultOutcome {
    for (name, row) in [("one", 1), ("two", 2), ("three", 3)] {
        fixture.prepare(name, row).await;
        fixture.run_workload(10).await;
    }
    fixture.end_prepared("COMMIT", "one").await;
    fixture.run_workload(10).await;
    outages::follower_killed(fixture).await;
    fixture.cluster.start_worker("w7", &[]);
    fixture.run_workload(10).await;
    fixture.end_prepared("ROLLBACK", "two").await;
    fixture.end_prepared("COMMIT", "three").await;
    FaultOutcome::GoesOn
}
