//! The tasks of an assessment: the scan of values, and the evaluation of the target's constraints.

pub mod constraint_scan;
mod key_log;
pub mod value_scan;
