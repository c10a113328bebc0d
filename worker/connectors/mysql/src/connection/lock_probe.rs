//! Finds the sessions of Sterna that block other programs.
//!
//! An unprivileged account sees neither locks nor other accounts' sessions. However, a pending
//! exclusive metadata lock makes every new query of its table wait, so a query that refuses to wait
//! reveals it. Each session therefore records the tables that its statements name.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use common::base::limits;
use connector_base::shared::connection::server_instance_pin::{number_column, text_column};
use connector_base::shared::lock_yield::{ActiveSession, LockEndpoint, LockProbe};
use connector_base::{Result, Role};

use super::session::{MysqlHost, MysqlSession, SessionUse, TextRow};
use super::table_tracking::full_name;
use crate::error::{LOCK_WAIT_TIMEOUT, MysqlError};

/// ER_QUERY_TIMEOUT. MySQL's shortest `lock_wait_timeout` is a second, so a hint ends the wait.
const QUERY_TIMEOUT: u16 = 3024;
const TABLES_PER_QUERY: usize = 128;
/// Further tables are probed by the following polls.
const QUERIES_PER_POLL: usize = 4;

/// Columns of `SHOW PROCESSLIST`.
const COMMAND: usize = 4;
const STATE: usize = 6;
const STATEMENT: usize = 7;

#[async_trait]
impl LockEndpoint for MysqlHost {
    fn key(&self) -> String {
        let chosen = self.options.chosen();
        chosen.map_or_else(|| self.name.clone(), |host| host.name())
    }

    fn is_full(&self) -> bool {
        self.pool.was_just_refused()
    }

    async fn open_probe(&self) -> Result<Box<dyn LockProbe>> {
        Ok(Box::new(MysqlLockProbe {
            session: self.open(Role::Source, SessionUse::Read).await?,
            sees_row_locks: true,
            next_query: 0,
        }))
    }
}

struct MysqlLockProbe {
    session: MysqlSession,
    /// False once the server has denied access to InnoDB's lock waits.
    sees_row_locks: bool,
    next_query: usize,
}

fn waits_for_lock(process: &TextRow) -> bool {
    let state = text_column(process, STATE);
    state.starts_with("Waiting for") && (state.ends_with(" lock") || state.ends_with(" flush"))
}

fn runs_ddl(process: &TextRow) -> bool {
    let statement = text_column(process, STATEMENT);
    let verbs = ["ALTER", "CREATE", "DROP", "RENAME", "TRUNCATE"];
    verbs.iter().any(|verb| statement.starts_with(verb))
}

#[async_trait]
impl LockProbe for MysqlLockProbe {
    async fn inspect(&mut self, sessions: &mut [ActiveSession]) -> Result<()> {
        let queries = [
            "SHOW PROCESSLIST",
            "SHOW GLOBAL STATUS WHERE Variable_name IN ('Threads_running', \
             'Innodb_row_lock_current_waits')",
        ]
        .map(str::to_owned);
        let deadline_ms = limits::STATEMENT_DEADLINE_MS;
        let outputs = self.session.run_statements(&queries, deadline_ms).await?;
        let counter = |name: &str| {
            let row = outputs[1].rows.iter().find(|it| text_column(it, 0) == name);
            row.map_or(0, |row| number_column(row, 1))
        };
        let listed = outputs[0].rows.iter();
        let mut others = BTreeMap::from_iter(listed.map(|row| (number_column(row, 0), row)));
        let is_query = |row: &&&TextRow| text_column(row, COMMAND) == "Query";
        let visible = others.values().filter(is_query).count() as u64;
        let own = Vec::from_iter(sessions.iter().map(|session| others.remove(&session.id)));
        // Any statement that is hidden from this account may be waiting.
        let may_block =
            counter("Threads_running") > visible || others.into_values().any(waits_for_lock);
        let (mut held, mut altered) = (BTreeSet::new(), BTreeSet::new());
        for (session, process) in sessions.iter_mut().zip(own) {
            let Some(process) = process else { continue };
            session.status.is_waiting = waits_for_lock(process);
            if runs_ddl(process) {
                session.status.is_blocking = session.status.is_waiting && may_block;
                altered.extend(session.tables.iter().cloned());
            } else if may_block && !session.status.is_waiting {
                held.extend(session.tables.iter().cloned());
            }
        }
        // A probe would find Sterna's own DDL.
        let held = Vec::from_iter(held.difference(&altered).cloned());
        let contended = self.contended_tables(&held).await?;
        let mut row_lock_waits = Vec::new();
        if self.sees_row_locks && counter("Innodb_row_lock_current_waits") > 0 {
            row_lock_waits = self.row_lock_waits().await?;
            row_lock_waits.retain(|(waiter, _)| sessions.iter().all(|own| own.id != *waiter));
        }
        for session in sessions.iter_mut().filter(|it| !it.status.is_waiting) {
            let table = contended.intersection(&session.tables).next();
            let holds_row = row_lock_waits.iter().any(|(_, id)| *id == session.id);
            session.status.is_blocking = table.is_some() || holds_row;
            session.status.table =
                table.and_then(|table| full_name(table, &self.session.host().database));
        }
        Ok(())
    }

