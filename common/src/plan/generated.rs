//! Generated columns whose values travel: to another engine, and into an archive, which keeps them for engines that
//! can't make them.

use crate::mapping::Mapped;
use crate::schema::{Catalog, Generated, InspectedTable};
use crate::shape::Shaping;

/// Columns of each table whose values its server makes, and another engine's doesn't.
pub fn abroad(catalog: &Catalog) -> Vec<Vec<String>> {
    let alike = catalog.source.engine == catalog.target.engine;
    let of = |table: &InspectedTable| {
        let columns = table.schema.columns.iter();
        let made = columns.filter(|column| !alike && column.generated.is_some());
        made.map(|column| column.name.clone()).collect()
    };
    catalog.tables.iter().map(of).collect()
}

/// What makes each column of each table, after the rules.
pub struct Made(Vec<Vec<Option<Generated>>>);

/// Has the values of all columns read. `shaping` is that of the tables as they were.
pub fn made_ordinary(catalog: &mut Catalog, shaping: Shaping) -> Made {
    let tables = catalog.tables.iter_mut();
    for column in tables.flat_map(|table| &mut table.schema.columns) {
        column.generated = None;
    }
    let tables = shaping.tables.into_iter();
    let tables = tables.map(|table| table.schema.columns.into_iter());
    Made(Vec::from_iter(
        tables.map(|columns| columns.map(|one| one.generated).collect()),
    ))
}

impl Made {
    /// In the archive's schema they are what they were.
    pub fn again(self, mapped: &mut Mapped) {
        for ((table, _), made) in mapped.tables.iter_mut().zip(self.0) {
            for (column, made) in table.columns.iter_mut().zip(made) {
                column.generated = made;
            }
        }
    }
}
