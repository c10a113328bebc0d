//! Records schema changes in an incremental backup. A table whose rows a change invalidates is
//! suspended, so the backup holds its changes up to that point and all changes of the other tables.

use std::collections::{BTreeMap, BTreeSet};

use common::archive::{ArchiveTimestamp, SchemaChange, SchemaChangeEffect};
use common::base::id::TableNo;
use common::cdc::{Checkpoint, Position, TableSuspension};
use common::plan::TablePlan;
use common::schema::TableSchema;
use common::schema::table_index::TableIndex;
use connector_archive::store::schema_file::source_definition;
use connector_base::Result;
use connector_base::api::change_stream_and_applier::{DdlEffect, DdlEvidence, SchemaChangeEvent};
use connector_base::shared::clock::now_ms;

use super::ddl_events::{STATEMENT_CHARS_MAX, SchemaChangeOutcome};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::apply::buffer::ApplyBuffer;
use crate::task::inspect::backup_base::layout_change;

/// Number of schema changes after which those that affect no rows are no longer recorded.
const CHANGES_MAX: usize = 1_000;

/// The planned tables that the source no longer has with the same layout, with the reason.
pub type ChangedTables = BTreeMap<TableNo, TableSuspension>;

/// Compares the planned tables with the source's current `tables`.
pub fn find_changed_tables(ctx: &TaskContext, tables: &[TableSchema]) -> Result<ChangedTables> {
    let (plan, present) = (ctx.plan()?, TableIndex::new(tables));
    let change = |(no, planned): (TableNo, &TablePlan)| {
        let now = present.get(&planned.source.schema, &planned.source.name);
        let why = match now {
            Some(now) => format!(
                "the table has {}",
                layout_change(
                    &ctx.job.spec,
                    plan.source.engine,
                    &source_definition(planned),
                    now
                )?
            ),
            None => "the table was dropped or renamed".to_owned(),
        };
        Some((
            no,
            TableSuspension {
                why,
                gone: now.is_none(),
            },
        ))
    };
    Ok((0u32..)
        .map(TableNo)
        .zip(&plan.tables)
        .filter_map(change)
        .collect())
}

/// Records a change that the stream reported in the pending checkpoint, and suspends its tables if
/// necessary. `tables` are the source's current tables.
pub fn record_event(
    ctx: &TaskContext,
    buffer: &mut ApplyBuffer<'_>,
    event: &SchemaChangeEvent,
    tables: &[TableSchema],
) -> Result<SchemaChangeOutcome> {
    let (plan, changed) = (ctx.plan()?, find_changed_tables(ctx, tables)?);
    let (at, is_exact, may_drop) = match event.evidence {
        DdlEvidence::Statement { at, removes_tables } => (Some(at), true, removes_tables),
        DdlEvidence::Transaction { at } => (Some(at), false, false),
        DdlEvidence::Catalog => (None, false, true),
    };
    let at = at.map(|at| buffer.checkpoints.commit_time(at));
    let statement: String = event.statement.chars().take(STATEMENT_CHARS_MAX).collect();
    let checkpoint = &mut buffer.checkpoints.pending;
    let mut effects = Vec::new();
    for no in &event.tables {
        let (table, change) = (&plan.table(*no).source, changed.get(no));
        // Without a primary key, a change of the unique indexes can change how rows are identified.
        let keeps_rows = event.effect == DdlEffect::Beside
            && (change.is_none() || !table.primary_key.is_empty());
        let gone = may_drop && change.is_some_and(|change| change.gone);
        let effect = if keeps_rows {
            SchemaChangeEffect::None
        } else {
            suspend(checkpoint, *no, statement.clone(), gone)
        };
        effects.push((effect, table.full_name()));
    }
    for name in &event.new {
        // A table that has been renamed or dropped again is not part of any backup.
        let exists = tables.iter().any(|table| table.full_name() == *name);
        let is_planned = plan
            .tables
            .iter()
            .any(|table| table.source.full_name() == *name);
        if exists && !is_planned {
            checkpoint.apart.newcomers.insert(name.clone());
            effects.push((SchemaChangeEffect::Outdated, name.clone()));
        }
    }
    for (effect, table) in effects {
        let mut change = noticed(checkpoint, table, effect, statement.clone());
        change.position = shown(&event.position);
        (change.at, change.is_exact) = (at.map_or(change.at, ArchiveTimestamp), is_exact);
        if effect != SchemaChangeEffect::None || checkpoint.schema_changes.len() < CHANGES_MAX {
            checkpoint.schema_changes.push(change);
        }
    }
    Ok(SchemaChangeOutcome::Suspended(checkpoint.apart.clone()))
}

/// Records the new and `changed` tables that the stream has not reported, at the end of the backup.
pub async fn record_remaining(
    ctx: &TaskContext,
    buffer: &mut ApplyBuffer<'_>,
    changed: &ChangedTables,
) -> Result<()> {
    let (plan, checkpoint) = (ctx.plan()?, &mut buffer.checkpoints.pending);
    let known = checkpoint.schema_changes.len();
    for (no, change) in changed {
        let recorded = checkpoint.apart.aside.get(no);
        if recorded.is_none_or(|recorded| change.gone && !recorded.gone) {
            let effect = suspend(checkpoint, *no, change.why.clone(), change.gone);
            let change = noticed(
                checkpoint,
                plan.table(*no).source.full_name(),
                effect,
                change.why.clone(),
            );
            checkpoint.schema_changes.push(change);
        }
    }
    let recorded = checkpoint
        .schema_changes
        .iter()
        .flat_map(|change| change.tables.clone());
    for table in &checkpoint.apart.newcomers - &recorded.collect() {
        let change = noticed(
            checkpoint,
            table,
            SchemaChangeEffect::Outdated,
            "the table was created".to_owned(),
        );
        checkpoint.schema_changes.push(change);
    }
    if checkpoint.schema_changes.len() == known {
        return Ok(());
    }
    let position = checkpoint.position.clone();
    buffer
        .commit_ddl(&position, SchemaChangeOutcome::Skipped)
        .await
}

fn suspend(
    checkpoint: &mut Checkpoint,
    no: TableNo,
    why: String,
    gone: bool,
) -> SchemaChangeEffect {
    checkpoint
        .apart
        .aside
        .insert(no, TableSuspension { why, gone });
    if gone {
        SchemaChangeEffect::Dropped
    } else {
        SchemaChangeEffect::Outdated
    }
}

/// Builds the entry for a change that is only known to precede the end of the backup.
fn noticed(
    checkpoint: &Checkpoint,
    table: String,
    effect: SchemaChangeEffect,
    statement: String,
) -> SchemaChange {
    SchemaChange {
        tables: BTreeSet::from([table]),
        effect,
        statement,
        position: shown(&checkpoint.position),
        at: ArchiveTimestamp(
            checkpoint
                .clock
                .unwrap_or_else(|| common::base::id::Millis(now_ms())),
        ),
        is_exact: false,
    }
}

fn shown(position: &Position) -> Position {
    Position {
        order: position.order,
        text: position.shown().to_owned(),
    }
}
