//! The MariaDB and MySQL 9 backends of the conformance suite.

use std::sync::atomic::{AtomicU32, Ordering};

use async_trait::async_trait;
use common::id::JobUid;
use mysql_async::prelude::Queryable;

use crate::conformance::ground::{Ground, Place};
use crate::harness::mysql9::Mysql9;
use crate::mysql::server::{connect_at, endpoint_at, port, run_at};

pub struct OnServer(fn() -> Option<u16>);

pub const MARIADB: OnServer = OnServer(|| Some(port()));
pub const MYSQL9: OnServer = OnServer(|| Some(Mysql9::shared()?.port));

impl OnServer {
    fn port(&self) -> u16 {
        (self.0)().expect("the server should be running, since it provided a database")
    }
}

fn name(at: &Place) -> &str {
    let (_, name) = at.endpoint.url.rsplit_once('/').expect("a database");
    name
}

#[async_trait]
impl Ground for OnServer {
    async fn place(&self, name: &str) -> Option<Place> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let port = (self.0)()?;
        let name = format!("suite_{name}_{}", COUNT.fetch_add(1, Ordering::Relaxed));
        let create = format!("CREATE DATABASE {name} CHARACTER SET utf8mb4");
        run_at(port, "", &[&create]).await;
        Some(Place::at(endpoint_at(port, &name).url))
    }

    async fn left(&self, at: &Place, job: &JobUid) -> Vec<String> {
        let mut conn = connect_at(self.port(), name(at)).await;
        let mut found = Vec::new();
        let tables = "SELECT table_name FROM information_schema.tables WHERE table_schema = \
                      DATABASE() AND table_name LIKE 'sterna%'";
        let fences = format!("SELECT unit FROM sterna.fence WHERE job = '{job}'");
        let ledger = format!("SELECT CONCAT('p', part) FROM sterna.ledger WHERE job = '{job}'");
        for ours in [tables, &fences, &ledger] {
            // The shared metadata tables are dropped with the last job, so they may not exist.
            found.extend(conn.query::<String, _>(ours).await.unwrap_or_default());
        }
        conn.disconnect().await.expect("closed");
        found
    }

    async fn run(&self, at: &Place, statements: &[&str]) {
        run_at(self.port(), name(at), statements).await;
    }

    fn fence(&self) -> Option<&'static str> {
        Some("sterna.fence")
    }
}
