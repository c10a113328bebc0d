//! Plans tables again in the context of a job's other tables, and puts the results into its plan.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::data_loss::Loss;
use super::loss_acceptance::LossAcceptance;
use super::mapping::refresh_accepted_losses;
use super::{Plan, TablePlan, naming};
use crate::base::error_code::Failure;
use crate::base::glob_pattern::{Pattern, escape};
use crate::base::id::TableNo;
use crate::schema::difference::{ColumnOrigin, ColumnOrigins};
use crate::schema::inventory::Notes;
use crate::schema::{Catalog, InspectedTable, PartitionRole, TableSchema};
use crate::spec::job::{DriftMode, JobSpec};
use crate::spec::transform_rules::{ColumnRule, InheritedRule, TableRule, index_rules};
use crate::transform::table_schema;

impl Plan {
    /// Records what the target of table `no` loses with the definition `new`.
    pub fn record_retired_items(&mut self, no: TableNo, new: &TableSchema) {
        let Some(old) = self.tables.get(no.0 as usize) else {
            return;
        };
        let mut retired = self.strategy.retired_items.remove(&no).unwrap_or_default();
        add_items(&mut retired, &old.target);
        retired
            .columns
            .retain(|column| new.column(&column.name).is_none());
        retired
            .indexes
            .retain(|index| new.indexes.iter().all(|kept| kept.name != index.name));
        retired.checks.retain(|check| !new.checks.contains(check));
        retired
            .foreign_keys
            .retain(|key| !new.foreign_keys.contains(key));
        if retired != TableSchema::default() {
            self.strategy.retired_items.insert(no, retired);
        }
    }

    /// Adds to a `staging` plan the retired items that its live table may still have, so that they do
    /// not count as target-only. `--drift stop` leaves indexes and constraints, and a target whose
    /// checkpoint does not list the table as `altered` has lost the changes in a failover.
    pub fn add_retired_items(
        &self,
        spec: &JobSpec,
        altered: &BTreeMap<TableNo, TablePlan>,
        staging: &mut TablePlan,
    ) {
        for (no, retired) in &self.strategy.retired_items {
            let live = self.tables.get(no.0 as usize);
            let is_lost = !altered.contains_key(no);
            if live.is_some_and(|live| live.source.place() == staging.source.place())
                && (is_lost || spec.drift == DriftMode::Stop)
            {
                let mut retired = retired.clone();
                retired.columns.retain(|_| is_lost);
                add_items(&mut staging.target, &retired);
            }
        }
    }
}

fn add_items(table: &mut TableSchema, other: &TableSchema) {
    table.columns.extend_from_slice(&other.columns);
    table.indexes.extend_from_slice(&other.indexes);
    table.checks.extend_from_slice(&other.checks);
    table.foreign_keys.extend_from_slice(&other.foreign_keys);
}

impl Plan {
    /// Replaces and appends tables. What the strategy records by name follows a renamed table.
    pub fn replace_tables(&mut self, tables: BTreeMap<TableNo, TablePlan>) {
        let mut renames = BTreeMap::new();
        for (no, table) in tables {
            let Some(known) = self.tables.get_mut(no.0 as usize) else {
                self.tables.push(table);
                continue;
            };
            renames.insert(known.source.full_name(), table.source.full_name());
            *known = table;
        }
        let rename = |name: &String| renames.get(name).unwrap_or(name).clone();
        let strategy = &mut self.strategy;
        let sets = [&mut strategy.claimed_tables, &mut strategy.shared_tables];
        for names in sets.into_iter().chain(strategy.untraced_children.as_mut()) {
            *names = names.iter().map(rename).collect();
        }
        let gaps = strategy.assigned_log_gaps.iter();
        strategy.assigned_log_gaps = gaps.map(|(name, gap)| (rename(name), *gap)).collect();
    }

    /// Keeps the columns that are known to differ, under their current names, out of a verification.
    pub fn omit_unlike_columns(&self, spec: &mut JobSpec) {
        for table in &self.tables {
            let columns = table.rows().copied_columns().zip(&table.columns);
            for (row, _) in columns.filter(|(_, verdict)| verdict.unlike) {
                let name = table.source_name(&row.name);
                *spec.rule_mut(&table.source.full_name()).column_mut(name) = ColumnRule {
                    column: name.to_owned(),
                    drop: true,
                    ..ColumnRule::default()
                };
            }
        }
    }

