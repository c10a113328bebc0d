//! The first oracle: the two databases agree. Databases of one engine must have the same lines in
//! the output of the engine's dump tool, which covers rows, definitions and privileges. Across
//! engines, rows are compared as each server renders them.

use std::collections::BTreeMap;
use std::path::Path;

use mysql_async::prelude::Queryable;
use test_support::oracle::canonical_values::{LogicalType, RawValue, canonical};
use test_support::oracle::row_diff::{self, Column, CompareMode, Row, Table};
use test_support::oracle::schema_dumps::without_charset;
use test_support::servers::postgres;
use test_support::test_env::{Database, Kind, TestEnv, connect_mysql};
use tokio::process::Command;

/// Row and schema differences between two databases.
#[derive(Clone, Debug, Default)]
pub struct DumpDifferences {
    pub rows: Vec<String>,
    pub definitions: Vec<String>,
}

/// The number of occurrences of each line. A line is a row or part of a definition.
type LineCounts = BTreeMap<String, i64>;

type Tables = BTreeMap<String, (Table, Vec<Row>)>;

/// The content of a database at one moment.
pub enum Dump {
    Native(LineCounts),
    Portable(Tables),
}

impl Dump {
    /// Reads `database` for a comparison with one of kind `other`. A native dump is saved in `file`.
    pub async fn take(database: &Database, other: Kind, file: &Path) -> Dump {
        if database.kind != other {
            return Dump::take_portable(database).await;
        }
        let text = dump_database(database).await;
        std::fs::write(file, &text).expect("writable");
        let mut lines = count_dump_lines(other, &text);
        if other.is_mysql() {
            // The dump tools of MySQL and MariaDB omit privileges.
            let mut conn = connect_mysql(&database.url).await;
            let grants: Vec<String> = match conn.query("SHOW GRANTS FOR reader").await {
                // The story has no such account.
                Err(mysql_async::Error::Server(error)) if error.code == 1141 => Vec::new(),
                grants => grants.expect("root can read all grants"),
            };
            lines.extend(grants.into_iter().map(|grant| (grant, 1)));
            let _ = conn.disconnect().await;
        }
        Dump::Native(lines)
    }

    async fn take_portable(database: &Database) -> Dump {
        let mut tables = Tables::new();
        for table in row_diff::tables(database, CompareMode::Meaning).await {
            let rows = row_diff::rows(database, &table, CompareMode::Meaning).await;
            tables.insert(table.name.clone(), (table, rows));
        }
        Dump::Portable(tables)
    }

    /// Compares this dump of a source with one of a target. Across engines, the columns in
    /// `accepted` (`table.column`), for which data loss was accepted, are ignored.
    pub fn compare(&self, target: &Dump, accepted: &[String]) -> DumpDifferences {
        let mut found = DumpDifferences::default();
        match (self, target) {
            (Dump::Native(left), Dump::Native(right)) => diff_lines(left, right, &mut found),
            (Dump::Portable(left), Dump::Portable(right)) => {
                compare_across_engines(left, right, accepted, &mut found);
            }
            _ => panic!("the dumps were taken for different comparisons"),
        }
        found
    }

    /// Replaces the rows of `table` with those in `earlier`, a dump of the same MySQL or MariaDB
    /// database.
    pub fn replace_rows(&mut self, table: &str, earlier: &Dump) {
        match (self, earlier) {
            (Dump::Native(lines), Dump::Native(earlier)) => {
                let prefix = format!("row INSERT INTO `{table}` ");
                lines.retain(|line, _| !line.starts_with(&prefix));
                let rows = earlier.iter().filter(|(line, _)| line.starts_with(&prefix));
                lines.extend(rows.map(|(line, count)| (line.clone(), *count)));
            }
            (Dump::Portable(tables), Dump::Portable(earlier)) => {
                let (_, rows) = tables.get_mut(table).expect("the table exists");
                rows.clone_from(&earlier[table].1);
            }
            _ => panic!("the dumps were taken for different comparisons"),
        }
    }

