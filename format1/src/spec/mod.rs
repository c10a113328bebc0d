//! Job definitions as submitted by the user: endpoints, options, transformation rules and job file
//! parsing.

pub mod cast;
pub mod endpoint;
pub mod group;
pub mod job;
pub mod sequence_tie;
pub mod throttle_diff;
pub mod transform_rules;
