//! Quoting of about ten thousand hostile identifiers, and at least as many values, per engine.
//! Tables that use them are copied within and across engines on real servers. The source must stay
//! unchanged, the target must be equal, and no name may be executed as SQL.

use test_support::data::sql_literal;
use test_support::oracle::row_diff;
use test_support::test_env::{Database, Kind, TestEnv};

use test_support::data::random_values::Random;

/// Number of tables within one engine, giving 10,100 names. Cross-engine tests use a fifth of that.
/// Tables are few and wide because each adds the fixed cost of a copy.
const TABLES: usize = 18;
const TABLES_ACROSS: usize = 4;
/// Number of text columns. With the integer columns they fill an InnoDB row of 8,126 bytes: a text
/// takes 41 bytes and an integer from SQLite 8.
const TEXTS: usize = 100;
const NUMBERS: usize = 460;
const COLUMNS: usize = TEXTS + NUMBERS;
/// Rows per table, giving twenty thousand text values within one engine.
const ROWS: usize = 11;

/// Fragments of names and values: quotes, escapes, comments, statement terminators, parameters,
/// characters whose sjis or gbk encoding contains 0x5C, and reserved words.
const PIECES: &[&str] = &[
    "'",
    "\"",
    "`",
    "\\",
    "\\'",
    "''",
    "\"\"",
    "``",
    ";",
    "--",
    "-- ",
    "/*",
    "*/",
    "#",
    "\n",
    "\r",
    "\t",
    "\u{1a}",
    "\u{8}",
    "$1",
    "$$",
    "$q$",
    "?",
    ":p",
    "@v",
    "%s",
    "%n",
    "{}",
    "{0}",
    "[",
    "]",
    "(",
    ")",
    ",",
    ".",
    "表",
    "ソ",
    "誠",
    "許",
    "功",
    "\u{a5}",
    "\u{20a9}",
    "\u{bf}'",
    "é",
    "e\u{301}",
    "ÿ",
    "😀",
    "\u{200d}",
    "\u{feff}",
    "\u{202e}",
    "שלום",
    "SELECT",
    "table",
    "null",
    "user",
    "ORDER",
    "x'; DROP TABLE t; --",
    "\" OR \"1\"=\"1",
    "`; DROP TABLE t; --",
    "E'\\x'",
    "X'41'",
    "0x41",
    "\\N",
    "\\.",
    "$(id)",
    "`id`",
    "../",
    "<b>",
    "&amp;",
    "a",
    "Z",
    "0",
    "_",
    " ",
];

fn hostile_text(random: &mut Random, fragments_max: u64, bytes_max: usize) -> String {
    let mut text = String::new();
    for _ in 0..=random.below(fragments_max) {
        let fragment = PIECES[random.below(PIECES.len() as u64) as usize];
        if text.len() + fragment.len() <= bytes_max {
            text.push_str(fragment);
        }
    }
    text
}

/// Returns a name that is valid on all engines: unique regardless of case, at most 63 bytes, and
/// without trailing spaces or characters above U+FFFF, which MySQL rejects.
fn hostile_name(random: &mut Random, number: usize) -> String {
    let unique = format!("{number}");
    let mut name: String = hostile_text(random, 12, 63 - unique.len() - 1)
        .chars()
        .filter(|c| *c <= '\u{ffff}')
        .collect();
    // Sometimes pad the name to PostgreSQL's maximum length.
    if random.below(8) == 0 {
        while name.len() + unique.len() < 63 {
            name.push('x');
        }
    }
    format!("{name}{unique}")
}

/// Creates and fills tables with hostile names, columns and values. Returns the table names.
async fn fill(database: &Database, seed: u64, tables: usize) -> Vec<String> {
    let kind = database.kind;
    let mut random = Random(seed);
    let mut names = Vec::new();
    let mut statements = Vec::new();
    for table in 0..tables {
        let table = hostile_name(&mut random, table);
        let quoted = sql_literal::identifier(kind, &table);
        let columns: Vec<String> = (0..COLUMNS).map(|i| hostile_name(&mut random, i)).collect();
        let types = std::iter::repeat_n("TEXT", TEXTS).chain(std::iter::repeat("SMALLINT"));
        let list: Vec<String> = { columns.iter().zip(types) }
            .map(|(column, type_)| format!("{} {type_}", sql_literal::identifier(kind, column)))
            .collect();
        // The key has a hostile name too, because it appears in sampling, comparison and ORDER BY
        // queries.
        let key = sql_literal::identifier(kind, &hostile_name(&mut random, COLUMNS));
        let unquoted = list.join(", ");
        statements.push(format!(
            "CREATE TABLE {quoted} ({key} INTEGER PRIMARY KEY, {unquoted})"
        ));
        for row in 0..ROWS {
            let texts =
                (0..TEXTS).map(|_| sql_literal::text(kind, &hostile_text(&mut random, 6, 200)));
            let mut values: Vec<String> = texts.collect();
            values.extend((0..NUMBERS).map(|column| (row * NUMBERS + column).to_string()));
            statements.push(format!(
                "INSERT INTO {quoted} VALUES ({row}, {})",
                values.join(", ")
            ));
        }
        names.push(table);
    }
    // The table that the injection fragments try to drop.
    statements.push("CREATE TABLE t (id INTEGER PRIMARY KEY)".to_owned());
    statements.push("INSERT INTO t VALUES (1)".to_owned());
    names.push("t".to_owned());
    database.exec(&statements).await;
    names
}

