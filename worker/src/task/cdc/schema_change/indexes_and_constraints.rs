//! Replicates changes to indexes, defaults and constraints, which do not affect how rows are read.
//!
//! Few change logs record them, so they are found in the source's catalog. The catalog is ahead of
//! the applied position, so the target immediately gets only changes that cannot reject a row: new
//! defaults, and dropped indexes and keys. New indexes and foreign keys are recorded in the
//! checkpoint and created at completion or cutover.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::{Code, Failure};
use common::base::id::TableNo;
use common::cdc::foreign_key_cascade::cascades_differ;
use common::cdc::{CdcAvailability, DriftMode, StaleCause, TableSuspension, UnreplicatedTables};
use common::cutover::schema_changes;
use common::plan::{self, Plan, TablePlan};
use common::schema::{
    CanonicalType, Catalog, CellForm, Column, ExistingObjects, InspectedTable, KeySample,
    PartitionRole, TableSchema, table_hierarchy,
};
use connector_base::Result;

use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::apply::buffer::ApplyBuffer;
use crate::task::inspect::{schema_drift, table_selection};

/// The reason shown for reloading a table that cannot be altered in place.
const REDEFINED_REASON: &str = "its constraints or defaults changed";

/// Returns whether the job replicates definition changes: it uses `--drift apply` and created the
/// target tables itself.
pub fn is_enabled(ctx: &TaskContext) -> Result<bool> {
    let spec = &ctx.job.spec;
    let is_own = spec.reload.is_none()
        && (spec.makes_tables() || spec.mirrors_schema())
        && !spec.target.is_archive();
    Ok(spec.drift == DriftMode::Apply
        && is_own
        && schema_changes::manages_target_keys(ctx.plan()?, spec))
}

/// Alters the target tables to match the source's `tables`. If `may_copy` is true, a table that
/// cannot be altered in place is suspended for a reload.
///
/// Returns whether anything changed, in which case the apply buffer must be reopened.
pub async fn sync_definitions(
    ctx: &TaskContext,
    buffer: &mut ApplyBuffer<'_>,
    tables: &[TableSchema],
    may_copy: bool,
) -> Result<bool> {
    let (mut altered, mut unreplicated) = (BTreeMap::new(), UnreplicatedTables::default());
    let mut found = find_redefined_tables(ctx, buffer, tables);
    // Alter parents first: dropping a parent's index also drops those of its partitions.
    found.sort_by_key(|(_, before, _)| before.source.member == Some(PartitionRole::Leaf));
    for (no, before, table) in found {
        if alter_in_place(ctx, buffer, no, &before, &table).await? {
            altered.insert(no, table);
        } else if may_copy {
            let why = REDEFINED_REASON.to_owned();
            unreplicated
                .aside
                .insert(no, TableSuspension { why, gone: false });
        }
    }
    if may_copy {
        for no in reparented_tables(ctx.plan()?, buffer, tables) {
            let why = "its partition bounds or parent tables changed".to_owned();
            unreplicated
                .aside
                .insert(no, TableSuspension { why, gone: false });
        }
    }
    buffer
        .table_editor()
        .record_definitions(altered, &unreplicated)
        .await
}

/// Returns the replicated tables whose partition bounds or parent tables changed. Children of a new
/// parent are omitted, because they are copied with that parent.
fn reparented_tables(
    plan: &Plan,
    buffer: &ApplyBuffer<'_>,
    tables: &[TableSchema],
) -> Vec<TableNo> {
    let (engine, plans) = (plan.source.engine, buffer.plans());
    let now = table_hierarchy::direct_parent_names(engine, tables);
    let before =
        table_hierarchy::direct_parent_names(engine, plans.iter().map(|plan| &plan.source));
    if plan.target.engine != engine || (now.is_empty() && before.is_empty()) {
        return Vec::new();
    }
    let followed: BTreeMap<String, (TableNo, &TablePlan)> = { (0u32..).map(TableNo).zip(plans) }
        .filter(|(no, _)| !buffer.checkpoint().apart.aside.contains_key(no))
        .map(|(no, plan)| (plan.source.full_name(), (no, plan)))
        .collect();
    let bounds = |table| engine.dialect().kin(table)?.bounds;
    let moved = |table| {
        let name = TableSchema::full_name(table);
        let ((no, known), parents) = (followed.get(&name)?, now.get(&name));
        let has_moved = parents != before.get(&name) || bounds(table) != bounds(&known.source);
        let mut parents = parents.into_iter().flatten();
        (has_moved && parents.all(|parent| followed.contains_key(parent))).then_some(*no)
    };
    tables.iter().filter_map(moved).collect()
}

