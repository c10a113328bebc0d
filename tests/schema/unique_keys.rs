//! Unique keys reject the same rows on another engine as on their source.

use test_support::test_env::{Database, Kind, TestEnv};

use super::sql_translation::session::Session;

/// Asserts that the database accepts or rejects each statement, as stated.
async fn assert_outcomes(database: &Database, statements: &[(&str, bool)]) {
    let mut session = Session::open(database).await;
    for (statement, is_accepted) in statements {
        let outcome = session.query(statement).await;
        assert_eq!(outcome.is_ok(), *is_accepted, "{statement}: {outcome:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn options_that_do_not_decide_duplicates_are_dropped() {
    let kinds = [Kind::Postgres, Kind::Mariadb, Kind::Sqlite];
    let lab = TestEnv::new(&kinds).await.expect("available");
    let source = lab.database(Kind::Postgres, "src").await;
    source
        .exec(&[
            "CREATE TABLE t (id int PRIMARY KEY, a int, b text, c varchar(9), d int, e int, f int,
               UNIQUE (a) INCLUDE (b))",
            "CREATE UNIQUE INDEX ON t (b) WITH (fillfactor = 80)",
            r#"CREATE UNIQUE INDEX ON t (c COLLATE "C" varchar_pattern_ops)"#,
            "CREATE UNIQUE INDEX ON t (d DESC NULLS LAST)",
            "CREATE UNIQUE INDEX ON t (e, f) WHERE e IS NOT NULL AND f IS NOT NULL",
            "CREATE TABLE note (id int PRIMARY KEY, a int REFERENCES t (a))",
            "INSERT INTO t VALUES (1, 1, 'b', 'c', 1, 1, 1)",
        ])
        .await;
    let probes = [
        ("INSERT INTO t (id, a) VALUES (2, 1)", false),
        ("INSERT INTO t (id, b) VALUES (2, 'b')", false),
        ("INSERT INTO t (id, c) VALUES (2, 'c')", false),
        ("INSERT INTO t (id, d) VALUES (2, 1)", false),
        ("INSERT INTO t (id, e, f) VALUES (2, 1, 1)", false),
        ("INSERT INTO t VALUES (2, 2, 'B', 'C', 2, 1, NULL)", true),
        ("INSERT INTO t (id, e) VALUES (3, 1)", true),
        ("INSERT INTO note VALUES (1, 1)", true),
        ("INSERT INTO note VALUES (2, 9)", false),
    ];
    for kind in [Kind::Mariadb, Kind::Sqlite] {
        let target = lab.database(kind, "tgt").await;
        lab.copy(&source, &target, &[]).await;
        assert_outcomes(&target, &probes).await;
    }
    assert_outcomes(&source, &probes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_predicate_is_enforced_without_partial_indexes() {
    let Some(lab) = TestEnv::new(&[Kind::Postgres, Kind::Mariadb, Kind::Mysql9]).await else {
        return;
    };
    let source = lab.database(Kind::Postgres, "src").await;
    source
        .exec(&[
            "CREATE TABLE booking (id int PRIMARY KEY, seat int, cancelled boolean, paid int)",
            "CREATE UNIQUE INDEX one_open ON booking (seat) WHERE NOT cancelled",
            "CREATE UNIQUE INDEX one_paid ON booking (seat) WHERE paid IS NOT NULL",
            "INSERT INTO booking VALUES (1, 7, true, 1), (2, 7, false, NULL)",
        ])
        .await;
    let mariadb = lab.database(Kind::Mariadb, "tgt").await;
    lab.copy(&source, &mariadb, &[]).await;
    let mysql = lab.database(Kind::Mysql9, "tgt").await;
    lab.copy(&source, &mysql, &[]).await;
    let probes = [
        ("INSERT INTO booking VALUES (3, 7, false, NULL)", false),
        ("INSERT INTO booking VALUES (3, 7, true, 2)", false),
        ("INSERT INTO booking VALUES (3, 7, true, NULL)", true),
        ("INSERT INTO booking VALUES (4, 7, NULL, NULL)", true),
        ("INSERT INTO booking VALUES (5, 8, false, 2)", true),
    ];
    assert_outcomes(&mariadb, &probes).await;
    assert_outcomes(&mysql, &probes).await;
    assert_outcomes(&source, &probes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_column_keeps_its_length_or_needs_acceptance() {
    for kind in [Kind::Mariadb, Kind::Mysql9] {
        let Some(lab) = TestEnv::new(&[Kind::Postgres, kind]).await else {
            continue;
        };
        let source = lab.database(Kind::Postgres, "src").await;
        source
            .exec(&[
                "CREATE TYPE form AS ENUM ('image', 'text')",
                "CREATE TABLE page (id int PRIMARY KEY, url varchar(2048) UNIQUE, form form UNIQUE)",
                "CREATE TABLE alias (path varchar(1000) PRIMARY KEY)",
                "INSERT INTO page VALUES (1, repeat('/path', 200) || 'a', 'text')",
            ])
            .await;
        let target = lab.database(kind, "tgt").await;
        let accept = "changed-results:alias.path";
        let refused = lab.clone(&source, &target, &[]).run().await;
        assert!(refused.stderr.contains(accept), "{refused}");
        lab.copy(&source, &target, &["--accept", accept]).await;
        let insert = |end| {
            format!("INSERT INTO page (id, url) VALUES (2, concat(repeat('/path', 200), '{end}'))")
        };
        assert_outcomes(&target, &[(&insert('a'), false), (&insert('A'), true)]).await;
        let lookups = "SELECT group_concat(column_name ORDER BY column_name) = 'form,id,url' FROM \
                       information_schema.statistics WHERE table_schema = database() AND \
                       table_name = 'page' AND index_type = 'BTREE'";
        assert_eq!(target.query_bool(lookups).await, Ok(true));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unbounded_text_in_a_unique_key_stays_unbounded() {
    for kind in [Kind::Mariadb, Kind::Mysql9] {
        let Some(lab) = TestEnv::new(&[Kind::Postgres, kind]).await else {
            continue;
        };
        let source = lab.database(Kind::Postgres, "src").await;
        source
            .exec(&[
                "CREATE TABLE page (id int PRIMARY KEY, url text UNIQUE)",
                "INSERT INTO page VALUES (1, repeat('/path', 200) || 'a')",
                "CREATE TABLE alias (path text PRIMARY KEY)",
            ])
            .await;
        let target = lab.database(kind, "tgt").await;
        let accept = "changed-results:alias.path";
        let refused = lab.clone(&source, &target, &[]).run().await;
        assert!(refused.stderr.contains(accept), "{refused}");
        lab.copy(&source, &target, &["--accept", accept]).await;
        let insert = |end| {
            format!("INSERT INTO page (id, url) VALUES (2, concat(repeat('/path', 200), '{end}'))")
        };
        assert_outcomes(&target, &[(&insert('a'), false), (&insert('A'), true)]).await;
    }
}
