//! Prepared statements. They last as long as their session.

use std::time::Duration;

use common::limits;
use mysql_async::prelude::Queryable;
use mysql_async::{Params, Statement, Value};
use tokio::time::timeout;

use super::{Done, Session};
use crate::connector::mysql::error::Failed;
use crate::connector::own;

impl Session {
    /// Of a statement with `?` for its parameters.
    pub async fn prepare(&mut self, sql: &str) -> Result<Statement, Failed> {
        let deadline = Duration::from_millis(limits::STATEMENT_DEADLINE_MS);
        let prepared = timeout(deadline, self.conn()?.prep(sql)).await;
        self.answered(prepared, sql)
    }

    /// Runs it for all `rows` of parameters: at once where the server can, else one by one, and then what was done is
    /// said of the last alone. `named` is what an error shows of it.
    pub async fn run_batch(
        &mut self,
        statement: &Statement,
        rows: Vec<Vec<Value>>,
        named: &str,
    ) -> Result<Done, Failed> {
        own::count(&self.name);
        let conn = self.conn()?;
        let deadline = Duration::from_millis(limits::TRANSFER_DEADLINE_MS);
        // Of a plain list the driver would make another.
        let rows = rows.into_iter().map(Params::Positional);
        let ran = timeout(deadline, conn.exec_batch(statement, rows)).await;
        let done = Done::on(conn);
        self.answered(ran, named)?;
        Ok(done)
    }
}
