//! Decides whether the server at a source's address may overwrite the target in a resync.

use serde::{Deserialize, Serialize};

use super::StartPosition;
use crate::schema::server_identity::ServerInstance;

/// The source that a job replicated before a resync.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceOrigin {
    pub start: StartPosition,
    pub server: Option<ServerInstance>,
    /// Whether the job is reverse replication, whose start position follows the cutover.
    pub is_after_cutover: bool,
    /// Whether the job started the resync itself.
    pub is_automatic: bool,
}

/// How a server relates to a [`SourceOrigin`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lineage {
    /// The same server, or a replica or restored copy that has reached the start position.
    Descendant,
    /// A replica or restored copy whose history ends or diverges before the start position.
    Outdated,
    Unrelated,
    /// Another server, which keeps no record of its history.
    Unknown,
}

impl SourceOrigin {
    /// Returns why a server must not be the source of the resync, unless the user trusts it.
    pub fn refusal(&self, lineage: Lineage) -> Option<&'static str> {
        match lineage {
            Lineage::Unrelated => Some("shares no history with the server that the job replicated"),
            Lineage::Outdated if self.is_after_cutover => {
                Some("lacks transactions from before the cutover or the last resync")
            }
            Lineage::Unknown if self.is_after_cutover || self.is_automatic => {
                Some("cannot be shown to descend from the server that the job replicated")
            }
            Lineage::Descendant | Lineage::Outdated | Lineage::Unknown => None,
        }
    }
}
