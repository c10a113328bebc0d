//! One assessment lists every value that does not fit, and its job file resolves them.

use test_support::processes::sterna_command::Sterna;
use test_support::test_env::Kind::{Mariadb, Postgres, Sqlite};

use super::fixture::{Migration, TRUNCATE, assert_true, summarize};

#[tokio::test(flavor = "multi_thread")]
async fn written_job_keeps_every_value_of_all_partitions() {
    let source = r"SET sql_mode = '';
        CREATE TABLE post (id int PRIMARY KEY, sent datetime NOT NULL DEFAULT 0, born date, body text);
        INSERT INTO post SELECT seq, IF(seq % 1000 = 0, 0, '2024-03-01'), '2000-01-01', 'text'
            FROM seq_1_to_9000;
        UPDATE post SET born = 0 WHERE id = 1;
        UPDATE post SET born = '1999-00-00', body = 'a\0b' WHERE id = 8999;
        ANALYZE TABLE post";
    let job = Migration::new((Mariadb, source), (Postgres, "")).await;
    let report = job.assess(&["--partition-size", "64KiB"]).await;
    assert_eq!(
        summarize(&report),
        [
            "post.sent zero-date 9",
            "post.born zero-date 2",
            "post.body nul-in-text 1"
        ]
    );
    assert_eq!(
        (&report["exit_code"], &report["data"]["rows"]),
        (&8.into(), &9_000.into())
    );
    assert_eq!(
        report["data"]["findings"][2]["examples"][0]["key"],
        r#"id = "8999""#
    );
    job.env.no_leftovers(&job.target).await;

    // One value changes no type family unless the user chooses that.
    let unedited = job.run_job("check", &["--data", "-o", "json"]).await.json();
    assert_eq!(
        summarize(&unedited),
        ["post.born zero-date 1", "post.body nul-in-text 1"]
    );
    job.enable_choices();
    job.run_job("check", &["--data"]).await.expect_ok();
    job.run_job("clone", &[]).await.expect_ok();
    job.run_job("verify", &[]).await.expect_ok();
    job.target.exec(&["INSERT INTO post (id) VALUES (0)"]).await;
    assert_true(
        &job.target,
        &[
            "count(*) = 10 FROM post WHERE sent = '-infinity'",
            r"born = '1999-00-00' AND body = '\x610062'::bytea FROM post WHERE id = 8999",
        ],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn values_outside_the_sqlite_sample_are_found() {
    let source =
        "CREATE TABLE t (id INTEGER PRIMARY KEY, n INT, at DATETIME, name VARCHAR(3), b BLOB);
        WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 21000)
            INSERT INTO t SELECT i, i, '2024-01-01 00:00:00', 'abc', x'ff' FROM s;
        UPDATE t SET n = 1.5, at = '2024-03-01T10:00:00Z', name = 'abcd', b = 'é' WHERE id = 10300;
        CREATE TABLE parent (code INT PRIMARY KEY); INSERT INTO parent VALUES (1), ('x');
        CREATE TABLE child (code INT REFERENCES parent (code)); INSERT INTO child VALUES (1)";
    let job = Migration::new((Sqlite, source), (Postgres, "")).await;
    assert_eq!(
        summarize(&job.assess(&[]).await),
        [
            "parent.code storage-class 1",
            "t.n storage-class 1",
            "t.at storage-class 1",
            "t.name text-length 1",
            "t.b storage-class 1",
            "child.code foreign-key-type"
        ]
    );
    job.enable_choices();
    job.run_job("clone", &[]).await.expect_ok();
    assert_true(&job.target, &[
        r"(n, at, name, b) = (1.5, timestamp '2024-03-01 10:00', 'abcd', '\xc3a9') FROM t WHERE id = 10300",
        "count(*) = 1 FROM pg_constraint WHERE contype = 'f'",
    ]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_difference_to_an_application_schema_is_named() {
    let source = "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT, seen INT, grace INT, old INT);
        INSERT INTO t VALUES (1, 'abcdef', 1709287200123, 90, 'stray'), (2, 'b', 0, 0, 1);
        CREATE TABLE cache (id INTEGER PRIMARY KEY)";
    let target = "CREATE TABLE t (id int PRIMARY KEY, name varchar(3) NOT NULL UNIQUE,
            seen timestamptz, grace interval, rank int NOT NULL);
        INSERT INTO t VALUES (9, 'own', NULL, NULL, 1); CREATE TABLE search (id int)";
    let job = Migration::new((Sqlite, source), (Postgres, target)).await;
    assert_eq!(
        summarize(&job.assess(&[]).await),
        [
            ". existing-tables",
            "t.old column-not-on-target",
            "t.name text-length 1",
            "t.seen type-cast 2",
            "t.grace type-cast 2",
            "t.rank column-not-on-source 2",
            "cache. table-not-on-target",
            "t.name nullability-differs",
            "t.seen type-differs",
            "t.grace type-differs",
            "t. constraint-not-on-source",
            "search. table-not-on-source",
        ]
    );
    assert_ne!(job.run_job("clone", &[]).await.code, 0);
    assert_true(&job.target, &["name = 'own' FROM t"]).await;
    job.enable_choices();
    job.run_job("clone", &[]).await.expect_ok();
    assert_true(&job.target, &["(name, seen, grace, rank) = ('abc', '2024-03-01 10:00:00.123Z', '90 s', 0) FROM t WHERE id = 1"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_of_existing_columns_are_checked_after_the_rules() {
    let source = "CREATE TABLE t (id int PRIMARY KEY, n int, small int, name text, secret text);
        INSERT INTO t VALUES (1, NULL, 300, '🙂', 'hunter2'), (2, NULL, 300, '🙂', 'hunter2')";
    let target = "CREATE TABLE t (id int PRIMARY KEY, n int NOT NULL, small tinyint,
        name text CHARACTER SET utf8mb3, secret varchar(2))";
    let job = Migration::new((Postgres, source), (Mariadb, target)).await;
    let rule =
        "table=[{name='t', filter='id == 1', column=[{name='secret', mask={redact='xxx'}}]}]";
    let report = job.assess(&[TRUNCATE, ["--set", rule]].concat()).await;
    assert_eq!(
        summarize(&report),
        [
            "t.n not-null 1",
            "t.small out-of-range 1",
            "t.name storage-limit 1",
            "t.secret text-length 1",
            "t.n nullability-differs"
        ]
    );
    assert!(!report.to_string().contains("hunter2"));
}

#[tokio::test(flavor = "multi_thread")]
async fn scan_waits_while_throttling_pauses_it() {
    let job = Migration::new(
        (Sqlite, "CREATE TABLE t (n INT); INSERT INTO t VALUES (1)"),
        (Postgres, ""),
    )
    .await;
    // A job runs until the first answer reaches the leader, so the scan is held until the third
    // call. The command allows the scan from its fifth call.
    let (calls, hold) = (job.env.dir.file("calls"), job.env.dir.file("hold"));
    std::fs::write(&hold, "").expect("writable");
    let count = format!("$(wc -l < {calls})");
    let command = format!(
        "throttle.command=echo >> {calls}; test {count} -lt 3 || rm -f {hold}; test {count} -ge 5"
    );
    let checked = Sterna::new(
        job.env.dir.path(),
        &["check", &job.source.url, &job.target.url],
    )
    .args(&["--data", "-o", "json", "--set", &command])
    .env("STERNA_FAULT", &format!("verify-midway=hold:{hold}"))
    .run()
    .await;
    assert_eq!(checked.json()["data"]["rows"], 1, "{checked}");
    assert!(std::fs::read(calls).expect("the command ran").len() >= 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn advice_of_each_stopped_run_leads_to_success() {
    let source =
        "SET sql_mode = ''; CREATE TABLE t (id int PRIMARY KEY, a date NOT NULL, b date NOT NULL);
        INSERT INTO t VALUES (1, 0, 0)";
    let job = Migration::new((Mariadb, source), (Postgres, "")).await;
    let mut args = vec!["--snapshot", "--target-mode", "recreate"];
    for loss in ["zero-date:t.a", "zero-date:t.b"] {
        let stopped = job.run("clone", &args).await;
        assert!(
            stopped.stderr.contains(loss) && stopped.stderr.contains("check --data"),
            "{stopped}"
        );
        args.extend(["--accept", loss]);
    }
    job.run("clone", &args).await.expect_ok();
    assert_true(&job.target, &["a IS NULL AND b IS NULL FROM t"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn special_numbers_are_kept_as_text() {
    let source = "CREATE TABLE t (n float8, p numeric(5,2));
        INSERT INTO t VALUES ('-0', 'NaN'), (0.30000000000000004, 1.5)";
    let job = Migration::new((Postgres, source), (Sqlite, "")).await;
    assert_eq!(
        summarize(&job.assess(&[]).await),
        ["t.n negative-zero 1", "t.p not-a-number 1"]
    );
    job.enable_choices();
    job.run_job("clone", &[]).await.expect_ok();
    assert_true(
        &job.target,
        &["count(*) = 2 FROM t WHERE n IN ('-0', '0.30000000000000004') AND p IN ('NaN', '1.50')"],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn choices_keep_schema_versions_and_invent_no_keys() {
    let source = "CREATE TABLE alembic_version (v BLOB); INSERT INTO alembic_version VALUES ('old');
        CREATE TABLE search (body TEXT); INSERT INTO search VALUES ('a'), ('b'); CREATE TABLE t (n INT)";
    let target =
        "CREATE TABLE alembic_version (v bytea); INSERT INTO alembic_version VALUES ('own');
        CREATE TABLE search (page int NOT NULL UNIQUE, body text); CREATE TABLE t (n int)";
    let job = Migration::new((Sqlite, source), (Postgres, target)).await;
    // These tables hold data, although their names resemble those of schema history.
    for (side, id) in [(&job.source, 1), (&job.target, 2)] {
        for table in ["block_schema", "migrations"] {
            let create = format!("CREATE TABLE {table} (id int PRIMARY KEY, version text)");
            let insert = format!("INSERT INTO {table} VALUES ({id}, 'a')");
            side.exec(&[create, insert]).await;
        }
    }
    job.assess(&[]).await;
    job.enable_choices();
    job.run_job("clone", &[]).await.expect_ok();
    let expected = [
        "v = 'own' FROM alembic_version",
        "id = 1 FROM block_schema",
        "id = 1 FROM migrations",
    ];
    assert_true(&job.target, &expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_foreign_keys_need_the_privilege_to_disable_them() {
    let tables =
        "CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE child (id int REFERENCES parent)";
    let source = format!("{tables}; INSERT INTO parent VALUES (1); INSERT INTO child VALUES (1)");
    let mut job = Migration::new((Sqlite, &source), (Postgres, "")).await;
    let name = &job.target.name;
    job.target.script(&format!("CREATE ROLE {name} LOGIN; ALTER DATABASE {name} OWNER TO {name}; SET ROLE {name}; {tables}")).await;
    job.target.url = job.target.url.replace("postgres@", &format!("{name}@"));
    let report = job
        .assess(&[TRUNCATE, ["--include-check", "replication-role"]].concat())
        .await;
    assert_eq!(report["failed"], 1, "{report}");
}
