//! Repair of a table whose indexes were translated from another engine.

use test_support::processes::sterna_command::{Sterna, TestDir};
use test_support::test_env::{Kind, TestEnv};

#[tokio::test(flavor = "multi_thread")]
async fn table_with_a_translated_expression_index_is_repaired() {
    let lab = TestEnv::new(&[Kind::Sqlite, Kind::Postgres])
        .await
        .expect("available");
    let dir = TestDir::new();
    let source = lab.database(Kind::Sqlite, "src").await;
    let target = lab.database(Kind::Postgres, "tgt").await;
    source
        .exec(&[
            "CREATE TABLE item (id integer PRIMARY KEY, v int)",
            "CREATE INDEX next_v ON item (v + 1)",
            "INSERT INTO item VALUES (1, 1)",
        ])
        .await;
    let sterna = |args: &[&str]| Sterna::new(dir.path(), args);
    sterna(&["clone", &source.url, &target.url]).ok().await;
    target.exec(&["UPDATE item SET v = 9"]).await;
    let plan = dir.file("plan.json");
    let verify = sterna(&["verify", &source.url, &target.url, "--plan", &plan]);
    assert_eq!(verify.run().await.code, 10);
    sterna(&["repair", "--plan", &plan]).ok().await;
    assert_eq!(target.query_bool("SELECT v = 1 FROM item").await, Ok(true));
}
