//! The `using` clauses and `time_zone`, judged by PostgreSQL's own time zone rules.

use test_support::processes::sterna_command::Sterna;
use test_support::test_env::Kind::{Mariadb, Postgres, Sqlite};
use test_support::test_env::shared_postgres;

use super::fixture::{Migration, assert_true, until_true};

const NEW_YORK: [&str; 2] = ["--time-zone", "America/New_York"];

#[tokio::test(flavor = "multi_thread")]
async fn conversions_hold_in_cdc_schema_changes_and_failback() {
    let source = "SET sql_mode = '';
        CREATE TABLE t (at datetime PRIMARY KEY, sent datetime, logged datetime, ratio float,
            address int unsigned, seen int);
        INSERT INTO t VALUES ('2024-07-01 12:00', 0, '2024-07-01 12:00', 1.1, 3232235777, 1)";
    let rules = "[[table]]\nname = 't'\ncolumn = [{ name = 'logged', time_zone = 'UTC' }, \
                 { name = 'address', cast = 'inet' }, { name = 'seen', stored_as = 'seconds' }]";
    let options = [
        NEW_YORK,
        ["--cast", "datetime=timestamptz(0)"],
        ["--cast", "float=double precision using shortest_decimal"],
        ["--set", "zero_dates=-infinity"],
        ["--drift", "apply"],
    ];
    let job = Migration::new((Mariadb, source), (Postgres, "")).await;
    let live = job.follow(rules, &options.concat()).await;
    let changes = [
        "ALTER TABLE t ADD due datetime NOT NULL DEFAULT '2030-01-01 00:00:00'",
        "UPDATE t SET at = '2024-01-01 12:00'",
    ];
    job.source.exec(&changes).await;
    let is_converted = "bool_and(at = '2024-01-01 17:00Z' AND sent = '-infinity' AND ratio = 1.1
        AND logged = '2024-07-01 12:00Z' AND address = '192.168.1.1' AND due = '2030-01-01 05:00Z') FROM t";
    until_true(&job.target, is_converted).await;

    live.switch("cutover").await;
    let changes = [
        "ALTER TABLE t ADD paid timestamptz",
        "UPDATE t SET at = '2024-08-01 04:00Z', ratio = 0.3, address = '10.0.0.1', due = DEFAULT,
            seen = to_timestamp(7.2), paid = '2024-08-01 04:00Z'",
    ];
    job.target.exec(&changes).await;
    let is_restored = "min(at = '2024-08-01' AND sent = 0 AND logged = '2024-07-01 12:00' AND paid = at
        AND ratio = CAST(0.3 AS FLOAT) AND address = 167772161 AND due = '2030-01-01' AND seen = 7) FROM t";
    until_true(&job.source, is_restored).await;

    live.switch("reverse").await;
    job.source.exec(&["UPDATE t SET paid = '2025-01-01'"]).await;
    until_true(&job.target, "paid = '2025-01-01 05:00Z' FROM t").await;
    live.switch("cutover").await;
    job.target.exec(&["UPDATE t SET paid = at"]).await;
    until_true(&job.source, is_restored).await;
    live.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn skipped_local_time_needs_acceptance() {
    let source = "CREATE TABLE t (at DATETIME NOT NULL PRIMARY KEY, iso TEXT, wall TEXT);
        INSERT INTO t SELECT column1, '2024-07-01T12:00', column1 FROM (VALUES ('2024-03-10 02:30:00'),
            ('2024-07-01 12:00:00.500000'), ('0001-01-01 00:00:00'), ('9999-12-31 23:59:59'))";
    let target = "CREATE TABLE t (at timestamptz PRIMARY KEY, iso timestamptz, wall timestamp)";
    let job = Migration::new((Sqlite, source), (Postgres, target)).await;
    let mode = ["--target-mode", "truncate"];
    let accept = ["--accept", "number-range:t.at"];
    let refused = job.run("clone", &[NEW_YORK, mode].concat()).await;
    assert!(
        refused.code != 0 && refused.stderr.contains(accept[1]),
        "{refused}"
    );
    job.run("clone", &[NEW_YORK, mode, accept].concat())
        .await
        .expect_ok();
    let is_converted = "count(*) = 4 AND bool_and(at = wall AT TIME ZONE 'America/New_York'
        AND iso = '2024-07-01 16:00Z') FROM t";
    assert_true(&job.target, &[is_converted]).await;

    // With the default mapping, a repair would write unconverted times.
    let unmapped = job.run("verify", &NEW_YORK).await;
    assert!(
        unmapped.code == 10 && unmapped.stdout.contains("not compared"),
        "{unmapped}"
    );

    job.target
        .exec(&["UPDATE t SET at = wall AT TIME ZONE 'UTC'"])
        .await;
    let plan = job.env.dir.file("plan.json");
    let verified = job
        .run(
            "verify",
            &[NEW_YORK, mode, accept, ["--plan", &plan]].concat(),
        )
        .await;
    assert_eq!(verified.code, 10, "{verified}");
    Sterna::new(job.env.dir.path(), &["repair", "--plan", &plan])
        .ok()
        .await;
    assert_true(&job.target, &[is_converted]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn count_of_seconds_is_verified_against_microseconds() {
    let source = "CREATE TABLE t (at INT); INSERT INTO t VALUES (7)";
    let target = "CREATE TABLE t AS SELECT to_timestamp(7) AS at";
    let job = Migration::new((Sqlite, source), (Postgres, target)).await;
    let (from, to) = (&job.source.url, &job.target.url);
    let file = format!(
        "name = 'j'\n[source]\nurl = \"{from}\"\n[target]\nurl = \"{to}\"\n\
         [[table]]\nname = 't'\ncolumn = [{{ name = 'at', stored_as = 'seconds' }}]"
    );
    std::fs::write(job.job_path(), file).expect("writable");
    job.run_job("verify", &[]).await.expect_ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn own_column_keeps_its_zone_when_the_precision_changes() {
    let source = "CREATE TABLE t (id int PRIMARY KEY, at datetime)";
    let target = "CREATE TABLE t (id int PRIMARY KEY, at timestamptz)";
    let job = Migration::new((Mariadb, source), (Postgres, target)).await;
    let options = [
        NEW_YORK,
        ["--target-mode", "truncate"],
        ["--drift", "apply"],
    ];
    let live = job.follow("", &options.concat()).await;
    let changes = [
        "ALTER TABLE t MODIFY at datetime(3)",
        "INSERT INTO t VALUES (1, '2024-01-01 12:00:00.5')",
    ];
    job.source.exec(&changes).await;
    until_true(&job.target, "at = '2024-01-01 17:00:00.5Z' FROM t").await;
    live.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_outside_utc_needs_a_decision_for_affected_columns() {
    let source = "CREATE TABLE shifted (at timestamptz); INSERT INTO shifted VALUES ('2024-01-01 00:00Z');
        CREATE TABLE filled (at timestamp DEFAULT CURRENT_TIMESTAMP); CREATE TABLE plain (at timestamp);
        CREATE TABLE dated (day date DEFAULT CURRENT_DATE); CREATE TABLE shown (day date);
        CREATE VIEW today AS SELECT day FROM shown WHERE day = CURRENT_DATE";
    let job = Migration::new((Postgres, source), (Mariadb, "")).await;
    let name = &job.source.name;
    let set_zone = format!("ALTER DATABASE {name} SET TimeZone = 'Asia/Tokyo'");
    shared_postgres().sql("postgres", &set_zone);
    let clone = async |args: &[&str]| {
        let command = job.env.clone(&job.source, &job.target, args);
        command.run().await
    };
    for (table, words) in [
        ("shifted", ["ST1009", "--time-zone"]),
        ("filled", ["ST2011", "changed-results:"]),
        ("dated", ["ST2011", "changed-results:dated.day"]),
        ("shown", ["ST2011", "changed-results:today"]),
    ] {
        let refused = clone(&["-t", table]).await;
        assert!(
            words.iter().all(|word| refused.stderr.contains(word)),
            "{refused}"
        );
    }
    let is_empty = "count(*) = 0 FROM information_schema.tables
        WHERE table_schema = DATABASE() AND table_name IN ('shifted', 'filled')";
    assert_true(&job.target, &[is_empty]).await;
    clone(&["-t", "plain"]).await.expect_ok();

    job.assess(&["-x", "plain"]).await;
    job.enable_choices();
    job.run_job("clone", &[]).await.expect_ok();
    assert_true(&job.target, &["at = '2024-01-01 09:00' FROM shifted"]).await;
}
