//! End-to-end tests with real processes, database servers and faults, grouped by feature. They form
//! one binary so that servers are started only once; `scripts/test` runs it with a suitable number
//! of threads.
//!
//! Every test gets its own directory, ports and pooled MariaDB server. Results are checked by a
//! test oracle that shares no code with Sterna.

mod apps;
mod assessment;
mod backup;
mod cdc;
mod cli;
mod cluster;
mod compat;
mod connections;
mod copy;
mod cutover;
mod faults;
mod groups;
mod manual;
mod operations;
mod preflight;
mod scale;
mod schema;
mod transform;
mod types;
mod verify;