/// Records the source's new indexes and foreign keys in the checkpoint without altering the target.
/// Returns whether anything was recorded.
pub async fn record_new_keys(
    ctx: &TaskContext,
    buffer: &mut ApplyBuffer<'_>,
    tables: &[TableSchema],
) -> Result<bool> {
    let has_more = |before: &TableSchema, now: &TableSchema| {
        let mut keys = now.foreign_keys.iter();
        let mut indexes = now.indexes.iter();
        indexes.any(|index| !before.indexes.contains(index))
            || keys.any(|key| !before.foreign_keys.contains(key))
    };
    let mut keyed = BTreeMap::new();
    for (no, before, table) in find_redefined_tables(ctx, buffer, tables) {
        // A key that was recorded earlier may have been dropped again, and must then not be
        // created.
        let has_less = buffer.checkpoint().altered.contains_key(&no)
            && has_more(&table.target, &before.target);
        let is_keyed = has_more(&before.target, &table.target) || has_less;
        if is_keyed
            && has_same_row_layout(&before.source, &table.source)
            && !lost_change_key(&before, &table)
        {
            keyed.insert(no, with_keys(before, table));
        }
    }
    buffer
        .table_editor()
        .record_definitions(keyed, &UnreplicatedTables::default())
        .await
}

/// Returns `before` with the indexes and foreign keys of `now`. Other differences are left for the
/// final schema verification to report.
pub fn with_keys(mut before: TablePlan, now: TablePlan) -> TablePlan {
    for (table, now) in [
        (&mut before.source, now.source),
        (&mut before.target, now.target),
    ] {
        (table.indexes, table.foreign_keys) = (now.indexes, now.foreign_keys);
    }
    before
}

/// Alters the target table in place. Returns false if the table must be reloaded instead.
pub async fn alter_in_place(
    ctx: &TaskContext,
    buffer: &mut ApplyBuffer<'_>,
    no: TableNo,
    before: &TablePlan,
    table: &TablePlan,
) -> Result<bool> {
    // Without a primary key, CDC identifies rows by a unique key.
    let lost_key = lost_change_key(before, table)
        || (table.source.primary_key.is_empty()
            && dropped_unique_key(&before.source, &table.source));
    // The target type can change on its own, for example if it lists enum values.
    let is_retyped = |old: &Column| {
        let now = table.target.column(&old.name);
        now.is_some_and(|now| now.native_type != old.native_type)
    };
    let is_stale = cascades_differ(&before.source, &table.source)
        && !ctx.source()?.followable()?.logs_cascades().await?;
    if lost_key
        || (is_stale && !ctx.plan()?.syncs_when_stale(&ctx.job.spec, table))
        || before.target.columns.iter().any(is_retyped)
        || !has_same_constraints(&before.source, &table.source)
    {
        return Ok(false);
    }
    let is_done = buffer.table_editor().try_alter(ctx, before, table).await?;
    if is_done && is_stale {
        let stale = TableSuspension::stale(StaleCause::ChangedCascade, REDEFINED_REASON);
        buffer.checkpoints.pending.apart.aside.insert(no, stale);
    }
    Ok(is_done)
}

