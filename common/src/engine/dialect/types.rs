//! The [`TypeMapping`] part of [`Dialect`](super::Dialect).

use super::{MappingContext, MappingDiagnostics};
use crate::engine::mapping::documented_type_list::TypeEntries;
use crate::engine::type_name_parser::{ParsedTypeName, is_text_type_name};
use crate::schema::{CanonicalType, Column, EndpointFacts, SchemaObject, TableSchema};

/// Chooses the column types and adapts the tables that come from another engine or flavor.
pub trait TypeMapping: Sync {
    /// Returns every native data type with its canonical type.
    fn catalogue(&self) -> TypeEntries;

    /// Returns the canonical type for a parsed type name, or `None` if the type is unknown.
    fn read(&self, parsed: &ParsedTypeName) -> Option<CanonicalType>;

    /// Chooses the canonical and native type for a column from another engine, or `None` if no type
    /// fits. `table` is the source table, and `referring` are the tables with a foreign key to it.
    fn column(
        &self,
        table: &TableSchema,
        referring: &[&TableSchema],
        column: &Column,
    ) -> Option<(CanonicalType, String)>;

    /// Like [`TypeMapping::column`], for a job that Sterna 0.2 planned. Such a job maps its tables again
    /// after a schema change, and must find the types that it created.
    fn earlier_column(
        &self,
        table: &TableSchema,
        referring: &[&TableSchema],
        column: &Column,
    ) -> Option<(CanonicalType, String)> {
        self.column(table, referring, column)
    }

    /// Returns the idempotent statement that creates a type which [`TypeMapping::column`] has invented.
    fn create_type(&self, column: &Column) -> Option<String> {
        let _ = column;
        None
    }

    /// Adapts the keys, defaults and names of tables after [`TypeMapping::column`] has mapped their
    /// columns.
    fn finish(
        &self,
        sources: &[&TableSchema],
        tables: &mut [TableSchema],
        context: &MappingContext<'_>,
        mapping: &mut MappingDiagnostics,
    );

    /// Gives each column the NOT NULL, default and CHECK constraints of its type among `domains`.
    fn inline_domains(&self, table: &mut TableSchema, domains: &[SchemaObject]) {
        let _ = (table, domains);
    }

    /// Translates table definitions between two flavors of this engine.
    fn translate(
        &self,
        tables: &mut [TableSchema],
        source: &EndpointFacts,
        target: &EndpointFacts,
        mapping: &mut MappingDiagnostics,
    ) {
        let _ = (tables, source, target, mapping);
    }

    /// Splits `varchar(20) COLLATE x` into type and collation, if the engine stores them
    /// separately.
    fn split_collation(&self, type_name: &str) -> (String, Option<String>) {
        (type_name.trim().to_owned(), None)
    }

    /// Returns the column type for strings of up to `chars` characters, with a character set and
    /// collation if the engine needs them.
    fn text_column(&self, chars: u32, is_ascii: bool) -> (String, Option<(String, String)>);

    /// Returns whether the column's type has no equivalent in other engines, as with arrays,
    /// domains and geometry.
    fn is_own_kind(&self, column: &Column) -> bool {
        let _ = column;
        false
    }

    /// Returns whether the column's native type name denotes text, regardless of its canonical
    /// type.
    fn is_called_text(&self, column: &Column) -> bool {
        is_text_type_name(&column.native_type)
    }

    /// Returns the type to which a numeric column from another engine must be cast in a condition,
    /// so that it compares numerically or, if `is_computed`, has the same arithmetic range. Returns
    /// `None` if no cast is needed.
    fn as_number(&self, column: &Column, is_computed: bool) -> Option<&'static str> {
        let _ = (column, is_computed);
        None
    }

    /// Returns whether the column's type lists its allowed values, as ENUM and SET do.
    fn lists_values(&self, column: &Column) -> bool {
        let _ = column;
        false
    }

    /// Returns whether the column's native type is less specific than its canonical type. `foreign`
    /// is true if the values come from another engine.
    fn says_less(&self, column: &Column, foreign: bool) -> bool {
        let _ = (column, foreign);
        false
    }

    /// Returns an explanatory remark about a column's target type, if one applies.
    fn remark(&self, source: &Column, target: &Column) -> Option<&'static str> {
        let _ = (source, target);
        None
    }

    /// Extends the range of the sequence among `objects` from which `column` draws its values, for
    /// a cast of the column to an integer of `bits`.
    fn widen_sequence(&self, column: &Column, bits: u8, objects: &mut [SchemaObject]) {
        let _ = (column, bits, objects);
    }

    /// Adds notes for the features in a table's native DDL that are not migrated to other engines.
    fn left_out(&self, table: &TableSchema, mapping: &mut MappingDiagnostics) {
        let _ = (table, mapping);
    }
}
