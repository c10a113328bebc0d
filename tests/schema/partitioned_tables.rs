//! Selection of partitioned tables between PostgreSQL databases. Table partitions are copied as
//! separate tables, and are included or excluded with their parent.

use test_support::processes::sterna_command::Sterna;
use test_support::test_env::{Database, Kind, TestEnv};

async fn create_databases() -> (TestEnv, Database, Database) {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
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

async fn assert_holds(target: &Database, what: &str) {
    assert_eq!(
        target.query_bool(&format!("SELECT {what}")).await,
        Ok(true),
        "{what}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn selecting_a_parent_includes_its_partitions() {
    let (lab, source, target) = create_databases().await;
    let chosen = ["-t", "visit"];
    lab.follow_until_synced(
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
    assert_holds(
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
async fn excluding_a_parent_excludes_its_partitions() {
    let (lab, source, target) = create_databases().await;
    lab.copy(&source, &target, &["-x", "visit"]).await;
    assert_holds(
        &target,
        "to_regclass('latest') IS NULL FROM (SELECT count(*) FROM other) o",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn excluding_a_parent_stops_cdc_of_its_partitions() {
    let (lab, source, target) = create_databases().await;
    lab.follow_until_synced(&source, &target, &[]).await;
    let more = [
        "INSERT INTO visit VALUES (12)",
        "INSERT INTO other VALUES (1)",
    ];
    source.exec(&more).await;
    let job = lab.follow(&source, &target, &["-x", "visit", "--complete"]);
    let ended = job.ok().await;
    assert!(ended.stdout.contains("is no longer replicated"), "{ended}");
    assert_holds(
        &target,
        "count(*) = 2 AND EXISTS (SELECT FROM other) FROM visit",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_requires_its_parent_on_the_target() {
    let (lab, source, target) = create_databases().await;
    let refused = lab.clone(&source, &target, &["-t", "early"]).run().await;
    assert!(
        refused.code == 8
            && refused
                .stderr
                .contains("select the parent table with -t visit"),
        "{refused}"
    );
    lab.copy(&source, &target, &["-t", "visit", "-x", "early"])
        .await;
    assert_holds(&target, "count(*) = 1 FROM visit").await;
    lab.copy(&source, &target, &["-t", "early"]).await;
    assert_holds(&target, "count(*) = 2 FROM visit").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_of_partitions_are_created_or_reported_on_another_engine() {
    let (lab, source, _) = create_databases().await;
    let target = lab.database(Kind::Sqlite, "merged").await;
    let keys = "(PRIMARY KEY (id), FOREIGN KEY (payer) REFERENCES other, UNIQUE (receipt))";
    source
        .exec(&[
            "CREATE TABLE bill (id int, payer int, payee int, receipt int) PARTITION BY RANGE (id)",
            &format!("CREATE TABLE paid PARTITION OF bill {keys} FOR VALUES FROM (0) TO (10)"),
            &format!("CREATE TABLE due PARTITION OF bill {keys} DEFAULT"),
            "ALTER TABLE paid ADD CONSTRAINT known_payee FOREIGN KEY (payee) REFERENCES other",
            "CREATE INDEX ON due (payee)",
            "INSERT INTO other VALUES (1)",
            "INSERT INTO bill VALUES (1, 1, 1, 5), (11, 1, 99, 5)",
        ])
        .await;
    let accept = "--accept=omitted-integrity:known_payee on paid";
    lab.follow_until_synced(&source, &target, &[accept]).await;
    source.exec(&["UPDATE bill SET id = id + 1"]).await;
    let report = lab
        .follow(&source, &target, &[accept, "--complete"])
        .ok()
        .await;
    for omitted in ["known_payee", "paid_receipt_key"] {
        assert!(report.stdout.contains(omitted), "{report}");
    }
    for condition in [
        "sum(id) = 14 FROM bill",
        "group_concat(name) = 'id' FROM pragma_table_info('bill') WHERE pk",
        "group_concat(\"from\") = 'payer' FROM pragma_foreign_key_list('bill')",
        "group_concat(name) = 'bill_payee_idx' FROM pragma_index_list('bill') WHERE origin <> 'pk'",
    ] {
        assert_holds(&target, condition).await;
    }
}
