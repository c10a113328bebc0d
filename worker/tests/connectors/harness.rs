//! Server fixtures shared with the integration tests. The connector tests use only some of their
//! functions.

#![allow(dead_code)]

#[path = "../../../tests/harness/disk.rs"]
pub mod disk;
#[path = "../../../tests/harness/mysql9.rs"]
pub mod mysql9;
#[path = "../../../tests/harness/ports.rs"]
pub mod ports;
#[path = "../../../tests/harness/postgres.rs"]
pub mod postgres;
#[path = "../../../tests/harness/server.rs"]
pub mod server;
#[path = "../../../tests/harness/skip.rs"]
pub mod skip;
#[path = "../../../tests/harness/template.rs"]
pub mod template;
#[path = "../../../tests/harness/wait.rs"]
pub mod wait;
