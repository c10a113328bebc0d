//! Transforms rows between reading and writing: applies the job's rules and checks each value
//! against its target type. Digests are computed on the output.
//!
//! Each input row yields at most one output row. Error messages never include the value of a masked
//! column.

pub mod expression;
