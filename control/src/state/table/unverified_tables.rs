//! Tables whose values a schema change has left in doubt, and that the job cannot sync. CDC continues
//! for them, but they are in sync only once a later verification has found them equal.

use std::collections::BTreeSet;

use super::state::TableEvent;
use crate::state::{Job, Phase, State};
use common::archive::SchemaChange;
use common::base::id::{JobId, TableNo};
use common::base::remedy::Remedy;
use common::spec::job::JobPurpose;

impl State {
    /// Applies the results of verifications to the unverified tables. Runs after every command.
    pub(crate) fn settle_unverified_tables(&mut self) {
        let mut events = Vec::new();
        for (id, job) in self.active_jobs() {
            for table in job
                .tables
                .with_history(|history| history.unverified_after.is_some())
            {
                let Some(after) = job.tables.history(table).unverified_after else {
                    continue;
                };
                let mut later = self.jobs().filter(|(other, _)| *other > after);
                let event = match later.any(|(_, verifier)| verifier.has_found_equal(job, table)) {
                    true => TableEvent::Verified,
                    false => TableEvent::Unverified(after.min(JobId(self.next_job))),
                };
                events.push((id, table, event));
            }
        }
        for (id, table, event) in events {
            self.existing_job(id).tables.record(table, event);
        }
    }
}

impl Job {
    /// Marks the tables of the checkpoint's schema changes, except for the `known` changes.
    pub(crate) fn record_unverified_tables(&mut self, known: &[SchemaChange]) {
        let reported = self
            .cdc
            .checkpoint
            .iter()
            .flat_map(|checkpoint| &checkpoint.schema_changes);
        let new =
            reported.filter(|change| !self.spec.target.is_archive() && !known.contains(change));
        let names = BTreeSet::from_iter(new.flat_map(|change| &change.tables));
        let Some(plan) = self.plan.as_ref().filter(|_| !names.is_empty()) else {
            return;
        };
        for (no, table) in (0u32..).map(TableNo).zip(&plan.tables) {
            if names.contains(&table.source.full_name()) {
                // `settle_unverified_tables` lowers this to the newest job.
                self.tables
                    .record(no, TableEvent::Unverified(JobId(u64::MAX)));
            }
        }
    }

    /// Returns the step that resolves the unverified tables, if there are any.
    pub(super) fn verification_remedy(&self) -> Option<Remedy> {
        let step = "compare the unverified tables with `sterna verify -j JOB --plan repair.json`; \
            if rows differ, repair them and verify again";
        self.tables
            .unverified()
            .next()
            .map(|_| Remedy::on_target(step))
    }

    /// Returns whether this job is a verification that has found all of a table of `stream` equal.
    fn has_found_equal(&self, stream: &Job, table: TableNo) -> bool {
        let (JobPurpose::Verify(options), Some(own), Some(plan)) =
            (&self.spec.purpose, &self.plan, &stream.plan)
        else {
            return false;
        };
        let source = &plan.table(table).source;
        self.phase() == Phase::Completed
            && options.following.as_ref() == Some(&stream.uid)
            && options.sample_permille.is_none()
            && options.columns.is_empty()
            && own
                .tables
                .iter()
                .zip(self.verdicts())
                .any(|(table, verdict)| {
                    (&table.source.name, &table.source.schema) == (&source.name, &source.schema)
                        && verdict.counts.differing() + verdict.counts.in_flight == 0
                })
    }
}
