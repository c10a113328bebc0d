//! After a copy from MariaDB, PostgreSQL computes the same values in generated columns and views,
//! also from converted columns.

use test_support::processes::sterna_command::Sterna;
use test_support::test_env::{Kind, TestEnv};

use super::session::Session;

/// Copies a database, and runs each statement on both sides. Returns a session on the target.
async fn assert_same_results(
    lab: &TestEnv,
    schema: &[&str],
    settings: &str,
    statements: &[&str],
) -> Session {
    let source = lab.database(Kind::Mariadb, "computed").await;
    let target = lab.database(Kind::Postgres, "computed_copy").await;
    let mut original = Session::open(&source).await;
    for sql in schema {
        original.query(sql).await.expect(sql);
    }
    let file = lab.dir.file("job.toml");
    let job = format!(
        "version = 1\nname = 'computed'\n{settings}\n[source]\nurl = {:?}\n[target]\nurl = {:?}\n",
        source.url, target.url
    );
    std::fs::write(&file, job).expect("writable");
    Sterna::new(lab.dir.path(), &["clone", "-f", &file])
        .run()
        .await
        .expect_ok();
    let mut copy = Session::open(&target).await;
    for sql in statements {
        let expected = original.query(sql).await.expect(sql);
        assert_eq!(copy.query(sql).await, Ok(expected), "{sql}");
    }
    copy
}

#[tokio::test(flavor = "multi_thread")]
async fn generated_columns_keep_computing() {
    let Some(lab) = TestEnv::new(&[Kind::Mariadb, Kind::Postgres]).await else {
        return;
    };
    let schema = [
        "CREATE TABLE words (a text COLLATE utf8mb4_general_ci, b text COLLATE utf8mb4_unicode_520_ci, \
         c text AS (lower(a)), d text AS (upper(a)), e text AS (lower(b))) CHARSET utf8mb4",
        "CREATE TABLE docs (id int PRIMARY KEY, j json, scalar_text text AS (json_value(j, '$.a')), \
         any_text text AS (json_unquote(json_extract(j, '$.a'))), \
         first_text text AS (json_value(j, '$.a[0]')), n int AS (json_value(j, '$.n'))) CHARSET utf8mb4",
        "CREATE TABLE t (mail varchar(40), flags bigint unsigned, begun datetime, ttl int, \
         site varchar(40) AS (substring_index(mail, '.', -2)), code varchar(5) AS (lpad(ttl, 5, '0')), \
         high bigint unsigned AS (flags & ~1), ends datetime AS (begun + INTERVAL ttl MONTH), \
         years int AS (timestampdiff(YEAR, '2000-02-01', begun)))",
    ];
    let has_case = |c: &char| c.is_lowercase() || c.is_uppercase();
    let letters = String::from_iter(('A'..='\u{1e943}').filter(has_case));
    let statements = [
        &format!("INSERT INTO words (a, b) VALUES ('{letters}', '{letters}'), ('Ab', '')"),
        "SELECT * FROM words ORDER BY length(a)",
        r#"INSERT INTO docs (id, j) VALUES (1, NULL), (2, '{"a": null, "n": -7}'), (3, '{"a": true}'),
           (4, '{"a": 1.50, "n": "12"}'), (5, '{"a": {"k,":[1 ,{}],"b":"x, y:z"}}'), (6, '[{"a": 1}]'),
           (7, '{"a": [4]}'), (8, '{"a": "é😀"}'), (9, '{"a": ""}')"#,
        "SELECT * FROM docs ORDER BY id",
        "INSERT INTO t (mail, flags, begun, ttl) VALUES ('a@b.c.de', 18446744073709551615, '2020-01-31', -2)",
        "SELECT * FROM t",
    ];
    assert_same_results(&lab, &schema, "", &statements).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn expressions_read_converted_columns_as_the_source_does() {
    let Some(lab) = TestEnv::new(&[Kind::Mariadb, Kind::Postgres]).await else {
        return;
    };
    let schema = [
        "CREATE TABLE t (id int PRIMARY KEY, live tinyint(1) NOT NULL DEFAULT 1, born date, \
         seen datetime CHECK (hour(seen) < 12), seen_day int AS (dayofmonth(seen)), \
         made datetime DEFAULT utc_timestamp(), CHECK (live = 1 OR id > 1))",
        "INSERT INTO t (id, live, born, seen) VALUES (1, 1, '2020-01-01', '2020-02-01 03:00'), (2, 0, 0, 0)",
        "CREATE VIEW v AS SELECT id, live + 1 AS a, year(born) AS b, datediff(seen, born) AS c, \
         date_format(seen, '%Y-%m-%d %H') AS d, born + INTERVAL 1 DAY AS e, seen_day FROM t",
    ];
    let settings = "time_zone = 'Asia/Tokyo'
        zero_dates = '-infinity'
        casts = [{ from = 'datetime', to = 'timestamptz' }, { from = 'tinyint(1)', to = 'boolean' }]";
    let statements = [
        "INSERT INTO t (id) VALUES (3)",
        "SELECT * FROM v ORDER BY id",
    ];
    let mut target = assert_same_results(&lab, &schema, settings, &statements).await;
    let moved = "UPDATE t SET seen = '2020-02-05 03:00+09' WHERE id = 3 RETURNING seen_day, \
                 made - (SELECT made FROM t WHERE id = 1) BETWEEN '0' AND '1 hour'";
    let row = vec![Some("5".to_owned()), Some("t".to_owned())];
    assert_eq!(target.query(moved).await, Ok(vec![row]));
    for change in ["seen = '2020-02-05 13:00+09'", "live = false"] {
        let result = target.query(&format!("UPDATE t SET {change}")).await;
        assert!(
            result.is_err_and(|error| error.contains("check constraint")),
            "{change}"
        );
    }
}
