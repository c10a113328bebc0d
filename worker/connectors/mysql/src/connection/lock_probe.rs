//! Finds the sessions of Sterna that block other programs.
//!
//! An unprivileged account sees neither locks nor other accounts' sessions. However, a pending
//! exclusive metadata lock makes every new query of its table wait, so a query that refuses to wait
//! reveals it. Each session therefore records the tables that its statements name. Waits for
//! writes and running DDL, such as that of `LOCK TABLES … READ`, show only in the process list.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use common::base::limits;
use connector_base::shared::connection::server_instance_pin::{number_column, text_column};
use connector_base::shared::lock_yield::{ActiveSession, LockEndpoint, LockProbe};
use connector_base::{Result, Role};

use super::quote::quote_ident;
use super::server_variables::{current_account, global_variable};
use super::session::{MysqlHost, MysqlSession, SessionUse, SqlSession, TextRow};
use super::table_tracking::{full_name, mentions_table};
use crate::error::LOCK_WAIT_TIMEOUT;

/// ER_QUERY_TIMEOUT. MySQL's shortest `lock_wait_timeout` is a second, so a hint ends the wait.
const QUERY_TIMEOUT: u16 = 3024;
const TABLES_PER_QUERY: usize = 64;
/// Opening more tables at every poll would flush the server's table cache: 3,000 tables take 275 ms,
/// but 1,200 only 15 ms.
pub(crate) const ALWAYS_PROBED_MAX: usize = 512;
/// More tables are probed for this long after any DDL statement has begun, and at this interval.
const FULL_PROBE_PERIOD: Duration = Duration::from_secs(10);

/// Columns of `SHOW PROCESSLIST`.
const USER: usize = 1;
const DATABASE: usize = 3;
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
            has_waiters: false,
            ddl_count: (0, Instant::now()),
            fully_probed_at: Instant::now(),
        }))
    }
}

