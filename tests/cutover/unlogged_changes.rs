//! Cutover after source changes that the change log does not record: new constraints, a new view, a
//! dropped table and large objects. The job has too many tables to verify while writes are blocked.

use test_support::accounts::use_superuser;
use test_support::processes::sterna_command::TestDir;
use test_support::servers::postgres::bin_dir;

use super::engine_pairs::{DatabasePair, EXIT_ABORTED, INITIAL_LAST_ID};
use super::fixture::CutoverFixture;
use crate::faults::fixture::server_control::{HeldSession, query_strings};
use crate::faults::fixture::server_pool::Engine;

/// Returns hook settings that write a large object on the active side just before writes are
/// blocked.
fn hold_hook() -> String {
    let psql = bin_dir().join("psql").display().to_string();
    let sql = "SELECT lo_from_bytea(9000 + $STERNA_ROUND, 'last')";
    let shell =
        format!("PGPASSWORD=$TEST_DATABASE_PASSWORD {psql} -X \"$STERNA_URL\" -c \"{sql}\"");
    let hold = format!("{{ exec = [\"sh\", \"-c\", {shell:?}], timeout = \"120s\" }}");
    format!("hold = {hold}\nrelease = {{ exec = [\"true\"] }}\n")
}

/// Asserts that one refusal lists both obstacles: the tables are unverified, and another session is
/// writing to the target.
async fn assert_all_obstacles_listed(fixture: &CutoverFixture, pair: &DatabasePair) {
    let mut writer = HeldSession::connect(&pair.target).await;
    for sql in ["BEGIN", "INSERT INTO t1 VALUES (1, 1)"] {
        writer.run(sql).await.expect("writes are not blocked yet");
    }
    let refused = fixture.run(&["cutover", "--yes"]).await;
    writer.close().await;
    assert_eq!(refused.code, EXIT_ABORTED, "{refused}");
    for named in ["have not been verified", "other-writers"] {
        assert!(refused.stderr.contains(named), "{named}: {refused}");
    }
}

/// Asserts that a definition which prevents the cutover has a remedy, and corrects it by hand.
async fn assert_reload_is_advised(fixture: &CutoverFixture, pair: &DatabasePair) {
    pair.target
        .exec(&["ALTER TABLE t4 ALTER n SET NOT NULL"])
        .await;
    fixture.run(&["verify"]).await;
    let refused = fixture.run(&["cutover", "--yes"]).await;
    assert_eq!(refused.code, EXIT_ABORTED, "{refused}");
    assert!(refused.stderr.contains("-t 't4'"), "{refused}");
    pair.target
        .exec(&["ALTER TABLE t4 ALTER n DROP NOT NULL"])
        .await;
}

