//! Support for integration tests: database servers, Sterna processes, network faults, test data,
//! write workloads and an independent oracle.

pub mod accounts;
pub mod asks;
pub mod cluster;
pub mod dataset;
pub mod disk;
pub mod dumps;
pub mod hold;
pub mod lab;
pub mod lan;
pub mod leftovers;
pub mod literal;
pub mod mysql9;
pub mod oracle;
pub mod oracle_schema;
pub mod pooler;
pub mod ports;
pub mod postgres;
pub mod process;
pub mod proxy;
pub mod s3;
pub mod server;
pub mod skip;
pub mod template;
pub mod wait;
pub mod workload;
