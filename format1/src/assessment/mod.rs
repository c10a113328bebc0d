//! The assessment of `sterna check --data`: everything that would stop a migration, with the job
//! settings that resolve it.
//!
//! [`planning`] sets aside what cannot be planned, so that one problem hides no other. A job then
//! runs the [`scanner`] over all rows, and [`report`] combines both results. [`proposal`] adds
//! what the application would notice ([`behavior`]), and makes one [`decision`] per kind.

pub mod scan_result;
