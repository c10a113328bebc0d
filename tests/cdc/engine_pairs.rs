//! Copy, catch-up, CDC and completion for each engine pair, under a continuous workload. After
//! catch-up the target always shows whole transactions, and it equals the source once writes stop.

use test_support::workload;

use super::fixture::{CdcFixture, CdcSetup};
use crate::faults::fixture::server_pool::Engine;

/// Returns the number of workload transactions to run during CDC.
fn cdc_transaction_count() -> u64 {
    if workload::is_full() { 20_000 } else { 400 }
}

async fn check_replication(from: Engine, to: Engine) {
    let Some(mut fixture) = CdcSetup::new(from, to).start_caught_up().await else {
        return;
    };
    fixture.run_workload(cdc_transaction_count()).await;
    run_large_transaction(&fixture).await;
    fixture.run_workload(50).await;
    let (seen, tally) = fixture.drain_and_compare().await;
    println!("{} to {}: {seen}; {:?}", from.name(), to.name(), tally.done);
    fixture.complete().await;
}

/// Runs a transaction that is larger than one apply batch.
async fn run_large_transaction(fixture: &CdcFixture) {
    fixture.workload().run_big_transaction().await;
}

pairs! {
    mariadb_to_mariadb: check_replication, Mariadb, Mariadb;
    mysql9_to_mysql9: check_replication, Mysql9, Mysql9;
    postgres_to_postgres: check_replication, PostgresPrepared, PostgresPrepared;
    sqlite_to_sqlite: check_replication, Sqlite, Sqlite;
    mariadb_to_mysql9: check_replication, Mariadb, Mysql9;
    mysql9_to_mariadb: check_replication, Mysql9, Mariadb;
    mariadb_to_postgres: check_replication, Mariadb, PostgresPrepared;
    postgres_to_mariadb: check_replication, PostgresPrepared, Mariadb;
}