    async fn cancel(&mut self, session: u64) -> Result<()> {
        self.session.run(&format!("KILL QUERY {session}")).await?;
        Ok(())
    }

    async fn terminate(&mut self, session: u64) -> Result<()> {
        self.session.run(&format!("KILL {session}")).await?;
        Ok(())
    }
}

impl MysqlLockProbe {
    /// Returns the tables for which an exclusive metadata lock is pending.
    async fn contended_tables(&mut self, tables: &[String]) -> Result<BTreeSet<String>> {
        let mut groups = Vec::from_iter(tables.chunks(TABLES_PER_QUERY));
        let first = self.next_query.checked_rem(groups.len()).unwrap_or(0);
        groups.rotate_left(first);
        groups.truncate(QUERIES_PER_POLL);
        let mut contended = BTreeSet::new();
        while let Some(group) = groups.pop() {
            match self.open_tables(group).await {
                Err(failed) if failed.number == 0 => return Err(failed.into()),
                Err(_) if group.len() > 1 => groups.extend(group.chunks(group.len().div_ceil(8))),
                Err(failed) if [LOCK_WAIT_TIMEOUT, QUERY_TIMEOUT].contains(&failed.number) => {
                    contended.extend(group.iter().cloned());
                }
                _ => {}
            }
        }
        if contended.is_empty() {
            self.next_query = first + QUERIES_PER_POLL;
        }
        Ok(contended)
    }

    /// Opens the tables without reading a row or waiting for a lock.
    async fn open_tables(&mut self, tables: &[String]) -> std::result::Result<(), MysqlError> {
        let select = if self.session.info.mariadb {
            "/* sterna */ SET STATEMENT lock_wait_timeout = 0 FOR SELECT"
        } else {
            "SELECT /*+ MAX_EXECUTION_TIME(50) */"
        };
        let tables = tables.join(" WHERE FALSE UNION ALL SELECT 1 FROM ");
        let sql = format!("{select} 1 FROM {tables} WHERE FALSE");
        self.session.run(&sql).await.map(drop)
    }

    /// Returns the waiting and the blocking session of each row lock wait that the account can see.
    async fn row_lock_waits(&mut self) -> Result<Vec<(u64, u64)>> {
        let sql = if self.session.info.mariadb || self.session.info.is_mysql_57() {
            "SELECT r.trx_mysql_thread_id, b.trx_mysql_thread_id FROM \
             information_schema.innodb_lock_waits w JOIN information_schema.innodb_trx r ON r.trx_id \
             = w.requesting_trx_id JOIN information_schema.innodb_trx b ON b.trx_id = \
             w.blocking_trx_id WHERE b.trx_id <> 0"
        } else {
            "SELECT r.processlist_id, b.processlist_id FROM performance_schema.data_lock_waits w \
             JOIN performance_schema.threads r ON r.thread_id = w.requesting_thread_id JOIN \
             performance_schema.threads b ON b.thread_id = w.blocking_thread_id"
        };
        let pair = |row: &TextRow| (number_column(row, 0), number_column(row, 1));
        match self.session.query_rows(sql).await {
            Ok(rows) => Ok(rows.iter().map(pair).collect()),
            Err(failed) if failed.number == 0 => Err(failed.into()),
            Err(_) => {
                self.sees_row_locks = false;
                Ok(Vec::new())
            }
        }
    }
}
