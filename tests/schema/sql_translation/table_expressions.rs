//! Translated CHECK constraints, indexes and defaults act on new rows as they do on the source.

use test_support::processes::sterna_command::Sterna;
use test_support::test_env::{Database, Kind, TestEnv};

use super::inputs::{QueryGenerator, lines_for};
use super::session::Session;

async fn copy_and_verify(lab: &TestEnv, source: &Database, to: Kind) -> Database {
    let target = lab.database(to, "expressions_copy").await;
    let accepted = [
        "--accept=omitted-integrity:folded on t",
        "--accept=changed-results:t.tags",
    ];
    lab.copy(source, &target, &accepted).await;
    let verified = Sterna::new(lab.dir.path(), &["verify", &source.url, &target.url])
        .run()
        .await;
    assert_eq!(verified.code, 0, "{to:?}: {verified}");
    target
}

/// Each insert is paired with whether the source and all targets accept it.
async fn assert_enforced(from: Kind, targets: &[Kind], schema: &[&str], inserts: &[(&str, bool)]) {
    let Some(lab) = TestEnv::new(&[&[from], targets].concat()).await else {
        return;
    };
    let source = lab.database(from, "expressions").await;
    source.exec(schema).await;
    let mut databases = vec![source.clone()];
    for to in targets {
        databases.push(copy_and_verify(&lab, &source, *to).await);
    }
    for database in &databases {
        let mut session = Session::open(database).await;
        for (values, is_accepted) in inserts {
            let result = session.query(&format!("INSERT INTO t {values}")).await;
            assert_eq!(
                result.is_ok(),
                *is_accepted,
                "{:?}: {values}: {result:?}",
                database.kind
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_checks_and_free_standing_sequences() {
    let schema = [
        "CREATE SEQUENCE ids",
        "CREATE TABLE t (id int PRIMARY KEY DEFAULT nextval('ids'), n int CHECK (n / 2 <> 3), \
         code varchar(9) CHECK (code LIKE 'A%' AND trim(code) <> 'A'), sex char(2) CHECK (sex IN ('m', 'f')), \
         price numeric CHECK (price > 0), at timestamptz CHECK (at > '2020-01-01 00:00+02'))",
        "INSERT INTO t (sex) VALUES ('m')",
    ];
    let inserts = [
        (
            "(n, code, sex, price, at) VALUES (8, 'Ab', 'f', 10, '2019-12-31 23:00:00')",
            true,
        ),
        ("(id) VALUES (2)", false),
        ("(n) VALUES (7)", false),
        ("(code) VALUES ('ab')", false),
        ("(code) VALUES ('A ')", false),
        ("(sex) VALUES ('M')", false),
        ("(price) VALUES (-1)", false),
        ("(at) VALUES ('2019-12-31 22:00:00')", false),
    ];
    assert_enforced(
        Kind::Postgres,
        &[Kind::Mariadb, Kind::Sqlite],
        &schema,
        &inserts,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_that_ignore_case() {
    let inserts = [
        ("VALUES ('OPEN', 'Ab')", true),
        ("VALUES ('other', NULL)", false),
        ("VALUES (NULL, 'b')", false),
        ("VALUES ('ópen', 'b')", false),
    ];
    for (from, collation, stored) in [
        (Kind::Mariadb, "utf8mb4_general_ci", "ópen "),
        (Kind::Sqlite, "NOCASE", "Open"),
    ] {
        let create = format!(
            "CREATE TABLE t (status text COLLATE {collation}, code text COLLATE {collation}, \
             CONSTRAINT folded CHECK (status IN ('open', 'Closed') AND code LIKE 'a%'))"
        );
        let insert = format!("INSERT INTO t VALUES ('{stored}', 'a')");
        assert_enforced(from, &[Kind::Postgres], &[&create, &insert], &inserts).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn division_by_zero_violates_a_check() {
    let schema = [
        "CREATE TABLE t (a int, b int, c int, d int, e int, CHECK (a % b < 5 OR a > 0), \
         CHECK (c = 0 OR 9 % c < 5), CHECK (CASE WHEN d = 1 THEN 1 ELSE coalesce(a, 9 % e) END < 5))",
    ];
    let inserts = [
        ("(a, b) VALUES (1, 2)", true),
        ("(a, b) VALUES (1, 0)", false),
        ("(b, c) VALUES (0, 0)", true),
        ("(d, e) VALUES (1, 0)", true),
        ("(a, e) VALUES (1, 0)", true),
        ("(d, e) VALUES (2, 0)", false),
    ];
    assert_enforced(
        Kind::Mariadb,
        &[Kind::Postgres, Kind::Sqlite],
        &schema,
        &inserts,
    )
    .await;
    assert_enforced(Kind::Postgres, &[Kind::Mariadb], &schema, &inserts).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_enum_defaults_to_its_first_value() {
    let schema = ["CREATE TABLE t (id int PRIMARY KEY, state enum('new', 'paid') NOT NULL UNIQUE)"];
    let inserts = [("(id) VALUES (1)", true), ("VALUES (2, 'new')", false)];
    assert_enforced(
        Kind::Mariadb,
        &[Kind::Postgres, Kind::Sqlite],
        &schema,
        &inserts,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unsigned_enum_and_set_columns_reject_other_values() {
    let schema = [
        "CREATE TABLE t (id int unsigned AUTO_INCREMENT PRIMARY KEY, big bigint unsigned, \
         price decimal(6,2) unsigned, ratio double unsigned, state enum('done', 'it''s'), \
         tags set('a', 'ab', 'it''s', 'é')) CHARSET utf8mb4",
        "INSERT INTO t VALUES (1, 0, 0, 0, 'it''s', 'a,ab,it''s,é')",
    ];
    let inserts = [
        ("(big, price, ratio) VALUES (0, 0, 0)", true),
        ("(id) VALUES (-1)", false),
        ("(big) VALUES (-1)", false),
        ("(price) VALUES (-0.5)", false),
        ("(ratio) VALUES (-0.5)", false),
        ("(state) VALUES ('it''s')", true),
        ("(state) VALUES ('other')", false),
        ("(tags) VALUES ('')", true),
        ("(tags) VALUES ('it''s,a')", true),
        ("(tags) VALUES ('b')", false),
        ("(tags) VALUES ('a,abc')", false),
    ];
    let targets = [Kind::Postgres, Kind::Sqlite];
    assert_enforced(Kind::Mariadb, &targets, &schema, &inserts).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn columns_get_the_constraints_and_defaults_of_their_domains() {
    let schema = [
        "CREATE DOMAIN positive AS int NOT NULL DEFAULT 5 CHECK (VALUE > 0)",
        "CREATE DOMAIN digit AS positive CHECK (VALUE < 10)",
        "CREATE DOMAIN code AS varchar(9) NOT NULL DEFAULT 'VALUE' CHECK (VALUE IN ('VALUE', 'b'))",
        "CREATE TABLE t (id int PRIMARY KEY, n digit, own positive DEFAULT 7, c code, \
         CHECK (n <> own))",
    ];
    let inserts = [
        ("(id) VALUES (1)", true),
        ("VALUES (2, 9, 10, 'b')", true),
        ("(id, n) VALUES (3, NULL)", false),
        ("(id, n) VALUES (3, 0)", false),
        ("(id, n) VALUES (3, 10)", false),
        ("(id, n) VALUES (3, 7)", false),
        ("(id, own) VALUES (3, 5)", false),
        ("(id, c) VALUES (3, 'c')", false),
    ];
    let targets = [Kind::Mariadb, Kind::Sqlite];
    assert_enforced(Kind::Postgres, &targets, &schema, &inserts).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unique_expression_indexes() {
    let schema = [
        "CREATE TABLE t (id int PRIMARY KEY, email varchar(50), parent int, n int)",
        "CREATE UNIQUE INDEX by_email ON t (lower(email))",
        "CREATE UNIQUE INDEX by_parent ON t (coalesce(parent, 0) DESC, n)",
        "CREATE INDEX by_sum ON t ((parent + n)) WHERE email LIKE 'a%'",
        "INSERT INTO t VALUES (1, 'Ann', NULL, 1)",
    ];
    let inserts = [
        ("VALUES (2, 'Bob', NULL, 2)", true),
        ("VALUES (3, 'ANN', 5, 5)", false),
        ("VALUES (4, 'Cy', 0, 1)", false),
    ];
    assert_enforced(Kind::Sqlite, &[Kind::Postgres], &schema, &inserts).await;
    assert_enforced(
        Kind::Postgres,
        &[Kind::Sqlite, Kind::Mysql9],
        &schema,
        &inserts,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unique_prefix_of_a_long_value() {
    let schema = [
        "CREATE TABLE t (id int PRIMARY KEY, url text, body blob, UNIQUE (url(3)), KEY (id, body(9)))",
        "INSERT INTO t SELECT 1, concat('abc', group_concat(md5(seq))), group_concat(sha1(seq)) FROM seq_1_to_500",
    ];
    let inserts = [
        ("VALUES (2, 'abd', NULL)", true),
        ("VALUES (3, 'abcd', NULL)", false),
    ];
    assert_enforced(Kind::Mariadb, &[Kind::Postgres], &schema, &inserts).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unique_prefix_of_a_short_value() {
    let schema = [
        "CREATE TABLE t (n int, code varchar(9), UNIQUE (n, code(3)))",
        "INSERT INTO t VALUES (1, 'abcd')",
    ];
    let inserts = [
        ("VALUES (1, 'abd')", true),
        ("VALUES (2, 'abcd')", true),
        ("VALUES (1, 'abce')", false),
    ];
    let targets = [Kind::Postgres, Kind::Sqlite];
    assert_enforced(Kind::Mariadb, &targets, &schema, &inserts).await;
}

/// Inserts a row in a session that is five hours ahead of UTC. Each column is paired with the hours
/// by which its new value must be ahead of the value that was copied.
async fn assert_clock_defaults(from: Kind, to: Kind, columns: &[(&str, u8)]) {
    let Some(lab) = TestEnv::new(&[from, to]).await else {
        return;
    };
    let source = lab.database(from, "clock").await;
    let list = columns
        .iter()
        .enumerate()
        .map(|(no, (column, _))| format!(", c{no} {column}"));
    let create = format!(
        "CREATE TABLE t (id int PRIMARY KEY, n int UNIQUE{})",
        String::from_iter(list)
    );
    source
        .exec(&[&create, "INSERT INTO t (id) VALUES (1)"])
        .await;
    let target = copy_and_verify(&lab, &source, to).await;
    let zone = if to.is_mysql() {
        "SET time_zone = '+05:00'"
    } else {
        "SET TIME ZONE 5"
    };
    target.exec(&[zone, "INSERT INTO t (id) VALUES (2)"]).await;
    for (no, (column, hours)) in columns.iter().enumerate() {
        let seconds = if to.is_mysql() {
            format!("timestampdiff(SECOND, a.c{no}, b.c{no})")
        } else {
            format!("extract(epoch FROM b.c{no}::timestamp - a.c{no}::timestamp)")
        };
        let query =
            format!("SELECT round({seconds} / 3600) = {hours} FROM t a, t b WHERE a.id < b.id");
        assert_eq!(
            target.query_bool(&query).await,
            Ok(true),
            "{column} from {from:?} to {to:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clock_defaults_keep_their_time_zone() {
    let of_sqlite = [
        ("datetime DEFAULT CURRENT_TIMESTAMP", 0),
        ("timestamp DEFAULT CURRENT_TIMESTAMP", 0),
        ("text DEFAULT CURRENT_TIMESTAMP", 0),
        (
            "datetime DEFAULT (strftime('%Y-%m-%d %H:%M:%f000', 'now'))",
            0,
        ),
        ("datetime DEFAULT (datetime('now', '+2 days'))", 0),
    ];
    let of_postgres = [
        ("timestamptz NOT NULL DEFAULT now()", 0),
        ("timestamptz DEFAULT now() + interval '1 hour'", 0),
        ("timestamp DEFAULT (now() AT TIME ZONE 'utc')", 0),
        ("timestamp DEFAULT now()", 5),
    ];
    let of_mariadb = [
        ("timestamp DEFAULT now()", 0),
        ("datetime DEFAULT utc_timestamp()", 0),
        ("datetime DEFAULT now()", 5),
    ];
    assert_clock_defaults(Kind::Sqlite, Kind::Postgres, &of_sqlite).await;
    assert_clock_defaults(Kind::Sqlite, Kind::Mariadb, &of_sqlite).await;
    assert_clock_defaults(Kind::Postgres, Kind::Mysql9, &of_postgres).await;
    assert_clock_defaults(Kind::Mariadb, Kind::Postgres, &of_mariadb).await;
}

/// Creates tables with a random CHECK and a random index, and returns their definitions by name.
async fn create_random_tables(source: &Database) -> Vec<(String, String)> {
    let (mut generator, count) = QueryGenerator::from_env(source.kind, 40);
    let statements = lines_for(source.kind, "tables.txt");
    source.exec(&statements).await;
    let model = statements
        .iter()
        .find_map(|sql| sql.strip_prefix("CREATE TABLE t "));
    let (columns, options) = model
        .and_then(|sql| sql.rsplit_once(')'))
        .expect("the table t");
    let (mut session, mut tables) = (Session::open(source).await, Vec::new());
    for name in (0..count).map(|number| format!("random{number}")) {
        let (check, key) = (generator.generate('B'), generator.generate('X'));
        // The source rejects some expressions, such as subqueries.
        if session
            .query(&format!(
                "CREATE TABLE {name} {columns}, CHECK ({check})){options}"
            ))
            .await
            .is_ok()
        {
            let _ = session
                .query(&format!("CREATE INDEX {name}_key ON {name} (({key}))"))
                .await;
            tables.push((name, format!("CHECK ({check}), INDEX ({key})")));
        }
    }
    tables
}

async fn assert_random_checks_agree(from: Kind, to: Kind) {
    let Some(lab) = TestEnv::new(&[from, to]).await else {
        return;
    };
    let (source, target) = (
        lab.database(from, "checks").await,
        lab.database(to, "checks_copy").await,
    );
    let tables = create_random_tables(&source).await;
    let report = lab
        .copy(
            &source,
            &target,
            &[
                "-o",
                "json",
                "--accept=omitted-integrity:*",
                "--accept=changed-results:*.mood",
            ],
        )
        .await
        .stdout;
    let (mut source, mut target) = (Session::open(&source).await, Session::open(&target).await);
    let (mut rejected, mut failures) = (0, Vec::new());
    for (name, definition) in &tables {
        let is_migrated = !report.contains(&format!("{name}: the CHECK"));
        for id in 1..=9 {
            let insert = format!("INSERT INTO {name} SELECT * FROM t WHERE id = {id}");
            let is_accepted = match source.query(&insert).await {
                Ok(_) => true,
                Err(error) if is_migrated && error.to_lowercase().contains("constraint") => false,
                // In the other engines, the index can also raise this error.
                Err(error)
                    if is_migrated && from == Kind::Mariadb && error.contains("Division by 0") =>
                {
                    false
                }
                Err(_) => continue,
            };
            rejected += usize::from(!is_accepted);
            let result = target.query(&insert).await;
            // Only SQLite continues beyond 64 bits, which is a documented difference.
            let overflows = from == Kind::Sqlite
                && result
                    .as_ref()
                    .is_err_and(|error| error.contains("bigint out of range"));
            if result.is_ok() != is_accepted && !overflows {
                failures.push(format!(
                    "{from:?} to {to:?}: {name}, row {id}: {definition}: {result:?}"
                ));
                break;
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(
        rejected > tables.len() / 2,
        "too few constraints were migrated"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn random_checks_sqlite_to_postgres() {
    assert_random_checks_agree(Kind::Sqlite, Kind::Postgres).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn random_checks_postgres_to_mysql9() {
    assert_random_checks_agree(Kind::Postgres, Kind::Mysql9).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn random_checks_postgres_to_mariadb() {
    assert_random_checks_agree(Kind::Postgres, Kind::Mariadb).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn random_checks_mariadb_to_sqlite() {
    assert_random_checks_agree(Kind::Mariadb, Kind::Sqlite).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn random_checks_mysql9_to_postgres() {
    assert_random_checks_agree(Kind::Mysql9, Kind::Postgres).await;
}