/// Returns the old and new plans of replicated tables whose columns are unchanged but whose
/// indexes, defaults or constraints differ.
fn find_redefined_tables(
    ctx: &TaskContext,
    buffer: &ApplyBuffer<'_>,
    tables: &[TableSchema],
) -> Vec<(TableNo, TablePlan, TablePlan)> {
    let present: BTreeMap<String, &TableSchema> = { tables.iter() }
        .map(|table| (table.full_name(), table))
        .collect();
    let planned: BTreeSet<String> = buffer
        .plans()
        .iter()
        .map(|plan| plan.source.name.to_lowercase())
        .collect();
    let redefined = |(no, before): (TableNo, &TablePlan)| {
        let present = present.get(&before.source.full_name())?;
        let mut copied = TableSchema::clone(present);
        schema_drift::omit_unplanned_row_number(ctx, before, &mut copied);
        // Column changes are handled when they appear in the change log.
        let is_followed = !buffer.checkpoint().apart.aside.contains_key(&no);
        if !is_followed
            || before.is_exempt_from_mirroring(&ctx.job.spec)
            || !has_same_columns(&before.source, &copied)
        {
            return None;
        }
        // Planning takes time in proportion to the number of tables, so avoid it if the only
        // difference is a foreign key that it would omit again.
        copied
            .foreign_keys
            .retain(|key| planned.contains(&key.references_table.to_lowercase()));
        if has_same_definition(&before.source, present)
            || has_same_definition(&before.source, &copied)
        {
            return None;
        }
        // The final schema verification reports planning errors.
        let table = replan_table(ctx, buffer, before, present).ok()?;
        let is_other = !has_same_definition(&before.source, &table.source);
        is_other.then(|| (no, before.without_bounds(), table))
    };
    let plans = (0u32..).map(TableNo).zip(buffer.plans());
    plans.filter_map(redefined).collect()
}

/// Plans one table again from its current source definition, in the context of the job's other
/// tables.
pub fn replan_table(
    ctx: &TaskContext,
    buffer: &ApplyBuffer<'_>,
    before: &TablePlan,
    present: &TableSchema,
) -> std::result::Result<TablePlan, Failure> {
    let missing = || Failure::new(Code::Internal, "the job has no plan");
    let plan = ctx.job.plan.as_deref().ok_or_else(missing)?;
    let others = buffer.plans();
    let mut schema = without_dangling_keys(buffer, present);
    schema_drift::omit_unplanned_row_number(ctx, before, &mut schema);
    let catalog = Catalog {
        source: plan.source.clone(),
        target: plan.target.clone(),
        tables: vec![InspectedTable {
            schema,
            key: KeySample::default(),
        }],
        objects: Vec::new(),
        mark: None,
        log: Some(CdcAvailability::Usable),
        there: None,
        notes: Vec::new(),
        servers: None,
    };
    let plan_onto = |existing: Option<TableSchema>| {
        let there = existing.map(|table| {
            Box::new(ExistingObjects {
                tables: vec![table],
                objects: Vec::new(),
            })
        });
        let plan = plan::build_plan_among(
            Catalog {
                there,
                ..catalog.clone()
            },
            &ctx.job.spec,
            0,
            1,
            others,
        )?;
        plan.tables.into_iter().next().ok_or_else(missing)
    };
    let mut table = plan_onto(None)?;
    if !ctx.job.spec.makes_tables()
        && let Some(target) = with_added_columns(before, &table)
    {
        table = TablePlan {
            target: target.clone(),
            ..plan_onto(Some(target))?
        };
    }
    // Keep the partitions of the initial copy.
    Ok(TablePlan {
        split: before.split.without_bounds(),
        ..table
    })
}

/// Returns whether both definitions have the same columns, nullability and primary key, so that
/// their rows are interchangeable.
pub fn has_same_row_layout(before: &TableSchema, now: &TableSchema) -> bool {
    let same = |(one, two): (&Column, &Column)| one.nullable == two.nullable;
    has_same_columns(before, now)
        && before.columns.iter().zip(&now.columns).all(same)
        && before.primary_key == now.primary_key
}

fn has_same_columns(before: &TableSchema, now: &TableSchema) -> bool {
    let same = |(old, new): (&Column, &Column)| {
        old.name == new.name
            && old.native_type == new.native_type
            && (old.canonical == new.canonical || only_gained_enum_values(old, new))
            && old.charset == new.charset
            && old.collation == new.collation
            && old.generated == new.generated
    };
    before.columns.len() == now.columns.len() && before.columns.iter().zip(&now.columns).all(same)
}

/// Returns whether an enum column at most gained values. That changes no row and may not appear in
/// the change log.
fn only_gained_enum_values(before: &Column, now: &Column) -> bool {
    match (&before.canonical, &now.canonical) {
        (CanonicalType::Enum { values: old }, CanonicalType::Enum { values }) => {
            let mut left = values.iter();
            old.iter().all(|label| left.any(|one| one == label))
        }
        _ => false,
    }
}

/// Returns whether the columns, their types or the primary key changed, ignoring column order.
pub fn columns_changed(before: &TableSchema, now: &TableSchema) -> bool {
    let [before, now] = [before, now].map(|table| {
        let mut table = table.clone();
        table.columns.sort_by(|one, two| one.name.cmp(&two.name));
        table
    });
    !has_same_row_layout(&before, &now)
}

