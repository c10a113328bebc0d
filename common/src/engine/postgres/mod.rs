//! The PostgreSQL dialect: its capabilities, type rules and DDL handling.

mod alter_routines_and_sequences;
mod ddl_tokens;
mod domains;
mod enum_types;
pub(super) mod internal_options;
mod normalize_expressions;
mod object_syntax;
mod predicate_syntax;
mod schema_rename;
mod split_syntax;
pub(crate) mod sql_dialect;
pub(crate) mod table_definitions;
mod table_hierarchy;
mod target_table_mapping;
mod types;
mod url_option_translation;
mod value_storage;

use std::collections::BTreeMap;

use super::driver_url_conversion::{OptionTranslation, RawUrlOption};
use super::mapping::documented_type_list::TypeEntries;
use super::mapping::indexes_and_keys::type_name;
use super::object_syntax::ObjectSyntax;
use super::split_syntax::SplitSyntax;
use super::type_name_parser::ParsedTypeName;
use super::url_encoding::decode_component;
use super::{
    CaseFolding, Collations, CommentSupport, ConstraintSupport, DdlRewriting, Dialect, EngineFacts,
    IdentifierLimit, IdentifierRules, MappingContext, MappingDiagnostics, ObjectBehavior,
    RenameOutcome, ServerBehavior, ServerFlavor, SyntaxRules, TableFeatures, TableInheritance,
    TypeMapping, ValueRules,
};
use crate::base::error_code::Failure;
use crate::plan::data_loss::Loss;
use crate::row::cell_encoding::CellEncoding;
use crate::schema::log_gap::{HYPERTABLE, LogGap, NO_REPLICA_IDENTITY, UNLOGGED_PARTITIONS};
use crate::schema::server_identity::ServerInstance;
use crate::schema::{CanonicalType, Column, Index, SchemaObject, TableSchema};

pub(super) struct PostgresDialect;

const FACTS: EngineFacts = EngineFacts {
    title: "PostgreSQL",
    schemes: &["postgres", "postgresql"],
    aliases: &["pgsql", "psql", "postgis"],
    url_form: "postgres://USER@HOST:PORT/DB?schema=S",
    is_file: false,
    has_schemas: true,
    page: ("PostgreSQL", "postgres", "postgres://u@h/d"),
    flavours: &[ServerFlavor {
        title: "PostgreSQL",
        version: "15.0",
        test: "to_postgres",
    }],
    words: CellEncoding::CopyText,
    lexis: SyntaxRules {
        quote: '"',
        comments: false,
        unenforced: None,
        escapes: false,
        escaped_texts: true,
        double_quoted_texts: false,
        bracketed_names: false,
        char_length: "char_length",
        length_in_bytes: false,
    },
    names: IdentifierRules {
        fold: CaseFolding::Exact,
        folds_tables: false,
        longest: IdentifierLimit::Bytes(63),
        is_narrow: false,
        may_be_empty: false,
        columns_max: 1_600,
        reserved: &[],
        system_columns: &["ctid", "xmin", "xmax", "cmin", "cmax", "tableoid"],
        schema: "SCHEMA",
        only_schema: None,
    },
    keys: ConstraintSupport {
        after_rows: true,
        // A third of a page, less the entry's header.
        entry_bytes_max: Some(2_696),
        partial: true,
        index_names_table: true,
        in_definition: false,
        must_be_named: true,
        deferred: true,
        sets_anything: true,
        refer_to_unique: true,
        are_checked: true,
        make_indexes: false,
        restrict_is_no_action: false,
        check_changing_columns: true,
    },
    objects: ObjectBehavior {
        triggers_see_applied: false,
        are_needed_by_tables: true,
        get_labels_unseen: true,
    },
    comments: CommentSupport::Any,
    takes_any_value: false,
    nul_in_text: false,
    largest_decimal: None,
    updates_timestamps: false,
    folds_rows: true,
    folds_cheaply: true,
    why_held: Some("max_prepared_transactions is 0"),
    kept: Some("retains WAL for the job (replication slot sterna_UID)"),
    is_cut_over: true,
    replicates_whole: true,
    lists_lags: true,
};

/// Built-in types whose binary COPY format is the same in every version. User-defined types are
/// excluded because their OIDs differ between databases.
const BINARY_COPY_TYPES: [&str; 18] = [
    "smallint",
    "integer",
    "bigint",
    "boolean",
    "real",
    "double precision",
    "numeric",
    "date",
    "time without time zone",
    "timestamp without time zone",
    "timestamp with time zone",
    "text",
    "character varying",
    "character",
    "bytea",
    "uuid",
    "json",
    "jsonb",
];

