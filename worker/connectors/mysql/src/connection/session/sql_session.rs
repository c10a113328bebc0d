//! The statements with small results that both kinds of connection can run: a driver session, and the
//! client for bulk reads and the binlog. Session setup and table snapshots are written against them.

use async_trait::async_trait;
use common::base::limits;
use connector_base::shared::recovery::StatementOutput;

use super::{MysqlHost, MysqlServerInfo, TextRow};
use crate::error::MysqlError;

#[async_trait]
pub(crate) trait SqlSession: Send {
    /// Returns the endpoint, for work that needs a second connection.
    fn host(&self) -> &MysqlHost;

    fn info(&self) -> &MysqlServerInfo;

    /// Runs one statement with the given timeout and returns all rows as text.
    async fn query_with_timeout(
        &mut self,
        sql: &str,
        deadline_ms: u64,
    ) -> Result<Vec<TextRow>, MysqlError>;

    /// Like [`SqlSession::run_statements`], but keeps the outputs that precede an error.
    async fn collect_outputs(
        &mut self,
        statements: &[String],
        deadline_ms: u64,
        outputs: &mut Vec<StatementOutput>,
    ) -> Result<(), MysqlError>;

    /// Runs one statement with the default timeout and returns all rows as text.
    async fn query_rows(&mut self, sql: &str) -> Result<Vec<TextRow>, MysqlError> {
        self.query_with_timeout(sql, limits::STATEMENT_DEADLINE_MS)
            .await
    }

    /// Runs a query and returns its first row.
    async fn query_row(&mut self, sql: &str) -> Result<Option<TextRow>, MysqlError> {
        Ok(self.query_rows(sql).await?.into_iter().next())
    }

    /// Runs a query and returns the first value of its first row.
    async fn query_value(&mut self, sql: &str) -> Result<Option<String>, MysqlError> {
        let row = self.query_row(sql).await?;
        Ok(row.and_then(|row| row.into_iter().next().flatten()))
    }

    /// Runs single statements in one round trip, up to the first error, and returns one output for
    /// each.
    async fn run_statements(
        &mut self,
        statements: &[String],
        deadline_ms: u64,
    ) -> Result<Vec<StatementOutput>, MysqlError> {
        let mut outputs = Vec::new();
        self.collect_outputs(statements, deadline_ms, &mut outputs)
            .await?;
        Ok(outputs)
    }

    /// Runs statements together, and continues after each that the server rejects. Returns the
    /// first row or the error of each statement. Fails only on connection errors.
    async fn run_each(
        &mut self,
        statements: &[String],
    ) -> Result<Vec<Result<TextRow, MysqlError>>, MysqlError> {
        let mut results = Vec::new();
        while results.len() < statements.len() {
            let (rest, mut outputs) = (&statements[results.len()..], Vec::new());
            let ran = self
                .collect_outputs(rest, limits::STATEMENT_DEADLINE_MS, &mut outputs)
                .await;
            let first_row =
                |output: StatementOutput| output.rows.into_iter().next().unwrap_or_default();
            results.extend(outputs.into_iter().map(first_row).map(Ok));
            match ran {
                Ok(()) => {}
                Err(failed) if failed.number == 0 => return Err(failed),
                Err(failed) => results.push(Err(failed)),
            }
        }
        Ok(results)
    }
}
