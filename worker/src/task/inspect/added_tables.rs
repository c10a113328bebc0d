//! Protects existing target tables from tables that are new to a running job, because the source
//! created them or the user added them. A reload replaces any target table of the same name, which
//! is right only for a table that the job already replicates and that the user has not partitioned.

use std::collections::BTreeSet;

use common::base::error_code::{Code, Failure};
use common::base::id::TableNo;
use common::plan::{Plan, TablePlan, naming};
use common::schema::{TableRef, TableSchema};
use common::spec::job::{JobSpec, TargetMode};
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Connector, Error, Result, TargetTableState};

use crate::runtime::loaded_job::PlanScope;
use crate::runtime::work_unit_context::TaskContext;

/// Fails if the job is a reload, and one of its `tables` is new to the parent job but has rows on
/// the target, unless the target mode permits deleting them. If the job can adopt an existing
/// table instead, the failure names that table, and the leader restarts the reload in place.
pub async fn ensure_absent_from_target(
    ctx: &TaskContext,
    target: &dyn Connector,
    tables: &[TableSchema],
) -> Result<()> {
    let spec = &ctx.job.spec;
    let Some(reload) = &spec.reload else {
        return Ok(());
    };
    let contexts = &ctx.shared.contexts;
    let parent = contexts
        .get(reload.of, &reload.uid, 0, &PlanScope::Whole)
        .await?;
    let keeps_rows = !parent.spec.is_destructive();
    // The cached plan may lack the tables of earlier reloads.
    let checkpoint = target.writable()?.follow_mark(&reload.uid).await?;
    let Some(plan) = parent
        .with_altered(&checkpoint.unwrap_or_default().altered)
        .plan
    else {
        return Err(Error::transient(
            Code::Internal,
            "the parent job has no plan",
        ));
    };
    ensure_definitions_survive(target, &plan, (&parent.spec, &reload.gone), tables).await?;
    let known: BTreeSet<String> = plan.tables.iter().map(|it| it.source.full_name()).collect();
    if spec.staging().is_none() {
        return ensure_all_new(tables, &known);
    }
    let replaces = parent.spec.target_mode == TargetMode::Recreate && !spec.has_added_tables;
    let adopts = plan.strategy.syncs_tables && !parent.spec.mirrors_schema() && !replaces;
    let added = tables.iter().filter(|it| !known.contains(&it.full_name()));
    let (from, to) = (plan.source.engine, plan.target.engine);
    let names: Vec<TableRef> = added
        .map(|table| naming::target_table_ref(spec, table, from, to))
        .collect();
    if names.is_empty() {
        return Ok(());
    }
    let copies = names_of_copies(&plan, &names);
    let states = target.writable()?.occupied(&names).await?;
    let existing: Vec<String> = { names.iter().zip(states) }
        .filter(|(name, state)| match state {
            TargetTableState::Absent => false,
            _ if adopts && !copies.contains(*name) => true,
            TargetTableState::Empty => spec.has_added_tables,
            TargetTableState::HoldsRows => spec.has_added_tables || keeps_rows,
        })
        .map(|(name, _)| name.to_string())
        .collect();
    if existing.is_empty() {
        return Ok(());
    }
    let what = format!(
        "the target already has its own table {}, which was left unchanged",
        format_name_list(&existing)
    );
    let mut error = Error::permanent(Code::TargetNotEmpty, what);
    let fix = "drop or rename these tables on the target, and then reload them";
    error.failure.fixes.push(fix.to_owned());
    error.failure.table = existing
        .first()
        .filter(|_| adopts && copies.is_empty())
        .cloned();
    Err(error)
}

/// Returns the `names` under which the target finds the job's copy of another source table, as after
/// a rename that changes only case. Such a copy must not be adopted.
fn names_of_copies(plan: &Plan, names: &[TableRef]) -> BTreeSet<TableRef> {
    let rules = &plan.target.engine.facts().names;
    let folded = |it: &TableRef| {
        (
            it.schema.clone(),
            rules.folded_table(&it.name, plan.target.folds_names),
        )
    };
    let planned = BTreeSet::from_iter(plan.tables.iter().map(|it| folded(&it.target.place())));
    names
        .iter()
        .filter(|it| planned.contains(&folded(it)))
        .cloned()
        .collect()
}

/// Fails if reloading `tables` would replace a table that is partitioned only on the target, or an
/// original table by a translated one. The source has dropped the tables in `gone`.
async fn ensure_definitions_survive(
    target: &dyn Connector,
    plan: &Plan,
    (spec, gone): (&JobSpec, &BTreeSet<String>),
    tables: &[TableSchema],
) -> Result<()> {
    let reloaded: BTreeSet<TableRef> = tables.iter().map(TableSchema::place).collect();
    let is_kept = |(no, table): &(TableNo, &TablePlan)| {
        let is_original = spec.translates_schema()
            && !plan.has_created(spec, *no)
            && !gone.contains(&table.source.full_name());
        (is_original || table.has_partitioned_target()) && reloaded.contains(&table.source.place())
    };
    let kept = (0u32..).map(TableNo).zip(&plan.tables).filter(is_kept);
    let names = Vec::from_iter(kept.map(|(_, table)| table.target.place()));
    if names.is_empty() {
        return Ok(());
    }
    let states = target.writable()?.occupied(&names).await?;
    let existing: Vec<String> = names
        .iter()
        .zip(states)
        .filter(|(_, state)| *state != TargetTableState::Absent)
        .map(|(name, _)| name.to_string())
        .collect();
    if existing.is_empty() {
        return Ok(());
    }
    if spec.translates_schema() {
        let what = format!(
            "a reload would replace the original definition of {} with a translated one",
            format_name_list(&existing)
        );
        let fix = "drop the table on the inactive side, and then reload it";
        return Err(Error::refused(
            Failure::new(Code::UnsupportedTable, what).fix(fix),
        ));
    }
    let what = format!(
        "a reload would replace the partitioned target table {} with an unpartitioned one",
        format_name_list(&existing)
    );
    let mut error = Error::permanent(Code::UnsupportedTable, what);
    error.failure = error.failure
.fix("to keep the partitions, alter the table as needed and start a new job with --target-mode truncate")
.fix("or drop the table on the target, and then reload it");
    Err(error)
}

/// A reload that works in place must not write the `known` tables of its parent job.
fn ensure_all_new(tables: &[TableSchema], known: &BTreeSet<String>) -> Result<()> {
    let Some(name) = tables
        .iter()
        .map(TableSchema::full_name)
        .find(|it| known.contains(it))
    else {
        return Ok(());
    };
    let what = format!(
        "the added tables exist on the target and include {name}, which the job already replicates"
    );
    Err(Error::permanent(Code::TargetNotEmpty, what))
}
