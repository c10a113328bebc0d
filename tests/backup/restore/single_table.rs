//! Restore of a single table, into an empty database and into the original database, whose other
//! objects have changed since the backup.

use test_support::processes::sterna_command::Sterna;
use test_support::test_env::{Database, Kind, TestEnv};

const TABLES: [&str; 6] = [
    "CREATE TABLE lost (id int PRIMARY KEY)",
    "CREATE TABLE other (id int PRIMARY KEY, n int)",
    "INSERT INTO lost VALUES (1)",
    "CREATE VIEW of_other AS SELECT id FROM other",
    "CREATE VIEW of_view AS SELECT id FROM of_other",
    "CREATE VIEW of_both AS SELECT id FROM lost UNION SELECT id FROM other",
];

/// Restores one table and asserts that other objects are untouched. `before` creates a trigger that
/// rejects rows of `other`. `since` runs after the backup: it drops the trigger and makes further
/// changes, which the query `is_as_since` checks.
async fn check_single_table_restore(
    kind: Kind,
    before: &[&str],
    since: &[&str],
    is_as_since: &str,
) {
    let lab = TestEnv::new(&[kind]).await.expect("available");
    let live = lab.database(kind, "some").await;
    live.exec(&[&TABLES[..], before].concat()).await;
    let archive = Database {
        url: format!("file://{}", lab.dir.file("archive")),
        ..live.clone()
    };
    lab.clone(&live, &archive, &[]).ok().await;
    let is_back = "SELECT count(*) = 1 FROM lost";

    let empty = lab.database(kind, "some_copy").await;
    let copied = lab.copy(&archive, &empty, &["-t", "lost"]).await;
    assert!(
        copied.stdout.contains("view of_view is omitted"),
        "{copied}"
    );
    assert_eq!(empty.query_bool(is_back).await, Ok(true));
    let verify = ["verify", &archive.url, &empty.url, "-t", "lost"];
    Sterna::new(lab.dir.path(), &verify).ok().await;
    if kind == Kind::Sqlite {
        let one = "SELECT user_version = 1 FROM pragma_user_version";
        assert_eq!(empty.query_bool(one).await, Ok(true));
    }

    let wider = [
        "DROP VIEW of_view",
        "DROP VIEW of_other",
        "CREATE VIEW of_other AS SELECT id, n FROM other",
        "DELETE FROM lost",
    ];
    live.exec(&[&wider[..], since].concat()).await;
    let again = ["-t", "lost", "--target-mode", "recreate"];
    lab.copy(&archive, &live, &again).await;
    live.exec(&["INSERT INTO other VALUES (2, 2)"]).await;
    let views = "SELECT (SELECT n FROM of_other) = (SELECT count(*) FROM of_both)";
    for holds in [is_back, views, is_as_since] {
        assert_eq!(live.query_bool(holds).await, Ok(true), "{holds}");
    }
    // The most common case: restoring a dropped table.
    live.exec(&["DROP VIEW of_both", "DROP TABLE lost"]).await;
    lab.copy(&archive, &live, &["-t", "lost"]).await;
    assert_eq!(live.query_bool(views).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_one_table_on_postgres() {
    let before = [
        "CREATE FUNCTION no() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'no'; END $$",
        "CREATE TRIGGER refuses BEFORE INSERT ON other FOR EACH ROW EXECUTE FUNCTION no()",
        "CREATE FUNCTION rate() RETURNS int LANGUAGE sql RETURN 1",
        "CREATE FUNCTION n_of(other) RETURNS int LANGUAGE sql RETURN $1.n",
        "CREATE TABLE counts (a serial, b int GENERATED ALWAYS AS IDENTITY); CREATE SEQUENCE ticket",
        "CREATE SCHEMA kept",
        "CREATE FUNCTION others() RETURNS bigint LANGUAGE sql RETURN (SELECT count(*) FROM other)",
        "CREATE VIEW by_function AS SELECT others(); CREATE POLICY late ON lost USING (others() > 0)",
    ];
    let since = [
        "DROP TRIGGER refuses ON other; COMMENT ON SCHEMA kept IS 'since'",
        "CREATE OR REPLACE FUNCTION rate() RETURNS int LANGUAGE sql RETURN 2",
        "INSERT INTO counts DEFAULT VALUES; SELECT nextval('ticket')",
    ];
    let all_two = "SELECT 2 = ALL (ARRAY[rate(), nextval('ticket'), nextval('counts_a_seq'), nextval('counts_b_seq')])";
    check_single_table_restore(Kind::Postgres, &before, &since, all_two).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_one_table_on_mariadb() {
    let before = [
        "CREATE TRIGGER refuses BEFORE INSERT ON other FOR EACH ROW SIGNAL SQLSTATE '45000'",
        "CREATE FUNCTION rate() RETURNS int DETERMINISTIC RETURN 1",
        "CREATE SEQUENCE ticket NOCACHE",
    ];
    let since = [
        "DROP TRIGGER refuses",
        "CREATE OR REPLACE FUNCTION rate() RETURNS int DETERMINISTIC RETURN 2",
        "DO NEXTVAL(ticket)",
    ];
    let both_two = "SELECT rate() = 2 AND NEXTVAL(ticket) = 2";
    check_single_table_restore(Kind::Mariadb, &before, &since, both_two).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_to_orphan_rows_of_other_tables_on_mariadb() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let live = lab.database(Kind::Mariadb, "orphans").await;
    live.exec(&[
        "CREATE TABLE customer (id int PRIMARY KEY)",
        "CREATE TABLE orders (id int PRIMARY KEY, FOREIGN KEY (id) REFERENCES customer (id))",
    ])
    .await;
    let archive = Database {
        url: format!("file://{}", lab.dir.file("archive")),
        ..live.clone()
    };
    lab.clone(&live, &archive, &[]).ok().await;
    live.exec(&[
        "INSERT INTO customer VALUES (1)",
        "INSERT INTO orders VALUES (1)",
    ])
    .await;
    for mode in ["recreate", "truncate"] {
        let args = ["-t", "customer", "--target-mode", mode];
        let refused = lab.clone(&archive, &live, &args).run().await;
        assert!(refused.stderr.contains("`orders`"), "{refused}");
    }
    let is_kept = "SELECT count(*) = 1 FROM customer";
    assert_eq!(live.query_bool(is_kept).await, Ok(true));
    lab.copy(&archive, &live, &["--target-mode", "recreate"])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_a_view_that_loses_its_definer_on_mariadb() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let live = lab.database(Kind::Mariadb, "definer").await;
    live.exec(&[
        TABLES[0],
        "CREATE OR REPLACE USER departed_definer",
        &format!("GRANT SELECT ON `{}`.* TO departed_definer", live.name),
        "CREATE DEFINER = departed_definer VIEW of_lost AS SELECT id FROM lost",
    ])
    .await;
    let archive = Database {
        url: format!("file://{}", lab.dir.file("archive")),
        ..live.clone()
    };
    lab.clone(&live, &archive, &[]).ok().await;
    live.exec(&["DROP USER departed_definer"]).await;
    let empty = lab.database(Kind::Mariadb, "definer_copy").await;
    let restored = lab
        .copy(&archive, &empty, &["-t", "lost"])
        .await
        .to_string();
    assert!(restored.contains("warning definers"), "{restored}");
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_one_table_on_sqlite() {
    let before = [
        "CREATE TRIGGER refuses BEFORE INSERT ON other BEGIN SELECT RAISE(ABORT, 'no'); END",
        "PRAGMA user_version = 1",
    ];
    let since = ["DROP TRIGGER refuses", "PRAGMA user_version = 2"];
    let two = "SELECT user_version = 2 FROM pragma_user_version";
    check_single_table_restore(Kind::Sqlite, &before, &since, two).await;
}
