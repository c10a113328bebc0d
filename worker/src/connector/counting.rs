//! Counts rows of a source that would stop or spoil a job. Only reading tables finds them: so `check` and `plan` ask,
//! for a few seconds, and a job doesn't. Doesn't know which rows those are.

use std::time::Duration;

use async_trait::async_trait;
use common::check::{Check, End};
use common::code::Code;
use common::schema::{Column, TableSchema};
use tokio::time::Instant;

use super::answers::{listed, with_fixes};

/// For all questions of one check, those about small tables first.
const LOOKED_FOR: Duration = Duration::from_secs(5);

/// A session at a source.
#[async_trait]
pub trait Counter: Send {
    /// What stands after FROM for the rows that a table's constraints are about.
    fn table(&self, table: &TableSchema) -> String;

    fn column(&self, name: &str) -> String;

    /// How many bytes the column's value has, a text in UTF-8; NULL of NULL.
    fn bytes(&self, column: &Column) -> String;

    /// The answer to `SELECT count(*)`; None = there is none within `time`, after which the server gives up too.
    async fn count(&mut self, sql: &str, time: Duration) -> Option<u64>;
}

/// Which rows are in the way of one thing.
pub struct Question {
    /// Follows `SELECT …`.
    pub rows: String,
    /// `the CHECK positive of order`.
    pub what: String,
    /// Of the table, in bytes.
    pub size: u64,
}

/// The words of a check that counts rows.
pub struct Words {
    pub name: &'static str,
    /// Between a number of rows and what they are in the way of.
    pub verb: &'static str,
    /// That there are no such rows.
    pub none: &'static str,
    pub means: &'static str,
}

/// Asks as many of the questions as there is time for, and names the others. It warns if any finds a row.
pub async fn check(counter: &mut dyn Counter, mut questions: Vec<Question>, words: Words) -> Check {
    questions.sort_by_key(|question| question.size);
    let end = Instant::now() + LOOKED_FOR;
    let (mut found, mut fixes, mut unknown) = (Vec::new(), Vec::new(), Vec::new());
    for Question { rows, what, .. } in questions {
        let time = end.saturating_duration_since(Instant::now());
        let sql = format!("SELECT count(*) {rows}");
        let count = match time.as_millis() {
            0 => None,
            _ => counter.count(&sql, time).await,
        };
        match count {
            Some(0) => {}
            Some(count) => {
                found.push(format!("{count} rows {} {what}", words.verb));
                fixes.push(format!("-- to list these rows: SELECT * {rows}"));
            }
            None => unknown.push(what),
        }
    }
    let unknown = match unknown.as_slice() {
        [] => String::new(),
        some => format!(
            "; not scanned within the time limit of {LOOKED_FOR:?}: {}",
            listed(some)
        ),
    };
    if found.is_empty() {
        return Check::passed(words.name, End::Source, format!("{}{unknown}", words.none));
    }
    let found = format!("{}{unknown}", listed(&found));
    let check = Check::warning(words.name, End::Source, Code::CheckFound, found);
    with_fixes(check.means(words.means), fixes)
}
