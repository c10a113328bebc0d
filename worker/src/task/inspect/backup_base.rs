//! Plans an incremental backup from the tables of its parent, whatever DDL has run since. Their logged
//! changes up to that DDL have the parent's layout.

use common::base::error_code::Code;
use common::plan::{TablePlan, mapping};
use common::schema::difference::TableDifference;
use common::schema::table_index::TableIndex;
use common::schema::{
    Catalog, CdcAvailability, CellForm, Engine, InspectedTable, KeySample, TableSchema,
};
use common::spec::job::JobSpec;
use connector_archive::incremental::parent_validation::{
    drops_constraint, stored_layout_difference,
};
use connector_archive::store::schema_file::source_definition;
use connector_base::{Error, Result};

/// Describes how the source table `now` differs from its `planned` layout, if it does.
pub(crate) fn layout_change(
    spec: &JobSpec,
    engine: Engine,
    planned: &TableSchema,
    now: &TableSchema,
) -> Option<String> {
    if engine.dialect().log_gap(planned).is_some() != engine.dialect().log_gap(now).is_some() {
        return Some("started or stopped logging its changes".to_owned());
    }
    stored_layout_difference(engine, planned, now)?;
    let mut now = now.clone();
    mapping::prepare_canonical_read(&mut now, spec, engine, engine);
    // The expression of a generated column that a rule renames or drops is not recorded.
    for (column, planned) in now.columns.iter_mut().zip(&planned.columns) {
        if column.generated.is_some() && (planned.generated.is_none() || !spec.rules.is_empty()) {
            column.generated.clone_from(&planned.generated);
        }
    }
    stored_layout_difference(engine, planned, &now)
}

/// Keeps those of the source's `tables` that `base` has with the same layout. Only these are checked.
///
/// A table whose values DDL may have replaced does not count. The schema trace recognizes such a
/// statement only if it starts from the earlier definition.
pub(crate) fn retain_unchanged(
    tables: &mut Vec<TableSchema>,
    base: &[TableSchema],
    spec: &JobSpec,
    engine: Engine,
) {
    let base = TableIndex::new(base);
    tables.retain(|now| {
        let before = base.get(&now.schema, &now.name);
        before.is_some_and(|before| {
            let mut columns = before.columns.iter().zip(&now.columns);
            layout_change(spec, engine, before, now).is_none()
                && !columns.any(|(old, new)| engine.dialect().may_replace_values(old, new))
        })
    });
}

/// Gives the catalog exactly the tables of `base`, with their current definitions if it has them.
pub(crate) fn restore_changed(catalog: &mut Catalog, mut base: Vec<TableSchema>) {
    let current = Vec::from_iter(catalog.tables.drain(..).map(|table| table.schema));
    let current = TableIndex::new(&current);
    for table in &mut base {
        if let Some(now) = current.get(&table.schema, &table.name) {
            table.clone_from(now);
        }
    }
    // An incremental backup copies no rows, so it needs no key samples.
    let unsampled = |schema| InspectedTable {
        schema,
        key: KeySample::default(),
    };
    catalog.tables = base.into_iter().map(unsampled).collect();
    catalog.log.get_or_insert(CdcAvailability::Usable);
}

/// Fails if a table has lost a planned constraint. A full backup stores the planned definitions, and
/// could not be restored if its rows violated them.
pub(crate) fn require_constraints(
    engine: Engine,
    plans: &[TablePlan],
    tables: &[TableSchema],
) -> Result<()> {
    let present = TableIndex::new(tables);
    for plan in plans {
        let before = source_definition(plan);
        let Some(now) = present.get(&plan.source.schema, &plan.source.name) else {
            continue;
        };
        let changes = TableDifference::by_name(engine, &before, now).changes;
        if changes
            .iter()
            .any(|change| drops_constraint(&before, change))
            && plan.form == CellForm::Native
        {
            let what = format!(
                "a constraint of table {} was dropped during the backup",
                now.full_name()
            );
            return Err(Error::permanent(Code::SchemaDrift, what));
        }
    }
    Ok(())
}