    /// Returns whether a comparison can ignore this `table.column`. It cannot if the column was
    /// renamed after its loss was accepted.
    pub fn can_ignore(&self, column: &str) -> bool {
        let (Dump::Portable(tables), Some((table, column))) = (self, column.rsplit_once('.'))
        else {
            return false;
        };
        let has_column = |table: &Table| table.columns.iter().any(|other| other.name == column);
        tables
            .get(table)
            .is_some_and(|(table, _)| has_column(table))
    }
}

fn diff_lines(left: &LineCounts, right: &LineCounts, found: &mut DumpDifferences) {
    for (line, count) in left {
        let more = count - right.get(line).unwrap_or(&0);
        record_difference(found, "only on the source", line, more);
    }
    for (line, count) in right {
        let more = count - left.get(line).unwrap_or(&0);
        record_difference(found, "only on the target", line, more);
    }
}

fn record_difference(found: &mut DumpDifferences, label: &str, line: &str, more: i64) {
    let list = if line.starts_with("row ") {
        &mut found.rows
    } else {
        &mut found.definitions
    };
    if more > 0 {
        let short: String = line.chars().take(300).collect();
        list.push(format!("{label}: {short}"));
    }
}

/// Compares rows by their normalized values, ignoring column order.
fn compare_across_engines(
    source: &Tables,
    target: &Tables,
    accepted: &[String],
    found: &mut DumpDifferences,
) {
    for (name, (table, rows)) in source {
        let Some((copy, copied_rows)) = target.get(name) else {
            found.rows.push(format!("{name}: missing on the target"));
            continue;
        };
        let (source_types, target_types) = (column_value_kinds(table), column_value_kinds(copy));
        if !source_types.keys().eq(target_types.keys()) {
            let (a, b) = (source_types.into_keys(), target_types.into_keys());
            let (a, b): (Vec<_>, Vec<_>) = (a.collect(), b.collect());
            found.rows.push(format!("{name}: columns {b:?}, not {a:?}"));
            continue;
        }
        let common = |(name, kind): (String, LogicalType)| {
            let other = target_types.get(&name).copied().unwrap_or(kind);
            (name, common_value_kind(kind, other))
        };
        let is_compared =
            |(column, _): &(String, LogicalType)| !accepted.contains(&format!("{name}.{column}"));
        let common = source_types
            .into_iter()
            .filter(is_compared)
            .map(common)
            .collect();
        let left = normalized_rows(rows, table, &common);
        let right = normalized_rows(copied_rows, copy, &common);
        diff_lines(&left, &right, found);
    }
    let more = target.keys().filter(|name| !source.contains_key(*name));
    found
        .rows
        .extend(more.map(|name| format!("{name}: only on the target")));
}

fn column_value_kinds(table: &Table) -> BTreeMap<String, LogicalType> {
    let columns = table.columns.iter();
    let entry = |column: &Column| (column.name.clone(), column.logical_type);
    columns.map(entry).collect()
}

/// Returns the kind of value as which two columns are compared. JSON takes precedence, and a text
/// or binary source column takes the kind of the target column.
fn common_value_kind(source: LogicalType, target: LogicalType) -> LogicalType {
    match (source, target) {
        (LogicalType::Json, _) | (_, LogicalType::Json) => LogicalType::Json,
        (LogicalType::Text | LogicalType::Bytes, other) => other,
        (own, _) => own,
    }
}

/// Normalizes the columns in `common`.
fn normalized_rows(
    rows: &[Row],
    table: &Table,
    common: &BTreeMap<String, LogicalType>,
) -> LineCounts {
    let mut lines = LineCounts::new();
    for row in rows {
        let mut cells = BTreeMap::new();
        for (cell, column) in row.iter().zip(&table.columns) {
            let Some(&meaning) = common.get(&column.name) else {
                continue;
            };
            let text = { cell.as_ref() }.map(|cell| match (meaning, cell.class) {
                // Numbers with more digits than SQLite supports are stored as their text in a BLOB.
                (LogicalType::Number, "bytes") => number_from_hex(&cell.text),
                _ => canonical(meaning, cell),
            });
            cells.insert(&column.name, text);
        }
        *lines
            .entry(format!("row {}: {cells:?}", table.name))
            .or_default() += 1;
    }
    lines
}

