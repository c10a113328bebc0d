//! How busy a server is: figures that its users know, how far replicas are behind, and what a small
//! read takes.

use std::time::Duration;

use async_trait::async_trait;
use common::code::Code;
use common::schema::TableRef;
use common::throttle::Level;

use super::error::{Error, Result};

/// For so long a session waits for a lock: whoever holds one doesn't make a server slow.
pub const LOCK_WAIT: Duration = Duration::from_secs(1);

/// One session at one server; after an error another one is opened.
#[async_trait]
pub trait Gauge: Send {
    /// A figure by its name, or what a query gives.
    async fn level(&mut self, name: &str) -> Result<Level>;

    /// How far this server is behind the one it replicates, in seconds; of one that it lists itself, by name.
    async fn lag(&mut self, listed: Option<&str>) -> Result<Level>;

    /// A read as small as applications do them; false = it got no lock within [`LOCK_WAIT`], and tells
    /// nothing of load.
    async fn read(&mut self, table: Option<&TableRef>) -> Result<bool>;

    /// Statements the server had so far from others than this process.
    async fn others(&mut self) -> Result<u64>;

    /// As [`super::own`] calls the server.
    fn server(&self) -> &str;

    /// What only this very server has, whatever leads to it, for as long as the session lasts.
    async fn mark(&mut self) -> Result<String>;

    /// Whether this server has what another session of the engine was told by [`Gauge::mark`].
    async fn has(&mut self, mark: &str) -> Result<bool>;
}

/// A figure's name has no blank in it.
pub fn is_query(name: &str) -> bool {
    name.trim().contains(char::is_whitespace)
}

/// A figure as the server prints it.
pub fn level(what: &str, cell: Option<String>) -> Result<Level> {
    let wrong = |what: String| Error::permanent(Code::Usage, what);
    let cell = cell.ok_or_else(|| wrong(format!("{what} returned no value")))?;
    cell.parse()
        .map_err(|error| wrong(format!("{what}: {error}")))
}
