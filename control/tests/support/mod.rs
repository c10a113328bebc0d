//! Shared test support: an in-memory cluster model and its fixtures.

pub mod cluster_model;
pub mod fixtures;
