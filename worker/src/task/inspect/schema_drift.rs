//! Detects source tables that were altered, renamed or dropped after the job was planned, either to
//! explain a failure or as an explicit catalog check.

use std::collections::BTreeMap;

use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::TableNo;
use common::base::remedy::{Action, Remedy};
use common::cdc::{FollowMode, UnreplicatedTables};
use common::plan::{Plan, TablePlan, mapping};
use common::schema::difference::{TableChange, TableDifference, are_same_objects};
use common::schema::{Engine, TableSchema};
use common::spec::job::DriftMode;
use connector_base::{Error, Inspection, Result, Role};

use crate::runtime::work_unit_context::TaskContext;

/// Replaces a permanent error with a specific one if the table was altered after planning, or if
/// two partitions read the same unique value at different times. Both causes produce many different
/// server errors. With CDC, only this table needs a sync or a reload.
pub(crate) async fn explain_table_error(
    ctx: &TaskContext,
    plan: &TablePlan,
    error: Error,
    is_duplicate: bool,
) -> Error {
    let Ok(source) = ctx.source() else {
        return error;
    };
    if error.class != ErrorClass::Permanent {
        return error;
    }
    let Ok(seen) = source.inspect(Role::Source, &ctx.job.spec).await else {
        return error;
    };
    let name = plan.source.full_name();
    let mut tables = seen.tables.iter();
    let follows = ctx.plan().is_ok_and(|plan| plan.follow != FollowMode::Off);
    // The source has the same unique key and values are copied unchanged, so the two rows never
    // existed there at the same time.
    let has_moved = is_duplicate
        && follows
        && ctx.job.spec.makes_tables()
        // A server gets the unique keys of a new table only after the copy.
        && ctx.plan().is_ok_and(|job_plan| job_plan.target.engine.facts().is_file && !TableDifference::by_name(job_plan.target.engine, &plan.source, &plan.target).changes_layout())
        && plan.shaped.is_none();
    let now = tables.find(|table| table.full_name() == name);
    let what = match now.map(|now| difference_from_plan(ctx, plan, now).unwrap_or_default()) {
        Some(found) if found.changes.contains(&TableChange::PrimaryKey) => {
            "had its primary key changed"
        }
        Some(found) if found.has(TableChange::admits_other_rows) => "was altered",
        Some(_) if is_duplicate && syncs_after_duplicate(ctx, plan) => {
            let mut failure = Failure::new(Code::ReplayMismatch, error.failure.what);
            failure.table = Some(name);
            return Error::refused(failure);
        }
        Some(_) if has_moved => "had a unique value moved to another row",
        Some(_) => return error,
        None => "was dropped or renamed",
    };
    let mut what = format!(
        "table {name} {what} after the job was planned: {}",
        error.failure.what
    );
    let failure = if follows {
        let whole = ctx.whole_plan().await;
        let others = whole
            .map(|whole| other_altered_tables(ctx, &whole, &name, &seen.tables))
            .unwrap_or_default();
        if !others.is_empty() {
            what += &format!(
                "; these tables also differ from the plan: {}",
                others.join(", ")
            );
        }
        let all = [vec![name.clone()], others].concat().join(",");
        let mut failure = Failure::new(Code::SchemaDrift, what)
            .remedy(ctx.job.spec.reload_remedy(&all))
            .remedy(Remedy::apply_drift());
        failure.table = Some(name);
        failure
    } else {
        Failure::new(Code::SourceChanged, what).remedy(Action::Recreate)
    };
    Error::refused(failure)
}

/// Returns whether a sync completes the table's copy after a duplicate key, because a unique value
/// may have moved between two partitions. If the target rejects the source's rows, the sync fails too.
fn syncs_after_duplicate(ctx: &TaskContext, table: &TablePlan) -> bool {
    let spec = &ctx.job.spec;
    ctx.plan().is_ok_and(|plan| {
        (!spec.makes_tables() || plan.target.engine.facts().is_file)
            && table.source.indexes.iter().any(|index| index.unique)
            && plan.syncs_when_stale(spec, table)
    })
}