/// Returns whether the primary key, CHECK constraints, nullability and auto-increment attributes
/// are unchanged. These are never altered in place, because a stricter constraint holds only once
/// the target has the source's current rows.
fn has_same_constraints(before: &TableSchema, now: &TableSchema) -> bool {
    let same = |old: &Column| {
        now.column(&old.name).is_some_and(|new| {
            old.nullable == new.nullable && old.auto_increment == new.auto_increment
        })
    };
    before.primary_key == now.primary_key
        && before.checks == now.checks
        && before.columns.iter().all(same)
}

/// Returns whether two tables with the same columns also have the same constraints, defaults,
/// indexes and foreign keys.
pub fn has_same_definition(before: &TableSchema, now: &TableSchema) -> bool {
    let same = |(one, two): (&Column, &Column)| one.default == two.default;
    has_same_constraints(before, now)
        && before.columns.iter().zip(&now.columns).all(same)
        && before.indexes == now.indexes
        && before.foreign_keys == now.foreign_keys
}

/// Returns whether the columns of the change key still exist but no longer identify a row. The
/// target may then have merged different rows, which only a reload restores.
pub fn lost_change_key(before: &TablePlan, now: &TablePlan) -> bool {
    let (key, now) = (before.change_key(), now.rows());
    let columns: Vec<&Column> = key.iter().filter_map(|name| now.column(name)).collect();
    let names: Vec<&str> = key.iter().map(String::as_str).collect();
    let is_unique =
        unique_keys(now).contains(&names) && columns.iter().all(|column| !column.nullable);
    !key.is_empty() && columns.len() == key.len() && key != now.primary_key && !is_unique
}

/// Returns whether a unique key other than the primary key was dropped.
pub fn dropped_unique_key(before: &TableSchema, now: &TableSchema) -> bool {
    !unique_keys(before).is_subset(&unique_keys(now))
}

fn unique_keys(table: &TableSchema) -> BTreeSet<Vec<&str>> {
    let keys = table.indexes.iter().filter(|index| index.unique);
    let columns = keys.map(|index| index.columns.iter().map(|column| column.name.as_str()));
    columns.map(Iterator::collect).collect()
}

/// Returns the earlier target definition with the new columns of `now`, if the source only gained
/// columns. A table that the application created thus keeps its own types, defaults and indexes.
fn with_added_columns(before: &TablePlan, now: &TablePlan) -> Option<TableSchema> {
    let is_kept = |column: &Column| {
        let current = now.source.column(&column.name);
        current.is_some_and(|current| {
            (&current.native_type, current.nullable) == (&column.native_type, column.nullable)
        })
    };
    let only_gained_columns = now.source.columns.len() > before.source.columns.len()
        && before.source.columns.iter().all(is_kept)
        && before.change_key() == now.change_key();
    let earlier = |column: &Column| {
        let mut columns = before.target.columns.iter();
        let folded = columns.find(|earlier| earlier.name.eq_ignore_ascii_case(&column.name));
        before
            .target
            .column(&column.name)
            .or(folded)
            .unwrap_or(column)
            .clone()
    };
    (only_gained_columns && before.form == CellForm::Canonical).then(|| TableSchema {
        columns: now.target.columns.iter().map(earlier).collect(),
        native_ddl: None,
        ..before.target.clone()
    })
}

/// Omits foreign keys to dropped tables, as a reload does. Otherwise the table would differ again
/// after every reload.
fn without_dangling_keys(buffer: &ApplyBuffer<'_>, present: &TableSchema) -> TableSchema {
    let unreplicated = &buffer.checkpoint().apart;
    let exists = |(no, other): &(TableNo, &TablePlan)| {
        let is_dropped = unreplicated
            .aside
            .get(no)
            .is_some_and(|suspended| suspended.gone);
        !is_dropped || unreplicated.newcomers.contains(&other.source.full_name())
    };
    let existing = (0u32..).map(TableNo).zip(buffer.plans()).filter(exists);
    let names: Vec<String> = existing
        .map(|(_, other)| other.source.name.clone())
        .collect();
    let mut schema = present.clone();
    table_selection::remove_dangling_keys(std::slice::from_mut(&mut schema), &names);
    schema
}
