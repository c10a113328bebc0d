//! A sync creates the definitions that the target lacks, and keeps those that only the target has.

use serde_json::Value;
use test_support::oracle::row_diff;
use test_support::processes::cluster::Cluster;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::short_wait;
use test_support::test_env::{Database, Kind, TestEnv};

const PAYER: &str = "CREATE TABLE payer (id int PRIMARY KEY, v int)";
const BILL: &str = "CREATE TABLE bill (id int PRIMARY KEY, v int)";

async fn databases(kind: Kind) -> (TestEnv, Database, Database) {
    let lab = TestEnv::new(&[kind]).await.expect("available");
    let source = lab.database(kind, "defined").await;
    let target = lab.database(kind, "defined_copy").await;
    if kind == Kind::Sqlite {
        source.exec(&["PRAGMA journal_mode = WAL"]).await;
    }
    (lab, source, target)
}

async fn assert_all(database: &Database, conditions: &[&str]) {
    for condition in conditions {
        let holds = database.query_bool(&format!("SELECT {condition}")).await;
        assert_eq!(holds, Ok(true), "{condition}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn adoption_completes_an_unfinished_target() {
    let (lab, source, target) = databases(Kind::Postgres).await;
    let dumped = [
        "CREATE TYPE mood AS ENUM ('sad')",
        "CREATE TABLE visit (id int NOT NULL) PARTITION BY LIST (id)",
        "CREATE TABLE visit_rest PARTITION OF visit DEFAULT",
        "CREATE TABLE bill (id int NOT NULL, v int, m mood)",
        "CREATE MATERIALIZED VIEW total AS SELECT count(*) AS n FROM bill",
    ];
    target.exec(&dumped).await;
    target
        .exec(&[
            "CREATE INDEX renamed ON bill (v)",
            "CREATE INDEX own ON bill (v, id)",
            "INSERT INTO bill VALUES (1), (1), (2)",
            "INSERT INTO bill VALUES (2, 7)",
        ])
        .await;
    source.exec(&dumped).await;
    source
        .exec(&[
            PAYER,
            "ALTER TYPE mood ADD VALUE 'glad'",
            "ALTER TABLE bill ADD PRIMARY KEY (id), ADD FOREIGN KEY (v) REFERENCES payer",
            "CREATE INDEX by_payer ON bill (v)",
            "CREATE INDEX by_mood ON bill (m)",
            "ALTER TABLE visit ADD PRIMARY KEY (id)",
            "CREATE INDEX by_count ON total (n)",
            "INSERT INTO payer VALUES (1, 1)",
            "INSERT INTO bill VALUES (1, 1, 'glad'), (2, NULL, NULL)",
            "ALTER TABLE bill ADD CONSTRAINT small CHECK (v < 5)",
            "ALTER TABLE bill ENABLE ROW LEVEL SECURITY",
            "CREATE POLICY mine ON bill USING (v = 1)",
        ])
        .await;
    lab.follow_until_synced(&source, &target, &["--resync"])
        .await;
    assert_all(
        &target,
        &[
            "relrowsecurity FROM pg_class WHERE relname = 'bill'",
            "count(*) = 2 FROM pg_constraint WHERE conname IN ('small', 'bill_pkey')",
            "count(*) = 1 FROM pg_constraint WHERE contype = 'f' AND convalidated",
        ],
    )
    .await;
    lab.follow(&source, &target, &["--complete"]).ok().await;
    assert_all(
        &target,
        &[
            "count(*) = 5 FROM pg_indexes WHERE tablename IN ('bill', 'total')",
            "count(*) = 1 FROM pg_policy",
            "n = 2 FROM total",
            "count(*) = 2 FROM pg_indexes WHERE tablename LIKE 'visit%'",
        ],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn completion_validates_the_keys_that_the_source_has_validated_since() {
    let keys = "ALTER TABLE bill ADD CONSTRAINT checked FOREIGN KEY (v) REFERENCES payer NOT VALID, \
        ADD CONSTRAINT unchecked FOREIGN KEY (id) REFERENCES payer NOT VALID";
    for options in [&["--resync"][..], &[]] {
        let (lab, source, target) = databases(Kind::Postgres).await;
        source.exec(&[PAYER, BILL, keys]).await;
        if !options.is_empty() {
            target.exec(&[PAYER, BILL, keys]).await;
        }
        lab.follow_until_synced(&source, &target, options).await;
        source
            .exec(&["ALTER TABLE bill VALIDATE CONSTRAINT checked"])
            .await;
        lab.follow(&source, &target, &["--complete"]).ok().await;
        let conditions = [
            "convalidated FROM pg_constraint WHERE conname = 'checked'",
            "NOT convalidated FROM pg_constraint WHERE conname = 'unchecked'",
        ];
        assert_all(&target, &conditions).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn resync_restores_lost_definitions() {
    for kind in [Kind::Postgres, Kind::Sqlite] {
        let (lab, source, target) = databases(kind).await;
        source
            .exec(&[
                PAYER,
                BILL,
                "CREATE TABLE memo (id int PRIMARY KEY, v int)",
                "CREATE INDEX by_payer ON bill (v)",
                "INSERT INTO payer VALUES (1, 1)",
                "INSERT INTO memo VALUES (1, 1)",
            ])
            .await;
        lab.follow_until_synced(&source, &target, &[]).await;
        let lost = [
            "DROP INDEX by_payer",
            "DROP TABLE payer",
            "ALTER TABLE memo DROP COLUMN v",
        ];
        target.exec(&lost).await;
        lab.follow_until_synced(&source, &target, &["--resync"])
            .await;
        target.exec(&lost[..1]).await;
        lab.follow(&source, &target, &["--complete"]).ok().await;
        row_diff::assert_same(&source, &target, &[]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sequences_follow_tables_that_exchanged_names_before_a_resync() {
    let (lab, source, target) = databases(Kind::Postgres).await;
    source
        .exec(&[
            "CREATE TABLE blue (id serial PRIMARY KEY)",
            "CREATE TABLE green (id serial PRIMARY KEY)",
        ])
        .await;
    lab.follow_until_synced(&source, &target, &["--drift=apply"])
        .await;
    source
        .exec(&[
            "ALTER TABLE blue RENAME TO former",
            "ALTER TABLE green RENAME TO blue",
            "ALTER TABLE former RENAME TO green",
        ])
        .await;
    let args = ["--drift=apply", "--resync", "--complete"];
    lab.follow(&source, &target, &args).ok().await;
    assert_all(
        &target,
        &[
            "pg_get_serial_sequence('blue', 'id') = 'public.green_id_seq'",
            "pg_get_serial_sequence('green', 'id') = 'public.blue_id_seq'",
        ],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn added_table_is_written_in_place() {
    for (mode, rows) in [("require-empty", 1), ("append", 2)] {
        let (lab, source, target) = databases(Kind::Postgres).await;
        source
            .exec(&[PAYER, BILL, "INSERT INTO bill VALUES (1, 1)"])
            .await;
        target
            .exec(&[
                &format!("{BILL} PARTITION BY RANGE (id)"),
                "CREATE TABLE own PARTITION OF bill DEFAULT",
                "INSERT INTO bill VALUES (7, 7)",
            ])
            .await;
        let args = [
            "--target-mode",
            mode,
            "-t",
            "payer",
            "-t",
            "bill",
            "--complete",
        ];
        lab.follow_until_synced(&source, &target, &args[..4]).await;
        lab.follow_until_synced(&source, &target, &args[..6]).await;
        source.exec(&["UPDATE bill SET v = 2"]).await;
        lab.follow(&source, &target, &args).ok().await;
        assert_all(
            &target,
            &[&format!("count(*) = {rows} AND min(v) = 2 FROM own")],
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_append_of_an_added_table_is_synced() {
    const POINT: &str = "join-before-replay";
    let (lab, source, target) = databases(Kind::Postgres).await;
    source
        .exec(&[PAYER, BILL, "INSERT INTO bill VALUES (1, 1), (2, 1)"])
        .await;
    target.exec(&[BILL, "INSERT INTO bill VALUES (7, 7)"]).await;
    let rule = |table: &str| format!("{{ name = '{table}', filter = 'v == 1' }}");
    let one = format!("table=[{}]", rule("payer"));
    let both = format!("table=[{}, {}]", rule("payer"), rule("bill"));
    let mut args = vec!["--set", &one, "--target-mode", "append", "-t", "payer"];
    lab.follow_until_synced(&source, &target, &args).await;
    args[1] = &both;
    args.extend(["-t", "bill"]);
    let hold = FaultHold::new();
    let job = lab
        .follow(&source, &target, &args)
        .env("STERNA_LOG", "warn");
    let mut job = job.env("STERNA_FAULT", &hold.at(POINT)).spawn();
    job.wait_output(POINT, short_wait()).await;
    job.kill().await;
    assert_all(&target, &["count(*) = 3 FROM bill"]).await;
    source.exec(&["UPDATE bill SET id = 3 WHERE id = 2"]).await;
    // A resync cancels the reload.
    lab.follow(&source, &target, &args)
        .args(&["--resync", "--complete"])
        .ok()
        .await;
    assert_all(&target, &["sum(id) = 11 FROM bill"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_index_of_a_large_table_waits_for_the_cutover() {
    const INDEXES: &str = "count(*) FROM pg_indexes WHERE indexname = 'by_payer'";
    let (_lab, source, target) = databases(Kind::Postgres).await;
    let rows = "INSERT INTO bill SELECT generate_series(1, 55000)";
    source
        .exec(&[
            BILL,
            rows,
            "CREATE INDEX by_payer ON bill (v)",
            "ANALYZE bill",
        ])
        .await;
    let cluster = Box::pin(Cluster::start(1, 1)).await;
    cluster
        .apply("j", &source.url, &target.url, "[follow]\nmode = \"live\"\n")
        .await
        .expect_ok();
    let in_sync = |status: &Value| status["follow"]["in_sync"] == true;
    cluster.wait_status("j", "CDC", short_wait(), in_sync).await;
    target.exec(&["DROP INDEX by_payer"]).await;
    cluster.sterna(&["resync", "-j", "j"]).ok().await;
    cluster
        .wait_status("j", "the resync", short_wait(), in_sync)
        .await;
    assert_all(&target, &[&format!("0 = {INDEXES}")]).await;
    cluster
        .sterna(&["cutover", "-j", "j", "--yes", "--wait", "--no-reverse"])
        .ok()
        .await;
    assert_all(&target, &[&format!("1 = {INDEXES}")]).await;
    cluster.sterna(&["complete", "-j", "j", "--yes"]).ok().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_target_is_copied_after_its_adoption_was_refused() {
    let (lab, source, target) = databases(Kind::Postgres).await;
    source.exec(&[BILL, "INSERT INTO bill VALUES (1, 1)"]).await;
    let refused = lab.follow(&source, &target, &["--resync"]).run().await;
    assert!(refused.stderr.contains("ST3007"), "{refused}");
    lab.follow(&source, &target, &["--complete"]).ok().await;
    assert_all(&target, &["count(*) = 1 FROM bill"]).await;
}
