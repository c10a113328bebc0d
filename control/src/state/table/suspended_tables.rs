//! Suspended tables, whose replication has stopped. Tracks which of them need a reload and which
//! were dropped or excluded, and builds the failure for a job that cannot complete without them.

use std::collections::{BTreeMap, BTreeSet};

use super::state::TableEvent;
use super::{TablePhase, TableStatus};
use crate::state::{Job, Phase};
use common::base::error_code::{Code, Failure};
use common::base::id::TableNo;
use common::base::remedy::{Action, Remedy, RunMode, StepKind};
use common::cdc::foreign_key_cascade::MissedCascades;
use common::plan::TablePlan;
use common::plan::naming::shell_word;
use common::schema::{TableSchema, table_hierarchy};
use common::spec::job::JobPurpose;
use common::spec::job::{DriftMode, JobSpec, exact_pattern};

/// Maximum number of tables that the remedies of a failure name.
const NAMES_MAX: usize = 20;

impl Job {
    /// Returns the job's specification with `patterns` as its include list.
    pub(super) fn spec_with_includes(&self, patterns: &[String]) -> JobSpec {
        JobSpec {
            include: patterns.to_vec(),
            ..self.spec.clone()
        }
    }

    /// Returns the planned tables that match `patterns`, with their names.
    fn tables_matching(&self, patterns: &[String]) -> Vec<(TableNo, String)> {
        let spec = self.spec_with_includes(patterns);
        let tables = self.plan.iter().flat_map(|plan| &plan.tables);
        let named = (0u32..)
            .map(TableNo)
            .zip(tables.map(|table| table.source.full_name()));
        let is_chosen = spec.chooser();
        named.filter(|(_, name)| is_chosen(name)).collect()
    }

    /// Suspends the tables that match `patterns`, and schedules their reload.
    pub(crate) fn queue_reload(&mut self, patterns: Vec<String>, why: &str) {
        for (no, _) in self.tables_matching(&patterns) {
            self.tables.record(no, TableEvent::ReloadQueued(why));
        }
        self.cdc.reloads.queue(patterns);
    }

    /// Returns the source names of the tables that a reload of this job copies, as far as they are
    /// known.
    pub(crate) fn tables_reloaded_by(&self, reload: &Job) -> BTreeSet<String> {
        if let Some(plan) = &reload.plan {
            return plan
                .tables
                .iter()
                .map(|table| table.source.full_name())
                .collect();
        }
        let planned = self.tables_matching(&reload.spec.include);
        let is_chosen = reload.spec.chooser();
        let new = self.tables.new.iter().filter(|name| is_chosen(name));
        planned
            .into_iter()
            .map(|(_, name)| name)
            .chain(new.cloned())
            .collect()
    }

    /// Schedules a reload of the tables that were altered between planning and the CDC start
    /// position. This ignores the drift mode, because none of their rows has been read yet.
    pub(crate) fn reload_outdated_tables(&mut self, outdated: &BTreeSet<TableNo>) {
        let Some(plan) = &self.plan else { return };
        let tables = { outdated.iter() }.filter_map(|no| plan.tables.get(no.0 as usize));
        let patterns: Vec<String> =
            { tables.map(|table| exact_pattern(&table.source.full_name())) }.collect();
        if !patterns.is_empty() {
            self.queue_reload(patterns, "the table was altered after the job was planned");
        }
    }

    /// With `--drift apply`, schedules a reload of all altered and new tables whose last reload did
    /// not fail.
    pub(crate) fn queue_automatic_reloads(&mut self) {
        if self.spec.drift != DriftMode::Apply {
            return;
        }
        let suspended = self
            .suspended_tables()
            .map(|(table, _)| table.source.full_name());
        let pending = suspended.chain(self.tables.new.iter().cloned());
        let pending: Vec<String> = pending
            .filter(|name| !self.cdc.reloads.failed.contains_key(name))
            .map(|name| exact_pattern(&name))
            .collect();
        self.cdc.reloads.queue(pending);
    }

    /// Returns the command that retries a failed reload. `key` is a table name, or the user's
    /// pattern if planning failed.
    pub(crate) fn retry_reload_action(&self, key: &str) -> Action {
        let mut tables = self.plan.iter().flat_map(|plan| &plan.tables);
        if self.tables.new.contains(key) || tables.any(|table| table.source.full_name() == key) {
            self.spec
                .reload_action(&self.with_suspended_parents(key).join(","))
        } else {
            self.spec.reload_pattern_action(key)
        }
    }

