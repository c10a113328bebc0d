//! The SQL file of the definitions that a job leaves behind.

use test_support::processes::sterna_command::{Sterna, read_lossy};
use test_support::test_env::{Kind, TestEnv};

use super::{copy, count};

const SCHEMA: &str = "
    CREATE TYPE mood AS ENUM ('glad');
    CREATE FUNCTION secret(x int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN\nRETURN x; END';
    CREATE TABLE t (id int PRIMARY KEY, a int DEFAULT secret(1) CHECK (secret(a) > 0), b int,
        g int GENERATED ALWAYS AS (secret(id)) STORED);
    CREATE INDEX by_secret ON t (secret(b));
    CREATE TABLE parts (id int PRIMARY KEY) PARTITION BY RANGE (id);
    CREATE VIEW \"v\nDROP TABLE t;\" AS SELECT secret(2);
    CREATE VIEW fine AS SELECT id FROM t;";

#[tokio::test(flavor = "multi_thread")]
async fn one_harmless_file_has_every_omitted_definition() {
    let env = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let (source, target) = (
        env.database(Kind::Postgres, "src").await,
        env.database(Kind::Sqlite, "tgt").await,
    );
    source.script(SCHEMA).await;
    let planned = env.dir.file("planned.sql");
    let accept = "--accept=omitted-integrity:t_a_check on t";
    let writes = "--accept=changed-results:t.[ag]";
    Sterna::new(
        env.dir.path(),
        &[
            "plan",
            &source.url,
            &target.url,
            "--not-migrated",
            &planned,
            accept,
            writes,
        ],
    )
    .ok()
    .await;
    let report = copy(&env, &source, &target, &[accept, writes]).await;
    let text = read_lossy(
        report["report"]["not_migrated_file"]
            .as_str()
            .expect("a path")
            .as_ref(),
    );
    assert_eq!(text, read_lossy(planned.as_ref()));
    for part in [
        "'glad'",
        "RETURN x;",
        "DEFAULT secret(1)",
        "secret(a)",
        "secret(b)",
        "secret(id)",
        "PARTITION BY RANGE",
        "SELECT secret(2)",
    ] {
        assert!(text.contains(part), "{part} is missing from {text}");
    }
    assert!(!text.contains("view fine"), "{text}");
    target.script(&text).await;
    assert_eq!(count(&target, "t").await, 0);

    let again = [
        "--target-mode",
        "recreate",
        "--not-migrated",
        &planned,
        accept,
        writes,
    ];
    assert_eq!(
        copy(&env, &source, &target, &again).await["report"]["not_migrated_file"],
        planned
    );
    let edited = text.replace("-- RETURN", "RETURN");
    std::fs::write(&planned, &edited).expect("written");
    assert_eq!(env.clone(&source, &target, &again).run().await.code, 2);
    assert_eq!(read_lossy(planned.as_ref()), edited);
}