fn major_version(version: &str) -> Option<u32> {
    let major = version.split(|c: char| !c.is_ascii_digit()).next()?;
    major.parse().ok()
}

impl Dialect for PostgresDialect {
    fn facts(&self) -> &'static EngineFacts {
        &FACTS
    }

    fn object_syntax(&self) -> &dyn ObjectSyntax {
        &object_syntax::PostgresObjectSyntax
    }

    fn values(&self) -> &dyn super::value_storage::ValueStorage {
        self
    }

    fn split_syntax(&self) -> Option<&dyn SplitSyntax> {
        Some(self)
    }
}

impl TypeMapping for PostgresDialect {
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
        if value_storage::is_indexed_json(table, column) {
            return Some((CanonicalType::Json, "jsonb".to_owned()));
        }
        let (canonical, native) = target_table_mapping::map_column_type(column)?;
        let own_type = match &canonical {
            CanonicalType::Enum { values } => enum_types::type_name(values),
            _ => None,
        };
        Some((canonical, own_type.unwrap_or(native)))
    }

    fn earlier_column(
        &self,
        table: &TableSchema,
        referring: &[&TableSchema],
        column: &Column,
    ) -> Option<(CanonicalType, String)> {
        match column.canonical {
            CanonicalType::Enum { .. } => target_table_mapping::map_column_type(column),
            _ => self.column(table, referring, column),
        }
    }

    fn create_type(&self, column: &Column) -> Option<String> {
        enum_types::create_statement(column)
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

    fn inline_domains(&self, table: &mut TableSchema, domains: &[SchemaObject]) {
        domains::inline_domains(table, domains);
    }

    fn text_column(&self, chars: u32, _: bool) -> (String, Option<(String, String)>) {
        (format!("varchar({chars})"), None)
    }

    fn is_own_kind(&self, column: &Column) -> bool {
        let kind = std::mem::discriminant::<CanonicalType>;
        let plain =
            ParsedTypeName::of(&column.native_type).and_then(|parsed| types::to_canonical(&parsed));
        let same = plain.is_some_and(|plain| kind(&plain) == kind(&column.canonical));
        !same && !matches!(column.canonical, CanonicalType::Enum { .. })
    }

    /// Widens small integers in arithmetic, because the product of two `smallint` values is a
    /// `smallint` and can overflow.
    fn as_number(&self, column: &Column, is_computed: bool) -> Option<&'static str> {
        let is_narrow = matches!(column.canonical, CanonicalType::Int { bits: ..64, .. });
        (is_computed && is_narrow).then_some("bigint")
    }

    fn says_less(&self, column: &Column, foreign: bool) -> bool {
        column.native_type.eq_ignore_ascii_case("jsonb")
            || (foreign && column.native_type.starts_with("interval"))
    }

    fn remark(&self, source: &Column, target: &Column) -> Option<&'static str> {
        use CanonicalType as T;
        let native = target.native_type.to_ascii_lowercase();
        match (&source.canonical, &target.canonical) {
            (T::Json, T::Json) if native == "jsonb" => {
                Some("jsonb does not preserve white space or key order")
            }
            (T::Enum { .. }, _) if self.create_type(target).is_some() => {
                Some("an enum type keeps the order of the values")
            }
            (T::Enum { .. }, _) => Some("the enum values become a CHECK constraint"),
            (
                T::Int {
                    bits: 64,
                    unsigned: true,
                },
                T::Int { .. },
            ) if source.auto_increment => {
                Some("mapped to bigint because a numeric column cannot auto-increment")
            }
            (T::Time { .. }, _) if native.starts_with("interval") => {
                Some("mapped to interval because values can exceed 24 hours")
            }
            _ => None,
        }
    }

    fn widen_sequence(&self, column: &Column, bits: u8, objects: &mut [SchemaObject]) {
        alter_routines_and_sequences::widen_sequence(column, bits, objects);
    }
}

impl ValueRules for PostgresDialect {
    fn holds(&self, loss: Loss, column: &Column) -> bool {
        use CanonicalType as T;
        let held = &column.canonical;
        match loss {
            // A numeric of any precision can be NaN.
            Loss::NotANumber => matches!(
                held,
                T::Float32 | T::Float64 | T::Decimal { .. } | T::Numeric
            ),
            Loss::NegativeZero => matches!(held, T::Float32 | T::Float64),
            Loss::DateRange => held.is_dated(),
            _ => false,
        }
    }

