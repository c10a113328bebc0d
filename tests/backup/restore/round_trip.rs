//! Round trips through an archive. Restoring to the same engine loses nothing, and restoring to
//! another engine equals a direct copy. Results are compared by values and with each engine's dump
//! tool.

use Kind::{Mariadb, Mysql9, Postgres, Sqlite};
use test_support::oracle::{row_diff, schema_dumps};
use test_support::test_env::{Database, Kind, TestEnv};

use crate::copy::engine_pairs::chinook_fixture;
use crate::copy::engine_pairs::edge_case_databases::EdgeCaseSource;
use crate::copy::torture::{self, allowed_dump_differences};
use crate::verify::assertions;

/// Returns an archive endpoint in the lab's directory, for databases of `kind`.
pub fn local_archive(lab: &TestEnv, kind: Kind) -> Database {
    let folder = lab.dir.file("archive");
    Database {
        kind,
        url: format!("file://{folder}"),
        name: folder,
    }
}

/// Backs up an engine's torture database and restores it to the same engine.
async fn check_round_trip(kind: Kind) {
    let Some(lab) = TestEnv::new(&[kind]).await else {
        return;
    };
    let source = torture::create_torture_database(&lab, kind).await;
    let (archive, target) = (local_archive(&lab, kind), lab.database(kind, "copy").await);
    lab.clone(&source, &archive, torture::accepted_omissions(kind))
        .ok()
        .await;
    assertions::assert_verifies_equal(&lab, &source, &archive, &[]).await;
    lab.copy(&archive, &target, &[]).await;
    row_diff::assert_same(&source, &target, &[]).await;
    schema_dumps::assert_same(&source, &target, allowed_dump_differences(kind)).await;
}

/// Backs up a database of edge-case values and restores it to another engine.
async fn check_cross_engine_restore(from: Kind, to: Kind) {
    let Some(lab) = TestEnv::new(&[from, to]).await else {
        return;
    };
    let hostile = EdgeCaseSource::new(&lab, from, to).await;
    let (archive, target) = (local_archive(&lab, from), lab.database(to, "copy").await);
    lab.clone(&hostile.source, &archive, &hostile.exclude_args())
        .ok()
        .await;
    lab.copy(&archive, &target, &hostile.accept_args()).await;
    hostile.assert_copied(&target).await;
}

/// Backs up and restores the small Chinook database. Debug this case first.
async fn shop(from: Kind, to: Kind) {
    let Some(lab) = TestEnv::new(&[from, to]).await else {
        return;
    };
    let source = lab.database(from, "start").await;
    chinook_fixture::populate(&source).await;
    let (archive, target) = (local_archive(&lab, from), lab.database(to, "end").await);
    lab.clone(&source, &archive, &[]).ok().await;
    lab.copy(&archive, &target, &[]).await;
    row_diff::assert_same(&source, &target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn decimal_in_mysql_json_passes_verification() {
    let Some(lab) = TestEnv::new(&[Mysql9]).await else {
        return;
    };
    let source = lab.database(Mysql9, "source").await;
    source
        .exec(&[
            "CREATE TABLE t (id int PRIMARY KEY, doc json)",
            "INSERT INTO t VALUES (1, JSON_OBJECT('price', 1.50))",
        ])
        .await;
    let (archive, target) = (
        local_archive(&lab, Mysql9),
        lab.database(Mysql9, "copy").await,
    );
    lab.clone(&source, &archive, &[]).ok().await;
    lab.copy(&archive, &target, &[]).await;
    let is_equal = "SELECT JSON_EXTRACT(doc, '$.price') = 1.5 FROM t";
    assert_eq!(target.query_bool(is_equal).await, Ok(true));
}

macro_rules! archived {
    ($($name:ident: $how:ident($($kind:ident),*);)*) => {
        $(#[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            $how($($kind),*).await;
        })*
    };
}

archived! {
    shop_of_mariadb_in_sqlite: shop(Mariadb, Sqlite);
    shop_of_postgres_in_sqlite: shop(Postgres, Sqlite);
    sqlite: check_round_trip(Sqlite);
    mariadb: check_round_trip(Mariadb);
    mysql9: check_round_trip(Mysql9);
    postgres: check_round_trip(Postgres);
    shop_of_mysql9_in_postgres: shop(Mysql9, Postgres);
    shop_of_postgres_in_mysql9: shop(Postgres, Mysql9);
    sqlite_restored_to_mariadb: check_cross_engine_restore(Sqlite, Mariadb);
    sqlite_restored_to_postgres: check_cross_engine_restore(Sqlite, Postgres);
    mariadb_restored_to_postgres: check_cross_engine_restore(Mariadb, Postgres);
    postgres_restored_to_mariadb: check_cross_engine_restore(Postgres, Mariadb);
}