fn number_from_hex(hex: &str) -> String {
    let digits = (0..hex.len()).step_by(2).map(|at| {
        let byte = u8::from_str_radix(&hex[at..at + 2], 16);
        char::from(byte.expect("hexadecimal"))
    });
    canonical(
        LogicalType::Number,
        &RawValue::new("text", digits.collect::<String>()),
    )
}

async fn dump_database(database: &Database) -> String {
    let name = &database.name;
    let mut command = match database.kind {
        Kind::Sqlite => {
            let mut command = Command::new("sqlite3");
            command.args(["-readonly", name, ".dump"]);
            command
        }
        Kind::Postgres => {
            let mut command = Command::new(postgres::bin_dir().join("pg_dump"));
            command.args(["--no-owner", &database.url]);
            command
        }
        kind => {
            let mut command = Command::new("mariadb-dump");
            if kind == Kind::Mysql9 {
                let root = std::env::var("MYSQL_ROOT");
                let root = root.unwrap_or_else(|_| "/opt/unstable-root".to_owned());
                command = Command::new("chroot");
                command.args([root.as_str(), "mysqldump"]);
            }
            command.args(["--no-defaults", "-h127.0.0.1", "-uroot"]);
            command.args([
                "--skip-comments",
                "--skip-extended-insert",
                "--hex-blob",
                "--routines",
                "--no-tablespaces",
                "--single-transaction",
                "--default-character-set=utf8mb4",
            ]);
            if kind == Kind::Mysql9 {
                command.args(["--set-gtid-purged=OFF", "--column-statistics=0"]);
            }
            command.args([format!("-P{}", database.port()), name.clone()]);
            command
        }
    };
    let output = command
        .output()
        .await
        .expect("the engine's dump tool should run");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {stderr}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn count_dump_lines(kind: Kind, dump: &str) -> LineCounts {
    let all = match kind {
        Kind::Sqlite => dump.lines().map(normalize_sqlite_line).collect(),
        Kind::Postgres => normalize_postgres_dump(dump),
        _ => normalize_mysql_dump(dump),
    };
    let mut lines = LineCounts::new();
    for line in all.into_iter().filter(|line| !line.is_empty()) {
        *lines.entry(line).or_default() += 1;
    }
    lines
}

/// Normalizes a line of an SQLite dump. Quotes and letter case are ignored in definitions, as
/// SQLite ignores them. Planner statistics are omitted, as in the other engines' dumps.
fn normalize_sqlite_line(line: &str) -> String {
    let word = line.split(' ').next().unwrap_or_default();
    match word {
        "PRAGMA" | "BEGIN" | "COMMIT;" | "ANALYZE" => String::new(),
        "INSERT" if line.starts_with("INSERT INTO sqlite_stat") => String::new(),
        "INSERT" => format!("row {line}"),
        _ => {
            let bare = line.replace('"', "").replace("IF NOT EXISTS ", "");
            bare.to_lowercase()
        }
    }
}

/// Normalizes a MySQL dump so that column order matters and key order does not.
fn normalize_mysql_dump(dump: &str) -> Vec<String> {
    let mut all = Vec::new();
    let mut table = String::new();
    let mut position = 0;
    for line in dump.lines() {
        let text = line.trim().trim_end_matches(',');
        if line.starts_with("INSERT INTO") {
            all.push(format!("row {line}"));
        } else if let Some(name) = line.strip_prefix("CREATE TABLE ") {
            table = name.trim_end_matches(" (").to_owned();
            position = 0;
            all.push(format!("table {table}"));
        } else if line.starts_with("  `") {
            position += 1;
            // Whether MySQL prints DEFAULT NULL depends on whether the table was rebuilt after DROP
            // DEFAULT.
            let text = without_charset(text.trim_end_matches(" DEFAULT NULL"));
            all.push(format!("{table} column {position}: {text}"));
        } else if line.starts_with("  ") || line.starts_with(')') {
            // MySQL prints a column's collation if it was declared, even if it is the table's.
            if let Some(default) = text
                .split([' ', ';'])
                .find_map(|word| word.strip_prefix("COLLATE="))
            {
                for column in all
                    .iter_mut()
                    .rev()
                    .take_while(|line| line.starts_with(&table))
                {
                    *column = column.replace(&format!(" COLLATE {default}"), "");
                }
            }
            // The next AUTO_INCREMENT value is not part of the definition.
            let words = text.trim_end_matches(';').split(' ');
            let words = words.filter(|word| !word.starts_with("AUTO_INCREMENT="));
            all.push(format!("{table}: {}", words.collect::<Vec<_>>().join(" ")));
        } else if line.starts_with("/*!50001 VIEW")
            || line.contains("TRIGGER") && !line.starts_with("/*!50003 SET")
        {
            all.push(line.to_owned());
        }
    }
    all
}

/// Normalizes `pg_dump` output by prefixing each definition line and each COPY row with the header
/// of its object.
fn normalize_postgres_dump(dump: &str) -> Vec<String> {
    let mut all = Vec::new();
    let mut head = String::new();
    let (mut copying, mut children) = (false, Vec::new());
    // A child table can have a column order that no statement reproduces, so its values are
    // compared by column name.
    let mut names: Option<Vec<&str>> = None;
    for line in dump.lines() {
        if line.starts_with("INHERITS (") {
            children.extend(head.split(';').next().map(str::to_owned));
        }
        if copying {
            match (line, &names) {
                ("\\.", _) => copying = false,
                (row, None) => all.push(format!("row {head}: {row}")),
                (row, Some(names)) => {
                    let cells = names.iter().zip(row.split('\t'));
                    all.push(format!(
                        "row {head}: {:?}",
                        std::collections::BTreeMap::from_iter(cells)
                    ));
                }
            }
        } else if let Some(name) = line.strip_prefix("-- Name: ") {
            head = name.to_owned();
        } else if let Some(name) = line.strip_prefix("-- Data for Name: ") {
            head = name.split(';').next().unwrap_or_default().to_owned();
        } else if line.starts_with("COPY ") {
            copying = true;
            let listed = line
                .split(['(', ')'])
                .nth(1)
                .filter(|_| children.contains(&head));
            names = listed.map(|listed| listed.split(", ").collect());
            all.extend(names.is_none().then(|| line.to_owned()));
        } else if line.starts_with("SELECT pg_catalog.setval(") {
            let mut arguments = line.rsplit(", ");
            let is_called = arguments.next() == Some("true);");
            let value = arguments
                .next()
                .and_then(|value| value.parse::<i128>().ok());
            all.push(format!(
                "{head}: next {:?}",
                value.map(|value| value + i128::from(is_called))
            ));
        } else if !line.is_empty() && !line.starts_with("--") && !line.starts_with('\\') {
            all.push(format!("{head}: {line}"));
        }
    }
    all
}

#[tokio::test(flavor = "multi_thread")]
async fn accepted_loss_excludes_only_its_own_column() {
    let lab = TestEnv::new(&[Kind::Sqlite]).await.expect("available");
    let source = lab.database(Kind::Sqlite, "src").await;
    let target = lab.database(Kind::Sqlite, "tgt").await;
    let table = "CREATE TABLE t (id INTEGER PRIMARY KEY, a INT, b INT)";
    source
        .exec(&[table, "INSERT INTO t VALUES (1, 3, 5)"])
        .await;
    target
        .exec(&[table, "INSERT INTO t VALUES (1, 1, 5)"])
        .await;
    let accepted = ["t.a".to_owned()];
    let source = Dump::take_portable(&source).await;
    let copy = Dump::take_portable(&target).await;
    assert_eq!(source.compare(&copy, &[]).rows.len(), 2);
    assert!(source.compare(&copy, &accepted).rows.is_empty());
    target.exec(&["UPDATE t SET b = 6"]).await;
    let copy = Dump::take_portable(&target).await;
    assert_eq!(source.compare(&copy, &accepted).rows.len(), 2);
}
