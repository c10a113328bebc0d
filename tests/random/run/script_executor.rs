//! Executes a story's statements on one database sequentially, each in its assigned session. A
//! rejected statement is logged but does not fail the test, because the databases are compared in
//! whatever state results.

use std::collections::BTreeMap;
use std::time::Duration;

use mysql_async::prelude::Queryable;
use test_support::test_env::{Database, Kind, connect_mysql};
use test_support::workload::connection::DbSession;

use crate::story::Statement;

/// The statement timeout, which exceeds the lock timeouts of these sessions.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(30);

enum ScriptSession {
    /// A MySQL connection, and whether its character set is latin1. Statements are sent as bytes in
    /// that character set.
    Mysql(Box<mysql_async::Conn>, bool),
    Other(DbSession),
}

pub struct ScriptExecutor {
    database: Database,
    sessions: BTreeMap<u8, ScriptSession>,
}

impl ScriptExecutor {
    pub fn new(database: &Database) -> ScriptExecutor {
        ScriptExecutor {
            database: database.clone(),
            sessions: BTreeMap::new(),
        }
    }

    async fn open(&self) -> ScriptSession {
        let settings = match self.database.kind {
            Kind::Mariadb | Kind::Mysql9 => {
                let mut conn = connect_mysql(&self.database.url).await;
                let set = "SET lock_wait_timeout = 4, innodb_lock_wait_timeout = 1, \
                           sql_mode = 'STRICT_ALL_TABLES', time_zone = '+00:00'";
                conn.query_drop(set).await.expect("a session");
                return ScriptSession::Mysql(Box::new(conn), false);
            }
            Kind::Postgres => "SET lock_timeout = '2s'; SET client_min_messages = error",
            Kind::Sqlite => {
                "PRAGMA journal_mode = WAL; PRAGMA busy_timeout = 10000; PRAGMA foreign_keys = 0"
            }
        };
        let mut link = DbSession::open(&self.database)
            .await
            .expect("the source should accept connections");
        link.run(settings).await.expect("a session");
        ScriptSession::Other(link)
    }

    pub async fn run(&mut self, step: &Statement) -> Result<(), String> {
        if !self.sessions.contains_key(&step.session) {
            let session = self.open().await;
            self.sessions.insert(step.session, session);
        }
        let session = self.sessions.get_mut(&step.session).expect("just opened");
        let ran = tokio::time::timeout(STATEMENT_TIMEOUT, session.run(&step.sql)).await;
        ran.unwrap_or_else(|_| {
            self.sessions.remove(&step.session);
            Err("no answer".to_owned())
        })
    }

    /// Rolls back open transactions and closes all sessions.
    pub async fn close_sessions(&mut self) {
        for (_, mut session) in std::mem::take(&mut self.sessions) {
            let _ = session.run("ROLLBACK").await;
            match session {
                ScriptSession::Mysql(conn, _) => drop(conn.disconnect().await),
                ScriptSession::Other(link) => link.close().await,
            }
        }
    }
}

impl ScriptSession {
    async fn run(&mut self, sql: &str) -> Result<(), String> {
        match self {
            ScriptSession::Other(link) => link.run(sql).await,
            ScriptSession::Mysql(conn, latin1) => {
                if sql.starts_with("SET NAMES") {
                    *latin1 = sql.contains("latin1");
                }
                let in_latin1 = sql.chars().all(|c| u32::from(c) < 0x100);
                let bytes: Vec<u8> = if *latin1 && in_latin1 {
                    sql.chars().map(|c| c as u8).collect()
                } else {
                    sql.as_bytes().to_vec()
                };
                conn.query_drop(&bytes[..])
                    .await
                    .map_err(|error| error.to_string())
            }
        }
    }
}
