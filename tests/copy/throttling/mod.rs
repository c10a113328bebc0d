//! Throttling by configured limits, server load and replica lag.

mod configured_limits;
mod load_and_lag;
