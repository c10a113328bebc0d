//! The [`LogPositions`] part of [`CdcSource`](super::CdcSource).

use async_trait::async_trait;
use common::base::id::JobUid;
use common::cdc::lineage::{Lineage, SourceOrigin};
use common::cdc::{LogOrder, LogState, Position, StartPosition};

use crate::api::change_stream_and_applier::SourceTransaction;
use crate::api::error::Result;

/// Finds and compares positions in a change log.
#[async_trait]
pub trait LogPositions: Send + Sync {
    /// Returns the current end position of the change log.
    async fn log_end(&self) -> Result<Position>;

    /// Like [`LogPositions::log_end`], but waits until readers see every commit before that position.
    async fn visible_end(&self) -> Result<Position>;

    /// Like [`LogPositions::log_end`], but a replica that is promoted later can find the position too,
    /// unless other commits are in progress. It is cheap enough to call while writes are blocked.
    async fn resumable_end(&self) -> Result<Position>;

    /// Returns a position after every commit that is visible now. Unlike [`LogPositions::log_end`], it
    /// writes nothing, and a stream need not reach it promptly.
    async fn written_end(&self) -> Result<Position>;

    /// Returns the distance of `position` from the end and from the start of the retained change
    /// log.
    async fn log_state(&self, job: &JobUid, position: &Position) -> Result<LogState>;

    /// Parses a position given with `--from` and combines it with this server's identity.
    async fn log_position(&self, text: &str) -> Result<StartPosition>;

    /// Returns how this server relates to the one that a job has replicated. Modifies nothing, and
    /// does not need the change log that the job has read.
    async fn lineage(&self, origin: &SourceOrigin) -> Result<Lineage>;

    /// Returns whether the transaction's changes are visible in `snapshot`. See
    /// [`SourceReader::snapshot`].
    fn is_in_snapshot(&self, origin: &SourceTransaction, snapshot: &str) -> Result<bool>;

    /// Returns the end of `snapshot` if this engine's streams merge transactions. They must then
    /// omit the table's changes up to there, because [`LogPositions::is_in_snapshot`] cannot separate them.
    fn snapshot_end(&self, snapshot: &str) -> Option<LogOrder>;

    /// Returns `position` moved back to the transaction boundary `order`, keeping what it records
    /// about the catalog. Returns `None` if this engine's streams lose nothing by starting from an
    /// older position instead.
    fn rewind(&self, position: &Position, order: LogOrder) -> Option<Position>;
}
