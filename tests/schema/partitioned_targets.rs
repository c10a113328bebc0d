//! Loading into a PostgreSQL table that the application has created, with its own column types and
//! table partitions.

use test_support::processes::sterna_command::{Sterna, TestDir};
use test_support::test_env::{Database, Kind, TestEnv};

use crate::cutover::fixture::CutoverFixture;
use crate::faults::fixture::server_control::query_strings;

const TRUNCATE: [&str; 2] = ["--target-mode", "truncate"];

async fn create_databases(kind: Kind) -> (TestEnv, Database, Database) {
    let lab = TestEnv::new(&[kind, Kind::Postgres])
        .await
        .expect("available");
    let source = lab.database(kind, "sales").await;
    let target = lab.database(Kind::Postgres, "partitioned_sales").await;
    source
        .exec(&[
            "CREATE TABLE sale (id integer PRIMARY KEY, amount integer)",
            "INSERT INTO sale VALUES (1, 1), (200, 2)",
        ])
        .await;
    target
        .exec(&[
            "CREATE TABLE sale (id serial PRIMARY KEY, amount integer) PARTITION BY RANGE (id)",
            "CREATE TABLE low PARTITION OF sale FOR VALUES FROM (0) TO (100)",
            "CREATE TABLE rest PARTITION OF sale DEFAULT",
            "INSERT INTO sale VALUES (7, 7), (700, 7)",
        ])
        .await;
    (lab, source, target)
}

async fn rows(target: &Database) -> Vec<String> {
    query_strings(
        target,
        "SELECT concat(tableoid::regclass, sale) FROM sale ORDER BY id",
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_are_copied_verified_and_repaired() {
    for kind in [Kind::Sqlite, Kind::Postgres] {
        let (lab, source, target) = create_databases(kind).await;
        lab.copy(&source, &target, &TRUNCATE).await;
        let verify = |args: &[&str]| {
            Sterna::new(lab.dir.path(), &["verify", &source.url, &target.url]).args(args)
        };
        let with_schema = verify(&[]).run().await;
        assert!(
            with_schema.code == 10 && with_schema.stderr.contains("--rows-only"),
            "{with_schema}"
        );
        verify(&TRUNCATE).ok().await;

        target
            .exec(&["UPDATE low SET amount = 9", "UPDATE rest SET id = 201"])
            .await;
        let plan = lab.dir.file("repair.json");
        let damaged = verify(&["--rows-only", "--plan", &plan]).run().await;
        assert!(damaged.stderr.contains("ST6001"), "{damaged}");
        Sterna::new(lab.dir.path(), &["repair", "--plan", &plan])
            .ok()
            .await;
        assert_eq!(rows(&target).await, ["low(1,1)", "rest(200,2)"]);

        target.exec(&["ALTER TABLE sale DROP amount"]).await;
        let incomplete = verify(&["--rows-only"]).run().await;
        assert!(
            incomplete.code != 0 && incomplete.to_string().contains("amount"),
            "{incomplete}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_and_a_resync_reach_the_table_partitions() {
    for kind in [Kind::Mariadb, Kind::Postgres] {
        let (lab, source, target) = create_databases(kind).await;
        lab.follow_until_synced(&source, &target, &TRUNCATE).await;
        target
            .exec(&["DELETE FROM rest", "INSERT INTO sale VALUES (9, 9)"])
            .await;
        lab.follow_until_synced(&source, &target, &["--target-mode", "truncate", "--resync"])
            .await;
        assert_eq!(rows(&target).await, ["low(1,1)", "rest(200,2)"]);
        source
            .exec(&[
                "TRUNCATE sale",
                "INSERT INTO sale VALUES (2, 2), (3, 3), (400, 4)",
                "UPDATE sale SET id = 300 WHERE id = 3",
                "DELETE FROM sale WHERE id = 400",
            ])
            .await;
        lab.follow(&source, &target, &TRUNCATE)
            .args(&["--complete"])
            .ok()
            .await;
        assert_eq!(rows(&target).await, ["low(2,2)", "rest(300,3)"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_does_not_discard_the_table_partitions() {
    let (lab, source, target) = create_databases(Kind::Mariadb).await;
    lab.follow_until_synced(&source, &target, &TRUNCATE).await;
    target.exec(&["UPDATE sale SET amount = 9"]).await;
    lab.follow(&source, &target, &TRUNCATE)
        .args(&["--reload", "sale", "--complete"])
        .ok()
        .await;
    assert_eq!(rows(&target).await, ["low(1,1)", "rest(200,2)"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_column_leaves_the_other_definitions_unchanged() {
    let (lab, source, target) = create_databases(Kind::Mariadb).await;
    target
        .exec(&[
            "ALTER TABLE sale ALTER amount TYPE numeric(20, 1); CREATE INDEX own ON sale (amount)",
        ])
        .await;
    let options = ["--target-mode", "truncate", "--drift", "apply"];
    lab.follow_until_synced(&source, &target, &options).await;
    source
        .exec(&["ALTER TABLE sale ADD tax int", "UPDATE sale SET tax = 5"])
        .await;
    let stopped = lab
        .follow(&source, &target, &options)
        .args(&["--complete"])
        .run()
        .await;
    assert!(stopped.stderr.contains("ST2015"), "{stopped}");
    target.exec(&["ALTER TABLE sale ADD tax int"]).await;
    lab.follow(&source, &target, &options)
        .args(&["--complete"])
        .ok()
        .await;
    target
        .exec(&["INSERT INTO sale DEFAULT VALUES; DROP INDEX own"])
        .await;
    assert_eq!(
        rows(&target).await,
        ["low(1,1.0,5)", "rest(200,2.0,5)", "rest(201,,)"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn reverse_replication_within_postgres_is_refused_before_the_cutover() {
    let (_lab, source, target) = create_databases(Kind::Postgres).await;
    let job = CutoverFixture::start_with(
        TestDir::new(),
        (&source.url, &target.url),
        "",
        &[],
        &TRUNCATE,
    )
    .await;
    let refused = job.run(&["cutover", "--dry-run"]).await;
    assert!(
        refused.code != 0 && refused.to_string().contains("partitioned only"),
        "{refused}"
    );
    job.complete().await;
}
