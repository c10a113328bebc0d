//! Existing target views, triggers, routines, events and sequences whose names conflict with
//! migrated objects. They are reported before anything changes, and are replaced only in `recreate`
//! mode. An interrupted task that creates objects can be repeated.

use mysql_async::Row;
use mysql_async::prelude::Queryable;
use test_support::oracle::{self, leftovers, row_diff, schema_dumps};
use test_support::processes::sterna_command::{self, CommandOutput, Sterna, TestDir};
use test_support::test_env::{Database, Kind, TestEnv, connect_mysql};

const TABLE: &str = "CREATE TABLE t (id INT PRIMARY KEY, v INT)";
const ROW: &str = "INSERT INTO t VALUES (1, 10)";

/// For each object: its kind, its name, the source definition and a conflicting definition.
const MYSQL: &[(&str, &str, &str, &str)] = &[
    (
        "view",
        "vu",
        "CREATE VIEW vu AS SELECT id, v FROM t",
        "CREATE VIEW vu AS SELECT 1 AS mine",
    ),
    (
        "function",
        "fu",
        "CREATE FUNCTION fu(a INT) RETURNS INT DETERMINISTIC RETURN a + 1",
        "CREATE FUNCTION fu(a INT) RETURNS INT DETERMINISTIC RETURN a + 2",
    ),
    (
        "procedure",
        "pr",
        "CREATE PROCEDURE pr() SELECT 1",
        "CREATE PROCEDURE pr() SELECT 2",
    ),
    (
        "trigger",
        "tr",
        "CREATE TRIGGER tr BEFORE INSERT ON t FOR EACH ROW SET NEW.v = NEW.v",
        "CREATE TRIGGER tr BEFORE INSERT ON other FOR EACH ROW SET NEW.v = 2",
    ),
    (
        "event",
        "ev",
        "CREATE EVENT ev ON SCHEDULE EVERY 1 YEAR DISABLE DO SET @x = 1",
        "CREATE EVENT ev ON SCHEDULE EVERY 1 YEAR DISABLE DO SET @x = 2",
    ),
];

const SEQUENCE: (&str, &str, &str, &str) = (
    "sequence",
    "sq",
    "CREATE SEQUENCE sq START WITH 5",
    "CREATE SEQUENCE sq START WITH 700",
);

const SQLITE: &[(&str, &str, &str, &str)] = &[
    MYSQL[0],
    (
        "trigger",
        "tr",
        "CREATE TRIGGER tr AFTER INSERT ON t BEGIN SELECT 1; END",
        "CREATE TRIGGER tr AFTER INSERT ON other BEGIN SELECT 2; END",
    ),
];

const OTHER: &str = "CREATE TABLE other (id INT PRIMARY KEY, v INT)";

async fn clone(from: &Database, to: &Database, mode: &str, fault: &str) -> CommandOutput {
    let dir = TestDir::new();
    let args = ["clone", &from.url, &to.url, "--target-mode", mode];
    let command = Sterna::new(dir.path(), &args).env("STERNA_FAULT", fault);
    command
        .args(&["--state-dir", &dir.file("state")])
        .run()
        .await
}

/// Query that lists every object of a MySQL database and its definition, without the database name.
const LIST_OBJECTS: &str = "SELECT * FROM (\
    SELECT 'table' AS kind, table_name AS name, table_type AS what \
    FROM information_schema.tables WHERE table_schema = DATABASE() UNION ALL \
    SELECT 'view', table_name, REPLACE(view_definition, DATABASE(), '') \
    FROM information_schema.views WHERE table_schema = DATABASE() UNION ALL \
    SELECT 'routine', routine_name, routine_definition \
    FROM information_schema.routines WHERE routine_schema = DATABASE() UNION ALL \
    SELECT 'trigger', trigger_name, CONCAT(event_object_table, action_statement) \
    FROM information_schema.triggers WHERE trigger_schema = DATABASE() UNION ALL \
    SELECT 'event', event_name, event_definition \
    FROM information_schema.events WHERE event_schema = DATABASE()) AS everything \
    ORDER BY kind, name";