    /// Gives the columns of a dynamically typed source the types with which this plan reads them. A
    /// verification would infer others from the values that have arrived since.
    pub fn restore_inferred_types(&self, catalog: &mut Catalog) {
        let engine = catalog.source.engine;
        if engine != self.source.engine || !engine.facts().takes_any_value {
            return;
        }
        let sources = self.tables.iter().map(|table| &table.source);
        let planned = BTreeMap::from_iter(sources.map(|table| (table.full_name(), table)));
        for table in catalog.tables.iter_mut().map(|table| &mut table.schema) {
            let Some(planned) = planned.get(&table.full_name()) else {
                continue;
            };
            for column in &mut table.columns {
                if let Some(known) = planned.column(&column.name)
                    && known.native_type == column.native_type
                    && known.canonical != column.canonical
                {
                    column.canonical = known.canonical.clone();
                    column.stored_as = known.stored_as;
                }
            }
        }
    }

    /// Returns `spec` with its rules under the names that their tables and columns have in this plan.
    pub fn with_current_names(&self, spec: &JobSpec) -> JobSpec {
        let mut spec = spec.clone();
        if spec.rules.is_empty() && spec.name_rule.is_none() {
            return spec;
        }
        let stated = std::mem::take(&mut spec.rules);
        let indexes = index_rules(&stated);
        spec.rules
            .extend(stated.first().filter(|rule| rule.is_shard_rule()).cloned());
        for table in &self.tables {
            let Some(at) = indexes.get(&table.source.full_name()) else {
                // A table partition inherits its filter again.
                let is_inherited = table.source.member == Some(PartitionRole::Leaf);
                spec.rules
                    .extend(table.rule.clone().filter(|_| !is_inherited));
                continue;
            };
            let mut rule = stated[*at].clone();
            rule.columns
                .retain(|column| table.source.column(&column.column).is_some());
            // After a cutover, the application may have renamed the target's table and columns.
            let current = table.rule.as_ref();
            rule.rename = current.and_then(|rule| rule.rename.clone());
            for column in &mut rule.columns {
                column.rename = current.and_then(|rule| rule.of(&column.column)?.rename.clone());
            }
            for planned in table.rule.iter().flat_map(|rule| &rule.columns) {
                if rule.of(&planned.column).is_none() {
                    rule.columns.push(planned.clone());
                }
            }
            if let Some(planned) = current {
                rule.inherit(planned);
            }
            spec.rules.push(rule);
        }
        let sources = Vec::from_iter(self.tables.iter().map(|table| &table.source));
        naming::keep_planned_names(&spec, &sources)
    }
}

impl TablePlan {
    /// Returns the plan of an altered table with the losses that the user has accepted since CDC stored
    /// it. Its own acceptances stay, because they may come from a column's former name.
    pub fn with_later_acceptances(&self, spec: &JobSpec) -> TablePlan {
        let mut table = self.clone();
        if spec.accept.iter().any(LossAcceptance::is_conversion) {
            let spec = with_planned_rules(spec, std::slice::from_ref(self), &[&self.source]);
            refresh_accepted_losses(self.rows(), &self.target, &mut table.columns, &spec);
            let stored = self.columns.iter().flat_map(|verdict| &verdict.losses);
            let current = table
                .columns
                .iter_mut()
                .flat_map(|verdict| &mut verdict.losses);
            for (current, stored) in current.zip(stored) {
                current.accepted |= stored.accepted;
            }
        }
        table
    }

    /// Makes `spec` accept this table's accepted losses in its new source definition `now`, in which
    /// the table and its columns may have other names.
    pub fn carry_losses(&self, spec: &mut JobSpec, now: &TableSchema, origins: &ColumnOrigins) {
        let table = now.full_name();
        for (row, verdict) in self.rows().copied_columns().zip(&self.columns) {
            let origin = ColumnOrigin::Kept(self.source_name(&row.name).to_owned());
            let Some((name, _)) = origins.iter().find(|(_, other)| **other == origin) else {
                continue;
            };
            // A cast is accepted only for the type that the user has seen.
            let has_same_type = now
                .column(name)
                .is_some_and(|column| column.native_type == verdict.from);
            let column = format!("{table}.{name}");
            for possible in verdict.losses.iter().filter(|possible| possible.accepted) {
                let loss = possible.loss;
                let is_stated = spec.accept.iter().any(|acceptance| {
                    acceptance.loss == loss && Pattern::stored(&acceptance.column).is_match(&column)
                });
                if !is_stated && (has_same_type || loss != Loss::TypeCast) {
                    spec.accept
                        .push(LossAcceptance::conversion(loss, escape(&column)));
                }
            }
            if let Some(reverse) = spec.reverse_mut().filter(|_| verdict.unlike) {
                reverse.unlike.push((table.clone(), name.clone()));
            }
        }
    }
}

