//! Schema changes on the active side after a cutover reach the other side, in both directions.

use test_support::oracle::schema_dumps;
use test_support::processes::sterna_command::{Sterna, TestDir, short_wait};
use test_support::test_env::{Database, Kind};
use test_support::wait::until;

use super::engine_pairs::{DatabasePair, INITIAL_LAST_ID, assert_writes_blocked, has_index};
use super::fixture::CutoverFixture;
use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::Engine;

/// Statements for each side while it is active, and a query with the expected result after each switch.
struct Deployments {
    setup: &'static [&'static str],
    on_target: &'static [&'static str],
    on_source: &'static [&'static str],
    query: &'static str,
    expected: [&'static str; 2],
}

const POSTGRES: Deployments = Deployments {
    setup: &[
        "CREATE TABLE event (id int PRIMARY KEY) PARTITION BY RANGE (id)",
        "CREATE TABLE event_0 PARTITION OF event FOR VALUES FROM (0) TO (10)",
        "CREATE TABLE event_1 PARTITION OF event FOR VALUES FROM (10) TO (20)",
        "INSERT INTO event VALUES (1), (11)",
        "CREATE FUNCTION rate() RETURNS int LANGUAGE sql AS 'SELECT 1'",
        "CREATE MATERIALIZED VIEW total AS SELECT sum(id) AS ids FROM event",
    ],
    on_target: &[
        "DROP TABLE event_0",
        "CREATE TABLE event_2 PARTITION OF event FOR VALUES FROM (20) TO (30)",
        "INSERT INTO event VALUES (21)",
        "ALTER TABLE bill ADD note text DEFAULT 'none'",
        "CREATE OR REPLACE FUNCTION rate() RETURNS int LANGUAGE sql AS 'SELECT 2'",
        "REFRESH MATERIALIZED VIEW total",
    ],
    on_source: &[
        "CREATE TABLE event_3 PARTITION OF event FOR VALUES FROM (30) TO (40)",
        "INSERT INTO event VALUES (31)",
        "ALTER TABLE word ALTER n TYPE bigint",
        "CREATE UNIQUE INDEX one_name ON customer (name, id)",
        "CREATE OR REPLACE FUNCTION rate() RETURNS int LANGUAGE sql AS 'SELECT 3'",
        "CREATE VIEW words AS SELECT word FROM word",
        "REFRESH MATERIALIZED VIEW total",
    ],
    query: "SELECT concat_ws(' ', rate(), (SELECT ids FROM total), (SELECT sum(id) FROM event))",
    expected: ["2 32 32", "3 63 63"],
};

const MARIADB: Deployments = Deployments {
    setup: &[
        "CREATE VIEW rate AS SELECT 1 AS n",
        "SET NAMES latin1",
        "CREATE EVENT nightly ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DO DELETE FROM word",
    ],
    on_target: &[
        "CREATE TABLE tag (id int PRIMARY KEY)",
        "INSERT INTO tag VALUES (1)",
        "ALTER TABLE bill ADD note varchar(9) DEFAULT 'none'",
        "CREATE OR REPLACE VIEW rate AS SELECT 2 AS n",
    ],
    on_source: &[
        "INSERT INTO tag VALUES (2)",
        "ALTER TABLE word MODIFY n bigint NOT NULL",
        "CREATE UNIQUE INDEX one_name ON customer (name, id)",
        "CREATE OR REPLACE VIEW rate AS SELECT 3 AS n",
    ],
    query: "SELECT concat_ws(' ', n, (SELECT sum(id) FROM tag), (SELECT status FROM information_schema.events \
            WHERE event_schema = DATABASE())) FROM rate",
    expected: ["2 1 ENABLED", "3 3 ENABLED"],
};

async fn table_columns(side: &Database) -> Vec<String> {
    let schema = if side.kind == Kind::Postgres {
        "public"
    } else {
        &side.name
    };
    let sql = format!(
        "SELECT concat_ws(' ', table_name, column_name, data_type) FROM information_schema.columns WHERE \
         table_schema = '{schema}' AND table_name <> 'words' AND table_name NOT LIKE 'sterna%' ORDER BY 1"
    );
    query_strings(side, &sql).await
}

async fn until_same_columns(active: &Database, inactive: &Database) {
    until(
        "both sides to have the same columns",
        short_wait(),
        || async { (table_columns(active).await == table_columns(inactive).await).then_some(()) },
    )
    .await;
}

