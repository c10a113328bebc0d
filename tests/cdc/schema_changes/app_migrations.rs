//! Application schema migrations during CDC, which change tables together with their dependent
//! objects. Results are checked with each engine's dump tool and with further inserts on the
//! target.

use test_support::oracle::{row_diff, schema_dumps};
use test_support::processes::sterna_command::Sterna;
use test_support::test_env::{Database, Kind, TestEnv};

/// Runs `migrations` while a CDC job is stopped, completes the job, asserts that both databases are
/// equal, and returns the target. Each line of SQL is one statement.
async fn replicate_migrations(
    lab: &TestEnv,
    kind: Kind,
    (schema, migrations): (&str, &str),
    more: &[&str],
) -> Database {
    let source = lab.database(kind, "deployed").await;
    let target = lab.database(kind, "deployed_copy").await;
    let statements = |text: &str| Vec::from_iter(text.lines().map(|line| line.trim().to_owned()));
    source.exec(&statements(schema)).await;
    lab.follow_until_synced(&source, &target, more).await;
    source.exec(&statements(migrations)).await;
    let ended = lab.follow(&source, &target, more).args(&["--complete"]);
    let ended = ended.ok().await;
    assert!(
        !ended.stdout.contains("after the job was planned"),
        "{ended}"
    );
    row_diff::assert_same(&source, &target, &[]).await;
    schema_dumps::assert_same(&source, &target, &[]).await;
    target
}

const APPLY_DRIFT_ARGS: [&str; 4] = ["--drift", "apply", "--dropped", "drop"];

