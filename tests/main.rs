//! End-to-end tests with real processes, database servers and faults, grouped by feature. They form
//! one binary so that servers are started only once; `scripts/test` runs it with a suitable number
//! of threads.
//!
//! Every test gets its own directory, ports and pooled MariaDB server. Results are checked by a
//! test oracle that shares no code with Sterna.

mod again;
mod apart;
mod apps;
mod archived;
mod backup;
mod badinput;
mod beside;
mod bulk;
mod certificates;
mod checked;
mod cli;
mod clone;
mod cluster;
mod coercion;
mod compat;
mod connections;
mod cutover;
mod defaults;
mod destructive;
mod faults;
mod follow;
mod foreseen;
mod garbled;
mod grants;
mod harness;
mod inputs;
mod keyed;
mod kinds;
mod limits;
mod memory;
mod oddities;
mod operate;
mod pairs;
mod partitioned;
mod plan;
mod privileges;
mod prove;
mod quoting;
mod random;
mod readme;
mod replaced;
mod resume;
mod rules;
mod schemas;
mod selftest;
mod sequences;
mod server_settings;
mod settings;
mod shared;
mod snapshot;
mod spellings;
mod storm;
mod switch;
mod torture;
mod triggers;
mod types;
mod upgrade;
mod visibility;
mod zombie_create;
