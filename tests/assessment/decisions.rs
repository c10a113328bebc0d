//! The assessment asks once per kind, and activates what preserves the application's behavior.

use serde_json::Value;
use test_support::test_env::Kind::{Mariadb, Postgres, Sqlite};

use super::fixture::{Migration, assert_true};

/// Lists a report's decisions as `code fix|choice|note subjects`.
fn decisions(report: &Value) -> Vec<String> {
    let line = |decision: &Value| {
        let kind = match (
            decision["is_active"] == true,
            decision["settings"][0].is_null(),
        ) {
            (true, _) => "fix",
            (false, false) => "choice",
            (false, true) => "note",
        };
        format!("{} {kind} {}", decision["code"], decision["subjects"]).replace(['"', '[', ']'], "")
    };
    report["data"]["decisions"]
        .as_array()
        .expect("a list")
        .iter()
        .map(line)
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn written_job_preserves_behavior_and_a_plain_clone_warns() {
    let source = "CREATE TABLE t (id int PRIMARY KEY, live bool DEFAULT true, seen bit(1),
            stars tinyint(1), level tinyint(1) DEFAULT 3, name varchar(9) UNIQUE, at datetime,
            twice int AS (stars * 2) STORED, sum bigint AS (crc32(at)) VIRTUAL);
        INSERT INTO t (id, seen, stars, level, name) SELECT seq, 0, 1, 1, seq FROM seq_1_to_5000;
        UPDATE t SET stars = 2, name = 'Ann' WHERE id = 4999; ANALYZE TABLE t";
    let job = Migration::new((Mariadb, source), (Postgres, "")).await;
    let accept = "--accept=changed-results:t.sum";
    let report = job.assess(&["--partition-size", "64KiB", accept]).await;
    assert_eq!(report["exit_code"], 0);
    assert_eq!(
        decisions(&report),
        [
            "boolean fix t.live,t.seen",
            "generated-column note t.sum",
            "omitted-definition note generated column t.sum",
        ]
    );
    let cloned = job.run_job("clone", &[]).await;
    assert!(
        cloned.code == 0 && !cloned.stderr.contains("--write-job"),
        "{cloned}"
    );
    assert_true(
        &job.target,
        &["live AND NOT seen AND (stars, level, twice) = (2, 1, 4) FROM t WHERE name = 'ann'"],
    )
    .await;

    let plain = job
        .run("clone", &["--target-mode", "recreate", accept])
        .await;
    assert!(
        plain.code == 0 && plain.stderr.contains("--write-job"),
        "{plain}"
    );
    assert_true(&job.target, &["bool_and(live = 1) FROM t"]).await;

    job.source
        .exec(&["CREATE TABLE schema_migrations (version int PRIMARY KEY)"])
        .await;
    let managed = job
        .run(
            "check",
            &["--data", "-o", "json", "--target-mode", "recreate"],
        )
        .await;
    let found = decisions(&managed.json());
    let expected = "own-schema note schema_migrations";
    assert!(found.iter().any(|line| line == expected), "{found:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn own_schema_needs_a_time_zone_and_rounding() {
    let source = "CREATE TABLE t (id int PRIMARY KEY, a datetime, b datetime(6), f float);
        INSERT INTO t VALUES (1, '2024-03-01 09:00', NULL, 1.1)";
    let target = "CREATE TABLE t (id int PRIMARY KEY, a timestamptz, b timestamptz(0), f float8)";
    let job = Migration::new((Mariadb, source), (Postgres, target)).await;
    assert_eq!(
        decisions(&job.assess(&[]).await),
        [
            "existing-tables fix the job",
            "time-zone choice t.a,t.b",
            "float-digits fix t.f",
            "precision note t.b",
            "reverse-rounding fix t.a,t.b,t.f",
        ]
    );
    job.enable_choices();
    let again = job.run_job("check", &["--data", "-o", "json"]).await;
    assert_eq!(decisions(&again.json()), ["precision note t.b"]);
    job.run_job("clone", &["--time-zone", "Asia/Tokyo"])
        .await
        .expect_ok();
    assert_true(&job.target, &["a = '2024-03-01 00:00Z' AND f = 1.1 FROM t"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_with_a_drawback_are_choices() {
    let source = "CREATE TABLE t (flag BOOLEAN, name TEXT COLLATE NOCASE UNIQUE, a TEXT, b TEXT);
        INSERT INTO t VALUES ('t', 'É', char(97, 0), char(0)), ('f', 'é', '', '');
        CREATE TABLE u (day DATE, ok BOOLEAN); INSERT INTO u VALUES ('2024-01-01', 1), ('', 2)";
    let job = Migration::new((Sqlite, source), (Postgres, "")).await;
    let folded = job.run("check", &["--data"]).await;
    assert!(
        folded.code != 0 && folded.stdout.contains("unique key"),
        "{folded}"
    );
    let report = job.assess(&["--case-insensitive=off"]).await;
    assert_eq!(
        decisions(&report),
        [
            "nul-in-text choice t.a,t.b",
            "type-change choice t.a,t.b",
            "boolean-words choice t.flag",
            "case-insensitive note t.name",
            "declared-type note u.day,u.ok",
            "like-case note t.flag,t.name,t.a,t.b,u.day",
            "replica-identity fix t,u",
        ]
    );
    assert_eq!(report["data"]["decisions"][2]["prevents_failback"], true);
    let text = std::fs::read_to_string(job.job_path()).expect("written");
    assert_eq!(text.matches("DECIDE:").count(), 1, "{text}");
    std::fs::write(job.job_path(), text.replacen("#\"nul-", "\"nul-", 1)).expect("writable");
    job.run_job("clone", &[]).await.expect_ok();
    assert_true(&job.target, &["a || b = 'a' FROM t WHERE name = 'É'"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn search_indexes_are_left_to_the_application() {
    let source =
        "CREATE TABLE t (id INTEGER PRIMARY KEY); CREATE VIRTUAL TABLE words USING fts5(body);
        CREATE TABLE entry (body TEXT, norm REAL); INSERT INTO entry VALUES ('a', 1)";
    let target = "CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE entry (body tsvector)";
    let job = Migration::new((Sqlite, source), (Postgres, target)).await;
    assert_eq!(
        decisions(&job.assess(&[]).await),
        [
            "existing-tables fix the job",
            "search-index choice entry,words"
        ]
    );
    job.enable_choices();
    job.run_job("clone", &[]).await.expect_ok();
    assert_true(&job.target, &["count(*) = 0 FROM entry"]).await;
}
