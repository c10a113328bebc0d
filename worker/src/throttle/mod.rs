//! The worker's part of throttling: measures database load for the leader, and enforces the limits
//! that the leader sets.

pub(crate) mod load_monitor;
pub(crate) mod rate_limiter;