struct MysqlLockProbe {
    session: MysqlSession,
    /// False once the server has denied access to InnoDB's lock waits.
    sees_row_locks: bool,
    /// Whether the last poll saw waiting sessions, whose whole statements are needed.
    has_waiters: bool,
    /// The number of DDL statements that the server has begun, and when DDL was last noticed.
    ddl_count: (u64, Instant),
    fully_probed_at: Instant,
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

fn names_any_table(process: &TextRow, tables: &BTreeSet<String>) -> bool {
    let sql = text_column(process, STATEMENT);
    let database = text_column(process, DATABASE);
    tables
        .iter()
        .any(|table| mentions_table(&sql, &database, table))
}

#[async_trait]
impl LockProbe for MysqlLockProbe {
    async fn inspect(&mut self, sessions: &mut [ActiveSession]) -> Result<()> {
        let queries = [
            if self.has_waiters {
                "SHOW FULL PROCESSLIST"
            } else {
                "SHOW PROCESSLIST"
            },
            "SHOW GLOBAL STATUS WHERE Variable_name IN ('Threads_running', \
             'Innodb_row_lock_current_waits')",
        ]
        .map(str::to_owned);
        let deadline_ms = limits::STATEMENT_DEADLINE_MS;
        let outputs = self.session.run_statements(&queries, deadline_ms).await?;
        let counter = |name: &str| {
            let row = outputs[1]
                .rows
                .iter()
                .find(|row| text_column(row, 0) == name);
            row.map_or(0, |row| number_column(row, 1))
        };
        let listed = outputs[0].rows.iter();
        let mut others = BTreeMap::from_iter(listed.map(|row| (number_column(row, 0), row)));
        let is_query = |row: &&&TextRow| text_column(row, COMMAND) == "Query";
        let visible = others.values().filter(is_query).count() as u64;
        let own = Vec::from_iter(sessions.iter().map(|session| others.remove(&session.id)));
        others.retain(|_, process| waits_for_lock(process));
        self.has_waiters = !others.is_empty();
        // Any statement that is hidden from this account may be waiting.
        let may_block = counter("Threads_running") > visible || !others.is_empty();
        let mut row_lock_waits = Vec::new();
        if self.sees_row_locks && counter("Innodb_row_lock_current_waits") > 0 {
            row_lock_waits = self.row_lock_waits().await?;
            row_lock_waits.retain(|(waiter, _)| sessions.iter().all(|own| own.id != *waiter));
        }
        let (mut holders, mut altered) = (Vec::new(), BTreeSet::new());
        for (session, process) in sessions.iter_mut().zip(own) {
            let Some(process) = process else { continue };
            session.status.is_waiting = waits_for_lock(process);
            session.status.is_blocking = row_lock_waits.iter().any(|(_, id)| *id == session.id);
            let tables = Arc::clone(&session.tables);
            let mut waiters = others
                .values()
                .filter(|other| names_any_table(other, &tables));
            if runs_ddl(process) {
                // A session of the same account may be another worker's DDL.
                let has_waiter = waiters.any(|waiter| waiter.get(USER) != process.get(USER));
                session.status.is_blocking |=
                    has_waiter || (session.status.is_waiting && may_block);
                altered.extend(session.tables.iter().cloned());
            } else if may_block && !session.status.is_waiting {
                session.status.is_blocking |= session.is_writing && waiters.next().is_some();
                holders.push(session);
            }
        }
        let held = holders.iter().flat_map(|session| session.tables.iter());
        let held = BTreeSet::from_iter(held.cloned());
        let mut skipped = self.quiet_tables(held).await?;
        // A probe of the altered tables would find Sterna's own DDL.
        skipped.append(&mut altered);
        self.mark_blocking(holders, skipped).await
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
    /// Returns the tables that this poll need not probe. A statement requests its locks when it
    /// begins, or later for a table that it has open.
    async fn quiet_tables(&mut self, mut held: BTreeSet<String>) -> Result<BTreeSet<String>> {
        if held.len() <= ALWAYS_PROBED_MAX {
            return Ok(BTreeSet::new());
        }
        let queries = [
            "SHOW GLOBAL STATUS WHERE Variable_name RLIKE \
             '^Com_(alter|backup|create|drop|flush|lock|optimize|rename|repair|truncate)' AND \
             Variable_name NOT LIKE '%temporary%'",
            "SHOW OPEN TABLES WHERE In_use > 0",
        ]
        .map(str::to_owned);
        let deadline_ms = limits::STATEMENT_DEADLINE_MS;
        let outputs = self.session.run_statements(&queries, deadline_ms).await?;
        let count: u64 = outputs[0]
            .rows
            .iter()
            .map(|row| number_column(row, 1))
            .sum();
        if count != self.ddl_count.0 {
            self.ddl_count = (count, Instant::now());
        }
        if self.ddl_count.1.elapsed() < FULL_PROBE_PERIOD
            || self.fully_probed_at.elapsed() > FULL_PROBE_PERIOD
        {
            self.fully_probed_at = Instant::now();
            held.clear();
        }
        for row in &outputs[1].rows {
            let [database, table] = [0, 1].map(|at| quote_ident(&text_column(row, at)));
            held.remove(&format!("{database}.{table}"));
        }
        Ok(held)
    }

    /// Marks the sessions that hold a table for which an exclusive metadata lock is pending.
    async fn mark_blocking(
        &mut self,
        mut holders: Vec<&mut ActiveSession>,
        mut skipped: BTreeSet<String>,
    ) -> Result<()> {
        loop {
            let mut tables = BTreeSet::new();
            for session in holders.iter().filter(|holder| !holder.status.is_blocking) {
                tables.extend(session.tables.difference(&skipped).cloned());
            }
            let tables = Vec::from_iter(tables);
            let Some((start, _)) = self.open_tables(&tables, TABLES_PER_QUERY).await? else {
                return Ok(());
            };
            let mut end = tables.len().min(start + TABLES_PER_QUERY);
            if let Some((at, error)) = self.open_tables(&tables[start..end], 1).await? {
                end = start + at + 1;
                let table = &tables[start + at];
                let is_contended = [LOCK_WAIT_TIMEOUT, QUERY_TIMEOUT].contains(&error);
                for session in &mut holders {
                    if is_contended && session.tables.contains(table) {
                        self.ddl_count.1 = Instant::now();
                        session.status.is_blocking = true;
                        let host = self.session.host();
                        session.status.table = full_name(
                            table,
                            host.selection
                                .as_ref()
                                .map_or(host.database.as_str(), |_| ""),
                        );
                    }
                }
            }
            skipped.extend(tables.into_iter().take(end));
        }
    }

    /// Opens the tables in one round trip, without reading a row or waiting for a lock. If a query
    /// fails, returns the index of its first table and the server's error number.
    async fn open_tables(
        &mut self,
        tables: &[String],
        per_query: usize,
    ) -> Result<Option<(usize, u16)>> {
        let select = if self.session.info.mariadb {
            "/* sterna */ SET STATEMENT lock_wait_timeout = 0 FOR SELECT"
        } else {
            "SELECT /*+ MAX_EXECUTION_TIME(50) */"
        };
        let queries = Vec::from_iter(tables.chunks(per_query).map(|group| {
            let group = group.join(" WHERE FALSE UNION ALL SELECT 1 FROM ");
            format!("{select} 1 FROM {group} WHERE FALSE")
        }));
        let (mut outputs, deadline_ms) = (Vec::new(), limits::STATEMENT_DEADLINE_MS);
        let result = self
            .session
            .collect_outputs(&queries, deadline_ms, &mut outputs)
            .await;
        match result {
            Ok(()) => Ok(None),
            Err(failed) if failed.number == 0 || outputs.len() == queries.len() => {
                Err(failed.into())
            }
            Err(failed) => Ok(Some((outputs.len() * per_query, failed.number))),
        }
    }

    /// Returns the waiting and the blocking session of each row lock wait that the account can see.
    async fn row_lock_waits(&mut self) -> Result<Vec<(u64, u64)>> {
        let sql = if has_innodb_lock_waits(&self.session) {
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

fn has_innodb_lock_waits(session: &MysqlSession) -> bool {
    session.info.mariadb || session.info.is_mysql_57()
}

/// Implements `Privileges::lock_visibility_fixes`.
pub(crate) async fn visibility_fixes(host: &MysqlHost) -> Result<Vec<String>> {
    let mut session = host.open(Role::Target, SessionUse::Read).await?;
    let (account, mut fixes) = (current_account(&mut session).await?, Vec::new());
    let mut required = vec![("information_schema.innodb_trx", "PROCESS ON *.*")];
    if !has_innodb_lock_waits(&session) {
        let tables = "performance_schema.data_lock_waits, performance_schema.threads";
        required.push((tables, "SELECT ON performance_schema.*"));
        if global_variable(&mut session, "performance_schema")
            .await?
            .as_deref()
            == Some("OFF")
        {
            fixes.push("-- restart the server with performance_schema = ON".to_owned());
        }
    }
    for (tables, privilege) in required {
        match session
            .run(&format!("SELECT 1 FROM {tables} LIMIT 1"))
            .await
        {
            Err(failed) if failed.number == 0 => return Err(failed.into()),
            Err(_) => fixes.push(format!("GRANT {privilege} TO {account}")),
            Ok(_) => {}
        }
    }
    Ok(fixes)
}
