//! Plans an incremental backup from the tables of its parent, whatever DDL has run since. Their logged
//! changes up to that DDL have the parent's layout.

use common::plan::mapping;
use common::schema::table_index::TableIndex;
use common::schema::{Catalog, CdcAvailability, Engine, InspectedTable, KeySample, TableSchema};
use common::spec::job::JobSpec;
use connector_archive::incremental::parent_validation::stored_layout_difference;

use super::table_selection::remove_dangling_keys;

/// Describes how the source table `now` differs from its `planned` layout, if it does.
pub fn layout_change(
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
pub fn retain_unchanged(
    tables: &mut Vec<TableSchema>,
    base: &[TableSchema],
    spec: &JobSpec,
    engine: Engine,
) {
    let base = TableIndex::new(base);
    tables.retain(|now| {
        let before = base.get(&now.schema, &now.name);
        before.is_some_and(|before| layout_change(spec, engine, before, now).is_none())
    });
}

/// Gives the catalog exactly the tables of `base`, with their current definitions if it has them.
pub fn restore_changed(catalog: &mut Catalog, mut base: Vec<TableSchema>) {
    let current = Vec::from_iter(catalog.tables.drain(..).map(|table| table.schema));
    let current = TableIndex::new(&current);
    for table in &mut base {
        if let Some(now) = current.get(&table.schema, &table.name) {
            table.clone_from(now);
        }
    }
    remove_dangling_keys(&mut base, &[]);
    // An incremental backup copies no rows, so it needs no key samples.
    let unsampled = |schema| InspectedTable {
        schema,
        key: KeySample::default(),
    };
    catalog.tables = base.into_iter().map(unsampled).collect();
    catalog.log.get_or_insert(CdcAvailability::Usable);
}
