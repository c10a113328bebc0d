//! Compares schemas object by object, using each engine's native dump (`pg_dump -s`, `SHOW CREATE`,
//! `sqlite_schema`). The caller lists the expected differences with reasons.

use std::collections::BTreeMap;
use std::process::Command;

use mysql_async::prelude::Queryable;
use sqlx::Row as _;

use super::read_mysql::backquote;
use super::{active_record, open_sqlite};
use crate::servers::postgres;
use crate::test_env::{Database, Kind, connect_mysql};

/// Object definitions, keyed by object kind and name.
pub type SchemaDump = BTreeMap<String, String>;

/// An expected difference: a prefix of the object's key, and the reason.
pub type AllowedDifference = (&'static str, &'static str);

/// Asserts that both databases have the same objects and definitions, except for `allowed`.
pub async fn assert_same(source: &Database, target: &Database, allowed: &[AllowedDifference]) {
    let (mut left, right) = (dump(source).await, dump(target).await);
    if source.kind == Kind::Postgres {
        // A copy advances a sequence that is behind its column on the source.
        let advanced = column_maximums(source, &left, &right).await;
        left.extend(advanced);
    }
    let mut found = Vec::new();
    let is_allowed = |key: &str| allowed.iter().any(|(start, _)| key.starts_with(start));
    for (key, definition) in &left {
        match right.get(key) {
            _ if is_allowed(key) => {}
            None => found.push(format!("{key}: missing on the target")),
            Some(other) if other != definition => {
                found.push(format!("{key}:\n{}", diff_lines(definition, other)));
            }
            Some(_) => {}
        }
    }
    let extra = right.keys().filter(|key| !left.contains_key(*key));
    let extra = extra.filter(|key| !is_allowed(key));
    found.extend(extra.map(|key| format!("{key}: only on the target")));
    let count = found.len();
    assert!(
        found.is_empty(),
        "{count} objects differ:\n{}",
        found.join("\n")
    );
    assert!(!left.is_empty(), "the source schema dump is empty");
}

fn diff_lines(a: &str, b: &str) -> String {
    let (left, right): (Vec<&str>, Vec<&str>) = (a.lines().collect(), b.lines().collect());
    let only = |these: &[&str], those: &[&str], prefix: char| {
        let lines = these.iter().filter(|line| !those.contains(line)).take(8);
        lines
            .map(|line| format!("    {prefix} {line}"))
            .collect::<Vec<_>>()
    };
    let mut lines = only(&left, &right, '-');
    lines.extend(only(&right, &left, '+'));
    if lines.is_empty() {
        "    the same lines in another order".to_owned()
    } else {
        lines.join("\n")
    }
}

/// Dumps all objects except the record of the active side.
pub async fn dump(database: &Database) -> SchemaDump {
    let mut dump = match database.kind {
        Kind::Sqlite => dump_sqlite(database).await,
        Kind::Mariadb | Kind::Mysql9 => dump_mysql(database).await,
        Kind::Postgres => dump_postgres(database).await,
    };
    let is_record =
        |key: &str| key == "SCHEMA - sterna" || key.split(' ').any(active_record::is_part);
    if dump.keys().any(|key| is_record(key)) && active_record::exists(database).await {
        dump.retain(|key, _| !is_record(key));
    }
    dump
}

/// Returns the maximum of the owning column for each sequence whose values differ between the dumps,
/// if the sequence has not reached that maximum in `left`, the dump of `source`.
async fn column_maximums(source: &Database, left: &SchemaDump, right: &SchemaDump) -> SchemaDump {
    let mut maximums = SchemaDump::new();
    for (key, value) in left
        .iter()
        .filter(|(key, value)| right.get(*key) != Some(value))
    {
        let Some(sequence) = key.strip_prefix("VALUE of ") else {
            continue;
        };
        let mut conn = source.pg().await;
        let query = "SELECT format('SELECT max(%I)::int8 FROM %s', attname, attrelid::regclass) FROM pg_depend \
                     JOIN pg_attribute ON attrelid = refobjid AND attnum = refobjsubid \
                     WHERE objid = $1::text::regclass AND deptype IN ('a', 'i')";
        let query = sqlx::query_scalar::<_, String>(query).bind(sequence);
        let Some(sql) = query.fetch_optional(&mut conn).await.expect("a column") else {
            continue;
        };
        let maximum = sqlx::query_scalar::<_, Option<i64>>(sqlx::AssertSqlSafe(sql));
        let maximum = maximum.fetch_one(&mut conn).await.expect("a maximum");
        if let Some(maximum) = maximum.filter(|maximum| Some(*maximum) > value.parse().ok()) {
            maximums.insert(key.clone(), maximum.to_string());
        }
    }
    maximums
}

