//! The limits of the SQL translator, and the rules that need no server.
//! `worker/tests/connectors/sql_translation.rs` compares results on real servers.

use common::engine::type_name_parser::parse_canonical_type;
use common::schema::Engine::{Mysql, Postgres, Sqlite};
use common::schema::{Column, Engine, TableRef, TableSchema};
use common::sql::translate::{Purpose, Relations, Server, Translator, Untranslatable};

fn translator(from: Engine, to: Engine) -> Translator<'static> {
    let server = |engine: Engine| Server {
        engine,
        version: engine.facts().flavours[0].version,
    };
    Translator::new(server(from), server(to))
}

fn table(name: &str, columns: &[(&str, &str)]) -> TableSchema {
    let column = |(name, native): &(&str, &str)| {
        Column::new(
            name,
            native,
            parse_canonical_type(Postgres, native).expect("a known type"),
        )
    };
    TableSchema {
        name: name.to_owned(),
        columns: columns.iter().map(column).collect(),
        ..TableSchema::default()
    }
}

fn sample_table() -> TableSchema {
    table(
        "t",
        &[
            ("n", "int"),
            ("s", "text"),
            ("live", "boolean"),
            ("born", "date"),
            ("ts", "timestamptz"),
        ],
    )
}

fn check(sql: &str, from: Engine, to: Engine) -> Result<String, Untranslatable> {
    let table = sample_table();
    Ok(translator(from, to)
        .expression(sql, Purpose::Check, &table, &table)?
        .sql)
}

#[test]
fn conditions_are_translated() {
    for (from, to, sql, expected) in [
        (
            Postgres,
            Sqlite,
            "((n >= '-1'::integer) AND (NOT live))",
            r#"(("n" >= -1) AND (NOT "live"))"#,
        ),
        (
            Postgres,
            Sqlite,
            "(upper(s) = ANY (ARRAY['M'::text, 'F'::text]))",
            r#"(upper("s") IN ('M', 'F'))"#,
        ),
        (
            Mysql,
            Postgres,
            "`live` = 1 or `N`",
            r#"(("live" = TRUE) OR ("n" <> 0))"#,
        ),
        (
            Mysql,
            Postgres,
            "`n` + 1 <> 3",
            r#"((CAST("n" AS bigint) + 1) <> 3)"#,
        ),
        (Sqlite, Mysql, "[n] isnull /* x */", "(`n` IS NULL)"),
    ] {
        assert_eq!(check(sql, from, to).as_deref(), Ok(expected));
    }
}

#[test]
fn conditions_that_could_differ_are_refused() {
    for (from, to, sql) in [
        (Mysql, Postgres, "`s` = 'a'"),
        (Mysql, Postgres, "`s` = _binary'a'"),
        (Mysql, Postgres, "`abs`(`n`) > 0"),
        (Mysql, Postgres, "year(`ts`) > 2000"),
        (Postgres, Mysql, "(s > 'a'::text)"),
        (Postgres, Mysql, "(lower(s) = 'ä'::text)"),
        (Postgres, Sqlite, "(born < CURRENT_DATE)"),
        (Sqlite, Postgres, "born > '2020-02-31'"),
        (Sqlite, Postgres, "typeof(n) = 'integer'"),
        (Sqlite, Postgres, "\"no column\" = 'x'"),
        (Sqlite, Postgres, "n > 0)"),
        (Sqlite, Postgres, "n > 0; DROP TABLE t"),
    ] {
        assert_eq!(check(sql, from, to).ok(), None, "{sql}");
    }
}

#[test]
fn views_follow_renamed_dropped_and_converted_columns() {
    let mut relations = Relations::new(Some("main"), Some("app"));
    relations.add_partial(
        &table("t", &[("n", "int"), ("made", "text")]),
        &table("new\"", &[("m", "int"), ("made", "timestamp")]),
    );
    let view = |sql: &str| {
        translator(Sqlite, Postgres).view(&format!("CREATE VIEW v AS {sql}"), None, &relations)
    };
    let translated = view("SELECT n FROM main.T t WHERE made IS NULL").expect("translated");
    assert_eq!(
        translated.select,
        r#"SELECT "t"."m" AS "n" FROM "app"."new""" AS "t" WHERE ("t"."made" IS NULL)"#
    );
    for sql in [
        "SELECT * FROM t",
        "SELECT gone FROM t",
        "SELECT n FROM t WHERE made > '2020'",
    ] {
        assert!(
            matches!(view(sql), Err(Untranslatable::Unsupported(_))),
            "{sql}"
        );
    }
    let other = TableRef {
        schema: None,
        name: "other".to_owned(),
    };
    assert_eq!(
        view("SELECT 1 FROM other").err(),
        Some(Untranslatable::UnknownRelation(other))
    );
}

/// Text that is repeated before and after an expression.
const REPETITIONS: [(&str, &str); 24] = [
    ("(", ")"),
    ("(", ""),
    ("NOT ", ""),
    ("- ", ""),
    ("", " + 1"),
    ("", " DIV 1"),
    ("", " GLOB 1"),
    ("", " OR n"),
    ("", "::int"),
    ("", "[1]"),
    ("", ".n"),
    ("", " IS NULL"),
    ("", ", 1 UNION SELECT 1"),
    ("nullif(", ", 1)"),
    ("greatest(1, 2, ", ")"),
    ("CAST(", ")"),
    ("substring(", " x)"),
    ("ceil(", ", 1, 1)"),
    ("INTERVAL ", ""),
    ("CASE WHEN ", " THEN 1 END"),
    ("(SELECT ", " AS a FROM t GROUP BY a HAVING a > a)"),
    ("(SELECT 1 FROM ((t JOIN t b ON ", ")))"),
    ("n IN ((SELECT ", "), 1)"),
    ("* FROM (SELECT *, ", " FROM t) q, (SELECT 1) r"),
];

#[test]
fn huge_input_needs_bounded_stack_and_output() {
    let translate_all = || {
        let mut relations = Relations::default();
        relations.add(&sample_table(), &sample_table());
        for (before, after) in REPETITIONS {
            for (from, to) in [(Postgres, Mysql), (Mysql, Sqlite), (Sqlite, Postgres)] {
                for count in [12, 25, 38, 75, 240, 490, 20_000] {
                    println!("{count} times {before}n{after} from {from:?}");
                    let sql = format!(
                        "CREATE VIEW v (x) AS SELECT {}n{} FROM t",
                        before.repeat(count),
                        after.repeat(count)
                    );
                    if let Ok(view) = translator(from, to).view(&sql, None, &relations) {
                        assert!(count < 500 && view.select.len() < 1 << 20);
                    }
                }
            }
        }
    };
    // Half the stack of a runtime thread.
    let thread = std::thread::Builder::new()
        .stack_size(1 << 20)
        .spawn(translate_all);
    thread.expect("started").join().expect("no panic");
}

#[test]
fn long_lists_are_within_the_limits() {
    assert!(
        check(
            &format!("n IN (0{})", ", 1".repeat(5_000)),
            Sqlite,
            Postgres
        )
        .is_ok()
    );
    assert!(
        check(
            &format!("n = 0{}", " OR n = 1".repeat(200)),
            Sqlite,
            Postgres
        )
        .is_ok()
    );
}
