//! The stages of a job that moves rows: a migration, its reverse replication and reloads, or a backup.
//!
//! ```text
//! Creating ─▶ Copying ─▶ Indexing ─▶ [Following] ─▶ Verifying
//!                                         └───────▶ CutOver
//! ```

use super::lifecycle::NextStep;
use crate::state::{CopyConsistency, Job, Stage};
use common::base::error_code::Failure;
use common::protocol::task::TaskKind;

impl Job {
    /// Creates the partitions of a new plan, and returns the first stage.
    pub(super) fn plan_partitions(&mut self) -> Stage {
        let layout = self.partition_layout();
        self.units.reset_partitions(layout.len());
        for (table, _, _) in &layout {
            self.totals[table.0 as usize].partitions += 1;
        }
        self.reindex();
        self.form_groups();
        Stage::Creating
    }

    pub(super) fn begin_pipeline_stage(&mut self) {
        let is_reading = (Stage::Copying..=Stage::Verifying).contains(&self.stage);
        if is_reading && self.add_source_pinning() {
            return;
        }
        match self.stage {
            Stage::Creating => {
                self.units.add_task(TaskKind::Create);
                self.add_cdc_setup();
            }
            Stage::Copying => {
                // A result from before the job stopped may be stale.
                self.copy.consistency = CopyConsistency::Open;
                self.restart_snapshot();
                self.restart_early_work();
            }
            // Repairs could violate a unique index that is being built.
            Stage::Indexing if !self.syncs.is_running() => self.add_indexes(),
            Stage::Verifying => self.add_final_verification(),
            _ => {}
        }
    }

    pub(super) fn next_pipeline_step(&mut self) -> Result<NextStep, Failure> {
        use NextStep::{Complete, Continue, Enter, Wait};
        let stage = self.stage;
        Ok(match stage {
            Stage::Creating => Enter(Stage::Copying),
            Stage::Copying if self.add_consistency_proof() => Continue,
            Stage::Copying => Enter(Stage::Indexing),
            Stage::Indexing if self.batched(Job::add_foreign_keys) => Continue,
            Stage::Indexing if self.add_statistics() => Continue,
            // Triggers are created last, because they would fire on replicated changes.
            Stage::Indexing if self.needs_following_phase() => Enter(Stage::Following),
            Stage::Indexing if self.add_objects() => Continue,
            Stage::Indexing => {
                // Resuming this stage tries again what the target has rejected.
                self.require_accepted_omissions()?;
                Enter(Stage::Verifying)
            }
            Stage::Following if self.batched(Job::add_following) => Continue,
            Stage::Following => Enter(Stage::Verifying),
            Stage::Verifying if self.batched(Job::add_row_verification) => Continue,
            Stage::Verifying if self.check_null_counts()? => Continue,
            Stage::Verifying if self.add_row_counts(Job::counts_after_cdc) => Continue,
            Stage::Verifying if self.add_drop() => Continue,
            Stage::Verifying => Complete,
            Stage::CutOver if self.cdc.is_completing => {
                self.mark_changed_after_cutover();
                Complete
            }
            _ => Wait,
        })
    }

    /// Adds the task that makes a finished copy consistent or proves that it is. Returns false, and
    /// records the proof, if that task is done.
    fn add_consistency_proof(&mut self) -> bool {
        if self.copy.consistency != CopyConsistency::Open {
            return false;
        }
        if self.is_followed() {
            if self.add_replay() {
                return true;
            }
            self.copy.consistency = CopyConsistency::Replayed;
        } else if self.has_write_detection_task() {
            // Every table was read again and was equal.
            self.copy.consistency = CopyConsistency::Reread;
        } else {
            let counters = self.copy.write_counters.clone();
            self.units.add_task(TaskKind::Settle { mark: counters });
            return true;
        }
        false
    }
}