async fn dump_sqlite(database: &Database) -> SchemaDump {
    let mut conn = open_sqlite(&database.name).await;
    let query = "SELECT type || ' ' || name AS key, coalesce(sql, 'automatic on ' || tbl_name) AS sql \
                 FROM sqlite_schema WHERE name NOT LIKE 'sqlite_stat%'";
    let rows = sqlx::query(query)
        .fetch_all(&mut conn)
        .await
        .expect("a schema");
    rows.iter()
        .map(|row| (row.get("key"), row.get("sql")))
        .collect()
}

async fn dump_mysql(database: &Database) -> SchemaDump {
    let mut conn = connect_mysql(&database.url).await;
    let objects: Vec<(String, String)> = conn
        .query(
            "SELECT CASE table_type WHEN 'VIEW' THEN 'VIEW' WHEN 'SEQUENCE' THEN 'SEQUENCE' \
             ELSE 'TABLE' END, table_name FROM information_schema.tables \
             WHERE table_schema = DATABASE() UNION ALL \
             SELECT 'TRIGGER', trigger_name FROM information_schema.triggers \
             WHERE trigger_schema = DATABASE() UNION ALL \
             SELECT routine_type, routine_name FROM information_schema.routines \
             WHERE routine_schema = DATABASE() UNION ALL \
             SELECT 'EVENT', event_name FROM information_schema.events \
             WHERE event_schema = DATABASE()",
        )
        .await
        .expect("a list");
    let mut dump = SchemaDump::new();
    for (kind, name) in objects {
        let query = format!("SHOW CREATE {kind} {}", backquote(&name));
        let shown: Vec<mysql_async::Row> = conn.query(&query).await.unwrap_or_default();
        let Some(row) = shown.first() else {
            dump.insert(format!("{kind} {name}"), "can't be shown".to_owned());
            continue;
        };
        let column = if kind == "TRIGGER" || row.len() > 4 && kind != "VIEW" {
            2
        } else {
            1
        };
        let text: Option<String> = row.get(column);
        let text = text.unwrap_or_default();
        // MySQL prints a column's character set if it was declared explicitly. The collation
        // already implies it.
        let text = without_charset(&text);
        // View definitions include the database name, which differs on the target.
        let text = text.replace(&format!("{}.", backquote(&database.name)), "");
        dump.insert(format!("{kind} {name}"), text);
    }
    let _ = conn.disconnect().await;
    dump
}

/// Removes each `CHARACTER SET x` that is followed by `COLLATE x_…`.
pub fn without_charset(text: &str) -> String {
    let mut parts = text.split(" CHARACTER SET ");
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (charset, rest) = part.split_once(' ').unwrap_or((part, ""));
        let collation = rest.strip_prefix("COLLATE ").unwrap_or_default();
        if collation.starts_with(charset) && !charset.is_empty() {
            result.push(' ');
            result.push_str(rest);
        } else {
            result.push_str(" CHARACTER SET ");
            result.push_str(part);
        }
    }
    result
}

async fn dump_postgres(database: &Database) -> SchemaDump {
    let mut command = Command::new(postgres::bin_dir().join("pg_dump"));
    let output = command
        // Owners are not copied: the account of the job owns the target's objects.
        .args(["-s", "--no-owner"])
        .arg(&database.url)
        .output()
        .expect("pg_dump runs");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "pg_dump: {stderr}");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let mut dump = SchemaDump::new();
    for part in text.split("\n--\n-- Name: ").skip(1) {
        let (name, body) = part.split_once("\n--\n").unwrap_or((part, ""));
        let body: Vec<&str> = body
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with("\\unrestrict"))
            .filter(|line| !line.starts_with("SET default_") && !line.starts_with("-- PostgreSQL"))
            .collect();
        dump.insert(object_key(name), body.join("\n"));
    }
    let mut conn = database.pg().await;
    // PostgreSQL 9.6 has no `pg_sequences`.
    let sequences = "SELECT format('%s.%I', relnamespace::regnamespace, relname) FROM pg_class WHERE relkind = 'S'";
    let names: Vec<String> = sqlx::query_scalar(sequences)
        .fetch_all(&mut conn)
        .await
        .expect("sequences");
    for name in names {
        let sql =
            format!("SELECT CASE WHEN is_called THEN last_value::text ELSE 'none' END FROM {name}");
        let value = sqlx::query_scalar(sqlx::AssertSqlSafe(sql))
            .fetch_one(&mut conn)
            .await;
        dump.insert(format!("VALUE of {name}"), value.expect("a value"));
    }
    dump
}

/// Converts a pg_dump header such as `t_num; Type: TABLE; Schema: torture; Owner: x` to the key
/// `TABLE torture t_num`.
fn object_key(header: &str) -> String {
    let (name, rest) = header.split_once("; Type: ").unwrap_or((header, ""));
    let (kind, rest) = rest.split_once("; Schema: ").unwrap_or((rest, ""));
    let schema = rest.split(';').next().unwrap_or_default();
    format!("{kind} {schema} {name}")
}