/// Returns `others` without the tables that were dropped on the source and not recreated, so that
/// their table and index names can be reused.
pub(super) fn without_dropped_tables<'a>(
    others: &'a [TablePlan],
    spec: &JobSpec,
    tables: &[InspectedTable],
) -> Cow<'a, [TablePlan]> {
    let reload = spec.reload();
    let Some(reload) = reload.filter(|reload| !reload.gone.is_empty()) else {
        return Cow::Borrowed(others);
    };
    let is_inspected = |name: &str| tables.iter().any(|table| table.schema.full_name() == name);
    let exists = |other: &&TablePlan| {
        let name = other.source.full_name();
        !reload.gone.contains(&name) || is_inspected(&name)
    };
    Cow::Owned(others.iter().filter(exists).cloned().collect())
}

/// Returns the job with the rules that its tables were planned with, including renames added to
/// match existing target tables. The job's rules for columns that `tables` have gained stay.
pub fn with_planned_rules(
    spec: &JobSpec,
    planned: &[TablePlan],
    tables: &[&TableSchema],
) -> JobSpec {
    let mut spec = spec.clone();
    let current = BTreeMap::from_iter(tables.iter().map(|table| (table.full_name(), *table)));
    let mut indexes = index_rules(&spec.rules);
    for table in planned {
        let Some((rule, now)) =
            { table.rule.as_ref() }.and_then(|rule| Some((rule, current.get(&rule.table)?)))
        else {
            continue;
        };
        let at = *indexes.entry(rule.table.clone()).or_insert_with(|| {
            spec.rules.push(TableRule::default());
            spec.rules.len() - 1
        });
        let stated = std::mem::replace(&mut spec.rules[at], rule.clone());
        let is_new = |name: &str| {
            now.column(name).is_some()
                && table.source.column(name).is_none()
                && rule.of(name).is_none()
        };
        let added = stated
            .columns
            .into_iter()
            .filter(|column| is_new(&column.column));
        spec.rules[at].columns.extend(added);
    }
    spec
}

/// Returns the job with the planned and inherited rules of the catalog's tables, after checking that
/// no generated column defeats a mask. `others` were planned earlier.
pub(super) fn with_effective_rules(
    spec: &JobSpec,
    catalog: &Catalog,
    others: &[TablePlan],
    notes: &mut Notes,
) -> Result<JobSpec, Failure> {
    let sources = Vec::from_iter(catalog.tables.iter().map(|table| &table.schema));
    let names = BTreeSet::from_iter(sources.iter().map(|table| table.full_name()));
    let inherited = &catalog.findings.inherited_rules;
    let is_planned = |rule: &&InheritedRule| names.contains(&rule.table);
    // The tables that a backup chain copies again may reference its other tables.
    let is_needed = |rule: &&InheritedRule| is_planned(rule) || spec.copies_for_chain();
    let stated = spec;
    let mut spec =
        with_planned_rules(stated, others, &sources).inherit(inherited.iter().filter(is_needed));
    // CDC plans changed tables without an inspection.
    if others.iter().any(TablePlan::hides_data) {
        let rest = others.iter().map(|table| &table.source);
        let rest = rest.filter(|table| !names.contains(&table.full_name()));
        let rest = Vec::from_iter(rest);
        let mut whole = with_planned_rules(&spec, others, &rest);
        naming::restore_bare_rules(&mut whole, stated);
        let all = sources.iter().chain(&rest).copied();
        let inherited = whole.inherited_rules(catalog.source.engine, all);
        spec = spec.inherit(inherited.iter().filter(is_planned));
    }
    notes.extend(inherited.iter().filter(is_planned).map(|rule| {
        let columns = rule.columns.iter().map(|column| column.column.as_str());
        let parts = Vec::from_iter(rule.filter.iter().map(|_| "row selection").chain(columns));
        let (table, parts) = (&rule.table, parts.join(", "));
        format!("{table} inherits the rule for {parts} from a parent or referenced table")
    }));
    table_schema::reject_mask_leaks(catalog, &spec)?;
    Ok(spec)
}

/// Merges `tables` into `others`, replacing tables of the same name. Also returns the resulting
/// index of each of `tables`.
pub(crate) fn merge_tables<'a>(
    tables: &[&'a TableSchema],
    others: &'a [Cow<'_, TableSchema>],
) -> (Vec<&'a TableSchema>, Vec<usize>) {
    let mut all: Vec<&TableSchema> = others.iter().map(AsRef::as_ref).collect();
    // Iterate in reverse, so that the first table of a name wins.
    let by_name: BTreeMap<String, usize> = { all.iter().enumerate().rev() }
        .map(|(index, other)| (other.full_name(), index))
        .collect();
    let mut indexes = Vec::with_capacity(tables.len());
    for table in tables {
        let known = by_name.get(&table.full_name()).copied();
        match known {
            Some(index) => all[index] = table,
            None => all.push(table),
        }
        indexes.push(known.unwrap_or(all.len() - 1));
    }
    (all, indexes)
}