async fn check_unlogged_changes() {
    let dir = TestDir::new();
    let engines = [Engine::PostgresPrepared; 2];
    let pair = DatabasePair::new(engines, &dir).await.expect("available");
    let (source, target) = (&pair.source, &pair.target);
    let more = (0..8).map(|no| format!("CREATE TABLE t{no} (id serial PRIMARY KEY, n int)"));
    source.exec(&more.collect::<Vec<_>>()).await;
    source
        .exec(&["ALTER TABLE t0 ADD CONSTRAINT of_t3 FOREIGN KEY (n) REFERENCES t3"])
        .await;
    let (urls, options) = ((&*source.url, &*target.url), ["--drift", "apply"]);
    let fixture = CutoverFixture::start_with(dir, urls, &hold_hook(), &[], &options).await;
    assert_all_obstacles_listed(&fixture, &pair).await;
    assert_reload_is_advised(&fixture, &pair).await;
    let changes = [
        "DROP TABLE t0",
        "ALTER TABLE t1 ADD CONSTRAINT one_each UNIQUE (n)",
        "ALTER TABLE t2 ADD CONSTRAINT of_t1 FOREIGN KEY (n) REFERENCES t1 (n)",
        "CREATE VIEW recent AS SELECT * FROM bill",
        "SELECT setval('t7_id_seq', 70)",
    ];
    source.exec(&changes).await;
    let is_known = |status: &serde_json::Value| status["notes"].to_string().contains("t0");
    fixture
        .until("the dropped table to be reported", is_known)
        .await;
    let last = pair.run_writes(source, INITIAL_LAST_ID).await;
    // Verification reports the missing constraints, but they do not block a cutover.
    let compared = fixture.run(&["verify"]).await;
    assert!(
        compared.stdout.contains("schema: 2 differences"),
        "{compared}"
    );
    let dry_run = fixture.run(&["cutover", "--dry-run"]).await;
    dry_run.expect_ok();
    for applied in ["view recent", "of_t3"] {
        let is_warning = |line: &str| line.starts_with("WARN") && line.contains(applied);
        assert!(!dry_run.stdout.lines().any(is_warning), "{dry_run}");
    }
    fixture.switch("cutover").await;
    let keys = "SELECT conname::text FROM pg_constraint WHERE conname IN ('one_each', 'of_t1', 'of_t3') AND convalidated";
    assert_eq!(query_strings(target, keys).await.len(), 2);
    let view = "SELECT viewname::text FROM pg_views WHERE schemaname = 'public'";
    assert_eq!(query_strings(target, view).await, ["recent"]);
    assert_eq!(
        query_strings(target, "SELECT nextval('t7_id_seq')::text").await,
        ["71"]
    );
    let status = fixture.run(&["status"]).await;
    assert!(!status.stdout.contains("view recent"), "{status}");
    let last = pair.run_writes(target, last).await;
    // Failback relies on the same verification run.
    fixture.switch("reverse").await;
    pair.run_writes(source, last).await;
    let blobs =
        "SELECT oid || encode(lo_get(oid), 'escape') FROM pg_largeobject_metadata ORDER BY oid";
    for side in [source, target] {
        assert_eq!(query_strings(side, blobs).await, ["9001last", "9002last"]);
    }
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn cutover_migrates_or_reports_unlogged_changes() {
    Box::pin(check_unlogged_changes()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_audit_event_trigger_records_only_the_ddl_of_users() {
    let dir = TestDir::new();
    use_superuser(dir.path(), "only a superuser can create an event trigger");
    let engines = [Engine::PostgresPrepared; 2];
    let pair = DatabasePair::new(engines, &dir).await.expect("available");
    let (source, target) = (&pair.source, &pair.target);
    source
        .exec(&[
            "CREATE TABLE audit (id serial PRIMARY KEY, tag text)",
            "CREATE FUNCTION audit() RETURNS event_trigger LANGUAGE plpgsql AS \
         'BEGIN INSERT INTO public.audit (tag) VALUES (tg_tag); END'",
            "SELECT lo_from_bytea(1, 'gone'), lo_from_bytea(2, 'old'), lo_from_bytea(3, 'old')",
            "CREATE TABLE docs (body oid)",
            "CREATE FOREIGN DATA WRAPPER w; CREATE SERVER s FOREIGN DATA WRAPPER w",
            "CREATE FOREIGN TABLE far (a int) SERVER s; CREATE VIEW near AS TABLE far",
            "CREATE EVENT TRIGGER audit ON ddl_command_end EXECUTE FUNCTION audit()",
        ])
        .await;
    let fixture =
        CutoverFixture::start_with(dir, (&*source.url, &*target.url), "", &[], &["-x", "docs"])
            .await;
    let triggers = "SELECT count(*)::text FROM pg_event_trigger";
    assert_eq!(query_strings(target, triggers).await, ["0"]);
    fixture.switch("cutover").await;
    target
        .exec(&[
            "ALTER FOREIGN TABLE far ADD b numeric(4, 2), ADD c int",
            "SELECT lo_unlink(1), lo_put(2, 0, 'new')",
        ])
        .await;
    // The excluded table's application still uses the source.
    source.exec(&["SELECT lo_put(3, 0, 'own')"]).await;
    fixture.switch("reverse").await;
    let dir = fixture.complete().await;
    assert_eq!(
        query_strings(source, "SELECT encode(lo_get(3), 'escape')").await,
        ["own"]
    );
    let contents = "SELECT tag FROM audit UNION ALL SELECT encode(lo_get(oid), 'escape') FROM \
                    pg_largeobject_metadata WHERE oid < 3";
    for side in [source, target] {
        assert_eq!(
            query_strings(side, contents).await,
            ["ALTER FOREIGN TABLE", "new"]
        );
        side.exec(&["SELECT (NULL::far).c"]).await;
    }
    pair.tear_down().await;
    drop(dir);
}
