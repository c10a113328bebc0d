//! Values added to a PostgreSQL enum type during CDC, which the WAL does not report. They are added
//! to the target's type, or to the column if the target represents enums differently.

use test_support::oracle::row_diff;
use test_support::test_env::{Database, Kind, TestEnv};

async fn replicate_new_enum_values(to: Kind) -> (TestEnv, Database) {
    let lab = TestEnv::new(&[Kind::Postgres, to])
        .await
        .expect("available");
    let source = lab.database(Kind::Postgres, "labels").await;
    let target = lab.database(to, "labels_copy").await;
    source
        .exec(&[
            "CREATE TYPE mood AS ENUM ('calm')",
            "CREATE TABLE day (id int PRIMARY KEY, mood mood)",
            "INSERT INTO day VALUES (1, 'calm')",
            "CREATE TABLE other (id int PRIMARY KEY)",
        ])
        .await;
    let apply = ["--drift", "apply"];
    lab.follow_until_synced(&source, &target, &apply).await;
    source
        .exec(&[
            "ALTER TYPE mood ADD VALUE 'glad'",
            "INSERT INTO day VALUES (2, 'glad')",
            "INSERT INTO other VALUES (1)",
            "ALTER TABLE day ALTER mood SET DEFAULT 'glad'",
            "ALTER TYPE mood ADD VALUE 'new' BEFORE 'calm'",
        ])
        .await;
    let ended = lab.follow(&source, &target, &apply).args(&["--complete"]);
    // MySQL compares the new labels by alphabet.
    let accept = ["--accept=changed-results:day.mood"];
    ended.args(&accept[..usize::from(to.is_mysql())]).ok().await;
    row_diff::assert_same(&source, &target, &[]).await;
    target.exec(&["INSERT INTO day (id) VALUES (3)"]).await;
    let by_default = "SELECT mood = 'glad' FROM day WHERE id = 3";
    assert_eq!(target.query_bool(by_default).await, Ok(true));
    (lab, target)
}

#[tokio::test(flavor = "multi_thread")]
async fn enum_values_are_added_to_the_postgres_type() {
    let (_lab, target) = replicate_new_enum_values(Kind::Postgres).await;
    let labels = "SELECT string_agg(enumlabel::text, ' ' ORDER BY enumsortorder) = 'new calm glad' FROM pg_enum";
    assert_eq!(target.query_bool(labels).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn enum_values_reach_mariadb() {
    replicate_new_enum_values(Kind::Mariadb).await;
}
