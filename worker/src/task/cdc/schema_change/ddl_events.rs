//! Decides how CDC continues after a schema change in the source's change log, based on the current
//! definitions on both sides.
//!
//! A change that cannot be applied in place stops the job with the checkpoint before the statement.
//! With `--drift apply`, the affected table is suspended and reloaded instead.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::base::remedy::{Action, Remedy};
use common::cdc::{DriftMode, TableSuspension, UnreplicatedTables};
use common::cutover::schema_changes::joins_other_tenants;
use common::plan::mapping::flavors_differ;
use common::plan::{Plan, TablePlan};
use common::schema::{
    Column, ColumnDefault, ExistingObjects, PartitionRole, TableRef, TableSchema,
};
use common::verify::{schema_diff, schema_drift_and_failures};
use connector_base::api::change_stream_and_applier::{
    AddedColumn, DdlEffect, DdlEvidence, SchemaChangeEvent,
};
use connector_base::{Connector, Error, Result, Role};

use super::indexes_and_constraints::{
    self, columns_changed, dropped_unique_key, has_same_row_layout, lost_change_key, replan_table,
};
use super::{backup_history, new_tables, stale_tables};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::apply::buffer::ApplyBuffer;

/// Maximum length of a DDL statement in messages, in characters.
pub(super) const STATEMENT_CHARS_MAX: usize = 200;

/// The way in which CDC continues after a schema change.
pub enum SchemaChangeOutcome {
    /// The statement does not affect replicated data.
    Skipped,
    /// The target table matches the source again, and CDC continues with this new table plan.
    Altered(TableNo, Box<TablePlan>),
    /// These tables are suspended or new, and are not replicated until they are reloaded or synced.
    Suspended(UnreplicatedTables),
    /// The change log contains rows of these tables, which are not part of the job.
    IgnoredTables(BTreeSet<String>),
}

/// Creates the event for a schema change that was detected outside the change log. It takes effect
/// at the current checkpoint.
pub fn unlogged_change_event(
    buffer: &ApplyBuffer<'_>,
    no: TableNo,
    plan: &TablePlan,
    what: &str,
    why: &str,
) -> SchemaChangeEvent {
    SchemaChangeEvent {
        evidence: DdlEvidence::Catalog,
        position: buffer.checkpoint().position.clone(),
        tables: vec![no],
        new: Vec::new(),
        effect: DdlEffect::Rows,
        added: None,
        name: plan.source.full_name(),
        statement: what.to_owned(),
        why: why.to_owned(),
    }
}

/// Decides how to handle a schema change, and alters the target table if that is sufficient. All
/// changes before the statement must be committed.
pub async fn resolve_schema_change(
    ctx: &TaskContext,
    source: &dyn Connector,
    buffer: &mut ApplyBuffer<'_>,
    drift: &SchemaChangeEvent,
) -> Result<SchemaChangeOutcome> {
    let spec = &ctx.job.spec;
    if spec.reload.is_some() {
        return Err(drift_error(ctx, drift, "the table was being reloaded"));
    }
    let seen = source.inspect(Role::Source, spec).await?;
    let is_backup = spec.since().is_some();
    if drift.tables.is_empty() && (drift.new.is_empty() || !is_backup) {
        return resolve_unplanned_table(ctx, buffer, drift, seen.tables);
    }
    let affected = current_definitions(buffer, drift, &seen.tables);
    let absent = unlisted_tables(buffer, drift, &affected, &seen.tables);
    for table in &absent {
        source.confirm_gone(table).await?;
    }
    if is_backup {
        return backup_history::record_event(ctx, buffer, drift, &seen.tables);
    }
    if let [(no, Some(present))] = affected.as_slice() {
        let rekeying = stale_tables::after_changed_cascades(ctx, buffer, drift, *no, present);
        if let Some(stale) = Box::pin(rekeying).await? {
            return Ok(stale);
        }
        if let Some(settled) = try_adopt_definition(ctx, buffer, drift, *no, present).await? {
            return Ok(settled);
        }
    }
    if let Some(stale) = stale_tables::after_unlogged_rows(ctx, buffer, drift, &affected) {
        return Ok(stale);
    }
    let is_exempt = |no: &TableNo| {
        buffer
            .plan(*no)
            .is_some_and(|it| it.is_exempt_from_mirroring(spec))
    };
    if spec.drift == DriftMode::Stop || drift.tables.iter().any(is_exempt) {
        return Err(drift_error_with_remedies(ctx, buffer, drift, &affected));
    }
    let suspensions = affected.into_iter().map(|(no, present)| {
        let suspension = TableSuspension {
            why: drift.statement.chars().take(STATEMENT_CHARS_MAX).collect(),
            gone: present.is_none(),
        };
        (no, suspension)
    });
    // Skip new tables that have already been renamed again.
    let created = { drift.new.iter() }.filter(|name| is_listed(&seen.tables, name));
    let unreplicated = UnreplicatedTables {
        aside: suspensions.collect(),
        newcomers: created.cloned().collect(),
    };
    tracing::info!(lease = %ctx.lease, table = %drift.name, statement = %drift.statement, "replication of the table is suspended after a schema change");
    Ok(SchemaChangeOutcome::Suspended(unreplicated))
}

