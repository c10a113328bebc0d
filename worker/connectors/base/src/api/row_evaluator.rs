//! Evaluates a target's expressions on rows that it does not store.

use async_trait::async_trait;
use common::assessment::row_query::RowQuery;
use common::schema::{CheckConstraint, TableRef};

use super::error::Result;

/// The number of a row, counted from 0, followed by its keys.
pub type SelectedRow = Vec<Option<String>>;

/// A read-only session on a target.
#[async_trait]
pub trait RowEvaluator: Send {
    /// Runs the query on rows in canonical form. Without rows, it shows whether the query is valid.
    /// The session remains usable after a permanent error.
    async fn select(
        &mut self,
        query: &RowQuery,
        rows: &[Vec<Option<&[u8]>>],
    ) -> Result<Vec<SelectedRow>>;

    /// Names the constraints that no comparison of keys or test of single rows covers completely.
    async fn unsupported_constraints(&mut self) -> Result<Vec<(TableRef, String)>> {
        Ok(Vec::new())
    }

    /// Returns the CHECK constraints that apply only to new rows, which inspected tables omit.
    async fn unvalidated_checks(&mut self) -> Result<Vec<(TableRef, CheckConstraint)>> {
        Ok(Vec::new())
    }
}
