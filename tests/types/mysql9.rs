//! Round-trip tests for a MySQL 9 source, using the types that MySQL shares with MariaDB.

use test_support::test_env::Kind::{Mariadb, Mysql9, Postgres, Sqlite};

use super::mariadb::SHARED_COLUMNS;
use super::round_trip;

#[tokio::test(flavor = "multi_thread")]
async fn to_sqlite() {
    round_trip(Mysql9, Sqlite, &[], &[SHARED_COLUMNS]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn to_mariadb() {
    round_trip(Mysql9, Mariadb, &[], &[SHARED_COLUMNS]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn to_mysql9() {
    round_trip(Mysql9, Mysql9, &[], &[SHARED_COLUMNS]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn to_postgres() {
    round_trip(Mysql9, Postgres, &[], &[SHARED_COLUMNS]).await;
}
