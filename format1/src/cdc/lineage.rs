//! Decides whether the server at a source's address may overwrite the target in a resync.

use serde::{Deserialize, Serialize};

use super::StartPosition;
use crate::schema::server_identity::ServerInstance;

/// The source that a job replicated before a resync.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceOrigin {
    pub start: StartPosition,
    pub server: Option<ServerInstance>,
    /// Whether the job is reverse replication, whose start position follows the cutover.
    pub is_after_cutover: bool,
    /// Whether the job started the resync itself.
    pub is_automatic: bool,
}
