//! Rows of a source that break its own foreign keys and CHECKs, as they get in while a server is told not to
//! look. Only reading tables finds them: so `check` and `plan` ask, for a few seconds, and a job doesn't.

use std::time::Duration;

use async_trait::async_trait;
use common::check::{Check, End};
use common::code::Code;
use common::schema::{ForeignKey, TableSchema};
use tokio::time::Instant;

use super::answers::{listed, with_fixes};

const NAME: &str = "broken-rows";
/// For all tables together, the small ones first.
const LOOKED_FOR: Duration = Duration::from_secs(5);

/// A session at a source.
#[async_trait]
pub trait Counter: Send {
    /// What stands after FROM for the rows that a table's constraints are about.
    fn table(&self, table: &TableSchema) -> String;

    fn column(&self, name: &str) -> String;

    /// The answer to `SELECT count(*)`; None = there is none within `time`, after which the server gives up too.
    async fn count(&mut self, sql: &str, time: Duration) -> Option<u64>;
}

/// Which rows break one constraint.
struct Question {
    /// Follows `SELECT …`.
    rows: String,
    /// `the CHECK positive of order`.
    what: String,
}

/// The check of that name, about the foreign keys among `tables` and their CHECKs.
pub async fn check(counter: &mut dyn Counter, tables: &[TableSchema]) -> Check {
    let end = Instant::now() + LOOKED_FOR;
    let (mut found, mut fixes, mut unknown) = (Vec::new(), Vec::new(), Vec::new());
    for Question { rows, what } in questions(counter, tables) {
        let time = end.saturating_duration_since(Instant::now());
        let count = match time.as_millis() {
            0 => None,
            _ => {
                counter
                    .count(&format!("SELECT count(*) {rows}"), time)
                    .await
            }
        };
        match count {
            Some(0) => {}
            Some(count) => {
                found.push(format!("{count} rows break {what}"));
                fixes.push(format!("-- these are the rows: SELECT * {rows}"));
            }
            None => unknown.push(what),
        }
    }
    let unknown = match unknown.as_slice() {
        [] => String::new(),
        some => format!(
            "; not looked through within {LOOKED_FOR:?}: {}",
            listed(some)
        ),
    };
    if found.is_empty() {
        let found = format!("no row was found that breaks a foreign key or CHECK{unknown}");
        return Check::passed(NAME, End::Source, found);
    }
    let found = format!("{}{unknown}", listed(&found));
    let check = Check::warning(NAME, End::Source, Code::CheckFound, found).means(
        "rows that break a foreign key are copied, and the key holds for new rows only; a server that gets a \
         CHECK refuses those that break it, and the job stops: mend them first, or leave the table out with -x",
    );
    with_fixes(check, fixes)
}

fn questions(counter: &dyn Counter, tables: &[TableSchema]) -> Vec<Question> {
    let mut by_size: Vec<&TableSchema> = tables.iter().collect();
    by_size.sort_by_key(|table| table.bytes_estimate);
    let mut questions = Vec::new();
    for table in by_size {
        let (from, name) = (counter.table(table), table.full_name());
        for check in &table.checks {
            questions.push(Question {
                rows: format!("FROM {from} WHERE NOT ({})", check.expression),
                what: format!("the CHECK ({}) of {name}", check.expression),
            });
        }
        for key in &table.foreign_keys {
            let is_parent = |other: &&TableSchema| {
                other.name == key.references_table && other.schema == key.references_schema
            };
            // A key to a table that isn't copied is left out.
            if let Some(parent) = tables.iter().find(is_parent) {
                questions.push(Question {
                    rows: format!("FROM {from} c WHERE {}", orphan(counter, key, parent)),
                    what: format!("the foreign key {} of {name}", key.name),
                });
            }
        }
    }
    questions
}

/// The condition under which the row `c` refers to none of `parent`.
fn orphan(counter: &dyn Counter, key: &ForeignKey, parent: &TableSchema) -> String {
    let (mut filled, mut equal) = (Vec::new(), Vec::new());
    for (own, other) in key.columns.iter().zip(&key.references_columns) {
        let (own, other) = (counter.column(own), counter.column(other));
        filled.push(format!("c.{own} IS NOT NULL"));
        equal.push(format!("p.{other} = c.{own}"));
    }
    format!(
        "{} AND NOT EXISTS (SELECT 1 FROM {} p WHERE {})",
        filled.join(" AND "),
        counter.table(parent),
        equal.join(" AND ")
    )
}
