//! Snapshot mode: sources with default replication settings, read by an account that may only SELECT.

mod bank_fixture;
mod concurrent_writes;
mod lock_yielding;
mod recopy;
mod schema_changes;
mod standby;
