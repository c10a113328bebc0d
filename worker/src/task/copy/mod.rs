//! Tasks of the bulk copy: partitions, large objects and source snapshots.

pub(crate) mod large_objects;
pub(super) mod partition;
pub(crate) mod read_ahead;
pub(super) mod row_digest;
pub(super) mod snapshot;
pub(super) mod source_write_check;
pub(super) mod transforming_reader;
