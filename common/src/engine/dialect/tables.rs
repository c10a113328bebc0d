//! The [`TableFeatures`] part of [`Dialect`](super::Dialect).

use super::{MappingDiagnostics, TableInheritance};
use crate::schema::{Column, EndpointFacts, Index, TableSchema};

/// Reads keys, indexes, table partitions and storage options from a table's native DDL.
pub trait TableFeatures: Sync {
    /// Returns whether the column is an alias of the engine's internal row id.
    fn is_row_number(&self, table: &TableSchema, column: &str) -> bool {
        let _ = (table, column);
        false
    }

    /// Returns whether an index is of a special kind, such as FULLTEXT, that its column list does
    /// not describe.
    fn is_special_index(&self, definition: &str) -> bool {
        let _ = definition;
        false
    }

    /// Returns whether the types of two columns are compatible in a foreign key.
    fn refers(&self, one: &Column, two: &Column) -> bool {
        let _ = (one, two);
        true
    }

    /// Returns the (kind, name) of each index or constraint of the table whose name must be unique
    /// in the schema on this server `version`.
    fn shared_names(&self, table: &TableSchema, version: &str) -> Vec<(&'static str, String)>;

    /// Whether two rows of a source table may share a primary key value within a transaction.
    fn has_deferrable_key(&self, table: &TableSchema) -> bool {
        let _ = table;
        false
    }

    /// Returns whether an index is fully described by its column list.
    fn is_plain_index(&self, index: &Index) -> bool {
        let _ = index;
        false
    }

    /// Copies properties found only in the native DDL into the column and index metadata, so that
    /// the table can be created from that metadata. A unique index may represent the primary key;
    /// see [`TypeMapping::translate`].
    fn spell_out(&self, table: &mut TableSchema) {
        let _ = table;
    }

    /// Returns the offset of the partitioning clause in a table's options, if there is one.
    fn partitions_in(&self, options: &str) -> Option<usize> {
        let _ = options;
        None
    }

    /// Removes the table options that require a primary key.
    fn without_key(&self, options: &mut String) {
        let _ = options;
    }

    /// Returns, for each table, the index of the table of which it is a table partition, if any.
    fn parents(&self, tables: &[&TableSchema]) -> Vec<Option<usize>> {
        vec![None; tables.len()]
    }

    /// Returns the full names of the tables whose rows a MERGE table returns. Empty for other tables.
    fn merged_tables(&self, table: &TableSchema) -> Vec<String> {
        let _ = table;
        Vec::new()
    }

    /// Returns a table's parents and partition bounds from its native DDL. Returns `None` if the
    /// table has no native DDL or the engine has no table hierarchies.
    fn kin<'a>(&self, table: &'a TableSchema) -> Option<TableInheritance<'a>> {
        let _ = table;
        None
    }

    /// Decides whether a non-transactional table gets its storage engine back after loading, and lists
    /// the change otherwise. The sides are the source and the target.
    fn plan_storage_engine(
        &self,
        _table: &mut TableSchema,
        _is_wanted: bool,
        _sides: (&EndpointFacts, &EndpointFacts),
        _mapping: &mut MappingDiagnostics,
    ) {
    }

    /// Returns the definition with which a target table is loaded, if the transactional storage engine
    /// cannot hold its planned columns.
    fn loading_definition(&self, _table: &TableSchema) -> Option<TableSchema> {
        None
    }

    /// Returns whether an index is created as a constraint, which locks its table exclusively.
    fn is_constraint_index(&self, _: &Index) -> bool {
        false
    }

    /// Returns whether a table's partitions are separate tables with their own indexes.
    fn is_partitioned(&self, _: &TableSchema) -> bool {
        false
    }
}
