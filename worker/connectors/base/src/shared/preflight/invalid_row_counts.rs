//! Runs preflight checks that count source rows which would make a job fail. The caller supplies
//! the conditions.
//!
//! These checks scan tables, so only `sterna check` and `sterna plan` run them, with a time limit
//! of a few seconds.

use std::time::Duration;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::{Column, TableSchema};
use tokio::time::Instant;

use super::check_result_builders::{format_name_list, with_fixes};

/// Time limit for all queries of one check. The smallest tables are scanned first.
const SCAN_TIME_LIMIT: Duration = Duration::from_secs(5);

/// A source session that builds and runs row count queries.
#[async_trait]
pub trait RowCounter: Send {
    /// Returns the `FROM` item for the rows to which the table's constraints apply.
    fn table_sql(&self, table: &TableSchema) -> String;

    fn column_sql(&self, name: &str) -> String;

    /// Returns an SQL expression for the length of the column's value in bytes (UTF-8 for text).
    /// The expression is NULL for NULL.
    fn byte_length_sql(&self, column: &Column) -> String;

    /// Runs a `SELECT count(*)` query. Returns `None` if there is no result within `time`, after
    /// which the server also cancels the query.
    async fn count(&mut self, sql: &str, time: Duration) -> Option<u64>;
}

/// A query for the rows that conflict with one constraint or index.
pub struct RowCheckQuery {
    /// The `FROM` and `WHERE` clauses of the query.
    pub clauses: String,
    /// Description of the constraint or index, for messages.
    pub subject: String,
    /// Estimated size of the table in bytes.
    pub table_bytes: u64,
}

/// The name and message texts of a check that counts rows.
pub struct RowCheckMessages {
    pub name: &'static str,
    /// The verb between the row count and the constraint, as in "3 rows violate foreign key f".
    pub verb: &'static str,
    /// The form of `verb` that follows "1 row".
    pub singular_verb: &'static str,
    /// The message shown if no row matches.
    pub none_found: &'static str,
    pub consequence: &'static str,
}

/// Runs as many of the queries as fit in the time limit and lists the rest as not scanned. Returns
/// a warning if any query finds a row.
pub async fn check(
    counter: &mut dyn RowCounter,
    mut questions: Vec<RowCheckQuery>,
    words: RowCheckMessages,
) -> Check {
    questions.sort_by_key(|question| question.table_bytes);
    let end = Instant::now() + SCAN_TIME_LIMIT;
    let (mut found, mut fixes, mut unknown) = (Vec::new(), Vec::new(), Vec::new());
    for RowCheckQuery {
        clauses: rows,
        subject: what,
        ..
    } in questions
    {
        let time = end.saturating_duration_since(Instant::now());
        let sql = format!("SELECT count(*) {rows}");
        let count = match time.as_millis() {
            0 => None,
            _ => counter.count(&sql, time).await,
        };
        match count {
            Some(0) => {}
            Some(count) => {
                found.push(match count {
                    1 => format!("1 row {} {what}", words.singular_verb),
                    _ => format!("{count} rows {} {what}", words.verb),
                });
                fixes.push(format!("-- to list these rows: SELECT * {rows}"));
            }
            None => unknown.push(what),
        }
    }
    let unknown = match unknown.as_slice() {
        [] => String::new(),
        some => format!(
            "; not scanned (query failed or time limit of {SCAN_TIME_LIMIT:?} reached): {}",
            format_name_list(some)
        ),
    };
    if found.is_empty() {
        return Check::passed(
            words.name,
            CheckScope::Source,
            format!("{}{unknown}", words.none_found),
        );
    }
    let found = format!("{}{unknown}", format_name_list(&found));
    let check = Check::warning(words.name, CheckScope::Source, Code::CheckFound, found);
    with_fixes(check.means(words.consequence), fixes)
}
