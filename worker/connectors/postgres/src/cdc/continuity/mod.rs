//! Detects the two breaks in a source's history that leave its identity, timeline and slot unchanged.

pub(crate) mod promoted_standby;
pub(crate) mod reverted_wal;
