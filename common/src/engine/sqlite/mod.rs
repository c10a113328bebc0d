//! The SQLite dialect. A database is a file with a single writer, and columns are dynamically
//! typed.

mod object_syntax;
mod predicate_syntax;
mod random_defaults;
mod split_syntax;
pub(crate) mod sql_dialect;
pub(crate) mod table_definitions;
mod target_table_mapping;
mod types;

use super::mapping::documented_type_list::TypeEntries;
use super::object_syntax::ObjectSyntax;
use super::split_syntax::SplitSyntax;
use super::type_name_parser::{ParsedTypeName, contains_word};
use super::{
    CaseFolding, CaseRules, Collations, CommentSupport, ConstraintSupport, DdlRewriting, Dialect,
    EngineFacts, IdentifierLimit, IdentifierRules, MappingContext, MappingDiagnostics,
    ObjectBehavior, ServerBehavior, ServerFlavor, SyntaxRules, TableFeatures, TypeMapping,
    ValueRules,
};
use crate::plan::data_loss::Loss;
use crate::row::cell_encoding::CellEncoding;
use crate::schema::log_gap::LogGap;
use crate::schema::{CanonicalType, Column, Index, Omission, TableSchema};
use crate::sql::lexer::TokenKind;

pub(super) struct SqliteDialect;

/// Returns whether a constraint of the table has `ON CONFLICT IGNORE` or `ON CONFLICT REPLACE`.
fn resolves_conflicts(ddl: &str) -> bool {
    let tokens = crate::schema::Engine::Sqlite.syntax().tokens(ddl);
    let words = Vec::from_iter(tokens.filter(|token| token.kind == TokenKind::Word));
    words.windows(2).any(|pair| {
        pair[0].is_keyword("conflict")
            && (pair[1].is_keyword("ignore") || pair[1].is_keyword("replace"))
    })
}

const FACTS: EngineFacts = EngineFacts {
    title: "SQLite",
    schemes: &["sqlite"],
    aliases: &["sqlite2", "sqlite3", "spatialite"],
    url_form: "sqlite:PATH",
    is_file: true,
    has_schemas: false,
    page: ("SQLite", "sqlite", "sqlite:x"),
    flavours: &[ServerFlavor {
        title: "SQLite",
        version: "3.40.1",
        test: "to_sqlite",
    }],
    words: CellEncoding::Classed,
    lexis: SyntaxRules {
        quote: '"',
        comments: true,
        unenforced: None,
        escapes: false,
        escaped_texts: false,
        double_quoted_texts: false,
        bracketed_names: true,
        char_length: "length",
        length_in_bytes: false,
    },
    names: IdentifierRules {
        fold: CaseFolding::Ascii,
        folds_tables: true,
        longest: IdentifierLimit::Any,
        is_narrow: false,
        may_be_empty: true,
        columns_max: 2_000,
        reserved: &["sqlite_", "sterna_"],
        system_columns: &[],
        schema: "main",
        only_schema: Some("main"),
    },
    keys: ConstraintSupport {
        after_rows: false,
        entry_bytes_max: None,
        partial: true,
        index_names_table: true,
        in_definition: true,
        must_be_named: false,
        deferred: true,
        sets_anything: true,
        refer_to_unique: false,
        are_checked: false,
        make_indexes: false,
        restrict_is_no_action: false,
        check_changing_columns: true,
    },
    objects: ObjectBehavior {
        triggers_see_applied: false,
        are_needed_by_tables: false,
        get_labels_unseen: false,
    },
    comments: CommentSupport::None,
    takes_any_value: true,
    nul_in_text: true,
    largest_decimal: None,
    updates_timestamps: false,
    folds_rows: false,
    folds_cheaply: false,
    why_held: None,
    kept: Some("keeps recording changes for the job through triggers"),
    is_cut_over: true,
    replicates_whole: false,
    lists_lags: false,
};

impl Dialect for SqliteDialect {
    fn facts(&self) -> &'static EngineFacts {
        &FACTS
    }

    fn object_syntax(&self) -> &dyn ObjectSyntax {
        &object_syntax::SqliteObjectSyntax
    }

    fn split_syntax(&self) -> Option<&dyn SplitSyntax> {
        Some(self)
    }
}

impl TypeMapping for SqliteDialect {
    fn catalogue(&self) -> TypeEntries {
        types::all_types()
    }

