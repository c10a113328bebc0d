//! Builds the result of `sterna plan`: the plan and all of its blocking problems.
//!
//! If the job would be refused, a partial plan is built instead, first by assuming that every loss
//! is accepted, then by leaving out the tables that cannot be planned.

use std::collections::BTreeSet;

use common::base::error_code::Failure;
use common::cdc::FollowMode;
use common::cutover::reverse_replication_plan;
use common::plan::loss_acceptance::LossAcceptance;
use common::plan::preflight_result::Check;
use common::plan::{Plan, TablePlan, build_plan};
use common::schema::inventory::Inventory;
use common::schema::{Catalog, InspectedTable};
use common::spec::job::JobSpec;
use worker::preflight::plan_preview::Preview;

/// Seed for planning. The displayed table splits are the same for any seed.
const SEED: u64 = 0;

/// A plan with its problems, warnings and DDL, ready to be printed.
pub struct PlanReport {
    /// The plan. If there are `problems`, it may be partial, and a real job would be refused.
    pub plan: Option<Plan>,
    pub problems: Vec<Failure>,
    /// Preflight checks that produced a warning.
    pub warnings: Vec<Check>,
    /// One note for each source object or property that will not be migrated.
    pub not_migrated: Vec<String>,
    pub inventory: Inventory,
    /// Notes about `--accept` entries that no column needs, which may be misspelled.
    pub unused_accepts: Vec<String>,
    /// Source tables that could not be planned because of the `problems`.
    pub unplanned: Vec<String>,
    /// The check of whether reverse replication will work after a cutover.
    pub failback_check: Option<Check>,
    pub ddl: Vec<String>,
}

impl PlanReport {
    pub fn from_preview(seen: Preview, spec: &JobSpec, slots: u32) -> PlanReport {
        let Preview {
            mut catalog,
            target_notes,
            mut problems,
            warnings,
        } = seen;
        // A job always identifies its servers, and is planned with a spool only then.
        catalog.servers.get_or_insert_default();
        let mut left = catalog.notes.clone();
        left.retain(|note| !target_notes.contains(note));
        catalog.findings.inventory.render_notes(&mut left);
        let names: Vec<String> = { catalog.tables.iter() }
            .map(|table| table.schema.full_name())
            .collect();
        let planned = match build_plan(catalog.clone(), spec, SEED, slots) {
            Ok(plan) => Some(plan),
            Err(failure) => {
                problems.push(failure);
                best_effort_plan(catalog, spec, slots)
            }
        };
        let ported = planned.iter().flat_map(|plan| &plan.ported);
        left.extend(ported.filter_map(|object| object.note()));
        let inventory = planned.as_ref().map(Plan::inventory).unwrap_or_default();
        problems.extend(inventory.require_acceptance(spec).err());
        let tables = planned.iter().flat_map(|plan| &plan.tables);
        let planned_names: BTreeSet<String> =
            tables.map(|table| table.source.full_name()).collect();
        let unplanned = names
            .into_iter()
            .filter(|name| !planned_names.contains(name))
            .collect();
        let valid_plan = planned.as_ref().filter(|_| problems.is_empty());
        PlanReport {
            failback_check: valid_plan.and_then(|plan| check_failback(plan, spec)),
            unplanned,
            unused_accepts: find_unused_accepts(planned.as_ref(), spec),
            plan: planned,
            problems,
            warnings,
            not_migrated: left,
            inventory,
            ddl: Vec::new(),
        }
    }

    /// Returns the plan's notes, except those about objects that are not migrated.
    pub fn notes(&self) -> Vec<&str> {
        let notes = self.plan.iter().flat_map(|plan| &plan.notes);
        let others = notes.filter(|note| !self.not_migrated.contains(note));
        others
            .chain(&self.unused_accepts)
            .map(String::as_str)
            .collect()
    }

    /// Combines all problems into one error with the code of the first. Returns `None` if there are
    /// no problems.
    pub fn combined_failure(&self) -> Option<Failure> {
        let (first, others) = self.problems.split_first()?;
        if others.is_empty() {
            return Some(first.clone());
        }
        let line = |problem: &Failure| format!("{}: {}", problem.code.title(), problem.what);
        let fixes = |problem: &Failure| {
            if problem.fixes.is_empty() {
                vec![problem.code.fix().to_owned()]
            } else {
                problem.fixes.clone()
            }
        };
        let what: Vec<String> = self.problems.iter().map(line).collect();
        let mut all = Failure::new(first.code, what.join("\n"));
        all.fixes = self.problems.iter().flat_map(fixes).collect();
        Some(all)
    }
}

