//! Adapts the table definitions of a backup to a restore job, as inspection of the original source
//! would. This is needed for cross-engine restores, transformation rules, casts and append mode.

use common::row::batch::RowBatch;
use common::schema::inventory::Notes;
use common::schema::table_hierarchy::TableHierarchy;
use common::schema::{CellForm, Column, Engine, PartitionRole, TableSchema, partition_definitions};
use common::spec::job::{JobSpec, TargetMode};
use connector_base::{Connector, Result};

use super::read_request::full_table_request;
use crate::source_format_lookup::engine_formats;

/// Amount of row data sampled per table for type inference.
const TYPE_SAMPLE_BYTES: usize = 8 << 20;

/// Returns whether the job's target uses an engine other than `engine`.
pub(crate) fn is_cross_engine(engine: Engine, spec: &JobSpec) -> bool {
    spec.target.engine().is_some_and(|other| other != engine)
}

/// Adapts `tables`, which were backed up from `engine`, to the job `spec`. Returns notes for the
/// user.
pub(crate) async fn adapt_tables(
    archive: &dyn Connector,
    tables: &mut [TableSchema],
    engine: Engine,
    spec: &JobSpec,
) -> Result<Notes> {
    let abroad = is_cross_engine(engine, spec);
    let mut notes = Notes::default();
    if abroad {
        sum_partition_estimates(tables, engine);
        let omitted = partition_definitions::merge_into_roots(engine, tables.iter_mut().collect());
        notes.list_all(omitted.iter().map(|omission| omission.to_item()));
    }
    let Some(dynamic) = &engine_formats(engine).dynamic_typing else {
        return Ok(notes);
    };
    let spec = &spec.with_inherited_rules(engine, tables);
    let rules = spec.rules_by_table();
    let hidden = |column: &Column| column.is_implicit;
    let mut renumbered = Vec::new();
    for table in tables {
        let name = table.full_name();
        if spec.select(&[&name]).0.is_empty() {
            continue;
        }
        let typed = abroad || spec.has_type_casts() || rules.contains_key(name.as_str());
        let appended = spec.target_mode == TargetMode::Append;
        if (typed || appended) && table.columns.iter().any(hidden) {
            table.columns.retain(|column| !hidden(column));
            renumbered.push(name);
        }
        if typed {
            let rows = read_sample_rows(archive, table).await?;
            notes.extend((dynamic.infer_types)(table, &rows, spec));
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
fn sum_partition_estimates(tables: &mut [TableSchema], engine: Engine) {
    let all = tables.to_vec();
    let hierarchy = TableHierarchy::new(engine, &all);
    for (at, table) in tables.iter_mut().enumerate() {
        if table.member == Some(PartitionRole::Root) {
            let leaves = hierarchy.partitions(at);
            let leaves = || leaves.iter().map(|at| &all[*at]);
            table.rows_estimate = leaves().map(|leaf| leaf.rows_estimate).sum();
            table.bytes_estimate = leaves().map(|leaf| leaf.bytes_estimate).sum();
        }
    }
}

async fn read_sample_rows(archive: &dyn Connector, table: &TableSchema) -> Result<Vec<RowBatch>> {
    let mut request = full_table_request(table, CellForm::Native);
    for column in &mut request.canonical.columns {
        // The backup stores the values of generated columns, so read them too.
        column.generated = None;
    }
    let mut reader = archive.read(request).await?;
    let (mut rows, mut bytes) = (Vec::new(), 0);
    while bytes < TYPE_SAMPLE_BYTES
        && let Some(batch) = reader.next().await?
    {
        bytes += batch.bytes();
        rows.push(batch);
    }
    Ok(rows)
}
