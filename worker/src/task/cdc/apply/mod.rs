//! Applies CDC changes to the target: buffering, checkpoints, foreign key cascades and table
//! alterations.

mod alter_and_swap_tables;
mod background_commit;
pub(super) mod buffer;
pub(super) mod bypass_progress;
mod cascade_recopy;
pub(super) mod cascade_tracker;
mod cascade_writer;
mod checkpoint;
pub(super) mod checkpoint_rows;
mod deferrable_keys;
mod foreign_rows;
mod keyless_snapshot_filter;
pub(super) mod missed_cascades;
mod orphan_row_cleanup;
mod other_sources;
mod reused_keys;
mod source_clock;
mod table_counter;
mod table_errors;
pub(super) mod target_session;
mod text_keys;
mod toast_reread;
pub(super) mod unique_conflicts;