async fn copied(from: Kind, to: Kind) {
    let Some(lab) = TestEnv::new(&[from, to]).await else {
        return;
    };
    let seed = 42 + from as u64 * 7;
    println!("names and values of seed {seed}");
    let source = lab.database(from, "hostile").await;
    let twin = lab.database(from, "twin").await;
    let tables = if from.same_engine(to) {
        TABLES
    } else {
        TABLES_ACROSS
    };
    let names = fill(&source, seed, tables).await;
    fill(&twin, seed, tables).await;
    let target = lab.database(to, "copy").await;
    lab.copy(&source, &target, &[]).await;
    row_diff::assert_same(&source, &target, &[]).await;
    row_diff::assert_same(&twin, &source, &[]).await;
    let found = row_diff::tables(&target, row_diff::CompareMode::Meaning).await;
    for name in &names {
        assert!(
            found.iter().any(|table| table.name == *name),
            "{name:?} isn't there"
        );
    }
}

/// In a subquery, SQLite renames columns called `true` or `false`. The other two names are used by
/// Sterna's own change log.
#[tokio::test(flavor = "multi_thread")]
async fn reserved_sqlite_column_names_work_in_cdc_and_restore() {
    let lab = TestEnv::new(&[Kind::Sqlite, Kind::Postgres]).await;
    let lab = lab.expect("available");
    let source = lab.database(Kind::Sqlite, "words").await;
    source.exec(&["PRAGMA journal_mode = WAL"]).await;
    let columns = r#""true" INT, "false" INT, sterna_id INT, sterna_op INT"#;
    source
        .exec(&[
            format!("CREATE TABLE keyless ({columns})"),
            format!(r#"CREATE TABLE keyed ({columns}, PRIMARY KEY ("true"))"#),
        ])
        .await;
    let followed = lab.database(Kind::Sqlite, "words_followed").await;
    lab.follow_until_synced(&source, &followed, &[]).await;
    for table in ["keyless", "keyed"] {
        source
            .exec(&[
                format!("INSERT INTO {table} VALUES (5, 6, 7, 8), (9, 10, 11, 12)"),
                format!(r#"UPDATE {table} SET "true" = 4 WHERE sterna_id = 7"#),
                format!("DELETE FROM {table} WHERE sterna_id = 11"),
            ])
            .await;
    }
    lab.follow(&source, &followed, &["--complete"]).ok().await;
    row_diff::assert_same(&source, &followed, &[]).await;
    // A value of another storage class is converted by a SQLite query.
    let stray = r#"UPDATE keyless SET "false" = '6th'"#;
    source.exec(&[stray]).await;
    let archive = crate::backup::restore::round_trip::local_archive(&lab, Kind::Sqlite);
    lab.clone(&source, &archive, &[]).ok().await;
    let restored = lab.database(Kind::Postgres, "words_restored").await;
    let converted = [
        "--cast",
        "int=bigint",
        "--accept",
        "storage-class:keyless.false",
    ];
    lab.clone(&archive, &restored, &converted).ok().await;
    let both = r#"SELECT "true" = 4 AND "false" = 6 FROM keyless"#;
    assert_eq!(restored.query_bool(both).await, Ok(true));
}

macro_rules! copied {
    ($($name:ident: $from:ident, $to:ident;)*) => {
        $(#[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            copied(Kind::$from, Kind::$to).await;
        })*
    };
}

copied! {
    sqlite_to_sqlite: Sqlite, Sqlite;
    sqlite_to_mariadb: Sqlite, Mariadb;
    sqlite_to_postgres: Sqlite, Postgres;
    mariadb_to_mariadb: Mariadb, Mariadb;
    mariadb_to_postgres: Mariadb, Postgres;
    mariadb_to_sqlite: Mariadb, Sqlite;
    mysql9_to_mysql9: Mysql9, Mysql9;
    postgres_to_postgres: Postgres, Postgres;
    postgres_to_mariadb: Postgres, Mariadb;
    postgres_to_sqlite: Postgres, Sqlite;
}
