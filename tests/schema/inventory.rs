//! The inventory lists what inspection overlooks, and nothing in an ordinary database.

use serde_json::Value;
use test_support::accounts::use_superuser;
use test_support::processes::sterna_command::{Sterna, TestDir};
use test_support::test_env::{Kind, TestEnv};

use crate::cutover::engine_pairs::DatabasePair;
use crate::cutover::fixture::CutoverFixture;
use crate::faults::fixture::server_pool::Engine;

const SHOP: &str = "CREATE TABLE item (id int PRIMARY KEY, n int UNIQUE CHECK (n > 0));
    CREATE TABLE part (id int PRIMARY KEY, item int, FOREIGN KEY (item) REFERENCES item (id));
    CREATE INDEX by_item ON part (item, id); CREATE VIEW items AS SELECT id FROM item";

/// Returns the kind, name, reason and consequence of each omitted item of a plan or report.
pub(super) fn omitted(report: &Value) -> Vec<String> {
    let items = report["inventory"]["items"]
        .as_array()
        .expect("an inventory");
    let omitted = items.iter().filter(|item| item["disposition"] == "omitted");
    let mut lines = Vec::from_iter(omitted.map(|item| {
        ["kind", "name", "reason", "consequence"]
            .map(|key| item[key].as_str().expect(key))
            .join(" ")
    }));
    lines.sort();
    lines
}

