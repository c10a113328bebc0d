//! Adds tables to a running job without replacing target tables of the same name.
//!
//! The reload job then works in place: it adopts the target tables, or appends to them if its parent
//! does, and joins the parent without a swap. Of the tables that the parent has planned, it covers
//! only suspended ones that must keep their definitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use common::base::error_code::{Code, Failure};
use common::base::glob_pattern::unmatched_patterns;
use common::base::id::{JobId, TableNo};
use common::spec::transform_rules::TableRule;

use crate::state::table::TablePhase;
use crate::state::{Job, PartitionStage, State};
use common::spec::job::{JobSpec, exact_pattern};

impl State {
    /// Restarts a reload as an adoption if its inspection found a target table that it must not
    /// replace, which the failure then names. Returns whether it did.
    pub(crate) fn adopt_added_tables(&mut self, id: JobId, failure: &Failure) -> bool {
        let job = &self.jobs[&id];
        let applies = failure.code == Code::TargetNotEmpty
            && failure.table.is_some()
            && job.plan.is_none()
            && job.ending().is_none();
        let Some(parent) = job
            .spec
            .staging()
            .filter(|_| applies)
            .map(|staging| staging.of)
        else {
            return false;
        };
        let mut spec = job.spec.clone();
        let Some(parent) = self.jobs.get_mut(&parent) else {
            return false;
        };
        let kept = parent.kept_tables_matching(&spec.include);
        let (mut added, mut planned) = parent.split_added(&spec.include);
        let mut overrides = parent.spec.overrides;
        if failure.table.iter().any(|name| kept.contains(name)) {
            let mut others = &parent.planned_tables_matching(&spec.include) - &kept;
            let new = parent.tables.new.difference(&kept);
            others.extend(new.filter(|name| spec.chooses(name)).cloned());
            planned = added;
            planned.extend(others.iter().map(|name| exact_pattern(name)));
            added = kept.iter().map(|name| exact_pattern(name)).collect();
            // As with a swap, only the tables that a resync has skipped have safeguards.
            overrides.allow_mass_delete |= parent.tables.unrepaired().next().is_none();
        } else {
            // The user has agreed to empty the tables that the job's first patterns select.
            overrides.allow_mass_delete |= parent.spec.is_destructive() && !spec.has_added_tables;
        }
        if added.is_empty() {
            return false;
        }
        parent.cdc.reloads.queue(planned);
        spec.include = added;
        spec.adopt_target();
        let job = self.existing_job(id);
        job.apply_options(JobSpec { overrides, ..spec });
        true
    }

    /// If job `id` is a reload, tells its parent where it has saved rows, and which rows its filters
    /// have claimed. Both outlast a failed reload.
    pub(crate) fn pass_on_to_parent(&mut self, id: JobId) {
        let job = &self.jobs[&id];
        let Some(parent) = job.spec.reloaded_job() else {
            return;
        };
        let (notes, mut claimed) = (job.rewrite_notes(), Vec::new());
        let has_written = job.units.partitions().iter().any(|partition| {
            matches!(
                partition.stage,
                PartitionStage::Committing { .. } | PartitionStage::Committed { .. }
            )
        });
        if let Some(plan) = job
            .plan
            .as_ref()
            .filter(|_| has_written && job.spec.shares_tables())
        {
            let tables = plan.tables.iter().filter(|table| !plan.is_shared(table));
            let names = tables.map(|table| table.source.full_name());
            claimed.extend(names.filter(|name| plan.strategy.claimed_tables.contains(name)));
        }
        let Some(parent) = self.jobs.get_mut(&parent) else {
            return;
        };
        parent.syncs.rewrite.add_notes(&notes);
        if let Some(plan) = parent.plan.as_mut().filter(|_| !claimed.is_empty()) {
            Arc::make_mut(plan).strategy.claimed_tables.extend(claimed);
            parent.revision += 1;
        }
    }

    /// Records in job `id` who created the tables of a reload that has joined it, and counts them.
    pub(super) fn record_reloaded_tables(&mut self, id: JobId, reload: JobId) {
        let (reload, mut created) = (&self.jobs[&reload], BTreeMap::new());
        if let Some(plan) = &reload.plan {
            for (no, table) in (0u32..).map(TableNo).zip(&plan.tables) {
                created.insert(table.source.full_name(), plan.has_created(&reload.spec, no));
            }
        }
        let job = self.existing_job(id);
        let Some(plan) = &mut job.plan else {
            return;
        };
        let added = std::mem::take(&mut job.cdc.alterations.joining);
        job.cdc.alterations.counts.added += added;
        job.cdc.alterations.counts.reloaded += (created.len() as u64).saturating_sub(added);
        for no in (0..plan.tables.len() as u32).map(TableNo) {
            if let Some(&is_created) = created.get(&plan.table(no).source.full_name())
                && is_created != plan.has_created(&job.spec, no)
            {
                Arc::make_mut(plan).record_creation(&job.spec, no, is_created);
                job.revision += 1;
            }
        }
    }

