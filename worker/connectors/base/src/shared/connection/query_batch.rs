//! Sends independent read-only queries together, and returns their results one at a time.
//!
//! A server stops at the first failed query of a request. The queries of that request are then
//! repeated separately, so each gets its own result or error. The session must therefore not be in
//! a transaction that an error would abort.

use std::collections::VecDeque;

use async_trait::async_trait;

use crate::shared::recovery::StatementOutput;

/// Maximum number of queries per round trip. PostgreSQL keeps their locks until the last one ends.
const QUERIES_MAX: usize = 100;

/// A session that can run several queries in one round trip.
#[async_trait]
pub trait BatchSession: Send {
    type Error: Send;

    /// Returns one output per query, or the first error.
    async fn run_queries(
        &mut self,
        queries: &[String],
    ) -> Result<Vec<StatementOutput>, Self::Error>;

    fn is_usable(&self) -> bool;
}

/// Queries whose results have not been requested yet.
pub struct QueryBatch {
    unsent: VecDeque<String>,
    received: VecDeque<StatementOutput>,
    /// Number of unsent queries that belonged to a failed request.
    suspects: usize,
}

impl QueryBatch {
    pub fn new(queries: impl IntoIterator<Item = String>) -> QueryBatch {
        QueryBatch {
            unsent: queries.into_iter().collect(),
            received: VecDeque::new(),
            suspects: 0,
        }
    }

    /// Returns the rows of the next query. Panics if there is none.
    pub async fn next_rows<S: BatchSession>(
        &mut self,
        session: &mut S,
    ) -> Result<Vec<Vec<Option<String>>>, S::Error> {
        loop {
            if let Some(output) = self.received.pop_front() {
                return Ok(output.rows);
            }
            let limit = if self.suspects > 0 { 1 } else { QUERIES_MAX };
            let count = self.unsent.len().clamp(1, limit);
            let outputs = session
                .run_queries(&self.unsent.make_contiguous()[..count])
                .await;
            if outputs.is_err() && count > 1 && session.is_usable() {
                self.suspects = count;
                continue;
            }
            self.unsent.drain(..if outputs.is_ok() { count } else { 1 });
            self.suspects = self.suspects.saturating_sub(1);
            self.received = outputs?.into();
        }
    }
}
