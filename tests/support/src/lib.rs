//! Support code shared by the tests of all Sterna crates.

pub mod accounts;
pub mod data;
pub mod fake_coordinator;
pub mod golden;
pub mod network;
pub mod oracle;
pub mod processes;
pub mod python;
pub mod servers;
pub mod skip;
pub mod test_env;
pub mod tmpfs;
pub mod traffic;
pub mod wait;
pub mod workload;
