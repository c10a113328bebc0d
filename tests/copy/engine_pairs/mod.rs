//! Round-trip tests for every ordered pair of PostgreSQL, MariaDB, MySQL 9 and SQLite. The real
//! binary copies the Chinook and Sakila fixtures, the test oracle compares every value, and queries
//! must give the same results. Copying back must reproduce the original data.

pub(crate) mod chinook_fixture;
pub(crate) mod edge_case_databases;
pub(crate) mod sakila_fixture;

use Kind::{Mariadb, Mysql9, Postgres, Sqlite};
use test_support::oracle::row_diff::{self, CompareMode};
use test_support::test_env::{Kind, TestEnv};

use crate::apps::assert_steps;
use crate::verify::assertions;

/// Copies both fixtures from engine `a` to engine `b` and back, and checks each copy.
async fn there_and_back(a: Kind, b: Kind) {
    let Some(lab) = TestEnv::new(&[a, b]).await else {
        return;
    };
    let start = lab.database(a, "start").await;
    let middle = lab.database(b, "middle").await;
    let end = lab.database(a, "end").await;
    chinook_fixture::populate(&start).await;
    sakila_fixture::populate(&start).await;
    let names: Vec<String> = row_diff::tables(&start, CompareMode::Meaning)
        .await
        .into_iter()
        .map(|table| table.name)
        .collect();
    for table in chinook_fixture::table_names() {
        assert!(
            names.iter().any(|name| name == table),
            "{table} isn't there"
        );
    }
    let order: &[&str] = match a.same_engine(b) || a == Sqlite {
        true => &[],
        false => &["--accept=changed-results:film.{rating,special_features}"],
    };
    lab.copy(&start, &middle, order).await;
    // For the other target engines, the edge-case tests run `sterna verify` on more varied data.
    if b == Mysql9 {
        assertions::assert_verifies_equal(&lab, &start, &middle, &[]).await;
    }
    row_diff::assert_same(&start, &middle, &[]).await;
    // MySQL allows no CHECK on the keys that were unsigned, because the server sets their values.
    let lost: &[&str] = match b {
        Postgres if a.is_mysql() => &[
            "--accept=omitted-integrity:*_id_check on *",
            "--accept=changed-results:film.rating",
        ],
        Sqlite if a.is_mysql() => &["--accept=omitted-integrity:on *"],
        _ if a == Postgres && b.is_mysql() => &["--accept=changed-results:film.rating"],
        _ => &[],
    };
    // The triggers that replaced ON UPDATE clauses are not translated back.
    let triggers = "--accept=changed-results:on_update_by_sterna_*";
    lab.copy(&middle, &end, &[lost, &[triggers]].concat()).await;
    for at in [&start, &middle, &end] {
        let title = format!("{a:?}, {b:?} and back, in {}", at.name);
        assert_steps(sakila_fixture::QUERIES, at, &title).await;
        chinook_fixture::assert_queries(at, &title).await;
    }
    let view = if a.same_engine(b) {
        CompareMode::Exact
    } else {
        CompareMode::Meaning
    };
    let found = row_diff::compare(&start, &end, &[], view).await;
    assert!(
        found.is_empty(),
        "{a:?}, {b:?} and back:\n{}",
        found.join("\n")
    );
}

macro_rules! pairs {
    ($($name:ident: $a:ident, $b:ident;)*) => {
        $(#[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            there_and_back($a, $b).await;
        })*
    };
}

pairs! {
    sqlite_to_sqlite: Sqlite, Sqlite;
    sqlite_to_mariadb: Sqlite, Mariadb;
    sqlite_to_postgres: Sqlite, Postgres;
    mariadb_to_sqlite: Mariadb, Sqlite;
    mariadb_to_mariadb: Mariadb, Mariadb;
    mariadb_to_postgres: Mariadb, Postgres;
    postgres_to_sqlite: Postgres, Sqlite;
    postgres_to_mariadb: Postgres, Mariadb;
    postgres_to_postgres: Postgres, Postgres;
    mysql9_to_mysql9: Mysql9, Mysql9;
    mysql9_to_postgres: Mysql9, Postgres;
    mysql9_to_mariadb: Mysql9, Mariadb;
    mysql9_to_sqlite: Mysql9, Sqlite;
    sqlite_to_mysql9: Sqlite, Mysql9;
    mariadb_to_mysql9: Mariadb, Mysql9;
    postgres_to_mysql9: Postgres, Mysql9;
}
