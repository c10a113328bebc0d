//! Plans a verification or repair job. It starts from the migration's plan, but uses the tables
//! that exist on the target instead of those that a migration would create.

use crate::plan::partitioner::TableSplit;
use crate::plan::{Plan, TablePlan, mapping};
use crate::schema::{CanonicalType, Column, Engine};
use crate::spec::transform_rules::ColumnRule;

/// The properties of source and target that determine whether a key range selects the same rows on
/// both.
#[derive(Clone, Copy)]
struct ComparedEndpoints {
    /// Whether source and target have the same engine and flavor.
    same_flavor: bool,
    /// The engine of the target.
    target_engine: Engine,
    /// Whether either side is an archive. Its rows are unordered, so tables are compared without
    /// key ranges.
    archived: bool,
}

impl ComparedEndpoints {
    fn from_plan(plan: &Plan) -> ComparedEndpoints {
        ComparedEndpoints {
            same_flavor: plan.source.engine == plan.target.engine
                && !mapping::flavors_differ(&plan.source, &plan.target),
            target_engine: plan.target.engine,
            archived: plan.source.archive.is_some() || plan.target.archive.is_some(),
        }
    }
}

/// Returns whether a table's partitions are also valid key ranges on the target.
pub(crate) fn ranges_apply_to_target(plan: &Plan, table: &TablePlan) -> bool {
    let columns: Vec<Column> = table.target.copied_columns().cloned().collect();
    is_aligned(table, &columns, ComparedEndpoints::from_plan(plan))
}

/// Replaces a split by rowid with one by the column that aliases it, which also exists on the other
/// side.
pub(crate) fn use_rowid_alias(table: &mut TablePlan, engine: Engine) {
    let [key] = table.source.primary_key.as_slice() else {
        return;
    };
    let is_number = engine.dialect().is_row_number(&table.source, key);
    if let (true, TableSplit::Bucketed { columns, .. }) = (is_number, &mut table.split)
        && let [column] = columns.as_mut_slice()
        && table.source.column(column).is_none()
    {
        column.clone_from(key);
    }
}

/// Returns whether a key range selects the same rows on both sides, which is required to compare a
/// table in parts.
fn is_aligned(table: &TablePlan, existing: &[Column], sides: ComparedEndpoints) -> bool {
    let TableSplit::Bucketed { columns, .. } = &table.split else {
        return false;
    };
    if sides.archived {
        return false;
    }
    columns.iter().all(|name| {
        let source = table.source.column(name);
        let target = unchanged_column_index(table, name).and_then(|index| existing.get(index));
        match (source, target) {
            (Some(source), Some(target)) => have_same_order(source, target, sides),
            _ => false,
        }
    })
}

/// Returns the position of a source column among the copied columns, unless it is dropped or its
/// values are changed.
pub(super) fn unchanged_column_index(table: &TablePlan, name: &str) -> Option<usize> {
    let name = match table.rule.as_ref().and_then(|rule| rule.of(name)) {
        Some(change) if change.drop || changes_values(change) => return None,
        Some(change) => change.rename.as_deref().unwrap_or(name),
        None => name,
    };
    table
        .rows()
        .copied_columns()
        .position(|column| column.name == name)
        .filter(|index| {
            table
                .columns
                .get(*index)
                .is_none_or(|it| !it.is_converted())
        })
}

fn changes_values(change: &ColumnRule) -> bool {
    change.mask.is_some() || change.trim.is_some() || !change.null_if.is_empty()
}

fn have_same_order(source: &Column, target: &Column, sides: ComparedEndpoints) -> bool {
    let int = |column: &Column| matches!(column.canonical, CanonicalType::Int { .. });
    if int(source) && int(target) {
        return true;
    }
    let same = sides.same_flavor
        && source.native_type == target.native_type
        && source.charset == target.charset
        && source.collation == target.collation;
    same && sides.target_engine.dialect().orders_alike(source)
}
