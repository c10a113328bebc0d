//! The PostgreSQL backends of the conformance suite, with and without prepared transactions.

use std::sync::atomic::{AtomicU32, Ordering};

use async_trait::async_trait;
use common::id::JobUid;

use crate::conformance::ground::{Ground, Place};
use crate::harness::postgres::Server;
use crate::postgres::{follow, support};

pub struct OnServer(fn() -> &'static Server);

pub const PREPARING: OnServer = OnServer(support::server);
pub const HOLDING: OnServer = OnServer(support::held_server);

fn database(server: &Server, name: &str) -> Option<Place> {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let name = format!("suite_{name}_{}", COUNT.fetch_add(1, Ordering::Relaxed));
    server.create(&name);
    Some(Place::at(server.url(&name)))
}

/// Returns the server that hosts a test database, and the database's name.
fn parts(at: &Place) -> (&'static Server, &str) {
    let url = at.endpoint.url.as_str();
    let servers = [support::server, follow::server, support::held_server];
    let found = { servers.iter() }.find(|server| url.starts_with(&server().url("")));
    let (_, name) = url.rsplit_once('/').expect("a database");
    (found.expect("the URL should belong to a test server")(), name)
}

#[async_trait]
impl Ground for OnServer {
    async fn place(&self, name: &str) -> Option<Place> {
        database((self.0)(), name)
    }

    async fn source(&self, name: &str) -> Option<Place> {
        database(follow::server(), name)
    }

    async fn left(&self, at: &Place, job: &JobUid) -> Vec<String> {
        let (server, name) = parts(at);
        let ours = format!(
            "SELECT nspname FROM pg_namespace WHERE nspname = 'sterna' \
             UNION ALL SELECT relname FROM pg_class WHERE relname LIKE 'sterna\\_%' \
             UNION ALL SELECT pubname FROM pg_publication \
             UNION ALL SELECT slot_name FROM pg_replication_slots WHERE slot_name = 'sterna_{job}'"
        );
        let found = server.sql(name, &ours);
        found.lines().map(str::to_owned).collect()
    }

    async fn run(&self, at: &Place, statements: &[&str]) {
        let (server, name) = parts(at);
        server.sql(name, &statements.join("; "));
    }

    fn fence(&self) -> Option<&'static str> {
        Some("sterna.fence")
    }
}
