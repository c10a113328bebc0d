//! The settings that keep an application's behavior on PostgreSQL, each judged with the servers' own SQL.

use test_support::test_env::{Database, Kind};

use super::{Checked, Oracle, query};
use crate::story::{Setup, Story};

const SOURCE_TABLE: &str = "CREATE TABLE booking (id INT PRIMARY KEY, starts DATETIME, hours FLOAT, \
    ip INT UNSIGNED, paid TINYINT(1), login VARCHAR(30) COLLATE utf8mb4_general_ci, day DATE, \
    due INT AS (IF(paid OR day IS NULL, 0, id)) STORED, twice INT AS (due * 2) STORED)";
const TARGET_TABLE: &str = "CREATE EXTENSION citext; CREATE TABLE booking (id int PRIMARY KEY, \
    starts timestamptz, hours float8, ip inet, paid boolean, login citext, day date, \
    due int GENERATED ALWAYS AS (CASE WHEN paid THEN 0 ELSE id END) STORED, \
    twice int GENERATED ALWAYS AS (CASE WHEN paid THEN 0 ELSE id * 2 END) STORED)";
const CONVERSION_KEYS: &str = "time_zone = 'Asia/Tokyo'\ncase_insensitive = 'citext'\nzero_dates = '-infinity'\n\
    accept = ['reverse-rounding:*']\n\
    casts = [{ from = 'datetime', to = 'timestamptz' }, { from = 'int*unsigned', to = 'inet' }, \
    { from = 'float', to = 'double precision using shortest_decimal' }, { from = 'tinyint(1)', to = 'boolean' }]\n";
const OWN_OBJECTS: &str = "CREATE SEQUENCE journal_numbers; CREATE MATERIALIZED VIEW last_number AS \
    SELECT coalesce(max(number), 0) AS number FROM journal WITH NO DATA";

/// Returns the top-level keys of the job file.
pub fn job_keys(story: &Story) -> String {
    let keys = [
        (Setup::Conversions, CONVERSION_KEYS),
        (
            Setup::OwnObjects,
            "sequences = [{ name = 'journal_numbers', columns = ['journal.number'] }]\n",
        ),
    ];
    keys.iter()
        .filter(|key| story.has(key.0))
        .map(|key| key.1)
        .collect()
}

pub async fn create(story: &Story, source: &Database, target: &Database) {
    if story.has(Setup::Conversions) {
        source.exec(&[SOURCE_TABLE]).await;
        write(source, 0).await;
        if story.keeps_target_tables() {
            target.exec(&[TARGET_TABLE]).await;
        }
    }
    if story.has(Setup::OwnObjects) {
        target.exec(&[OWN_OBJECTS]).await;
    }
}

/// Inserts a booking. All bookings mean the same, each in the notation of its side. MariaDB truncates
/// the fraction of a second.
pub async fn write(database: &Database, id: usize) {
    let values = match database.kind {
        Kind::Postgres => "'2024-01-01 00:00:00.7+00', '10.0.0.1', '-infinity'",
        _ => "'2024-01-01 09:00:00', 167772161, '0000-00-00'",
    };
    let columns = "id, hours, paid, login, starts, ip, day";
    database
        .exec(&[format!(
            "INSERT INTO booking ({columns}) VALUES ({id}, 1.1, false, 'Ann', {values})"
        )])
        .await;
}

/// Checks the bookings and drops them, because their dumps differ by design.
pub async fn check_conversions([source, target]: [&Database; 2], may_be_behind: bool) -> Checked {
    let mut found = Vec::new();
    for (database, condition) in [
        (
            source,
            "starts = '2024-01-01 09:00:00' AND ip = 167772161 AND day = 0 AND ABS(hours - 1.1) < 1e-7",
        ),
        (
            target,
            "date_trunc('second', starts) = '2024-01-01 00:00:00+00' AND \
             ip = '10.0.0.1' AND day = '-infinity' AND hours = 1.1",
        ),
    ] {
        let sql = format!(
            "SELECT id, CASE WHEN {condition} AND NOT paid AND login = 'ANN' AND twice = id * 2 THEN 1 ELSE 0 END \
             FROM booking ORDER BY id"
        );
        match query(database, &sql).await {
            Ok(rows) if !rows.is_empty() && rows.iter().all(|row| row[1] == 1) => found.push(rows),
            other => {
                return Oracle::Application.reject("converted values", format!("{sql}: {other:?}"));
            }
        }
        database.exec(&["DROP TABLE booking"]).await;
    }
    if !may_be_behind && found[0] != found[1] {
        return Oracle::Application.reject("converted rows", format!("{found:?}"));
    }
    Ok(())
}

/// Checks the target's own sequence and view. After a switch, both are as of that moment.
pub async fn check_own_objects(target: &Database, has_switched: bool) -> Checked {
    let sql = format!(
        "SELECT 1 FROM last_number WHERE nextval('journal_numbers') > number AND \
         ({has_switched} OR number = (SELECT coalesce(max(number), 0) FROM journal))"
    );
    let found = query(target, &sql).await;
    if found != Ok(vec![vec![1]]) {
        return Oracle::Application.reject("own objects", format!("{sql}: {found:?}"));
    }
    target
        .exec(&["DROP MATERIALIZED VIEW last_number; DROP SEQUENCE journal_numbers"])
        .await;
    Ok(())
}