/// Replaces a permanent error with a specific one if any planned table was altered. Used by
/// snapshot steps that involve all tables.
pub(crate) async fn explain_snapshot_error(ctx: &TaskContext, error: Error) -> Error {
    let (Ok(source), ErrorClass::Permanent) = (ctx.source(), error.class) else {
        return error;
    };
    let Ok(seen) = source.inspect(Role::Source, &ctx.job.spec).await else {
        return error;
    };
    match ensure_same_columns(ctx, &seen.tables) {
        Ok(()) => ensure_same_types(ctx, &seen.tables).err().unwrap_or(error),
        Err(changed) => Error::refused(changed.failure.remedy(Action::Recreate)),
    }
}

/// Explains an error in reading a table in a new snapshot. A job with CDC can reload that table.
pub(crate) async fn explain_reread_error(ctx: &TaskContext, table: TableNo, error: Error) -> Error {
    let follows = ctx.plan().is_ok_and(|plan| plan.follow != FollowMode::Off);
    match ctx.table(table) {
        Ok(table) if follows => Box::pin(explain_table_error(ctx, &table, error, false)).await,
        _ => Box::pin(explain_snapshot_error(ctx, error)).await,
    }
}

/// Returns the planned tables other than `name` that were dropped or whose columns changed. Empty
/// unless the job would stop for each of them in turn.
fn other_altered_tables(
    ctx: &TaskContext,
    plan: &Plan,
    name: &str,
    tables: &[TableSchema],
) -> Vec<String> {
    let spec = &ctx.job.spec;
    let stops = spec.drift == DriftMode::Stop && !spec.is_reload();
    let present = by_name(tables);
    let changed = plan.tables.iter().filter(|table| {
        let now = present.get(&table.source.full_name());
        stops
            && now.is_none_or(|now| {
                difference_from_plan(ctx, table, now)
                    .is_ok_and(|difference| difference.has(TableChange::admits_other_rows))
            })
    });
    let names = changed.map(|table| table.source.full_name());
    names
        .filter(|other| other != name && !spec.excludes(other))
        .collect()
}

/// Removes the hidden row number from a source table unless its plan has one. A table that was added
/// in place keeps the target's row numbers, unlike the other tables of its job.
pub(crate) fn omit_unplanned_row_number(planned: &TablePlan, now: &mut TableSchema) {
    if !planned
        .source
        .columns
        .iter()
        .any(|column| column.is_implicit)
    {
        now.columns.retain(|column| !column.is_implicit);
    }
}

fn by_name(tables: &[TableSchema]) -> BTreeMap<String, &TableSchema> {
    tables.iter().map(|one| (one.full_name(), one)).collect()
}

/// Compares an inspected source table with its plan, by name and without planning it again.
pub(crate) fn difference_from_plan(
    ctx: &TaskContext,
    planned: &TablePlan,
    now: &TableSchema,
) -> Result<TableDifference> {
    let (plan, mut now) = (ctx.plan()?, now.clone());
    let (from, to) = (plan.source.engine, plan.target.engine);
    omit_unplanned_row_number(planned, &mut now);
    mapping::prepare_canonical_read(&mut now, &ctx.job.spec, from, to);
    if from != to || plan.target.archive.is_some() {
        // Planning decides which generated columns the target computes.
        for column in &mut now.columns {
            column.generated = planned
                .source
                .column(&column.name)
                .and_then(|column| column.generated.clone());
        }
    }
    Ok(TableDifference::by_name(from, &planned.source, &now))
}

