//! The checks of what table syncs will cost.

pub(super) mod deferred_tables;
pub(super) mod sync_pause;