    fn read(&self, parsed: &ParsedTypeName) -> Option<CanonicalType> {
        types::to_canonical(parsed)
    }

    fn column(
        &self,
        table: &TableSchema,
        _: &[&TableSchema],
        column: &Column,
    ) -> Option<(CanonicalType, String)> {
        target_table_mapping::map_column_type(table, column)
    }

    fn earlier_column(
        &self,
        table: &TableSchema,
        _: &[&TableSchema],
        column: &Column,
    ) -> Option<(CanonicalType, String)> {
        target_table_mapping::earlier_column_type(table, column)
    }

    fn finish(
        &self,
        sources: &[&TableSchema],
        tables: &mut [TableSchema],
        context: &MappingContext<'_>,
        mapping: &mut MappingDiagnostics,
    ) {
        target_table_mapping::finish_tables(sources, tables, context, mapping);
    }

    fn text_column(&self, _: u32, _: bool) -> (String, Option<(String, String)>) {
        ("TEXT".to_owned(), None)
    }

    /// Numbers stored as text need a cast, because '9' sorts after '10'.
    fn as_number(&self, column: &Column, _: bool) -> Option<&'static str> {
        self.is_called_text(column).then_some("NUMERIC")
    }

    fn remark(&self, source: &Column, _: &Column) -> Option<&'static str> {
        let is_list = matches!(source.canonical, CanonicalType::Enum { .. });
        is_list.then_some("the enum values become a CHECK constraint")
    }

    fn left_out(&self, table: &TableSchema, mapping: &mut MappingDiagnostics) {
        if let Some(ddl) = &table.native_ddl
            && ddl.starts_with("CREATE VIRTUAL TABLE ")
        {
            let name = &table.name;
            let note = format!("virtual table {name}: its rows are copied to an ordinary table");
            mapping.omit(Omission::new("module of virtual table", name, ddl, note));
        } else if let Some(ddl) = &table.native_ddl
            && resolves_conflicts(ddl)
        {
            let name = &table.name;
            let note = format!(
                "{name}: ON CONFLICT clauses are not migrated, so a write that they ignored or \
                 turned into a replacement fails on the target"
            );
            mapping.omit(Omission::new("conflict clauses of", name, ddl, note));
        }
    }
}

impl ValueRules for SqliteDialect {
    fn holds(&self, loss: Loss, column: &Column) -> bool {
        use CanonicalType as T;
        let held = &column.canonical;
        match loss {
            // SQLite has no NaN, but does have infinities.
            Loss::NotANumber => matches!(
                held,
                T::Float32 | T::Float64 | T::Decimal { .. } | T::Numeric
            ),
            Loss::NegativeZero => matches!(held, T::Float32 | T::Float64),
            Loss::NulInText => matches!(held, T::Text { .. }),
            Loss::NotAMember => matches!(held, T::Enum { .. }),
            Loss::ZeroDate | Loss::DateRange => held.is_dated(),
            Loss::NumberRange => matches!(held, T::Time { .. }),
            _ => false,
        }
    }

    fn refuses(&self, loss: Loss, column: &Column, _: &str) -> bool {
        use CanonicalType as T;
        match loss {
            Loss::NotANumber => matches!(column.canonical, T::Decimal { .. } | T::Int { .. }),
            // A REAL without a fractional part is stored as an integer, which drops the sign of
            // -0.0.
            Loss::NegativeZero => matches!(column.canonical, T::Float32 | T::Float64),
            _ => false,
        }
    }

    /// SQLite ignores declared integer widths and string lengths. The reader enforces the limits of
    /// all other types.
    fn held(&self, canonical: &CanonicalType) -> CanonicalType {
        match canonical {
            CanonicalType::Int { .. } => CanonicalType::Int {
                bits: 64,
                unsigned: false,
            },
            CanonicalType::Text { .. } => CanonicalType::Text { max_chars: None },
            CanonicalType::Bytes { .. } => CanonicalType::Bytes { max_len: None },
            other => other.clone(),
        }
    }

