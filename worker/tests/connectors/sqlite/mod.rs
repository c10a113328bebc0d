//! Connector tests specific to SQLite: dynamic typing, rowids and trigger-based change capture.

mod canonical;
mod check;
mod copy;
mod follow;
mod follower;
mod gate;
pub mod ground;
mod partitions;
mod rules;
mod statements;
mod strays;
pub mod support;
mod two_phase;
mod values;
