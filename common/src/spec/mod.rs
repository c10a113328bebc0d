//! Job definitions as submitted by the user: endpoints, options, transformation rules and job file
//! parsing.

pub mod cast;
pub(crate) mod column_rule;
pub mod endpoint;
pub mod group;
pub mod job;
pub mod job_file;
pub mod name_rule;
pub mod sequence_tie;
pub mod transform_rules;
