//! Existing target columns whose type would give the source's values another meaning.

use test_support::test_env::{Kind, TestEnv};

use crate::faults::fixture::server_control::query_strings;

#[tokio::test(flavor = "multi_thread")]
async fn a_number_becomes_an_interval_only_if_the_cast_is_accepted() {
    let lab = TestEnv::new(&[Kind::Sqlite, Kind::Postgres])
        .await
        .expect("available");
    let source = lab.database(Kind::Sqlite, "source").await;
    let target = lab.database(Kind::Postgres, "target").await;
    source
        .exec(&[
            "CREATE TABLE probe (id integer PRIMARY KEY, grace bigint)",
            "INSERT INTO probe VALUES (1, 90)",
        ])
        .await;
    target
        .exec(&[
            "CREATE TABLE probe (id int PRIMARY KEY, grace interval)",
            "INSERT INTO probe VALUES (1, '1 day')",
        ])
        .await;
    let clone = || lab.clone(&source, &target, &["--target-mode", "truncate"]);
    let (select, loss) = ("SELECT grace::text FROM probe", "type-cast:probe.grace");

    let refused = clone().run().await;
    assert!(
        refused.code != 0 && refused.stderr.contains(loss),
        "{refused}"
    );
    assert!(refused.stderr.contains("`stored_as`"), "{refused}");
    assert_eq!(query_strings(&target, select).await, ["1 day"]);

    clone().args(&["--accept", loss]).ok().await;
    assert_eq!(query_strings(&target, select).await, ["00:01:30"]);
}
