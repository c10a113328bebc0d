//! Plans the current definitions of a trace, and computes what has changed on each side.
//!
//! Invariant: a rule follows its table and its column through renames. A table whose rule cannot
//! follow is not planned.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::cdc::CdcAvailability;
use common::cdc::net_changes::OwnedRow;
use common::plan::definition_policy::patched_definition;
use common::plan::mapping::case_insensitive;
use common::plan::{self, Plan, TablePlan, naming};
use common::schema::difference::{
    Backfill, ColumnOrigin, ColumnOrigins, TableChange, TableDifference, origins_by_name,
    with_renamed_references,
};
use common::schema::history::{SchemaTrace, TableTrace};
use common::schema::{
    Catalog, CellForm, ExistingObjects, InspectedTable, KeySample, SchemaObject, TableSchema,
};
use common::spec::job::JobSpec;
use common::spec::transform_rules::{ColumnRule, TableRule};
use common::transform::Transform;
use connector_base::{Error, Result};

use super::hidden_data::ensure_columns_named;
use super::state::{SchemaState, set_constraints};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::copy::transforming_reader::compile_transform;
use crate::task::inspect::schema_drift;

/// The new plan of a table, and its differences from the old one.
pub(crate) struct PlannedChange {
    pub after: TablePlan,
    pub source: TableDifference,
    /// Its backfills have passed the table's rules and conversions.
    pub target: TableDifference,
}

/// Plans the tables of a trace in the context of the job's other tables.
pub(crate) struct Planner<'a> {
    ctx: &'a TaskContext,
    plans: &'a [TablePlan],
    trace: &'a SchemaTrace,
    /// The definitions to plan. Dropped tables are missing, and so are renamed tables that leave the
    /// job or take the name of another of its tables.
    definitions: BTreeMap<TableNo, TableSchema>,
    /// The job's remaining tables, with their current names and rules.
    others: Vec<TablePlan>,
    /// The job, with the accepted losses of renamed columns.
    spec: JobSpec,
    /// The target's objects, once the tables are planned.
    pub objects: Vec<SchemaObject>,
}

/// Returns the new plans of the trace's tables, except those that cannot be planned.
pub(crate) fn plan_trace(
    ctx: &TaskContext,
    plans: &[TablePlan],
    trace: &SchemaTrace,
) -> Result<BTreeMap<TableNo, TablePlan>> {
    let mut planner = Planner::new(ctx, plans, &BTreeSet::new(), trace)?;
    let planned = planner.plan_tables(&SchemaState::default()).into_iter();
    Ok(planned
        .filter_map(|(no, table)| Some((no, table.ok()?)))
        .collect())
}

impl<'a> Planner<'a> {
    /// `dropped` lists the tables that were dropped before the trace.
    pub(crate) fn new(
        ctx: &'a TaskContext,
        plans: &'a [TablePlan],
        dropped: &BTreeSet<TableNo>,
        trace: &'a SchemaTrace,
    ) -> Result<Self> {
        let (mut spec, engine) = (ctx.job.spec.clone(), ctx.plan()?.source.engine);
        case_insensitive::avoid_new_type(&mut spec, ctx.plan()?, plans);
        let numbered = || {
            (0u32..)
                .map(TableNo)
                .zip(plans)
                .filter(|(no, _)| !dropped.contains(no))
        };
        let current = Vec::from_iter(numbered().filter_map(|(no, table)| {
            trace
                .changed
                .get(&no)
                .map_or(Some(&table.source), |traced| traced.definition.as_ref())
        }));
        let mut free_names = spec.choose(engine, current);
        for table in plans {
            free_names.remove(&table.source.full_name());
        }
        let (mut definitions, mut others) = (BTreeMap::new(), Vec::new());
        for (no, before) in numbered() {
            let mut other = before.without_bounds();
            if let Some(traced) = trace.changed.get(&no) {
                let Some(mut now) = traced.definition.clone().filter(|now| {
                    now.place() == before.source.place() || free_names.contains(&now.full_name())
                }) else {
                    continue;
                };
                schema_drift::omit_unplanned_row_number(before, &mut now);
                let unchanged = origins_by_name(&before.source, &before.source);
                before.carry_losses(&mut spec, &before.source, &unchanged);
                before.carry_losses(&mut spec, &now, &traced.origins);
                other.rule = carried_rule(&spec, before, &now, &traced.origins);
                if spec.name_rule.is_some() {
                    // A new name may give the table its first rule.
                    let rule = other.rule.take().or_else(|| spec.rule_of(&now).cloned());
                    other.rule = naming::with_rule_renames(&spec, &now, rule);
                    other.shaped.get_or_insert_with(|| before.source.clone());
                }
                let renamed = other.rule.as_ref().and_then(|rule| rule.rename.as_ref());
                if let Some(rows) = &mut other.shaped {
                    rows.name.clone_from(renamed.unwrap_or(&now.name));
                    rows.schema.clone_from(&now.schema);
                }
                other.source.name.clone_from(&now.name);
                other.source.schema.clone_from(&now.schema);
                definitions.insert(no, now);
            }
            others.push(other);
        }
        let (numbers, mut tables): (Vec<_>, Vec<_>) = definitions.into_iter().unzip();
        ctx.plan()?.remove_omitted_keys(&mut tables, &others);
        let definitions = numbers.into_iter().zip(tables).collect();
        Ok(Self {
            ctx,
            plans,
            trace,
            definitions,
            others,
            spec,
            objects: Vec::new(),
        })
    }

