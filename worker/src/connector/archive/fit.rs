//! Adapts the table definitions of a backup to a restore job, as inspection of the original source
//! would. This is needed for cross-engine restores, transformation rules, casts and append mode.

use common::family::Family;
use common::job::{JobSpec, TargetMode};
use common::schema::{CellForm, Column, Engine, Member, TableSchema};
use common::value::RowBatch;

use super::asked::whole;
use super::engine_formats::engine_formats;
use crate::connector::{Connector, Result};

/// Amount of row data sampled per table for type inference.
const SURVEY_BYTES: usize = 8 << 20;

/// Returns whether the job's target uses an engine other than `engine`.
pub fn is_abroad(engine: Engine, spec: &JobSpec) -> bool {
    spec.target.engine().is_some_and(|other| other != engine)
}

/// Adapts `tables`, which were backed up from `engine`, to the job `spec`. Returns notes for the
/// user.
pub async fn tables(
    archive: &dyn Connector,
    tables: &mut [TableSchema],
    engine: Engine,
    spec: &JobSpec,
) -> Result<Vec<String>> {
    let abroad = is_abroad(engine, spec);
    if abroad {
        count_partitions(tables, engine);
    }
    let Some(dynamic) = &engine_formats(engine).dynamic else {
        return Ok(Vec::new());
    };
    let rules = spec.rules_by_table();
    let hidden = |column: &Column| engine.dialect().is_hidden(column);
    let (mut notes, mut renumbered) = (Vec::new(), Vec::new());
    for table in tables {
        let name = table.full_name();
        if spec.select(&[&name]).0.is_empty() {
            continue;
        }
        let typed = abroad || !spec.casts.is_empty() || rules.contains_key(name.as_str());
        let appended = spec.target_mode == TargetMode::Append;
        if (typed || appended) && table.columns.iter().any(hidden) {
            table.columns.retain(|column| !hidden(column));
            renumbered.push(name);
        }
        if typed {
            let rows = first_rows(archive, table).await?;
            notes.extend((dynamic.survey)(table, &rows, spec));
        }
    }
    if !renumbered.is_empty() {
        notes.push(format!(
            "implicit {} row IDs are not preserved for these tables: {}",
            engine.title(),
            renumbered.join(", ")
        ));
    }
    Ok(notes)
}

/// Sets the size estimates of each partitioned table to the sum over its table partitions, because
/// another engine receives it as one table.
fn count_partitions(tables: &mut [TableSchema], engine: Engine) {
    let all = tables.to_vec();
    let family = Family::new(engine, &all);
    for (at, table) in tables.iter_mut().enumerate() {
        if table.member == Some(Member::Root) {
            let leaves = family.partitions(at);
            let leaves = || leaves.iter().map(|at| &all[*at]);
            table.rows_estimate = leaves().map(|leaf| leaf.rows_estimate).sum();
            table.bytes_estimate = leaves().map(|leaf| leaf.bytes_estimate).sum();
        }
    }
}

async fn first_rows(archive: &dyn Connector, table: &TableSchema) -> Result<Vec<RowBatch>> {
    let mut request = whole(table, CellForm::Native);
    for column in &mut request.canonical.columns {
        // The backup stores the values of generated columns, so read them too.
        column.generated = None;
    }
    let mut reader = archive.read(request).await?;
    let (mut rows, mut bytes) = (Vec::new(), 0);
    while bytes < SURVEY_BYTES
        && let Some(batch) = reader.next().await?
    {
        bytes += batch.bytes();
        rows.push(batch);
    }
    Ok(rows)
}
