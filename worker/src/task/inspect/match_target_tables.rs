//! Matches the job's tables with tables that already exist on the target.

use std::collections::BTreeMap;

use common::base::error_code::{Code, Failure};
use common::plan::naming;
use common::schema::{Engine, PartitionRole, TableRef, TableSchema};
use common::spec::job::{JobSpec, TargetMode};
use connector_base::TargetTableState;
use connector_base::shared::preflight::check_result_builders::format_name_list;

/// Returns the job with its table names mapped to existing target tables. Adds a note if the job
/// would create tables whose names differ from existing ones only in case, which is probably a
/// mistake.
pub(crate) fn map_to_existing_names(
    spec: &JobSpec,
    tables: &[TableSchema],
    existing: &[TableSchema],
    from: Engine,
    to: Engine,
    notes: &mut Vec<String>,
) -> JobSpec {
    let tables: Vec<&TableSchema> = tables.iter().collect();
    let spec = naming::add_case_renames(spec, &tables, existing, (from, to));
    if from != to && spec.target_mode == TargetMode::RequireEmpty && spec.moves_rows() {
        let names: Vec<TableRef> = { tables.iter() }
            .map(|table| naming::target_table_ref(&spec, table, from, to))
            .collect();
        let missed = naming::case_mismatched_tables(&names, existing, to);
        if !missed.is_empty() {
            notes.push(format!(
                "the target has tables whose names differ from the job's only in letter case, \
                 and they will not be used: {}; to empty and load them instead, use \
                 --target-mode truncate",
                missed.join(", ")
            ));
        }
    }
    spec
}

/// Returns a failure if any of the tables is missing on the target. Used by jobs that skip the
/// copy.
pub(crate) fn missing_tables_failure(
    names: &[String],
    occupied: &[TargetTableState],
) -> Option<Failure> {
    let states = names.iter().zip(occupied);
    let absent: Vec<String> = states
        .filter(|(_, occupied)| **occupied == TargetTableState::Absent)
        .map(|(name, _)| name.clone())
        .collect();
    (!absent.is_empty()).then(|| Failure::new(Code::TargetMissing, format_name_list(&absent)))
}

/// Returns the `existing` partitioned tables and hypertables into which the job loads tables of another
/// kind, or `None` if there are none.
pub(crate) fn newly_partitioned_tables(
    spec: &JobSpec,
    tables: &[TableSchema],
    mut existing: Vec<TableSchema>,
    engine: Engine,
) -> Option<Vec<TableSchema>> {
    if spec.makes_tables() {
        return None;
    }
    let loaded: BTreeMap<TableRef, &TableSchema> = tables
        .iter()
        .filter(|table| table.member.is_none())
        .map(|table| (naming::target_table_ref(spec, table, engine, engine), table))
        .collect();
    existing.retain(|table| {
        let is_root = table.member == Some(PartitionRole::Root);
        let source = loaded.get(&table.place());
        source.is_some_and(|source| is_root || (table.is_hypertable() && !source.is_hypertable()))
    });
    (!existing.is_empty()).then_some(existing)
}
