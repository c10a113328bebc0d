//! The MySQL implementation of [`CutoverCounters`].

use async_trait::async_trait;
use common::cutover::SequenceValue;
use common::cutover::key_generators::KeyGenerator;
use common::cutover::shard_sequences::{SeriesChange, ShardSequence};
use common::schema::TableSchema;
use connector_base::{CutoverCounters, Result, Role, WriteBlockRequest};

use super::{sequences, shard_sequences};
use crate::MysqlConnector;

#[async_trait]
impl CutoverCounters for MysqlConnector {
    async fn key_generators(&self, work: &WriteBlockRequest) -> Result<Vec<KeyGenerator>> {
        sequences::read_key_generators(&self.host, work).await
    }

    async fn auto_increment_series(&self) -> Result<Option<(u64, u64)>> {
        shard_sequences::read_series(&self.host).await.map(Some)
    }

    async fn shard_sequences(
        &self,
        role: Role,
        tables: &[TableSchema],
    ) -> Result<Vec<ShardSequence>> {
        shard_sequences::list(&self.host, role, tables).await
    }

    async fn interleave_sequences(
        &self,
        work: &WriteBlockRequest,
        changes: &[SeriesChange],
    ) -> Result<()> {
        shard_sequences::interleave(&self.host, work, changes).await
    }

    fn interleave_script(&self, change: &SeriesChange) -> String {
        shard_sequences::script(change)
    }

    async fn counter_values(&self, work: &WriteBlockRequest) -> Result<Vec<SequenceValue>> {
        sequences::read_next_values(&self.host, work).await
    }

    async fn raise_counters(
        &self,
        work: &WriteBlockRequest,
        numbers: &[SequenceValue],
    ) -> Result<()> {
        let (scope, mut numbers) = (&self.block_scope, numbers.to_vec());
        if scope.keeps_series {
            shard_sequences::round_to_series(&self.host, work, &mut numbers, !scope.has_siblings)
                .await?;
        }
        sequences::advance_next_values(&self.host, work, &numbers, scope).await
    }

    async fn continue_counters(
        &self,
        work: &WriteBlockRequest,
        numbers: &[SequenceValue],
    ) -> Result<()> {
        self.raise_counters(work, numbers).await
    }

    async fn reset_counters(
        &self,
        work: &WriteBlockRequest,
        numbers: &[SequenceValue],
    ) -> Result<()> {
        self.continue_counters(work, numbers).await
    }
}
