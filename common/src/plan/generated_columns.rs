//! Handles generated columns whose values are copied: to another engine, or to an archive, which
//! stores them for engines that cannot compute them.

use super::mapping::MappedTables;
use crate::schema::{Catalog, GeneratedExpression, InspectedTable};
use crate::transform::table_schema::TransformedTables;

/// Returns each table's generated columns that become ordinary columns because the engines differ.
pub fn materialized_columns(catalog: &Catalog) -> Vec<Vec<String>> {
    let same_engine = catalog.source.engine == catalog.target.engine;
    let names = |table: &InspectedTable| {
        let columns = table.schema.columns.iter();
        let generated = columns.filter(|column| !same_engine && column.generated.is_some());
        generated.map(|column| column.name.clone()).collect()
    };
    catalog.tables.iter().map(names).collect()
}

/// The generation expression, if any, of each column of each table after rules are applied.
pub struct GenerationExpressions(Vec<Vec<Option<GeneratedExpression>>>);

/// Turns generated columns into ordinary ones, so that their values are read. Returns the
/// expressions from `shaping`, which was computed before this change.
pub fn take_generation_expressions(
    catalog: &mut Catalog,
    shaping: TransformedTables,
) -> GenerationExpressions {
    let tables = catalog.tables.iter_mut();
    for column in tables.flat_map(|table| &mut table.schema.columns) {
        column.generated = None;
    }
    let tables = shaping.tables.into_iter();
    let tables = tables.map(|table| table.schema.columns.into_iter());
    GenerationExpressions(Vec::from_iter(
        tables.map(|columns| columns.map(|one| one.generated).collect()),
    ))
}

impl GenerationExpressions {
    /// Restores the generation expressions in the table definitions that the archive stores.
    pub fn again(self, mapped: &mut MappedTables) {
        for ((table, _), expression) in mapped.tables.iter_mut().zip(self.0) {
            for (column, expression) in table.columns.iter_mut().zip(expression) {
                column.generated = expression;
            }
        }
    }
}
