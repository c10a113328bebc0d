//! Runs and controls `sterna` commands and clusters.

pub mod admin_client;
pub mod certificates;
pub mod cluster;
pub mod fault_hold;
pub mod sterna_command;
