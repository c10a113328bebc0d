//! The assessment of `sterna check --data`: everything that would stop a migration, with the job
//! settings that resolve it.
//!
//! [`planning`] sets aside what cannot be planned, so that one problem hides no other. A job then
//! runs the [`scanner`] over all rows, and [`report`] combines both results. [`proposal`] adds
//! what the application would notice ([`behavior`]), and makes one [`decision`] per kind.

pub mod behavior;
pub mod constraint_findings;
pub mod constraint_plan;
pub mod converted_rows;
pub mod decision;
pub mod finding;
mod grouping;
pub mod planning;
pub mod proposal;
pub mod report;
pub mod row_query;
pub mod scan_result;
pub mod scanner;
mod schema_differences;
