//! Positions in a source's change log.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A sort key for positions within **one** source's change log: (file, offset) for a binlog, (0,
/// LSN) for WAL, or (0, sequence number) for a change table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogOrder(pub u64, pub u64);

/// A position between two transactions in a source's change log; everything up to `order` has been
/// applied. `text` is connector-specific and holds all that is needed to resume there, such as file
/// and offset, GTID set and oldest open XA branch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub order: LogOrder,
    pub text: String,
}

impl Position {
    /// Returns the position for display, without the connector-internal data that follows the first
    /// tab.
    pub fn shown(&self) -> &str {
        self.text.split('\t').next().unwrap_or_default()
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.shown())
    }
}
