//! The interface for measuring server load for throttling: status metrics, replica lag and the
//! latency of a small read.

use std::time::Duration;

use async_trait::async_trait;
use common::base::error_code::{Code, ServerCode};
use common::schema::TableRef;
use common::throttle::MetricValue;

use super::error::{Error, Result};

/// Lock timeout of a probe session. Time spent waiting for a lock does not indicate server load.
pub const PROBE_LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// A session that measures the load of one server. After an error, the caller opens a new one.
#[async_trait]
pub trait LoadProbe: Send {
    /// Returns the value of the named server metric, or the query's result if `name` is an SQL
    /// query.
    async fn level(&mut self, name: &str) -> Result<MetricValue>;

    /// Returns replication lag in seconds: that of this server, or that of its replica named
    /// `listed`.
    async fn lag(&mut self, listed: Option<&str>) -> Result<MetricValue>;

    /// Runs a small read, typical of an application. Returns false if a lock wait exceeded
    /// [`PROBE_LOCK_TIMEOUT`]; the read's duration then says nothing about load.
    async fn read(&mut self, table: Option<&TableRef>) -> Result<bool>;

    /// Returns the cumulative number of statements that the server received from clients other than
    /// this process.
    async fn others(&mut self) -> Result<u64>;

    /// Returns the server's address (`host:port`), under which this process counts its own
    /// statements.
    fn server(&self) -> &str;

    /// Returns a token that identifies this server, under any address, for the lifetime of the
    /// session.
    async fn mark(&mut self) -> Result<String>;

    /// Returns whether a token from [`LoadProbe::mark`] of another session identifies this server.
    async fn has(&mut self, marker: &str) -> Result<bool>;
}

/// Returns whether `name` is an SQL query rather than a metric name, which never contains
/// whitespace.
pub fn is_query(name: &str) -> bool {
    name.trim().contains(char::is_whitespace)
}

/// Returns a load query without its final semicolon. Fails unless it is one statement that only reads, because others
/// could leave the read-only transaction in which it runs. The check does not parse quotes, which servers read
/// differently depending on their settings.
pub fn single_read(query: &str) -> Result<&str> {
    let query = query.trim().trim_end_matches(';');
    let words: Vec<String> = query
        .split(|c: char| !c.is_ascii_alphabetic() && c != '_')
        .map(str::to_ascii_lowercase)
        .collect();
    let start = query
        .trim_start_matches(|c: char| c == '(' || c.is_whitespace())
        .to_ascii_lowercase();
    let reads = ["select", "with", "show"]
        .iter()
        .any(|keyword| start.starts_with(keyword));
    let writes_file = words
        .iter()
        .any(|word| ["outfile", "dumpfile"].contains(&word.as_str()));
    if reads && !writes_file && !query.contains(';') {
        return Ok(query);
    }
    Err(Error::permanent(
        Code::Usage,
        "a load query must be one SELECT, WITH or SHOW statement, without a semicolon inside",
    ))
}

/// Removes the server's message from the error of a load query, because it can quote table data.
pub fn without_server_message(error: Error) -> Error {
    let code = match error.failure.server_error().map(|server| &server.code) {
        Some(ServerCode::Number(number)) => format!(" with error {number}"),
        Some(ServerCode::SqlState(state)) => format!(" with SQLSTATE {state}"),
        Some(ServerCode::Unknown) | None => String::new(),
    };
    let what = format!(
        "the load query failed{code}; run it in a read-only transaction to see the server's message"
    );
    Error {
        class: error.class,
        ..Error::permanent(error.failure.code, what)
    }
}

/// Parses a metric value returned by the server. `what` names the metric in errors, which never quote the value.
pub fn parse_load_level(what: &str, cell: Option<String>) -> Result<MetricValue> {
    let wrong = |problem: &str| Error::permanent(Code::Usage, format!("{what} returned {problem}"));
    cell.ok_or_else(|| wrong("no value"))?
        .parse()
        .map_err(|_| wrong("a value that is not a number"))
}
