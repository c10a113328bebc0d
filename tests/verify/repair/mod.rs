//! Damage on a target is found by `verify`, left unchanged by `repair --dry-run`, and fully removed
//! by `repair --plan`.

mod dataset;
mod during_cdc;
mod interrupted;
pub mod safeguards;
mod translated_indexes;

use test_support::processes::sterna_command::{CommandOutput, Sterna};
use test_support::test_env::{Database, Kind, TestEnv};

use super::assertions;

/// Options that accept the losses possible for some engine pair.
const ACCEPT: &[&str] = &[
    "--accept",
    "number-range:*",
    "--accept",
    "negative-zero:*",
    "--accept",
    "storage-class:*",
    "--accept",
    "text-length:*",
    "--accept",
    "row-identity:*",
];

async fn verify(lab: &TestEnv, from: &Database, to: &Database, args: &[&str]) -> CommandOutput {
    assertions::verify_command(lab, from, to, args).run().await
}

/// Runs `sterna repair` with a repair plan.
async fn repair(lab: &TestEnv, plan: &str, args: &[&str]) -> CommandOutput {
    let state = tempfile::tempdir_in(lab.dir.path()).expect("a directory");
    let state = state.keep().display().to_string();
    Sterna::new(lab.dir.path(), &["repair", "--plan", plan])
        .args(&["--state-dir", &state, "--progress", "none"])
        .args(args)
        .run()
        .await
}

/// Returns the reported row differences as sorted `table class key columns` lines.
fn reported_differences(finished: &CommandOutput) -> Vec<String> {
    let report = finished.json();
    let text = |value: &serde_json::Value| value.as_str().unwrap_or("NULL").to_owned();
    let listed = report["differences"].as_array().expect("a list");
    let mut reported: Vec<String> = { listed.iter() }
        .map(|entry| {
            let all = |list: &serde_json::Value, field: &str| -> Vec<String> {
                let list = list.as_array().expect("a list");
                list.iter().map(|entry| text(&entry[field])).collect()
            };
            let key = all(&entry["key"], "value").join(",");
            let columns = all(&entry["columns"], "column").join(",");
            format!(
                "{} {} {key} {columns}",
                text(&entry["table"]),
                text(&entry["class"])
            )
            .trim_end()
            .to_owned()
        })
        .collect();
    reported.sort();
    reported
}

async fn pair(from: Kind, to: Kind) {
    let Some(lab) = TestEnv::new(&[from, to]).await else {
        return;
    };
    let source = lab.database(from, "proved_src").await;
    source.exec(&dataset::source_statements(from, to)).await;
    let target = lab.database(to, "proved_tgt").await;
    let casts = crate::types::casts_keeping_digits(from, to);
    let args = [ACCEPT, casts].concat();
    lab.copy(&source, &target, &args).await;
    target.exec(&dataset::damage_statements(from, to)).await;
    let plan = lab.dir.file("repair.json");
    let finished = verify(&lab, &source, &target, &["--plan", &plan]).await;
    assert_eq!(finished.code, 10, "{finished}");
    assert_eq!(
        reported_differences(&finished),
        dataset::expected_differences()
    );
    let report = finished.json();
    let listed = report["differences"].as_array().expect("a list");
    let upper = { listed.iter() }.find(|one| one["key"][0]["value"] == "3");
    let column = &upper.expect("row 3 is told")["columns"][0];
    assert_eq!(column["source"], "name 3");
    assert_eq!(column["target"], "NAME 3");

    let finished = repair(&lab, &plan, &["--dry-run"]).await;
    assert_eq!(finished.code, 0, "{finished}");
    let again = verify(&lab, &source, &target, &[]).await;
    assert_eq!(
        reported_differences(&again),
        dataset::expected_differences(),
        "a dry run changed something"
    );

    let finished = repair(&lab, &plan, &[]).await;
    assert_eq!(finished.code, 0, "{finished}");
    let finished = verify(&lab, &source, &target, &[]).await;
    assert_eq!(finished.code, 0, "after the repair: {finished}");
    lab.no_leftovers(&target).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_of_different_ranges_exchange_a_unique_value() {
    let lab = TestEnv::new(&[Kind::Sqlite]).await.expect("available");
    let source = lab.database(Kind::Sqlite, "exchange_src").await;
    let target = lab.database(Kind::Sqlite, "exchange_tgt").await;
    for (database, code) in [
        (&source, "id"),
        (&target, "iif(id IN (1, 4000), 4001 - id, id)"),
    ] {
        let rows = format!(
            "INSERT INTO t WITH RECURSIVE n (id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM n WHERE id < 4000) \
             SELECT id, {code}, zeroblob(300) FROM n"
        );
        database
            .exec(&[
                "CREATE TABLE t (id INTEGER PRIMARY KEY, code INT UNIQUE, pad BLOB)",
                &rows,
            ])
            .await;
    }
    let plan = lab.dir.file("repair.json");
    verify(
        &lab,
        &source,
        &target,
        &["--plan", &plan, "--partition-size", "256KiB"],
    )
    .await;
    let finished = repair(&lab, &plan, &["-o", "json"]).await;
    assert_eq!(finished.code, 0, "{finished}");
    assert_eq!(finished.json()["tables"][0]["updated"], 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_keys_are_created_on_request() {
    let lab = TestEnv::new(&[Kind::Mariadb, Kind::Postgres])
        .await
        .expect("available");
    let source = lab.database(Kind::Mariadb, "keys_src").await;
    let target = lab.database(Kind::Postgres, "keys_tgt").await;
    source.exec(&[
        "CREATE TABLE t (id INT PRIMARY KEY, up INT, UNIQUE KEY t_up (up), CONSTRAINT t_fk FOREIGN KEY (up) REFERENCES t (id))",
        "INSERT INTO t VALUES (1, 1), (2, 2)",
    ]).await;
    lab.copy(&source, &target, &[]).await;
    target
        .exec(&[
            "ALTER TABLE t DROP id CASCADE, DROP up, ADD id int NOT NULL DEFAULT 1, ADD up int",
            "ALTER TABLE t ALTER id DROP DEFAULT",
        ])
        .await;
    let plan = lab.dir.file("repair.json");
    for args in [&[][..], &["--schema"]] {
        let found = verify(&lab, &source, &target, &["--plan", &plan]).await;
        assert_eq!(found.code, 10, "{found}");
        let finished = repair(&lab, &plan, args).await;
        assert_eq!(finished.code, 0, "{finished}");
    }
    assertions::assert_verifies_equal(&lab, &source, &target, &[]).await;
}

macro_rules! pairs {
    ($($name:ident: $from:ident, $to:ident;)*) => {
        $(
            #[tokio::test(flavor = "multi_thread")]
            async fn $name() {
                pair(Kind::$from, Kind::$to).await;
            }
        )*
    };
}

pairs! {
    mariadb_to_mariadb: Mariadb, Mariadb;
    mysql9_to_mysql9: Mysql9, Mysql9;
    postgres_to_postgres: Postgres, Postgres;
    sqlite_to_sqlite: Sqlite, Sqlite;
    mariadb_to_postgres: Mariadb, Postgres;
    postgres_to_sqlite: Postgres, Sqlite;
    sqlite_to_mariadb: Sqlite, Mariadb;
}
