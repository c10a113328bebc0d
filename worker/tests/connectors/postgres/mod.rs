//! Connector tests specific to PostgreSQL: replication slots, snapshots, TOAST values and
//! user-defined types.

mod apply;
mod apply_types;
mod check;
mod check_settings;
mod follow;
mod follow_source;
mod follow_values;
mod gate;
mod gauge;
mod generated;
pub mod ground;
mod looks;
mod packed;
mod read_only;
mod recovery;
mod resting;
mod roundtrip;
mod sampling;
mod statements;
mod support;
mod torture;
mod two_phase;
