//! Reports and exit codes claim no more than was verified.

use serde_json::{Value, json};
use test_support::processes::cluster::Cluster;
use test_support::test_env::{Kind, TestEnv};

use super::row_count::command;

fn mentions(text: &Value, name: &str) -> bool {
    text.as_str().is_some_and(|text| text.contains(name))
}

#[tokio::test(flavor = "multi_thread")]
async fn summaries_name_the_columns_that_were_not_compared() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "cast").await;
    let target = lab.database(Kind::Postgres, "cast_copy").await;
    source
        .exec(&[
            "CREATE TABLE t (id int PRIMARY KEY, n int, at text)",
            "INSERT INTO t VALUES (1, 1, '2024-01-02 03:04:05+02:00')",
        ])
        .await;
    let job = |name| {
        command(
            &lab.dir,
            name,
            &[
                name,
                &source.url,
                &target.url,
                "--cast=text=timestamp without time zone",
                "--accept=type-cast:*",
            ],
        )
    };
    let cloned = job("clone").ok().await.json();
    assert!(mentions(&cloned["report"]["proof"], "t.at"), "{cloned}");
    assert_eq!(cloned["tables"][0]["uncompared_columns"], json!(["at"]));
    let verified = job("verify").ok().await.json();
    assert!(mentions(&verified["summary"], "t.at"), "{verified}");
    assert_eq!(verified["tables"][0]["uncompared_columns"], json!(["at"]));
    let selected = job("verify").args(&["--columns", "t.n"]).ok().await.json();
    assert!(mentions(&selected["summary"], "t.n"), "{selected}");
    assert_eq!(selected["selected_columns"], json!(["t.n"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_append_is_verified_on_a_cluster() {
    let lab = TestEnv::new(&[Kind::Sqlite]).await.expect("available");
    let source = lab.database(Kind::Sqlite, "appended").await;
    let target = lab.database(Kind::Sqlite, "appended_copy").await;
    let table = "CREATE TABLE t (id integer PRIMARY KEY)";
    source.exec(&[table, "INSERT INTO t VALUES (1)"]).await;
    target.exec(&[table, "INSERT INTO t VALUES (2)"]).await;
    let cluster = Box::pin(Cluster::start(1, 1)).await;
    let file = cluster.job_file("add", &source.url, &target.url, "mode = \"append\"");
    let applied = cluster
        .sterna(&["apply", "-f", &file, "--wait-for", "Completed"])
        .run()
        .await;
    assert_eq!(applied.code, 0, "{applied}");
    assert_eq!(cluster.status("add").await["tables"][0]["verified"], true);
    assert_eq!(
        target.query_bool("SELECT count(*) = 2 FROM t").await,
        Ok(true)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_keeps_a_foreign_key_of_the_target() {
    for kind in [Kind::Postgres, Kind::Mariadb] {
        let lab = TestEnv::new(&[kind]).await.expect("available");
        let source = lab.database(kind, "keys_added").await;
        let target = lab.database(kind, "keys_added_copy").await;
        source.exec(&[
            "CREATE TABLE parent (id int PRIMARY KEY)",
            "CREATE TABLE child (id int PRIMARY KEY, planned int, added int, FOREIGN KEY (planned) REFERENCES parent (id))",
        ]).await;
        lab.follow_until_synced(&source, &target, &[]).await;
        target
            .exec(&[
                "ALTER TABLE child ADD CONSTRAINT own FOREIGN KEY (added) REFERENCES parent (id)",
            ])
            .await;
        let reload = lab.follow(
            &source,
            &target,
            &["--reload", "child", "--complete", "-o", "json"],
        );
        let report = reload.ok().await.json();
        let notes = report["report"]["notes"].as_array().expect("notes");
        let is_reported = |note| mentions(note, "REFERENCES parent") || mentions(note, "dropped");
        assert!(!notes.iter().any(is_reported), "{kind:?}: {notes:?}");
        let dump = test_support::oracle::schema_dumps::dump(&target).await;
        let dump = format!("{dump:?}").replace('`', "");
        assert!(dump.contains("own FOREIGN KEY (added)"), "{dump}");
    }
}