    fn refuses(&self, loss: Loss, column: &Column, _: &str) -> bool {
        use CanonicalType as T;
        let taken = &column.canonical;
        match loss {
            Loss::NotANumber => matches!(taken, T::Decimal { .. } | T::Int { .. }),
            Loss::NulInText => matches!(taken, T::Text { .. } | T::Enum { .. } | T::Set { .. }),
            Loss::NotAMember => matches!(taken, T::Enum { .. }),
            Loss::ZeroDate => taken.is_dated(),
            // `time` is limited to one day; `interval` is not.
            Loss::NumberRange => {
                let native = column.native_type.to_ascii_lowercase();
                matches!(taken, T::Time { .. }) && native.starts_with("time")
            }
            _ => false,
        }
    }

    fn is_binary(&self, column: &Column) -> bool {
        // Remove the type modifier, as in `timestamp(3) without time zone`.
        let declared = column.native_type.as_str();
        let bare = match declared.split_once('(') {
            Some((word, rest)) => {
                let after = rest.split_once(')').map_or("", |(_, after)| after);
                format!("{word}{after}")
            }
            None => declared.to_owned(),
        };
        BINARY_COPY_TYPES.contains(&bare.as_str())
    }
}

impl Collations for PostgresDialect {
    fn folds_case(&self, column: &Column) -> bool {
        let native = column.native_type.to_ascii_lowercase();
        native.ends_with("citext")
    }

    fn case_insensitive_type(&self) -> Option<&'static str> {
        Some("citext")
    }

    fn equates(&self, column: &Column) -> bool {
        let native = column.native_type.to_ascii_lowercase();
        native.contains("citext") || column.collation.is_some()
    }

    /// False for text, whose sort order depends on the host's collation library and on a column
    /// collation that is unknown here.
    fn orders_alike(&self, column: &Column) -> bool {
        !matches!(
            column.canonical,
            CanonicalType::Text { .. } | CanonicalType::Enum { .. } | CanonicalType::Json
        )
    }
}

impl TableFeatures for PostgresDialect {
    /// Integer and decimal types are mutually compatible, as are the text types.
    fn refers(&self, one: &Column, two: &Column) -> bool {
        use CanonicalType as T;
        const TEXTS: [&str; 4] = ["text", "varchar", "character varying", "char"];
        let number = |column: &Column| {
            matches!(
                column.canonical,
                T::Int { .. } | T::Decimal { .. } | T::Numeric
            )
        };
        let (name, other) = (type_name(one), type_name(two));
        let texts = [&name, &other].map(|name| TEXTS.contains(&name.as_str()));
        name == other || texts == [true; 2] || (number(one) && number(two))
    }

    fn shared_names(&self, table: &TableSchema, _: &str) -> Vec<(&'static str, String)> {
        // Only native DDL names the primary key; otherwise the server picks an unused name.
        let key = table.native_key.as_deref().and_then(|sql| {
            let (_, rest) = sql.split_once(" ADD CONSTRAINT ")?;
            let (name, _) = rest.split_once(" PRIMARY KEY")?;
            Some(name.trim_matches('"').replace("\"\"", "\""))
        });
        let key = key.filter(|_| table.native_ddl.is_some());
        let indexes = table.indexes.iter().map(|index| index.name.clone());
        indexes.chain(key).map(|name| ("index", name)).collect()
    }

    /// The primary key is the only constraint in these statements that can be deferrable. The keyword is
    /// reserved, so the server quotes identifiers of that name, and it never prints `NOT DEFERRABLE`.
    fn has_deferrable_key(&self, table: &TableSchema) -> bool {
        let statements = table.native_key.iter().chain(&table.native_ddl);
        statements
            .flat_map(|sql| ddl_tokens::tokenize_ddl(sql))
            .any(|token| token.is_word(&["deferrable"]))
    }

    /// The connector lists an index's columns only if they describe it fully.
    fn is_plain_index(&self, index: &Index) -> bool {
        !index.columns.is_empty()
    }

    fn partitions_in(&self, options: &str) -> Option<usize> {
        options.starts_with(HYPERTABLE).then_some(0)
    }

    fn parents(&self, tables: &[&TableSchema]) -> Vec<Option<usize>> {
        table_hierarchy::partition_parents(tables)
    }

    fn kin<'a>(&self, table: &'a TableSchema) -> Option<TableInheritance<'a>> {
        table_hierarchy::parse_inheritance(table)
    }

    fn is_constraint_index(&self, index: &Index) -> bool {
        { index.native.iter() }.any(|ddl| ddl.starts_with("ALTER TABLE"))
    }

    fn is_partitioned(&self, table: &TableSchema) -> bool {
        table.member.is_some() && { table.native_ddl.iter() }
            .any(|ddl| ddl.contains(") PARTITION BY "))
    }
}

