//! Views, triggers and routines between engines and flavors, and the file of what is left behind.

mod cdc;
mod flavors;
mod omission_file;
mod on_update;
mod views;

use serde_json::Value;
use test_support::test_env::{Database, TestEnv};

use crate::faults::fixture::server_control::{HeldSession, query_strings};

/// A MySQL schema. `named_ann` is wrong on other engines, whose comparisons do not ignore accents.
const PEOPLE: [&str; 7] = [
    "CREATE TABLE person (id int PRIMARY KEY, name varchar(20), score int, changed datetime NULL ON \
     UPDATE CURRENT_TIMESTAMP)",
    "INSERT INTO person VALUES (1, 'Ánn', 10, '2001-01-01'), (2, 'Bob', 25, '2001-01-01')",
    "CREATE VIEW scores AS SELECT id, name, score FROM person WHERE score > 0",
    "CREATE VIEW average AS SELECT avg(score) AS score, count(*) AS people FROM scores",
    "CREATE VIEW named_ann AS SELECT id FROM person WHERE name = 'ann'",
    "CREATE VIEW above_ann AS SELECT id FROM named_ann WHERE id > 100",
    "CREATE VIEW sounds AS SELECT soundex(name) AS sound FROM person",
];

/// Accepts the views of [`PEOPLE`] that have a caveat.
const ACCEPT_VIEWS: &str = "--accept=changed-results:{*_ann,average}";

/// Runs `sterna clone` and returns its JSON report.
async fn copy(env: &TestEnv, source: &Database, target: &Database, args: &[&str]) -> Value {
    env.copy(
        source,
        target,
        &[args, &["-o", "json", ACCEPT_VIEWS]].concat(),
    )
    .await
    .json()
}

/// Asserts the states of objects, given as `name=state` and separated by spaces.
#[track_caller]
fn assert_states(report: &Value, expected: &str) {
    let objects = &report["objects"];
    for (name, state) in expected.split(' ').filter_map(|pair| pair.split_once('=')) {
        let found = objects
            .as_array()
            .into_iter()
            .flatten()
            .find(|object| object["name"] == name);
        assert_eq!(
            found.and_then(|object| object["state"].as_str()),
            Some(state),
            "{name} in {objects:#}"
        );
    }
}

/// Returns whether `SELECT * FROM rows` succeeds.
async fn is_readable(database: &Database, rows: &str) -> bool {
    let mut session = HeldSession::connect(database).await;
    let result = session.run(&format!("SELECT count(*) FROM {rows}")).await;
    session.close().await;
    result.is_ok()
}

/// Returns the number of rows of `SELECT * FROM rows`.
async fn count(database: &Database, rows: &str) -> u64 {
    let found = query_strings(
        database,
        &format!("SELECT CAST(count(*) AS char(9)) FROM {rows}"),
    )
    .await;
    found[0].trim().parse().expect("a count")
}