async fn check_deployments(engine: Engine, deployments: &Deployments) {
    let dir = TestDir::new();
    let pair = DatabasePair::new([engine; 2], &dir)
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    source.exec(deployments.setup).await;
    let fixture = CutoverFixture::start(dir, &source.url, &target.url, "", &[]).await;
    fixture.switch("cutover").await;
    let rounds = [
        ("reverse", target, source, deployments.on_target),
        ("cutover", source, target, deployments.on_source),
    ];
    for ((verb, old, new, statements), expected) in rounds.into_iter().zip(deployments.expected) {
        old.exec(statements).await;
        if verb == "reverse" && old.kind == Kind::Postgres {
            // A dropped partition is only detached on the other side.
            let detached = "SELECT relname::text FROM pg_class WHERE relname = 'event_0' AND NOT relispartition";
            until("the partition to be detached", short_wait(), || async {
                query_strings(new, detached).await.pop()
            })
            .await;
            new.exec(&["DROP TABLE event_0"]).await;
        }
        until_same_columns(old, new).await;

        fixture.until_ready(verb).await;
        fixture.switch(verb).await;
        assert_eq!(
            query_strings(new, deployments.query).await,
            [expected],
            "after {verb}"
        );
        assert_writes_blocked(old).await;
        if new.kind.is_mysql() {
            let running = "SELECT count(*) FROM information_schema.events WHERE event_schema = DATABASE() AND status = 'ENABLED'";
            assert_eq!(old.query_bool(running).await, Ok(false));
            let unchanged =
                running.replace("status = 'ENABLED'", "character_set_client = 'latin1'");
            assert_eq!(source.query_bool(&unchanged).await, Ok(true));
        }
    }
    assert!(has_index(target, "one_name").await);
    pair.run_writes(target, INITIAL_LAST_ID).await;
    pair.until_equal().await;
    let dir = fixture.complete().await;
    let allowed = [
        ("VALUE of", "sequence values move only at a switch"),
        (
            "TABLE customer",
            "AUTO_INCREMENT values move only at a switch",
        ),
        ("EVENT", "events run only on the active side"),
        ("VIEW rate", "the definer depends on who created the view"),
    ];
    schema_dumps::assert_same(source, target, &allowed).await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_migrations_and_partition_rotation_follow_each_switch() {
    Box::pin(check_deployments(Engine::PostgresPrepared, &POSTGRES)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_migrations_and_events_follow_each_switch() {
    Box::pin(check_deployments(Engine::Mariadb, &MARIADB)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn view_mirrored_by_one_reload_does_not_block_the_next() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::PostgresPrepared; 2], &dir)
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    let fixture = CutoverFixture::start(dir, &source.url, &target.url, "", &[]).await;
    fixture.switch("cutover").await;
    for deployment in [
        &[
            "CREATE VIEW spelling AS SELECT word FROM word",
            "CREATE VIEW counts AS SELECT n FROM word",
            "CREATE VIEW names AS SELECT name FROM customer",
            "CREATE TABLE tag (id int PRIMARY KEY)",
        ][..],
        &[
            "DROP VIEW counts, names",
            "ALTER TABLE word ALTER n TYPE bigint, DROP CONSTRAINT word_pkey, ADD PRIMARY KEY (word, n)",
        ],
    ] {
        target.exec(deployment).await;
        until_same_columns(target, source).await;
    }
    let words = "SELECT word::text FROM spelling ORDER BY 1";
    assert_eq!(
        query_strings(source, words).await,
        query_strings(target, words).await
    );
    fixture.until_ready("reverse").await;
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_sqlite_table_leaves_the_other_tables_blocked() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::Sqlite; 2], &dir)
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    let fixture = CutoverFixture::start(dir, &source.url, &target.url, "", &[]).await;
    fixture.switch("cutover").await;
    target
        .exec(&["CREATE TABLE tag (id int PRIMARY KEY)"])
        .await;
    let triggers =
        "SELECT name FROM sqlite_master WHERE tbl_name = 'tag' AND name LIKE 'sterna_guard%'";
    until("the new table to be blocked", short_wait(), || async {
        query_strings(source, triggers).await.pop()
    })
    .await;
    let unblocked = "SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT LIKE 'sterna%' \
        AND name NOT LIKE 'sqlite%' EXCEPT SELECT tbl_name FROM sqlite_master WHERE name LIKE 'sterna_guard%'";
    assert_eq!(query_strings(source, unblocked).await, [""; 0]);
    assert_writes_blocked(source).await;

    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn renames_and_casts_do_not_stop_mirroring_of_other_tables() {
    const RULE: &str = "[[table]]\nname = 'customer'\nrename = 'client'\n\
        [[casts]]\nfrom = 'smallint*'\nto = 'bigint'";
    for engine in [Engine::PostgresPrepared, Engine::Mariadb] {
        let dir = TestDir::new();
        let pair = DatabasePair::new([engine; 2], &dir)
            .await
            .expect("available");
        let (source, target) = (&pair.source, &pair.target);
        // Only the source has this view, because it reads the renamed table.
        let view =
            "CREATE VIEW owed AS SELECT name, price FROM bill JOIN customer c ON c.id = customer";
        source
            .exec(&[view, "CREATE TABLE stock (id int PRIMARY KEY, n smallint)"])
            .await;
        let plan = Sterna::new(dir.path(), &["plan", &source.url, &target.url, "--follow"])
            .args(&["--cast", "smallint*=bigint", "-o", "json"])
            .ok()
            .await
            .json();
        for table in plan["tables"].as_array().expect("a list") {
            assert_eq!(table["capabilities"]["spool"], true);
            assert_eq!(table["capabilities"]["reverse_ddl"], true);
        }
        let fixture = CutoverFixture::start(dir, &source.url, &target.url, RULE, &[]).await;
        fixture.switch("cutover").await;
        target
            .exec(&[
                "ALTER TABLE bill ADD note varchar(9) DEFAULT 'none'",
                "CREATE TABLE tag (id smallint PRIMARY KEY)",
                "INSERT INTO tag VALUES (1)",
                "INSERT INTO stock VALUES (1, 1)",
                "UPDATE client SET name = 'new' WHERE id = 1",
            ])
            .await;
        until("the changes to reach the source", short_wait(), || async {
            let columns = table_columns(source).await.join(",");
            (columns.contains("bill note") && columns.contains("tag id")).then_some(())
        })
        .await;
        for verb in ["reverse", "cutover"] {
            fixture.until_ready(verb).await;
            fixture.switch(verb).await;
        }
        let rows = "SELECT DISTINCT note FROM bill, tag, owed, stock, customer WHERE customer.name = 'new'";
        assert_eq!(query_strings(source, rows).await, ["none"]);
        for (side, column) in [
            (source, "stock n smallint"),
            (target, "stock n bigint"),
            (target, "tag id smallint"),
        ] {
            assert!(table_columns(side).await.join(",").contains(column));
        }
        fixture.complete().await;
    }
}

/// Waits until `side` has a `column`, given as `TABLE COLUMN`.
async fn until_column(side: &Database, column: &str) {
    until(column, short_wait(), || async {
        let columns = table_columns(side).await;
        columns
            .iter()
            .any(|found| found.starts_with(column))
            .then_some(())
    })
    .await;
}

/// Waits until `table` exists and its ids add up to `sum`.
async fn until_sum_of_ids(side: &Database, table: &str, sum: u32) {
    until_column(side, &format!("{table} id")).await;
    let sql = format!("SELECT concat(sum(id), '') FROM {table}");
    until(&sql, short_wait(), || async {
        (query_strings(side, &sql).await == [sum.to_string()]).then_some(())
    })
    .await;
}

/// Drops tables before and after a cutover, and uses their retained copies again.
async fn assert_retained_tables_are_replicated_once_changed(engines: [Engine; 2]) {
    let dir = TestDir::new();
    let pair = DatabasePair::new(engines, &dir).await.expect("available");
    let (source, target) = (&pair.source, &pair.target);
    let create = |name: &str| format!("CREATE TABLE {name} (id int PRIMARY KEY)");
    for name in ["early", "recreated", "unused", "large"] {
        let insert = format!("INSERT INTO {name} VALUES (0)");
        source.exec(&[create(name), insert]).await;
    }
    let values = Vec::from_iter((1..30_000).map(|id| format!("({id})"))).join(",");
    let fill = format!("INSERT INTO large VALUES {values}");
    source.exec(&[fill]).await;
    let urls = (source.url.as_str(), target.url.as_str());
    let fixture = CutoverFixture::start_with(dir, urls, "", &[], &["--drift=apply"]).await;
    source
        .exec(&[
            "DROP TABLE early",
            "ALTER TABLE bill ADD first_note int",
            "UPDATE bill SET first_note = 1",
        ])
        .await;
    until_column(target, "bill first_note").await;
    fixture.until_ready("cutover").await;
    fixture.switch("cutover").await;
    target
        .exec(&[
            "INSERT INTO early VALUES (1)",
            "DROP TABLE recreated, unused, large",
            "ALTER TABLE bill ADD note int",
        ])
        .await;
    until_sum_of_ids(source, "early", 1).await;
    until_column(source, "bill note").await;
    fixture.until_ready("reverse").await;
    fixture.switch("reverse").await;

    let create = create("recreated");
    let insert = "INSERT INTO recreated VALUES (7)";
    source
        .exec(&["DROP TABLE recreated", &create, insert])
        .await;
    until_sum_of_ids(target, "recreated", 7).await;
    // Only a switch reads enough of a large table to find this row.
    source.exec(&["INSERT INTO large VALUES (30000)"]).await;
    until("the second cutover", short_wait(), || async {
        (fixture.run(&["cutover", "--yes", "--wait"]).await.code == 0).then_some(())
    })
    .await;
    let count = query_strings(target, "SELECT concat(count(*), '') FROM large").await;
    assert_eq!(count, ["30001"]);
    assert!(!table_columns(target).await.join(",").contains("unused"));
    target.exec(&["INSERT INTO recreated VALUES (1)"]).await;
    until_sum_of_ids(source, "recreated", 8).await;
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_that_use_a_retained_table_are_named() {
    let dir = TestDir::new();
    let engines = [Engine::PostgresHeld; 2];
    let pair = DatabasePair::new(engines, &dir).await.expect("available");
    let (source, target) = (&pair.source, &pair.target);
    source
        .exec(&["CREATE TABLE country (id int PRIMARY KEY)"])
        .await;
    let urls = (source.url.as_str(), target.url.as_str());
    let fixture = CutoverFixture::start_with(dir, urls, "", &[], &["--drift=apply"]).await;
    source
        .exec(&[
            "DROP TABLE country",
            "ALTER TABLE bill ADD note int",
            "UPDATE bill SET note = 1",
        ])
        .await;
    until_column(target, "bill note").await;
    fixture.until_ready("cutover").await;
    fixture.switch("cutover").await;
    target
        .exec(&[
            "CREATE VIEW lower_view AS SELECT id FROM country",
            "CREATE VIEW upper_view AS SELECT id FROM lower_view",
        ])
        .await;
    fixture.until_ready("reverse").await;
    let dry_run = fixture.run(&["reverse", "--dry-run"]).await.to_string();
    for expected in ["objects-left-behind", "lower_view", "upper_view"] {
        assert!(dry_run.contains(expected), "{dry_run}");
    }
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn retained_tables_are_replicated_once_changed_on_postgres() {
    let engines = [Engine::PostgresHeld; 2];
    Box::pin(assert_retained_tables_are_replicated_once_changed(engines)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retained_tables_are_replicated_once_changed_between_engines() {
    let engines = [Engine::Mariadb, Engine::PostgresHeld];
    Box::pin(assert_retained_tables_are_replicated_once_changed(engines)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn event_that_a_replica_disabled_refuses_the_switch() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::Mariadb; 2], &dir)
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    // A promoted replica has this status and originator for every event.
    source
        .exec(&[
            "CREATE EVENT nightly ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DISABLE ON SLAVE DO DO 1",
            "UPDATE mysql.event SET originator = originator + 1 WHERE db = DATABASE()",
        ])
        .await;
    let fixture = CutoverFixture::start(dir, &source.url, &target.url, "", &[]).await;
    let refused = fixture.run(&["cutover", "--yes", "--wait"]).await;
    assert!(
        refused.code != 0 && refused.to_string().contains("replicated-events"),
        "{refused}"
    );

    source.exec(&["ALTER EVENT nightly DISABLE ON SLAVE"]).await;
    fixture.until_ready("cutover").await;
    fixture.switch("cutover").await;
    let status =
        "SELECT CONCAT(status) FROM information_schema.events WHERE event_schema = DATABASE()";
    assert_eq!(query_strings(target, status).await, ["ENABLED"]);
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}
