//! The user's expressions on servers whose time zone is not UTC.

use test_support::processes::sterna_command::{Sterna, TestDir, clone, short_wait};
use test_support::servers::mariadb::MariadbServer;
use test_support::servers::postgres::PgServer;
use test_support::test_env::{Database, Kind};

use crate::cutover::fixture::CutoverFixture;

/// The first sale is in February in UTC, and the last two are in the hour that Berlin repeats.
const SALES: &str = "
CREATE FUNCTION day_of(timestamptz) RETURNS date IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1::date; END';
CREATE TABLE sale (at timestamptz PRIMARY KEY CHECK (at >= date '2026-03-01'),
  day date GENERATED ALWAYS AS (day_of(at)) STORED);
CREATE INDEX ON sale (day_of(at));
INSERT INTO sale VALUES ('2026-03-01 00:30'), ('2026-10-25 02:30+02'), ('2026-10-25 02:30+01');
CREATE MATERIALIZED VIEW first_day AS SELECT min(at)::date FROM sale;
CREATE VIEW recent AS SELECT day FROM sale WHERE at > '2026-06-01 00:00+00'";

const RESULTS: &str = "TABLE sale ORDER BY 1; TABLE first_day; SET enable_seqscan = off;
    SELECT count(*) FROM sale WHERE day_of(at) = '2026-03-01'";

