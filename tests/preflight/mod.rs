//! Checks and planning that run before a job changes the target.

mod check_remedies;
mod overwrite_protection;
mod plan;
mod same_database;
mod schema_problems;
mod unavailable_functions;
