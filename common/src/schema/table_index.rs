//! Looks up tables by schema and name without scanning all of them.

use std::collections::BTreeMap;

use super::TableSchema;

/// An index of tables by schema and lower-case name.
pub struct TableIndex<'a>(BTreeMap<(Option<String>, String), Vec<&'a TableSchema>>);

impl<'a> TableIndex<'a> {
    pub fn new(tables: impl IntoIterator<Item = &'a TableSchema>) -> TableIndex<'a> {
        let mut index = TableIndex(BTreeMap::new());
        for table in tables {
            let key = (table.schema.clone(), table.name.to_lowercase());
            index.0.entry(key).or_default().push(table);
        }
        index
    }

    /// Returns the table with exactly this schema and name.
    pub fn get(&self, schema: &Option<String>, name: &str) -> Option<&'a TableSchema> {
        self.same_ignoring_case(schema, name)
            .iter()
            .copied()
            .find(|found| found.name == name)
    }

    /// Returns the table with the schema and name of `table`, or else the first one whose name
    /// differs only in case and is `alike`.
    pub fn find(
        &self,
        table: &TableSchema,
        alike: impl Fn(&str, &str) -> bool,
    ) -> Option<&'a TableSchema> {
        self.get(&table.schema, &table.name).or_else(|| {
            let candidates = self.same_ignoring_case(&table.schema, &table.name);
            candidates
                .iter()
                .copied()
                .find(|found| alike(&found.name, &table.name))
        })
    }

    fn same_ignoring_case(&self, schema: &Option<String>, name: &str) -> &[&'a TableSchema] {
        self.0
            .get(&(schema.clone(), name.to_lowercase()))
            .map_or(&[], Vec::as_slice)
    }
}
