//! The PostgreSQL backends of the conformance suite, with and without prepared transactions.

use std::sync::atomic::{AtomicU32, Ordering};

use async_trait::async_trait;
use common::base::id::JobUid;
use test_support::servers::postgres::PgServer;

use super::{cdc, support};
use crate::conformance::backend::{ScratchDatabase, TestBackend};

pub struct PostgresBackend(fn() -> &'static PgServer);

pub const PREPARING: PostgresBackend = PostgresBackend(support::server);
pub const HOLDING: PostgresBackend = PostgresBackend(support::server_without_prepare);

fn create_database(server: &PgServer, name: &str) -> Option<ScratchDatabase> {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let name = format!("suite_{name}_{}", COUNT.fetch_add(1, Ordering::Relaxed));
    server.create(&name);
    Some(ScratchDatabase::from_url(server.url(&name)))
}

/// Returns the server that hosts a test database, and the database's name.
fn server_and_name(at: &ScratchDatabase) -> (&'static PgServer, &str) {
    let url = at.endpoint.url.as_str();
    let servers = [
        support::server,
        cdc::cdc_server,
        support::server_without_prepare,
    ];
    let found = { servers.iter() }.find(|server| url.starts_with(&server().url("")));
    let (_, name) = url.rsplit_once('/').expect("a database");
    (
        found.expect("the URL should belong to a test server")(),
        name,
    )
}

#[async_trait]
impl TestBackend for PostgresBackend {
    async fn empty_database(&self, name: &str) -> Option<ScratchDatabase> {
        create_database((self.0)(), name)
    }

    async fn source(&self, name: &str) -> Option<ScratchDatabase> {
        create_database(cdc::cdc_server(), name)
    }

    async fn leftovers(&self, at: &ScratchDatabase, job: &JobUid) -> Vec<String> {
        let (server, name) = server_and_name(at);
        let sql = format!(
            "SELECT nspname FROM pg_namespace WHERE nspname = 'sterna' \
             UNION ALL SELECT relname FROM pg_class WHERE relname LIKE 'sterna\\_%' \
             UNION ALL SELECT pubname FROM pg_publication \
             UNION ALL SELECT slot_name FROM pg_replication_slots WHERE slot_name = 'sterna_{job}'"
        );
        let found = server.sql(name, &sql);
        found.lines().map(str::to_owned).collect()
    }

    async fn run(&self, at: &ScratchDatabase, statements: &[&str]) {
        let (server, name) = server_and_name(at);
        server.sql(name, &statements.join("; "));
    }

    fn fence_table(&self) -> Option<&'static str> {
        Some("sterna.fence")
    }
}
