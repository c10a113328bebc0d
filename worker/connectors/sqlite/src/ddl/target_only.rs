//! Finds what a table that is being reloaded has only on the target. The swap creates such indexes
//! again, but SQLite cannot add a constraint to a staging table.

use common::plan::TablePlan;
use common::schema::{Engine, ForeignKey, Index, TableSchema};
use common::sql::condition::extract_checks;
use connector_base::Result;
use connector_base::shared::target_only::Replacement;

use super::schema_tasks::{create_table_sql, is_explicit_index};

/// Fails if the `staging` tables cannot replace the `live` ones, whose definitions are among `stored`.
pub(crate) fn ensure_replaceable(
    stored: &[TableSchema],
    staging: &[TablePlan],
    live: &[TablePlan],
) -> Result<()> {
    let mut tables = staging
        .iter()
        .filter_map(|table| Replacement::find(live, table));
    tables.try_for_each(|table| find_indexes(stored, table).map(drop))
}

/// Returns the name and statement of each target-only index. Fails at any other target-only item.
pub(crate) fn find_indexes(
    stored: &[TableSchema],
    table: Replacement<'_>,
) -> Result<Vec<(String, String)>> {
    let planned = &table.live.target;
    let Some(live) = stored
        .iter()
        .find(|table| table.name.eq_ignore_ascii_case(&planned.name))
    else {
        return Ok(Vec::new());
    };
    let declared = live.columns.iter().filter(|column| !column.is_implicit);
    table.ensure_columns_planned(declared.map(|column| column.name.clone()).collect())?;
    if let Some(item) = unplanned_constraint(live, table) {
        return Err(table.refusal(&item, "drop the table"));
    }
    let indexes = live
        .indexes
        .iter()
        .filter(|index| !table.plans_index(&index.name));
    Ok(indexes
        .filter_map(|index| Some((index.name.clone(), index.native.clone()?)))
        .collect())
}

/// Describes a constraint that no plan has. Constraints often have no names to compare.
fn unplanned_constraint(live: &TableSchema, table: Replacement<'_>) -> Option<String> {
    let describe_key = |key: &ForeignKey| format!("the foreign key on {}", key.columns.join(", "));
    let describe_index = |index: &Index| {
        let columns = Vec::from_iter(index.columns.iter().map(|column| column.name.as_str()));
        format!("the UNIQUE constraint on {}", columns.join(", "))
    };
    let (mut planned, mut checks_max) = (Vec::new(), 0);
    for definition in table.planned() {
        planned.extend(definition.foreign_keys.iter().map(describe_key));
        planned.extend(definition.indexes.iter().map(describe_index));
        // Column types add checks of their own.
        let checks = extract_checks(&create_table_sql(definition), Engine::Sqlite);
        checks_max = checks_max.max(checks.len());
    }
    // Native DDL keeps the foreign keys to tables outside the job, which the plan omits.
    let native = table.live.source.native_ddl.as_deref().unwrap_or_default();
    let keys = live
        .foreign_keys
        .iter()
        .filter(|key| !native.contains(key.references_table.as_str()));
    let unique = live
        .indexes
        .iter()
        .filter(|index| !is_explicit_index(index));
    keys.map(describe_key)
        .chain(unique.map(describe_index))
        .find(|item| !planned.iter().any(|other| other.eq_ignore_ascii_case(item)))
        .or_else(|| (live.checks.len() > checks_max).then(|| "a CHECK constraint".to_owned()))
}
