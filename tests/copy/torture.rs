//! Same-engine copies of the three torture databases. Values must be bit-identical, and schemas
//! equal according to each engine's dump tool. Comments in the SQL fixtures explain the edge case
//! that each table covers.

use test_support::oracle::row_diff;
use test_support::oracle::schema_dumps::{self, AllowedDifference};
use test_support::test_env::{Database, Kind, TestEnv, mysql_exec};

use crate::verify::assertions;

const MYSQL: &str = include_str!("../torture/mysql_torture.sql");
const POSTGRES: &str = include_str!("../torture/pg_torture.sql");
const SQLITE: &str = include_str!("../torture/sqlite_torture.sql");

/// Expected differences between the schema dumps of source and copy.
const ALLOWED_SQLITE: &[AllowedDifference] = &[];
const ALLOWED_MYSQL: &[AllowedDifference] = &[
    (
        "TABLE eng_memory",
        "MEMORY does not support prepared transactions, so the table is created as InnoDB",
    ),
    (
        "TABLE eng_myisam",
        "MyISAM does not support transactions, so the table is created as InnoDB",
    ),
];
const ALLOWED_POSTGRES: &[AllowedDifference] = &[];

/// Returns the schema dump differences that are expected for `kind`.
pub fn allowed_dump_differences(kind: Kind) -> &'static [AllowedDifference] {
    match kind {
        Kind::Sqlite => ALLOWED_SQLITE,
        Kind::Mariadb | Kind::Mysql9 => ALLOWED_MYSQL,
        Kind::Postgres => ALLOWED_POSTGRES,
    }
}

/// Returns the options that accept what no job migrates of the torture database for `kind`.
pub fn accepted_omissions(kind: Kind) -> &'static [&'static str] {
    match kind {
        Kind::Mariadb => &["--accept", "omitted-rows:sysver"],
        _ => &[],
    }
}

/// Creates the torture database for `kind`. The MySQL script creates two databases with fixed
/// names, so the test needs a server to itself.
pub async fn create_torture_database(lab: &TestEnv, kind: Kind) -> Database {
    match kind {
        Kind::Sqlite => {
            let database = lab.database(kind, "torture").await;
            database.script(SQLITE).await;
            database
        }
        Kind::Mariadb | Kind::Mysql9 => {
            let loader = lab.database(kind, "loader").await;
            loader.script(MYSQL).await;
            mysql_exec(&loader.url, &[format!("DROP DATABASE `{}`", loader.name)]).await;
            Database {
                kind,
                url: loader.url.replace(&loader.name, "torture"),
                name: "torture".to_owned(),
            }
        }
        Kind::Postgres => {
            let database = lab.database(kind, "torture").await;
            database.script(POSTGRES).await;
            database
        }
    }
}

async fn same_engine(kind: Kind) {
    let Some(lab) = TestEnv::new(&[kind]).await else {
        return;
    };
    let source = create_torture_database(&lab, kind).await;
    let target = lab.database(kind, "copy").await;
    lab.copy(&source, &target, accepted_omissions(kind)).await;
    assertions::assert_verifies_equal(&lab, &source, &target, &[]).await;
    row_diff::assert_same(&source, &target, &[]).await;
    schema_dumps::assert_same(&source, &target, allowed_dump_differences(kind)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite() {
    same_engine(Kind::Sqlite).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb() {
    same_engine(Kind::Mariadb).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql9() {
    same_engine(Kind::Mysql9).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres() {
    same_engine(Kind::Postgres).await;
}

/// Copies from and to MySQL's second torture database, whose name in the URL is itself a SQL
/// injection.
async fn check_hostile_database_name(kind: Kind) {
    let Some(lab) = TestEnv::new(&[kind]).await else {
        return;
    };
    let torture = create_torture_database(&lab, kind).await;
    let name = "tort%60%60ure%20%222%22%3B%20--%20x".replace("%60%60", "%60");
    let hostile = Database {
        kind,
        url: torture.url.replace("/torture", &format!("/{name}")),
        name: "tort`ure \"2\"; -- x".to_owned(),
    };
    let target = lab.database(kind, "copy").await;
    lab.copy(&hostile, &target, &[]).await;
    assertions::assert_verifies_equal(&lab, &hostile, &target, &[]).await;
    row_diff::assert_same(&hostile, &target, &[]).await;
    schema_dumps::assert_same(&hostile, &target, &[]).await;
    // Recreate the database with that name and use it as the target.
    mysql_exec(
        &target.url,
        &[format!(
            "DROP DATABASE `{}`",
            hostile.name.replace('`', "``")
        )],
    )
    .await;
    mysql_exec(
        &target.url,
        &[format!(
            "CREATE DATABASE `{}`",
            hostile.name.replace('`', "``")
        )],
    )
    .await;
    lab.copy(&target, &hostile, &[]).await;
    row_diff::assert_same(&target, &hostile, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hostile_database_name_on_mariadb() {
    check_hostile_database_name(Kind::Mariadb).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hostile_database_name_on_mysql9() {
    check_hostile_database_name(Kind::Mysql9).await;
}
