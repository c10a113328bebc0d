//! The interface for measuring server load for throttling: status metrics, replica lag and the
//! latency of a small read.

use std::time::Duration;

use async_trait::async_trait;
use common::base::error_code::Code;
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

/// Parses a metric value returned by the server. `what` names the metric in errors.
pub fn parse_load_level(what: &str, cell: Option<String>) -> Result<MetricValue> {
    let wrong = |what: String| Error::permanent(Code::Usage, what);
    let cell = cell.ok_or_else(|| wrong(format!("{what} returned no value")))?;
    cell.parse()
        .map_err(|error| wrong(format!("{what}: {error}")))
}
