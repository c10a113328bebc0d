//! Tests that copying ordinary databases within one engine needs no option, with the accounts that the
//! manual describes. The applications and the sample schemas share one database.

use std::process::Command;

use test_support::servers::postgres::bin_dir;
use test_support::test_env::{Database, Kind, TestEnv};

use super::documented_accounts::clone_and_restore;
use super::{assert_all_apps_work, assert_steps, create_source};
use crate::copy::engine_pairs::{chinook_fixture, sakila_fixture};

/// Adds the sample schemas that the repository has for the database's engine.
async fn add_samples(database: &Database) {
    chinook_fixture::populate(database).await;
    sakila_fixture::populate(database).await;
    match database.kind {
        // The tutorial's schema.
        Kind::Postgres => {
            let mut pgbench = Command::new(bin_dir().join("pgbench"));
            pgbench.args(["--initialize", "--init-steps=tpf", &database.url]);
            let output = pgbench.output().expect("pgbench runs");
            assert!(output.status.success(), "{output:?}");
        }
        // The schema of the Compose example, with fewer rows.
        Kind::Mariadb => {
            let example = include_str!("../../deploy/example.sql");
            let (_, tables) = example.split_once("USE shop;").expect("a USE statement");
            database.script(&tables.replace("200000", "2000")).await;
        }
        Kind::Mysql9 => {}
        // The schema of `sterna demo` and `sterna drill`.
        Kind::Sqlite => {
            let module = include_str!("../../worker/connectors/sqlite/src/demo_database.rs");
            let schema = module.split('"').find(|text| text.contains("CREATE TABLE"));
            database.script(schema.expect("a schema")).await;
        }
    }
}

async fn copies_need_no_option(kind: Kind) {
    let Some(env) = TestEnv::new(&[kind]).await else {
        return;
    };
    let source = create_source(&env, kind).await;
    add_samples(&source).await;
    for copy in clone_and_restore(&env, &source).await {
        assert_all_apps_work(&copy, &copy.name).await;
        assert_steps(sakila_fixture::QUERIES, &copy, &copy.name).await;
        chinook_fixture::assert_queries(&copy, &copy.name).await;
    }
}

macro_rules! engines {
    ($($name:ident: $kind:ident;)*) => {
        $(#[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            copies_need_no_option(Kind::$kind).await;
        })*
    };
}

engines! {
    postgres: Postgres;
    mariadb: Mariadb;
    mysql9: Mysql9;
    sqlite: Sqlite;
}
