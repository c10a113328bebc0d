//! Ports of 127.0.0.1 for servers that tests start, and start again where they were.
//!
//! Uses the standard library only: other crates' tests include this file by its path.

#![allow(dead_code)]

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

/// Below the ports that outgoing connections are given (from 32768 on): no client of another test can
/// take one before the server starts, or while it is down.
const PORTS: std::ops::Range<u32> = 10_240..32_240;

/// A port that nobody listens on and that no other test of this process was given.
pub fn free_port() -> u16 {
    static GIVEN: AtomicU32 = AtomicU32::new(0);
    // Two runs at once begin apart.
    let first = std::process::id().wrapping_mul(997);
    loop {
        let step = first.wrapping_add(GIVEN.fetch_add(1, Ordering::Relaxed));
        let port = (PORTS.start + step % PORTS.len() as u32) as u16;
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
}

/// The port of a database server, by each port that leads to it.
static DATABASE_SERVERS: Mutex<BTreeMap<u16, u16>> = Mutex::new(BTreeMap::new());

/// A free port for a database server.
pub fn database_port() -> u16 {
    let port = free_port();
    set_database_server(port, Some(port));
    port
}

/// Records which database server `port` leads to, if any.
pub fn set_database_server(port: u16, server: Option<u16>) {
    let mut servers = DATABASE_SERVERS.lock().expect("never held across a panic");
    match server {
        Some(server) => servers.insert(port, server),
        None => servers.remove(&port),
    };
}

/// The port of the database server that `port` leads to, directly or through a proxy.
pub fn database_server(port: u16) -> Option<u16> {
    let servers = DATABASE_SERVERS.lock().expect("never held across a panic");
    servers.get(&port).copied()
}