/// Handles a logged table that is not in the plan. A new table that matches the job's patterns is
/// recorded for copying. Others, such as detached partitions and renamed tables, are ignored.
fn resolve_unplanned_table(
    ctx: &TaskContext,
    buffer: &ApplyBuffer<'_>,
    drift: &SchemaChangeEvent,
    tables: Vec<TableSchema>,
) -> Result<SchemaChangeOutcome> {
    let own = { tables.iter() }.filter(|table| table.member != Some(PartitionRole::Leaf));
    let mut ignored_tables: BTreeSet<String> = own.map(TableSchema::full_name).collect();
    let new_table_names = new_tables::find_new_tables(ctx, tables, &buffer.existing_plans())?;
    // The statement created the table, or the table is logged because a reload has started to copy
    // it.
    let is_known = new_table_names
        .iter()
        .any(|name| matches_logged_name(&drift.name, name));
    if is_known || !drift.new.is_empty() {
        return Ok(SchemaChangeOutcome::Suspended(UnreplicatedTables {
            aside: BTreeMap::new(),
            newcomers: new_table_names,
        }));
    }
    tracing::info!(lease = %ctx.lease, table = %drift.name, "ignoring changes of a table that is not part of the job");
    ignored_tables.retain(|name| !new_table_names.contains(name));
    ignored_tables.insert(drift.name.clone());
    Ok(SchemaChangeOutcome::IgnoredTables(ignored_tables))
}

/// Returns the current source definition of each table that the statement affects, or `None` for a
/// table that no longer exists.
fn current_definitions(
    buffer: &ApplyBuffer<'_>,
    drift: &SchemaChangeEvent,
    tables: &[TableSchema],
) -> Vec<(TableNo, Option<TableSchema>)> {
    let now = |no: &TableNo| {
        let name = buffer.plan(*no)?.source.full_name();
        let mut present = tables.iter();
        present.find(|table| table.full_name() == name).cloned()
    };
    let affected = drift.tables.iter();
    affected.map(|no| (*no, now(no))).collect()
}

/// Returns the old and new names of affected tables that the source does not list. A renamed table
/// must not be treated as dropped merely because the account cannot see it.
fn unlisted_tables(
    buffer: &ApplyBuffer<'_>,
    drift: &SchemaChangeEvent,
    affected: &[(TableNo, Option<TableSchema>)],
    tables: &[TableSchema],
) -> Vec<TableRef> {
    let missing = affected.iter().filter(|(_, present)| present.is_none());
    let missing = missing.filter_map(|(no, _)| buffer.plan(*no));
    let mut absent: Vec<TableRef> = missing.map(|plan| plan.source.place()).collect();
    if !absent.is_empty() {
        let given = drift.new.iter().filter(|name| !is_listed(tables, name));
        absent.extend(given.map(|name| TableRef {
            schema: None,
            name: name.clone(),
        }));
    }
    absent
}

fn is_listed(tables: &[TableSchema], name: &str) -> bool {
    tables.iter().any(|table| table.full_name() == name)
}

/// Returns whether a table name from the change log, which may be schema-qualified, refers to
/// `name`.
fn matches_logged_name(logged: &str, name: &str) -> bool {
    logged == name || logged.rsplit('.').next() == Some(name)
}

