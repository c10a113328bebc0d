//! Protects existing target tables from tables that are new to a running job, because the source
//! created them or the user added them. A reload replaces any target table of the same name, which
//! is right only for a table that the job already replicates and that the user has not defined.

use std::collections::BTreeSet;
use std::sync::Arc;

use common::base::error_code::{Code, Failure};
use common::base::id::TableNo;
use common::plan::{Plan, TablePlan, naming};
use common::schema::table_index::TableIndex;
use common::schema::{TableRef, TableSchema};
use common::spec::job::{JobSpec, ReloadSpec, TargetMode};
use common::spec::transform_rules::InheritedRule;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Connector, Error, Result, TargetTableState};

use crate::runtime::loaded_job::PlanScope;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::{ensure_columns_named, ensure_hidden_by_name, ensure_target_fits};
use crate::task::verify::schema_check::load_checkpoint;

/// Fails if the job is a reload, and one of its `tables` is new to the parent job but has rows on
/// the target, unless the target mode permits deleting them. If the job can adopt an existing
/// table instead, the failure names that table, and the leader restarts the reload in place.
pub(crate) async fn ensure_absent_from_target(
    ctx: &TaskContext,
    target: &dyn Connector,
    tables: &[TableSchema],
    inherited: &[InheritedRule],
) -> Result<()> {
    let spec = &ctx.job.spec;
    let Some(reload) = spec.reload() else {
        return Ok(());
    };
    let (parent_ctx, suspended) = Box::pin(parent_context(ctx, target, reload)).await?;
    let (parent, plan) = (&parent_ctx.job, parent_ctx.plan()?);
    let effective = spec.inherit(inherited);
    Box::pin(ensure_rules_apply(&effective, reload, &parent_ctx, tables)).await?;
    let keeps_rows = !parent.spec.is_destructive();
    let known = BTreeSet::from_iter(plan.tables.iter().map(|table| table.source.full_name()));
    if spec.staging().is_none() {
        let idle = suspended
            .into_iter()
            .filter(|no| (no.0 as usize) < plan.tables.len() && !parent.spec.shares_tables());
        return ensure_all_new(tables, &(&known - &plan.source_names(idle)));
    }
    Box::pin(ensure_definitions_survive(
        &parent_ctx,
        target,
        &reload.gone,
        tables,
    ))
    .await?;
    let replaces = parent.spec.target_mode == TargetMode::Recreate && !spec.has_added_tables;
    let adopts = !parent.spec.mirrors_schema() && !replaces;
    let added = tables
        .iter()
        .filter(|table| !known.contains(&table.full_name()));
    let (from, to) = (plan.source.engine, plan.target.engine);
    let names: Vec<TableRef> = added
        .map(|table| naming::target_table_ref(spec, table, from, to))
        .collect();
    if names.is_empty() {
        return Ok(());
    }
    let copies = names_of_copies(plan, &names);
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

/// Fails if one of the reload's `tables` may hold data that the `parent` job hides under another name.
async fn ensure_rules_apply(
    spec: &JobSpec,
    reload: &ReloadSpec,
    parent: &TaskContext,
    tables: &[TableSchema],
) -> Result<()> {
    let plans = &parent.plan()?.tables;
    if parent.job.spec.is_reverse() || !plans.iter().any(TablePlan::hides_data) {
        return Ok(());
    }
    let (source, mut selection) = (parent.source()?, spec.clone());
    selection.include.clone_from(&reload.within);
    let listed = source.source_tables(&parent.job.spec).await?;
    let apart = load_checkpoint(parent).await?.apart;
    ensure_hidden_by_name(&selection, plans, &apart, &listed, &Vec::from_iter(tables))?;
    let tables = TableIndex::new(tables);
    for plan in plans {
        if let Some(now) = tables.get(&plan.source.schema, &plan.source.name) {
            let added = now
                .columns
                .iter()
                .filter(|column| plan.source.column(&column.name).is_none() && !column.is_implicit);
            ensure_columns_named(plan, spec.rule_of(now), added)?;
        }
    }
    Ok(())
}

/// Returns the task's context with the current plan of the reload's parent, and the tables that the
/// parent has suspended.
async fn parent_context(
    ctx: &TaskContext,
    target: &dyn Connector,
    reload: &ReloadSpec,
) -> Result<(TaskContext, BTreeSet<TableNo>)> {
    let (contexts, id, whole) = (&ctx.shared.contexts, reload.of, PlanScope::Whole);
    let cached = contexts.get(id, &reload.uid, 0, &whole).await?;
    let current = contexts.fetch_current(id, &cached).await?;
    let parent = contexts
        .get(id, &reload.uid, current.revision, &whole)
        .await?;
    let checkpoint = target.writable()?.checkpoint(&reload.uid).await?;
    let job = Arc::new(parent.with_altered(&checkpoint.unwrap_or_default().altered));
    Ok((TaskContext { job, ..ctx.clone() }, current.suspended_tables))
}

/// Returns the `names` under which the target finds the job's copy of another source table, as after
/// a rename that changes only case. Such a copy must not be adopted.
fn names_of_copies(plan: &Plan, names: &[TableRef]) -> BTreeSet<TableRef> {
    let rules = &plan.target.engine.facts().names;
    let folded = |table: &TableRef| {
        (
            table.schema.clone(),
            rules.folded_table(&table.name, plan.target.folds_names),
        )
    };
    let planned = BTreeSet::from_iter(
        plan.tables
            .iter()
            .map(|table| folded(&table.target.place())),
    );
    names
        .iter()
        .filter(|name| planned.contains(&folded(name)))
        .cloned()
        .collect()
}

/// Fails if a swap of `tables` would replace a definition that the `parent` job must keep. If the
/// rows can be reloaded in place, the failure names a table. The source has dropped those in `gone`.
async fn ensure_definitions_survive(
    parent: &TaskContext,
    target: &dyn Connector,
    gone: &BTreeSet<String>,
    tables: &[TableSchema],
) -> Result<()> {
    let (plan, spec) = (parent.plan()?, &parent.job.spec);
    let (reloaded, mut kept) = (
        TableIndex::new(tables),
        Vec::<(TableNo, &TableSchema)>::new(),
    );
    for (no, table) in (0u32..).map(TableNo).zip(&plan.tables) {
        let source = &table.source;
        // The swap refuses the tables that are exempt from mirroring.
        let is_replaced = plan.may_rebuild(spec, no)
            || table.is_exempt_from_mirroring(spec)
            || (spec.translates_schema()
                && gone.contains(&source.full_name())
                && !table.has_partitioned_target());
        let now = reloaded
            .get(&source.schema, &source.name)
            .filter(|_| !is_replaced);
        kept.extend(now.map(|now| (no, now)));
    }
    if !kept.is_empty() {
        let names = Vec::from_iter(kept.iter().map(|(no, _)| plan.table(*no).target.place()));
        let mut states = target.writable()?.occupied(&names).await?.into_iter();
        kept.retain(|_| states.next() != Some(TargetTableState::Absent));
    }
    if kept.is_empty() {
        return Ok(());
    }
    let names = Vec::from_iter(kept.iter().map(|(_, now)| now.full_name()));
    let what = format!(
        "a reload would replace the original definition of {}",
        format_name_list(&names)
    );
    if spec.is_reverse() {
        let fix = "drop the table on the inactive side, and then reload it";
        return Err(Error::refused(
            Failure::new(Code::UnsupportedTable, what).fix(fix),
        ));
    }
    Box::pin(ensure_target_fits(parent, &kept)).await?;
    let mut failure = Failure::new(Code::TargetNotEmpty, what)
        .fix("drop the table on the target, and then reload it");
    failure.table = names.into_iter().next();
    Err(Error::refused(failure))
}

/// A reload that works in place must not write the `known` tables of its parent job.
fn ensure_all_new(tables: &[TableSchema], known: &BTreeSet<String>) -> Result<()> {
    let Some(name) = tables
        .iter()
        .map(TableSchema::full_name)
        .find(|name| known.contains(name))
    else {
        return Ok(());
    };
    let what =
        format!("the tables to rewrite in place include {name}, which the job already replicates");
    Err(Error::permanent(Code::TargetNotEmpty, what))
}
