//! The tasks of an assessment: the scan of values, and the evaluation of the target's constraints.

pub(crate) mod constraint_scan;
mod key_log;
pub(crate) mod value_scan;