#[tokio::test(flavor = "multi_thread")]
async fn postgres_migrations_carry_objects_and_sequences() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let schema = "CREATE TYPE mood AS ENUM ('calm', 'sad')
        CREATE TYPE place AS (x int)
        CREATE TABLE t (id serial PRIMARY KEY, old int, was int, mood mood, place place)
        CREATE TABLE plain (id int PRIMARY KEY)
        CREATE TABLE word (word text PRIMARY KEY)
        CREATE TABLE gone (id int PRIMARY KEY)
        CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'
        CREATE TRIGGER stamp BEFORE UPDATE OF old ON t FOR EACH ROW EXECUTE FUNCTION stamp()
        CREATE VIEW wide AS SELECT id, old FROM t
        CREATE VIEW of_gone AS SELECT id FROM gone
        CREATE POLICY few ON t USING (was > 0)
        INSERT INTO t (mood, place) VALUES ('calm', ROW(1))
        INSERT INTO plain VALUES (1), (2)";
    let migrations = "ALTER TABLE t DROP old CASCADE, ALTER id TYPE bigint
        ALTER TABLE t RENAME was TO will
        ALTER SEQUENCE t_id_seq AS bigint RESTART 5000000000
        ALTER TYPE mood RENAME TO mood_old
        CREATE TYPE mood AS ENUM ('calm', 'glad')
        ALTER TABLE t ALTER mood TYPE mood USING mood::text::mood
        DROP TYPE mood_old
        ALTER TYPE place ADD ATTRIBUTE y int
        CREATE OR REPLACE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.n = 7; RETURN NEW; END'
        CREATE VIEW wide AS SELECT id, will FROM t
        DROP TABLE gone CASCADE
        ALTER TABLE plain ADD nr serial
        CREATE EXTENSION pg_trgm
        CREATE INDEX ON word USING gin (word gin_trgm_ops)
        CREATE TABLE fresh (id serial PRIMARY KEY, nr int GENERATED ALWAYS AS IDENTITY, n int)
        CREATE TRIGGER stamp BEFORE INSERT ON fresh FOR EACH ROW EXECUTE FUNCTION stamp()
        INSERT INTO fresh (n) VALUES (1), (2)
        INSERT INTO t (mood, place) VALUES ('glad', ROW(1, 2))";
    let target = replicate_migrations(
        &lab,
        Kind::Postgres,
        (schema, migrations),
        &APPLY_DRIFT_ARGS,
    )
    .await;
    for next in [
        "fresh DEFAULT VALUES RETURNING (id, nr, n) = (3, 3, 7)",
        "t DEFAULT VALUES RETURNING id = 5000000001",
        "plain VALUES (3) RETURNING nr = 3",
    ] {
        let next =
            format!("WITH next (is_right) AS (INSERT INTO {next}) SELECT is_right FROM next");
        assert_eq!(target.query_bool(&next).await, Ok(true), "{next}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn renamed_sequences_keep_their_values() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "renamed").await;
    let target = lab.database(Kind::Postgres, "renamed_copy").await;
    let tables = "CREATE TABLE a (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY); CREATE TABLE b (id serial PRIMARY KEY)";
    source.exec(&[tables]).await;
    lab.follow_until_synced(&source, &target, &[]).await;
    let renames = "ALTER SEQUENCE a_id_seq RENAME TO x; ALTER SEQUENCE b_id_seq RENAME TO y";
    let rows = "INSERT INTO a DEFAULT VALUES; INSERT INTO b DEFAULT VALUES; DELETE FROM b";
    source.exec(&[renames, rows]).await;
    lab.follow(&source, &target, &["--complete"]).ok().await;
    for table in ["a", "b"] {
        let next = format!("INSERT INTO {table} DEFAULT VALUES RETURNING id = 2");
        assert_eq!(target.query_bool(&next).await, Ok(true), "{table}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_migrations_carry_objects_and_widened_keys() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let schema = "CREATE SEQUENCE first NOCACHE
        CREATE TABLE t (id int PRIMARY KEY, old int)
        CREATE TABLE c (id int PRIMARY KEY, t int, CONSTRAINT of_t FOREIGN KEY (t) REFERENCES t (id))
        CREATE VIEW wide AS SELECT id, old FROM t
        CREATE TRIGGER stamp BEFORE INSERT ON t FOR EACH ROW SET NEW.old = 1
        CREATE FUNCTION one() RETURNS int DETERMINISTIC RETURN 1
        INSERT INTO t (id) VALUES (NEXTVAL(first))
        INSERT INTO c VALUES (1, 1)";
    let migrations = "DROP TRIGGER stamp
        ALTER TABLE c DROP FOREIGN KEY of_t
        ALTER TABLE c MODIFY t bigint
        ALTER TABLE t DROP old, MODIFY id bigint
        ALTER TABLE c ADD CONSTRAINT of_t FOREIGN KEY (t) REFERENCES t (id)
        CREATE OR REPLACE VIEW wide AS SELECT id FROM t
        CREATE OR REPLACE FUNCTION one() RETURNS int DETERMINISTIC RETURN 2
        CREATE SEQUENCE second NOCACHE
        CREATE TABLE fresh (id int PRIMARY KEY DEFAULT NEXTVAL(second), n int)
        CREATE TRIGGER seven BEFORE INSERT ON fresh FOR EACH ROW SET NEW.n = NEW.n + 7
        INSERT INTO fresh (n) VALUES (1), (2)
        INSERT INTO t VALUES (NEXTVAL(first))";
    let target =
        replicate_migrations(&lab, Kind::Mariadb, (schema, migrations), &APPLY_DRIFT_ARGS).await;
    target.exec(&["INSERT INTO fresh (n) VALUES (0)"]).await;
    let next = "SELECT n = 7 AND NEXTVAL(first) = 3 FROM fresh WHERE id = 3";
    assert_eq!(target.query_bool(next).await, Ok(true));
}

/// SQLite quotes a table's name when renaming it, which happens in every reload. It also fires the
/// newest trigger first, before Sterna's change-log triggers.
#[tokio::test(flavor = "multi_thread")]
async fn new_sqlite_tables_and_triggers_match_the_source() {
    let lab = TestEnv::new(&[Kind::Sqlite]).await.expect("available");
    let source = lab.database(Kind::Sqlite, "came").await;
    let target = lab.database(Kind::Sqlite, "came_copy").await;
    let table = |name| format!("CREATE TABLE {name} (id INTEGER PRIMARY KEY, n INT)");
    source
        .exec(&["PRAGMA journal_mode = WAL", &table("t")])
        .await;
    lab.follow_until_synced(&source, &target, &APPLY_DRIFT_ARGS)
        .await;
    let stamp = "CREATE TRIGGER stamp AFTER INSERT ON \"t\" BEGIN UPDATE t SET n = 7 WHERE id = NEW.id; END";
    let row = "INSERT INTO t (id) VALUES (1)";
    source.exec(&[&table("u"), &table("[v]"), stamp, row]).await;
    let ended = lab
        .follow(&source, &target, &APPLY_DRIFT_ARGS)
        .args(&["--complete"]);
    let ended = ended.ok().await;
    assert!(!ended.stdout.contains("definition"), "{ended}");
    let verify = ["verify", &source.url, &target.url];
    Sterna::new(lab.dir.path(), &verify).ok().await;
}

/// No table is altered, so the job does not stop even without `--drift apply`.
#[tokio::test(flavor = "multi_thread")]
async fn views_and_triggers_get_their_final_definitions() {
    let lab = TestEnv::new(&[Kind::Sqlite]).await.expect("available");
    let schema = "PRAGMA journal_mode = WAL
        CREATE TABLE t (id INTEGER PRIMARY KEY, n INT)
        CREATE TABLE log (id INTEGER PRIMARY KEY)
        CREATE VIEW one AS SELECT id FROM t
        CREATE VIEW gone AS SELECT n FROM t";
    let migrations = "DROP VIEW gone
        DROP VIEW one
        CREATE VIEW one AS SELECT id, n FROM t
        CREATE TRIGGER more AFTER INSERT ON t BEGIN INSERT INTO log VALUES (NEW.id); END
        INSERT INTO t VALUES (1, 1)";
    replicate_migrations(&lab, Kind::Sqlite, (schema, migrations), &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dependent_objects_survive_reloading_tables_together() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "hung").await;
    let target = lab.database(Kind::Postgres, "hung_copy").await;
    let schema = "CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE u (id int PRIMARY KEY); CREATE FUNCTION every_t() \
                  RETURNS SETOF t LANGUAGE sql AS 'SELECT * FROM t'; COMMENT ON FUNCTION every_t IS 'kept'";
    source.exec(&[schema]).await;
    lab.follow_until_synced(&source, &target, &APPLY_DRIFT_ARGS)
        .await;
    let own = "CREATE VIEW pairs AS SELECT t.id FROM t, u; REVOKE ALL ON FUNCTION every_t FROM PUBLIC; GRANT EXECUTE \
               ON FUNCTION every_t TO pg_monitor";
    target.exec(&[own]).await;
    let rewritten = |name| {
        format!(
            "ALTER TABLE {name} ADD luck float DEFAULT random(), DROP CONSTRAINT {name}_pkey, \
             ADD PRIMARY KEY (id, luck); INSERT INTO {name} VALUES (1)"
        )
    };
    source.exec(&["t", "u"].map(rewritten)).await;
    let ended = lab
        .follow(&source, &target, &APPLY_DRIFT_ARGS)
        .args(&["--complete"]);
    ended.ok().await;
    for query in [
        "SELECT count(luck) = 1 FROM every_t(), pairs",
        "SELECT obj_description('every_t'::regproc) = 'kept'",
        "SELECT has_function_privilege('pg_monitor', 'every_t()', 'EXECUTE')",
        "SELECT NOT has_function_privilege('public', 'every_t()', 'EXECUTE')",
    ] {
        assert_eq!(target.query_bool(query).await, Ok(true), "{query}");
    }
}

/// Each table's own rows are correct throughout, so the test checks the rows returned through the
/// parents.
#[tokio::test(flavor = "multi_thread")]
async fn inheritance_changes_are_replicated() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let schema = "CREATE SCHEMA \"Other\"
        CREATE TABLE p (id int PRIMARY KEY CHECK (id > 0), old int, twice int GENERATED ALWAYS AS (id * 2) STORED)
        CREATE TABLE h (own text DEFAULT 'x', PRIMARY KEY (id)) INHERITS (p)
        CREATE TABLE \"Other\".\"a.b\" (id int PRIMARY KEY)
        CREATE TABLE two (PRIMARY KEY (id)) INHERITS (h, \"Other\".\"a.b\")
        CREATE TABLE q (id int PRIMARY KEY)
        CREATE TABLE leaves (PRIMARY KEY (id)) INHERITS (q)
        CREATE TABLE dies (PRIMARY KEY (id)) INHERITS (q)
        CREATE TABLE alone (PRIMARY KEY (id)) INHERITS (q)
        CREATE TABLE joins (id int PRIMARY KEY)
        INSERT INTO h VALUES (1); INSERT INTO two VALUES (2); INSERT INTO leaves VALUES (4)
        INSERT INTO dies VALUES (8); INSERT INTO alone VALUES (16); INSERT INTO joins VALUES (32)";
    let migrations = "ALTER TABLE p RENAME TO r
        ALTER TABLE r DROP old
        ALTER TABLE leaves NO INHERIT q
        ALTER TABLE joins INHERIT q
        ALTER TABLE alone ADD luck float DEFAULT random()
        DROP TABLE dies
        CREATE TABLE born (PRIMARY KEY (id)) INHERITS (q)
        INSERT INTO born VALUES (64)";
    let target = replicate_migrations(
        &lab,
        Kind::Postgres,
        (schema, migrations),
        &APPLY_DRIFT_ARGS,
    )
    .await;
    let sums = "SELECT (SELECT sum(id) FROM r) = 3 AND (SELECT sum(id) FROM q) = 112";
    assert_eq!(target.query_bool(sums).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn inheritance_mismatch_is_reported() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "inheriting").await;
    let target = lab.database(Kind::Postgres, "heir_copy").await;
    let schema = "CREATE TABLE p (id int PRIMARY KEY); CREATE TABLE h (PRIMARY KEY (id)) INHERITS (p); CREATE TABLE \
                  joins (id int PRIMARY KEY); INSERT INTO h VALUES (1); INSERT INTO joins VALUES (2)";
    source.exec(&[schema]).await;
    let alone = lab.clone(&source, &target, &["-t", "h"]).run().await;
    assert!(alone.stderr.contains("h inherits from p"), "{alone}");
    lab.follow_until_synced(&source, &target, &[]).await;
    source.exec(&["ALTER TABLE joins INHERIT p"]).await;
    let complete = || lab.follow(&source, &target, &["--complete"]);
    let stopped = complete().run().await;
    assert!(stopped.stderr.contains("--reload 'joins'"), "{stopped}");
    // A child table that is not part of the job must keep its parent, even if both have the same
    // name.
    target
        .exec(&["CREATE SCHEMA old; CREATE TABLE old.p () INHERITS (p)"])
        .await;
    let both = || complete().args(&["--reload", "joins,p"]);
    let refused = both().run().await;
    assert!(refused.stderr.contains("old.p NO INHERIT"), "{refused}");
    target.exec(&["DROP SCHEMA old CASCADE"]).await;
    both().ok().await;
    assert_eq!(
        target.query_bool("SELECT sum(id) = 3 FROM p").await,
        Ok(true)
    );
    source.exec(&["DROP TABLE h"]).await;
    let verify = ["verify", &source.url, &target.url];
    let compared = Sterna::new(lab.dir.path(), &verify);
    let compared = compared.run().await;
    assert_eq!(compared.code, 10, "{compared}");
    assert!(compared.stdout.contains("a child table"), "{compared}");
}