    /// Returns `table` and its suspended ancestors. A table partition with a new definition does not
    /// fit the old copy of its parent.
    fn with_suspended_parents(&self, table: &str) -> Vec<String> {
        let suspended = self.suspended_tables().map(|(table, _)| &table.source);
        let mut parents = self.plan.as_ref().map_or_else(BTreeMap::new, |plan| {
            table_hierarchy::partition_parent_names(plan.source.engine, suspended)
        });
        std::iter::successors(Some(table.to_owned()), |name| parents.remove(name)).collect()
    }

    /// Returns the failure for a reload of a table that may contain rows from other sources.
    pub(crate) fn shared_table_failure() -> Failure {
        let what = "the job appends to existing target tables, and a reload would also replace the \
             rows that it did not write";
        Failure::new(Code::WrongState, what)
    }

    /// On resume, schedules a reload of all suspended tables and of new tables whose copy failed.
    pub(crate) fn queue_remaining_reloads(&mut self) {
        let left = self
            .suspended_tables()
            .map(|(table, _)| exact_pattern(&table.source.full_name()));
        let new_tables = self
            .cdc
            .reloads
            .failed
            .keys()
            .filter(|name| self.tables.new.contains(*name));
        let patterns = left
            .chain(new_tables.map(|name| exact_pattern(name)))
            .collect();
        self.cdc.reloads.queue(patterns);
    }

    /// Returns the suspended tables that only a reload can resume.
    fn suspended_tables(&self) -> impl Iterator<Item = (&TablePlan, &str)> {
        self.tables.skipped().filter_map(|no| {
            let table = self.plan.as_ref()?.tables.get(no.0 as usize)?;
            let why = self.tables.state(no).why()?;
            (self.table_phase(no) == TablePhase::Suspended).then_some((table, why))
        })
    }

    /// Marks as dropped each suspended table that matches `patterns` but is not among the source
    /// tables `found`.
    pub(crate) fn mark_dropped_on_source(&mut self, patterns: &[String], found: &[String]) {
        let found = BTreeSet::from_iter(found);
        for (no, name) in self.tables_matching(patterns) {
            if !found.contains(&name) {
                self.tables.record(no, TableEvent::NotFound);
            }
        }
    }

    /// Stops replicating the tables that were excluded after being copied, and treats them as
    /// dropped.
    pub(crate) fn release_excluded_tables(&mut self) {
        self.record_excluded_parents();
        for (no, name) in self.excluded() {
            self.tables.record(no, TableEvent::Excluded);
            self.cdc.reloads.withdraw(&exact_pattern(&name));
        }
        self.tables.new.retain(|name| !self.spec.excludes(name));
        self.cdc
            .reloads
            .failed
            .retain(|name, _| !self.spec.excludes(name));
    }

    /// Returns the planned tables that were excluded later, directly or through their partitioned
    /// table.
    pub fn excluded(&self) -> BTreeMap<TableNo, String> {
        let Some(plan) = self.plan.as_ref().filter(|_| !self.spec.exclude.is_empty()) else {
            return BTreeMap::new();
        };
        let tables = || plan.tables.iter().map(|table| &table.source);
        let mut rest = self.spec_with_includes(&[]);
        if rest.is_reload() {
            rest.purpose = JobPurpose::Migrate;
        }
        let selected = rest.choose(plan.source.engine, tables());
        let named = (0u32..)
            .map(TableNo)
            .zip(tables().map(TableSchema::full_name));
        named.filter(|(_, name)| !selected.contains(name)).collect()
    }

    /// Schedules a sync or reload if only that can resolve the failure: the change log contains an unusable
    /// value, or the table was altered during its copy.
    pub(crate) fn queue_reload_for_failure(&mut self, failure: &Failure, failed_in: Phase) {
        if self.spec.has_fixed_tables() || self.spec.target.is_archive() {
            // Neither kind of job can reload tables.
            return;
        }
        let value = matches!(
            failure.code,
            Code::NotRepresentable | Code::ValueChanged | Code::RuleFailed | Code::LogUnusable
        );
        let altered = failure.code == Code::SchemaDrift && failed_in == Phase::Copying;
        if let Some(table) = failure.table.as_ref().filter(|_| value || altered) {
            let patterns = vec![exact_pattern(table)];
            let rest = self.sync_instead_of_reload(&patterns, Some(failure.code), &failure.what);
            if rest.is_none() {
                self.queue_reload(patterns, &failure.what);
            }
        }
    }