/// Adopts the table's new definition if that cannot lose any row data. Returns `None` if the table
/// must be reloaded.
async fn try_adopt_definition(
    ctx: &TaskContext,
    buffer: &mut ApplyBuffer<'_>,
    drift: &SchemaChangeEvent,
    no: TableNo,
    present: &TableSchema,
) -> Result<Option<SchemaChangeOutcome>> {
    let Some(before) = buffer.plan(no).map(TablePlan::without_bounds) else {
        return Ok(None);
    };
    let is_exempt = before.is_exempt_from_mirroring(&ctx.job.spec);
    let applies_drift = ctx.job.spec.drift == DriftMode::Apply && !is_exempt;
    let table = match replan_table(ctx, buffer, &before, present) {
        Ok(now) if buffer.cascades.actions_differ(&before.source, &now.source) => return Ok(None),
        Ok(table) => table,
        // This statement is not the cause of the planning error.
        Err(_) if drift.effect == DdlEffect::Beside => {
            return Ok(Some(SchemaChangeOutcome::Skipped));
        }
        Err(_) => return Ok(None),
    };
    let altered = |table| Ok(Some(SchemaChangeOutcome::Altered(no, Box::new(table))));
    let freed = dropped_unique_key(&before.source, &table.source);
    if drift.effect == DdlEffect::Beside {
        return match !is_exempt && has_same_row_layout(&before.source, &table.source) {
            true if indexes_and_constraints::is_enabled(ctx)? => {
                let is_done =
                    indexes_and_constraints::alter_in_place(ctx, buffer, no, &before, &table)
                        .await?;
                if is_done { altered(table) } else { Ok(None) }
            }
            // The target still has the dropped unique key and would reject rows.
            _ if freed && (applies_drift || lost_change_key(&before, &table)) => Ok(None),
            // New indexes are created when the job ends.
            true if !joins_other_tenants(&ctx.job.spec) => {
                altered(indexes_and_constraints::with_keys(before, table))
            }
            // The difference comes from a later statement in the change log, or is only reported.
            _ => Ok(Some(SchemaChangeOutcome::Skipped)),
        };
    }
    // Values written to new columns before the table's snapshot would be neither copied nor
    // replayed.
    if buffer.copy_may_be_ahead(no) || !has_same_conversions(&before, &table) {
        return Ok(None);
    }
    if applies_drift {
        let is_plain =
            |added: &AddedColumn| is_plain_addition(&before.source, &table.source, added) && !freed;
        let is_reshaped = before.rule.iter().any(|rule| !rule.only_filters());
        if !drift.added.as_ref().is_some_and(is_plain) || is_reshaped {
            return Ok(None);
        }
        if !indexes_and_constraints::is_enabled(ctx)? {
            buffer.table_editor().alter(&before, &table).await?;
        } else if !indexes_and_constraints::alter_in_place(ctx, buffer, no, &before, &table).await?
        {
            return Ok(None);
        }
        tracing::info!(lease = %ctx.lease, table = %drift.name, "added a new source column to the target table");
        return altered(table);
    }
    // The user may have made the same change on the target.
    if is_detectable_on_target(ctx, &before, &table) && target_matches(ctx, &table).await? {
        altered(table)
    } else {
        Ok(None)
    }
}

/// Returns whether the remaining columns are converted as before. Planning a table again ignores
/// the types of an existing target table, which may have selected the conversions.
fn has_same_conversions(before: &TablePlan, now: &TablePlan) -> bool {
    before.columns.iter().all(|old| {
        let new = now.columns.iter().find(|new| new.column == old.column);
        new.is_none_or(|new| new.conversion == old.conversion)
    })
}

/// Returns whether the added column is the only change, and its current default equals the value
/// that existing rows received. A later statement may have changed the default or added another
/// column.
fn is_plain_addition(before: &TableSchema, now: &TableSchema, added: &AddedColumn) -> bool {
    let old = |column: &&Column| before.column(&column.name).is_some();
    let (existing, new): (Vec<&Column>, Vec<&Column>) = now.columns.iter().partition(old);
    let plain = |column: &Column| {
        let holds = match (&column.default, &added.holds) {
            (None, None) => column.nullable,
            (Some(ColumnDefault::Literal(value)), Some(held)) => value == held,
            _ => false,
        };
        let same_name = column.name.eq_ignore_ascii_case(&added.column);
        same_name && holds && column.generated.is_none() && !column.auto_increment
    };
    existing.into_iter().eq(&before.columns)
        && now.primary_key == before.primary_key
        && matches!(new.as_slice(), [one] if plain(one))
}

/// Returns whether the target's schema can show that the user made the same change there. If the
/// old definition also fits the new plan, a matching target table proves nothing about its rows.
/// Neither does it after the loss of the change key.
fn is_detectable_on_target(ctx: &TaskContext, before: &TablePlan, table: &TablePlan) -> bool {
    let old_fits = |plan| is_row_compatible(plan, table, vec![before.target.clone()]);
    columns_changed(&before.source, &table.source)
        && !lost_change_key(before, table)
        && !ctx.plan().is_ok_and(old_fits)
}

async fn target_matches(ctx: &TaskContext, table: &TablePlan) -> Result<bool> {
    let inspection = ctx.target()?.inspect(Role::Source, &ctx.job.spec).await?;
    Ok(is_row_compatible(ctx.plan()?, table, inspection.tables))
}

/// Returns whether the corresponding table among the target's `tables` can store the planned
/// table's rows unchanged.
fn is_row_compatible(plan: &Plan, table: &TablePlan, tables: Vec<TableSchema>) -> bool {
    const ROW_AFFECTING_KINDS: [&str; 7] = [
        "table",
        "column",
        "type",
        "nullability",
        "generated",
        "collation",
        "primary_key",
    ];
    let existing = ExistingObjects {
        tables,
        objects: Vec::new(),
    };
    let (from, to) = (&plan.source, &plan.target);
    let same_dialect = from.engine == to.engine && !flavors_differ(from, to);
    let tables = std::slice::from_ref(table);
    let found = schema_diff::diff_schemas(to, same_dialect, tables, &[], &existing);
    !found
        .iter()
        .any(|diff| ROW_AFFECTING_KINDS.contains(&diff.kind.as_str()))
}

