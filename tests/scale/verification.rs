//! Splitting and cost of the verification of large tables.
