//! The sequences, materialized views and generated columns of an application that changes engines.

use test_support::processes::sterna_command::TestDir;
use test_support::test_env::{Kind, TestEnv};

use super::engine_pairs::{DatabasePair, query_u64};
use super::fixture::CutoverFixture;
use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::Engine;

const SOURCE: [&str; 3] = [
    "CREATE TABLE event (id int PRIMARY KEY, other int)",
    "INSERT INTO event VALUES (-7, 40), (20, NULL)",
    "CREATE SEQUENCE Ticket START 500 NOCACHE",
];
/// `outer_view` is older than the view that it reads.
const TARGET: &str = "CREATE TABLE event (id int PRIMARY KEY, other int); CREATE SEQUENCE ticket; \
    CREATE SEQUENCE up START 3 INCREMENT 10; CREATE SEQUENCE down INCREMENT -1; CREATE SEQUENCE negated; \
    CREATE VIEW link AS SELECT 0::bigint AS n; CREATE MATERIALIZED VIEW outer_view AS TABLE link; \
    CREATE MATERIALIZED VIEW inner_view AS SELECT count(*) AS n FROM event WITH NO DATA; \
    CREATE OR REPLACE VIEW link AS TABLE inner_view";
const OPTIONS: [&str; 3] = [
    "--target-mode=truncate",
    "--set",
    "sequences=[{ name = 'up', columns = ['event.id', 'event.other'] }, \
     { name = 'down', columns = ['event.id'] }, { name = 'negated', columns = ['-event.id'] }]",
];
const STATE: &str = "SELECT concat_ws(' ', nextval('ticket'), nextval('up'), nextval('down'), nextval('negated'), n) FROM outer_view";

#[tokio::test(flavor = "multi_thread")]
async fn copy_advances_sequences_and_refreshes_views() {
    let lab = TestEnv::new(&[Kind::Mariadb, Kind::Postgres])
        .await
        .expect("available");
    let source = lab.database(Kind::Mariadb, "source").await;
    let target = lab.database(Kind::Postgres, "target").await;
    source.exec(&SOURCE).await;
    let failing = "CREATE MATERIALIZED VIEW ratio AS SELECT 1 / (id - 20) FROM event";
    target.exec(&[TARGET, failing]).await;

    let unknown = [
        OPTIONS[0],
        "--set",
        "sequences=[{ name = 'up', columns = ['event.typo'] }]",
    ];
    let refused = lab.clone(&source, &target, &unknown).run().await;
    assert!(
        refused.code != 0 && refused.stderr.contains("event.typo"),
        "{refused}"
    );

    let report = lab.clone(&source, &target, &OPTIONS).ok().await;
    assert_eq!(query_strings(&target, STATE).await, ["500 43 -8 8 2"]);
    assert!(
        report.stdout.contains("REFRESH MATERIALIZED VIEW ratio"),
        "{report}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn switches_advance_sequences_and_refresh_views() {
    let dir = TestDir::new();
    let pair = Box::pin(DatabasePair::new(
        [Engine::Mariadb, Engine::PostgresPrepared],
        &dir,
    ))
    .await
    .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    source.exec(&SOURCE).await;
    source.exec(&["CREATE SEQUENCE up NOCACHE"]).await;
    target.exec(&[TARGET]).await;
    let fixture = Box::pin(CutoverFixture::start_with(
        dir,
        (&source.url, &target.url),
        "",
        &[],
        &OPTIONS,
    ))
    .await;
    source
        .exec(&["INSERT INTO event VALUES (-9, 50)", "DO NEXTVAL(Ticket)"])
        .await;
    fixture.switch("cutover").await;
    assert_eq!(query_strings(target, STATE).await, ["501 53 -10 10 3"]);

    target.exec(&["INSERT INTO event VALUES (90, 0)"]).await;
    fixture.switch("reverse").await;
    assert_eq!(query_u64(source, "NEXTVAL(Ticket)").await, 502);
    assert_eq!(query_u64(source, "NEXTVAL(up)").await, 91);
    let _dir = fixture.complete().await;
    pair.tear_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn generated_columns_read_converted_and_generated_inputs() {
    let lab = TestEnv::new(&[Kind::Mariadb, Kind::Postgres])
        .await
        .expect("available");
    let source = lab.database(Kind::Mariadb, "source").await;
    let target = lab.database(Kind::Postgres, "target").await;
    source.exec(&[
        "CREATE TABLE line (id int PRIMARY KEY, price decimal(8,3), taxed tinyint(1), deleted date, \
         net decimal(10,1) AS (id * price) STORED, gross decimal(10,2) AS (IF(taxed, net * 1.2, net)) STORED, \
         live tinyint(1) AS (IF(deleted IS NULL, 1, NULL)) STORED, year int AS (YEAR(deleted)) STORED)",
        "INSERT INTO line (id, price, taxed, deleted) VALUES (1, 1.04, 1, NULL), (2, 1, 0, '0000-00-00')",
    ]).await;
    let options = [
        "--cast=tinyint(1)=boolean",
        "--set",
        "zero_dates='-infinity'",
    ];
    lab.clone(&source, &target, &options).ok().await;
    let insert = "INSERT INTO line VALUES (3, 1.04, true, NULL), (4, 1, false, '-infinity') \
                  RETURNING (net, gross, live, year)::text";
    assert_eq!(
        query_strings(&target, insert).await,
        ["(3.1,3.72,t,)", "(4.0,4.00,,0)"]
    );
}