    /// Handles a verification failure in a table that may have missed cascades. A job that cannot
    /// sync the child tables reloads them with `--drift apply`, or else adds the cause to the message.
    pub(crate) fn handle_missed_cascades(
        &mut self,
        missed: &MissedCascades,
        mut differs: Failure,
    ) -> Failure {
        if self.sync_missed_cascades(&missed.below, &differs.what) {
            differs
                .what
                .push_str("; a foreign key cascade may have been missed");
            return differs;
        }
        let name = |no: &TableNo| {
            let table = self.plan.as_ref()?.tables.get(no.0 as usize)?;
            Some(table.source.full_name())
        };
        let Some(parent) = name(&missed.parent) else {
            return differs;
        };
        let below: Vec<String> = missed.below.iter().filter_map(name).collect();
        let why = format!("foreign key cascades may have been missed while {parent} was reloaded");
        let drift = Failure::new(Code::SchemaDrift, why.clone());
        if self.recovers_from_drift(&drift) {
            let patterns: Vec<String> = below.iter().map(|name| exact_pattern(name)).collect();
            self.queue_reload(patterns, &why);
            return drift;
        }
        differs
            .what
            .push_str(&format!("; {why}, which affects {}", below.join(", ")));
        differs
    }

    /// Returns the command that reloads the table, or `None` if this job cannot reload it now.
    pub(crate) fn reload_remedy(&self, table: TableNo) -> Option<Remedy> {
        let spec = &self.spec;
        let is_own = !spec.is_reload() && !spec.target.is_archive();
        let may = is_own
            && (spec.makes_tables() || spec.mirrors_schema())
            && self.is_followed()
            && !self.is_cutting_over();
        let table = self.plan.as_ref()?.tables.get(table.0 as usize)?;
        may.then(|| spec.reload_remedy(&table.source.full_name()))
    }

    /// Adds a reload remedy to a rejected statement, because retries cannot succeed if the target
    /// table was altered or dropped.
    pub(crate) fn with_reload_remedy(&self, table: TableNo, failure: Failure) -> Failure {
        let is_bare = failure.code == Code::TargetRejected && failure.fixes.is_empty();
        match self.reload_remedy(table).filter(|_| is_bare) {
            Some(reload) => {
                let effect = "recreates this table if it was altered or dropped on the target";
                failure
                    .remedy(Code::TargetRejected.remedy())
                    .remedy(reload.effect(effect))
            }
            None => failure,
        }
    }

    /// Returns the names of the planned tables that no longer exist on the source.
    pub(crate) fn tables_dropped_on_source(&self) -> BTreeSet<String> {
        let plans = |no: TableNo| self.plan.as_ref()?.tables.get(no.0 as usize);
        let named = self.tables.gone().filter_map(plans);
        named.map(|table| table.source.full_name()).collect()
    }

    /// Returns the failure that prevents completion while tables that should be replicated are not.
    pub(crate) fn unreplicated_tables_failure(&self) -> Option<Failure> {
        let mut left: Vec<(String, String)> = { self.suspended_tables() }
            .map(|(table, why)| (table.source.full_name(), why.to_owned()))
            .collect();
        let recreated = self.tables_dropped_on_source().into_iter();
        let recreated = recreated.filter(|name| self.tables.new.contains(name));
        left.extend(recreated.map(|name| (name, "the table was dropped and recreated".to_owned())));
        for (name, failure) in &self.cdc.reloads.failed {
            match left.iter_mut().find(|(known, _)| known == name) {
                Some((_, why)) => why.clone_from(&failure.what),
                // The final verification reports the table, unless it has been copied by other
                // means.
                None if self.is_verifiable() => {}
                None if self.tables.new.contains(name) => {
                    left.push((name.clone(), failure.what.clone()));
                }
                // The old copy still exists and is being replicated.
                None => {}
            }
        }
        let (first, _) = left
            .iter()
            .min_by_key(|(name, _)| !self.cdc.reloads.has_caused_failure(name))?
            .clone();
        let messages: Vec<String> = { left.iter() }
            .map(|(name, why)| format!("table {name} is out of sync with the source: {why}"))
            .collect();
        let what = format!("{} (all other tables are replicated)", messages.join("; "));
        let mut failure = Failure::new(Code::SchemaDrift, what);
        failure.add_remedies(match self.cdc.reloads.failed.get(&first) {
            Some(why) => self.failed_reload_remedies(&first, why),
            None => vec![Remedy::from(self.spec.reload_action(&first)).for_tables(&first)],
        });
        Some(failure)
    }