/// Builds the error for a schema change, with the additional remedies that the current state of the
/// affected tables allows.
fn drift_error_with_remedies(
    ctx: &TaskContext,
    buffer: &ApplyBuffer<'_>,
    drift: &SchemaChangeEvent,
    affected: &[(TableNo, Option<TableSchema>)],
) -> Error {
    if affected.iter().any(|(_, present)| present.is_none()) {
        // The table may have been renamed to one of the new tables.
        let created = &buffer.checkpoint().apart.newcomers;
        return build_drift_error(
            ctx,
            drift,
            "the table no longer exists on the source",
            schema_drift_and_failures::RELOAD_DROPPED_HINT,
            created,
        );
    }
    let mut error = drift_error(ctx, drift, &drift.why);
    let mut tables = affected.iter().filter_map(|(no, _)| buffer.plan(*no));
    if tables.any(|it| it.is_exempt_from_mirroring(&ctx.job.spec)) {
        // Status and failback quote only this text.
        let remedy = "; DDL of this table is not mirrored, so make the same change on the inactive \
             side before you resume";
        error.failure.what.push_str(remedy);
    }
    if let [(no, Some(present))] = affected
        && let Some(before) = buffer.plan(*no).filter(|_| !buffer.copy_may_be_ahead(*no))
        && replan_table(ctx, buffer, before, present)
            .is_ok_and(|now| is_detectable_on_target(ctx, before, &now))
    {
        let alter = Remedy::on_target("or make the same change on the target");
        error.failure = error.failure.remedy(alter.then(Action::Resume));
    }
    error
}

/// Builds the error that stops CDC at a schema change. The checkpoint stays before the statement.
pub fn drift_error(ctx: &TaskContext, drift: &SchemaChangeEvent, why: &str) -> Error {
    let then = "reloads only this table, and the job continues";
    build_drift_error(ctx, drift, why, then, &BTreeSet::new())
}

/// Builds a schema change error that advises reloading the affected tables and the new tables in
/// `created`. `then` describes the effect of that reload.
fn build_drift_error(
    ctx: &TaskContext,
    drift: &SchemaChangeEvent,
    why: &str,
    then: &str,
    created: &BTreeSet<String>,
) -> Error {
    let SchemaChangeEvent {
        name, statement, ..
    } = drift;
    let what = format!(
        "{name} was altered on the source: {statement}; {why} (all earlier changes are \
         applied, and the checkpoint is saved)"
    );
    let mut error = Error::permanent(Code::SchemaDrift, what);
    let mut tables: Vec<&str> = name.split(", ").collect();
    let more: Vec<&str> = { created.iter().map(String::as_str) }
        .filter(|new| !tables.contains(new))
        .collect();
    tables.extend(more);
    let reload = ctx.job.spec.reload_remedy(&tables.join(","));
    error
        .failure
        .add_remedies([reload.effect(then), Remedy::apply_drift()]);
    error
}

#[cfg(test)]
mod tests {
    use common::schema::CanonicalType;

    use super::*;

    fn column(name: &str, default: Option<&str>) -> Column {
        Column {
            default: default.map(|value| ColumnDefault::Literal(value.to_owned())),
            ..Column::new(name, "int", CanonicalType::Bool)
        }
    }

    fn table(columns: Vec<Column>) -> TableSchema {
        TableSchema {
            name: "t".to_owned(),
            columns,
            ..TableSchema::default()
        }
    }

    #[test]
    fn column_altered_again_is_not_a_plain_addition() {
        let before = table(vec![column("id", None)]);
        let added = |holds: Option<&str>| AddedColumn {
            column: "n".to_owned(),
            holds: holds.map(str::to_owned),
        };
        let now = |default| table(vec![column("id", None), column("n", default)]);
        for (held, default, plain) in [
            (None, None, true),
            (Some("7"), Some("7"), true),
            // The default was changed or dropped after the column was added.
            (Some("7"), Some("8"), false),
            (Some("7"), None, false),
            (None, Some("8"), false),
        ] {
            let found = is_plain_addition(&before, &now(default), &added(held));
            assert_eq!(found, plain, "{held:?}, {default:?}");
        }
        let more = table(vec![
            column("id", None),
            column("n", None),
            column("m", None),
        ]);
        assert!(!is_plain_addition(&before, &more, &added(None)));
        assert!(!is_plain_addition(&before, &before, &added(None)));
    }
}