async fn assert_same_objects(a: &Database, b: &Database) {
    if !a.kind.is_mysql() {
        return oracle::assert_equal(&a.url, &b.url).await;
    }
    let mut snapshots = Vec::new();
    for database in [a, b] {
        let mut conn = connect_mysql(&database.url).await;
        let objects: Vec<(String, String, String)> =
            conn.query(LIST_OBJECTS).await.expect("a list");
        let rows: Vec<Row> = conn.query("SELECT * FROM vu").await.unwrap_or_default();
        let _ = conn.disconnect().await;
        assert!(!objects.is_empty(), "{} is empty", database.name);
        snapshots.push((
            objects,
            rows.into_iter().map(Row::unwrap).collect::<Vec<_>>(),
        ));
    }
    assert_eq!(snapshots[0], snapshots[1]);
}

/// Checks that each conflicting object stops the job without changes, then checks the target modes.
async fn check_conflicts(lab: &TestEnv, kind: Kind, objects: &[(&str, &str, &str, &str)]) {
    let source = lab.database(kind, "src").await;
    source.exec(&[TABLE, ROW]).await;
    for (_, _, source_sql, _) in objects {
        source.exec(&[source_sql]).await;
    }
    for (no, (object, name, _, target_sql)) in objects.iter().enumerate() {
        let target = lab.database(kind, &format!("tgt{no}")).await;
        let twin = lab.database(kind, &format!("twin{no}")).await;
        for database in [&target, &twin] {
            database.exec(&[OTHER, target_sql]).await;
        }
        let finished = clone(&source, &target, "append", "").await;
        assert_eq!(finished.code, 8, "{object}: {finished}");
        assert!(finished.stderr.contains("ST3001"), "{object}: {finished}");
        let named = finished.stderr.contains(&format!("{object} {name}"));
        assert!(named, "{object} is not named: {finished}");
        assert_same_objects(&twin, &target).await;
        lab.no_leftovers(&target).await;
    }
    // Lost responses make the task that creates objects run several times.
    let target = lab.database(kind, "made").await;
    let lost = "objects-midway=lose-answer@1,objects-midway=lose-answer@3";
    clone(&source, &target, "require-empty", lost)
        .await
        .expect_ok();
    assert_same_objects(&source, &target).await;
    // Identical objects do not conflict. Drop the trigger, because it would fire during the load.
    target.exec(&["DROP TRIGGER tr"]).await;
    clone(&source, &target, "truncate", "").await.expect_ok();
    assert_same_objects(&source, &target).await;
    for (_, _, _, target_sql) in &objects[..1] {
        target.exec(&["DROP VIEW vu", target_sql]).await;
    }
    clone(&source, &target, "recreate", "").await.expect_ok();
    assert_same_objects(&source, &target).await;
    lab.no_leftovers(&target).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn conflicting_mariadb_objects_are_rejected() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let mut objects = MYSQL.to_vec();
    objects.push(SEQUENCE);
    check_conflicts(&lab, Kind::Mariadb, &objects).await;
    if let Some(server) = &lab.mariadb {
        leftovers::none_in_mariadb(server).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn conflicting_mysql9_objects_are_rejected() {
    if let Some(lab) = TestEnv::new(&[Kind::Mysql9]).await {
        check_conflicts(&lab, Kind::Mysql9, MYSQL).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn conflicting_sqlite_objects_are_rejected() {
    let lab = TestEnv::new(&[]).await.expect("available");
    check_conflicts(&lab, Kind::Sqlite, SQLITE).await;
}

/// Checks `recreate` after a source table has become a view and a view has become a table.
async fn check_table_view_swap(kind: Kind) {
    let Some(lab) = TestEnv::new(&[kind]).await else {
        return;
    };
    let source = lab.database(kind, "kinds").await;
    let target = lab.database(kind, "kinds_copy").await;
    let child = "CREATE TABLE child (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES t (id))";
    source.exec(&[TABLE, ROW, child, MYSQL[0].2]).await;
    clone(&source, &target, "recreate", "").await.expect_ok();
    let changes = [
        "DROP VIEW vu",
        "ALTER TABLE t RENAME TO vu",
        "CREATE VIEW t AS SELECT id FROM vu",
    ];
    source.exec(&changes).await;
    let before = schema_dumps::dump(&target).await;
    let args = [
        "check",
        &source.url,
        &target.url,
        "--target-mode",
        "recreate",
    ];
    let checked = Sterna::new(lab.dir.path(), &args).run().await;
    let expected = "t is a table on the target and a view on the source";
    assert!(
        checked.code != 0 && checked.stdout.contains(expected),
        "{checked}"
    );
    let refused = clone(&source, &target, "recreate", "").await;
    assert!(
        refused.code == 8 && refused.stderr.contains(expected),
        "{refused}"
    );
    assert_eq!(schema_dumps::dump(&target).await, before);
    let advice = refused
        .stderr
        .lines()
        .find_map(|line| line.split_once("run on the target: "));
    let (_, removal) = advice.unwrap_or_else(|| panic!("{refused}"));
    target.exec(&removal.split("; ").collect::<Vec<_>>()).await;
    clone(&source, &target, "recreate", "").await.expect_ok();
    schema_dumps::assert_same(&source, &target, &[]).await;
    row_diff::assert_same(&source, &target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_became_a_view_is_named_before_anything_is_dropped() {
    for kind in [Kind::Sqlite, Kind::Mariadb, Kind::Mysql9, Kind::Postgres] {
        Box::pin(check_table_view_swap(kind)).await;
    }
}

async fn check_missing_columns(kind: Kind, mode: &str) {
    let Some(lab) = TestEnv::new(&[kind]).await else {
        return;
    };
    let source = lab.database(kind, &format!("wide_{mode}")).await;
    let target = lab.database(kind, &format!("narrow_{mode}")).await;
    let tier = "ALTER TABLE t ADD tier VARCHAR(9) NOT NULL DEFAULT 'basic'";
    source
        .exec(&[TABLE, ROW, tier, "ALTER TABLE t ADD n INT"])
        .await;
    target.exec(&[TABLE]).await;
    let state = lab.dir.file("state");
    let args = [
        "clone",
        &source.url,
        &target.url,
        "--target-mode",
        mode,
        "--state-dir",
        &state,
    ];
    let refused = Sterna::new(lab.dir.path(), &args).run().await;
    assert!(refused.stderr.contains("ST3006"), "{refused}");
    let advice = refused.stderr.lines().find_map(|line| {
        line.strip_prefix("  do      ")?
            .split_once(" on the target")
    });
    let (script, _) = advice.unwrap_or_else(|| panic!("{refused}"));
    target.exec(&script.split("; ").collect::<Vec<_>>()).await;
    Sterna::new(lab.dir.path(), &args).run().await.expect_ok();
    // The added column has its default too.
    for database in [&source, &target] {
        database.exec(&["INSERT INTO t (id) VALUES (2)"]).await;
    }
    row_diff::assert_same(&source, &target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_advised_statements_add_missing_columns() {
    for kind in [Kind::Sqlite, Kind::Mariadb, Kind::Postgres] {
        for mode in ["truncate", "append"] {
            Box::pin(check_missing_columns(kind, mode)).await;
        }
    }
}

/// A schema with every kind of PostgreSQL dependency on the table `item`.
const DEPENDENT_OBJECTS: [&str; 15] = [
    "CREATE TYPE state AS ENUM ('new')",
    "CREATE TABLE item (id serial PRIMARY KEY, state state)",
    "INSERT INTO item (state) VALUES ('new')",
    "CREATE FUNCTION items() RETURNS SETOF item LANGUAGE sql AS 'TABLE item'",
    "CREATE FUNCTION how_many() RETURNS bigint RETURN (SELECT count(*) FROM item)",
    "CREATE FUNCTION is_new(state) RETURNS bool RETURN $1 = 'new'",
    "CREATE TYPE pair AS (one item, n int)",
    "CREATE DOMAIN whole AS item",
    "CREATE TABLE part (item int REFERENCES item, n bigint DEFAULT how_many())",
    "INSERT INTO part VALUES (1)",
    "CREATE VIEW ids AS SELECT id FROM item",
    "CREATE VIEW both_of AS SELECT id, n FROM ids, part",
    "CREATE FUNCTION all_ids() RETURNS SETOF ids LANGUAGE sql AS 'TABLE ids'",
    "CREATE TABLE apart (id int PRIMARY KEY)",
    "CREATE TABLE span (state state) PARTITION BY LIST (state)",
];

async fn copy_dependent_objects(lab: &TestEnv) -> (Database, Database) {
    let source = lab.database(Kind::Postgres, "entangled").await;
    let target = lab.database(Kind::Postgres, "entangled_copy").await;
    source.exec(&DEPENDENT_OBJECTS).await;
    clone(&source, &target, "recreate", "").await.expect_ok();
    (source, target)
}

async fn assert_same_in_postgres(source: &Database, target: &Database) {
    schema_dumps::assert_same(source, target, &[]).await;
    row_diff::assert_same(source, target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_recreates_dependents_of_tables_and_types() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let (source, target) = copy_dependent_objects(&lab).await;
    let since = [
        "ALTER TYPE state ADD VALUE 'old'",
        "INSERT INTO item (state) VALUES ('old')",
        "DROP VIEW both_of",
        "CREATE TABLE both_of (id int PRIMARY KEY)",
    ];
    source.exec(&since).await;
    clone(&source, &target, "recreate", "").await.expect_ok();
    assert_same_in_postgres(&source, &target).await;
    lab.no_leftovers(&target).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_keeps_objects_with_outside_dependents() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let (source, target) = copy_dependent_objects(&lab).await;
    let run = |command: &str, mode: &str, tables: &str| {
        let args = [command, &source.url, &target.url, "--target-mode", mode];
        Sterna::new(lab.dir.path(), &args).args(&["-t", tables])
    };
    let state = lab.dir.file("state");
    let recreate = |tables: &str| run("clone", "recreate", tables).args(&["--state-dir", &state]);
    let mine = "CREATE VIEW mine AS TABLE ids";
    target.exec(&[mine]).await;
    let before = schema_dumps::dump(&target).await;
    for mode in ["recreate", "truncate"] {
        let checked = run("check", mode, "item").run().await;
        let is_named = checked.stdout.contains("dependents") && checked.stdout.contains("part");
        assert!(checked.code != 0 && is_named, "{checked}");
    }
    let refused = recreate("item").run().await;
    for expected in ["part_item_fkey", "view both_of", "-t '{item,part}'"] {
        assert!(refused.stderr.contains(expected), "{expected}: {refused}");
    }
    let refused = recreate("{item,part}").run().await;
    let removal = "DROP VIEW IF EXISTS public.mine CASCADE";
    assert!(refused.stderr.contains(removal), "{refused}");
    assert_eq!(schema_dumps::dump(&target).await, before);
    target.exec(&[removal]).await;
    recreate("{item,part}").ok().await;
    assert_same_in_postgres(&source, &target).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_object_that_the_target_rejects_can_be_excluded_on_resume() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "rejected").await;
    let target = lab.database(Kind::Postgres, "rejected_copy").await;
    // The target can create this view, but not fill it.
    let view = "CREATE MATERIALIZED VIEW ratio AS SELECT 1 / v AS r FROM t";
    source.exec(&[TABLE, ROW, view, "UPDATE t SET v = 0"]).await;
    let copy = |args: &[&str]| sterna_command::clone(&lab.dir, &source.url, &target.url).args(args);
    let failed = copy(&[]).run().await;
    assert_ne!(failed.code, 0, "{failed}");
    let refused = copy(&["-x", "t"]).run().await;
    assert!(refused.stderr.contains("ST1011"), "{refused}");
    copy(&["-x", "materialized view *"]).ok().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn advice_to_recreate_dependent_tables_names_no_others() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let dir = TestDir::new();
    let source = lab.database(Kind::Postgres, "src").await;
    let target = lab.database(Kind::Postgres, "tgt").await;
    let tables =
        "CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE payment (id int PRIMARY KEY);
        CREATE TABLE child (id int PRIMARY KEY REFERENCES parent)";
    source.exec(&[tables]).await;
    let publication = "CREATE PUBLICATION feed FOR TABLE parent, payment";
    target.exec(&[tables, publication]).await;
    let refused = Sterna::new(dir.path(), &["clone", &source.url, &target.url])
        .args(&["-t", "parent", "--target-mode", "recreate"])
        .run()
        .await;
    assert!(refused.stderr.contains("-t '{child,parent}'"), "{refused}");
}