/// Checks reverse replication for a CDC job that converts or transforms rows. Returns `None` if
/// rows are copied unchanged.
fn check_failback(plan: &Plan, spec: &JobSpec) -> Option<Check> {
    let requested = plan.follow == FollowMode::Live && spec.cutover.reverse;
    let sides = [&plan.source, &plan.target];
    let archived = sides.iter().any(|side| side.archive.is_some());
    (requested && !archived && reverse_replication_plan::converts_rows(plan))
        .then(|| reverse_replication_plan::predict_reverse_check(spec, plan))
}

fn find_unused_accepts(plan: Option<&Plan>, spec: &JobSpec) -> Vec<String> {
    let Some(plan) = plan else {
        return Vec::new();
    };
    let inventory = plan.inventory();
    let is_needed = |accepted: &&LossAcceptance| {
        if accepted.is_omission() {
            return inventory.omitted().any(|item| accepted.covers_item(item));
        }
        plan.tables.iter().any(|table| {
            let name = table.source.full_name();
            let mut columns = table.columns.iter().zip(source_column_names(table));
            columns.any(|(verdict, source)| {
                let mut losses = verdict.losses.iter();
                losses.any(|one| accepted.covers(one.loss, &name, &source))
            })
        })
    };
    let idle = spec.accept.iter().filter(|acceptance| {
        (acceptance.is_conversion() || acceptance.is_omission()) && !is_needed(acceptance)
    });
    idle.map(|accepted| {
        let noun = if accepted.is_omission() {
            "item"
        } else {
            "column"
        };
        format!("{accepted} is accepted, but no {noun} in the plan needs it")
    })
    .collect()
}

/// Plans as much as possible by assuming that every loss is accepted, then marks only the losses
/// that the job really accepts.
fn best_effort_plan(catalog: Catalog, spec: &JobSpec, slots: u32) -> Option<Plan> {
    let lenient = spec.accepting_all();
    let all = build_plan(catalog.clone(), &lenient, SEED, slots).ok();
    let mut found = all.or_else(|| plan_valid_tables(catalog, &lenient, slots))?;
    for table in &mut found.tables {
        let name = table.source.full_name();
        let sources = source_column_names(table);
        for (verdict, source) in table.columns.iter_mut().zip(sources) {
            for loss in &mut verdict.losses {
                let mut accepted = spec.accept.iter();
                loss.accepted = accepted.any(|one| one.covers(loss.loss, &name, &source));
            }
        }
    }
    Some(found)
}

/// Returns the source column name for each of the table's column mappings. Computed columns keep
/// their own name.
pub fn source_column_names(table: &TablePlan) -> Vec<String> {
    let columns = table.columns.iter();
    columns
        .map(|verdict| table.source_name(&verdict.column).to_owned())
        .collect()
}

/// Plans only the tables that can be planned individually, each with its own transformation rule.
fn plan_valid_tables(mut catalog: Catalog, spec: &JobSpec, slots: u32) -> Option<Plan> {
    let tables = std::mem::take(&mut catalog.tables);
    let ruled = |tables: &[InspectedTable]| {
        let mut spec = spec.clone();
        let names: Vec<String> = { tables.iter() }
            .map(|table| table.schema.full_name())
            .collect();
        spec.rules
            .retain(|rule| rule.is_shard_rule() || names.contains(&rule.table));
        spec
    };
    let alone = |table: &InspectedTable| {
        let single = Catalog {
            tables: vec![table.clone()],
            objects: Vec::new(),
            findings: Default::default(),
            ..catalog.clone()
        };
        build_plan(single, &ruled(std::slice::from_ref(table)), SEED, slots).is_ok()
    };
    let fit: Vec<InspectedTable> = tables.into_iter().filter(|table| alone(table)).collect();
    if fit.is_empty() {
        return None;
    }
    let spec = ruled(&fit);
    let fitting = Catalog {
        tables: fit,
        ..catalog
    };
    build_plan(fitting, &spec, SEED, slots).ok()
}