    /// Gives job `id` what a reload that has joined it knows about the ownership of rows, and updates
    /// its inventory.
    pub(super) fn inherit_from_reload(&mut self, id: JobId, reload: JobId) {
        let reload = &self.jobs[&reload];
        let is_addition = reload.spec.staging().is_none() || reload.spec.has_added_tables;
        let added = reload.plan.clone().filter(|_| is_addition);
        let job = self.existing_job(id);
        let (Some(added), Some(plan)) = (added, &mut job.plan) else {
            return;
        };
        let plan = Arc::make_mut(plan);
        if plan.strategy.lists_omissions {
            plan.include_items_of(&added, &job.spec);
        }
        let (own, added) = (&mut plan.strategy, &added.strategy);
        own.claimed_tables
            .extend(added.claimed_tables.iter().cloned());
        own.shared_tables
            .extend(added.shared_tables.iter().cloned());
        job.revision += 1;
    }
}

impl Job {
    /// Returns the names of the tables matching `patterns` that a reload rewrites in place.
    fn kept_tables_matching(&self, patterns: &[String]) -> BTreeSet<String> {
        let Some(plan) = &self.plan else {
            return BTreeSet::new();
        };
        let kept = self.tables.skipped().filter(|no| {
            !matches!(self.table_phase(*no), TablePhase::Stale(_)) && !self.may_rebuild(*no)
        });
        &plan.source_names(kept) & &self.planned_tables_matching(patterns)
    }

    /// Returns the queued tables of an append that an interrupted reload has claimed. Their matching
    /// rows are the job's own, so the next reload syncs them.
    pub(super) fn interrupted_appends(&self) -> Vec<String> {
        let plan = self.plan.iter().filter(|_| self.spec.shares_tables());
        let claimed = plan.flat_map(|plan| &plan.strategy.claimed_tables);
        claimed
            .map(|name| exact_pattern(name))
            .filter(|pattern| self.cdc.reloads.queued.contains(pattern))
            .collect()
    }

    /// Returns the `patterns` that match no planned table.
    pub fn unplanned_patterns(&self, patterns: &[String]) -> Vec<String> {
        let planned = self.planned_tables_matching(&[]);
        let names = Vec::from_iter(planned.iter().map(String::as_str));
        unmatched_patterns(patterns, &names)
    }

    /// Splits `patterns` into those whose tables are new and can be added in place, and the others.
    pub(crate) fn split_added(&self, patterns: &[String]) -> (Vec<String>, Vec<String>) {
        let new = BTreeSet::from_iter(self.unplanned_patterns(patterns));
        patterns
            .iter()
            .cloned()
            .partition(|pattern| self.plan.is_some() && new.contains(pattern))
    }

    /// Returns whether the rules of `spec` differ only in the new columns of tables that hide values.
    pub(crate) fn only_names_new_columns(&self, spec: &JobSpec) -> bool {
        let tables = self.plan.iter().flat_map(|plan| &plan.tables);
        let hiding = tables.filter(|table| table.hides_values());
        let hiding = BTreeMap::from_iter(hiding.map(|table| (table.source.full_name(), table)));
        let planned_part = |rule: &TableRule| {
            let mut rule = rule.clone();
            let Some(table) = hiding.get(&rule.table) else {
                return Some(rule);
            };
            rule.columns
                .retain(|column| table.source.column(&column.column).is_some());
            let empty = TableRule {
                table: rule.table.clone(),
                ..TableRule::default()
            };
            (rule != empty).then_some(rule)
        };
        let old = self.spec.rules.iter().filter_map(planned_part);
        self.is_followed() && old.eq(spec.rules.iter().filter_map(planned_part))
    }

    /// Returns whether the rules of `spec` only add row filters for tables that are not planned yet.
    pub(crate) fn only_filters_added_tables(&self, spec: &JobSpec) -> bool {
        let (old, planned) = (&self.spec.rules, self.planned_tables_matching(&[]));
        let mut added = spec.rules.iter().filter(|rule| !old.contains(rule));
        self.plan.is_some()
            && self.spec.has_filters()
            && spec.include != self.spec.include
            && old.iter().all(|rule| spec.rules.contains(rule))
            && added.all(|rule| {
                rule.only_filters()
                    && !planned.contains(&rule.table)
                    && spec.include.contains(&rule.table)
            })
    }
}
