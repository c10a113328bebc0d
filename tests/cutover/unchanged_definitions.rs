//! A failback leaves unchanged definitions alone, and changed ones keep their grants.

use test_support::accounts::use_superuser;
use test_support::processes::sterna_command::{TestDir, short_wait};
use test_support::test_env::Database;
use test_support::wait::until;

use super::engine_pairs::DatabasePair;
use super::fixture::CutoverFixture;
use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::Engine;

async fn check_routines(engine: Engine, dir: TestDir) {
    let Some(pair) = DatabasePair::new([engine; 2], &dir).await else {
        return;
    };
    let (source, target) = (&pair.source, &pair.target);
    // The target lacks this definer, so its copy of `kept` has another one.
    source
        .exec(&[
            "CREATE USER caller",
            "CREATE DEFINER = caller PROCEDURE kept() SELECT 1",
            "CREATE PROCEDURE changed() SELECT 1",
            "GRANT EXECUTE ON PROCEDURE kept TO caller",
            "GRANT EXECUTE ON PROCEDURE changed TO caller WITH GRANT OPTION",
        ])
        .await;
    let grants = query_strings(source, "SHOW GRANTS FOR caller").await;
    let fixture = CutoverFixture::start(dir, &source.url, &target.url, "", &[]).await;
    fixture.until_ready("cutover").await;
    let dry_run = fixture.run(&["cutover", "--dry-run", "-o", "json"]).await;
    assert!(dry_run.stdout.contains("\"definers\""), "{dry_run}");
    fixture.switch("cutover").await;
    target
        .exec(&[
            "DROP PROCEDURE changed",
            "CREATE PROCEDURE changed() SELECT 2",
        ])
        .await;
    fixture.until_ready("reverse").await;
    fixture.switch("reverse").await;
    let routines = "SELECT IF(routine_name = 'kept', definer, routine_definition) FROM \
        information_schema.routines WHERE routine_schema = DATABASE() AND routine_type = 'PROCEDURE' \
        ORDER BY routine_name";
    assert_eq!(
        query_strings(source, routines).await,
        ["SELECT 2", "caller@%"]
    );
    let now = query_strings(source, "SHOW GRANTS FOR caller").await;
    assert!(grants.iter().all(|grant| now.contains(grant)), "{now:?}");
    let dir = fixture.complete().await;
    source
        .exec(&["DROP PROCEDURE kept", "DROP USER caller"])
        .await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_routines_keep_their_definers_and_grants() {
    Box::pin(check_routines(Engine::Mariadb, TestDir::new())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql_routines_keep_their_definers_and_grants() {
    let dir = TestDir::new();
    use_superuser(
        dir.path(),
        "the grants on a routine are read and granted again",
    );
    Box::pin(check_routines(Engine::Mysql9, dir)).await;
}

async fn postgres_access(side: &Database) -> Vec<String> {
    let sql = "SELECT concat_ws(' ', relname, relowner, relacl, attacl) FROM pg_class c JOIN pg_attribute ON \
        attrelid = c.oid AND attnum = 1 WHERE relname IN ('pair', 'totals') UNION ALL SELECT \
        concat_ws(' ', proowner, proacl) FROM pg_proc WHERE proname = 'rate' ORDER BY 1";
    query_strings(side, sql).await
}

#[tokio::test(flavor = "multi_thread")]
async fn recreated_postgres_objects_keep_their_owners_and_grants() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::PostgresPrepared; 2], &dir)
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    let setup = "CREATE VIEW pair AS SELECT 1 AS a, 2 AS b; GRANT SELECT (a, b) ON pair TO pg_monitor; \
        CREATE MATERIALIZED VIEW totals AS SELECT count(*) FROM word; GRANT SELECT ON totals TO pg_monitor; \
        CREATE FUNCTION rate() RETURNS int RETURN 1; REVOKE ALL ON FUNCTION rate FROM PUBLIC; \
        GRANT EXECUTE ON FUNCTION rate TO pg_monitor";
    source.exec(&[setup]).await;
    // The retry of the swap finds its views already dropped.
    let env = [(
        "STERNA_FAULT",
        "join-after-exchange=lose-answer@1".to_owned(),
    )];
    let fixture = CutoverFixture::start(dir, &source.url, &target.url, "", &env).await;
    let before = postgres_access(source).await;
    fixture.switch("cutover").await;
    let deployment = "DROP VIEW pair; CREATE VIEW pair AS SELECT 3 AS a; DROP FUNCTION rate; \
        CREATE FUNCTION rate() RETURNS bigint RETURN 4; ALTER TABLE word ADD luck float DEFAULT random(), \
        DROP CONSTRAINT word_pkey, ADD PRIMARY KEY (word, n)";
    target.exec(&[deployment]).await;
    let reloaded = "SELECT attname::text FROM pg_attribute WHERE attrelid = 'word'::regclass AND attname = 'luck'";
    until("the table to be reloaded", short_wait(), || async {
        query_strings(source, reloaded).await.pop()
    })
    .await;
    fixture.until_ready("reverse").await;
    fixture.switch("reverse").await;
    assert_eq!(
        query_strings(source, "SELECT concat(a, rate()) FROM pair").await,
        ["34"]
    );
    assert_eq!(postgres_access(source).await, before);
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}