impl DdlRewriting for PostgresDialect {
    /// Skips the name of a NOT NULL constraint, which PostgreSQL stores since version 18.
    fn needless_words(&self, words: &[&str]) -> usize {
        match words {
            ["CONSTRAINT", _, "NOT", ..] => 2,
            _ => 0,
        }
    }

    fn refuse_moves(
        &self,
        map: &[(String, String)],
        defaults: (&str, &str),
    ) -> Result<(), Failure> {
        schema_rename::validate_schema_map(map, defaults)
    }

    fn rename_schemas(&self, table: &mut TableSchema, moves: &BTreeMap<String, String>) {
        schema_rename::rename_in_table(table, moves);
    }

    fn rename_object(
        &self,
        object: &mut SchemaObject,
        moves: &BTreeMap<String, String>,
    ) -> RenameOutcome {
        schema_rename::rename_in_object(object, moves)
    }

    fn rename_default(
        &self,
        object: &mut SchemaObject,
        moves: &BTreeMap<String, String>,
    ) -> RenameOutcome {
        schema_rename::rename_default_schema(object, moves)
    }

    fn respell(&self, version: &str, tables: Vec<&mut TableSchema>, objects: &mut [SchemaObject]) {
        if major_version(version) < Some(16) {
            return;
        }
        for table in tables {
            ddl_tokens::for_each_sql_fragment(table, ddl_tokens::quote_reserved);
        }
        for object in objects {
            let texts = object.statements.iter_mut().chain(&mut object.undo);
            texts.for_each(ddl_tokens::quote_reserved);
        }
    }

    fn settled(&self, text: String) -> String {
        normalize_expressions::normalize_ddl(&text)
    }

    fn is_respelled(&self, left: &str, right: &str) -> bool {
        let (left, right) = (
            normalize_expressions::normalize_ddl(left),
            normalize_expressions::normalize_ddl(right),
        );
        ddl_tokens::equals_without_qualifiers(&left, &right)
            || ddl_tokens::equals_without_qualifiers(&right, &left)
    }

    fn change(&self, before: &SchemaObject, now: &SchemaObject) -> Option<Vec<String>> {
        alter_routines_and_sequences::alter_object_statements(before, now)
    }
}

impl ServerBehavior for PostgresDialect {
    fn maintenance_database(&self) -> &'static str {
        "postgres"
    }

    fn default_schema(&self, url: &str) -> Option<String> {
        let query = url.split_once('?').map_or("", |(_, query)| query);
        let named = query
            .split('&')
            .find_map(|pair| pair.strip_prefix("schema="));
        Some(named.map_or_else(|| "public".to_owned(), decode_component))
    }

    fn pin_for_new_host(&self, pinned: &ServerInstance) -> Option<ServerInstance> {
        // Only the port remains of the id if the account cannot read the system identifier.
        let mut pinned = pinned.clone();
        if pinned.persistent_id.starts_with(':') {
            pinned.persistent_id.clear();
        }
        Some(pinned)
    }

    fn url_option(&self, option: &RawUrlOption<'_>) -> OptionTranslation {
        url_option_translation::translate_option(option)
    }

    fn has_row_versions(&self) -> bool {
        true
    }

    fn log_gap(&self, table: &TableSchema) -> Option<LogGap> {
        if table.is_hypertable() {
            return Some(LogGap::Hypertable);
        }
        let is_unlogged = is_created_unlogged(table) && !self.is_partitioned(table);
        if is_unlogged || table.native_options == UNLOGGED_PARTITIONS {
            return Some(LogGap::Unlogged);
        }
        (table.native_options == NO_REPLICA_IDENTITY).then_some(LogGap::NoReplicaIdentity)
    }

    fn builds_indexes_concurrently(&self) -> bool {
        true
    }

    fn allows_early_read_back(&self, table: &TableSchema) -> bool {
        !is_created_unlogged(table)
    }

    fn scans_page_ranges(&self, version: &str) -> bool {
        major_version(version) >= Some(14)
    }

    fn snapshot_cost(&self) -> &'static str {
        "all workers share the snapshot; until the copy ends, VACUUM cannot remove newer dead \
         rows, and a standby needs hot_standby_feedback = on"
    }
}

fn is_created_unlogged(table: &TableSchema) -> bool {
    { table.native_ddl.iter() }.any(|ddl| ddl.starts_with("CREATE UNLOGGED"))
}