    /// Extends a failure of the final schema check with the reason why one of the `missed` tables
    /// could not be copied.
    pub(crate) fn with_reload_error(&self, mut failure: Failure, missed: &[&str]) -> Failure {
        let failed = self
            .cdc
            .reloads
            .failed
            .iter()
            .filter(|(table, _)| missed.contains(&table.as_str()));
        if let Some((table, why)) =
            failed.min_by_key(|(table, _)| !self.cdc.reloads.has_caused_failure(table))
        {
            failure
                .what
                .push_str(&format!("; {table} could not be copied: {}", why.what));
            failure.set_remedies(self.failed_reload_remedies(table, why), RunMode::Cluster);
        }
        failure
    }

    /// Returns the next steps for those of `tables` that the job will not reload by itself.
    pub(crate) fn unsynced_table_remedies(&self, tables: &[TableStatus]) -> Vec<Remedy> {
        let names = tables
            .iter()
            .filter(|table| matches!(table.state, TablePhase::New | TablePhase::Suspended))
            .map(|table| table.name.as_str());
        let failed = names
            .clone()
            .filter_map(|name| Some((name, self.cdc.reloads.failed.get(name)?)));
        if let Some((name, why)) =
            failed.min_by_key(|(name, _)| !self.cdc.reloads.has_caused_failure(name))
        {
            // One table fails all that were reloaded with it.
            let failed_alike = |other: &&str| {
                self.cdc
                    .reloads
                    .failed
                    .get(*other)
                    .is_some_and(|failure| failure.what == why.what)
            };
            let mut retried = self.with_suspended_parents(name);
            for other in names.clone().filter(failed_alike).take(NAMES_MAX) {
                if !retried.iter().any(|name| name == other) {
                    retried.push(other.to_owned());
                }
            }
            let again = self.spec.reload_action(&retried.join(","));
            let mut remedies = self.remedies_with_retry(name, why, again.into());
            // After a cutover, only a new table that cannot be translated can be excluded.
            let may_exclude = !self.spec.is_reverse()
                || (self.spec.translates_schema() && self.tables.new.contains(name));
            remedies.retain(|remedy| may_exclude || remedy.kind() != StepKind::ExcludeTable);
            return remedies;
        }
        let names: Vec<&str> = names.take(NAMES_MAX).collect();
        if names.is_empty() || self.spec.drift == DriftMode::Apply || self.spec.has_fixed_tables() {
            return Vec::from_iter(self.verification_remedy());
        }
        vec![self.spec.reload_action(&names.join(",")).into()]
    }

    /// Returns the remedies for a table whose reload failed.
    pub(super) fn failed_reload_remedies(&self, table: &str, why: &Failure) -> Vec<Remedy> {
        self.remedies_with_retry(table, why, self.retry_reload_action(table).into())
    }

    fn remedies_with_retry(&self, table: &str, why: &Failure, again: Remedy) -> Vec<Remedy> {
        let again = again.for_tables(table);
        let is_exclusion = |fix: &Remedy| fix.kind() == StepKind::ExcludeTable;
        // A refusal that offers to exclude the table addresses the user, and would recur.
        let is_refusal = why.remedies().iter().any(is_exclusion);
        let mut fixes = match why.code {
            // The table was altered repeatedly, and the original remedies refer to the internal
            // reload job.
            Code::SchemaDrift if !is_refusal => vec![again],
            _ if self.spec.shares_tables() => Vec::new(),
            // The same safeguard would refuse another plain reload.
            Code::TargetActive => why.remedies(),
            _ => {
                let mut fixes = why.remedies();
                fixes.retain(|fix| !is_exclusion(fix));
                fixes.push(again.effect("retries the reload after the cause is fixed"));
                fixes
            }
        };
        // If the cause is unknown, the user chooses among the tables, with the help of the message.
        let suspects = match &why.table {
            Some(cause) => vec![cause],
            None => Vec::from_iter(self.cdc.reloads.sharing(why).take(NAMES_MAX)),
        };
        fixes.extend(suspects.into_iter().map(|name| {
            let pattern = shell_word(&exact_pattern(name));
            let exclude =
                format!("-x {pattern} (`exclude` in the job file): continues without this table");
            Remedy::new(StepKind::ExcludeTable, exclude)
        }));
        fixes
    }
}
