//! Records the ownership of rows in shared tables in a plan, and passes it to verifications.
//!
//! Only inspection can see that no target row matches a filter, because the job's own rows match it
//! afterwards. A table without such a claim stays of unknown ownership.

use std::collections::BTreeMap;

use crate::base::error_code::{Code, Failure};
use crate::plan::Plan;
use crate::plan::partitioner::TableSplit;
use crate::spec::job::{FollowMode, JobSpec};

impl Plan {
    /// Lists an append's tables of unknown ownership. With CDC, each becomes one partition,
    /// because a change does not show which key range its row is in.
    pub(in crate::plan) fn record_shared_tables(&mut self, spec: &JobSpec) {
        let replays = self.follow != FollowMode::Off && self.source.archive.is_none();
        let mut tables = std::mem::take(&mut self.tables);
        for table in &mut tables {
            if !self.scope(spec, table).target.is_unknown() {
                continue;
            }
            let name = table.source.full_name();
            if replays && !table.change_key().is_empty() && table.split != TableSplit::Whole {
                self.notes.push(format!(
                    "{name}: copied as one partition, to detect key collisions with other writers; \
                     --snapshot or a claiming filter copies it in parallel"
                ));
                table.split = TableSplit::Whole;
            }
            self.strategy.shared_tables.insert(name);
        }
        self.tables = tables;
    }

    /// Fails if this plan's tables cannot be added to the append with the plan `parent`.
    pub fn check_added_claims(&self, spec: &JobSpec, parent: &Plan) -> Result<(), Failure> {
        let needs_filter = parent.identifies_copied_rows(spec);
        for table in &self.tables {
            let name = table.source.full_name();
            let is_claimed = self.strategy.claimed_tables.contains(&name);
            // As at the start of a merge, a reference table only prevents a resync.
            let copies_rows = !self.skips_reference_rows(table);
            let is_reference = !copies_rows || (spec.is_sharded() && !table.has_filter());
            let is_allowed =
                (is_claimed && table.has_filter()) || (is_reference && !spec.auto_resync);
            let reason = if needs_filter && !is_allowed {
                "no row filter identifies the job's rows in it, as in the job's other tables"
            } else if copies_rows && !is_claimed && table.change_key().is_empty() {
                "it has no key, and its target rows may be those of an interrupted attempt"
            } else {
                continue;
            };
            let what = format!("table {name} cannot be added to an append, because {reason}");
            return Err(
                Failure::new(Code::TargetNotEmpty, what).fix("copy the table with a separate job")
            );
        }
        Ok(())
    }

    /// Gives a verification the scope of the migration that wrote its target.
    pub fn inherit_scope(&mut self, spec: &JobSpec, migration: &Plan) {
        let migrated = migration
            .tables
            .iter()
            .map(|table| (table.source.full_name(), table));
        let migrated = BTreeMap::from_iter(migrated);
        for table in &self.tables {
            let name = table.source.full_name();
            let Some(migrated) = migrated.get(&name) else {
                continue;
            };
            if migrated.has_filter()
                && !migrated.keeps_definition()
                && table.keeps_definition()
                && migration.source.engine == migration.target.engine
            {
                // An earlier version created the table from its column list.
                self.schema_differences.retain(|difference| {
                    difference.object != name || difference.leaves_values_uncompared()
                });
            }
            if migration.scope(spec, migrated).target.is_unknown() {
                self.strategy.shared_tables.insert(name);
            } else {
                self.strategy.claimed_tables.insert(name);
            }
        }
    }

    /// Adds a note for each filtered table in which CDC treats every target row as the job's.
    pub fn note_exclusive_tables(&mut self, spec: &JobSpec) {
        let filtered = self.tables.iter().filter(|table| table.has_filter());
        let exclusive = filtered.filter(|table| {
            let scope = self.scope(spec, table);
            scope.target.is_all() && !scope.source.is_all() && !spec.fills_shard()
        });
        let statement = ": the target lacks the filtered values, so CDC may delete rows that \
                         other writers add to this table; use --target-mode append to share it";
        let notes = Vec::from_iter(exclusive.map(|table| table.source.full_name() + statement));
        self.notes.extend(notes);
    }

    /// Lists and notes the tables in which a comparison cannot recognize extra rows.
    pub fn note_unknown_ownership(&mut self, spec: &JobSpec) {
        let unknown = self
            .tables
            .iter()
            .filter(|table| self.scope(spec, table).target.is_unknown());
        for name in Vec::from_iter(unknown.map(|table| table.source.full_name())) {
            self.notes.push(format!(
                "{name}: rows that exist only on the target are ignored, because they may belong \
                 to another writer"
            ));
            self.strategy.shared_tables.insert(name);
        }
    }
}
