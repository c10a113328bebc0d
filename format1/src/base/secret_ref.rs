//! References to secrets that a worker resolves on its own host.

use serde::{Deserialize, Serialize};

/// A reference to a password or other secret. It never holds the secret itself, because it is
/// stored in the Raft log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SecretRef {
    /// The content of a file on the worker's host, without its trailing newline.
    File(String),
    /// An environment variable of the worker.
    Env(String),
    /// The output of a program on the worker's host, which runs again after `ttl_ms`.
    Command { argv: Vec<String>, ttl_ms: u64 },
    /// A secret that `sterna clone` passes to its in-process worker, named "source" or "target".
    Session(String),
}
