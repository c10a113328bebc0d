//! Handling of source schema changes during CDC, whether they are found in the change log, in the
//! catalog or through an error.

pub(super) mod backup_history;
pub(super) mod ddl_events;
pub(super) mod enum_values;
pub(super) mod indexes_and_constraints;
pub(super) mod new_tables;
pub(super) mod planning;
mod stale_tables;
pub(super) mod state;
