//! Self-tests of the CDC workload and auditor: the workload preserves its invariants without any
//! replication, and the auditor detects a violation of each.

use std::time::Duration;

use crate::harness::lab::{Kind, Lab};
use crate::harness::wait::secs;
use crate::harness::workload::audit::{Auditor, assert_whole, look};
use crate::harness::workload::link::Link;
use crate::harness::workload::{Options, Workload, fill, until_arrived};

async fn keeps_its_invariants(kind: Kind) {
    let Some(lab) = Lab::new(&[kind]).await else {
        return;
    };
    let database = lab.database(kind, "living").await;
    let options = Options {
        pace: Duration::from_millis(2),
        ..Options::new(1)
    };
    fill(&database, options).await;
    assert_whole(&database).await;
    for round in 0..2 {
        let workload = Workload::start(&database, options).await;
        let auditor = Auditor::start(&database);
        workload.until_more(150).await;
        if round == 0 {
            workload.add_columns().await;
        }
        workload.big().await;
        workload.until_more(50).await;
        let (acknowledged, tally) = workload.stop().await;
        until_arrived(&database, &acknowledged, secs(1)).await;
        let found = auditor.assert_clean(3).await;
        // MySQL invalidates a snapshot when a column is added to one of its tables (error 1412).
        let altered = round == 0 && kind == Kind::Mysql9;
        assert!(found.unanswered <= if altered { 3 } else { 0 });
        assert!(tally.done.len() >= 8, "{tally:?}");
        let last: i64 = assert_whole(&database).await.last.values().sum();
        let told: u64 = acknowledged.iter().sum();
        assert_eq!(u64::try_from(last), Ok(told), "{tally:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_workload_keeps_its_invariants_on_mariadb() {
    keeps_its_invariants(Kind::Mariadb).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_workload_keeps_its_invariants_on_mysql9() {
    keeps_its_invariants(Kind::Mysql9).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_workload_keeps_its_invariants_on_postgres() {
    keeps_its_invariants(Kind::Postgres).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_workload_keeps_its_invariants_on_sqlite() {
    keeps_its_invariants(Kind::Sqlite).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_sees_what_is_broken() {
    let lab = Lab::new(&[Kind::Sqlite])
        .await
        .expect("SQLite is always available");
    let database = lab.database(Kind::Sqlite, "broken").await;
    fill(&database, Options::new(1)).await;
    let numbers = "INSERT INTO wl_seq VALUES (0, 1), (0, 2), (0, 3)";
    database.exec(&[numbers]).await;
    assert_whole(&database).await;
    // Leave WAL mode, so that the main file alone contains the database.
    database.exec(&["PRAGMA journal_mode=DELETE"]).await;
    for (what, sql) in [
        ("I1", "UPDATE acct SET bal = bal + 1 WHERE id = 5"),
        ("I1", "DELETE FROM acct WHERE id = 5"),
        ("I2", "INSERT INTO ledger (src, dst, amt) VALUES (1, 2, 3)"),
        ("I3", "UPDATE bulk SET u = 'w-7' WHERE id = 1"),
        ("I3", "INSERT INTO wl_counter VALUES (0, 1)"),
        ("I4", "DELETE FROM wl_seq WHERE n = 2"),
        ("I4", "DELETE FROM wl_seq WHERE n = 1"),
        ("I5", "INSERT INTO bulk (id, k, u) VALUES (2, 1, 'tmp-2')"),
        ("I5", "INSERT INTO bulk (id, k, u) VALUES (2, 2, 'lg-2')"),
        ("I5", "UPDATE wl_uniq SET u = -1 WHERE id = 3"),
        ("I5", "DELETE FROM wl_uniq WHERE id = 3"),
    ] {
        let copy = lab.dir.file("broken-copy.db");
        std::fs::copy(&database.name, &copy).expect("a copy");
        let mut other = database.clone();
        other.url = format!("sqlite:{copy}");
        other.name = copy;
        other.exec(&[sql]).await;
        let mut seen = Link::open(&other).await.expect("the copied file opens");
        let looked = look(&mut seen).await.expect("the tables exist");
        let found = looked.violations.iter().any(|said| said.starts_with(what));
        assert!(found, "{sql}: {:?}", looked.violations);
        seen.close().await;
    }
}
