//! Snapshot mode: sources with default replication settings, read by an account that may only SELECT.

mod bank;
mod busy;
mod recopy;
