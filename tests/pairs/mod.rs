//! Round-trip tests for every ordered pair of PostgreSQL, MariaDB, MySQL 9 and SQLite. The real
//! binary copies the Chinook and Sakila fixtures, the test oracle compares every value, and queries
//! must give the same results. Copying back must reproduce the original data.

pub mod chinook;
pub mod hostile;
mod sakila;

use crate::apps::works;
use crate::harness::lab::{Kind, Lab};
use crate::harness::oracle::values::{self, View};
use crate::prove::ask;

use Kind::{Mariadb, Mysql9, Postgres, Sqlite};

/// Copies both fixtures from engine `a` to engine `b` and back, and checks each copy.
async fn there_and_back(a: Kind, b: Kind) {
    let Some(lab) = Lab::new(&[a, b]).await else {
        return;
    };
    let start = lab.database(a, "start").await;
    let middle = lab.database(b, "middle").await;
    let end = lab.database(a, "end").await;
    chinook::fill(&start).await;
    sakila::fill(&start).await;
    let names: Vec<String> = values::tables(&start, View::Meaning)
        .await
        .into_iter()
        .map(|table| table.name)
        .collect();
    for table in chinook::tables() {
        assert!(
            names.iter().any(|name| name == table),
            "{table} isn't there"
        );
    }
    lab.copy(&start, &middle, &[]).await;
    // For the other target engines, the edge-case tests run `sterna verify` on more varied data.
    if b == Mysql9 {
        ask::assert_equal(&lab, &start, &middle, &[]).await;
    }
    values::assert_same(&start, &middle, &[]).await;
    lab.copy(&middle, &end, &[]).await;
    for at in [&start, &middle, &end] {
        let title = format!("{a:?}, {b:?} and back, in {}", at.name);
        works(sakila::QUESTIONS, at, &title).await;
        chinook::answers(at, &title).await;
    }
    let view = if a.same_engine(b) {
        View::Exact
    } else {
        View::Meaning
    };
    let found = values::compare(&start, &end, &[], view).await;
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
