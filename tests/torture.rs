//! Same-engine copies of the three torture databases. Values must be bit-identical, and schemas
//! equal according to each engine's dump tool. Comments in the SQL fixtures explain the edge case
//! that each table covers.

use crate::harness::dumps::{self, Allowed};
use crate::harness::lab::{Database, Kind, Lab, mysql_exec};
use crate::harness::oracle::values;
use crate::prove::ask;

const MYSQL: &str = include_str!("torture/mysql_torture.sql");
const POSTGRES: &str = include_str!("torture/pg_torture.sql");
const SQLITE: &str = include_str!("torture/sqlite_torture.sql");

/// Expected differences between the schema dumps of source and copy.
const ALLOWED_SQLITE: &[Allowed] = &[];
const ALLOWED_MYSQL: &[Allowed] = &[
    (
        "TABLE eng_memory",
        "MEMORY knows no prepared transaction: it is made as InnoDB",
    ),
    (
        "TABLE eng_myisam",
        "MyISAM knows no transaction at all: it is made as InnoDB",
    ),
];
const ALLOWED_POSTGRES: &[Allowed] = &[];

/// Returns the schema dump differences that are expected for `kind`.
pub fn allowed(kind: Kind) -> &'static [Allowed] {
    match kind {
        Kind::Sqlite => ALLOWED_SQLITE,
        Kind::Mariadb | Kind::Mysql9 => ALLOWED_MYSQL,
        Kind::Postgres => ALLOWED_POSTGRES,
    }
}

/// Creates the torture database for `kind`. The MySQL script creates two databases with fixed
/// names, so the test needs a server to itself.
pub async fn source(lab: &Lab, kind: Kind) -> Database {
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
    let Some(lab) = Lab::new(&[kind]).await else {
        return;
    };
    let source = source(&lab, kind).await;
    let target = lab.database(kind, "copy").await;
    lab.copy(&source, &target, &[]).await;
    ask::assert_equal(&lab, &source, &target, &[]).await;
    values::assert_same(&source, &target, &[]).await;
    dumps::assert_same(&source, &target, allowed(kind)).await;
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
async fn hostile_name(kind: Kind) {
    let Some(lab) = Lab::new(&[kind]).await else {
        return;
    };
    let torture = source(&lab, kind).await;
    let name = "tort%60%60ure%20%222%22%3B%20--%20x".replace("%60%60", "%60");
    let hostile = Database {
        kind,
        url: torture.url.replace("/torture", &format!("/{name}")),
        name: "tort`ure \"2\"; -- x".to_owned(),
    };
    let target = lab.database(kind, "copy").await;
    lab.copy(&hostile, &target, &[]).await;
    ask::assert_equal(&lab, &hostile, &target, &[]).await;
    values::assert_same(&hostile, &target, &[]).await;
    dumps::assert_same(&hostile, &target, &[]).await;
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
    values::assert_same(&target, &hostile, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hostile_database_name_on_mariadb() {
    hostile_name(Kind::Mariadb).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hostile_database_name_on_mysql9() {
    hostile_name(Kind::Mysql9).await;
}