    /// Any column can hold any storage class, except the rowid and the typed columns of a STRICT
    /// table.
    fn strays(&self, table: &TableSchema, source: &Column, target: &Column) -> Vec<Loss> {
        let mut losses = Vec::new();
        let native = source.native_type.to_ascii_uppercase();
        let strict = table.native_options.contains("STRICT")
            && matches!(
                native.as_str(),
                "INT" | "INTEGER" | "REAL" | "TEXT" | "BLOB"
            );
        // `INTEGER PRIMARY KEY DESC` is an ordinary, nullable column rather than a rowid alias.
        let is_rowid = self.is_row_number(table, &source.name) && !source.nullable;
        if !strict && !is_rowid {
            losses.push(Loss::StorageClass);
        }
        match (&source.canonical, &target.canonical) {
            (CanonicalType::Text { .. } | CanonicalType::Json, _) => losses.push(Loss::InvalidText),
            (CanonicalType::Decimal { .. }, CanonicalType::Decimal { .. })
            | (CanonicalType::Year, CanonicalType::Year) => losses.push(Loss::NumberRange),
            _ => {}
        }
        losses
    }
}

impl Collations for SqliteDialect {
    fn folds_case(&self, column: &Column) -> bool {
        let collation = column.collation.as_deref().unwrap_or_default();
        collation.eq_ignore_ascii_case("nocase")
    }

    fn case_folding(&self, table: &TableSchema, column: &Column) -> Option<CaseRules> {
        (self.folds_case(column) || sql_dialect::declares_nocase(table, &column.name))
            .then_some(CaseRules::Ascii)
    }

    fn record_collations(&self, table: &mut TableSchema) {
        for position in 0..table.columns.len() {
            if sql_dialect::declares_nocase(table, &table.columns[position].name) {
                table.columns[position].collation = Some("NOCASE".to_owned());
            }
        }
    }

    fn equates(&self, column: &Column) -> bool {
        let native = column.native_type.to_ascii_lowercase();
        let collation = column.collation.as_deref();
        native.contains("collate nocase")
            || native.contains("collate rtrim")
            || collation.is_some_and(|collation| !collation.eq_ignore_ascii_case("binary"))
    }

    /// SQLite exposes collations only in the table's DDL.
    fn compares_bytes(&self, table: &TableSchema) -> bool {
        let definition = table.native_ddl.as_deref().unwrap_or_default();
        !definition.to_ascii_uppercase().contains("COLLATE")
    }

    fn orders_alike(&self, column: &Column) -> bool {
        column.native_type.to_uppercase().contains("INT")
    }
}

impl TableFeatures for SqliteDialect {
    /// True for an `INTEGER PRIMARY KEY`, which is an alias of the rowid.
    fn is_row_number(&self, table: &TableSchema, name: &str) -> bool {
        let declared = |column: &Column| column.native_type.eq_ignore_ascii_case("INTEGER");
        matches!(table.primary_key.as_slice(), [key] if key == name)
            && !table.native_options.contains("WITHOUT ROWID")
            && table.column(name).is_some_and(declared)
    }

    fn shared_names(&self, table: &TableSchema, _: &str) -> Vec<(&'static str, String)> {
        let names = table
            .indexes
            .iter()
            .map(|index| index.name.to_ascii_lowercase());
        names.map(|name| ("index", name)).collect()
    }

    /// True if the index has no expression, predicate or collation. A name that contains
    /// parentheses counts as an expression.
    fn is_plain_index(&self, index: &Index) -> bool {
        let definition = index.native.as_deref().unwrap_or_default();
        let once = |c| definition.matches(c).count() == 1;
        let more = ["WHERE", "COLLATE"]
            .iter()
            .any(|word| contains_word(definition, word));
        once('(') && once(')') && definition.trim_end().ends_with(')') && !more
    }

    /// A table without a primary key cannot be WITHOUT ROWID.
    fn without_key(&self, options: &mut String) {
        options.clear();
    }
}

impl DdlRewriting for SqliteDialect {}

impl ServerBehavior for SqliteDialect {
    fn default_schema(&self, _: &str) -> Option<String> {
        Some("main".to_owned())
    }

    fn logs_net_changes(&self) -> bool {
        true
    }

    fn log_gap(&self, table: &TableSchema) -> Option<LogGap> {
        let definition = table.native_ddl.as_deref()?;
        definition
            .starts_with("CREATE VIRTUAL TABLE ")
            .then_some(LogGap::Virtual)
    }

    fn snapshot_cost(&self) -> &'static str {
        "until the copy ends, the WAL cannot be reset; without journal_mode = WAL, writers wait for up to \
         two seconds, and the first write makes the job copy the file to TMPDIR"
    }
}
