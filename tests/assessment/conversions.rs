//! Built-in conversions in the copy, verification, CDC and reverse replication.

use test_support::test_env::Kind::{Mariadb, Postgres, Sqlite};
use test_support::test_env::shared_postgres;

use super::fixture::{Migration, TRUNCATE, assert_true, summarize, until_true};

const UNITS: &str = "[[table]]\nname = 't'\ncolumn = [{ name = 'seen', stored_as = 'milliseconds' }, \
                     { name = 'grace', stored_as = 'microseconds' }]";

#[tokio::test(flavor = "multi_thread")]
async fn converted_columns_are_verified_and_repaired() {
    let source = "CREATE TABLE t (id INTEGER PRIMARY KEY, at TEXT, seen INT, grace INT, uid BLOB,
            flag TEXT, doc TEXT, title BLOB, took DATETIME, amount TEXT, ratio REAL);
        WITH RECURSIVE s(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM s WHERE i < 10)
            INSERT INTO t SELECT i, '2024-03-01T12:00:00.5+02:00', -1, 86400000001,
            x'f1c275b9c0f146a8b1c399e269772661', 'Y', '{\"a\": 1}', 'é', '1970-01-03 00:00:05',
            '1.50', 2.0 FROM s";
    let target = "CREATE TABLE t (id int PRIMARY KEY, at timestamptz, seen timestamp, grace interval,
        uid uuid, flag boolean, doc jsonb, title text, took interval, amount numeric(5,2), ratio int)";
    let job = Migration::new((Sqlite, source), (Postgres, target)).await;
    let (from, to) = (&job.source.url, &job.target.url);
    let file = format!(
        "name = 'j'\n[source]\nurl = \"{from}\"\n[target]\nurl = \"{to}\"\nmode = 'truncate'\n{UNITS}"
    );
    std::fs::write(job.job_path(), file).expect("writable");
    let is_converted = "bool_and(at = '2024-03-01 10:00:00.5Z' AND seen = '1969-12-31 23:59:59.999'
        AND grace = '1 day 1 us' AND uid = 'f1c275b9-c0f1-46a8-b1c3-99e269772661' AND flag
        AND doc->>'a' = '1' AND title = 'é' AND took = '2 days 5 s' AND amount = 1.5 AND ratio = 2)
        FROM t";
    job.run_job("clone", &[]).await.expect_ok();
    assert_true(&job.target, &[is_converted]).await;

    let changes = [
        "at = at + '1 us'",
        "seen = seen + '1 us'",
        "grace = '1 day'",
        "uid = gen_random_uuid()",
        "flag = false",
        "doc = '{}'",
        "title = 'e'",
        "took = took + '1 mon'",
        "amount = 1.51",
        "ratio = 3",
    ];
    let updates = changes
        .iter()
        .enumerate()
        .map(|(id, set)| format!("UPDATE t SET {set} WHERE id = {id}"));
    job.target.exec(&Vec::from_iter(updates)).await;
    let plan = job.env.dir.file("plan.json");
    assert_eq!(job.run_job("verify", &["--plan", &plan]).await.code, 10);
    test_support::processes::sterna_command::Sterna::new(
        job.env.dir.path(),
        &["repair", "--plan", &plan],
    )
    .ok()
    .await;
    assert_true(&job.target, &[is_converted]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_iso_text_becomes_a_timestamp() {
    let source =
        "CREATE TABLE t (zoned DATETIME PRIMARY KEY, plain DATETIME, other DATETIME, doc JSON);
        CREATE INDEX by_doc ON t (doc);
        INSERT INTO t VALUES ('2024-03-01 12:00:00.000 +02:00', '2024-03-01T10:00', 'soon', '[]')";
    for to in [Postgres, Mariadb] {
        let job = Migration::new((Sqlite, source), (to, "")).await;
        job.run("clone", &[]).await.expect_ok();
        job.run("verify", &[]).await.expect_ok();
        let instant = if to == Postgres {
            "timestamptz '2024-03-01 10:00Z'"
        } else {
            "plain"
        };
        assert_true(&job.target, &[&format!("zoned = {instant} AND plain = timestamp '2024-03-01 10:00:00' AND other = 'soon' FROM t")]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql_conversions_are_replicated_in_both_directions() {
    if !has_postgis() {
        return;
    }
    let source = "SET sql_mode = '';
        CREATE TABLE t (id binary(16) PRIMARY KEY, flag bit(1), seen bigint, grace bigint,
            sent datetime, place geometry);
        INSERT INTO t VALUES (REPEAT(x'aa', 16), 0, 0, 0, 0, NULL)";
    let target = "CREATE EXTENSION postgis; CREATE TABLE t (id uuid PRIMARY KEY, flag boolean,
        seen timestamptz, grace interval, sent timestamp, place geometry)";
    let job = Migration::new((Mariadb, source), (Postgres, target)).await;
    let live = job
        .follow(
            UNITS,
            &[TRUNCATE, ["--set", "zero_dates=-infinity"]].concat(),
        )
        .await;
    job.source
        .exec(&[
            "UPDATE t SET id = REPEAT(x'bb', 16), flag = 1, seen = 1500, grace = -1,
        place = ST_GeomFromText('POINT(13.4 52.5)', 4326)",
        ])
        .await;
    until_true(
        &job.target,
        "id = repeat('b', 32)::uuid AND flag AND seen = to_timestamp(1.5) AND grace = '-1 us'
        AND sent = '-infinity' AND ST_AsEWKT(place) = 'SRID=4326;POINT(13.4 52.5)' FROM t",
    )
    .await;
    live.switch("cutover").await;
    job.target
        .exec(&[
            "UPDATE t SET flag = false, seen = to_timestamp(7), grace = '1 day',
        place = 'SRID=3857;LINESTRING(0 0,1 2)'",
        ])
        .await;
    until_true(
        &job.source,
        "id = REPEAT(x'bb', 16) AND flag = 0 AND seen = 7000 AND grace = 86400000000 AND sent = 0
        AND ST_SRID(place) = 3857 AND ST_AsText(place) = 'LINESTRING(0 0,1 2)' FROM t",
    )
    .await;
    live.switch("reverse").await;
    job.source.exec(&["UPDATE t SET seen = 9000"]).await;
    until_true(&job.target, "seen = to_timestamp(9) FROM t").await;
    live.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_forms_survive_schema_changes_after_a_cutover() {
    let source = "CREATE TABLE t (id int PRIMARY KEY, seen bigint, grace bigint);
        INSERT INTO t VALUES (1, 0, 0)";
    let target = "CREATE TABLE t (id int PRIMARY KEY, seen timestamptz, grace interval)";
    let job = Migration::new((Mariadb, source), (Postgres, target)).await;
    let options = [&TRUNCATE[..], &["--drift=apply"]].concat();
    let live = job.follow(UNITS, &options).await;
    live.switch("cutover").await;
    job.target
        .exec(&[
            "ALTER TABLE t ADD COLUMN slug varchar(40)",
            "UPDATE t SET seen = to_timestamp(7), grace = '1 s', slug = 'a'",
        ])
        .await;
    let is_replicated = "seen = 7000 AND grace = 1000000 AND slug = 'a' FROM t";
    until_true(&job.source, is_replicated).await;
    job.target
        .exec(&[
            "ALTER TABLE t RENAME COLUMN grace TO timeout",
            "UPDATE t SET timeout = '2 s'",
        ])
        .await;
    until_true(&job.source, "timeout = 2000000 FROM t").await;
    live.until_ready("reverse").await;
    live.switch("reverse").await;
    job.source
        .exec(&["UPDATE t SET seen = 9000, timeout = 3000000"])
        .await;
    let is_replicated = "seen = to_timestamp(9) AND timeout = '3 s' FROM t";
    until_true(&job.target, is_replicated).await;
    job.source
        .exec(&[
            "ALTER TABLE t RENAME COLUMN timeout TO delay",
            "UPDATE t SET delay = 4000000",
        ])
        .await;
    until_true(&job.target, "delay = '4 s' FROM t").await;
    live.until_ready("cutover").await;
    live.switch("cutover").await;
    job.target.exec(&["UPDATE t SET delay = '5 s'"]).await;
    until_true(&job.source, "delay = 5000000 FROM t").await;
    live.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failback_names_added_columns_with_another_notation() {
    let source = "CREATE TABLE t (id int PRIMARY KEY, code char(32));
        INSERT INTO t VALUES (1, REPEAT('a', 32))";
    let target = "CREATE TABLE t (id int PRIMARY KEY, code uuid)";
    let job = Migration::new((Mariadb, source), (Postgres, target)).await;
    let options = [&TRUNCATE[..], &["--drift=apply"]].concat();
    let live = job.follow("", &options).await;
    live.switch("cutover").await;
    job.target
        .exec(&[
            "ALTER TABLE t ADD COLUMN token uuid, ADD COLUMN grace interval",
            "UPDATE t SET token = code, grace = '1 hour'",
        ])
        .await;
    until_true(&job.source, "token IS NOT NULL FROM t").await;
    live.until_ready("reverse").await;
    let output = live.run(&["reverse", "--dry-run"]).await;
    for expected in ["column-notation", "t.token", "t.grace"] {
        assert!(output.stdout.contains(expected), "{output}");
    }
    live.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_conversions_are_reversed_after_a_cutover() {
    let source = "PRAGMA journal_mode = WAL;
        CREATE TABLE t (id BLOB NOT NULL PRIMARY KEY, seen DATETIME, grace INT, took DATETIME);
        INSERT INTO t VALUES (zeroblob(16), 1500, 1, '1970-01-01 00:00:05')";
    let target =
        "CREATE TABLE t (id uuid PRIMARY KEY, seen timestamptz, grace interval, took interval)";
    let job = Migration::new((Sqlite, source), (Postgres, target)).await;
    let live = job.follow(UNITS, &TRUNCATE).await;
    live.switch("cutover").await;
    job.target
        .exec(&["UPDATE t SET seen = to_timestamp(7), grace = '1 s', took = '1 day'"])
        .await;
    until_true(
        &job.source,
        "(id, seen, grace, took) = (zeroblob(16), 7000, 1000000, '1970-01-02 00:00:00') FROM t",
    )
    .await;
    live.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_assessment_expects_a_failback_of_durations() {
    let source = "CREATE TABLE t (id int PRIMARY KEY, took DATETIME);
        INSERT INTO t VALUES (1, '1970-01-01 00:00:05.120000')";
    let target = "CREATE TABLE t (id bigint PRIMARY KEY, took interval)";
    let job = Migration::new((Sqlite, source), (Postgres, target)).await;
    let report = job.assess(&TRUNCATE).await;
    assert!(!report.to_string().contains("no-failback"), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn text_goes_into_a_json_column_of_mariadb_and_back() {
    let source = r#"PRAGMA journal_mode = WAL;
        CREATE TABLE t (id INTEGER PRIMARY KEY, doc TEXT NOT NULL);
        INSERT INTO t VALUES (1, '{"a":  1}')"#;
    let target = "CREATE TABLE t (id bigint PRIMARY KEY, doc json NOT NULL)";
    let job = Migration::new((Sqlite, source), (Mariadb, target)).await;
    let live = job.follow("", &TRUNCATE).await;
    live.switch("cutover").await;
    assert_true(&job.target, &[r#"doc = '{"a":  1}' FROM t"#]).await;
    job.target.exec(&["UPDATE t SET doc = '[2,  3]'"]).await;
    until_true(&job.source, "doc = '[2,  3]' FROM t").await;
    live.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn casts_convert_values_and_defaults_in_new_tables() {
    if !has_postgis() {
        return;
    }
    let source = "CREATE TABLE t (id binary(16), flag bit(1) DEFAULT 1, area polygon, spot point);
        INSERT INTO t VALUES (REPEAT(x'aa', 16), 0, ST_GeomFromText('POLYGON((0 0,2 0,2 2,0 0))'),
            POINT(13.4, 52.5));
        CREATE VIEW v AS SELECT id, flag FROM t";
    let job = Migration::new((Mariadb, source), (Postgres, "CREATE EXTENSION postgis")).await;
    let casts = [
        "--cast=binary(16)=uuid",
        "--cast=bit(1)=boolean",
        "--cast=point=geography(Point,4326)",
    ];
    assert_eq!(
        summarize(&job.assess(&casts).await),
        ["t.area geometry-as-bytes"]
    );
    job.enable_choices();
    job.run_job("clone", &[]).await.expect_ok();
    job.run_job("verify", &[]).await.expect_ok();
    assert_true(
        &job.target,
        &[
            "id = repeat('a', 32)::uuid AND NOT flag FROM v",
            "ST_Area(area) = 2 AND ST_Y(spot::geometry) = 52.5 FROM t",
        ],
    )
    .await;
    job.target.exec(&["INSERT INTO t DEFAULT VALUES"]).await;
    assert_true(&job.target, &["flag FROM t WHERE id IS NULL"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_json_is_reported_and_arrives_as_text() {
    let source = "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1);
        ALTER TABLE t ADD doc json NOT NULL; INSERT INTO t VALUES (2, '{}')";
    let job = Migration::new((Mariadb, source), (Postgres, "")).await;
    assert_eq!(summarize(&job.assess(&[]).await), ["t.doc storage-limit 1"]);
    job.enable_choices();
    job.run_job("clone", &[]).await.expect_ok();
    assert_true(&job.target, &["doc = '' FROM t WHERE id = 1"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sql_ascii_text_is_decoded_in_the_copy_and_in_cdc() {
    for to in [Postgres, Sqlite] {
        let job = Migration::new((Postgres, ""), (to, "")).await;
        let name = &job.source.name;
        shared_postgres().sql("postgres", &format!("DROP DATABASE {name}; CREATE DATABASE {name} TEMPLATE template0 ENCODING 'SQL_ASCII' LOCALE 'C'"));
        job.source
            .script(
                r"CREATE TABLE t (name text PRIMARY KEY, n int) PARTITION BY HASH (name);
            CREATE TABLE part PARTITION OF t FOR VALUES WITH (MODULUS 1, REMAINDER 0);
            INSERT INTO t VALUES (E'caf\xe9', 1), (E'th\xc3\xa9', 1)",
            )
            .await;
        let found = summarize(&job.assess(&[]).await);
        assert!(
            matches!(&found[..], [only] if only.ends_with(".name invalid-text 1")),
            "{found:?}"
        );
        let live = job
            .follow("", &["--source-encoding", "utf-8,win1252"])
            .await;
        job.source
            .script(r"UPDATE t SET n = 2; INSERT INTO t VALUES (E'\x80', 2)")
            .await;
        until_true(
            &job.target,
            "count(*) = 3 FROM t WHERE n = 2 AND name IN ('café', 'thé', '€')",
        )
        .await;
        let refused = live.run(&["cutover", "--dry-run"]).await;
        assert!(
            refused.code != 0 && refused.to_string().contains("--no-reverse"),
            "{refused}"
        );
        live.complete().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn accepted_cast_leaves_other_notations_to_the_server() {
    let source = "CREATE TABLE t (day TEXT); INSERT INTO t VALUES ('March 1, 2024')";
    let job = Migration::new((Sqlite, source), (Postgres, "CREATE TABLE t (day date)")).await;
    assert_eq!(
        summarize(&job.assess(&TRUNCATE).await)[0],
        "t.day invalid-value 1"
    );
    job.run_job("clone", &["--accept", "type-cast:t.day"])
        .await
        .expect_ok();
    assert_true(&job.target, &["day = '2024-03-01' FROM t"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn iso_timestamps_that_were_copied_as_text_still_verify() {
    let table =
        |name| format!("CREATE TABLE t (at {name}); INSERT INTO t VALUES ('2024-03-01T10:00Z')");
    let job = Migration::new((Sqlite, &table("DATETIME")), (Postgres, &table("text"))).await;
    job.run("verify", &[]).await.expect_ok();
}

/// Returns whether PostGIS is installed, and reports a skip otherwise.
fn has_postgis() -> bool {
    let query = "SELECT count(*) FROM pg_available_extensions WHERE name = 'postgis'";
    let is_installed = shared_postgres().sql("postgres", query).trim() == "1";
    if !is_installed {
        test_support::skip::report_skip("PostGIS is not installed");
    }
    is_installed
}

#[tokio::test(flavor = "multi_thread")]
async fn a_unit_is_offered_for_times_that_go_into_an_existing_integer() {
    let source = "CREATE TABLE t (k varchar(9) PRIMARY KEY, took interval, at timestamptz);
        INSERT INTO t VALUES ('a', '5 s', '1970-01-01 00:01Z')";
    let target = "CREATE TABLE t (k varchar(9) NOT NULL PRIMARY KEY, took bigint, at bigint)";
    for to in [Sqlite, Mariadb] {
        let job = Migration::new((Postgres, source), (to, target)).await;
        let findings = summarize(&job.assess(&TRUNCATE).await).join(", ");
        assert!(!findings.contains("rowid"), "{findings}");
        assert_ne!(job.run_job("clone", &[]).await.code, 0, "{findings}");
        job.enable_choices();
        job.run_job("clone", &[]).await.expect_ok();
        assert_true(&job.target, &["took = 5 AND at = 60 FROM t"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn characters_with_two_codes_are_converted_outside_keys() {
    let source = "CREATE TABLE t (id int PRIMARY KEY, price varchar(9) CHARSET sjis, sign text CHARSET cp932);
        INSERT INTO t VALUES (1, X'5C313F', X'8790')";
    let is_converted =
        "count(*) = 2 FROM t WHERE id < 3 AND price = chr(92) || '1?' AND sign = '≒'";
    let job = Migration::new((Mariadb, source), (Postgres, "")).await;
    assert_eq!(job.assess(&[]).await["data"]["rows"], 1);
    let live = job.follow("", &[]).await;
    let insert = "INSERT INTO t VALUES (2, X'5C313F', X'8790')";
    job.source.exec(&[insert]).await;
    until_true(&job.target, is_converted).await;
    live.complete().await;

    // The first code has no character, and the other two codes have the same one.
    for (table, rows) in [
        (
            "unmapped (v varchar(9) CHARSET sjis)",
            "unmapped VALUES (X'5C8740')",
        ),
        (
            "merged (v varchar(9) CHARSET sjis PRIMARY KEY)",
            "merged VALUES (X'5C'), (X'815F')",
        ),
    ] {
        let script = format!("CREATE TABLE {table}; INSERT INTO {rows}");
        let source = job.env.database(Mariadb, "refused").await;
        source.script(&script).await;
        let target = job.env.database(Postgres, "refused_copy").await;
        let refused = job.env.clone(&source, &target, &[]).run().await;
        assert!(
            refused.code != 0 && refused.stderr.contains("ST4002"),
            "{refused}"
        );
    }
}