    /// Returns the change of each table that stays in the job, or why it cannot be planned.
    pub(crate) fn plan_changes(
        &mut self,
        state: &SchemaState,
    ) -> Result<BTreeMap<TableNo, Result<PlannedChange>>> {
        let (plan, mut changes, mut planned) = (self.ctx.plan()?, BTreeMap::new(), Vec::new());
        for (no, after) in self.plan_tables(state) {
            let (before, traced) = (&self.plans[no.0 as usize], &self.trace.changed[&no]);
            match after {
                Ok(after) => {
                    let origins = target_origins(self.ctx, before, &after, traced)?;
                    planned.push((no, before, after, (&traced.origins, origins)));
                }
                Err(error) => _ = changes.insert(no, Err(error)),
            }
        }
        let (mut sources, mut targets) = (Vec::new(), Vec::new());
        for (_, before, after, origins) in &planned {
            sources.push((&before.source, &after.source, origins.0));
            targets.push((&before.target, &after.target, &origins.1));
        }
        for (at, (no, _, after, _)) in planned.iter().enumerate() {
            let sides = [
                (plan.source.engine, &sources),
                (plan.target.engine, &targets),
            ];
            let [source, mut target] = sides.map(|(engine, tables)| {
                let (before, after, origins) = tables[at];
                let before = with_renamed_references(engine, before, tables);
                TableDifference::between(engine, &before, after, origins)
            });
            if plan.source.engine == plan.target.engine && plan.has_created(&self.ctx.job.spec, *no)
            {
                add_counter_changes(&source, after, &mut target);
            }
            changes.insert(
                *no,
                Ok(PlannedChange {
                    after: after.clone(),
                    source,
                    target,
                }),
            );
        }
        Ok(changes)
    }

    fn plan_tables(&mut self, state: &SchemaState) -> BTreeMap<TableNo, Result<TablePlan>> {
        // Planning takes time in proportion to all tables, so only a failure separates them.
        let mut batches = vec![Vec::from_iter(self.definitions.keys().copied())];
        let mut planned = BTreeMap::new();
        while let Some(batch) = batches.pop().filter(|batch| !batch.is_empty()) {
            let tables = Vec::from_iter(batch.iter().map(|no| &self.definitions[no]));
            match self.build(&tables, None, &self.others) {
                Ok(plan) => {
                    self.objects = plan.objects;
                    for (no, mapped) in batch.into_iter().zip(plan.tables) {
                        let checked = self.ensure_hidden_in_place(no, &mapped);
                        planned.insert(
                            no,
                            checked.and_then(|()| self.keep_own_definition(no, mapped, state)),
                        );
                    }
                }
                Err(error) if batch.len() == 1 => _ = planned.insert(batch[0], Err(error)),
                Err(_) => batches.extend(batch.chunks(batch.len() / 2).map(<[TableNo]>::to_vec)),
            }
        }
        planned
    }

