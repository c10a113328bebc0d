//! The [`Counters`] part of [`Connector`](super::Connector).

use async_trait::async_trait;
use common::schema::TableSchema;
use common::schema::counters::{CounterFloor, LaggingCounter};

use crate::api::error::Result;

/// Reads and advances the values that auto-increment columns generate.
#[async_trait]
pub trait Counters: Send + Sync {
    /// Returns the next value of the table's auto-increment column. Returns `None` if there is no
    /// such column, if it has not generated a value yet, or if the table was dropped, which the CDC
    /// task detects.
    async fn next_value(&self, table: &TableSchema) -> Result<Option<u64>> {
        Ok(self.next_values(&[table]).await?.pop().flatten())
    }

    /// Returns [`Self::next_value`] for each of `tables`.
    async fn next_values(&self, tables: &[&TableSchema]) -> Result<Vec<Option<u64>>>;

    /// Returns the target's counters that are below their floors or would repeat a value of their column.
    async fn lagging_counters(&self, floors: &[CounterFloor<'_>]) -> Result<Vec<LaggingCounter>>;

    /// Returns the counters that are below their floors, without looking at any row.
    async fn counters_below(&self, floors: &[CounterFloor<'_>]) -> Result<Vec<LaggingCounter>> {
        let tables = Vec::from_iter(floors.iter().map(|floor| floor.table));
        let next_values = self.next_values(&tables).await?;
        Ok(LaggingCounter::among(floors, next_values))
    }

    /// Advances the target's counters to their floors and past the values of their columns. Idempotent.
    async fn advance_counters(&self, floors: &[CounterFloor<'_>]) -> Result<()>;
}
