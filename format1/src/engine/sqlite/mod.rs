//! The SQLite dialect. A database is a file with a single writer, and columns are dynamically
//! typed.

mod predicate_syntax;
pub mod table_definitions;
mod target_table_mapping;

use super::{
    CaseFolding, ConstraintSupport, Dialect, EngineFacts, IdentifierRules, ObjectBehavior,
    SyntaxRules,
};
use crate::schema::log_gap::LogGap;
use crate::schema::{CanonicalType, Column, TableSchema};

pub struct SqliteDialect;

const FACTS: EngineFacts = EngineFacts {
    title: "SQLite",
    schemes: &["sqlite"],
    is_file: true,
    has_schemas: false,
    lexis: SyntaxRules {
        quote: '"',
        comments: true,
        escapes: false,
        escaped_texts: false,
        double_quoted_texts: false,
        bracketed_names: true,
    },
    names: IdentifierRules {
        fold: CaseFolding::Ascii,
        folds_tables: true,
    },
    keys: ConstraintSupport {
        after_rows: false,
        in_definition: true,
        are_checked: false,
    },
    objects: ObjectBehavior {
        triggers_see_applied: false,
    },
    takes_any_value: true,
};

impl Dialect for SqliteDialect {
    fn facts(&self) -> &'static EngineFacts {
        &FACTS
    }

    fn column(
        &self,
        table: &TableSchema,
        _: &[&TableSchema],
        column: &Column,
    ) -> Option<(CanonicalType, String)> {
        target_table_mapping::map_column_type(table, column)
    }

    fn default_schema(&self, _: &str) -> Option<String> {
        Some("main".to_owned())
    }

    /// True for an `INTEGER PRIMARY KEY`, which is an alias of the rowid.
    fn is_row_number(&self, table: &TableSchema, name: &str) -> bool {
        let declared = |column: &Column| column.native_type.eq_ignore_ascii_case("INTEGER");
        matches!(table.primary_key.as_slice(), [key] if key == name)
            && !table.native_options.contains("WITHOUT ROWID")
            && table.column(name).is_some_and(declared)
    }

    fn orders_alike(&self, column: &Column) -> bool {
        column.native_type.to_uppercase().contains("INT")
    }

    fn log_gap(&self, table: &TableSchema) -> Option<LogGap> {
        let definition = table.native_ddl.as_deref()?;
        definition
            .starts_with("CREATE VIRTUAL TABLE ")
            .then_some(LogGap::Virtual)
    }
}