    /// Fails if altering a table to the `mapped` plan could reveal hidden data: in a new column that no
    /// rule names, or in the rows that were copied before the table inherited a rule.
    fn ensure_hidden_in_place(&self, no: TableNo, mapped: &TablePlan) -> Result<()> {
        if self.spec.is_reverse() {
            return Ok(());
        }
        let (before, origins) = (&self.plans[no.0 as usize], &self.trace.changed[&no].origins);
        let hides = |table: &TablePlan, name: &str| {
            let rule = table.rule.as_ref().and_then(|rule| rule.of(name));
            rule.is_some_and(ColumnRule::hides_values)
        };
        let (mut added, mut hides_more) = (Vec::new(), mapped.has_filter() && !before.has_filter());
        for column in &mapped.source.columns {
            let is_hidden = hides(mapped, &column.name);
            match old_name(origins, &column.name) {
                Some(old) => hides_more |= is_hidden && !hides(before, old),
                None => added.extend(Some(column).filter(|_| !is_hidden)),
            }
        }
        if hides_more {
            let what = "its rule now hides data that was already copied";
            return Err(Error::permanent(Code::SchemaDrift, what));
        }
        let stated = self
            .spec
            .rule_of(&mapped.source)
            .or(self.spec.rule_of(&before.source));
        ensure_columns_named(before, stated, added.into_iter())
    }

    /// Returns the `mapped` plan, with the parts of an existing target table's own definition that the
    /// source's change does not concern.
    fn keep_own_definition(
        &self,
        no: TableNo,
        mut mapped: TablePlan,
        state: &SchemaState,
    ) -> Result<TablePlan> {
        let (plan, spec) = (self.ctx.plan()?, &self.ctx.job.spec);
        let (before, engine) = (&self.plans[no.0 as usize], plan.target.engine);
        mapped.split = before.split.without_bounds();
        if before.form == CellForm::Native || plan.has_created(spec, no) {
            return Ok(mapped);
        }
        let old = self
            .build(&[&before.source], None, self.plans)?
            .tables
            .remove(0);
        let mut own = before.target.clone();
        set_constraints(&mut own, state.held_back(no), true);
        if TableDifference::by_name(engine, &own, &old.target).is_empty() {
            return Ok(mapped);
        }
        let origins = target_origins(self.ctx, &old, &mapped, &self.trace.changed[&no])?;
        let mut target = patched_definition(engine, &own, &old.target, &mapped.target, &origins);
        let planned = self.plan_onto(no, &target)?;
        // A changed default was mapped for the default type, which may need another conversion.
        for (column, new) in target.columns.iter_mut().zip(&mapped.target.columns) {
            let earlier = old_name(&origins, &new.name).and_then(|name| old.target.column(name));
            if earlier.is_some_and(|column| column.default != new.default)
                && let Some(default) = planned.converted_default(plan.source.engine, &column.name)
            {
                column.default = Some(default);
            }
        }
        Ok(TablePlan { target, ..planned })
    }

    /// Plans a table for the column types of an `existing` target table.
    pub(crate) fn plan_onto(&self, no: TableNo, existing: &TableSchema) -> Result<TablePlan> {
        let mut plan = self.build(&[&self.definitions[&no]], Some(existing), &self.others)?;
        let split = self.plans[no.0 as usize].split.without_bounds();
        Ok(TablePlan {
            split,
            ..plan.tables.remove(0)
        })
    }

    fn build(
        &self,
        tables: &[&TableSchema],
        existing: Option<&TableSchema>,
        others: &[TablePlan],
    ) -> Result<Plan> {
        let plan = self.ctx.plan()?;
        let inspected = tables.iter().map(|table| InspectedTable {
            schema: TableSchema::clone(table),
            key: KeySample::default(),
        });
        let has_objects = !plan.strategy.ports_objects && plan.source.engine == plan.target.engine;
        // On another engine, tables bring the constraints of their domains, and their sequences.
        let objects = self.trace.objects.iter();
        let objects =
            objects.filter(|object| has_objects || ["domain", "sequence"].contains(&&*object.kind));
        let catalog = Catalog {
            source: plan.source.clone(),
            target: plan.target.clone(),
            tables: inspected.collect(),
            objects: objects.cloned().collect(),
            mark: None,
            log: Some(CdcAvailability::Usable),
            there: existing.map(|table| {
                Box::new(ExistingObjects {
                    tables: vec![table.clone()],
                    objects: Vec::new(),
                })
            }),
            notes: Vec::new(),
            servers: None,
            findings: Default::default(),
        };
        let built =
            plan::build_plan_among(catalog, &self.spec, 0, 1, others).map_err(Error::refused)?;
        if built.tables.len() != tables.len() {
            return Err(Error::permanent(Code::Internal, "planning omitted a table"));
        }
        Ok(built)
    }
}

