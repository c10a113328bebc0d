//! The MariaDB and MySQL 9 backends of the conformance suite.

use std::sync::atomic::{AtomicU32, Ordering};

use async_trait::async_trait;
use common::base::id::JobUid;
use mysql_async::prelude::Queryable;
use test_support::servers::mysql9::Mysql9;

use super::support::{connect_at, endpoint_at, run_at, shared_port};
use crate::conformance::backend::{ScratchDatabase, TestBackend};

pub struct MysqlBackend(fn() -> Option<u16>);

pub const MARIADB: MysqlBackend = MysqlBackend(|| Some(shared_port()));
pub const MYSQL9: MysqlBackend = MysqlBackend(|| Some(Mysql9::shared()?.port));

impl MysqlBackend {
    fn port(&self) -> u16 {
        (self.0)().expect("the server should be running, since it provided a database")
    }
}

fn database_name(at: &ScratchDatabase) -> &str {
    let (_, name) = at.endpoint.url.rsplit_once('/').expect("a database");
    name
}

#[async_trait]
impl TestBackend for MysqlBackend {
    async fn empty_database(&self, name: &str) -> Option<ScratchDatabase> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let port = (self.0)()?;
        let name = format!("suite_{name}_{}", COUNT.fetch_add(1, Ordering::Relaxed));
        let create = format!("CREATE DATABASE {name} CHARACTER SET utf8mb4");
        run_at(port, "", &[&create]).await;
        Some(ScratchDatabase::from_url(endpoint_at(port, &name).url))
    }

    async fn leftovers(&self, at: &ScratchDatabase, job: &JobUid) -> Vec<String> {
        let mut conn = connect_at(self.port(), database_name(at)).await;
        let mut found = Vec::new();
        let tables = "SELECT table_name FROM information_schema.tables WHERE table_schema = \
                      DATABASE() AND table_name LIKE 'sterna%'";
        let fences = format!("SELECT unit FROM sterna.fence WHERE job = '{job}'");
        let ledger = format!("SELECT CONCAT('p', part) FROM sterna.ledger WHERE job = '{job}'");
        for sql in [tables, &fences, &ledger] {
            // The shared metadata tables are dropped with the last job, so they may not exist.
            found.extend(conn.query::<String, _>(sql).await.unwrap_or_default());
        }
        conn.disconnect().await.expect("closed");
        found
    }

    async fn run(&self, at: &ScratchDatabase, statements: &[&str]) {
        run_at(self.port(), database_name(at), statements).await;
    }

    fn fence_table(&self) -> Option<&'static str> {
        Some("sterna.fence")
    }
}
