//! Prepared statements, which are valid until their session ends.

use std::time::Duration;

use common::limits;
use mysql_async::prelude::Queryable;
use mysql_async::{Params, Statement, Value};
use tokio::time::timeout;

use super::{Done, Session};
use crate::connector::mysql::error::Failed;
use crate::connector::own;

impl Session {
    /// Prepares a statement with `?` placeholders. It is valid until the session ends.
    pub async fn prepare(&mut self, sql: &str) -> Result<Statement, Failed> {
        let deadline = Duration::from_millis(limits::STATEMENT_DEADLINE_MS);
        let prepared = timeout(deadline, self.conn()?.prep(sql)).await;
        self.answered(prepared, sql)
    }

    /// Executes a prepared statement for all parameter `rows`, in bulk if the server supports it.
    /// Otherwise rows are executed one by one and the outcome covers only the last. `named`
    /// identifies the statement in a timeout error.
    pub async fn run_batch(
        &mut self,
        statement: &Statement,
        rows: Vec<Vec<Value>>,
        named: &str,
    ) -> Result<Done, Failed> {
        own::count(&self.name);
        let conn = self.conn()?;
        let deadline = Duration::from_millis(limits::TRANSFER_DEADLINE_MS);
        // The driver would copy a plain vector.
        let rows = rows.into_iter().map(Params::Positional);
        let ran = timeout(deadline, conn.exec_batch(statement, rows)).await;
        let done = Done::on(conn);
        self.answered(ran, named)?;
        Ok(done)
    }
}
