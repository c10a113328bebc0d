//! State transitions of the bulk copy: partitions, their two-phase commit, and snapshot mode.

mod partition_groups;
mod partition_ranges;
pub(super) mod partition_split;
mod snapshot;
pub(super) mod snapshot_state;
pub(super) mod two_phase_commit;
