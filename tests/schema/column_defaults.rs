//! DEFAULT and ON UPDATE clauses in translated table definitions: each behaves as in the source or
//! is listed in the report.

use test_support::test_env::{Database, Kind, TestEnv};

/// A column definition and a condition that holds for its default value. An empty condition means
/// that the default is omitted and reported.
type DefaultCase = (&'static str, &'static str);

async fn assert_defaults(from: Kind, targets: &[Kind], cases: &[DefaultCase]) {
    let Some(lab) = TestEnv::new(&[&[from], targets].concat()).await else {
        return;
    };
    let source = lab.database(from, "defaults").await;
    let columns = cases.iter().enumerate();
    let columns: String = columns
        .map(|(no, (column, _))| format!(", c{no} {column}"))
        .collect();
    source
        .exec(&[format!("CREATE TABLE t (id int PRIMARY KEY{columns})")])
        .await;
    for to in targets {
        let target = lab.database(*to, "defaults_copy").await;
        let options = ["-o", "json", "--accept=changed-results:t.c*"];
        let report = lab.copy(&source, &target, &options).await;
        target.exec(&["INSERT INTO t (id) VALUES (1)"]).await;
        for (no, (column, holds)) in cases.iter().enumerate() {
            let is_named = report.stdout.contains(&format!("t.c{no}: the default"));
            assert_eq!(is_named, holds.is_empty(), "{column} to {to:?}: {report}");
            let holds = if is_named { "IS NULL" } else { holds };
            let result = target
                .query_bool(&format!("SELECT c{no} {holds} FROM t"))
                .await;
            assert_eq!(result, Ok(true), "{column} to {to:?}");
        }
    }
}

const TODAY: &str = "BETWEEN '2020-01-01' AND '2999-01-01'";

#[tokio::test(flavor = "multi_thread")]
async fn untyped_sqlite_defaults_are_converted_or_reported() {
    let cases = [
        ("int DEFAULT -1.0", "= -1"),
        ("int DEFAULT 1e3", "= 1000"),
        ("int DEFAULT 7.89", ""),
        ("int DEFAULT 99999999999999999999", ""),
        ("boolean DEFAULT 'f'", "= false"),
        ("decimal(5,2) DEFAULT 1234.5", ""),
        ("varchar(2) DEFAULT 'long'", ""),
        ("blob DEFAULT x''", "= ''"),
        ("blob DEFAULT 'a\\b'", "LIKE 'a_b'"),
        ("time DEFAULT ''", ""),
        ("time DEFAULT '12:30'", "= '12:30:00'"),
        ("date DEFAULT CURRENT_TIMESTAMP", TODAY),
        (
            "datetime DEFAULT '2020-01-01T10:00:00Z'",
            "= '2020-01-01 10:00:00'",
        ),
        ("datetime DEFAULT '2020-01-01 noon'", ""),
        ("int DEFAULT (7 / 2)", "= 3"),
        (
            "int DEFAULT (strftime('%s', 'now', '+1 day'))",
            "> 1700000000",
        ),
        (
            "text DEFAULT (strftime('%Y-%m-%dT%H:%M:%fZ'))",
            "LIKE '2___-__-__T__:__:__.___Z'",
        ),
        ("text DEFAULT (lower(hex(randomblob(3))))", "LIKE '______'"),
        (
            "char(36) DEFAULT (lower(hex(randomblob(4)) || '-' || hex(randomblob(2)) || '-4' || \
             substr(hex(randomblob(2)), 2) || '-a' || substr(hex(randomblob(2)), 2) || '-' || \
             hex(randomblob(6))))",
            "LIKE '________-____-____-____-____________'",
        ),
        ("text DEFAULT (sqlite_version())", ""),
    ];
    assert_defaults(Kind::Sqlite, &[Kind::Postgres, Kind::Mysql9], &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn implicitly_cast_postgres_defaults_are_converted_or_reported() {
    let cases = [
        ("bytea DEFAULT ''", "= x''"),
        ("int DEFAULT 1.5", ""),
        (
            "uuid DEFAULT gen_random_uuid()",
            "LIKE '________-____-____-____-____________'",
        ),
        ("text DEFAULT 'it''s' || 1 + 1", "= 'it''s2'"),
        ("date DEFAULT current_date + 7", "> current_date"),
        ("text DEFAULT current_user", ""),
        ("date DEFAULT now()", TODAY),
        (
            "timestamp DEFAULT '2020-01-01'::date",
            "= '2020-01-01 00:00:00'",
        ),
    ];
    assert_defaults(Kind::Postgres, &[Kind::Mysql9, Kind::Sqlite], &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn defaults_are_converted_between_mariadb_and_mysql() {
    let of_mariadb = [
        ("blob NOT NULL DEFAULT ''", "= ''"),
        ("date NOT NULL DEFAULT current_timestamp()", TODAY),
        ("varchar(99) DEFAULT @@version", ""),
    ];
    assert_defaults(Kind::Mariadb, &[Kind::Mysql9], &of_mariadb).await;
    let of_mysql = [
        (
            "varchar(30) DEFAULT 'current_timestamp'",
            "= 'current_timestamp'",
        ),
        ("varchar(9) DEFAULT 'b''01'''", "= 'b''01'''"),
    ];
    assert_defaults(Kind::Mysql9, &[Kind::Mariadb], &of_mysql).await;
}

async fn assert_on_update_works(target: &Database) {
    target.exec(&["UPDATE t SET n = 2"]).await;
    let changed = format!("SELECT never {TODAY} AND once {TODAY} AND still IS NULL FROM t");
    assert_eq!(
        target.query_bool(&changed).await,
        Ok(true),
        "{:?}",
        target.kind
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn on_update_works_with_any_default() {
    let Some(lab) = TestEnv::new(&[Kind::Mariadb, Kind::Mysql9]).await else {
        return;
    };
    let table = "CREATE TABLE t (id int PRIMARY KEY, n smallint, odd text DEFAULT ('it''s'),
        never timestamp NULL ON UPDATE CURRENT_TIMESTAMP, still datetime COMMENT 'not ON UPDATE either',
        once datetime(3) NOT NULL DEFAULT '2000-01-01' ON UPDATE CURRENT_TIMESTAMP(3))";
    for (from, other) in [(Kind::Mariadb, Kind::Mysql9), (Kind::Mysql9, Kind::Mariadb)] {
        let source = lab.database(from, "updating").await;
        source.exec(&[table, "INSERT INTO t (id) VALUES (1)"]).await;
        for (to, args) in [(other, &[][..]), (from, &["--cast", "smallint*=int"])] {
            let target = lab.database(to, "updating_copy").await;
            lab.copy(&source, &target, args).await;
            assert_on_update_works(&target).await;
        }
        let target = lab.database(Kind::Sqlite, "updating_copy").await;
        lab.copy(&source, &target, &[]).await;
        assert_on_update_works(&target).await;
    }
}
