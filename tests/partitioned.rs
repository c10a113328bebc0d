//! Selection of partitioned tables between PostgreSQL databases. Table partitions are copied as
//! separate tables, and are included or excluded with their parent.

use crate::harness::lab::{Database, Kind, Lab};
use crate::harness::process::Sterna;

async fn ends() -> (Lab, Database, Database) {
    let lab = Lab::new(&[Kind::Postgres]).await.expect("never off");
    let source = lab.database(Kind::Postgres, "parted").await;
    let target = lab.database(Kind::Postgres, "parted_copy").await;
    source
        .exec(&[
            "CREATE TABLE other (id int PRIMARY KEY)",
            "CREATE TABLE visit (id int PRIMARY KEY) PARTITION BY RANGE (id)",
            "CREATE TABLE early PARTITION OF visit FOR VALUES FROM (0) TO (10)",
            "CREATE SCHEMA \"far away\"",
            "CREATE TABLE \"far away\".late PARTITION OF visit FOR VALUES FROM (10) TO (20) PARTITION BY RANGE (id)",
            "CREATE TABLE latest PARTITION OF \"far away\".late DEFAULT",
            "INSERT INTO visit VALUES (1), (11)",
        ])
        .await;
    (lab, source, target)
}

async fn holds(target: &Database, what: &str) {
    assert_eq!(
        target.says(&format!("SELECT {what}")).await,
        Ok(true),
        "{what}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_is_chosen_with_its_rows() {
    let (lab, source, target) = ends().await;
    let chosen = ["-t", "visit"];
    lab.follow_a_while(
        &source,
        &target,
        &[&chosen[..], &["--drift", "apply"]].concat(),
    )
    .await;
    source
        .exec(&[
            "CREATE TABLE next PARTITION OF visit FOR VALUES FROM (20) TO (30)",
            "INSERT INTO visit VALUES (2), (21)",
        ])
        .await;
    let job = lab.follow(&source, &target, &chosen);
    job.args(&["--drift", "apply", "--complete"]).ok().await;
    holds(
        &target,
        "count(*) = 4 AND to_regclass('other') IS NULL FROM visit",
    )
    .await;
    target.exec(&["DELETE FROM latest"]).await;
    let verify = Sterna::new(lab.dir.path(), &["verify", &source.url, &target.url]);
    let verify = verify.args(&["--state-dir", &lab.dir.file("verified")]);
    let found = verify.args(&chosen).run().await;
    assert!(
        found.code != 0 && found.stdout.contains("latest"),
        "{found}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_is_left_out_with_its_partitions() {
    let (lab, source, target) = ends().await;
    lab.copy(&source, &target, &["-x", "visit"]).await;
    holds(
        &target,
        "to_regclass('latest') IS NULL FROM (SELECT count(*) FROM other) o",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_are_followed_no_more_when_their_table_is_left_out() {
    let (lab, source, target) = ends().await;
    lab.follow_a_while(&source, &target, &[]).await;
    let more = [
        "INSERT INTO visit VALUES (12)",
        "INSERT INTO other VALUES (1)",
    ];
    source.exec(&more).await;
    let job = lab.follow(&source, &target, &["-x", "visit", "--complete"]);
    let ended = job.ok().await;
    assert!(ended.stdout.contains("is followed no more"), "{ended}");
    holds(
        &target,
        "count(*) = 2 AND EXISTS (SELECT FROM other) FROM visit",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_needs_its_table_at_the_target() {
    let (lab, source, target) = ends().await;
    let refused = lab.clone(&source, &target, &["-t", "early"]).run().await;
    assert!(
        refused.code == 8 && refused.stderr.contains("choose -t visit"),
        "{refused}"
    );
    lab.copy(&source, &target, &["-t", "visit", "-x", "early"])
        .await;
    holds(&target, "count(*) = 1 FROM visit").await;
    lab.copy(&source, &target, &["-t", "early"]).await;
    holds(&target, "count(*) = 2 FROM visit").await;
}