#[tokio::test(flavor = "multi_thread")]
async fn postgres_evaluates_expressions_in_the_zone_of_the_database() {
    let server = PgServer::start(&["timezone=Europe/Berlin"]);
    for name in ["shop", "copy", "plain", "from_sqlite"] {
        server.create(name);
    }
    server.sql("shop", SALES);
    let (dir, source, target) = (TestDir::new(), server.url("shop"), server.url("copy"));
    let command = || clone(&dir, &source, &target).args(&["--follow", "--progress", "plain"]);
    let mut following = command().spawn();
    following.wait_output("in sync", short_wait()).await;
    server.sql(
        "shop",
        "INSERT INTO sale VALUES ('2026-03-01 00:45'); DELETE FROM sale WHERE at = '2026-10-25 02:30+01'",
    );
    following.signal("INT");
    following.finish(short_wait()).await;
    command().args(&["--complete"]).ok().await;
    assert_eq!(server.sql("copy", RESULTS), server.sql("shop", RESULTS));

    // Between engines, values have no offset.
    let tables = "CREATE TABLE a (id int PRIMARY KEY, at timestamptz); CREATE TABLE b (LIKE a INCLUDING ALL)";
    server.sql("from_sqlite", tables);
    server.sql("plain", tables);
    server.sql(
        "plain",
        "INSERT INTO a VALUES (1, '2026-10-25 02:30+02'), (2, '2026-10-25 02:30+01'); INSERT INTO b TABLE a",
    );
    let file = format!("sqlite:{}", dir.file("sales.db"));
    let (plain, back) = (server.url("plain"), server.url("from_sqlite"));
    clone(&TestDir::new(), &plain, &file)
        .args(&["--time-zone", "UTC"])
        .ok()
        .await;
    clone(&TestDir::new(), &file, &back)
        .args(&["--time-zone", "UTC", "--target-mode", "truncate"])
        .ok()
        .await;
    let rows = "TABLE a UNION ALL TABLE b ORDER BY 1";
    assert_eq!(server.sql("from_sqlite", rows), server.sql("plain", rows));
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_needs_the_zone_of_the_source_or_acceptance() {
    let server = PgServer::start(&["timezone=UTC"]);
    for name in ["shop", "copy", "accepting"] {
        server.create(name);
    }
    let set_zone = |name: &str| {
        let statement = format!("ALTER DATABASE {name} SET TimeZone = 'Europe/Berlin'");
        server.sql("postgres", &statement);
    };
    set_zone("shop");
    server.sql(
        "shop",
        "CREATE TABLE sale (id int PRIMARY KEY, at timestamp DEFAULT now())",
    );
    let (source, target) = (server.url("shop"), server.url("copy"));
    let accept = "changed-results:TimeZone";
    let refused = clone(&TestDir::new(), &source, &target).run().await;
    assert!(
        refused.code != 0 && refused.stderr.contains(accept),
        "{refused}"
    );
    clone(&TestDir::new(), &source, &server.url("accepting"))
        .args(&["--accept", accept])
        .ok()
        .await;
    set_zone("copy");
    clone(&TestDir::new(), &source, &target).ok().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_expressions_use_the_zone_of_the_server_or_need_acceptance() {
    let server = MariadbServer::start(&["--default-time-zone=+09:00"]).await;
    let (source, target) = (server.create("shop").await, server.create("copy").await);
    let tables = [
        ("indexed_day", "day date AS (date(at)) VIRTUAL, KEY (day)"),
        ("stored_day", "day date AS (date(at)) STORED"),
        ("checked_day", "CHECK (at >= '2026-03-01')"),
        (
            "harmless",
            "till timestamp NULL, day date AS (date(at)) VIRTUAL, \
             live int AS (if(at IS NULL, 1, NULL)) STORED, CHECK (till >= at)",
        ),
    ];
    for (name, rest) in tables {
        let create = format!("CREATE TABLE {name} (id int PRIMARY KEY, at timestamp NULL, {rest})");
        server.exec("shop", &[&create]).await;
    }
    let morning = "INSERT INTO indexed_day (id, at) VALUES (1, '2026-03-01 08:00')";
    server
        .exec("shop", &["SET time_zone = '+09:00'", morning])
        .await;
    for (options, unnamed) in [
        (&[][..], &["harmless", "indexed_day"][..]),
        (&["--follow"], &["harmless"]),
    ] {
        let dir = TestDir::new();
        let refused = clone(&dir, &source, &target).args(options).run().await;
        assert_ne!(refused.code, 0, "{refused}");
        for (name, _) in tables {
            let is_named = refused.stderr.contains(&format!("changed-results:{name}"));
            assert_eq!(is_named, !unnamed.contains(&name), "{name}: {refused}");
        }
    }
    clone(&TestDir::new(), &source, &target)
        .args(&["--accept", "changed-results:{stored,checked}_day"])
        .ok()
        .await;
    let copy = Database {
        kind: Kind::Mariadb,
        url: target,
        name: "copy".to_owned(),
    };
    // The index answers this query, whatever the zone of the session is.
    let search = "SELECT count(*) = 1 FROM indexed_day FORCE INDEX (day) WHERE day = '2026-03-01'";
    assert_eq!(copy.query_bool(search).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_cdc_nor_a_repair_corrupts_an_index_on_a_local_date_unasked() {
    let server = MariadbServer::start(&["--default-time-zone=+09:00"]).await;
    let (source, target) = (server.create("shop").await, server.create("copy").await);
    let table = "CREATE TABLE sale (id int PRIMARY KEY, at timestamp NULL)";
    server.exec("shop", &[table]).await;
    let urls = (source.as_str(), target.as_str());
    let job = CutoverFixture::start_with(TestDir::new(), urls, "", &[], &["--drift=apply"]).await;
    let index = "ALTER TABLE sale ADD day date AS (date(at)) VIRTUAL, ADD KEY (day)";
    server.exec("shop", &[index]).await;
    let refused = job.run(&["cutover", "--dry-run"]).await;
    assert_ne!(refused.code, 0, "{refused}");
    assert!(
        refused.to_string().contains("changed-results:sale"),
        "{refused}"
    );
    job.stop("INT").await;

    let (dir, copy) = (TestDir::new(), server.create("once").await);
    clone(&dir, &source, &copy).ok().await;
    let sale = "INSERT INTO sale (id, at) VALUES (1, '2026-03-01 02:00')";
    server.exec("shop", &[sale]).await;
    let verify = ["verify", &source, &copy, "--plan", "repair.json"];
    let differing = Sterna::new(dir.path(), &verify).run().await;
    assert_eq!(differing.code, 10, "{differing}");
    let refused = Sterna::new(dir.path(), &["repair", "--plan", "repair.json"])
        .run()
        .await;
    assert!(
        refused.code != 0 && refused.stderr.contains("depend on the time zone"),
        "{refused}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_to_another_engine_knows_the_zone_of_the_source() {
    let server = MariadbServer::start(&["--default-time-zone=+09:00"]).await;
    let source = server.create("shop").await;
    let table = "CREATE TABLE t (id int PRIMARY KEY, at datetime DEFAULT CURRENT_TIMESTAMP)";
    server.exec("shop", &[table]).await;
    let dir = TestDir::new();
    let archive = format!("file://{}", dir.file("archive"));
    let target = format!("sqlite:{}", dir.file("copy.db"));
    let backup = Sterna::new(dir.path(), &["backup", "create", &source, &archive]);
    backup.ok().await;
    let restore = || Sterna::new(dir.path(), &["restore", &archive, &target]);
    let refused = restore().run().await;
    let accept = "--accept changed-results:t.at";
    assert!(refused.stderr.contains(accept), "{refused}");
    restore()
        .args(&["--accept=changed-results:t.at"])
        .ok()
        .await;
}
