//! Allocates loopback ports for test servers. A port stays available while its server restarts.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

/// The ports to allocate from. They are below the ephemeral range (32768 and above), so no outgoing
/// connection can take one while its server is not running.
const PORTS: std::ops::Range<u32> = 10_240..32_240;

/// Returns an unused port that has not been allocated to another test in this process.
pub fn free_port() -> u16 {
    static ALLOCATED: AtomicU32 = AtomicU32::new(0);
    // Concurrent test processes start at different offsets.
    let first = std::process::id().wrapping_mul(997);
    loop {
        let step = first.wrapping_add(ALLOCATED.fetch_add(1, Ordering::Relaxed));
        let port = (PORTS.start + step % PORTS.len() as u32) as u16;
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
}

/// Maps each database or proxy port to the port of the database server behind it.
static DATABASE_SERVERS: Mutex<BTreeMap<u16, u16>> = Mutex::new(BTreeMap::new());

/// Allocates a free port and registers it as a database server.
pub fn database_port() -> u16 {
    let port = free_port();
    set_database_server(port, Some(port));
    port
}

/// Records the database server behind `port`, or removes the record.
pub fn set_database_server(port: u16, server: Option<u16>) {
    let mut servers = DATABASE_SERVERS.lock().expect("the mutex is not poisoned");
    match server {
        Some(server) => servers.insert(port, server),
        None => servers.remove(&port),
    };
}

/// Returns the port of the database server that `port` reaches, directly or through a proxy.
pub fn database_server(port: u16) -> Option<u16> {
    let servers = DATABASE_SERVERS.lock().expect("the mutex is not poisoned");
    servers.get(&port).copied()
}