/// Returns true if the job's tables and objects on the source have no differences from the
/// planned ones. That saves the memory of a second plan. False is
/// inconclusive, because planning may have omitted or rewritten a definition.
pub(crate) fn is_as_planned(ctx: &TaskContext, seen: &Inspection) -> Result<bool> {
    let plan = ctx.plan()?;
    let chosen = ctx.job.spec.choose(plan.source.engine, &seen.tables);
    let tables = Vec::from_iter(
        seen.tables
            .iter()
            .filter(|table| chosen.contains(&table.full_name())),
    );
    let same_tables = tables.len() == plan.tables.len()
        && tables
            .into_iter()
            .zip(&plan.tables)
            .all(|(now, TablePlan { source, .. })| {
                TableDifference::by_name(plan.source.engine, source, now).is_empty()
            });
    let migrates_objects = plan.source.engine == plan.target.engine
        && !mapping::flavors_differ(&plan.source, &plan.target);
    let same_objects = are_same_objects(&plan.objects, &seen.objects);
    Ok(same_tables && plan.former.is_none() && (same_objects || !migrates_objects))
}

/// Fails if a planned table was dropped, or has gained or lost a column.
pub(crate) fn ensure_same_columns(ctx: &TaskContext, tables: &[TableSchema]) -> Result<()> {
    let (plan, present) = (ctx.plan()?, by_name(tables));
    for planned in plan.tables.iter().map(|table| &table.source) {
        let is_altered = present.get(&planned.full_name()).is_none_or(|now| {
            let difference = TableDifference::by_name(plan.source.engine, planned, now);
            difference.has(TableChange::adds_or_drops_column)
        });
        if is_altered {
            let what = format!(
                "table {} was altered on the source during the copy: its columns differ from \
                 the plan",
                planned.full_name()
            );
            return Err(Error::permanent(Code::SourceChanged, what));
        }
    }
    Ok(())
}

/// Fails if the type or character set of a source column differs incompatibly from the plan.
pub(crate) fn ensure_same_types(ctx: &TaskContext, tables: &[TableSchema]) -> Result<()> {
    let plan = ctx.plan()?;
    let Some((_, what)) = find_type_change(plan.source.engine, &plan.tables, tables) else {
        return Ok(());
    };
    let mut error = Error::permanent(Code::SourceChanged, what);
    error.failure = error.failure.remedy(Action::Recreate);
    Err(error)
}

/// Fails if a column type of a replicated table differs from the plan. Runs in the final
/// verification of a CDC job, because the change log may omit type changes.
pub(crate) fn ensure_replicated_types(
    ctx: &TaskContext,
    tables: &[TableSchema],
    unreplicated: &UnreplicatedTables,
) -> Result<()> {
    let spec = &ctx.job.spec;
    if spec.shares_tables() || spec.target.is_archive() {
        return ensure_same_types(ctx, tables);
    }
    let planned = (0u32..).map(TableNo).zip(&ctx.plan()?.tables);
    let followed = planned.filter(|(no, _)| !unreplicated.aside.contains_key(no));
    let engine = ctx.plan()?.source.engine;
    let Some((name, what)) = find_type_change(engine, followed.map(|(_, plan)| plan), tables)
    else {
        return Ok(());
    };
    let mut error = Error::permanent(Code::SchemaDrift, what);
    error.failure = error.failure.remedy(ctx.job.spec.reload_remedy(&name));
    Err(error)
}

/// Finds a column whose type differs from the plan, and returns its table name and an error
/// message.
///
/// Verification cannot detect such a change, because it also reads the column as the planned type.
/// For example, the bytes of a float are read as an integer, and both sides look equal.
fn find_type_change<'a>(
    engine: Engine,
    plans: impl IntoIterator<Item = &'a TablePlan>,
    tables: &[TableSchema],
) -> Option<(String, String)> {
    let present = by_name(tables);
    plans.into_iter().find_map(|plan| {
        let name = plan.source.full_name();
        let now = present.get(&name)?;
        let changes = TableDifference::by_name(engine, &plan.source, now).changes;
        let column = changes
            .iter()
            .find_map(|change| change.misread_column(&plan.source, now, plan.binary))?;
        let what = format!(
            "the type or character set of column {name}.{column} changed after the job was \
             planned: its copied values may be wrong"
        );
        Some((name, what))
    })
}