/// Adds the changed options of sequences, which the target's definition does not show if the table is
/// created from its column list.
fn add_counter_changes(source: &TableDifference, after: &TablePlan, target: &mut TableDifference) {
    for change in &source.changes {
        if let TableChange::AutoIncrement(name) = change
            && let Some(column) = after
                .target_column(name)
                .filter(|column| column.auto_increment)
        {
            let change = TableChange::AutoIncrement(column.name.clone());
            if !target.changes.contains(&change) {
                target.changes.push(change);
            }
        }
    }
}

/// Returns the table's rule for its new names. A column that takes a name with a rule gets that rule,
/// unless it brings its own. A rename by the name rule does not count as that.
fn carried_rule(
    spec: &JobSpec,
    before: &TablePlan,
    now: &TableSchema,
    origins: &ColumnOrigins,
) -> Option<TableRule> {
    let rule = before.rule.as_ref()?;
    let declared = spec.rule_of(now).or(spec.rule_of(&before.source));
    let is_own = |change: &&ColumnRule| {
        !naming::is_rule_rename(spec, change)
            || declared.is_some_and(|rule| rule.of(&change.column).is_some())
    };
    let mut columns = Vec::new();
    for name in now.columns.iter().map(|column| &column.name) {
        let old = old_name(origins, name);
        let found = old
            .and_then(|old| rule.of(old))
            .filter(is_own)
            .or(rule.of(name))
            .or_else(|| declared?.of(name));
        columns.extend(found.map(|rule| ColumnRule {
            column: name.clone(),
            rename: naming::carried_rename(spec, rule.rename.as_deref(), &rule.column, name),
            ..rule.clone()
        }));
    }
    Some(TableRule {
        table: now.full_name(),
        rename: naming::carried_rename(
            spec,
            rule.rename.as_deref(),
            &before.source.name,
            &now.name,
        ),
        columns,
        ..rule.clone()
    })
}

/// Returns the earlier name of a column, unless it was added.
pub(crate) fn old_name<'o>(origins: &'o ColumnOrigins, new: &str) -> Option<&'o str> {
    match origins.get(new)? {
        ColumnOrigin::Kept(old) => Some(old),
        _ => None,
    }
}

/// Returns the current name of a column, unless it was dropped.
pub(crate) fn new_name<'o>(origins: &'o ColumnOrigins, old: &str) -> Option<&'o str> {
    origins
        .keys()
        .map(String::as_str)
        .find(|new| old_name(origins, new) == Some(old))
}

/// Translates the origins of the source's columns to those of the target's.
fn target_origins(
    ctx: &TaskContext,
    before: &TablePlan,
    after: &TablePlan,
    traced: &TableTrace,
) -> Result<ColumnOrigins> {
    let transform = compile_transform(ctx, after)?;
    // Computed columns have no source column.
    let mut origins = origins_by_name(&before.target, &after.target);
    for inspected in traced.definition.iter().flat_map(|table| &table.columns) {
        let Some(target) = after.target_column(&inspected.name) else {
            continue;
        };
        let old =
            old_name(&traced.origins, &inspected.name).and_then(|old| before.target_column(old));
        let origin = match (old, traced.origins.get(&inspected.name)) {
            (Some(old), _) => ColumnOrigin::Kept(old.name.clone()),
            _ if target.generated.is_some() => ColumnOrigin::Added(Backfill::Null),
            (None, Some(ColumnOrigin::Added(backfill))) if inspected.generated.is_none() => {
                let converted =
                    convert_backfill(after, transform.as_ref(), &inspected.name, backfill);
                ColumnOrigin::Added(converted.unwrap_or(Backfill::Unknown))
            }
            _ => ColumnOrigin::Added(Backfill::Unknown),
        };
        origins.insert(target.name.clone(), origin);
    }
    Ok(origins)
}

/// Applies a column's rule and conversion to its backfill. Returns `None` if they reject the value.
fn convert_backfill(
    table: &TablePlan,
    transform: Option<&Transform>,
    column: &str,
    backfill: &Backfill,
) -> Option<Backfill> {
    let (Some(transform), Backfill::Value(cell)) = (transform, backfill) else {
        return Some(backfill.clone());
    };
    let row: OwnedRow = table
        .source
        .copied_columns()
        .map(|copied| (copied.name == column).then(|| Box::from(cell.as_slice())))
        .collect();
    let output = transform.place_of(row.iter().position(Option::is_some)? as u32)? as usize;
    let converted = transform.key(&row, &[output]).ok()?;
    Some(
        converted[output]
            .as_deref()
            .map_or(Backfill::Null, |cell| Backfill::Value(cell.to_vec())),
    )
}
