//! Generates random transactions: typical application writes, and patterns that are difficult for
//! CDC.

use test_support::test_env::Kind;

use super::table_model::{ModelKey, ModelTable, key_text, random_value};
use test_support::data::random_values::Random;

/// A label for the kind of statement, and its SQL.
pub type LabeledSql = (&'static str, String);

/// Returns a WHERE clause that selects rows by `n`.
fn where_id(n: i64) -> String {
    format!("WHERE n = {n}")
}

/// Generates one random change to a table, usually as a single statement.
pub fn random_change(kind: Kind, table: &mut ModelTable, random: &mut Random) -> Vec<LabeledSql> {
    let name = table.quoted(kind);
    let n = table.random_id(random);
    let one = |what, sql: String| vec![(what, sql)];
    match random.below(20) {
        0..=4 => {
            let rows = 1 + random.below(4) as i64;
            one("insert", table.insert(kind, rows, random))
        }
        5..=8 => one("update", update(kind, table, n, random)),
        9 | 10 => one("delete", format!("DELETE FROM {name} {}", where_id(n))),
        11 | 12 => {
            let new = n + 1_000 * (1 + random.below(50) as i64);
            one(
                "key-changed",
                format!(
                    "UPDATE {name} SET {} {}",
                    key_assignments(table, new),
                    where_id(n)
                ),
            )
        }
        13 => swap_keys(&name, table, n, random),
        14 => swap_unique_values(&name, table, n, random),
        15 => write_large_value(kind, table, n, random),
        16 => {
            let row = table.row(kind, n, random);
            let names = table.column_names().join(", ");
            vec![
                (
                    "row-made-again",
                    format!("DELETE FROM {name} {}", where_id(n)),
                ),
                (
                    "row-made-again",
                    format!("INSERT INTO {name} ({names}) VALUES {row}"),
                ),
            ]
        }
        17 => {
            let g = random.below(30);
            let low = g.saturating_sub(5);
            one(
                "many-updated",
                format!("UPDATE {name} SET u = -u WHERE g BETWEEN {low} AND {g}"),
            )
        }
        18 => one(
            "moved",
            format!("UPDATE {name} SET g = {} {}", random.below(30), where_id(n)),
        ),
        _ => upsert(kind, table, n, random),
    }
}

fn key_assignments(table: &ModelTable, n: i64) -> String {
    match table.key {
        ModelKey::Text => format!("n = {n}, k = {}", key_text(n)),
        _ => format!("n = {n}"),
    }
}

fn update(kind: Kind, table: &ModelTable, n: i64, random: &mut Random) -> String {
    let mut sets: Vec<String> = Vec::new();
    for column in &table.columns {
        if random.below(2) == 0 {
            sets.push(format!(
                "{} = {}",
                column.name,
                random_value(kind, column, random)
            ));
        }
    }
    if sets.is_empty() {
        sets.push("u = NULL".to_owned());
    }
    format!(
        "UPDATE {} SET {} {}",
        table.quoted(kind),
        sets.join(", "),
        where_id(n)
    )
}

/// Swaps the keys of two rows.
fn swap_keys(name: &str, table: &ModelTable, n: i64, random: &mut Random) -> Vec<LabeledSql> {
    let other = table.random_id(random);
    let free = -1 - n;
    let step = |from: i64, to: i64| {
        let sql = format!(
            "UPDATE {name} SET {} {}",
            key_assignments(table, to),
            where_id(from)
        );
        ("keys-exchanged", sql)
    };
    vec![step(n, free), step(other, n), step(free, other)]
}

/// Swaps the unique values of two rows.
fn swap_unique_values(
    name: &str,
    table: &ModelTable,
    n: i64,
    random: &mut Random,
) -> Vec<LabeledSql> {
    let other = table.random_id(random);
    let (a, b) = (n * 10, other * 10);
    let set = |from: i64, to: i64| {
        let sql = format!("UPDATE {name} SET u = {to} WHERE u = {from}");
        ("unique-exchanged", sql)
    };
    vec![set(a, -7), set(b, a), set(-7, b)]
}

/// Writes a value of up to about 50 KB, then changes the row's key while leaving that value
/// unchanged.
fn write_large_value(
    kind: Kind,
    table: &ModelTable,
    n: i64,
    random: &mut Random,
) -> Vec<LabeledSql> {
    let name = table.quoted(kind);
    let Some(column) = table
        .columns
        .iter()
        .find(|column| column.column_type.is_long())
    else {
        return vec![("update", update(kind, table, n, random))];
    };
    let times = 100 + random.below(1500);
    let text = match (kind, column.column_type.sql) {
        (Kind::Postgres, sql) => {
            let series = format!("FROM generate_series(1, {times}) i");
            let text = format!("(SELECT string_agg(md5((i + {n})::text), '') {series})");
            if sql == "bytea" {
                format!("convert_to({text}, 'UTF8')")
            } else {
                text
            }
        }
        (Kind::Sqlite, "BLOB") => format!("zeroblob({})", times * 32),
        (Kind::Sqlite, _) => format!("hex(zeroblob({}))", times * 16),
        _ => format!("REPEAT(MD5({n}), {times})"),
    };
    let new = n + 100_000;
    vec![
        (
            "large-value",
            format!("UPDATE {name} SET {} = {text} {}", column.name, where_id(n)),
        ),
        (
            "key-of-large-changed",
            format!(
                "UPDATE {name} SET {} {}",
                key_assignments(table, new),
                where_id(n)
            ),
        ),
    ]
}

fn upsert(kind: Kind, table: &ModelTable, n: i64, random: &mut Random) -> Vec<LabeledSql> {
    let name = table.quoted(kind);
    let (names, row) = (table.column_names().join(", "), table.row(kind, n, random));
    let values = format!("({names}) VALUES {row}");
    let sql = match kind {
        Kind::Postgres => format!("INSERT INTO {name} {values} ON CONFLICT DO NOTHING"),
        Kind::Sqlite => format!("REPLACE INTO {name} {values}"),
        _ if random.below(2) == 0 => format!("REPLACE INTO {name} {values}"),
        _ => format!("INSERT INTO {name} {values} ON DUPLICATE KEY UPDATE u = NULL"),
    };
    vec![("upsert", sql)]
}

/// A session setting: its label, the statement that sets it and the statement that resets it.
type SessionSettingSql = (&'static str, &'static str, &'static str);

const MYSQL_SETTINGS: [SessionSettingSql; 8] = [
    ("charset-latin1", "SET NAMES latin1", "SET NAMES utf8mb4"),
    (
        "sql-mode-ansi",
        "SET sql_mode = 'ANSI_QUOTES,PIPES_AS_CONCAT'",
        "SET sql_mode = DEFAULT",
    ),
    (
        "sql-mode-empty",
        "SET sql_mode = ''",
        "SET sql_mode = DEFAULT",
    ),
    (
        "time-zone",
        "SET time_zone = '+05:30'",
        "SET time_zone = '+00:00'",
    ),
    (
        "checks-off",
        "SET foreign_key_checks = 0",
        "SET foreign_key_checks = 1",
    ),
    ("not-logged", "SET sql_log_bin = 0", "SET sql_log_bin = 1"),
    (
        "logged-as-statement",
        "SET binlog_format = 'STATEMENT'",
        "SET binlog_format = 'ROW'",
    ),
    (
        "logged-as-mixed",
        "SET binlog_format = 'MIXED'",
        "SET binlog_format = 'ROW'",
    ),
];
const POSTGRES_SETTINGS: [SessionSettingSql; 3] = [
    (
        "time-zone",
        "SET timezone = 'Asia/Kolkata'",
        "SET timezone = 'UTC'",
    ),
    (
        "date-style",
        "SET datestyle = 'SQL, DMY'",
        "SET datestyle = 'ISO, MDY'",
    ),
    (
        "as-replica",
        "SET session_replication_role = replica",
        "SET session_replication_role = origin",
    ),
];
const SQLITE_SETTINGS: [SessionSettingSql; 2] = [
    (
        "checks-on",
        "PRAGMA foreign_keys = 1",
        "PRAGMA foreign_keys = 0",
    ),
    (
        "triggers-recursive",
        "PRAGMA recursive_triggers = 1",
        "PRAGMA recursive_triggers = 0",
    ),
];

/// Occasionally picks a session setting to change for the duration of one transaction.
fn random_setting(kind: Kind, random: &mut Random) -> Option<SessionSettingSql> {
    let from = match kind {
        Kind::Postgres => &POSTGRES_SETTINGS[..],
        Kind::Sqlite => &SQLITE_SETTINGS[..],
        _ => &MYSQL_SETTINGS[..],
    };
    (random.below(12) == 0).then(|| from[random.below(from.len() as u64) as usize])
}

/// Generates a complete transaction, including the statements that begin and end it.
pub fn random_transaction(
    kind: Kind,
    tables: &mut [ModelTable],
    id: u64,
    random: &mut Random,
) -> Vec<LabeledSql> {
    let mut all = Vec::new();
    for _ in 0..1 + random.below(5) {
        let i = random.below(tables.len() as u64) as usize;
        let mut change = random_change(kind, &mut tables[i], random);
        if random.below(8) == 0 {
            let back = random.below(3) > 0;
            change.insert(0, ("savepoint", "SAVEPOINT a".to_owned()));
            change.push(if back && kind == Kind::Sqlite {
                // Outside a transaction, SAVEPOINT starts one, which holds its lock until the
                // savepoint is released.
                let back = "ROLLBACK TO SAVEPOINT a; RELEASE SAVEPOINT a";
                ("savepoint", back.to_owned())
            } else if back {
                ("savepoint", "ROLLBACK TO SAVEPOINT a".to_owned())
            } else {
                ("savepoint", "RELEASE SAVEPOINT a".to_owned())
            });
        }
        all.extend(change);
    }
    let (begin, end): (Vec<LabeledSql>, Vec<LabeledSql>) = begin_and_end(kind, id, random);
    let mut transaction = begin;
    transaction.extend(all);
    transaction.extend(end);
    if let Some((what, set, back)) = random_setting(kind, random) {
        transaction.insert(0, (what, set.to_owned()));
        transaction.push((what, back.to_owned()));
    }
    transaction
}

fn begin_and_end(kind: Kind, id: u64, random: &mut Random) -> (Vec<LabeledSql>, Vec<LabeledSql>) {
    let step = |what: &'static str, sql: &str| (what, sql.to_owned());
    let end = if random.below(7) == 0 {
        "ROLLBACK"
    } else {
        "COMMIT"
    };
    match (random.below(14), kind) {
        (0, Kind::Postgres) => (
            vec![step("prepared", "BEGIN")],
            vec![
                step("prepared", &format!("PREPARE TRANSACTION 'storm-{id}'")),
                step("prepared", &format!("{end} PREPARED 'storm-{id}'")),
            ],
        ),
        (0, Kind::Mariadb | Kind::Mysql9) => {
            let xa = |verb: &str| step("xa", &format!("XA {verb} 'storm-{id}'"));
            (vec![xa("START")], vec![xa("END"), xa("PREPARE"), xa(end)])
        }
        // Autocommit.
        (1..=3, _) => (Vec::new(), Vec::new()),
        (_, Kind::Sqlite) => (
            vec![step("begin", "BEGIN IMMEDIATE")],
            vec![step("end", end)],
        ),
        _ => (vec![step("begin", "BEGIN")], vec![step("end", end)]),
    }
}
