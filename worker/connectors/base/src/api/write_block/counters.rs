//! The [`CutoverCounters`] part of [`WriteBlocker`](super::WriteBlocker).

use async_trait::async_trait;
use common::cutover::SequenceValue;
use common::cutover::key_generators::KeyGenerator;
use common::cutover::shard_sequences::{SeriesChange, ShardSequence};
use common::schema::TableSchema;

use super::WriteBlockRequest;
use crate::api::endpoint_role_and_diagnostics::Role;
use crate::api::error::Result;

/// Carries sequences and auto-increment values over to the new active side. Every method is idempotent.
#[async_trait]
pub trait CutoverCounters: Send + Sync {
    /// Describes the values that the sequences and auto-increment columns of the tables generate.
    async fn key_generators(&self, work: &WriteBlockRequest) -> Result<Vec<KeyGenerator>>;

    /// Returns the offset and increment of a target's auto-increment columns, or `None` if each of them
    /// has a sequence.
    async fn auto_increment_series(&self) -> Result<Option<(u64, u64)>>;

    /// Describes all sequences of the database, and their links to the columns of `tables`.
    async fn shard_sequences(
        &self,
        role: Role,
        tables: &[TableSchema],
    ) -> Result<Vec<ShardSequence>>;

    /// Applies `changes`. No application may use their sequences meanwhile.
    async fn interleave_sequences(
        &self,
        work: &WriteBlockRequest,
        changes: &[SeriesChange],
    ) -> Result<()>;

    /// Returns the statements with which a user applies a change to a sequence that is in use.
    fn interleave_script(&self, change: &SeriesChange) -> String;

    /// Returns the next value of every sequence and AUTO_INCREMENT column, even if rows with
    /// earlier values were deleted.
    async fn counter_values(&self, work: &WriteBlockRequest) -> Result<Vec<SequenceValue>>;

    /// Advances sequences and AUTO_INCREMENT values to `numbers` and past all existing rows. Never
    /// moves them backward.
    async fn raise_counters(
        &self,
        work: &WriteBlockRequest,
        numbers: &[SequenceValue],
    ) -> Result<()>;

    /// Like [`CutoverCounters::raise_counters`], for values from a server of the same engine. Sequences that
    /// are independent of table rows continue from exactly these values.
    async fn continue_counters(
        &self,
        work: &WriteBlockRequest,
        numbers: &[SequenceValue],
    ) -> Result<()>;

    /// Like [`CutoverCounters::continue_counters`], but also moves sequences backward, because the other
    /// side may have restarted them. Only for a side whose sequences nothing else uses.
    async fn reset_counters(
        &self,
        work: &WriteBlockRequest,
        numbers: &[SequenceValue],
    ) -> Result<()>;
}
