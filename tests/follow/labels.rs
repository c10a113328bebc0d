//! Values added to a PostgreSQL enum type during CDC, which the WAL does not report. They are added
//! to the target's type, or the table is reloaded if the target represents enums differently.

use crate::harness::lab::{Database, Kind, Lab};
use crate::harness::oracle::values;

async fn followed(to: Kind) -> (Lab, Database) {
    let lab = Lab::new(&[Kind::Postgres, to]).await.expect("never off");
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
    lab.follow_a_while(&source, &target, &apply).await;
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
    ended.ok().await;
    values::assert_same(&source, &target, &[]).await;
    target.exec(&["INSERT INTO day (id) VALUES (3)"]).await;
    let by_default = "SELECT mood = 'glad' FROM day WHERE id = 3";
    assert_eq!(target.says(by_default).await, Ok(true));
    (lab, target)
}

#[tokio::test(flavor = "multi_thread")]
async fn labels_come_to_the_type_of_postgres() {
    let (_lab, target) = followed(Kind::Postgres).await;
    let labels = "SELECT string_agg(enumlabel::text, ' ' ORDER BY enumsortorder) = 'new calm glad' FROM pg_enum";
    assert_eq!(target.says(labels).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn labels_come_with_a_new_copy_to_mariadb() {
    followed(Kind::Mariadb).await;
}
