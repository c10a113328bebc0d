//! A table becomes another one after the job was planned and before its rows were read: it is copied again,
//! alone, and the others with it are none the wiser.

use crate::harness::hold::Hold;
use crate::harness::lab::{Database, Kind, Lab};
use crate::harness::oracle::values::{self, View};
use crate::harness::wait::secs;

async fn altered(from: Kind, to: Kind, alter: &[&str]) {
    let Some(lab) = Lab::new(&[from, to]).await else {
        return;
    };
    let source = lab.database(from, "early").await;
    let target = lab.database(to, "early_copy").await;
    let mood = match from {
        Kind::Postgres => "mood",
        _ => "ENUM('calm')",
    };
    let day = format!("CREATE TABLE day (id int PRIMARY KEY, mood {mood}, n int)");
    if from == Kind::Postgres {
        source.exec(&["CREATE TYPE mood AS ENUM ('calm')"]).await;
    }
    source
        .exec(&[
            &day,
            "INSERT INTO day VALUES (1, 'calm', 1)",
            "CREATE TABLE other (id int PRIMARY KEY)",
            "INSERT INTO other VALUES (1)",
        ])
        .await;
    let command = lab.follow(&source, &target, &["--drift", "apply", "--complete"]);
    let (command, hold) = (command.env("STERNA_LOG", "warn"), Hold::new());
    let mut job = command
        .env("STERNA_FAULT", &hold.at_each("worker-before-begin"))
        .spawn();
    job.says("fault point stalls", secs(60)).await;
    source.exec(alter).await;
    hold.let_go();
    job.finish(secs(150)).await.expect_ok();
    values::assert_same(&source, &target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_column_of_mariadb_goes_before_it_was_copied() {
    let alter = [
        "ALTER TABLE day DROP COLUMN n",
        "INSERT INTO other VALUES (2)",
    ];
    altered(Kind::Mariadb, Kind::Mariadb, &alter).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_label_of_postgres_comes_before_its_rows_were_copied() {
    let alter = [
        "ALTER TYPE mood ADD VALUE 'glad'",
        "INSERT INTO day VALUES (2, 'glad', 2)",
    ];
    altered(Kind::Postgres, Kind::Postgres, &alter).await;
}

/// Before the source keeps its log for the job, which isn't told to go on by itself.
/// The copy, which has the source's rows.
async fn swapped_after_the_plan(lab: &Lab, kind: Kind, columns: &str) -> Database {
    let source = lab.database(kind, "outdated").await;
    let target = lab.database(kind, "outdated_copy").await;
    if kind == Kind::Sqlite {
        source.exec(&["PRAGMA journal_mode = WAL"]).await;
    }
    source
        .exec(&[
            "CREATE TABLE day (id int PRIMARY KEY, a int, b int)",
            "INSERT INTO day VALUES (1, 2, 3)",
        ])
        .await;
    let (command, hold) = (lab.follow(&source, &target, &["--complete"]), Hold::new());
    let mut job = { command.env("STERNA_LOG", "warn") }
        .env("STERNA_FAULT", &hold.at("inspect-midway"))
        .spawn();
    job.says("fault point stalls", secs(60)).await;
    source
        .exec(&[
            &format!("CREATE TABLE next (id int PRIMARY KEY, {columns})"),
            "INSERT INTO next (id, a, b) VALUES (1, 4, 5)",
            "ALTER TABLE day RENAME TO former",
            "ALTER TABLE next RENAME TO day",
            "DROP TABLE former",
        ])
        .await;
    hold.let_go();
    job.finish(secs(150)).await.expect_ok();
    values::assert_same(&source, &target, &[]).await;
    target
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_is_swapped_after_the_plan_gets_its_new_definition() {
    let kinds = [Kind::Mariadb, Kind::Sqlite, Kind::Postgres];
    let lab = Lab::new(&kinds).await.expect("never off");
    for kind in [Kind::Mariadb, Kind::Sqlite] {
        let copy = swapped_after_the_plan(&lab, kind, "b int, a int").await;
        let tables = values::tables(&copy, View::Exact).await;
        let columns = tables.iter().flat_map(|table| &table.columns);
        let columns: Vec<&str> = columns.map(|column| column.name.as_str()).collect();
        assert_eq!(columns, ["id", "b", "a"], "{kind:?}");
    }
    // Only the name of its key is another, and a table that comes later may have the old one.
    let copy = swapped_after_the_plan(&lab, Kind::Postgres, "a int, b int").await;
    let renamed = "SELECT to_regclass('day_pkey') IS NULL AND to_regclass('next_pkey') IS NOT NULL";
    assert_eq!(copy.says(renamed).await, Ok(true));
}