/// Plans an ordinary database, and again after `script` has added the `expected` omissions.
async fn check_omissions(kind: Kind, script: &str, expected: &[&str]) {
    let Some(env) = TestEnv::new(&[kind]).await else {
        return;
    };
    let (source, target) = (
        env.database(kind, "src").await,
        env.database(kind, "tgt").await,
    );
    use_superuser(
        env.dir.path(),
        "the grants to another account are an omission",
    );
    source.script(SHOP).await;
    let plan = || {
        Sterna::new(
            env.dir.path(),
            &["plan", &source.url, &target.url, "-o", "json"],
        )
    };
    for (options, tables) in [(&[][..], 2), (&["-x", "part"][..], 1)] {
        let planned = plan().args(options).ok().await.json();
        assert!(omitted(&planned).is_empty(), "{}", planned["inventory"]);
        assert_eq!(planned["inventory"]["migrated"]["table"], tables);
    }
    source.script(script).await;
    let planned = plan().run().await;
    assert_eq!(omitted(&planned.json()), expected);
    let loses_rows = expected.iter().any(|omission| omission.ends_with(" rows"));
    assert_eq!(planned.code, if loses_rows { 8 } else { 0 }, "{planned}");
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_catalogs_and_kinds_of_a_future_version_are_omitted() {
    let script = "CREATE SCHEMA sterna; CREATE TABLE sterna.birds (id int PRIMARY KEY);
        BEGIN; CREATE EXTENSION tablefunc; CREATE TABLE queue AS SELECT 1 AS id;
        CREATE TABLE doubtful AS SELECT 1 AS id; ALTER EXTENSION tablefunc ADD TABLE doubtful;
        COMMIT; ALTER EXTENSION tablefunc ADD TABLE queue;
        CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT 1';
        UPDATE pg_proc SET prokind = 'z' WHERE proname = 'f';
        UPDATE pg_class SET relname = 'pg_novel' WHERE relname = 'pg_ts_config_map'";
    let expected = [
        "catalog pg_novel unknown_kind unknown",
        "pg_proc entry of kind z f() unknown_kind unknown",
        "rows of extension table doubtful unsupported unknown",
        "table added to an extension queue unsupported rows",
        "table sterna.birds unsupported rows",
    ];
    check_omissions(Kind::Postgres, script, &expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_history_is_omitted_if_there_is_any() {
    let script = "CREATE TABLE a (id int) WITH SYSTEM VERSIONING; CREATE TABLE b LIKE a;
        INSERT INTO a VALUES (1); INSERT INTO b VALUES (1); DELETE FROM b; CREATE SEQUENCE s";
    check_omissions(
        Kind::Mariadb,
        script,
        &["history of table b unsupported rows"],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql9_histograms_are_omitted() {
    let script = "ANALYZE TABLE part UPDATE HISTOGRAM ON item";
    check_omissions(
        Kind::Mysql9,
        script,
        &["histogram part unsupported performance"],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_tables_that_inspection_skips_are_omitted() {
    let script = "CREATE TABLE sterna_birds (id); CREATE VIRTUAL TABLE words USING fts5(t);
        CREATE VIRTUAL TABLE bare USING fts5(t, content=''); ANALYZE";
    let expected = [
        "table sterna_birds unsupported rows",
        "virtual table bare unsupported rows",
    ];
    check_omissions(Kind::Sqlite, script, &expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cutover_lists_what_was_created_during_cdc() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::PostgresPrepared; 2], &dir)
        .await
        .expect("available");
    let fixture = CutoverFixture::start(dir, &pair.source.url, &pair.target.url, "", &[]).await;
    fixture.run(&["verify"]).await.expect_ok();
    let late = [
        "CREATE TABLE _customer_new (id int PRIMARY KEY)",
        "CREATE SCHEMA IF NOT EXISTS sterna",
        "CREATE TABLE sterna.birds (id int)",
    ];
    pair.source.exec(&late).await;
    let refused = fixture.run(&["cutover", "--dry-run"]).await;
    assert!(
        refused.code != 0 && refused.stdout.contains("omitted-rows:sterna.birds"),
        "{refused}"
    );
    pair.source.exec(&["DROP SCHEMA sterna CASCADE"]).await;
    let refused = fixture.run(&["cutover", "--dry-run"]).await;
    assert!(
        refused.code != 0 && refused.stdout.contains("unknown-effect:_customer_new"),
        "{refused}"
    );
    let listed = omitted(&fixture.run(&["status", "-o", "json"]).await.json());
    assert_eq!(
        listed,
        [
            "owners and privileges  not_requested behavior",
            "table _customer_new changed_later unknown"
        ]
    );
    pair.source.exec(&["DROP TABLE _customer_new"]).await;
    fixture.until_ready("cutover").await;
    let dir = fixture.complete_with(&[]).await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn another_locale_is_reported_for_a_copy_and_a_restore() {
    let env = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = env.database(Kind::Postgres, "src").await;
    source.script(SHOP).await;
    let (same, name) = (
        env.database(Kind::Postgres, "same").await,
        format!("{}_icu", source.name),
    );
    let create =
        format!("CREATE DATABASE {name} TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'sv'");
    source.exec(&[create]).await;
    let other = source.url.replace(&source.name, &name);
    let archive = format!("file://{}", env.dir.file("archive"));
    Sterna::new(env.dir.path(), &["clone", &source.url, &archive])
        .ok()
        .await;
    for from in [&source.url, &archive] {
        for (to, differs) in [(&same.url, false), (&other, true)] {
            let checked = Sterna::new(env.dir.path(), &["check", from, to, "-o", "json"]);
            let checked = checked.ok().await.json();
            let checks = checked["checks"].as_array().expect("checks");
            let found = checks.iter().find(|check| check["name"] == "locale");
            assert_eq!(
                found.map(|check| check["found"].to_string().contains("'sv'")),
                differs.then_some(true),
                "{checked:#}"
            );
        }
    }
    // In Turkish, `lower` keeps `I` and `i` apart.
    let name = format!("{}_tr", source.name);
    let create =
        format!("CREATE DATABASE {name} TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'tr'");
    source.exec(&[create]).await;
    source
        .script("CREATE TABLE login (name text); CREATE UNIQUE INDEX ON login (lower(name))")
        .await;
    let turkish = source.url.replace(&source.name, &name);
    let copy = Sterna::new(env.dir.path(), &["clone", &source.url, &turkish]);
    let refused = copy.run().await;
    let flag = "add --accept changed-results:login to the command";
    assert!(
        refused.code == 8 && refused.stderr.contains(flag),
        "{refused}"
    );
}
