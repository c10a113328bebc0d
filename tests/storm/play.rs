//! Executes a script's statements on the source sequentially, each in its assigned session. A
//! rejected statement is logged but does not fail the test, because the databases are compared in
//! whatever state results.

use std::collections::BTreeMap;
use std::time::Duration;

use mysql_async::prelude::Queryable;

use super::script::{Step, When};
use crate::harness::lab::{Database, Kind, mysql};
use crate::harness::workload::link::Link;

/// The statement timeout, which exceeds the lock timeouts of these sessions.
const STATEMENT: Duration = Duration::from_secs(30);

enum Session {
    /// A MySQL connection, and whether its character set is latin1. Statements are sent as bytes in
    /// that character set.
    Mysql(Box<mysql_async::Conn>, bool),
    Other(Link),
}

pub struct Player {
    database: Database,
    sessions: BTreeMap<u8, Session>,
    /// Every executed statement, with its error message if it failed.
    pub log: Vec<(Step, Option<String>)>,
}

impl Player {
    pub fn new(database: &Database) -> Player {
        Player {
            database: database.clone(),
            sessions: BTreeMap::new(),
            log: Vec::new(),
        }
    }

    async fn open(&self) -> Session {
        let settings = match self.database.kind {
            Kind::Mariadb | Kind::Mysql9 => {
                let mut conn = mysql(&self.database.url).await;
                let set = "SET lock_wait_timeout = 4, innodb_lock_wait_timeout = 1, \
                           sql_mode = 'STRICT_ALL_TABLES', time_zone = '+00:00'";
                conn.query_drop(set).await.expect("a session");
                return Session::Mysql(Box::new(conn), false);
            }
            Kind::Postgres => "SET lock_timeout = '2s'; SET client_min_messages = error",
            Kind::Sqlite => {
                "PRAGMA journal_mode = WAL; PRAGMA busy_timeout = 10000; PRAGMA foreign_keys = 0"
            }
        };
        let mut link = Link::open(&self.database)
            .await
            .expect("the source should accept connections");
        link.run(settings).await.expect("a session");
        Session::Other(link)
    }

    pub async fn step(&mut self, step: &Step) {
        if !self.sessions.contains_key(&step.session) {
            let session = self.open().await;
            self.sessions.insert(step.session, session);
        }
        let session = self.sessions.get_mut(&step.session).expect("just opened");
        let ran = tokio::time::timeout(STATEMENT, session.run(&step.sql)).await;
        let said = match ran {
            Ok(said) => said.err(),
            Err(_) => {
                self.sessions.remove(&step.session);
                Some("no answer".to_owned())
            }
        };
        self.log.push((step.clone(), said));
    }

    /// Executes the steps of the given stage.
    pub async fn all(&mut self, steps: &[Step], when: When) {
        for step in steps.iter().filter(|step| step.when == when) {
            self.step(step).await;
        }
    }

    /// Rolls back open transactions and closes all sessions.
    pub async fn end(&mut self) {
        for (_, mut session) in std::mem::take(&mut self.sessions) {
            let _ = session.run("ROLLBACK").await;
            match session {
                Session::Mysql(conn, _) => drop(conn.disconnect().await),
                Session::Other(link) => link.close().await,
            }
        }
    }
}

impl Session {
    async fn run(&mut self, sql: &str) -> Result<(), String> {
        match self {
            Session::Other(link) => link.run(sql).await,
            Session::Mysql(conn, latin1) => {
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
